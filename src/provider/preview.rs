//! The unfinished text of a streamed answer, as a provider receives it.

use std::fmt;

use crate::content::Content;
use crate::store::Store;
use crate::types::{ChatKey, Fence};

/// The current state of a streamed answer, as passed to [`Provider::preview`](super::Provider::preview).
///
/// The first preview of an attempt has no text. If the text does not change, the preview is
/// repeated every few seconds. Previews are not stored, and a crash can end them without a
/// withdrawal, so let a preview expire if it is not repeated.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Preview<'a> {
    /// The answer's id, which is the same on every attempt and replica. The final reply has this
    /// id too, and replaces the preview.
    pub id: &'a str,
    /// The chat to show the preview in.
    pub chat: &'a ChatKey,
    /// The id of the message that is being answered.
    pub in_reply_to: &'a str,
    /// The whole text so far, before rendering. A retry starts again with an empty text.
    pub text: &'a str,
    /// Whether the text is Markdown.
    pub is_markdown: bool,
    /// The fencing token of the turn. Ignore a preview with a lower token than an earlier one.
    pub fence: Fence,
    /// A number that increases with each preview that has the same fencing token.
    pub seq: u64,
    /// Whether the answer has ended without a final reply, so that its preview should be removed.
    pub is_withdrawn: bool,
    /// Whether the final reply has been stored, so that the preview is no longer needed. Such a
    /// preview has no text, and may arrive before or after the final reply.
    pub is_finished: bool,
    /// The bot's store, through which the chat page reaches other nodes.
    pub(crate) store: &'a dyn Store,
}

impl fmt::Debug for Preview<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Preview")
            .field("id", &self.id)
            .field("seq", &self.seq)
            .finish_non_exhaustive()
    }
}

impl Preview<'_> {
    /// Renders the text. This takes time proportional to its length. The result can be empty.
    pub fn content(&self) -> Content {
        render(self.text, self.is_markdown)
    }
}

/// Renders an unfinished text.
pub(crate) fn render(text: &str, is_markdown: bool) -> Content {
    if is_markdown { Content::markdown_preview(text) } else { Content::text(text) }
}
