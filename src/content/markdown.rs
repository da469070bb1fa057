//! Markdown that arrives at run time, such as the answer of a language model (guarantees AM1 to AM6).
//!
//! The text is parsed into a flat list of [nodes](parse::Node), which become either [runs](super::Run) or HTML. The runs
//! are complete without the fields that only Markdown sets, so a bot of an earlier release can send them.

mod backslashes;
mod html;
mod inline;
mod lines;
mod parse;
mod preview;
mod source;
mod table;

use super::said::Content;

impl Content {
    /// Creates a message from Markdown, such as the answer of a language model.
    ///
    /// The syntax is CommonMark with tables, task lists and strikethrough. Every text is valid, and
    /// the text is not trusted: HTML is shown as text, mentions are disabled, images become links,
    /// link previews are turned off, and only `http` and `https` URLs become links.
    ///
    /// ```
    /// use botmesh::Content;
    ///
    /// let answer = Content::markdown("## Kettles\n- **Steel**, 1.7 l\n- [Glass](https://shop.example)");
    /// assert_eq!(answer.to_text(), "Kettles\n\n• Steel, 1.7 l\n• Glass (https://shop.example)");
    /// ```
    pub fn markdown(text: impl Into<String>) -> Self {
        let source = text.into();
        let runs = lines::runs(nodes(&source));
        Self { markdown: Some(source), ..Self::runs(runs) }
    }

    /// Creates a message from the beginning of a Markdown text that is still being written.
    ///
    /// Unlike [`Content::markdown`], it closes unfinished emphasis, code and links, and hides markup
    /// that has no text yet. The message's text is empty if there is nothing to show.
    ///
    /// ```
    /// use botmesh::Content;
    ///
    /// assert_eq!(Content::markdown_preview("See **the [menu](https://sh").text, "See the menu");
    /// assert_eq!(Content::markdown_preview("##").text, "");
    /// ```
    pub fn markdown_preview(beginning: &str) -> Self {
        let source = preview::completed(beginning);
        let runs = lines::runs(parse::nodes(&source));
        let source = if runs.is_empty() { String::new() } else { source };
        Self { markdown: Some(source), ..Self::runs(runs) }
    }

    /// Returns the Markdown that the message was created from.
    ///
    /// Returns `None` for other content. A provider receives the Markdown only if its platform is a
    /// [program](super::Platform::program), or supports markup and has no length limit.
    pub fn markdown_source(&self) -> Option<&str> {
        self.markdown.as_deref().filter(|source| !source.is_empty())
    }

    /// Renders the [Markdown](Content::markdown_source) as HTML that is safe to insert into a page.
    ///
    /// The HTML contains no scripts, styles or images, and links only to `http` and `https` URLs.
    pub fn to_html(&self) -> Option<String> {
        self.markdown_source().map(|source| html::write(&nodes(source)))
    }

    /// Returns `true` if the runs come from Markdown, even if they are only a part of it.
    pub(crate) fn is_markdown(&self) -> bool {
        self.markdown.is_some() && !self.runs.is_empty()
    }
}

/// Parses a complete text. A text that is nothing but markup is shown as it was written.
fn nodes(source: &str) -> Vec<parse::Node> {
    let nodes = parse::nodes(source);
    if nodes.iter().any(parse::Node::is_visible) { nodes } else { parse::literal(source) }
}
