//! Writes the quotes, headings, code blocks and strikethrough of Markdown in the markup of Discord and WhatsApp.
//!
//! Each function returns runs that have only the formatting of `markup!`, with the rest as ready-made markup.

use crate::content::Run;

/// Replaces backticks that would end a code block.
const BACKTICK: &str = "\u{2cb}";

/// If `breaks_urls`, a URL that is not a link gets a similar character for a slash, so that Discord shows no preview of it.
pub(super) fn discord(runs: &[Run], breaks_urls: bool) -> Vec<Run> {
    let mut shown = Vec::with_capacity(runs.len());
    let mut starts_line = true;
    for mut run in with_markup(runs, "~~") {
        if starts_line && run.heading > 0 {
            shown.push(Run::by_hand("#".repeat(usize::from(run.heading.min(3))) + " "));
        }
        starts_line = run.text.ends_with('\n');
        run.bold &= run.heading == 0;
        if let Some(language) = &run.block {
            let code = run.text.replace("```", &BACKTICK.repeat(3));
            shown.push(Run::by_hand(format!("```{language}\n{code}\n```")));
        } else if breaks_urls && !run.code && run.link.is_none() && run.text.contains("://") {
            shown.push(run.with(run.text.replace("://", ":\u{2215}/")));
        } else {
            shown.push(run);
        }
    }
    shown
}

pub(super) fn whatsapp(runs: &[Run]) -> Vec<Run> {
    let mut runs = with_markup(runs, "~");
    for n in 0..runs.len() {
        let before = n.checked_sub(1).and_then(|n| runs[n].text.chars().next_back());
        let after = runs.get(n + 1).and_then(|next| next.text.chars().next());
        let run = &mut runs[n];
        // WhatsApp shows the delimiters of emphasis that starts or ends inside a word.
        let touches = |outer: Option<char>, inner: Option<char>| {
            outer.is_some_and(char::is_alphanumeric) && !inner.is_some_and(char::is_whitespace)
        };
        if touches(before, run.text.chars().next()) || touches(after, run.text.chars().next_back())
        {
            (run.bold, run.italic) = (false, false);
        }
        // Only three backticks keep WhatsApp from interpreting the code between them.
        if run.block.is_some() || (run.code && run.text.contains(['*', '_', '~', '`'])) {
            let code = run.text.replace("```", &BACKTICK.repeat(3));
            let pad = |is_needed| if is_needed { " " } else { "" };
            let (left, right) = (pad(code.starts_with('`')), pad(code.ends_with('`')));
            *run = Run::by_hand(format!("```{left}{code}{right}```"));
        }
    }
    runs
}

/// Replaces the fallback runs with the markup of quotes and strikethrough. A part that starts in the middle of either
/// has no fallback run there.
pub(crate) fn with_markup(runs: &[Run], tildes: &str) -> Vec<Run> {
    let mut shown: Vec<Run> = Vec::with_capacity(runs.len());
    let (mut starts_line, mut is_struck) = (true, false);
    for run in runs.iter().filter(|run| !run.fallback) {
        let lines = match run.quote {
            true => run.text.split_inclusive('\n').collect(),
            false => vec![run.text.as_str()],
        };
        for line in lines {
            if starts_line && run.quote {
                shown.push(Run::by_hand("> "));
            }
            if run.strikethrough != is_struck {
                shown.push(Run { heading: run.heading, ..Run::by_hand(tildes) });
            }
            (starts_line, is_struck) = (line.ends_with('\n'), run.strikethrough);
            shown.push(run.with(line));
        }
    }
    shown.extend(is_struck.then(|| Run::by_hand(tildes)));
    shown
}
