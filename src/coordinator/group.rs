//! The coordinator over a group: a node of a Raft group, or a hub in memory.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinHandle;

use super::error::{CoordinationError, CoordinatorEvent, LostReason};
use super::guards::{Lead, Ticket, Turn};
use super::options::{CoordinatorOptions, Sticky};
use super::permit::OFF;
use super::session::Journaled;
use super::shared::{CoordinatorState, PAUSE, Phase};
use super::worker_liveness::WorkerLiveness;
use super::{Coordinator, JournaledTurn, Takeover, driver, fenced, held_message};
use crate::clock::{BootInstant, Clock};
use crate::group::{ExecuteError, Group, Unavailable, look, read_session};
use crate::machine::{Admission, Admit, Command, Interruptions, QueueKind, Reply};
use crate::task;
use crate::types::{ChatKey, Incarnation, Prefix, ReplicaId, RowKey, TicketId};

/// A [`Coordinator`] backed by a cluster. Cheap to clone; all clones refer to the same replica.
///
/// If you drop the last clone without calling [`Coordinator::close`], the session stays open until
/// its lease expires.
#[derive(Clone)]
pub struct GroupCoordinator {
    shared: Arc<CoordinatorState>,
    owner: Arc<Owner>,
}

/// What ends with the last clone.
struct Owner {
    shared: Arc<CoordinatorState>,
    driver: Mutex<Option<JoinHandle<()>>>,
    /// Grants of journaled messages. Async, because it is held while waiting for one.
    journaled: tokio::sync::Mutex<mpsc::UnboundedReceiver<Journaled>>,
}

impl Owner {
    /// Stops at once; nothing is released.
    fn stop(&self, reason: LostReason) {
        if let Some(driver) = self.driver.lock().take() {
            driver.abort();
        }
        if let Phase::Open(session) = self.shared.phase.send_replace(Phase::Crashed) {
            session.lease.end(reason);
            self.shared.group.wakeups().forget_session(session.incarnation());
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.stop(LostReason::SteppedDown);
    }
}

impl fmt::Debug for GroupCoordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupCoordinator")
            .field("prefix", &self.shared.prefix)
            .field("replica", &self.shared.replica)
            .field("incarnation", &self.incarnation())
            .finish()
    }
}

impl GroupCoordinator {
    /// Creates a coordinator for the namespace `prefix`. Call [`Coordinator::open`] before you use
    /// it.
    pub fn new(group: Arc<dyn Group>, prefix: Prefix, options: CoordinatorOptions) -> Self {
        let (shared, handed) = CoordinatorState::new(group, prefix, options);
        let shared = Arc::new(shared);
        let owner = Owner {
            shared: shared.clone(),
            driver: Mutex::default(),
            journaled: tokio::sync::Mutex::new(handed),
        };
        Self { shared, owner: Arc::new(owner) }
    }

    /// Simulates a process crash. The replica stops renewing its session and releases nothing, so
    /// the cluster notices only when the lease expires.
    pub fn crash(&self) {
        self.owner.stop(LostReason::Expired);
    }

    /// Returns the cluster that backs this coordinator.
    pub fn group(&self) -> &Arc<dyn Group> {
        &self.shared.group
    }
}

#[async_trait]
impl Coordinator for GroupCoordinator {
    fn prefix(&self) -> &Prefix {
        &self.shared.prefix
    }

    fn replica(&self) -> &ReplicaId {
        &self.shared.replica
    }

    fn incarnation(&self) -> Option<Incarnation> {
        match &*self.shared.phase.borrow() {
            Phase::Open(session) if session.lease.check().is_ok() => Some(session.incarnation()),
            _ => None,
        }
    }

    fn valid_until(&self, session: Incarnation) -> Option<BootInstant> {
        match &*self.shared.phase.borrow() {
            Phase::Open(open) if open.incarnation() == session => {
                open.lease.check().is_ok().then(|| open.lease.until())
            }
            _ => None,
        }
    }

    fn journals(&self) -> bool {
        true
    }

    async fn open(&self) -> Result<(), CoordinationError> {
        let mut phase = self.shared.phase.subscribe();
        {
            let mut driver = self.owner.driver.lock();
            let idle = matches!(*phase.borrow_and_update(), Phase::New | Phase::Closed);
            if idle {
                self.shared.phase.send_replace(Phase::Opening);
                *driver = Some(task::spawn(driver::run(self.shared.clone())));
            }
        }
        let settled = |phase: &Phase| !matches!(phase, Phase::New | Phase::Opening);
        // `self` keeps the sender.
        match phase.wait_for(settled).await.as_deref() {
            Ok(Phase::Open(_)) => Ok(()),
            _ => Err(CoordinationError::Closed),
        }
    }

    async fn close(&self) -> Result<(), CoordinationError> {
        self.shared.close(false).await;
        Ok(())
    }

    async fn give_up(&self) -> Result<(), CoordinationError> {
        self.shared.close(true).await;
        Ok(())
    }

    fn renew_by(&self, worker: WorkerLiveness) {
        *self.shared.worker.lock() = Some(worker);
    }

    fn declare_bot(&self) {
        self.shared.is_bot.send_replace(true);
    }

    fn takeover(&self) -> Option<Takeover> {
        Some(Takeover(self.shared.clone()))
    }

    async fn take_ticket(&self, key: &ChatKey) -> Result<Ticket, CoordinationError> {
        let queue = self.shared.queue(QueueKind::Turn, key.canonical());
        let deadline = self.shared.until_patience_ends();
        match self.shared.take(queue, false, deadline).await? {
            Some(place) => Ok(Ticket::new(key.clone(), place)),
            None => Err(CoordinationError::OutcomeUnknown {
                why: "unexpected response: the cluster did not queue the ticket".to_owned(),
            }),
        }
    }

    async fn wait_turn(
        &self,
        ticket: &mut Ticket,
        until: BootInstant,
    ) -> Result<Turn, CoordinationError> {
        let is_gated = ticket.is_gated;
        let place = ticket.place();
        let granted = async {
            // This comes first, so that canceling the wait never drops a granted turn.
            let guard = match is_gated {
                true => None,
                false => Some(place.lease.extend_wait(OFF).await?),
            };
            Ok((place.granted().await?, guard))
        };
        let (granted, guard) = tokio::select! {
            biased;
            granted = granted => {
                let key = || place.queue.name.clone();
                granted.map_err(|reason| CoordinationError::LeaseLost { key: key(), reason })?
            }
            () = self.shared.clock.sleep_until(until) => {
                return Err(self.shared.unavailable(&place.queue, place.since).await);
            }
        };
        Ok(ticket.granted(&granted).with_wait(guard))
    }

    async fn admit(&self, messages: Vec<Admit>) -> Result<Vec<Admission>, CoordinationError> {
        let since = self.shared.clock.now();
        let deadline = self.shared.until_patience_ends();
        let first = messages.first().map(|message| message.chat.clone()).unwrap_or_default();
        let queue = self.shared.queue(QueueKind::Turn, first);
        loop {
            let session = self.shared.live(&queue, since, deadline).await?;
            let command = Command::Admit {
                prefix: self.shared.prefix.clone(),
                session: session.incarnation(),
                // Cloned, for the session may end first.
                messages: messages.clone(),
                cursor: None,
            };
            match self.shared.execute(command, deadline).await {
                Ok(Reply::Admitted(admissions)) => return Ok(admissions),
                Ok(Reply::SessionExpired) => {
                    session.lease.end(LostReason::Expired);
                }
                Ok(Reply::Full(limit)) => {
                    let why = format!("the cluster reached its {limit:?} limit");
                    return Err(CoordinationError::Overloaded { why });
                }
                Ok(other) => {
                    let why = format!(
                        "unexpected response from the cluster when queueing a message: {other:?}"
                    );
                    return Err(CoordinationError::OutcomeUnknown { why });
                }
                Err(ExecuteError::NotExecuted(Unavailable::Overloaded { waiting })) => {
                    let why = format!("{waiting} commands are queued on this node");
                    return Err(CoordinationError::Overloaded { why });
                }
                Err(ExecuteError::OutcomeUnknown(why)) => {
                    return Err(CoordinationError::OutcomeUnknown { why: why.to_string() });
                }
                Err(ExecuteError::NotExecuted(_)) if self.shared.clock.now() >= deadline => {
                    return Err(self.shared.unavailable(&queue, since).await);
                }
                Err(ExecuteError::NotExecuted(_)) => {
                    let again = (self.shared.clock.now() + PAUSE).min(deadline);
                    self.shared.clock.sleep_until(again).await;
                }
            }
        }
    }

    async fn admit_under(
        &self,
        lead: &Lead,
        messages: Vec<Admit>,
        cursor: Option<(RowKey, Vec<u8>)>,
    ) -> Result<Vec<Admission>, CoordinationError> {
        fenced::admit(&self.shared, lead, messages, cursor).await
    }

    async fn next_journaled(&self) -> Option<JournaledTurn> {
        let mut journaled = self.owner.journaled.lock().await;
        let mut phase = self.shared.phase.subscribe();
        loop {
            let next = tokio::select! {
                biased;
                _ = phase.wait_for(Phase::is_ending) => return None,
                next = journaled.recv() => next?,
            };
            let Journaled { lease, queue, ticket, grant, said, record } = next;
            // One of a session that was lost meanwhile is another's now.
            if lease.check().is_err() {
                continue;
            }
            match queue.name.parse::<ChatKey>() {
                Ok(key) => {
                    let turn = Turn::new(key, queue, ticket, grant, lease).after(said);
                    if let Phase::Open(session) = &*phase.borrow() {
                        session.acts(&turn);
                    }
                    // Its chat got another key since: it comes again under that one.
                    if turn.check().is_ok() {
                        return Some(JournaledTurn { turn, record });
                    }
                }
                Err(fault) => {
                    // It was admitted under that name by other means than a bot's; give it back
                    // until it is a dead letter.
                    tracing::error!(
                        name = %queue.name, %fault,
                        "a stored message has an invalid chat key; it will be dead-lettered"
                    );
                    drop(Lead::new(queue.name.clone(), queue, ticket, grant, lease));
                }
            }
        }
    }

    fn interruptions(&self, turn: &Turn) -> Option<Interruptions> {
        read_session(&*self.shared.group, |reads| {
            reads.interruptions(&self.shared.prefix, turn.ticket())
        })
    }

    async fn begin(&self, turn: &Turn) -> Result<(), LostReason> {
        held_message::begin(&self.shared, turn).await
    }

    fn others(&self) -> Vec<Incarnation> {
        held_message::others(&self.shared)
    }

    async fn reassign(&self, turn: &Turn, to: Incarnation) -> bool {
        held_message::reassign(&self.shared, turn, to).await
    }

    async fn give_up_message(&self, turn: &Turn) -> bool {
        held_message::give_up(&self.shared, turn).await
    }

    async fn try_lead(&self, name: &str) -> Result<Option<Lead>, CoordinationError> {
        let queue = self.shared.queue(QueueKind::Lead, name);
        let deadline = self.shared.until_patience_ends();
        let Some(mut place) = self.shared.take(queue, true, deadline).await? else {
            return Ok(None);
        };
        let lost = |reason| CoordinationError::LeaseLost { key: name.to_owned(), reason };
        let granted = place.granted().await.map_err(lost)?;
        let lead = Lead::at(name, &place, granted.grant);
        lead.extend_wait(OFF).await.map_err(lost)?;
        Ok(Some(lead))
    }

    async fn campaign(&self, name: &str) -> Result<Lead, CoordinationError> {
        self.shared.campaign(name, OFF).await
    }

    fn keep_turns(&self, how: Option<Sticky>) {
        self.shared.sticky.send_replace(how);
        // At once, not only as its task gets to it: a turn that ends right now asks already.
        if let Phase::Open(session) = &*self.shared.phase.borrow() {
            session.keep_turns(how);
        }
    }

    fn was_last_holder(&self, key: &ChatKey) -> Option<bool> {
        let me = self.incarnation().filter(|_| self.shared.group.remote_machine().is_none())?;
        let queue = self.shared.queue(QueueKind::Turn, key.canonical());
        Some(look(&*self.shared.group, |machine| machine.last_holder(&queue)) == Some(me))
    }

    fn overdue(&self, ticket: TicketId, since: BootInstant) -> Option<CoordinationError> {
        let prefix = &self.shared.prefix;
        let queue = read_session(&*self.shared.group, |reads| reads.waits_in(prefix, ticket))?;
        Some(self.shared.unavailable_now(&queue, since))
    }

    async fn explain_overdue(
        &self,
        ticket: TicketId,
        since: BootInstant,
    ) -> Option<CoordinationError> {
        let queue = self.shared.waits_in(ticket).await?;
        Some(self.shared.unavailable(&queue, since).await)
    }

    fn leader(&self, name: &str) -> Option<ReplicaId> {
        let queue = self.shared.queue(QueueKind::Lead, name);
        read_session(&*self.shared.group, |reads| reads.leader(&queue)).map(ReplicaId)
    }

    fn events(&self) -> broadcast::Receiver<CoordinatorEvent> {
        self.shared.events.subscribe()
    }

    fn take_adopted_outboxes(&self) -> Option<Vec<String>> {
        Some(std::mem::take(&mut *self.shared.adopted.lock()))
    }

    fn clock(&self) -> Arc<dyn Clock> {
        self.shared.clock.clone()
    }
}
