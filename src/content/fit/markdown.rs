//! Adapts the runs of a Markdown text to a platform, before and after they are split (guarantees AM2, AM4).

use crate::content::{Content, Run};

/// Invisible, and keeps an `@` from starting a mention.
const WORD_JOINER: char = '\u{2060}';

/// Shows the URL after the text of each link, for a platform without markup.
pub(super) fn with_urls(runs: Vec<Run>) -> Vec<Run> {
    let mut shown = Vec::with_capacity(runs.len());
    for mut run in runs {
        let url = run.link.clone().filter(|url| *url != run.text);
        run.link.take_if(|_| url.is_some());
        shown.push(run);
        if let Some(url) = url {
            let link = Run { link: Some(url.clone()), ..Run::plain(url) };
            shown.extend([Run::plain(" ("), link, Run::plain(")")]);
        }
    }
    shown
}

/// Keeps each `@` from notifying anyone. URLs and email addresses stay intact, and so does code that is `marked`.
pub(super) fn disarm_mentions(runs: &mut [Run], marked: bool) {
    for run in runs.iter_mut().filter(|run| run.text.contains('@')) {
        if (run.code && marked) || run.link.as_ref() == Some(&run.text) {
            continue;
        }
        let mut pieces = run.text.split('@');
        let mut text = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let is_address = text.ends_with(|c: char| c.is_ascii_alphanumeric())
                && !["everyone", "here"].iter().any(|name| piece.starts_with(name));
            let is_harmless = is_address || piece.starts_with([' ', '\n', WORD_JOINER]);
            text.push('@');
            text.extend((!is_harmless).then_some(WORD_JOINER));
            text += piece;
        }
        run.text = text;
    }
}

/// Removes the empty lines of a quote from both ends of a part.
pub(super) fn trimmed(mut runs: Vec<Run>) -> Vec<Run> {
    let is_quote_mark = |run: &Run| run.fallback && run.text.starts_with('>');
    let is_empty = |run: &Run| is_quote_mark(run) || run.text.trim().is_empty();
    while runs.last().is_some_and(is_empty) {
        runs.pop();
    }
    if let Some(last) = runs.last_mut() {
        last.text.truncate(last.text.trim_end_matches('\n').len());
    }
    let first = runs.iter().position(|run| !is_empty(run)).unwrap_or(0);
    let line = runs[..first].iter().rposition(|run| run.text.ends_with('\n'));
    runs.drain(..line.map_or(0, |at| at + 1));
    if runs.iter().all(|run| run.fallback) { Vec::new() } else { runs }
}

/// Marks a part as Markdown, or makes it plain text if the platform has no markup.
pub(super) fn finish(part: &mut Content, source: &str, marked: bool) {
    if !marked {
        part.runs.clear();
    } else if !part.runs.is_empty() {
        part.markdown = Some(source.to_owned());
    }
}
