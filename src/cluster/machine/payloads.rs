//! The messages, replies and recipients that commands carry.

use serde::{Deserialize, Serialize};

use crate::types::{Fence, Incarnation};

/// A reply to add to a chat's outbox.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outgoing {
    /// The reply's stable id. Replaying a step produces the same id.
    pub id: String,
    /// The id of the message that caused this reply.
    pub in_reply_to: String,
    /// The reply's content, as JSON in the provider's format.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The reply's sequence number among those with the same fencing token.
    pub turn_seq: u64,
    /// Whether a provider must send the reply. If `true`, the outbox retains it until it is marked
    /// as sent. If `false`, it is only listed, as for the web chat or a webhook without a reply
    /// URL.
    pub deliver: bool,
    /// How many of this chat's entries remain listed after they are sent.
    pub keep: u32,
}

/// An incoming message to add to the journal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Admit {
    /// The platform's id for the message. Messages are deduplicated by `channel` and `id`.
    pub id: String,
    /// The id of the provider that received the message.
    pub channel: String,
    /// The chat key in canonical form.
    pub chat: String,
    /// The message, encoded as JSON.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// The recipient of a transferred outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Heir {
    /// A live replica. The chat's channel must have no owner.
    Replica(Incarnation),
    /// The next holder of the channel's leader lease. The sender must release that lease, which has this fencing token.
    NextLeader(Fence),
}
