//! Topics within a Telegram chat. Each topic has its own chat key.

use std::fmt;

use serde_json::Value;

/// The part of a chat id that follows the slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// A forum topic, as in `-100123/7`.
    Thread(i64),
    /// One user's direct messages to a channel, as in `-100123/dm7`.
    Direct(i64),
}

impl Topic {
    /// Returns the topic of an incoming message.
    pub(super) fn of(message: &Value) -> Option<Self> {
        if let Some(id) = message.pointer("/direct_messages_topic/topic_id") {
            return id.as_i64().map(Self::Direct);
        }
        // A reply in an ordinary group also has a thread id, but is not in a topic.
        let is_topic = message.get("is_topic_message")?.as_bool()?;
        message.get("message_thread_id")?.as_i64().filter(|_| is_topic).map(Self::Thread)
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("dm") {
            Some(id) => id.parse().ok().map(Self::Direct),
            None => text.parse().ok().map(Self::Thread),
        }
    }

    /// Addresses a request to this topic.
    pub(super) fn address(self, body: &mut Value) {
        match self {
            Self::Thread(id) => body["message_thread_id"] = id.into(),
            Self::Direct(id) => body["direct_messages_topic_id"] = id.into(),
        }
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Thread(id) => write!(f, "{id}"),
            Self::Direct(id) => write!(f, "dm{id}"),
        }
    }
}
