//! What a conversation does when its user does not answer.

/// The action to take when a user does not answer in time. See
/// [`Convo::idle`](super::convo::Convo::idle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Idle {
    pub(super) text: String,
    pub(super) ends: bool,
}

impl Idle {
    /// Sends `text` once per question and keeps waiting.
    pub fn say(text: impl Into<String>) -> Self {
        Self { text: text.into(), ends: false }
    }

    /// Sends `text` and ends the conversation.
    pub fn end(text: impl Into<String>) -> Self {
        Self { text: text.into(), ends: true }
    }
}
