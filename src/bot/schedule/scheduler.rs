//! The tasks that run jobs: one a job and replica, from the bot's start to its stop.
//!
//! Problem: each occurrence of a durable job is to run on one replica, though all of them wait for it
//! and any may die while it runs.
//! Idea: the group keeps one task a job, with its next occurrence. Whoever claims that first runs
//! it; the others see the claim in their own applies and wait for the task to change.
//! Invariants:
//! 1. Nobody runs an occurrence it has not claimed, and a run is cut when its claimer's session ends:
//!    the group frees the claim not before.
//! 2. A replica that failed leaves the next attempt to the others for a while (guarantee G4: elsewhere).
//! 3. A claim whose answer was lost is seen in the task itself, and is run as any other.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use super::Scheduled;
use super::calls::JobCalls;
use super::job::{NextOccurrence, OccurrenceAction};
use super::tick::Tick;
use crate::bot::delivery::send::back_off;
use crate::bot::error::{Result, RetryAfter, RuntimeError};
use crate::bot::events::Event;
use crate::bot::handle::BotHandle;
use crate::bot::services::{Phase, retry_delay};
use crate::bot::turn::run_step::{Driven, poll};
use crate::bot::turn::runtime::Runtime;
use crate::bot::work_metrics::TimerKind;
use crate::clock::{BootInstant, ended};
use crate::coordinator::error::LostReason;
use crate::store::{Authority, Claim, CommitError, Consistency, Task};
use crate::types::{Fence, Incarnation};

/// Longest wait without a look at the time of day: a clock that was put right is followed.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// How long a replica that failed leaves the job to the others, at least.
const HOLD_OFF: Duration = Duration::from_secs(1);
const HOLD_OFF_MAX: Duration = Duration::from_secs(60);

/// Runs a job without an id, on this replica as on every other.
pub(crate) async fn local(runtime: Arc<Runtime>, scheduled: Arc<Scheduled>) {
    let closing = runtime.reached(Phase::Closing);
    tokio::pin!(closing);
    let mut due = scheduled.schedule.after(runtime.clock.wall_ms());
    while let Some(due_ms) = due {
        tokio::select! {
            biased;
            () = &mut closing => return,
            () = reached(&runtime, due_ms, |runtime| runtime.clock.wall_ms()) => {}
        }
        let tick = Tick {
            handle: BotHandle { services: runtime.services.clone() },
            id: None,
            due_ms,
            attempt: 1,
            claim: None,
            posts: 0,
            calls: JobCalls::new(&runtime.services, ("", due_ms), None),
        };
        let delay = match run(&runtime, &scheduled, tick, std::future::pending()).await {
            Outcome::Done | Outcome::Lost => None,
            Outcome::Failed(error) => {
                let delay = RetryAfter::requested_by(&error, runtime.clock.wall_ms());
                runtime.events.error(None, error);
                delay
            }
            Outcome::Stopped => return,
        };
        // Such a job is not retried, so a delay skips occurrences.
        let delay_ms = delay.unwrap_or_default().as_millis() as u64;
        due = scheduled.schedule.after((runtime.clock.wall_ms() + delay_ms).max(due_ms));
    }
}

/// Resolves when the time of day is that late.
async fn reached(runtime: &Runtime, due_ms: u64, now_ms: impl Fn(&Runtime) -> u64) {
    loop {
        let left = due_ms.saturating_sub(now_ms(runtime));
        if left == 0 {
            return;
        }
        let wait = Duration::from_millis(left).min(LOOK_AGAIN);
        runtime.clock.sleep_until(runtime.clock.now() + wait).await;
    }
}

/// How a run ended.
enum Outcome {
    Done,
    Failed(RuntimeError),
    /// The claim is lost with its session.
    Lost,
    /// The bot cuts what still runs.
    Stopped,
}

/// Runs one occurrence to its end, or until it has to be cut.
async fn run(
    runtime: &Arc<Runtime>,
    scheduled: &Scheduled,
    mut tick: Tick,
    lost: impl Future<Output = ()>,
) -> Outcome {
    let (job, attempt) = (scheduled.job.to_string(), tick.attempt);
    let failed = |source: crate::bot::error::BoxError| {
        let source = source.into();
        Outcome::Failed(RuntimeError::Job { job: job.clone(), attempt, source })
    };
    if attempt == 1 {
        runtime.metrics.timers.inc(TimerKind::Job);
    }
    let limit = scheduled.job.within.unwrap_or(Duration::MAX);
    let permit = runtime.job_permit(tick.claim.map(|(claimer, _)| claimer));
    let _at_work = runtime.drain.runs_job();
    let cutting = runtime.reached(Phase::Cutting);
    tokio::pin!(lost, cutting);
    let mut called = scheduled.handler.call(&mut tick);
    let mut running: Pin<&mut (dyn Future<Output = Result> + Send)> = called.as_mut();
    let polled = std::future::poll_fn(|cx| permit.measure(|| poll(&mut running, &|| false, cx)));
    let outcome = tokio::select! {
        biased;
        () = &mut lost => Outcome::Lost,
        () = &mut cutting => Outcome::Stopped,
        driven = permit.gate_within(&*runtime.clock, limit, polled) => match driven {
            Some(Driven::Done(Ok(()))) => Outcome::Done,
            Some(Driven::Done(Err(error))) => failed(error),
            Some(Driven::Panicked(what)) => failed(format!("the job panicked: {what}").into()),
            // A job waits for no answer and has no turn to lose.
            Some(Driven::Waits | Driven::Aborted(_)) => Outcome::Done,
            None => failed("the job ran longer than the limit set with Job::timeout".into()),
        },
    };
    // Before the tick it was lent.
    drop(called);
    outcome
}

/// Runs the occurrences of a durable job that this replica claims.
pub(crate) async fn durable(runtime: Arc<Runtime>, scheduled: Arc<Scheduled>) {
    let closing = runtime.reached(Phase::Closing);
    let Some(id) = scheduled.job.durable_id().map(str::to_owned) else { return };
    let body = scheduled.job.definition().encode();
    let mut worker = Worker { runtime, scheduled, id, body, ensured: false, held_off: None };
    let mut failures = 0;
    tokio::pin!(closing);
    loop {
        let stepped = tokio::select! {
            biased;
            () = &mut closing => return,
            stepped = worker.next_claim() => stepped,
        };
        let worked = match stepped {
            Ok(Some(claimed)) => {
                let claim = Some((claimed.by, claimed.attempt));
                let occurrence = (worker.id.as_str(), claimed.due_ms);
                let calls = JobCalls::new(&worker.runtime.services, occurrence, claim);
                let worked = worker.work(claimed, &calls).await;
                calls.clean_up().await;
                worked
            }
            Ok(None) => return,
            Err(error) => Err(error),
        };
        match worked {
            Ok(()) => failures = 0,
            Err(error) => {
                // Once is an election, or another replica that was faster.
                match failures {
                    0..3 => {
                        tracing::debug!(job = %worker.scheduled.job, %error, "job scheduling failed; retrying")
                    }
                    _ => {
                        let job = &worker.scheduled.job;
                        tracing::warn!(%job, %error, "job scheduling keeps failing; retrying");
                    }
                }
                let until = worker.runtime.clock.now() + back_off(failures);
                failures += 1;
                tokio::select! {
                    biased;
                    () = &mut closing => return,
                    () = worker.runtime.clock.sleep_until(until) => {}
                }
            }
        }
    }
}

/// An occurrence that is ours.
struct Claimed {
    due_ms: u64,
    by: Incarnation,
    fence: Fence,
    attempt: u32,
}

struct Worker {
    runtime: Arc<Runtime>,
    scheduled: Arc<Scheduled>,
    id: String,
    body: Vec<u8>,
    /// Whether the group has this definition, as far as this replica has seen to it.
    ensured: bool,
    /// The occurrence that failed here, and until when others go first.
    held_off: Option<(u64, BootInstant)>,
}

impl Worker {
    /// Waits for an occurrence and claims it; `None` where there will be none. Dropped at any
    /// point it leaves at most a claim, which the end of the session frees.
    async fn next_claim(&mut self) -> Result<Option<Claimed>, CommitError> {
        let store = self.runtime.store.clone();
        loop {
            let me = self.session().await;
            let mut task = store.task(&self.id).await.map_err(unread)?;
            if !self.ensured {
                let Some(first) = self.scheduled.schedule.after(store.now_ms()) else {
                    return Ok(None);
                };
                // Nothing is asked for that is there: a group on its way to this version refuses it.
                self.ensured = match &task {
                    Some(task) if task.body == self.body => true,
                    _ => store.ensure_task(&self.id, first, self.body.clone()).await?,
                };
                task = store.task(&self.id).await.map_err(unread)?;
            }
            match &task {
                Some(task) if task.claimed_by == Some(me) => {
                    let Task { due_ms, fence, attempt, .. } = *task;
                    return Ok(Some(Claimed { due_ms, by: me, fence, attempt }));
                }
                Some(free) if free.claimed_by.is_none() && free.body == self.body => {
                    if !self.came_due(free).await? {
                        continue;
                    }
                    // The others wait for it, too.
                    if self.runtime.drain.is_on() {
                        self.runtime.drain.becomes(false).await;
                        continue;
                    }
                    let due_ms = free.due_ms;
                    if let Some(claim) = store.claim_task(&self.id, due_ms, me).await? {
                        let Claim { fence, attempt } = claim;
                        return Ok(Some(Claimed { due_ms, by: me, fence, attempt }));
                    }
                    if store.task(&self.id).await.map_err(unread)?.as_ref() == Some(free) {
                        let why =
                            "the store rejected this replica's request to run the job".to_owned();
                        return Err(CommitError::Unavailable { why });
                    }
                }
                // Done for ever; whoever starts next puts it again where it has a next.
                None if self.scheduled.schedule.after(store.now_ms()).is_none() => return Ok(None),
                // Another's, of another release, or gone.
                _ => {
                    store.task_changed(&self.id, task.as_ref()).await.map_err(unread)?;
                }
            }
        }
    }

    /// Waits until a free task is due and ours to try; `false` where it changed meanwhile.
    async fn came_due(&self, task: &Task) -> Result<bool, CommitError> {
        let (runtime, due_ms) = (&self.runtime, task.due_ms);
        let due = async {
            reached(runtime, due_ms, |runtime| runtime.store.now_ms()).await;
            if task.attempt > 0 {
                let row = retry_delay::of_job(&self.id, due_ms);
                retry_delay::wait(runtime, &row, Consistency::Linearizable).await;
            }
            if let Some((held_ms, until)) = self.held_off
                && held_ms == due_ms
            {
                runtime.clock.sleep_until(until).await;
            }
        };
        tokio::select! {
            biased;
            changed = runtime.store.task_changed(&self.id, Some(task)) => {
                changed.map_err(unread)?;
                Ok(false)
            }
            () = due => Ok(true),
        }
    }

    /// The live session; waits for one.
    async fn session(&self) -> Incarnation {
        loop {
            // Subscribed before the look: nothing falls in between.
            let mut events = self.runtime.scheduler.events();
            if let Some(me) = self.runtime.scheduler.incarnation() {
                return me;
            }
            // One that was missed is one more look.
            let _ = events.recv().await;
        }
    }

    /// Resolves when this session is over.
    async fn lost(&self, me: Incarnation) {
        let scheduler = &self.runtime.scheduler;
        let told = async {
            loop {
                let mut events = scheduler.events();
                let Some(until) = scheduler.valid_until(me) else { return };
                tokio::select! {
                    biased;
                    () = self.runtime.clock.sleep_until(until) => {}
                    _ = events.recv() => {}
                }
            }
        };
        ended(|| scheduler.valid_until(me).is_none().then_some(()), told).await;
    }

    /// Runs a claimed occurrence and ends it in the group.
    async fn work(&mut self, claimed: Claimed, calls: &Arc<JobCalls>) -> Result<(), CommitError> {
        let Claimed { due_ms, by, fence, attempt } = claimed;
        let (runtime, scheduled) = (self.runtime.clone(), self.scheduled.clone());
        let now_ms = runtime.store.now_ms();
        let plan = scheduled.schedule.plan(due_ms, now_ms, scheduled.job.missed, attempt);
        let next = match plan {
            OccurrenceAction::Pass { next } => {
                tracing::info!(job = %scheduled.job, due_ms, "skipping a scheduled job run that was missed");
                return self.finish(due_ms, by, next).await;
            }
            OccurrenceAction::Run { next } => next,
        };
        if attempt > scheduled.job.attempts {
            // Whoever ran it before died each time.
            return self.give_up(due_ms, by, attempt - 1, next).await;
        }
        let tick = Tick {
            handle: BotHandle { services: runtime.services.clone() },
            id: Some(self.id.clone()),
            due_ms,
            attempt,
            claim: Some((by, fence)),
            posts: 0,
            calls: calls.clone(),
        };
        match run(&runtime, &scheduled, tick, self.lost(by)).await {
            Outcome::Done => {
                calls.report_unused().await;
                self.finish(due_ms, by, self.after(next, due_ms)).await
            }
            Outcome::Failed(error) => {
                let delay = RetryAfter::requested_by(&error, runtime.clock.wall_ms());
                runtime.events.error(None, error);
                if attempt >= scheduled.job.attempts {
                    return self.give_up(due_ms, by, attempt, next).await;
                }
                let wait = HOLD_OFF * 2_u32.saturating_pow(attempt.saturating_sub(1).min(10));
                let wait = wait.min(HOLD_OFF_MAX).max(delay.unwrap_or_default());
                self.held_off = Some((due_ms, runtime.clock.now() + wait));
                if let Some(delay) = delay {
                    self.store_delay(due_ms, delay).await;
                }
                let back = || runtime.store.return_task(&self.id, due_ms, by);
                self.until_answered(by, back).await
            }
            Outcome::Lost => {
                let (key, reason) = (format!("job:{}", self.id), LostReason::Expired);
                runtime.events.emit(Event::LeaseLost { key, reason });
                Ok(())
            }
            // The session's end frees the claim.
            Outcome::Stopped => Ok(()),
        }
    }

    /// Makes the other replicas respect the delay that a failed run requested.
    async fn store_delay(&self, due_ms: u64, delay: Duration) {
        let put = retry_delay::put(&self.runtime, retry_delay::of_job(&self.id, due_ms), delay);
        if let Err(error) = self.runtime.store.commit(Authority::Nobody, vec![put]).await {
            tracing::warn!(
                job = %self.scheduled.job, %error,
                "failed to store a retry delay; another replica may retry the job earlier"
            );
        }
    }

    fn after(&self, next: NextOccurrence, due_ms: u64) -> Option<u64> {
        match next {
            NextOccurrence::Is(next) => next,
            NextOccurrence::AfterTheRun => {
                self.scheduled.schedule.after(self.runtime.store.now_ms().max(due_ms))
            }
        }
    }

    async fn give_up(
        &self,
        due_ms: u64,
        by: Incarnation,
        attempts: u32,
        next: NextOccurrence,
    ) -> Result<(), CommitError> {
        self.finish(due_ms, by, self.after(next, due_ms)).await?;
        let id = self.id.clone();
        self.runtime.events.emit(Event::JobGivenUp { id, due_ms, attempts });
        Ok(())
    }

    async fn finish(
        &self,
        due_ms: u64,
        by: Incarnation,
        next_ms: Option<u64>,
    ) -> Result<(), CommitError> {
        let store = &self.runtime.store;
        self.until_answered(by, || store.finish_task(&self.id, due_ms, by, next_ms)).await
    }

    /// Asks until there is an answer, or the claim has ended with its session. Asking again is
    /// harmless: what was done already is refused.
    async fn until_answered<F>(
        &self,
        by: Incarnation,
        ask: impl Fn() -> F,
    ) -> Result<(), CommitError>
    where
        F: Future<Output = Result<bool, CommitError>>,
    {
        for attempt in 0.. {
            let error = match ask().await {
                Ok(_) => break,
                Err(error) => error,
            };
            if self.runtime.scheduler.incarnation() != Some(by) {
                break;
            }
            tracing::warn!(job = %self.scheduled.job, %error, "failed to record the end of a job run; retrying");
            let until = self.runtime.clock.now() + back_off(attempt);
            tokio::select! {
                biased;
                () = self.runtime.reached(Phase::Cutting) => break,
                () = self.runtime.clock.sleep_until(until) => {}
            }
        }
        Ok(())
    }
}

fn unread(error: crate::store::StoreError) -> CommitError {
    CommitError::Unavailable { why: error.to_string() }
}
