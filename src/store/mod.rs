//! Storage for a bot's rows, checkpoints, locks, journal and outbox.
//!
//! A [`Store`] is scoped to one namespace (a [`Prefix`]). [`RaftStore`] stores data in a cluster
//! and [`MemoryStore`] stores it in the current process. To check a custom implementation, run the
//! suite in the `conformance` module (feature `test-util`).
//!
//! Most bots use the store only through [`Ctx::user`](crate::Ctx::user),
//! [`Ctx::shared`](crate::Ctx::shared) and flow state. If you call it directly:
//!
//! - Choose the [`Consistency`] that each read needs.
//! - Put writes that must be atomic into one [`Store::commit`].
//! - After [`CommitError::OutcomeUnknown`], assume that the write may or may not have happened.

mod backends;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
pub(crate) mod dead_letters;
mod deadline;
mod errors;
mod ext;
mod files;
mod group;
mod live;
mod memory;
pub(crate) mod row_cursor;
pub(crate) mod row_kinds;
mod waiting;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::clock::BootInstant;
use crate::coordinator::{Lead, Turn};
use crate::types::{ChatKey, Fence, Incarnation, Prefix, Revision, TicketId};

pub(crate) use crate::group::previews;
pub use ext::{StoreExt, UpdateError};
pub(crate) use files::file_room;
pub(crate) use group::user_key;
pub use group::{GroupStore, RaftStore, RemoteStore};
pub use memory::MemoryStore;

pub use crate::group::file_records::FILE_DAYS;
pub use crate::group::{BLOB_BYTES_MAX, BlobId};
pub use crate::machine::chat_deadlines::KIND_DEADLINE;
pub use crate::machine::dead_letters::DeadLetterQuery;
pub use crate::machine::{
    Admit, DeadLetter, Expect, JournalRecord, OutboxEntry, Outgoing, Row, TaskView as Task,
    UnsentReplies,
};
pub use crate::types::{RowKey, Table};

/// What a store without files says.
const FILES: &str = "files; send a URL instead";

/// The consistency level of a read.
#[derive(Clone, Copy, Debug)]
pub enum Consistency<'a> {
    /// Sees every write acknowledged before the call. Costs one round trip to the leader.
    Linearizable,
    /// Reads this node's local state, which may be stale. An embedded node needs no network
    /// request.
    Local,
    /// Reads this node's copy of a row that belongs to the turn's chat. Sees every write that was
    /// made before the turn was granted, and every write that was acknowledged during the turn.
    Under(&'a Turn),
}

/// The lease that a commit requires. The store rejects the commit if that lease is no longer held.
#[derive(Clone, Debug)]
pub enum Authority<'a> {
    /// No lease is required. Only the conditions of the operations are checked.
    Nobody,
    /// The turn must still be held by the same session with the same fencing token.
    Turn(&'a Turn),
    /// The leader lease must still be held by the same session with the same fencing token.
    Lead(&'a Lead),
    /// The chat's current turn must have this fencing token. The session is not checked.
    Fence {
        /// The chat key, as a string.
        chat: &'a str,
        /// The turn's fencing token.
        fence: Fence,
    },
}

/// One operation in an atomic [`Store::commit`].
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// Writes a row.
    Put {
        /// The row to write.
        row: RowKey,
        /// The new value, at most [`crate::types::VALUE_BYTES_MAX`] bytes.
        value: Vec<u8>,
        /// The condition that the current row must meet.
        expect: Expect,
        /// The row's time to live, in milliseconds of cluster time. With `None`, the row never
        /// expires.
        ttl_ms: Option<u64>,
    },
    /// Deletes a row.
    Delete {
        /// The row to delete.
        row: RowKey,
        /// The condition that the current row must meet.
        expect: Expect,
    },
    /// Marks the journaled message with this ticket as handled.
    Acknowledge(TicketId),
    /// Appends a reply to a chat's outbox. A reply with a known id is ignored.
    Send {
        /// The chat key, as a string.
        chat: String,
        /// The reply to append.
        send: Outgoing,
    },
    /// Releases the ticket in the same commit.
    Release(TicketId),
    /// Releases the holder's ticket after its message was handled, like `Release`. If the chat's
    /// next ticket belongs to the same session, that turn reuses the fencing token.
    Keep {
        /// The ticket to release.
        ticket: TicketId,
        /// The number of replies sent under this fencing token so far.
        said: u64,
    },
    /// Journals a message that originates from the bot itself.
    Post(Admit),
    /// Assigns a channel's journaled messages and replies to the holder of a leader lease.
    Home {
        /// The channel, which is a provider's id.
        channel: String,
        /// The name of the leader lease. With `None`, any replica can handle the channel.
        lead: Option<String>,
    },
}

/// An error from reading the store.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store is temporarily unreachable.
    #[error("failed to read from the store: {why}")]
    Unavailable {
        /// The cause and, if known, the fix.
        why: String,
    },
    /// The stored value does not have the expected format.
    #[error("failed to decode row {key}: {why}")]
    Undecodable {
        /// The row's key.
        key: String,
        /// The decoding error.
        why: String,
    },
    /// The store does not support the operation.
    #[error("this store does not support {what}")]
    Unsupported {
        /// The unsupported feature.
        what: &'static str,
    },
}

/// An error from writing to the store.
///
/// Nothing was written, except possibly after [`OutcomeUnknown`](Self::OutcomeUnknown).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// An operation's condition failed because another writer changed the row.
    #[error(
        "write conflict in operation {op}: the current revision is {found:?}; read the row \
         again and retry"
    )]
    Superseded {
        /// The index of the operation in the commit.
        op: usize,
        /// The row's current revision, or `None` if the row does not exist.
        found: Option<Revision>,
    },
    /// The turn or leader lease is no longer held with this fencing token.
    #[error(
        "write rejected because the lease was lost (current holder: {holder:?}); stop this work"
    )]
    Fenced {
        /// The current holder's session and fencing token, if known.
        holder: Option<(Incarnation, Option<Fence>)>,
    },
    /// The commit may or may not have been applied.
    #[error("the outcome of the write is unknown: {why}; read the data before you retry")]
    OutcomeUnknown {
        /// The reason that no confirmation arrived.
        why: String,
    },
    /// The store is temporarily unavailable. It is safe to retry.
    #[error("the write was not applied: {why}")]
    Unavailable {
        /// The cause and, if known, the fix.
        why: String,
    },
    /// An operation exceeds a size or count limit.
    #[error(
        "operation {op} exceeds the limit on {what}; write less data, or wait for the backlog \
         to clear"
    )]
    TooLarge {
        /// The index of the operation in the commit.
        op: usize,
        /// The limit that was exceeded.
        what: &'static str,
    },
    /// The store does not support the operation.
    #[error("this store does not support {what}")]
    Unsupported {
        /// The unsupported feature.
        what: &'static str,
    },
}

impl CommitError {
    /// Returns `true` if nothing was written and the same commit may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

/// How [`Store::rekey`] resolves a row that exists under both the old and the new key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Taken {
    /// Moves nothing and returns [`RekeyError::Taken`]. This is the default.
    #[default]
    Refuse,
    /// Keeps the new key's row and deletes the old key's row.
    KeepNew,
}

/// An error from changing a chat's key.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RekeyError {
    /// The two keys cannot refer to the same chat. Nothing was moved.
    #[error("cannot change chat key {from} to {to}: {why}")]
    Keys {
        /// The old key.
        from: String,
        /// The new key.
        to: String,
        /// The rule that the keys violate.
        why: &'static str,
    },
    /// A row exists under both keys. Nothing was moved.
    #[error(
        "row {key} already exists in table {table:?}; delete one of the two rows, or pass \
         Taken::KeepNew"
    )]
    Taken {
        /// The table that contains the row.
        table: Table,
        /// The key of the conflicting row.
        key: String,
    },
    /// The commit failed or its outcome is unknown. It is safe to retry the call.
    #[error(transparent)]
    Commit(#[from] CommitError),
}

/// An optional capability of a store. See [`Store::supports`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Compare-and-set writes of checkpoints.
    CheckpointCas,
    /// Atomic commits of several operations.
    AtomicCommit,
    /// The message journal and the outbox.
    Durability,
    /// Locks with fencing tokens.
    Locks,
    /// Scheduled tasks, which durable jobs need.
    Tasks,
    /// Journaled messages that start a flow. Every replica must support them, because version 0.1.0
    /// would treat such a message as a user's message.
    Entering,
    /// The data formats introduced in protocol version 9. A cluster supports them once every node
    /// runs that version or a later one. Until then, a bot writes only data that older replicas can
    /// read.
    Version9,
    /// The records of durable steps, and [deadlines](Op::set_deadline).
    ///
    /// A cluster supports them once every node and every live replica of the namespace supports protocol version 10,
    /// and one of those replicas is a bot. From then on, the cluster rejects older replicas, so the feature remains
    /// supported. A remote store detects support when a coordinator opens a session over its connection.
    ///
    /// A store that wraps another store should return the inner store's result for this feature. Any other custom store
    /// must return `false`.
    DurableSteps,
    /// The data formats introduced in protocol version 11. They are enabled in the same way as
    /// [`Feature::DurableSteps`], once every node and every live replica of the namespace supports that version.
    ///
    /// A store that wraps another store should return the inner store's result for this feature. Any other custom store
    /// must return `false`.
    Version11,
    /// The data formats introduced in protocol version 12. See [`Feature::Version11`].
    Version12,
}

/// A lock acquired with [`Store::acquire_lock_fenced`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FencedLock {
    /// Identifies this acquisition. Pass it to renew or release the lock.
    pub token: Incarnation,
    /// The fencing token, which increases with every acquisition. Pass it to the resource that the
    /// lock protects.
    pub fence: Fence,
}

/// A claim on one occurrence of a scheduled task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The fencing token, which increases with every claim. Pass it to any resource that the task
    /// writes to.
    pub fence: Fence,
    /// The attempt number of this occurrence, starting at 1.
    pub attempt: u32,
}

const QUEUES: &str = "reading a chat's queue";

/// Entries of an outbox page if their size is not known in advance.
const OUTBOX_PAGE: usize = 8;
/// Bytes after which a page ends if it is.
const OUTBOX_PAGE_BYTES: usize = 64 << 10;

/// The storage backend of a bot. See the [module documentation](self) for how to use it.
///
/// A store that wraps another must forward every method, including those with a default
/// implementation. Otherwise, the wrapper silently loses the features that those methods provide.
#[doc(alias("database", "storage", "persistence"))]
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Returns the namespace that this store is scoped to.
    fn prefix(&self) -> &Prefix;

    /// Returns `true` if other replicas see the same data.
    fn is_shared(&self) -> bool;

    /// Returns the reason if the store knows that it cannot commit, for example without a quorum or free disk space.
    /// Webhooks then respond with 503 immediately. An ordinary failover is not an outage. Defaults
    /// to `None`.
    fn outage(&self) -> Option<String> {
        None
    }

    /// Returns the built-in store behind this one, through which the chat page shows previews. Defaults to `None`.
    ///
    /// A bot can use [takeover](crate::bot::Coordination::takeover) only if its store returns one.
    fn group_store(&self) -> Option<&GroupStore> {
        None
    }

    /// Returns `true` if the store supports `feature`.
    fn supports(&self, feature: Feature) -> bool;

    /// Reads one row. Returns `None` if the row does not exist.
    async fn read(&self, key: &RowKey, how: Consistency<'_>) -> Result<Option<Row>, StoreError>;

    /// Returns up to `limit` rows of a table in key order, starting after the key `after`. The read
    /// is linearizable.
    async fn scan(
        &self,
        table: Table,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(RowKey, Row)>, StoreError>;

    /// Applies all operations atomically.
    ///
    /// Returns one revision per operation. The revision is zero if the operation writes no row.
    #[doc(alias = "transaction")]
    async fn commit(&self, by: Authority<'_>, ops: Vec<Op>) -> Result<Vec<Revision>, CommitError>;

    /// Acquires a lock for `ttl_ms` milliseconds. Returns `None` if the lock is already held.
    async fn acquire_lock_fenced(
        &self,
        key: &str,
        ttl_ms: u64,
    ) -> Result<Option<FencedLock>, CommitError>;

    /// Extends a held lock. Returns `false` if the token is stale.
    async fn renew_lock(
        &self,
        key: &str,
        token: Incarnation,
        ttl_ms: u64,
    ) -> Result<bool, CommitError>;

    /// Releases a held lock. Returns `false` if the token is stale.
    async fn release_lock(&self, key: &str, token: Incarnation) -> Result<bool, CommitError>;

    /// Reads an unacknowledged message from this node's copy of the journal.
    async fn journal(&self, ticket: TicketId) -> Result<Option<JournalRecord>, StoreError>;

    /// Returns up to `limit` journaled messages that follow the ticket `after` in a chat's queue,
    /// from this node's copy. Requires [`Feature::Version11`]. The default returns `Unsupported`.
    async fn waiting_messages(
        &self,
        _chat: &ChatKey,
        _after: TicketId,
        _limit: usize,
    ) -> Result<Vec<(TicketId, JournalRecord)>, StoreError> {
        Err(StoreError::Unsupported { what: QUEUES })
    }

    /// Waits until [`Store::waiting_messages`] has a message. The default returns `Unsupported`.
    async fn wait_for_message(&self, _chat: &ChatKey, _after: TicketId) -> Result<(), StoreError> {
        Err(StoreError::Unsupported { what: QUEUES })
    }

    /// Returns up to `limit` entries that follow entry number `after`, in order, from this node's
    /// copy of a chat's outbox.
    async fn outbox(
        &self,
        chat: &str,
        after: u64,
        limit: usize,
    ) -> Result<Vec<OutboxEntry>, StoreError>;

    /// Returns the next entries like [`Store::outbox`], but limits the page so that it uses little
    /// memory. The result is empty only at the end of the outbox. The default returns up to eight
    /// entries.
    async fn outbox_page(&self, chat: &str, after: u64) -> Result<Vec<OutboxEntry>, StoreError> {
        self.outbox(chat, after, OUTBOX_PAGE).await
    }

    /// Returns the session responsible for sending a chat's outbox, according to this node's local
    /// state.
    ///
    /// A live session remains the owner until it marks the last entry as sent.
    async fn outbox_owner(&self, chat: &str) -> Result<Option<Incarnation>, StoreError>;

    /// Returns up to `limit` unsent outbox entries that follow entry number `after`, and reports
    /// which of them may already have been sent.
    ///
    /// This is a single read of this node's local state. It returns no entries unless `sender` owns
    /// the outbox.
    ///
    /// Returns `None` if the store does not track which replies are in doubt. The bot then relies
    /// on coordinator events, which [can be
    /// missed](crate::coordinator::CoordinatorEvent::OutboxAdopted). A wrapping store must forward
    /// this method.
    async fn unsent_replies(
        &self,
        _chat: &str,
        _sender: Incarnation,
        _after: u64,
        _limit: usize,
    ) -> Result<Option<UnsentReplies>, StoreError> {
        Ok(None)
    }

    /// Waits until the chat's outbox has an entry with a number greater than `after`.
    async fn outbox_beyond(&self, chat: &str, after: u64) -> Result<(), StoreError>;

    /// Marks a chat's outbox as sent up to entry number `up_to`. Returns `false` if `sender` does
    /// not own the outbox.
    ///
    /// The write can be delayed by up to `within` so that it can be batched with another. Pass zero
    /// to write immediately.
    async fn mark_sent(
        &self,
        chat: &str,
        up_to: u64,
        sender: Incarnation,
        within: Duration,
    ) -> Result<bool, CommitError>;

    /// Moves a chat's data to a new key in one commit.
    ///
    /// This moves the queue, checkpoint, chat row, outbox and dead letters, and the user row if it
    /// is keyed by the chat. Moving a group chat also moves its participants. If the old key has no
    /// data, the call does nothing.
    ///
    /// Queued messages of both keys stay in ticket order. A turn that is running under the old key
    /// is lost, and its message is redelivered under the new key.
    async fn rekey(&self, from: &ChatKey, to: &ChatKey, taken: Taken) -> Result<(), RekeyError>;

    /// Lists the dead letters, which are messages abandoned after their last attempt.
    ///
    /// See [`StoreExt::retry_dead_letter`] and [`StoreExt::discard_dead_letter`].
    #[doc(alias = "dlq")]
    async fn dead_letters(&self) -> Result<Vec<DeadLetter>, StoreError>;

    /// Lists the dead letters, possibly with empty bodies. The default implementation calls
    /// [`Store::dead_letters`].
    async fn dead_letter_summaries(&self) -> Result<Vec<DeadLetter>, StoreError> {
        self.dead_letters().await
    }

    /// Returns a page of dead letters, oldest first. An empty page is the last one. The default
    /// implementation filters [`Store::dead_letters`].
    async fn dead_letter_page(
        &self,
        query: &DeadLetterQuery,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        Ok(dead_letters::select(self.dead_letters().await?, query))
    }

    /// Returns the number of attempts after which a message is a dead letter, if it is known.
    fn attempts_max(&self) -> Option<u32> {
        None
    }

    /// Requeues a dead letter if `retry` is `true`, and deletes it otherwise. Returns `false` if no
    /// dead letter has this ticket.
    ///
    /// Backends implement this method. Callers should use [`StoreExt::retry_dead_letter`] or
    /// [`StoreExt::discard_dead_letter`].
    async fn settle_dead_letter(&self, ticket: TicketId, retry: bool) -> Result<bool, CommitError>;

    /// Returns the cluster time in milliseconds since the Unix epoch. It is never earlier than the
    /// time used to decide a previous task claim.
    fn now_ms(&self) -> u64;

    /// Creates or updates a scheduled task.
    ///
    /// A new task is first due at `due_ms`. An existing task with a different body gets the new
    /// `body` and `due_ms`, and one with the same body is unchanged. Returns `false` if the body
    /// differs but an occurrence is currently claimed.
    async fn ensure_task(&self, id: &str, due_ms: u64, body: Vec<u8>) -> Result<bool, CommitError>;

    /// Reads a task from this node's local state.
    async fn task(&self, id: &str) -> Result<Option<Task>, StoreError>;

    /// Waits until the task differs from `seen`.
    async fn task_changed(&self, id: &str, seen: Option<&Task>) -> Result<(), StoreError>;

    /// Claims the occurrence due at `due_ms` for a live session. The claim ends with the session.
    ///
    /// Returns `None` if the occurrence is already claimed, finished or not yet due.
    async fn claim_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
    ) -> Result<Option<Claim>, CommitError>;

    /// Finishes a claimed occurrence and schedules the next one for `next_ms`. If `next_ms` is
    /// `None`, the task is deleted.
    ///
    /// Returns `false` if `session` does not hold the claim.
    async fn finish_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
        next_ms: Option<u64>,
    ) -> Result<bool, CommitError>;

    /// Releases a claimed occurrence so that it can be claimed again. Returns `false` if `session`
    /// does not hold the claim.
    async fn return_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
    ) -> Result<bool, CommitError>;

    /// Returns the deadline for a store operation that starts now.
    fn deadline(&self) -> BootInstant;

    /// Stores a file and returns its id, which is a hash of its contents.
    ///
    /// On success, a majority of the nodes have the file. It is retained for [`FILE_DAYS`] days
    /// after it was last stored, and then for as long as any stored value contains its [`BlobId`].
    /// The default implementation returns `Unsupported`.
    async fn keep_file(&self, _bytes: Bytes) -> Result<BlobId, CommitError> {
        Err(CommitError::Unsupported { what: FILES })
    }

    /// Loads a stored file. Returns `None` if the file has expired or is lost.
    async fn file(&self, _id: BlobId) -> Result<Option<Bytes>, StoreError> {
        Err(StoreError::Unsupported { what: FILES })
    }

    /// Deletes expired files and fetches the files that this node is missing. A running bot calls
    /// this method periodically, and each node also performs this maintenance automatically.
    async fn tend_files(&self) -> Result<(), StoreError> {
        Err(StoreError::Unsupported { what: FILES })
    }
}
