//! What the machine stores and shows: options, records and views, without behaviour.

use serde::{Deserialize, Serialize};

use super::command::{QueueKey, SessionKind};
use super::reply::Grant;
use crate::types::{Fence, Incarnation, NodeId, Prefix, Revision, TicketId};

/// Cluster-wide limits. They are part of the replicated state, so every node enforces the same
/// values.
///
/// A new cluster starts with the defaults, which are therefore the same in every version. Set other
/// values with [`NodeOptions::machine`](crate::raft::NodeOptions::machine).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The minimum lease duration, in milliseconds.
    pub lease_ms_min: u64,
    /// The maximum lease duration, in milliseconds.
    pub lease_ms_max: u64,
    /// The maximum number of tickets in one queue.
    pub tickets_per_queue_max: u32,
    /// The maximum number of live sessions, including lock sessions.
    pub sessions_max: u32,
    /// The maximum number of idle queues whose last holder is remembered.
    pub idle_keys_max: u32,
    /// The maximum number of message ids retained for deduplication.
    pub dedupe_ids_max: u32,
    /// How long a message id is retained, in milliseconds.
    pub dedupe_ms: u64,
    /// The maximum number of idempotency keys per namespace.
    pub idempotency_keys_max: u32,
    /// How long an idempotency key is retained, in milliseconds.
    pub idempotency_ms: u64,
    /// The maximum number of attempts before a message becomes a dead letter.
    pub attempts_max: u32,
    /// The maximum number of unsent entries in one chat's outbox.
    pub outbox_unsent_max: u32,
    /// The maximum number of dead letters per namespace. The oldest is dropped first. From protocol
    /// version 12, dead letters are stored on disk, and the default value retains 100,000.
    pub dead_letters_max: u32,
    /// The maximum number of namespaces.
    pub prefixes_max: u32,
    /// The interval between state hashes, in milliseconds of cluster time.
    pub mark_every_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            lease_ms_min: 500,
            lease_ms_max: 3_600_000,
            tickets_per_queue_max: 10_000,
            sessions_max: 100_000,
            idle_keys_max: 10_000,
            dedupe_ids_max: 1_000_000,
            dedupe_ms: 7 * 24 * 3_600_000,
            idempotency_keys_max: 100_000,
            idempotency_ms: 15 * 60_000,
            attempts_max: 5,
            outbox_unsent_max: 10_000,
            dead_letters_max: 1_000,
            prefixes_max: 1_000,
            mark_every_ms: 10_000,
        }
    }
}

impl Limits {
    /// Validates the limits.
    ///
    /// # Errors
    ///
    /// Returns a message naming the limit if one that must be positive is zero, or if
    /// `lease_ms_min` exceeds `lease_ms_max`.
    pub fn check(&self) -> Result<(), String> {
        let at_least_one = [
            ("tickets_per_queue_max", u64::from(self.tickets_per_queue_max)),
            ("sessions_max", u64::from(self.sessions_max)),
            ("attempts_max", u64::from(self.attempts_max)),
            ("prefixes_max", u64::from(self.prefixes_max)),
        ];
        if let Some((name, _)) = at_least_one.iter().find(|(_, bound)| *bound == 0) {
            return Err(format!("the limit {name} is 0; it must be at least 1"));
        }
        if self.lease_ms_min > self.lease_ms_max {
            return Err("the limit lease_ms_min must not exceed lease_ms_max".to_owned());
        }
        Ok(())
    }
}

/// A row read from the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The stored value.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
    /// The row's revision, for compare-and-set.
    pub revision: Revision,
    /// When the row expires, in milliseconds of cluster time, or `None` if it never does.
    pub expires_ms: Option<u64>,
}

/// Where a ticket stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketState {
    /// Never allocated in this prefix.
    Unknown,
    /// Allocated, and ended since.
    Gone,
    /// Waiting.
    Waiting {
        /// Its queue.
        queue: QueueKey,
        /// Its owner.
        session: Option<Incarnation>,
        /// Tickets before it, the holder's included.
        ahead: u64,
    },
    /// Granted.
    Granted {
        /// Its queue.
        queue: QueueKey,
        /// Its owner.
        session: Incarnation,
        /// The grant.
        grant: Grant,
    },
}

/// A session as it is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// Its incarnation.
    pub session: Incarnation,
    /// The bot.
    pub prefix: Prefix,
    /// What it stands for.
    pub kind: SessionKind,
    /// The replica's name.
    pub replica: String,
    /// The node.
    pub node: NodeId,
    /// The lease, ms.
    pub lease_ms: u64,
    /// The last renewal.
    pub seq: u64,
}

/// An incoming message stored in the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalRecord {
    /// The platform's id for the message.
    pub id: String,
    /// The id of the provider that received the message.
    pub channel: String,
    /// The chat key in canonical form.
    pub chat: String,
    /// The message, encoded as JSON.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The number of failed or interrupted attempts to handle the message.
    pub attempts: u32,
}

/// A reply stored in a chat's outbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxEntry {
    /// The entry's position in its chat's outbox. Numbers are consecutive and start at 1.
    pub number: u64,
    /// The reply's id, which stays the same across retries.
    pub id: String,
    /// The id of the message that caused this reply.
    pub in_reply_to: String,
    /// The reply's content, as JSON in the provider's format.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
    /// The fencing token under which the reply was written.
    pub fence: u64,
    /// The reply's sequence number among those with the same fencing token.
    pub turn_seq: u64,
    /// Whether a provider still has to send the reply.
    pub unsent: bool,
    /// How many of this chat's entries remain listed after they are sent.
    pub keep: u32,
}

/// The replies that a session must send next in a chat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentReplies {
    /// The unsent entries, in order.
    pub entries: Vec<OutboxEntry>,
    /// The sequence numbers of entries that a previous session may have sent before it crashed or
    /// lost ownership of the outbox.
    pub in_doubt: Vec<u64>,
}

/// A message that failed its last attempt and is stored until an operator retries or drops it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The ticket that identifies the message.
    pub ticket: TicketId,
    /// The stored message.
    pub record: JournalRecord,
}

/// A scheduled task read from the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskView {
    /// The task's id.
    pub id: String,
    /// When the task is next due, in milliseconds since the Unix epoch.
    pub due_ms: u64,
    /// The session that has claimed the current occurrence, if any.
    pub claimed_by: Option<Incarnation>,
    /// The fencing token of the last claim.
    pub fence: Fence,
    /// How many times the current occurrence has been claimed.
    pub attempt: u32,
    /// The task's payload.
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// Why a stored state was not taken.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// Reading failed.
    #[error("failed to read the stored state: {0}")]
    Io(#[from] std::io::Error),
    /// The bytes are not a state.
    #[error("the stored state is corrupt: {0}")]
    Corrupt(String),
    /// A newer program wrote them.
    #[error("the stored state was written by a newer version: {0}")]
    Newer(String),
}
