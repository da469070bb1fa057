//! The coordinator by the names its users know: over a node, over a hub, behind an `Arc`.

use std::ops::Deref;
use std::sync::Arc;

use async_trait::async_trait;

use super::error::{CoordinationError, CoordinatorEvent, LostReason};
use super::group::GroupCoordinator;
use super::guards::{Lead, Ticket, Turn};
use super::options::{CoordinatorOptions, Sticky};
use super::worker_liveness::WorkerLiveness;
use super::{Coordinator, JournaledTurn};
use crate::clock::{BootInstant, Clock};
use crate::group::MemoryHub;
use crate::machine::state::Interruptions;
use crate::machine::{Admission, Admit};
use crate::types::{ChatKey, Incarnation, NameError, Prefix, ReplicaId, RowKey, TicketId};

/// The coordinator of an embedded Raft node. Create it with
/// `RaftCoordinator::new(node.as_group(), prefix, options)`.
pub type RaftCoordinator = GroupCoordinator;

/// The coordinator of a bot that connects to a remote cluster. Create it with
/// `RemoteCoordinator::new(remote.as_group(), prefix, options)`. See [`crate::remote`].
pub type RemoteCoordinator = GroupCoordinator;

/// An in-memory coordinator for replicas in one process. See [`MemoryHub`].
#[derive(Clone, Debug)]
pub struct MemoryCoordinator(GroupCoordinator);

impl MemoryCoordinator {
    /// Creates a coordinator with the given replica id, the default namespace and the default
    /// lease.
    pub fn new(hub: &MemoryHub, replica_id: impl Into<String>) -> Self {
        let options = CoordinatorOptions {
            replica_id: Some(ReplicaId(replica_id.into())),
            ..CoordinatorOptions::default()
        };
        Self::with(hub, MemoryHub::default_prefix(), options)
    }

    /// Creates a coordinator with a custom namespace and options.
    pub fn with(hub: &MemoryHub, prefix: Prefix, options: CoordinatorOptions) -> Self {
        Self(GroupCoordinator::new(hub.as_group(), prefix, options))
    }
}

impl Deref for MemoryCoordinator {
    type Target = GroupCoordinator;
    fn deref(&self) -> &GroupCoordinator {
        &self.0
    }
}

impl MemoryHub {
    /// Returns the default namespace, `bot`.
    pub fn default_prefix() -> Prefix {
        let prefix: Result<Prefix, NameError> = Prefix::new("bot");
        prefix.expect("the default namespace is valid")
    }
}

/// Implements the trait by passing every call on to `$inner`.
macro_rules! pass_on {
    ([$($generics:tt)*] $name:ty, |$this:ident| $inner:expr) => {
        #[async_trait]
        impl<$($generics)*> Coordinator for $name {
            fn prefix(&self) -> &Prefix {
                let $this = self;
                $inner.prefix()
            }
            fn replica(&self) -> &ReplicaId {
                let $this = self;
                $inner.replica()
            }
            fn incarnation(&self) -> Option<Incarnation> {
                let $this = self;
                $inner.incarnation()
            }
            fn valid_until(&self, session: Incarnation) -> Option<BootInstant> {
                let $this = self;
                $inner.valid_until(session)
            }
            fn journals(&self) -> bool {
                let $this = self;
                $inner.journals()
            }
            async fn open(&self) -> Result<(), CoordinationError> {
                let $this = self;
                $inner.open().await
            }
            async fn close(&self) -> Result<(), CoordinationError> {
                let $this = self;
                $inner.close().await
            }
            fn takeover(&self) -> Option<super::Takeover> {
                let $this = self;
                $inner.takeover()
            }
            fn declare_bot(&self) {
                let $this = self;
                $inner.declare_bot();
            }
            async fn give_up(&self) -> Result<(), CoordinationError> {
                let $this = self;
                $inner.give_up().await
            }
            fn renew_by(&self, pulse: WorkerLiveness) {
                let $this = self;
                $inner.renew_by(pulse);
            }
            async fn take_ticket(&self, key: &ChatKey) -> Result<Ticket, CoordinationError> {
                let $this = self;
                $inner.take_ticket(key).await
            }
            async fn wait_turn(
                &self,
                ticket: &mut Ticket,
                until: BootInstant,
            ) -> Result<Turn, CoordinationError> {
                let $this = self;
                $inner.wait_turn(ticket, until).await
            }
            async fn admit(
                &self,
                messages: Vec<Admit>,
            ) -> Result<Vec<Admission>, CoordinationError> {
                let $this = self;
                $inner.admit(messages).await
            }
            async fn admit_under(
                &self,
                lead: &Lead,
                messages: Vec<Admit>,
                cursor: Option<(RowKey, Vec<u8>)>,
            ) -> Result<Vec<Admission>, CoordinationError> {
                let $this = self;
                $inner.admit_under(lead, messages, cursor).await
            }
            async fn next_journaled(&self) -> Option<JournaledTurn> {
                let $this = self;
                $inner.next_journaled().await
            }
            fn interruptions(&self, turn: &Turn) -> Option<Interruptions> {
                let $this = self;
                $inner.interruptions(turn)
            }
            async fn begin(&self, turn: &Turn) -> Result<(), LostReason> {
                let $this = self;
                $inner.begin(turn).await
            }
            fn others(&self) -> Vec<Incarnation> {
                let $this = self;
                $inner.others()
            }
            async fn reassign(&self, turn: &Turn, to: Incarnation) -> bool {
                let $this = self;
                $inner.reassign(turn, to).await
            }
            async fn give_up_message(&self, turn: &Turn) -> bool {
                let $this = self;
                $inner.give_up_message(turn).await
            }
            async fn try_lead(&self, name: &str) -> Result<Option<Lead>, CoordinationError> {
                let $this = self;
                $inner.try_lead(name).await
            }
            async fn campaign(&self, name: &str) -> Result<Lead, CoordinationError> {
                let $this = self;
                $inner.campaign(name).await
            }
            fn keep_turns(&self, how: Option<Sticky>) {
                let $this = self;
                $inner.keep_turns(how);
            }
            fn was_last_holder(&self, key: &ChatKey) -> Option<bool> {
                let $this = self;
                $inner.was_last_holder(key)
            }
            fn overdue(&self, ticket: TicketId, since: BootInstant) -> Option<CoordinationError> {
                let $this = self;
                $inner.overdue(ticket, since)
            }
            async fn explain_overdue(
                &self,
                ticket: TicketId,
                since: BootInstant,
            ) -> Option<CoordinationError> {
                let $this = self;
                $inner.explain_overdue(ticket, since).await
            }
            fn leader(&self, name: &str) -> Option<ReplicaId> {
                let $this = self;
                $inner.leader(name)
            }
            fn events(&self) -> tokio::sync::broadcast::Receiver<CoordinatorEvent> {
                let $this = self;
                $inner.events()
            }
            fn take_adopted_outboxes(&self) -> Option<Vec<String>> {
                let $this = self;
                $inner.take_adopted_outboxes()
            }
            fn clock(&self) -> Arc<dyn Clock> {
                let $this = self;
                $inner.clock()
            }
        }
    };
}

pass_on!([] MemoryCoordinator, |this| this.0);
pass_on!([C: Coordinator + ?Sized] Arc<C>, |this| (**this));
