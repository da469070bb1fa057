//! A message as the journal stores it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::content::Content;
use crate::coordinator::Admit;
use crate::provider::DeliverError;
use crate::types::{ChatKey, Message, VALUE_BYTES_MAX};

/// Kinds of message that only the bot itself makes begin so.
pub(crate) const OWN_KINDS: &str = "botmesh.";
/// What the bot says of its own accord (guarantee G5).
pub(crate) const KIND_POST: &str = "botmesh.post";

/// The id prefix of a post that sends an undelivered reply again.
pub(crate) const REDELIVERY: &str = "again-";

/// A flow that the bot begins of its own accord.
pub(crate) const KIND_ENTER: &str = "botmesh.enter";

/// All that is kept of the chat is to be deleted.
pub(crate) const KIND_FORGET: &str = "botmesh.forget";

/// A message that has everything deleted.
pub(crate) fn forget(chat: ChatKey) -> Message {
    let mut message = Message::text(format!("forget-{}", crate::env::uuid()), chat, "");
    message.kind = KIND_FORGET.to_owned();
    message
}

/// A human handoff has started or ended. Version 0.1.0 does not know this kind.
pub(crate) const KIND_HANDOFF: &str = "botmesh.handoff";

/// Returns a message that pauses or resumes the chat's conversation.
pub(crate) fn handoff(chat: ChatKey, lang: Option<String>) -> Message {
    let mut message = Message::text(format!("handoff-{}", crate::env::uuid()), chat, "");
    (message.kind, message.lang) = (KIND_HANDOFF.to_owned(), lang);
    message
}

/// A signal for a conversation. It is journaled only if the store supports `Feature::DurableSteps`.
pub(crate) const KIND_SIGNAL: &str = "botmesh.signal";

/// The `extra` field of a signal's message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentSignal {
    /// The flow and the conversation that were stored when the signal was sent. No other one receives it.
    pub(crate) flow: String,
    pub(crate) conversation: String,
    pub(crate) name: String,
    pub(crate) value: Value,
}

/// Returns the message that carries a signal.
pub(crate) fn signal(id: String, chat: ChatKey, signal: &SentSignal) -> Message {
    let mut message = Message::text(id, chat, "");
    (message.kind, message.extra) = (KIND_SIGNAL.to_owned(), serde_json::json!(signal));
    message
}

/// Which flow, and its state as that version stores it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Enter {
    pub(crate) flow: String,
    pub(crate) version: u32,
    pub(crate) state: Value,
}

/// A message that begins a flow.
pub(crate) fn enter(id: String, chat: ChatKey, enter: &Enter) -> Message {
    let mut message = Message::text(id, chat, "");
    message.kind = KIND_ENTER.to_owned();
    message.extra = serde_json::json!(enter);
    message
}

/// Where a post keeps what is more than its text.
const CONTENT: &str = "content";

/// What the bot is to say, as a message to itself. A version that knows text alone says all of it as text.
pub(crate) fn post(id: String, chat: ChatKey, content: &Content) -> Message {
    let mut message = Message::text(id, chat, content.to_text());
    message.kind = KIND_POST.to_owned();
    if !content.is_plain() {
        message.extra = serde_json::json!({ CONTENT: content });
    }
    message
}

/// Checks that a post of `content` fits into the journal, also if it is posted later.
pub(crate) fn check_size(chat: &ChatKey, content: &Content) -> Result<(), DeliverError> {
    // A post has up to three copies of the text, and JSON needs up to six bytes for each byte.
    if content.text.len() < VALUE_BYTES_MAX / 32 && !content.is_markdown() {
        return Ok(());
    }
    admit(&post("post".to_owned(), chat.clone(), content)).map(drop)
}

/// What a post is to say.
pub(crate) fn posted(message: &Message) -> Content {
    let content = message.extra.get(CONTENT).and_then(|content| Content::deserialize(content).ok());
    content.unwrap_or_else(|| Content::text(message.text.clone()))
}

/// A message as it is journaled.
pub(crate) fn admit(message: &Message) -> Result<Admit, DeliverError> {
    let invalid = |why: String| DeliverError::Invalid { id: message.id.clone(), why };
    message.chat.check().map_err(|error| invalid(error.to_string()))?;
    crate::types::check_key("message id", &message.id).map_err(|e| invalid(e.to_string()))?;
    let body = serde_json::to_vec(message).map_err(|error| invalid(error.to_string()))?;
    if body.len() > VALUE_BYTES_MAX {
        return Err(invalid(format!(
            "the message is {} bytes, but the limit is {VALUE_BYTES_MAX}",
            body.len()
        )));
    }
    Ok(Admit {
        id: message.id.clone(),
        channel: message.chat.channel.clone(),
        chat: message.chat.canonical(),
        body,
    })
}
