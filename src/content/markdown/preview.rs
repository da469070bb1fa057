//! Completes the beginning of a Markdown text, so that a preview shows no half-written markup (guarantee AM3).

use std::ops::Range;

use pulldown_cmark::{Event, Tag, TagEnd};

use super::source::{FILLER, guarded, parser, prepared};

/// The most delimiters that are closed.
const OPEN_MAX: usize = 6;
/// Ends the label of a link whose URL is still missing.
const LABEL_END: &str = "]()";

pub(super) fn completed(beginning: &str) -> String {
    let prepared = prepared(beginning);
    let text = without_trailing_markup(&prepared);
    let block = guarded(|| LastBlock::of(text)).unwrap_or_default();
    let line = text.rfind('\n').map_or(0, |at| at + 1);
    let completed = if block.end < text.len() {
        text.to_owned()
    } else if !block.is_cell && text[line..].trim_start().starts_with('|') {
        // A table's header is a paragraph until the next line is there.
        text[..line].to_owned()
    } else {
        closed(text, &block.literal, line)
    };
    completed.replace(FILLER, "")
}

/// Removes the markup at the end, whose meaning depends on what follows.
fn without_trailing_markup(mut text: &str) -> &str {
    let is_markup = |c: char| c.is_whitespace() || "-+*=#>|:[]_`~".contains(c);
    while !text.is_empty() {
        let line = text.rfind('\n').map_or(0, |at| at + 1);
        let last = text[line..].trim_end_matches(']');
        if !last.strip_suffix("[x").unwrap_or(last).chars().all(is_markup) {
            break;
        }
        text = &text[..line.saturating_sub(1)];
    }
    text.trim_end_matches(|c: char| c.is_whitespace() || c == FILLER || "*_~`\\[".contains(c))
}

/// The last paragraph, heading or table cell that has text.
#[derive(Default)]
struct LastBlock {
    /// The stretches that the parser did not read as markup.
    literal: Vec<Range<usize>>,
    /// The position after its last element.
    end: usize,
    is_cell: bool,
}

impl LastBlock {
    fn of(text: &str) -> Self {
        let (mut block, mut is_code) = (Self::default(), false);
        for (event, range) in parser(text).into_offset_iter() {
            match event {
                Event::Start(
                    Tag::Emphasis
                    | Tag::Strong
                    | Tag::Strikethrough
                    | Tag::Link { .. }
                    | Tag::Image { .. },
                )
                | Event::Code(_)
                | Event::InlineHtml(_) => block.end = block.end.max(range.end),
                // The parser adds the cells that an unfinished row lacks.
                Event::Start(Tag::TableCell) if range.is_empty() => {}
                Event::Start(tag) => {
                    is_code = matches!(tag, Tag::CodeBlock(_));
                    block = Self { is_cell: tag == Tag::TableCell, ..Self::default() };
                }
                Event::End(TagEnd::CodeBlock) => is_code = false,
                Event::Text(_) if !is_code => {
                    block.end = block.end.max(range.end);
                    match block.literal.last_mut() {
                        Some(last) if last.end == range.start => last.end = range.end,
                        _ => block.literal.push(range),
                    }
                }
                _ => {}
            }
        }
        block
    }
}

/// Appends what closes the delimiters in `literal`. Code and links are closed only if they start at or after `line`.
fn closed(text: &str, literal: &[Range<usize>], line: usize) -> String {
    let (mut open, mut end): (Vec<&str>, _) = (Vec::new(), text.len());
    let last_break = text.rfind(char::is_whitespace).unwrap_or(0);
    let last_parenthesis = text.rfind(')').unwrap_or(0);
    for (at, marks) in literal.iter().flat_map(|range| delimiters(text, range.clone())) {
        let before = text[..at].chars().next_back().unwrap_or(' ');
        let after = text[at + marks.len()..].chars().next().unwrap_or(' ');
        let opens = !before.is_ascii_alphanumeric() && open.len() < OPEN_MAX;
        match marks {
            _ if before == '\\' => {}
            "**" | "***" | "~~" if opens && !after.is_whitespace() => open.push(marks),
            "*" | "_" if opens && (after.is_alphanumeric() || after == '*') => open.push(marks),
            "[" if opens && at >= line => open.push(LABEL_END),
            "]" => {
                let Some(label) = open.iter().rposition(|one| *one == LABEL_END) else { continue };
                let is_in_url = after == '(' && (last_break < at || last_parenthesis < at);
                if is_in_url || at + 1 == text.len() {
                    end = at;
                    break;
                }
                open.truncate(label);
            }
            _ if marks.starts_with('`') && at >= line => {
                open.push(marks);
                break;
            }
            _ => {}
        }
    }
    open.iter().rev().fold(text[..end].to_owned(), |text, marks| text + marks)
}

/// Returns each bracket and each sequence of one delimiter character in `range`, with its position.
fn delimiters(text: &str, range: Range<usize>) -> impl Iterator<Item = (usize, &str)> {
    let mut from = range.start;
    std::iter::from_fn(move || {
        let at = from + text.get(from..range.end)?.find(['*', '_', '~', '`', '[', ']'])?;
        let (rest, mark) = (&text[at..range.end], char::from(text.as_bytes()[at]));
        let is_bracket = matches!(mark, '[' | ']');
        from = if is_bracket { at + 1 } else { range.end - rest.trim_start_matches(mark).len() };
        Some((at, &text[at..from]))
    })
}
