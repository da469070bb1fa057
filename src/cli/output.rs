//! What the verbs print.

use std::io::Write;
use std::time::{Duration, Instant};

use super::failure::Failure;

/// Runs one call and prints what it answers.
pub(crate) fn call(work: impl Future<Output = Result<String, Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    say(crate::task::block_on(&runtime, work)?.trim_end());
    Ok(())
}

/// Returns this program's command as the user typed it, for command lines that they can paste.
pub(crate) fn program() -> String {
    let typed = std::env::args_os().next().unwrap_or_else(|| "botmesh".into());
    quoted(&typed.to_string_lossy())
}

/// Quotes a word for a POSIX shell, if it needs quoting.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "/._-+:@%,=".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Prints a line for people or scripts. A reader that went away is no reason to stop.
pub(crate) fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{}", escape(line)).and_then(|()| out.flush());
}

/// Prints a node's line to stdout, or to its log if that is in JSON.
pub(crate) fn announce(line: &str) {
    if crate::json_log::is_on() {
        crate::json_log::print(tracing::Level::INFO, line);
    } else {
        say(line);
    }
}

/// Clears the terminal and moves the cursor to the top left.
pub(crate) fn clear_screen() {
    let _ = write!(std::io::stdout(), "\x1b[H\x1b[2J");
}

/// Escapes the characters with which a chat user's text could control or reorder an operator's terminal.
/// The escapes are JSON's, so a JSON document keeps its meaning.
pub(crate) fn escape(text: &str) -> String {
    text.split('\n').map(escape_line).collect::<Vec<_>>().join("\n")
}

/// Like [`escape`], but also escapes line breaks.
pub(crate) fn escape_line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if crate::redact::controls_terminal(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Awaits long work. After a second, and every ten from then on, it says on stderr what it waits for.
pub(crate) async fn with_progress<T>(
    what: impl Fn() -> String,
    work: impl Future<Output = T>,
) -> T {
    let (began, mut patience) = (Instant::now(), Duration::from_secs(1));
    tokio::pin!(work);
    loop {
        if let Ok(done) = tokio::time::timeout(patience, &mut work).await {
            return done;
        }
        eprintln!("waiting: {} ({} s)", what(), began.elapsed().as_secs());
        patience = Duration::from_secs(10);
    }
}
