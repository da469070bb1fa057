//! Lays out parsed Markdown as lines of runs, for platforms that have no lists, headings or tables.

use super::inline::push;
use super::parse::{CHECKED, Container, Node, UNCHECKED};
use super::table::{self, Layout};
use crate::content::Run;

const RULE: &str = "──────────";
/// The indentation of the lines of a list item after its first.
const INDENT: &str = "   ";
/// The deepest heading that a platform shows as one. Deeper headings are only bold.
const HEADING_MAX: u8 = 3;

enum Open {
    Quote,
    /// A list, with the number of its next item if it is ordered.
    List(Option<u64>),
    /// A list item, with its bullet or number until that is written.
    Item(Option<String>),
}

#[derive(Default)]
struct Lines {
    runs: Vec<Run>,
    open: Vec<Open>,
    /// The number of open containers that also contain the previous block.
    shared: usize,
}

pub(super) fn runs(nodes: Vec<Node>) -> Vec<Run> {
    let mut lines = Lines::default();
    for node in nodes {
        match node {
            Node::Start(container) => lines.start(container),
            Node::End(_) => {
                lines.pending_bullet();
                lines.open.pop();
                lines.shared = lines.shared.min(lines.open.len());
            }
            Node::Number(number) => {
                if let Some(Open::List(next)) = lines.open.last_mut() {
                    *next = Some(number);
                }
            }
            Node::Text { heading, runs } => lines.text(runs, heading),
            Node::Code { language, text } => lines.code(language, text),
            Node::Rule => lines.text(vec![Run::plain(RULE)], 0),
            Node::Table(table) => match table::layout(table) {
                Layout::Grid(text) => lines.code(String::new(), text),
                Layout::Paragraphs(all) => all.into_iter().for_each(|runs| lines.text(runs, 0)),
            },
        }
    }
    lines.runs
}

fn has_quote(open: &[Open]) -> bool {
    open.iter().any(|open| matches!(open, Open::Quote))
}

impl Lines {
    fn start(&mut self, container: Container) {
        let is_nested = self.open.iter().any(|open| matches!(open, Open::Item(_)));
        let open = match (container, self.open.last_mut()) {
            (Container::Quote, _) => Open::Quote,
            (Container::List(first), _) => Open::List(first),
            (Container::Item, Some(Open::List(Some(next)))) => {
                *next += 1;
                Open::Item(Some(format!("{}. ", *next - 1)))
            }
            (Container::Item, _) => Open::Item(Some(if is_nested { "◦ " } else { "• " }.into())),
        };
        self.open.push(open);
    }

    /// Writes the bullet of an item that has no text to put it before.
    fn pending_bullet(&mut self) {
        if matches!(self.open.last(), Some(Open::Item(Some(_)))) {
            self.text(Vec::new(), 0);
            if let Some(bullet) = self.runs.last_mut() {
                bullet.text.truncate(bullet.text.trim_end().len());
            }
        }
    }

    /// Separates the next block from the previous one: by a line break in a list, and otherwise by an empty line.
    fn separate(&mut self, is_quoted: bool) {
        let shared = &self.open[..self.shared];
        let is_in_list = shared.iter().any(|open| matches!(open, Open::List(_)));
        if let Some(last) = self.runs.last() {
            let quote = is_quoted && last.quote && has_quote(shared);
            self.plain("\n", quote);
            if !is_in_list {
                self.quote_mark(quote);
                self.plain("\n", quote);
            }
        }
        self.shared = self.open.len();
    }

    fn plain(&mut self, text: &str, quote: bool) {
        push(&mut self.runs, Run { quote, ..Run::plain(text) });
    }

    fn quote_mark(&mut self, quote: bool) {
        self.runs.extend(quote.then(|| Run { quote, fallback: true, ..Run::plain("> ") }));
    }

    fn start_line(&mut self, quote: bool, is_task: bool) {
        self.quote_mark(quote);
        let (mut prefix, mut is_inner_quote) = (String::new(), false);
        for open in &mut self.open {
            match open {
                // No platform nests quotes.
                Open::Quote if is_inner_quote => prefix += "> ",
                Open::Quote => is_inner_quote = true,
                Open::List(_) => {}
                Open::Item(bullet) => prefix += bullet.take().as_deref().unwrap_or(INDENT),
            }
        }
        let without_bullet = prefix.strip_suffix("• ").or(prefix.strip_suffix("◦ "));
        self.plain(without_bullet.filter(|_| is_task).unwrap_or(&prefix), quote);
    }

    fn text(&mut self, runs: Vec<Run>, level: u8) {
        let quote = has_quote(&self.open);
        let heading = if self.open.is_empty() && level <= HEADING_MAX { level } else { 0 };
        let first = runs.first().map_or("", |run| run.text.as_str());
        self.separate(quote);
        self.start_line(quote, first.starts_with(CHECKED) || first.starts_with(UNCHECKED));
        let mut line = Vec::new();
        for mut run in runs {
            let text = std::mem::take(&mut run.text);
            let style = Run { quote, heading, bold: run.bold || (level > 0 && !run.code), ..run };
            for (n, piece) in text.split('\n').enumerate() {
                if n > 0 {
                    self.line(std::mem::take(&mut line));
                    self.plain("\n", quote);
                    self.start_line(quote, false);
                }
                push(&mut line, style.with(piece));
            }
        }
        self.line(line);
    }

    fn line(&mut self, runs: Vec<Run>) {
        for same in runs.chunk_by(|a, b| a.strikethrough == b.strikethrough) {
            // Struck text that loses its formatting would say the opposite.
            let Run { strikethrough, quote, .. } = same[0];
            let tilde = strikethrough.then(|| Run { quote, fallback: true, ..Run::plain("~") });
            self.runs.extend(tilde.clone());
            same.iter().for_each(|run| push(&mut self.runs, run.clone()));
            self.runs.extend(tilde);
        }
    }

    /// Writes a code block. It is neither indented nor quoted, so that it can be copied.
    fn code(&mut self, language: String, text: String) {
        self.pending_bullet();
        self.separate(false);
        self.runs.push(Run { code: true, block: Some(language), ..Run::plain(text) });
    }
}
