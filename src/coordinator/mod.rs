//! Sessions, turns and leads: who may act for a chat or a job, as a bot meets it.
//!
//! Duties of a caller, in order: [`Coordinator::open`]; then take tickets, admit messages, campaign;
//! act only while [`Turn::check`] says so, asked again at every act (lease rule 4); release;
//! [`Coordinator::close`]. The carrier opens a session, renews it every lease / 3, gives it up
//! before the group can end it, and comes back by itself under a new [`Incarnation`].

pub(crate) mod backends;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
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
pub(crate) mod queue_position;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod sticky;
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
pub use worker_liveness::WorkerLiveness;
#[doc(hidden)]
pub use worker_liveness::WorkerLiveness as Pulse;

/// A granted turn for a journaled message, its own or one of a dead replica.
#[derive(Debug)]
pub struct JournaledTurn {
    /// The turn. Its ticket is the message's.
    pub turn: Turn,
    /// The message.
    pub record: JournalRecord,
}

/// Who may act.
#[async_trait]
pub trait Coordinator: Send + Sync + 'static {
    /// The prefix.
    fn prefix(&self) -> &Prefix;

    /// What this replica calls itself.
    fn replica(&self) -> &ReplicaId;

    /// The live incarnation; `None` while closed or between two.
    fn incarnation(&self) -> Option<Incarnation>;

    /// Until when this session may act: nothing that is sent under it may take longer (lease
    /// rule 7). A renewal moves it on; `None` once it is not the live one.
    fn valid_until(&self, session: Incarnation) -> Option<BootInstant>;

    /// Whether [`Coordinator::admit`] works: the group journals.
    fn journals(&self) -> bool;

    /// Opens the session. Returns when it is open; keeps trying until closed (logs why it cannot
    /// within 5 s).
    async fn open(&self) -> Result<(), CoordinationError>;

    /// Releases everything and closes the session: others carry on at once.
    async fn close(&self) -> Result<(), CoordinationError>;

    /// As [`Coordinator::close`], where a reply may have gone out that is not recorded as sent:
    /// whoever has the outboxes next is told, as after a death.
    async fn give_up(&self) -> Result<(), CoordinationError> {
        self.close().await
    }

    /// From now on sessions are opened and renewed only while this beats (lease rule 11).
    /// Without it, as where turns are taken one by one, it is enough that the coordinator's own
    /// task runs.
    fn renew_by(&self, _pulse: WorkerLiveness) {}

    /// Takes a ticket in the chat's queue.
    async fn take_ticket(&self, key: &ChatKey) -> Result<Ticket, CoordinationError>;

    /// Waits for the ticket's turn. Cancel-safe: the ticket keeps its place until dropped.
    async fn wait_turn(
        &self,
        ticket: &mut Ticket,
        until: BootInstant,
    ) -> Result<Turn, CoordinationError>;

    /// Deduplicates, journals and tickets messages in one commit (guarantee B9). Their turns come out of
    /// [`Coordinator::next_journaled`].
    async fn admit(&self, messages: Vec<Admit>) -> Result<Vec<Admission>, CoordinationError>;

    /// As [`Coordinator::admit`], in the name of a lead: refused with `LeaseLost` once that is lost,
    /// whole. With a cursor, its row is written in the same commit (guarantee D5); a message that met a
    /// bound refuses all of it, for it would be lost behind the cursor.
    async fn admit_under(
        &self,
        lead: &Lead,
        messages: Vec<Admit>,
        cursor: Option<(RowKey, Vec<u8>)>,
    ) -> Result<Vec<Admission>, CoordinationError>;

    /// The next granted turn of a journaled message. `None` once closed.
    async fn next_journaled(&self) -> Option<JournaledTurn>;

    /// How often a process ended while the message of this turn was handled, where one did. Such a
    /// message is handled after [`Coordinator::begin`], and given back where it has no attempt left.
    fn interruptions(&self, _turn: &Turn) -> Option<Interruptions> {
        None
    }

    /// Tells the group that the message of this turn is about to be handled, though a process ended
    /// over it before: from here on the end of this one counts an attempt. Fails once the turn is lost.
    async fn begin(&self, _turn: &Turn) -> Result<(), LostReason> {
        Ok(())
    }

    /// The other live replicas that can be given a message, the youngest first; none where the group does not
    /// give messages on.
    fn others(&self) -> Vec<Incarnation> {
        Vec::new()
    }

    /// Gives the journaled message of this turn, with which nothing was done, to another replica: it keeps its
    /// place and counts no attempt. `false`: it did not go there; the turn is still held, or lost.
    async fn reassign(&self, _turn: &Turn, _to: Incarnation) -> bool {
        false
    }

    /// Gives the journaled message of this turn up: it becomes a dead letter, and the chat goes on. `false`: it
    /// did not; the turn is still held, or lost.
    async fn give_up_message(&self, _turn: &Turn) -> bool {
        false
    }

    /// The lead of this name if nobody has it.
    async fn try_lead(&self, name: &str) -> Result<Option<Lead>, CoordinationError>;

    /// Waits for the lead of this name.
    async fn campaign(&self, name: &str) -> Result<Lead, CoordinationError>;

    /// How turns that are kept ([`Turn::keep`]) stay with this replica from now on; `None`, as in
    /// the beginning: not at all, and those that stayed are given back at once (guarantee B10).
    fn keep_turns(&self, how: Option<Sticky>);

    /// Whether the chat's latest turn was this session's, as far as the group remembers and this node has seen:
    /// [`Turn::previous_holder`] without a turn. `None` where this process cannot tell.
    fn was_last_holder(&self, _key: &ChatKey) -> Option<bool> {
        None
    }

    /// What a ticket that waits since then waits for: the error of one who waited in vain (guarantee B4).
    /// `None` where it waits no more.
    fn overdue(&self, ticket: TicketId, since: BootInstant) -> Option<CoordinationError>;

    /// As [`Coordinator::overdue`], and asks the group who holds the queue if this process does not know it.
    async fn explain_overdue(
        &self,
        ticket: TicketId,
        since: BootInstant,
    ) -> Option<CoordinationError> {
        self.overdue(ticket, since)
    }

    /// The replica that holds the lead of this name, as this node sees it.
    fn leader(&self, name: &str) -> Option<ReplicaId>;

    /// What happens from now on.
    fn events(&self) -> tokio::sync::broadcast::Receiver<CoordinatorEvent>;

    /// The chats of all [`CoordinatorEvent::OutboxAdopted`] since the last call, also of those that were missed. `None`
    /// if this coordinator tells them by events alone.
    fn take_adopted_outboxes(&self) -> Option<Vec<String>> {
        None
    }

    /// The clock leases are judged by.
    fn clock(&self) -> Arc<dyn crate::clock::Clock>;
}
