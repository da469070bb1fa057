//! Identifiers, keys and messages used throughout the crate.
//!
//! Fencing tokens, session ids, tickets and revisions are all integers. Each has a separate type so
//! that you cannot mix them up. A [`ChatKey`] identifies a chat, and has one canonical string form
//! that is used in storage and in the HTTP API.

use std::fmt;

pub use botmesh_cluster::types::{
    ChatKey, Fence, Incarnation, KEY_BYTES_MAX, NameError, NodeId, Prefix, ProcessToken, ReplicaId,
    Revision, RowKey, Table, TicketId, VALUE_BYTES_MAX, check_key, check_name,
};
pub(crate) use botmesh_cluster::types::{append_text, excerpt};
use serde::{Deserialize, Serialize};

/// An incoming message, as delivered by a provider and stored in the journal.
#[doc(alias = "Update")]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Message {
    /// The provider's id for the message, which is used to detect duplicates.
    pub id: String,
    /// The chat that the message came from.
    pub chat: ChatKey,
    /// The text, as the user wrote it.
    pub text: String,
    /// The kind of message. Defaults to `text`.
    #[serde(rename = "type", default = "text_kind")]
    pub kind: String,
    /// The user's language, as a BCP 47 tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lang: Option<String>,
    /// Additional platform-specific data, as sent by the provider.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub extra: serde_json::Value,
}

fn text_kind() -> String {
    "text".to_owned()
}

impl Message {
    /// Creates a text message.
    pub fn text(id: impl Into<String>, chat: ChatKey, text: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            chat,
            text: text.into(),
            kind: text_kind(),
            lang: None,
            extra: serde_json::Value::Null,
        }
    }

    /// Creates the message with which a provider reports a press of the platform's stop button.
    ///
    /// Deliver it like any other message, with a unique `id`. In a group chat, `chat` must include
    /// the participant. The message stops the chat's running answer, and no hook or handler
    /// receives it.
    pub fn stop(id: impl Into<String>, chat: ChatKey) -> Self {
        Self { kind: KIND_STOP.to_owned(), ..Self::text(id, chat, "") }
    }
}

/// The kind of [`Message::stop`]. It is journaled only at protocol version 11.
pub(crate) const KIND_STOP: &str = "botmesh.stop";

/// A chat as logs show it above `debug`: who reads them need not learn who talks to a bot, and can still tell
/// one chat from another. The first eight digits of the SHA-256 of its key.
pub(crate) fn hidden(chat: &str) -> String {
    use sha2::{Digest, Sha256};
    let digits: String =
        Sha256::digest(chat).iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    format!("#{digits}")
}

/// Who may use the chat page, or read the reply list of a webhook.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChatAccess {
    /// The routes are not served.
    Off,
    /// Anyone who knows a chat's id has access to that chat.
    #[default]
    Open,
    /// Each request must carry a signature or token that grants access to the chat.
    Signed,
}

impl fmt::Display for ChatAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Open => "open",
            Self::Signed => "signed",
        })
    }
}

impl std::str::FromStr for ChatAccess {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "open" => Ok(Self::Open),
            "signed" => Ok(Self::Signed),
            _ => Err("use off, open or signed".to_owned()),
        }
    }
}
