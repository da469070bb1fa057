//! What a coordinator and the task that runs its sessions share, and how both ask the group.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{broadcast, mpsc};

use super::error::{CoordinationError, CoordinatorEvent, LostReason, UnavailableCause};
use super::group_clock::GroupClock;
use super::guards::Lead;
use super::options::{CoordinatorOptions, Sticky};
use super::queue_position::QueuePosition;
use super::session::{Journaled, Session};
use super::takeover::TakeoverState;
use super::worker_liveness::WorkerLiveness;
use crate::clock::{BootInstant, Clock};
use crate::group::{
    ExecuteError, Group, Query, SessionReads, Unavailable, read_or_query, read_session,
};
use crate::machine::{Command, Holder, Machine, QueueKey, QueueKind, Reply};
use crate::types::{Prefix, ReplicaId, TicketId};

/// Events a slow reader may fall behind by.
pub(crate) const EVENTS_KEPT: usize = 4_096;

/// The shortest lease (guarantee E2).
const LEASE_MIN: Duration = Duration::from_millis(500);

/// A question to the group waits at least so long.
const PATIENCE_MIN: Duration = Duration::from_secs(5);

/// Whoever takes the turns is said to be stuck when it shows no life for so long.
const PULSE_LATE: Duration = Duration::from_secs(3);

/// How long the group may take to name the holder of a queue for an error.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(1);

/// Between two attempts of what was certainly not done.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// Where a coordinator stands.
#[derive(Clone)]
pub(crate) enum Phase {
    /// Never opened.
    New,
    /// No session yet, or not again yet.
    Opening,
    /// A session is open.
    Open(Arc<Session>),
    /// Asked to close.
    Closing {
        /// Whether something it sent may have arrived, and is not recorded.
        in_doubt: bool,
    },
    /// Closed; may be opened again.
    Closed,
    /// Dead, for good.
    Crashed,
}

impl Phase {
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self, Self::Closing { .. } | Self::Closed | Self::Crashed)
    }
}

/// What the coordinator and its task share.
pub(crate) struct CoordinatorState {
    pub(crate) group: Arc<dyn Group>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) prefix: Prefix,
    pub(crate) replica: ReplicaId,
    pub(crate) lease: Duration,
    pub(crate) phase: crate::watch::Sender<Phase>,
    pub(crate) journaled: mpsc::UnboundedSender<Journaled>,
    pub(crate) events: broadcast::Sender<CoordinatorEvent>,
    /// Chats whose outboxes were adopted, until the bot takes them.
    pub(crate) adopted: Mutex<Vec<String>>,
    /// The messages that were assigned to this replica after their admission, until the bot starts them.
    pub(crate) received: Mutex<std::collections::BTreeSet<TicketId>>,
    /// How turns stay here, for this session and the next ones.
    pub(crate) sticky: crate::watch::Sender<Option<Sticky>>,
    /// Whether a bot uses this coordinator.
    pub(crate) is_bot: crate::watch::Sender<bool>,
    /// Whether whoever takes the turns still does, where that was vouched for.
    pub(crate) worker: Mutex<Option<WorkerLiveness>>,
    pub(crate) takeover: TakeoverState,
    /// Why the last question to the group had no answer.
    trouble: Mutex<Option<Unavailable>>,
}

impl CoordinatorState {
    /// Of a coordinator that was never opened, and where its journaled turns come out.
    pub(crate) fn new(
        group: Arc<dyn Group>,
        prefix: Prefix,
        options: CoordinatorOptions,
    ) -> (Self, mpsc::UnboundedReceiver<Journaled>) {
        let (journaled, handed) = mpsc::unbounded_channel();
        let shared = Self {
            clock: Arc::new(GroupClock(group.clone())),
            group,
            prefix,
            replica: options.replica_id.unwrap_or_else(ReplicaId::random),
            lease: options.lease.max(LEASE_MIN),
            phase: crate::watch::channel(Phase::New).0,
            journaled,
            events: broadcast::channel(EVENTS_KEPT).0,
            adopted: Mutex::default(),
            received: Mutex::default(),
            sticky: crate::watch::channel(None).0,
            is_bot: crate::watch::channel(false).0,
            worker: Mutex::default(),
            takeover: TakeoverState::new(),
            trouble: Mutex::default(),
        };
        (shared, handed)
    }

    /// Asks the group, remembering whether it answers.
    pub(crate) async fn execute(
        &self,
        command: Command,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        let answer = self.group.execute(command, deadline).await;
        self.noted(answer)
    }

    /// The same for what may share an entry until `latest`.
    pub(crate) async fn execute_by(
        &self,
        command: Command,
        latest: BootInstant,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        let answer = self.group.execute_by(command, latest, deadline).await;
        self.noted(answer)
    }

    fn noted(&self, answer: Result<Reply, ExecuteError>) -> Result<Reply, ExecuteError> {
        self.note(match &answer {
            Ok(_) => None,
            Err(ExecuteError::NotExecuted(why) | ExecuteError::OutcomeUnknown(why)) => {
                Some(why.clone())
            }
        });
        answer
    }

    pub(crate) fn note(&self, trouble: Option<Unavailable>) {
        *self.trouble.lock() = trouble;
    }

    pub(crate) fn trouble(&self) -> Option<Unavailable> {
        self.trouble.lock().clone()
    }

    pub(crate) fn tell(&self, event: CoordinatorEvent) {
        // Nobody has to listen.
        let _ = self.events.send(event);
    }

    /// Resolves when the coordinator is to close.
    pub(crate) async fn asked_to_close(&self) {
        // `self` keeps the sender.
        let _ = self.phase.subscribe().wait_for(Phase::is_ending).await;
    }

    /// Asks the task to close, and returns when it has.
    pub(crate) async fn close(&self, in_doubt: bool) {
        self.phase.send_modify(|phase| {
            if matches!(phase, Phase::Opening | Phase::Open(_)) {
                *phase = Phase::Closing { in_doubt };
            }
        });
        let done = |phase: &Phase| matches!(phase, Phase::New | Phase::Closed | Phase::Crashed);
        // `self` keeps the sender.
        let _ = self.phase.subscribe().wait_for(done).await;
    }

    /// Returns once whoever takes the turns has shown that it still does.
    pub(crate) async fn worker_is_alive(&self) {
        let Some(worker) = self.worker.lock().clone() else { return };
        let report = async {
            self.clock.sleep_until(self.clock.now() + PULSE_LATE).await;
            tracing::error!(
                prefix = %self.prefix,
                replica = %self.replica,
                "the message loop is stuck or the machine is overloaded; pausing session \
                     renewal so that other replicas can take over"
            );
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = worker.felt() => {}
            () = report => {}
        }
    }

    /// The task goes on to this phase, unless the coordinator is to end.
    pub(crate) fn enter(&self, next: Phase) {
        self.phase.send_if_modified(|phase| {
            let goes_on = !phase.is_ending();
            if goes_on {
                *phase = next;
            }
            goes_on
        });
    }

    /// The task is done.
    pub(crate) fn closed(&self) {
        self.phase.send_modify(|phase| {
            if !matches!(phase, Phase::Crashed) {
                *phase = Phase::Closed;
            }
        });
    }

    pub(crate) fn queue(&self, kind: QueueKind, name: impl Into<String>) -> QueueKey {
        QueueKey { kind, prefix: self.prefix.clone(), name: name.into() }
    }

    pub(crate) fn until_patience_ends(&self) -> BootInstant {
        self.clock.now() + self.lease.max(PATIENCE_MIN)
    }

    /// The queue in which a ticket waits, whoever has the ticket.
    pub(crate) async fn waits_in(&self, ticket: TicketId) -> Option<QueueKey> {
        let query = || Query::WaitsIn(self.prefix.clone(), ticket);
        let local = |machine: &Machine| SessionReads::waits_in(machine, &self.prefix, ticket);
        let deadline = self.clock.now() + HOLDER_TIMEOUT;
        read_or_query(&*self.group, local, query, deadline).await.unwrap_or_default()
    }

    /// The error of a caller that has waited for a queue since then. Asks the group who holds it.
    pub(crate) async fn unavailable(
        &self,
        queue: &QueueKey,
        since: BootInstant,
    ) -> CoordinationError {
        let deadline = self.clock.now() + HOLDER_TIMEOUT;
        let query = || Query::Holder(queue.clone());
        let holder =
            read_or_query(&*self.group, |machine| machine.holder(queue), query, deadline).await;
        self.waited_too_long(queue, since, holder.unwrap_or_default())
    }

    /// As [`Self::unavailable`], without waiting: names the holder only if this process knows it.
    pub(crate) fn unavailable_now(
        &self,
        queue: &QueueKey,
        since: BootInstant,
    ) -> CoordinationError {
        self.waited_too_long(queue, since, read_session(&*self.group, |reads| reads.holder(queue)))
    }

    fn waited_too_long(
        &self,
        queue: &QueueKey,
        since: BootInstant,
        holder: Option<Holder>,
    ) -> CoordinationError {
        let trouble = self.trouble();
        let (cause, advice) = match &trouble {
            Some(why @ Unavailable::NoQuorum { .. }) => {
                (UnavailableCause::NoQuorum, why.to_string())
            }
            Some(why) => (UnavailableCause::Timeout, why.to_string()),
            None => (
                UnavailableCause::Timeout,
                "the current holder has not released it yet; increase turn_wait or reduce \
                 step_timeout"
                    .to_owned(),
            ),
        };
        CoordinationError::Unavailable {
            cause,
            key: queue.name.clone(),
            holder: holder.map(|holder| holder.session),
            fence: holder.and_then(|holder| holder.fence),
            age_ms: (self.clock.now() - since).as_millis() as u64,
            advice,
        }
    }

    /// The session that is open; waits for one.
    pub(crate) async fn live(
        &self,
        queue: &QueueKey,
        since: BootInstant,
        deadline: BootInstant,
    ) -> Result<Arc<Session>, CoordinationError> {
        let mut phase = self.phase.subscribe();
        loop {
            match &*phase.borrow_and_update() {
                Phase::Open(session) if session.lease.check().is_ok() => {
                    return Ok(session.clone());
                }
                Phase::Opening | Phase::Open(_) => {}
                Phase::New | Phase::Closing { .. } | Phase::Closed | Phase::Crashed => {
                    return Err(CoordinationError::Closed);
                }
            }
            tokio::select! {
                biased;
                // `self` keeps the sender.
                _ = phase.changed() => {}
                () = self.clock.sleep_until(deadline) => {
                    return Err(self.unavailable(queue, since).await);
                }
            }
        }
    }

    /// Waits for a leader lease. While it is held, the session's takeover wait is at least `wait`.
    pub(crate) async fn campaign(
        &self,
        name: &str,
        wait: Duration,
    ) -> Result<Lead, CoordinationError> {
        loop {
            let queue = self.queue(QueueKind::Lead, name);
            let mut place = match self.take(queue, false, self.until_patience_ends()).await {
                Ok(Some(place)) => place,
                Ok(None) => continue,
                // A campaign waits as long as it takes.
                Err(CoordinationError::Unavailable { .. }) => continue,
                Err(fault) => return Err(fault),
            };
            // Lost with its session: campaign again under the next.
            if let Ok(granted) = place.granted().await {
                let lead = Lead::at(name, &place, granted.grant);
                if lead.extend_wait(wait).await.is_ok() {
                    return Ok(lead);
                }
            }
        }
    }

    /// Takes a place in a queue; `None` where `if_free` and it was not.
    pub(crate) async fn take(
        &self,
        queue: QueueKey,
        if_free: bool,
        deadline: BootInstant,
    ) -> Result<Option<QueuePosition>, CoordinationError> {
        let since = self.clock.now();
        loop {
            let session = self.live(&queue, since, deadline).await?;
            if !if_free && let Some(place) = session.local(&queue, since) {
                return Ok(Some(place));
            }
            let take = session.taking(queue.clone());
            let command = Command::TakeTicket {
                session: session.incarnation(),
                queue: queue.clone(),
                if_free,
            };
            // Where the session is lost meanwhile, what was taken ends with it.
            let asked = self.execute(command, deadline);
            let answer = tokio::select! {
                biased;
                answer = asked => answer,
                _ = session.lease.lost() => continue,
                () = self.clock.sleep_until(deadline) => {
                    return Err(self.unavailable(&queue, since).await);
                }
            };
            match answer {
                Ok(Reply::Ticket { ticket, grant, .. }) => {
                    let place = take.answered(ticket, since);
                    // With `if_free` only a grant will do; a place without one withdraws itself.
                    return Ok((grant.is_some() || !if_free).then_some(place));
                }
                Ok(Reply::Held(_)) => return Ok(None),
                Ok(Reply::SessionExpired) => {
                    session.lease.end(LostReason::Expired);
                }
                Ok(Reply::Full(limit)) => {
                    let why = format!("{} reached its {limit:?} limit", queue.name);
                    return Err(CoordinationError::Overloaded { why });
                }
                Ok(other) => {
                    let why = format!("unexpected response to a ticket request: {other:?}");
                    return Err(CoordinationError::OutcomeUnknown { why });
                }
                Err(ExecuteError::NotExecuted(Unavailable::Overloaded { waiting })) => {
                    let why = format!("{waiting} commands are queued on this node");
                    return Err(CoordinationError::Overloaded { why });
                }
                Err(fault) if may_repeat(&fault) && self.clock.now() < deadline => {
                    drop(take);
                    self.clock.sleep_until((self.clock.now() + PAUSE).min(deadline)).await;
                }
                // A ticket it may have taken is an orphan and given back when its turn comes, so to
                // the caller nothing was done.
                Err(_) => return Err(self.unavailable(&queue, since).await),
            }
        }
    }
}

/// Whether nothing was done and asking again may help.
pub(crate) fn may_repeat(fault: &ExecuteError) -> bool {
    matches!(fault, ExecuteError::NotExecuted(why) if !matches!(why, Unavailable::Overloaded { .. }))
}
