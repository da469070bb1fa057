//! Writes a message's text as the `body` and `formatted_body` of an event.
//!
//! Every HTML tag comes from this file, and all text is escaped.

use serde_json::{Value, json};

use crate::content::{Content, Run};
use crate::provider::format::escape_html;

/// The room for both forms of the text in an event of 65,536 bytes.
const FIELDS_BYTES_MAX: usize = 56_000;

pub(super) fn fields(content: &Content) -> Value {
    let body = without_room_mention(&plain(&content.as_runs()));
    let is_formatted = |run: &Run| !run.is_plain() || run.strikethrough || run.quote;
    if content.runs.iter().any(is_formatted) {
        let html = html(&content.runs);
        let both =
            json!({ "body": body, "format": "org.matrix.custom.html", "formatted_body": html });
        // Escaping can multiply the size. The text then arrives without its formatting.
        if both.to_string().len() <= FIELDS_BYTES_MAX {
            return both;
        }
    }
    json!({ "body": body })
}

/// Breaks up `@room` with an invisible character. Older servers and clients ignore `m.mentions`,
/// and notify all members of a message that contains this word.
pub(super) fn without_room_mention(text: &str) -> String {
    let mut pieces = text.split('@');
    let mut safe = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let is_room = piece.get(..4).is_some_and(|word| word.eq_ignore_ascii_case("room"))
            && !piece[4..].starts_with(|c: char| c.is_ascii_alphanumeric())
            && !safe.ends_with(|c: char| c.is_ascii_alphanumeric());
        safe.extend([if is_room { "@\u{2060}" } else { "@" }, piece]);
    }
    safe
}

fn plain(runs: &[Run]) -> String {
    let mut text = String::new();
    for same in runs.chunk_by(|a, b| a.link == b.link) {
        let start = text.len();
        text.extend(same.iter().map(|run| run.text.as_str()));
        if let Some(url) = same[0].link.as_ref().filter(|url| !text[start..].contains(*url)) {
            text.extend([" (", url, ")"]);
        }
    }
    text
}

fn is_block(run: &Run) -> bool {
    run.block.is_some() || (run.code && run.link.is_none() && run.text.contains('\n'))
}

fn html(runs: &[Run]) -> String {
    let runs: Vec<&Run> = runs.iter().filter(|run| !run.fallback).collect();
    let has_blocks = runs.iter().any(|run| run.quote || run.heading > 0 || is_block(run));
    let mut html = String::new();
    for section in runs.chunk_by(|a, b| a.quote == b.quote) {
        let mut blocks = String::new();
        for same in section.chunk_by(|a, b| a.heading == b.heading && !is_block(a) && !is_block(b))
        {
            let first = same[0];
            if is_block(first) {
                let language = first.block.as_deref().filter(|language| !language.is_empty());
                let class =
                    language.map(|name| format!(" class=\"language-{}\"", escape_html(name)));
                let lines: Vec<String> = first.text.split('\n').map(escape_html).collect();
                let (class, code) = (class.unwrap_or_default(), lines.join("\n"));
                blocks += &format!("<pre><code{class}>{code}</code></pre>");
                continue;
            }
            let text: String = same.iter().map(|run| inline(run)).collect();
            // A block element already starts and ends a line.
            let trimmed = text.trim_start_matches("<br>").trim_end_matches("<br>");
            match first.heading {
                _ if !has_blocks => blocks += &text,
                _ if trimmed.is_empty() => {}
                0 => blocks += &format!("<p>{trimmed}</p>"),
                level => blocks += &format!("<h{level}>{trimmed}</h{level}>"),
            }
        }
        html +=
            &if section[0].quote { format!("<blockquote>{blocks}</blockquote>") } else { blocks };
    }
    html
}

fn inline(run: &Run) -> String {
    // HTML would collapse the indentation of a nested list.
    let text = if run.code {
        run.text.clone()
    } else {
        without_room_mention(&run.text).replace("  ", "\u{a0} ")
    };
    let mut html = text.split('\n').map(escape_html).collect::<Vec<_>>().join("<br>");
    let styles = [run.code, run.italic, run.bold && run.heading == 0, run.strikethrough];
    for (tag, _) in ["code", "em", "strong", "del"].iter().zip(styles).filter(|style| style.1) {
        html = format!("<{tag}>{html}</{tag}>");
    }
    match &run.link {
        Some(url) => format!("<a href=\"{}\">{html}</a>", escape_html(url)),
        None => html,
    }
}
