//! Finds the stretches of a text that a cut would damage: code blocks, inline code, emphasis and links.
//!
//! Authors and language models write this markup by hand, and the platform interprets each message separately.
//! Fences follow CommonMark. Discord and WhatsApp also accept a fence that shares its line with other text, so
//! those forms count too. Only the outermost stretches are reported, and the time is linear in the text.

use std::collections::HashMap;
use std::ops::Range;

/// The longest word after a fence that is repeated as the block's language.
const LANGUAGE_MAX: usize = 32;
/// The shortest fence.
const FENCE: &str = "```";

/// A stretch of text that should stay in one message.
#[derive(Debug)]
pub(super) struct Enclosed {
    /// The stretch with its delimiters.
    pub(super) whole: Range<usize>,
    /// The text between the delimiters.
    pub(super) body: Range<usize>,
    /// The text that ends a message in the middle of the stretch.
    pub(super) close: String,
    /// The text that continues the stretch in the next message.
    pub(super) reopen: String,
    /// Whether the stretch is a code block, in which all whitespace matters.
    pub(super) is_block: bool,
}

impl Enclosed {
    /// Creates a stretch that needs no delimiters if it is cut.
    pub(super) fn bare(whole: Range<usize>, is_block: bool) -> Self {
        Self { body: whole.clone(), whole, close: String::new(), reopen: String::new(), is_block }
    }
}

/// Returns the stretches of `text` in order.
pub(super) fn find(text: &str) -> Vec<Enclosed> {
    let (mut found, mut prose, mut at) = (Vec::new(), 0, 0);
    while at < text.len() {
        let line = line_at(text, at);
        match Fence::opened_by(line) {
            None => at += line.len(),
            Some(fence) => {
                let block = fence.block(text, at);
                inline(text, prose..block.whole.start, &mut found);
                (prose, at) = (block.whole.end, block.whole.end);
                at += line_at(text, at).len();
                found.push(block);
            }
        }
    }
    inline(text, prose..text.len(), &mut found);
    found
}

/// Returns the rest of the line at `at`, including its line break.
fn line_at(text: &str, at: usize) -> &str {
    text[at..].split_inclusive('\n').next().unwrap_or("")
}

fn indentation(line: &str) -> &str {
    &line[..line.len() - line.trim_start_matches([' ', '\t']).len()]
}

/// The opening fence of a code block.
struct Fence<'a> {
    /// The position of the fence in its line.
    at: usize,
    /// The whitespace before the fence, or `None` if other text precedes it.
    indent: Option<&'a str>,
    marks: &'a str,
    /// The language, which may be empty. `None` if code follows the fence on the same line.
    language: Option<&'a str>,
}

impl<'a> Fence<'a> {
    fn opened_by(line: &'a str) -> Option<Self> {
        let indent = indentation(line);
        let tildes = line[indent.len()..].starts_with("~~~");
        let (at, mark) = if tildes { (indent.len(), '~') } else { (line.find(FENCE)?, '`') };
        let after = line[at..].trim_start_matches(mark);
        let (marks, info) = (&line[at..line.len() - after.len()], after.trim());
        let indent = Some(indent).filter(|indent| indent.len() == at);
        let is_mentioned =
            indent.is_none() && !info.is_empty() && !after.starts_with(char::is_alphanumeric);
        if is_mentioned || (!tildes && info.contains('`')) {
            return None;
        }
        let mut words = info.split_whitespace();
        let first = words.next().unwrap_or("");
        let is_name = first.len() <= LANGUAGE_MAX
            && first.chars().all(|c| c.is_ascii_alphanumeric() || "+-#._,".contains(c));
        let is_attribute = |word: &str| word.len() > 2 && word.contains(['=', '{']);
        let language = (is_name && words.next().is_none_or(is_attribute)).then_some(first);
        Some(Self { at, indent, marks, language })
    }

    /// Returns the range of the closing fence in `line`, if the line closes the block.
    fn closed_by(&self, line: &str) -> Option<Range<usize>> {
        let (line, indent) = (line.trim_end(), indentation(line).len());
        let at = line.find(self.marks)?;
        let after = line[at..].trim_start_matches(&self.marks[..1]);
        let closes = if self.indent.is_none() {
            true
        } else if at == indent {
            after.is_empty() && indent <= self.at + 3
        } else {
            // The last line of code may end with the fence.
            self.marks == FENCE && after.is_empty() && !line[..at].ends_with(char::is_whitespace)
        };
        closes.then(|| if at == indent { 0 } else { at }..line.len() - after.len())
    }

    /// Returns the block that this fence opens in the line at `line_start`. An unclosed block ends with the text.
    fn block(&self, text: &str, line_start: usize) -> Enclosed {
        let second_line = line_start + line_at(text, line_start).len();
        let start = if self.indent.is_some() { line_start } else { line_start + self.at };
        let after_marks = line_start + self.at + self.marks.len();
        let body_start = if self.language.is_some() { second_line } else { after_marks };
        let (mut at, mut closer) = (second_line, text.len()..text.len());
        for line in text[second_line..].split_inclusive('\n') {
            if let Some(found) = self.closed_by(line) {
                closer = at + found.start..at + found.end;
                break;
            }
            at += line.len();
        }
        let body = &text[body_start..closer.start];
        let body = body.strip_suffix('\n').unwrap_or(body);
        let body = body.strip_suffix('\r').unwrap_or(body);
        let fence = format!("{}{}", self.indent.unwrap_or(""), self.marks);
        Enclosed {
            whole: start..closer.end,
            body: body_start..body_start + body.len(),
            close: format!("\n{fence}"),
            reopen: format!("{fence}{}\n", self.language.unwrap_or("")),
            is_block: true,
        }
    }
}

/// A run of equal markup characters, or one end of a link's text.
struct Delimiter<'a> {
    at: usize,
    marks: &'a str,
    opens: bool,
    closes: bool,
    /// The number of the line or paragraph that its partner must be in.
    scope: usize,
}

fn delimiters(text: &str, range: Range<usize>) -> Vec<Delimiter<'_>> {
    let (mut found, mut at) = (Vec::new(), range.start);
    let (mut line, mut paragraph) = (0, 0);
    while let Some(character) = text[at..range.end].chars().next() {
        let rest = &text[at..range.end];
        let mut len = character.len_utf8();
        match character {
            '\n' => {
                line += 1;
                paragraph += usize::from(line_at(rest, 1).trim().is_empty());
            }
            '\\' if rest[1..].starts_with(['*', '_', '~', '|', '[', ']']) => len = 2,
            '[' | ']' => {
                let (opens, closes) = (character == '[', rest.starts_with("]("));
                found.push(Delimiter { at, marks: "[", opens, closes, scope: line });
            }
            '`' | '*' | '_' | '~' | '|' => {
                let after = rest.trim_start_matches(character);
                len = rest.len() - after.len();
                let (before, after) = (text[..at].chars().next_back(), after.chars().next());
                let is_edge = |outer: Option<char>, inner: Option<char>| {
                    !outer.is_some_and(char::is_alphanumeric)
                        && inner.is_some_and(|inner| !inner.is_whitespace())
                };
                let is_code = character == '`';
                let is_mark = if character == '|' { len == 2 } else { len <= 3 };
                found.push(Delimiter {
                    at,
                    marks: &rest[..len],
                    opens: is_code || (is_mark && is_edge(before, after)),
                    closes: is_code || (is_mark && is_edge(after, before)),
                    scope: if is_code || len > 1 { paragraph } else { line },
                });
            }
            _ => {}
        }
        at += len;
    }
    found
}

/// Adds the inline stretches in `range`, which contains no code block.
fn inline(text: &str, range: Range<usize>, found: &mut Vec<Enclosed>) {
    let delimiters = delimiters(text, range);
    let mut next_closer = HashMap::new();
    let mut pairs = Vec::new();
    for delimiter in delimiters.iter().rev() {
        let key = (delimiter.marks, delimiter.scope);
        if delimiter.opens {
            pairs.extend(next_closer.get(&key).map(|closer| (delimiter, *closer)));
        }
        if delimiter.closes {
            next_closer.insert(key, delimiter.at);
        } else if delimiter.marks == "[" && delimiter.opens {
            next_closer.remove(&key);
        }
    }
    let mut end = 0;
    for (&Delimiter { at, marks, .. }, closer) in pairs.into_iter().rev() {
        if at < end {
            continue;
        }
        end = closer + marks.len();
        found.push(if marks == "[" {
            Enclosed::bare(at..end, false)
        } else {
            let (close, reopen) = (marks.to_owned(), marks.to_owned());
            Enclosed {
                whole: at..end,
                body: at + marks.len()..closer,
                close,
                reopen,
                is_block: false,
            }
        });
    }
}
