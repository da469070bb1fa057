//! Renders a growing Markdown text for one page.
//!
//! Rendering the whole text for each preview would take quadratic time and traffic. The blocks before the last blank line
//! are therefore rendered once. A construct that spans blank lines, such as a loose list, may look slightly different
//! until the final reply replaces the preview.

use crate::content::Content;
use crate::types::append_text;

/// The end of a text, from the first block that can still change.
#[derive(Debug, Default)]
pub(super) struct Draft(String);

impl Draft {
    /// Appends `text`. Returns the HTML of the blocks that it completes, and the HTML of the rest.
    pub(super) fn push(&mut self, text: &str) -> (String, String) {
        append_text(&mut self.0, text);
        let complete: String = self.0.drain(..last_block(&self.0)).collect();
        let render = |text: &str, parse: fn(&str) -> Content| {
            (!text.is_empty()).then(|| parse(text).to_html()).flatten().unwrap_or_default()
        };
        let settled = render(&complete, |text| Content::markdown(text));
        (settled, render(&self.0, Content::markdown_preview))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Returns the start of the last line that follows a blank line, is not indented, and is outside a code block.
fn last_block(text: &str) -> usize {
    let (mut start, mut at, mut follows_blank) = (0, 0, false);
    let mut fence: Option<&str> = None;
    for line in text.split_inclusive('\n') {
        let trimmed = line.trim();
        if fence.is_none() && follows_blank && !line.starts_with(char::is_whitespace) {
            start = at;
        }
        let marks = ['`', '~'].map(|mark| trimmed.len() - trimmed.trim_start_matches(mark).len());
        let (marks, rest) = trimmed.split_at(marks[0].max(marks[1]));
        fence = match fence {
            Some(open) if marks.starts_with(open) && rest.is_empty() => None,
            None if marks.len() >= 3 && !rest.contains('`') => Some(marks),
            unchanged => unchanged,
        };
        follows_blank = trimmed.is_empty();
        at += line.len();
    }
    start
}
