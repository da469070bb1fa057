//! Prepares Markdown for the parser, and cleans the text that the parser returns.

use std::panic::{UnwindSafe, catch_unwind};

use pulldown_cmark::{Options, Parser};

/// A noncharacter that the parser treats as a letter. It never reaches the output.
pub(super) const FILLER: char = '\u{fdd0}';

pub(super) fn parser(prepared: &str) -> Parser<'_> {
    let options =
        Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH | Options::ENABLE_TASKLISTS;
    Parser::new_ext(prepared, options)
}

/// Runs code that uses the parser. Returns `None` if the parser panics, as it has done on rare input.
pub(super) fn guarded<T>(parse: impl FnOnce() -> T + UnwindSafe) -> Option<T> {
    let warn = |_: &_| tracing::warn!("cannot parse a Markdown text; showing it as plain text");
    catch_unwind(parse).inspect_err(warn).ok()
}

/// Normalizes line endings and removes control characters and the whitespace of empty lines.
///
/// The parser panics if such a line follows a link definition in a list.
fn cleaned(source: &str) -> String {
    let source = source.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let source = visible(&source);
    let is_empty = |line: &str| line.trim_start_matches([' ', '\t', '>']).is_empty();
    let lines = source.split('\n').map(|line| if is_empty(line) { line.trim_end() } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

/// Lets a code block in the language `markdown` contain code blocks that name their language.
///
/// Models use three backticks for both. A [`FILLER`] keeps the inner fence from closing the outer block.
fn with_nested_fences(source: &str) -> String {
    let (mut nested, mut depth) = (String::with_capacity(source.len()), 0_usize);
    for line in source.split_inclusive('\n') {
        let text = line.trim_start_matches(' ');
        nested += &line[..line.len() - text.len()];
        match text.trim_end().strip_prefix("```") {
            Some("") => {
                nested.extend((depth > 1).then_some(FILLER));
                depth = depth.saturating_sub(1);
            }
            Some(longer) if longer.contains('`') => depth = 0,
            Some(language) if depth > 0 || matches!(language, "markdown" | "md") => depth += 1,
            _ => {}
        }
        nested += text;
    }
    nested
}

/// Cleans the text, and lets `**` and `~~` work between punctuation or an emoji and a letter.
///
/// CommonMark requires a space there, which Chinese, Japanese and Korean text does not have:
/// `**注意：**这是`. A [`FILLER`] on the side of the punctuation lifts that requirement.
pub(super) fn prepared(source: &str) -> String {
    let source = with_nested_fences(&cleaned(source));
    let is_sign = |c: char| c != '\\' && !c.is_alphanumeric() && !c.is_whitespace();
    let (mut prepared, mut rest) = (String::with_capacity(source.len()), source.as_str());
    while let Some(at) = rest.find(['*', '~']) {
        prepared += &rest[..at];
        let after = rest[at..].trim_start_matches(char::from(rest.as_bytes()[at]));
        let marks = &rest[at..rest.len() - after.len()];
        let (left, right) = (prepared.chars().next_back(), after.chars().next());
        let (left, right) = (left.unwrap_or(' '), right.unwrap_or(' '));
        let applies = marks.len() > 1 && (!left.is_ascii() || !right.is_ascii() || left == ':');
        prepared.extend((applies && is_sign(left) && right.is_alphanumeric()).then_some(FILLER));
        prepared += marks;
        prepared.extend((applies && left.is_alphanumeric() && is_sign(right)).then_some(FILLER));
        rest = after;
    }
    prepared + rest
}

/// Removes fillers and control characters, which a terminal would interpret.
pub(super) fn visible(text: &str) -> String {
    let stays = |c: &char| *c != FILLER && (!c.is_control() || matches!(c, '\n' | '\t'));
    text.chars().filter(stays).collect()
}
