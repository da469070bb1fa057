//! Lets a bot exchange conditions with the other replicas, and hand outboxes to them.

use std::sync::Arc;

use super::Coordinator;
use super::shared::{CoordinatorState, PAUSE, Phase};
use crate::group::{Query, read_or_query};
use crate::machine::{Command, Heir, LEVEL_12, Machine, Reply};
use crate::types::{Incarnation, TicketId};

/// Tickets that move on before they are granted are never taken, so the set is emptied at this size.
const RECEIVED_MAX: usize = 200_000;

/// One session's access to its peers.
pub(crate) struct Peers {
    shared: Arc<CoordinatorState>,
    pub(crate) me: Incarnation,
}

impl Peers {
    /// Returns `None` between sessions, for a custom coordinator, and before protocol version 12.
    pub(crate) fn of(coordinator: &dyn Coordinator) -> Option<Self> {
        let (shared, me) = (coordinator.takeover()?.0, coordinator.incarnation()?);
        (shared.group.command_level() >= LEVEL_12).then_some(Self { shared, me })
    }

    /// Returns `true` if the peers can now read `condition`.
    pub(crate) async fn publish(&self, seq: u64, condition: String) -> bool {
        let command = Command::SetCondition { session: self.me, seq, condition };
        let reply = self.shared.execute(command, self.shared.until_patience_ends()).await;
        matches!(reply, Ok(Reply::Done))
    }

    /// Returns the peers' conditions, or none if the cluster is unreachable.
    pub(crate) async fn conditions(&self) -> Vec<(Incarnation, String)> {
        let (group, deadline) = (&*self.shared.group, self.shared.until_patience_ends());
        let local = |machine: &Machine| machine.peer_conditions(self.me);
        let read = read_or_query(group, local, || Query::Conditions(self.me), deadline);
        read.await.unwrap_or_default()
    }

    /// Gives an outbox away. Returns `false` only if this session certainly still owns it.
    pub(crate) async fn transfer_outbox(&self, chat: &str, to: Heir, in_doubt: bool) -> bool {
        let (shared, session) = (&self.shared, self.me);
        let is_open = || match &*shared.phase.borrow() {
            Phase::Open(open) => open.incarnation() == session,
            _ => false,
        };
        while is_open() {
            let (prefix, chat) = (shared.prefix.clone(), chat.to_owned());
            let command = Command::TransferOutbox { prefix, chat, session, to, in_doubt };
            match shared.execute(command, shared.until_patience_ends()).await {
                Ok(reply) => return reply != Reply::Stale,
                Err(error) => tracing::debug!(%error, "failed to transfer an outbox; retrying"),
            }
            shared.clock.sleep_until(shared.clock.now() + PAUSE).await;
        }
        true
    }
}

/// Records that the cluster has assigned an existing message to this replica.
pub(super) fn note_received(shared: &CoordinatorState, ticket: TicketId) {
    let mut received = shared.received.lock();
    if received.len() >= RECEIVED_MAX {
        received.clear();
    }
    received.insert(ticket);
}

/// Returns `true`, once, if another replica may have tried this message.
pub(crate) fn take_received(coordinator: &dyn Coordinator, ticket: TicketId) -> bool {
    coordinator.takeover().is_some_and(|takeover| takeover.0.received.lock().remove(&ticket))
}
