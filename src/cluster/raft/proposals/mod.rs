//! From a command to the log and back: the proposal queue.
//!
//! Problem: a commit costs a round trip and two fsyncs, whatever it carries, and an answer can be
//! lost at every step, while a command must take effect once and in order. Idea: commands gather
//! in a few *lanes*; each lane has one batch in flight, under consecutive serials, and repeats it
//! to whoever leads until this node's own apply shows it (guarantee B8). The machine answers a repeated
//! serial from memory, so repeating is safe, and one batch of remembered answers a lane is enough.
//!
//! ```text
//!   execute ──► lane: waiting … ──► batch in flight ──► leader's log ──► own apply ──► caller
//!                      ▲                   │  ▲                              (landed)
//!                      └── certainly not ──┘  └── in doubt: the same serial again
//!                            taken
//! ```
//!
//! Invariants:
//! * Commands about one chat, lock, task or session go through one lane ([`lane_of`]), so they are
//!   applied in the order they were asked (guarantee B1); but what these live by has a lane of its own.
//! * A batch changes only while it was certainly not taken by any leader; once in doubt it is
//!   repeated unchanged until it lands.
//! * But nothing renews late (lease rule 10): a renewal that grew too old on its way becomes
//!   [`Command::Noop`], here before a repetition and at the leader as it comes in. Whichever form
//!   lands first counts, and its answer says which it was.
//! * A command that rides opens no batch of its own before its time; any other command of its lane
//!   takes it along.
//! * A command that still waits at its caller's deadline is taken back, and only then is the caller
//!   told *not executed*.

mod alarm;
pub(crate) mod applied;
mod lane;
pub(crate) mod read_barrier;
pub(crate) mod routing;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::types::Proposal;
use crate::clock::{BootInstant, Clock};
use crate::group::{ExecuteError, Unavailable};
use crate::machine::{Authority, Batch, BatchReply, ClientId, Command, Machine, Reply};
use crate::raft::timeline::{self, Stage};
use alarm::Alarm;
use lane::{BATCH_COMMANDS_MAX, Caller, Lane, Pending, Taken};
use routing::{LANES, LEASE_LANE, lane_of, weight};

/// How often a lane lets other tasks go first while they add to its next batch.
const GATHER_TURNS_MAX: u32 = 16;
/// First and longest pause before a batch is repeated.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(16);
/// How long a committed batch may take to be applied here before the machine is asked for it.
const LAND_WITHIN: Duration = Duration::from_millis(500);
/// No renewal older than this is proposed, nor one older than a third of its lease.
const RENEWAL_AGE_MAX: Duration = Duration::from_millis(500);

/// How old a renewal of this lease may be where it enters a log (lease rule 10): one that comes late
/// extends what its holder, if it lives, has given up.
pub(crate) fn renewal_age_max(lease: Duration) -> Duration {
    (lease / 3).min(RENEWAL_AGE_MAX)
}

/// What became of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// It is committed; the own apply follows.
    Committed,
    /// No leader took it into its log.
    NotTaken,
    /// It may be in a log.
    Unknown,
}

/// How batches reach the leader.
#[async_trait]
pub(crate) trait ProposalTransport: Send + Sync + std::fmt::Debug + 'static {
    /// Why a batch cannot be sent now; `None` where a leader with a majority is known.
    fn unavailable_reason(&self) -> Option<Unavailable>;

    /// The time a batch is stamped with; a leader stamps what others forward anew.
    fn stamp_ms(&self) -> u64;

    /// Sends a batch to the leader. `renewed` is when the first renewal in it was asked for, where there is
    /// one. Dropping the future does not take it back.
    async fn propose(&self, proposal: Proposal, renewed: Option<BootInstant>) -> Sent;

    /// Resolves once another leader is known than when this was called; never is fine.
    fn another_leads(&self) -> BoxFuture<'_, ()>;

    /// The replies of a batch that has been applied.
    fn remembered(&self, client: ClientId, lane: u16, serial: u64) -> Option<BatchReply>;
}

/// What a caller is told.
pub(crate) type ProposalResult = Result<Reply, ExecuteError>;

/// The queue of one node.
#[derive(Debug)]
pub(crate) struct Proposals {
    client: ClientId,
    lanes: Vec<Lane>,
    /// The lane of the last admission.
    admitting: AtomicUsize,
    /// The most commands that wait by their key, and the most that wait to renew or to end something: what
    /// sheds load ends no lease.
    waiting_max: usize,
    /// Set for the first deadline of all callers, or earlier.
    alarm: Alarm,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
}

impl Proposals {
    pub(crate) fn new(
        client: ClientId,
        waiting_max: usize,
        clock: Arc<dyn Clock>,
        stop: CancellationToken,
    ) -> Self {
        let keyed = Arc::<AtomicUsize>::default();
        let lane =
            |number| Lane::new(if number == LEASE_LANE { Arc::default() } else { keyed.clone() });
        let lanes = Self::lane_numbers().map(lane).collect();
        let admitting = AtomicUsize::new(0);
        Self { client, lanes, admitting, waiting_max, alarm: Alarm::new(), clock, stop }
    }

    /// Queues a command and waits for its answer. `renewal` is the lease of what it renews.
    pub(crate) async fn execute(
        &self,
        command: Command,
        renewal: Option<Duration>,
        deadline: BootInstant,
    ) -> ProposalResult {
        self.queue(command, renewal, None, deadline).await
    }

    /// As `execute`, and until `latest` it may wait for another command to go with.
    pub(crate) async fn execute_by(
        &self,
        command: Command,
        latest: BootInstant,
        deadline: BootInstant,
    ) -> ProposalResult {
        self.queue(command, None, Some(latest), deadline).await
    }

    async fn queue(
        &self,
        command: Command,
        renewal: Option<Duration>,
        rides_until: Option<BootInstant>,
        deadline: BootInstant,
    ) -> ProposalResult {
        let asked = self.clock.now();
        let mut lane = usize::from(lane_of(&command));
        match &command {
            Command::Admit { .. } => self.admitting.store(lane, Relaxed),
            // The chat page lists a message just before it is admitted. Nothing depends on the order of that write.
            Command::Commit { by: Authority::Nobody, .. } if rides_until.is_some() => {
                lane = self.admitting.load(Relaxed);
            }
            _ => {}
        }
        let lane = &self.lanes[lane];
        let (answer, answered) = oneshot::channel();
        let caller = Caller {
            answer: Some(answer),
            asked,
            deadline,
            stale_at: renewal.map(|lease| asked + renewal_age_max(lease)),
            rides_until,
            weight: weight(&command),
        };
        lane.push(Pending { command, caller }, self.waiting_max)
            .map_err(ExecuteError::NotExecuted)?;
        // After the push: an alarm that rings in between finds the command.
        self.alarm.ring_by(deadline);
        answered.await.unwrap_or_else(|_| Err(ExecuteError::OutcomeUnknown(shutting_down())))
    }

    /// Tells callers whose deadline has passed, until the node stops; then all that are left.
    pub(crate) fn run_deadlines<T: ProposalTransport>(
        self: &Arc<Self>,
        carrier: T,
    ) -> impl Future<Output = ()> + use<T> {
        // Made here, so that callers are also told if the task is dropped before its first poll.
        let closing = CloseOnDrop(self.clone());
        async move {
            let queue = &closing.0;
            queue.stop.run_until_cancelled(queue.expire(&carrier)).await;
        }
    }

    async fn expire(&self, carrier: &dyn ProposalTransport) {
        loop {
            self.alarm.rung(&*self.clock).await;
            let (now, why) = (self.clock.now(), carrier.unavailable_reason());
            for lane in &self.lanes {
                self.alarm.ring_by(lane.expire(now, why.as_ref()));
            }
            // Each round looks at all that wait, and without a leader there is a deadline every moment.
            tokio::time::sleep(PAUSE_MIN).await;
        }
    }

    /// What hinders every command once the node is shut down.
    pub(crate) fn stopped(&self) -> Option<Unavailable> {
        self.stop.is_cancelled().then(shutting_down)
    }

    /// Commands waiting.
    pub(crate) fn waiting(&self) -> usize {
        // The first stands for all that go by their key.
        let counted = [0, usize::from(LEASE_LANE)];
        counted.map(|lane| self.lanes[lane].shared_len()).iter().sum()
    }

    /// An entry was applied on this node.
    pub(crate) fn landed(&self, batch: &Batch, reply: BatchReply) {
        if batch.client == self.client
            && let Some(lane) = self.lanes.get(usize::from(batch.lane))
        {
            lane.land(batch.serial, reply);
        }
    }

    /// The state was replaced: what was in flight may be in it.
    pub(crate) fn installed(&self, machine: &Machine) {
        for (number, lane) in Self::lane_numbers().zip(&self.lanes) {
            if let Some(serial) = lane.in_flight()
                && let Some(reply) = machine.remembered(self.client, number, serial)
            {
                lane.land(serial, reply);
            }
        }
    }

    /// Runs one lane until the node stops.
    pub(crate) async fn run_lane(&self, number: u16, carrier: &dyn ProposalTransport) {
        let lane = &self.lanes[usize::from(number)];
        let mut serial = 0;
        loop {
            // Nothing to gather at the first command after a rest: it goes out at once.
            let follows = serial > 0 && lane.len() > 0;
            tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                () = self.ready(lane, carrier) => {}
            }
            if follows {
                gather(lane).await;
            }
            let Some(batch) = lane.take(serial, self.clock.now()) else { continue };
            tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                next = self.fly(lane, number, serial, batch, carrier) => serial = next,
            }
        }
    }

    /// Lane numbers.
    pub(crate) fn lane_numbers() -> std::ops::Range<u16> {
        0..LANES
    }

    /// Returns when something waits that does not ride, or rode long enough, and a leader is known.
    async fn ready(&self, lane: &Lane, carrier: &dyn ProposalTransport) {
        loop {
            let filled = lane.filled.notified();
            match lane.due() {
                None => {
                    filled.await;
                    continue;
                }
                Some(Some(latest)) if self.clock.now() < latest => {
                    tokio::select! {
                        biased;
                        () = filled => {}
                        () = self.clock.sleep_until(latest) => {}
                    }
                    continue;
                }
                Some(_) => {}
            }
            let led = carrier.another_leads();
            if carrier.unavailable_reason().is_none() {
                return;
            }
            // Whichever is first.
            let _ = tokio::time::timeout(PAUSE_MIN, led).await;
        }
    }

    /// Sends a batch until it has landed. Returns the lane's next serial.
    async fn fly(
        &self,
        lane: &Lane,
        number: u16,
        serial: u64,
        taken: Taken,
        carrier: &dyn ProposalTransport,
    ) -> u64 {
        let Taken { commands, renewals, renewed } = taken;
        let stamp_ms = carrier.stamp_ms();
        let mut batch = Batch { client: self.client, lane: number, serial, stamp_ms, commands };
        let mut proposal = Proposal::seal(&batch);
        timeline::pass(Stage::Batched, None);

        let mut in_doubt = false;
        // It is in the log for good, and only has to be applied here.
        let mut committed = false;
        let mut pause = PAUSE_MIN;
        loop {
            let led = carrier.another_leads();
            let sent = if committed {
                Sent::Committed
            } else if carrier.unavailable_reason().is_some() {
                Sent::NotTaken
            } else {
                tokio::select! {
                    biased;
                    () = lane.gone() => return batch.serial + 1,
                    sent = carrier.propose(proposal.clone(), renewed) => sent,
                }
            };
            let wait = match sent {
                Sent::Committed => LAND_WITHIN,
                Sent::NotTaken if !in_doubt => {
                    if !lane.put_back(batch.commands) {
                        return batch.serial + 1;
                    }
                    // Whichever is first.
                    let _ = tokio::time::timeout(PAUSE_MIN, led).await;
                    return batch.serial;
                }
                Sent::NotTaken => pause,
                Sent::Unknown => {
                    in_doubt = true;
                    pause
                }
            };
            // Nothing is certain about a batch that an earlier attempt may have left in a log.
            committed = sent == Sent::Committed;
            in_doubt |= committed;
            tokio::select! {
                biased;
                () = lane.gone() => return batch.serial + 1,
                // It is asked at once; that the one before it committed means that it is on its way.
                () = led, if sent != Sent::Committed => {}
                () = tokio::time::sleep(wait) => {}
            }
            pause = (pause * 2).min(PAUSE_MAX);
            if !committed && retire(&mut batch.commands, &renewals, self.clock.now()) {
                proposal = Proposal::seal(&batch);
            }
            if let Some(next) = lane.gap() {
                error!(
                    lane = number,
                    serial = batch.serial,
                    next,
                    "the cluster never applied an earlier batch of commands from this node; \
                     renumbering the current batch and resending it"
                );
                batch.serial = next;
                proposal = Proposal::seal(&batch);
                committed = false;
            } else if let Some(reply) = carrier.remembered(self.client, number, batch.serial) {
                lane.land(batch.serial, reply);
            }
        }
    }
}

/// Nobody else ends a caller's wait.
struct CloseOnDrop(Arc<Proposals>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.lanes.iter().for_each(Lane::close);
    }
}

/// Makes nothing of the renewals of a batch that have become too old; whether there were any.
fn retire(commands: &mut [Command], renewals: &[(usize, BootInstant)], now: BootInstant) -> bool {
    let mut any = false;
    for (place, _) in renewals.iter().filter(|(_, stale_at)| now > *stale_at) {
        any |= std::mem::replace(&mut commands[*place], Command::Noop) != Command::Noop;
    }
    any
}

/// Lets those whose answers have just landed ask for what they want next, so that it shares the next
/// batch. The lane was woken last and would run first (tokio runs the task woken last next), and
/// under load half of all commands would always miss the batch: twice the entries, each with its
/// syncs and messages.
async fn gather(lane: &Lane) {
    let mut before = lane.len();
    for _ in 0..GATHER_TURNS_MAX {
        tokio::task::yield_now().await;
        let now = lane.len();
        if now <= before || now >= BATCH_COMMANDS_MAX {
            return;
        }
        before = now;
    }
}

fn shutting_down() -> Unavailable {
    Unavailable::NotServing { why: "the node is shutting down".to_owned() }
}
