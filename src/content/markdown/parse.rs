//! Parses Markdown into a flat list of nodes. Nothing recurses, so deep nesting cannot overflow the stack.

use std::collections::HashSet;
use std::ops::Range;

use pulldown_cmark::{Alignment, CodeBlockKind, Event, LinkType, Tag, TagEnd};

use super::backslashes;
use super::inline::Inline;
use super::source::{guarded, parser, prepared, visible};
use crate::content::Run;
use crate::content::characters::is_formatting;

/// The most quotes and lists that are shown inside each other. Deeper ones are shown at this depth.
const DEPTH_MAX: usize = 8;
/// The longest name of a code block's language.
const LANGUAGE_MAX: usize = 32;

pub(super) const UNCHECKED: &str = "☐ ";
pub(super) const CHECKED: &str = "☑ ";

pub(super) enum Node {
    Start(Container),
    End(Container),
    /// The number of the next list item, if it does not follow from the previous one.
    Number(u64),
    /// A paragraph, or a heading of level 1 to 6.
    Text {
        heading: u8,
        runs: Vec<Run>,
    },
    Code {
        language: String,
        text: String,
    },
    Rule,
    Table(Table),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Container {
    Quote,
    /// A list, with the number of its first item if it is ordered.
    List(Option<u64>),
    Item,
}

pub(super) struct Table {
    pub(super) alignments: Vec<Alignment>,
    /// The rows of cells, starting with the header.
    pub(super) rows: Vec<Vec<Vec<Run>>>,
}

impl Node {
    pub(super) fn is_visible(&self) -> bool {
        let shows = |text: &str| text.chars().any(|c| !c.is_whitespace() && !is_formatting(c));
        match self {
            Self::Start(_) | Self::End(_) | Self::Number(_) => false,
            Self::Text { runs, .. } => runs.iter().any(|run| shows(&run.text)),
            Self::Code { text, .. } => shows(text),
            Self::Rule => true,
            Self::Table(table) => table.rows.iter().flatten().flatten().any(|run| shows(&run.text)),
        }
    }
}

pub(super) fn nodes(source: &str) -> Vec<Node> {
    let source = prepared(source);
    guarded(|| read(&source)).unwrap_or_else(|| literal(&source))
}

/// Returns the text as a paragraph without formatting.
pub(super) fn literal(source: &str) -> Vec<Node> {
    let mut reader = Reader::default();
    reader.inline.text(source.trim_start());
    reader.end_text(0);
    reader.nodes
}

fn read(source: &str) -> Vec<Node> {
    let mut reader = Reader { source, ..Reader::default() };
    let mut events = parser(source).into_offset_iter();
    let (mut used, backslashes) = (HashSet::new(), backslashes::literal(source));
    while let Some((event, range)) = events.next() {
        if let Event::Start(Tag::Link { id, .. } | Tag::Image { id, .. }) = &event {
            used.extend(events.reference_definitions().get(id).map(|found| found.span.start));
        }
        let escape = match &event {
            Event::Text(text) if text.starts_with(|c: char| c.is_ascii_punctuation()) => {
                range.start.checked_sub(1).filter(|_| reader.code.is_none())
            }
            Event::HardBreak => Some(range.start),
            _ => None,
        };
        if escape.is_some_and(|at| backslashes.binary_search(&at).is_ok()) {
            reader.inline.text("\\");
        }
        reader.read(event, range);
    }
    // The parser swallows lines such as `[1]: https://…`, even if no link refers to them.
    let spans = events.reference_definitions().iter().map(|(_, found)| found.span.clone());
    let mut unused: Vec<_> = spans.filter(|span| !used.contains(&span.start)).collect();
    unused.sort_by_key(|span| span.start);
    for span in unused {
        reader.inline.text(source.get(span).unwrap_or_default().trim());
        reader.inline.text("\n");
    }
    reader.end_text(0);
    reader.nodes
}

#[derive(Default)]
struct Reader<'a> {
    source: &'a str,
    nodes: Vec<Node>,
    inline: Inline<'a>,
    /// The open containers. Those beyond [`DEPTH_MAX`] are `None`.
    open: Vec<Option<Container>>,
    /// The number of open quotes and lists.
    depth: usize,
    /// The language and the text of the open code block.
    code: Option<(String, String)>,
    table: Option<Table>,
    /// The position after the last table cell.
    cell_end: usize,
}

impl Reader<'_> {
    fn read(&mut self, event: Event<'_>, range: Range<usize>) {
        match event {
            Event::Start(tag) => self.start(tag, range),
            Event::End(tag) => self.end(tag, range),
            // A table cell has no other way to break a line.
            Event::InlineHtml(tag) if self.table.is_some() && is_line_break(&tag) => {
                self.inline.text("\n");
            }
            Event::Text(text) | Event::Html(text) | Event::InlineHtml(text) => {
                match &mut self.code {
                    Some((_, code)) => *code += &visible(&text),
                    None => self.inline.text(&text),
                }
            }
            Event::Code(code) => self.inline.code(&code),
            // In a chat, a single line break is meant as one.
            Event::SoftBreak | Event::HardBreak => self.inline.text("\n"),
            Event::TaskListMarker(done) => self.inline.text(if done { CHECKED } else { UNCHECKED }),
            Event::Rule => {
                self.end_text(0);
                self.nodes.push(Node::Rule);
            }
            // The parser's options do not enable these.
            Event::InlineMath(_) | Event::DisplayMath(_) | Event::FootnoteReference(_) => {}
        }
    }

    fn start(&mut self, tag: Tag<'_>, range: Range<usize>) {
        match tag {
            Tag::Emphasis => self.inline.start_style(self.source, range, false),
            Tag::Strong | Tag::Strikethrough => self.inline.start_style(self.source, range, true),
            Tag::Link { link_type, dest_url, .. } | Tag::Image { link_type, dest_url, .. } => {
                self.inline.start_link(&dest_url, link_type == LinkType::Autolink);
            }
            Tag::BlockQuote(_) => self.start_container(Container::Quote),
            Tag::List(first) => self.start_container(Container::List(first)),
            Tag::Item => {
                self.number(range);
                self.start_container(Container::Item);
            }
            Tag::CodeBlock(kind) => {
                self.end_text(0);
                self.code = Some((language(&kind), String::new()));
            }
            Tag::Table(alignments) => {
                self.end_text(0);
                self.table = Some(Table { alignments, rows: Vec::new() });
            }
            Tag::TableHead | Tag::TableRow => {
                self.table.iter_mut().for_each(|table| table.rows.push(Vec::new()));
            }
            Tag::Paragraph | Tag::Heading { .. } | Tag::HtmlBlock => self.end_text(0),
            _ => {}
        }
    }

    fn end(&mut self, tag: TagEnd, range: Range<usize>) {
        match tag {
            TagEnd::Emphasis | TagEnd::Strong | TagEnd::Strikethrough => self.inline.end_style(),
            TagEnd::Link | TagEnd::Image => self.inline.end_link(),
            TagEnd::Paragraph | TagEnd::HtmlBlock => self.end_text(0),
            TagEnd::Heading(level) => self.end_text(level as u8),
            TagEnd::BlockQuote(_) | TagEnd::List(_) | TagEnd::Item => {
                self.end_text(0);
                if let Some(container) = self.open.pop().flatten() {
                    self.depth -= usize::from(container != Container::Item);
                    self.nodes.push(Node::End(container));
                }
            }
            TagEnd::CodeBlock => {
                let (language, text) = self.code.take().unwrap_or_default();
                let text = text.trim_end().trim_start_matches('\n').to_owned();
                self.nodes.extend((!text.is_empty()).then_some(Node::Code { language, text }));
            }
            TagEnd::TableCell => {
                let cell = self.inline.take();
                self.cell_end = range.end;
                if let Some(row) = self.row() {
                    row.push(cell);
                }
            }
            TagEnd::TableRow => {
                // The parser drops the cells that have no column.
                let rest = self.source.get(self.cell_end..range.end).unwrap_or_default();
                let rest = visible(rest.trim_matches(|c: char| c == '|' || c.is_whitespace()));
                let cell = self.row().and_then(|row| row.last_mut());
                if let Some(cell) = cell.filter(|_| !rest.is_empty()) {
                    cell.push(Run::plain(format!(" | {rest}")));
                }
            }
            TagEnd::Table => self.nodes.extend(self.table.take().map(Node::Table)),
            _ => {}
        }
    }

    fn row(&mut self) -> Option<&mut Vec<Vec<Run>>> {
        self.table.as_mut()?.rows.last_mut()
    }

    /// Keeps an item's number, which may be a rank or a date. CommonMark would count up from the first item.
    fn number(&mut self, item: Range<usize>) {
        let Some(Some(Container::List(Some(last)))) = self.open.last_mut() else { return };
        let item = self.source.get(item).unwrap_or_default().trim_start();
        let digits = item.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
        let Ok(number) = digits.parse() else { return };
        let last = std::mem::replace(last, number);
        // A list in which every item has the number 1 is meant to be counted.
        let follows = number == last + 1 || (number, last) == (1, 1);
        if !follows && matches!(self.nodes.last(), Some(Node::End(Container::Item))) {
            self.nodes.push(Node::Number(number));
        }
    }

    fn start_container(&mut self, container: Container) {
        self.end_text(0);
        let is_shown = match container {
            Container::Item => self.open.last().is_some_and(Option::is_some),
            _ => self.depth < DEPTH_MAX,
        };
        self.open.push(is_shown.then_some(container));
        if is_shown {
            self.depth += usize::from(container != Container::Item);
            self.nodes.push(Node::Start(container));
        }
    }

    fn end_text(&mut self, heading: u8) {
        let runs = self.inline.take();
        if !runs.is_empty() {
            self.nodes.push(Node::Text { heading, runs });
        }
    }
}

fn is_line_break(tag: &str) -> bool {
    tag.trim_matches(['<', '>', '/', ' ']).eq_ignore_ascii_case("br")
}

/// Returns the language of a code block, or an empty string if it has no valid one.
fn language(kind: &CodeBlockKind<'_>) -> String {
    let CodeBlockKind::Fenced(info) = kind else { return String::new() };
    let name = info.split([' ', '\t', ',', ':', '{']).next().unwrap_or_default();
    let is_valid = name.len() <= LANGUAGE_MAX
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "+-#._".contains(c));
    if is_valid { name.to_owned() } else { String::new() }
}
