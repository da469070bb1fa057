//! Sessions, per-chat turns and leader election.
//!
//! A [`Coordinator`] decides which replica may act. A [`Turn`] is an exclusive lease on a chat, and
//! a [`Lead`] is a named leader lease. Both belong to the replica's session and are lost when it
//! ends.
//!
//! A [`Bot`](crate::Bot) drives its coordinator for you. To use one directly, open it, acquire a
//! turn or leader lease, check the lease before every action, and close the coordinator when you
//! are done:
//!
//! ```
//! use botmesh::coordinator::{Coordinator, MemoryCoordinator};
//! use botmesh::group::MemoryHub;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> botmesh::Result {
//! let coordinator = MemoryCoordinator::new(&MemoryHub::new(), "a");
//! coordinator.open().await?;
//!
//! let lead = coordinator.campaign("report").await?;
//! if lead.check().is_ok() {
//!     println!("leading with fencing token {}", lead.fence());
//! }
//! lead.release().await?;
//!
//! coordinator.close().await?;
//! # Ok(()) }
//! ```
//!
//! The coordinator renews its session three times per lease period. If renewals fail, it abandons
//! the session before the cluster can expire it, and then opens a new [`Incarnation`].

pub(crate) mod backends;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
pub(crate) mod delays;
pub(crate) mod driver;
pub(crate) mod duplicate_ids;
pub(crate) mod error;
pub(crate) mod fenced;
pub(crate) mod group;
pub(crate) mod group_clock;
pub(crate) mod guards;
pub(crate) mod held_message;
pub(crate) mod lease;
pub(crate) mod options;
pub(crate) mod outboxes;
pub(crate) mod peers;
pub(crate) mod permit;
pub(crate) mod permit_renewal;
pub(crate) mod program;
pub(crate) mod queue_position;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod sticky;
pub(crate) mod takeover;
#[cfg(test)]
mod tests;
pub(crate) mod worker_liveness;

use std::sync::Arc;

use async_trait::async_trait;

use crate::clock::BootInstant;
use crate::types::{ChatKey, Incarnation, Prefix, ReplicaId, RowKey, TicketId};

pub use crate::machine::{Admission, Admit, Interruptions, JournalRecord};
pub use backends::{MemoryCoordinator, RaftCoordinator, RemoteCoordinator};
pub use error::{CoordinationError, CoordinatorEvent, LostReason, UnavailableCause};
pub use group::GroupCoordinator;
pub use guards::{Lead, Ticket, Turn};
pub use options::{CoordinatorOptions, Sticky};
pub(crate) use permit::Permit;
pub use takeover::{Takeover, TakeoverStats};
pub use worker_liveness::WorkerLiveness;
#[doc(hidden)]
pub use worker_liveness::WorkerLiveness as Pulse;

/// A journaled message together with its granted turn. The message may have been taken over from a
/// failed replica.
#[derive(Debug)]
pub struct JournaledTurn {
    /// The turn, which has the message's ticket.
    pub turn: Turn,
    /// The message's journal record.
    pub record: JournalRecord,
}

/// Manages a replica's session, and grants it turns and leader leases. See the [module
/// documentation](self) for an example.
#[async_trait]
pub trait Coordinator: Send + Sync + 'static {
    /// Returns the namespace that this coordinator is scoped to.
    fn prefix(&self) -> &Prefix;

    /// Returns this replica's id.
    fn replica(&self) -> &ReplicaId;

    /// Returns the current session's id, or `None` while closed or between sessions.
    fn incarnation(&self) -> Option<Incarnation>;

    /// Returns the deadline by which actions under `session` must finish, or `None` if it is no
    /// longer the current session. Each renewal extends the deadline.
    fn valid_until(&self, session: Incarnation) -> Option<BootInstant>;

    /// Returns `true` if the backend has a journal, which [`Coordinator::admit`] requires.
    fn journals(&self) -> bool;

    /// Opens a session. Retries until it succeeds or the coordinator is closed, and logs a warning
    /// every 5 seconds while it waits.
    async fn open(&self) -> Result<(), CoordinationError>;

    /// Releases all leases and closes the session, so that other replicas take over immediately.
    async fn close(&self) -> Result<(), CoordinationError>;

    /// Closes the session like [`Coordinator::close`]. Use this method if a reply may have been
    /// sent without being recorded. The next owner of the outbox treats that reply as in doubt, as
    /// it would after a crash.
    async fn give_up(&self) -> Result<(), CoordinationError> {
        self.close().await
    }

    /// Opens and renews sessions only while the given [`WorkerLiveness`] responds. By default,
    /// sessions are renewed as long as the coordinator's own task runs.
    fn renew_by(&self, _pulse: WorkerLiveness) {}

    /// Marks this replica as a bot. A [`Bot`](crate::Bot) calls this method before opening the coordinator.
    ///
    /// A cluster enables [`Feature::DurableSteps`](crate::store::Feature::DurableSteps) only in a namespace that has a
    /// bot, so a coordinator that wraps another must forward this method. The default does nothing.
    fn declare_bot(&self) {}

    /// Returns this coordinator's support for takeovers. With the default, `None`, a replica's work fails over only when
    /// its lease expires or its process is known to have exited.
    ///
    /// Turns and leader leases that you acquire through this trait keep the timing of the lease: the replica cannot be
    /// taken over while it holds one.
    fn takeover(&self) -> Option<Takeover> {
        None
    }

    /// Joins a chat's queue and returns the ticket.
    async fn take_ticket(&self, key: &ChatKey) -> Result<Ticket, CoordinationError>;

    /// Waits until the ticket's turn is granted, or fails at the deadline `until`.
    ///
    /// This method is cancel-safe: the ticket keeps its position until it is dropped.
    async fn wait_turn(
        &self,
        ticket: &mut Ticket,
        until: BootInstant,
    ) -> Result<Turn, CoordinationError>;

    /// Deduplicates, journals and queues messages in one commit. Receive their turns from
    /// [`Coordinator::next_journaled`].
    async fn admit(&self, messages: Vec<Admit>) -> Result<Vec<Admission>, CoordinationError>;

    /// Like [`Coordinator::admit`], but fails with [`CoordinationError::LeaseLost`] and admits
    /// nothing if `lead` is no longer held.
    ///
    /// If a `cursor` row is given, it is written in the same commit. A message that exceeds a limit
    /// then rejects the whole batch, so that the cursor never moves past it.
    async fn admit_under(
        &self,
        lead: &Lead,
        messages: Vec<Admit>,
        cursor: Option<(RowKey, Vec<u8>)>,
    ) -> Result<Vec<Admission>, CoordinationError>;

    /// Waits for the next journaled message whose turn is granted. Returns `None` once the
    /// coordinator is closed.
    async fn next_journaled(&self) -> Option<JournaledTurn>;

    /// Returns how many times a process exited while handling this turn's message, or `None` if
    /// that never happened.
    ///
    /// Call [`Coordinator::begin`] before you handle such a message. If the message has no attempts
    /// left, drop the turn instead.
    fn interruptions(&self, _turn: &Turn) -> Option<Interruptions> {
        None
    }

    /// Records that an interrupted message is about to be handled again. If this process then
    /// exits, that counts as a failed attempt. Fails if the turn was lost.
    async fn begin(&self, _turn: &Turn) -> Result<(), LostReason> {
        Ok(())
    }

    /// Returns the other live sessions that can take over a message, newest first. The list is
    /// empty if the backend cannot reassign messages.
    fn others(&self) -> Vec<Incarnation> {
        Vec::new()
    }

    /// Transfers this turn's unhandled message to the session `to`. The message keeps its position,
    /// and no attempt is counted.
    ///
    /// Returns `false` if the message was not transferred. In that case, the turn may or may not
    /// still be held.
    async fn reassign(&self, _turn: &Turn, _to: Incarnation) -> bool {
        false
    }

    /// Dead-letters this turn's message, so that the chat can continue.
    ///
    /// Returns `false` if the message was not dead-lettered. In that case, the turn may or may not
    /// still be held.
    async fn give_up_message(&self, _turn: &Turn) -> bool {
        false
    }

    /// Acquires the leader lease `name` without waiting. Returns `None` if it is already held.
    async fn try_lead(&self, name: &str) -> Result<Option<Lead>, CoordinationError>;

    /// Waits until this replica acquires the leader lease `name`.
    #[doc(alias("leader_election", "elect"))]
    async fn campaign(&self, name: &str) -> Result<Lead, CoordinationError>;

    /// Sets how long this replica retains turns after [`Turn::keep`]. The initial value, `None`,
    /// disables retention and immediately releases any retained turns.
    fn keep_turns(&self, how: Option<Sticky>);

    /// Returns whether this session held the chat's most recent turn, according to this node's
    /// local state, or `None` if that is unknown. Unlike [`Turn::previous_holder`], this method
    /// does not require a turn.
    fn was_last_holder(&self, _key: &ChatKey) -> Option<bool> {
        None
    }

    /// Returns an error that describes why a ticket has been waiting since `since`, or `None` if it
    /// is no longer waiting.
    fn overdue(&self, ticket: TicketId, since: BootInstant) -> Option<CoordinationError>;

    /// Like [`Coordinator::overdue`], but queries the cluster if this process does not know the
    /// current holder.
    async fn explain_overdue(
        &self,
        ticket: TicketId,
        since: BootInstant,
    ) -> Option<CoordinationError> {
        self.overdue(ticket, since)
    }

    /// Returns the replica that holds the leader lease `name`, according to this node's local
    /// state.
    fn leader(&self, name: &str) -> Option<ReplicaId>;

    /// Subscribes to the events that occur after this call.
    fn events(&self) -> tokio::sync::broadcast::Receiver<CoordinatorEvent>;

    /// Returns the chats whose outboxes were adopted since the last call, even if their
    /// [`CoordinatorEvent::OutboxAdopted`] events were missed. Returns `None` if this coordinator
    /// reports adoptions only through events.
    fn take_adopted_outboxes(&self) -> Option<Vec<String>> {
        None
    }

    /// Returns the clock that measures leases.
    fn clock(&self) -> Arc<dyn crate::clock::Clock>;
}
