//! The end of a turn: the one commit of all it did, or none of it.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tracing::Span;

use super::early_commit::Progress;
use super::failure_notice::tell_of_failure;
use super::measure::replies_in;
use super::postpone::Postponing;
use super::scope::Stored;
use super::state::{End, TurnRun};
use super::timers;
use crate::bot::chat_state::StateHost;
use crate::bot::conversation::checkpoint;
use crate::bot::conversation::checkpoint::Keeping;
use crate::bot::delivery::send::back_off;
use crate::bot::error::{EnterError, RetryAfter, RuntimeError};
use crate::bot::services::live_chats::{Held, Live, LiveRow};
use crate::bot::services::send_state::Sender;
use crate::bot::services::{Phase, dead_causes, retry_delay};
use crate::coordinator::error::LostReason;
use crate::provider::room;
use crate::store::{CommitError, Expect, Op, Outgoing};
use crate::trace;
use crate::types::Revision;

/// The pauses after failed attempts at a message. Together they outlast the restart of a database; the chat's
/// next messages wait, those of others do not.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(8),
    Duration::from_secs(30),
];
/// The wait before a timer that could not act is tried again.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(1);

/// What becomes of the chat's conversation with the turn's last commit.
enum After {
    /// It waits.
    Waits(Box<Live>),
    /// There is none.
    Over,
    /// It is as it was, in memory and in the store.
    Same(Option<Box<Live>>),
}

/// All that a turn did.
struct Effects {
    /// Its release last.
    ops: Vec<Op>,
    /// Whether the first one writes the conversation's row, and whether as a stub.
    wrote: Option<bool>,
    /// What goes out after that.
    said: Vec<Outgoing>,
}

impl TurnRun {
    /// Ends the turn.
    pub(crate) async fn finish(&self, end: End, held: &mut Held) {
        self.measure(&end);
        if matches!(end, End::Waits(_) | End::Over | End::Unanswered | End::Stopped(_)) {
            self.scope.finish_edits().await;
        }
        let error = if let End::Failed(error) = &end { Some(error) } else { None };
        match &end {
            End::Failed(_) | End::FailedForGood(_) => trace::fail(&Span::current(), "failed"),
            End::Lost(_) => trace::fail(&Span::current(), "canceled"),
            _ => {}
        }
        let postponing = self.postpone(error).await;
        if postponing == Postponing::Done {
            return;
        }
        if matches!(end, End::Failed(_) | End::FailedForGood(_)) {
            self.scope.staged().clear();
        }
        let is_given_up = matches!(&end, End::Failed(error) if self.scope.check().is_ok()
            && (postponing == Postponing::GivenUp || self.is_given_up(error)));
        if self.scope.has_open_previews() && !self.has_next_attempt(&end, is_given_up) {
            let has_failed = matches!(end, End::Failed(_) | End::Lost(_));
            Box::pin(self.finish_previews(has_failed)).await;
        }
        // A call that failed for a lost turn may have been swallowed by the step: ask the turn.
        let end = match (end, self.scope.check()) {
            (End::Lost(reason), _) | (_, Err(reason)) => End::Lost(reason),
            (end, Ok(())) => end,
        };
        match end {
            End::Waits(live) => self.commit(After::Waits(live), held).await,
            End::Over | End::Unanswered => self.commit(After::Over, held).await,
            End::Stopped(live) => self.commit(After::Same(live), held).await,
            End::Lost(reason) => self.lost(reason),
            End::Failed(error) if is_given_up => {
                self.scope.report_failure(error);
                // Nothing of the attempt counts.
                drop((
                    self.scope.take_said(),
                    self.scope.take_writes(),
                    self.scope.take_remembered(),
                ));
                self.record_dead_cause().await;
                // The dead letter's event tells the user.
                if self.runtime.coordinator.give_up_message(self.scope.turn()).await {
                    return;
                }
                if let Err(reason) = self.scope.check() {
                    return self.lost(reason);
                }
                let (ticket, id) = (self.scope.turn().ticket(), &self.scope.message().id);
                tell_of_failure(&self.runtime, &self.chat(), ticket, id);
                self.commit(After::Same(None), held).await;
            }
            End::Failed(error) => self.failed(error).await,
            End::FailedForGood(error) => {
                self.scope.report_failure(error);
                self.commit(After::Over, held).await;
            }
        }
    }

    /// Whether the bot's author says that another try is of no use.
    fn is_given_up(&self, error: &RuntimeError) -> bool {
        let again = self.runtime.retry_if.as_ref();
        self.scope.journaled().is_some()
            && (error.declines_retry() || again.is_some_and(|again| !again(error, self.attempt)))
    }

    /// Returns `true` if another attempt at the message follows a turn that ends this way.
    fn has_next_attempt(&self, end: &End, is_given_up: bool) -> bool {
        let known = self.runtime.coordinator.interruptions(self.scope.turn());
        let is_last = known.map_or(self.attempt as usize > PAUSES.len(), |known| known.left <= 1);
        self.scope.journaled().is_some()
            && match end {
                End::Failed(_) | End::Lost(LostReason::Settled) => !is_given_up && !is_last,
                End::Lost(_) => true,
                _ => false,
            }
    }

    /// Removes the previews of unfinished streams (guarantee AS6). `has_failed` means that the turn has no last commit.
    async fn finish_previews(&self, has_failed: bool) {
        if self.scope.check().is_err() {
            return;
        }
        if !has_failed || self.scope.journaled().is_none() {
            return self.scope.withdraw_previews().await;
        }
        // The attempt's other replies do not count.
        drop(self.scope.take_said());
        self.scope.withdraw_previews().await;
        let deletions: Vec<Op> = self.scope.sends(self.scope.take_said()).collect();
        if let Err(error) = self.written(&deletions).await {
            tracing::warn!(chat = %self.scope.shown(), %error, "failed to delete a preview; it stays in the chat");
        }
    }

    /// Keeps a conversation that waits, its timer armed.
    pub(crate) fn put(&self, held: &mut Held, mut live: Box<Live>) {
        let now = self.runtime.clock.now();
        live.sleeper = timers::arm(&self.runtime, self.scope.chat(), &live, now);
        held.put(live);
    }

    /// Arms its timer anew where what was due could not be done; a little later than now.
    pub(crate) fn put_later(&self, held: &mut Held) {
        let Some(mut live) = held.take() else { return };
        let later = self.runtime.clock.now() + RETRY_WAIT_MAX;
        live.sleeper = timers::arm(&self.runtime, self.scope.chat(), &live, later);
        held.put(live);
    }

    /// Ends the turn with all it did, in one commit.
    async fn commit(&self, after: After, held: &mut Held) {
        let turn = self.scope.turn();
        self.store_titles().await;
        self.scope.consume_stops().await;
        if let Some(write) = self.scope.staged().latest().map(|json| self.scope.state_write(json)) {
            if self.runtime.fenced_store {
                self.scope.write_at_end(write);
            } else if let Err(error) = Box::pin(self.written(&[write])).await {
                // This store commits one write at a time.
                return self.refused(error);
            }
        }
        let remembered = match self.remembered().await {
            Ok(remembered) => remembered,
            Err(error) => {
                drop((after, self.scope.take_said()));
                return self.failed(error).await;
            }
        };
        let unused = match &after {
            After::Waits(live) => self.settle_calls(Some(&**live), false),
            After::Over => self.settle_calls(None, false),
            After::Same(_) => self.settle_calls(None, true),
        };
        let effects = match self.effects(&after, remembered) {
            Ok(effects) => effects,
            Err(error) => {
                drop(after);
                // Nobody is asked what no checkpoint knows.
                drop(self.scope.take_said());
                return self.failed(error).await;
            }
        };
        let Effects { mut ops, wrote, said } = effects;
        let releases = matches!(ops.last(), Some(Op::Release(_) | Op::Keep { .. }));
        // After the release, so that even a full queue has a free place.
        ops.extend(self.requeue());
        let sends = ops.iter().any(|op| matches!(op, Op::Send { send, .. } if send.deliver));
        let written = match self.written_surely(ops, releases).await {
            Ok(revisions) => revisions.first().copied(),
            Err(error) => return self.refused(error),
        };
        if releases {
            turn.mark_released();
        }
        self.report_unused_calls(unused);
        if sends {
            // The group says so too; this is sooner, and a bot that stops does not miss it.
            Sender::ready(&self.runtime.services, room(self.scope.chat()));
        }
        self.scope.deliver(&said).await;
        match &after {
            After::Waits(live) => self.report_losses(Some(live)),
            After::Over => self.report_losses(None),
            After::Same(_) => {}
        }
        match after {
            After::Waits(mut live) => {
                let is_logged = live.core.is_logged();
                let new = |stub| written.map(|revision| LiveRow { revision, stub, is_logged });
                live.row = wrote.map_or_else(|| self.kept_row(&live), new);
                live.stored = None;
                self.put(held, live);
            }
            After::Same(Some(live)) => self.put(held, live),
            After::Same(None) | After::Over => {}
        }
        if !releases {
            turn.keep(self.scope.said_so_far());
        }
    }

    /// What ends the turn within its last commit; `None` where it ends after it.
    pub(crate) fn ending(&self) -> Option<Op> {
        let turn = self.scope.turn();
        let ticket = turn.ticket();
        match self.runtime.sticky {
            // turn rule 6: a fence with a write in doubt does not go on.
            Some(_) if self.runtime.durable && !turn.is_uncertain() => {
                Some(Op::Keep { ticket, said: self.scope.said_so_far() })
            }
            Some(_) if !self.runtime.durable && !turn.to_release() => None,
            _ => Some(Op::Release(ticket)),
        }
    }

    /// The row of a conversation whose turn wrote none.
    fn kept_row(&self, live: &Live) -> Option<LiveRow> {
        match self.runtime.keeping(&live.flow, &live.core) {
            Keeping::Stub(_) => live.row,
            _ => None,
        }
    }

    fn effects(&self, after: &After, remembered: Option<Op>) -> Result<Effects, RuntimeError> {
        let ticket = self.scope.turn().ticket();
        let (mut ops, mut wrote) = (Vec::new(), None);
        let keeping = match after {
            After::Waits(live) => Some((live, self.runtime.keeping(&live.flow, &live.core))),
            After::Over | After::Same(_) => None,
        };
        match keeping {
            Some((live, Keeping::Persistent | Keeping::Ephemeral)) => {
                wrote = Some(false);
                ops.push(self.checkpoint(live)?);
            }
            Some((live, Keeping::Stub(_))) => {
                // Two writes a conversation: this one, and the one that clears it.
                if !live.row.is_some_and(|row| row.stub) {
                    wrote = Some(true);
                    ops.push(self.checkpoint(live)?);
                }
            }
            None if matches!(after, After::Same(_)) => {}
            None | Some((_, Keeping::Nothing)) => {
                if self.scope.stored() != Stored::Known(None) {
                    let row = checkpoint::row(self.scope.chat());
                    ops.push(Op::Delete { row, expect: self.scope.expect() });
                }
            }
        }
        match after {
            After::Waits(live) => ops.extend(self.scope.deadline_write(live.core.deadline_ms())),
            After::Over => ops.extend(self.scope.deadline_write(None)),
            After::Same(_) => {}
        }
        let listed = self.scope.take_said();
        // With durability the outbox sends it.
        let said = if self.runtime.durable { Vec::new() } else { listed.clone() };
        ops.extend(self.scope.sends(listed));
        ops.extend(remembered);
        ops.extend(self.scope.take_writes());
        if self.scope.journaled().is_some() {
            ops.push(Op::Acknowledge(ticket));
        }
        // What is still to be said is said under the turn.
        let silent = !said.iter().any(|send| send.deliver);
        if self.runtime.fenced_store && !ops.is_empty() && silent {
            ops.extend(self.ending());
        }
        Ok(Effects { ops, wrote, said })
    }

    /// The write of a waiting conversation's row.
    fn checkpoint(&self, live: &Live) -> Result<Op, RuntimeError> {
        let progress = Progress {
            runtime: self.runtime.clone(),
            scope: self.scope.clone(),
            core: live.core.clone(),
            flow: live.flow.clone(),
            initial: live.initial.clone(),
            hooked: false,
            stored: parking_lot::Mutex::new(None),
            refused: AtomicBool::new(false),
        };
        progress.put(false).map_err(|why| {
            let flow = live.flow.plan.name.to_owned();
            let source = EnterError::State { flow, why };
            RuntimeError::Enter { chat: self.chat(), source }
        })
    }

    /// As `written`. Without durability nothing comes again, and what the turn said waits for this: so
    /// where the answer is missing and the turn is still held, the same is asked again under its
    /// fence, until there is one.
    async fn written_surely(
        &self,
        mut ops: Vec<Op>,
        releases: bool,
    ) -> Result<Vec<Revision>, CommitError> {
        loop {
            let written = self.written(&ops).await;
            let asks_again = matches!(written, Err(CommitError::OutcomeUnknown { .. }))
                && !self.runtime.durable
                && self.runtime.fenced_store
                && !releases
                && self.scope.check().is_ok();
            if !asks_again {
                return written;
            }
            self.scope.turn().mark_uncertain();
            for op in &mut ops {
                if let Op::Put { expect, .. } | Op::Delete { expect, .. } = op {
                    *expect = Expect::Any;
                }
            }
            self.pause(back_off(0)).await;
        }
    }

    /// Commits, again where it was certainly not written, as long as the turn is held.
    pub(crate) async fn written(&self, ops: &[Op]) -> Result<Vec<Revision>, CommitError> {
        if ops.is_empty() {
            return Ok(Vec::new());
        }
        let mut attempt = 0;
        loop {
            let error = match self.runtime.store.commit(self.scope.authority(), ops.to_vec()).await
            {
                Ok(revisions) => {
                    self.scope.count_listed(replies_in(ops));
                    return Ok(revisions);
                }
                Err(error) => error,
            };
            if !error.is_retryable() || self.scope.check().is_err() {
                return Err(error);
            }
            self.pause(back_off(attempt)).await;
            attempt += 1;
        }
    }

    /// The commit that ends the turn was not made, or may not have been: memory goes, nothing else
    /// is written, and the turn's release follows. A message that was not acknowledged comes again.
    pub(crate) fn refused(&self, error: CommitError) {
        match error {
            CommitError::Superseded { .. } | CommitError::Fenced { .. } => {
                self.lost(self.scope.check().err().unwrap_or(LostReason::Superseded));
            }
            source => {
                let error = RuntimeError::Commit { chat: self.chat(), source };
                self.scope.report_failure(error);
            }
        }
    }

    fn lost(&self, reason: LostReason) {
        self.scope.turn().revoke(reason);
        self.scope.tell_lost(reason);
    }

    /// Reports a failure and waits a little before the message comes again.
    pub(crate) async fn failed(&self, error: RuntimeError) {
        trace::fail(&Span::current(), "failed");
        // A defect is no outage: waiting does not mend it.
        let is_defect = matches!(error, RuntimeError::Panicked { .. });
        let delay = RetryAfter::requested_by(&error, self.runtime.clock.wall_ms());
        self.scope.report_failure(error);
        if self.scope.journaled().is_none() {
            // It does not come again, and what it said was said.
            let said = self.scope.take_said();
            return self.scope.deliver(&said).await;
        }
        let known = self.runtime.coordinator.interruptions(self.scope.turn());
        if known.is_some_and(|known| known.left <= 1) {
            return self.record_dead_cause().await; // It was the last one.
        }
        let unstored = match delay {
            Some(delay) => Box::pin(self.store_delay(delay)).await.err(),
            None => None,
        };
        let at = usize::try_from(self.attempt).unwrap_or(usize::MAX).saturating_sub(1);
        let wait = match PAUSES.get(at) {
            _ if is_defect => PAUSES[0],
            Some(wait) => *wait,
            // By default it was the last one. Where a group allows more, they come at this pace.
            None if at == PAUSES.len() => return self.record_dead_cause().await,
            None => PAUSES[PAUSES.len() - 1],
        };
        // What fails in some chats must not keep others from being heard.
        let pausing = self.runtime.pauses.try_acquire();
        if pausing.is_ok() {
            self.places.lock().clear();
        }
        let until = self.runtime.clock.now() + wait.max(unstored.unwrap_or_default());
        tokio::select! {
            biased;
            () = self.runtime.clock.sleep_until(until) => {}
            _ = self.scope.turn().lost() => {}
            // Another replica need not wait.
            () = self.runtime.reached(Phase::Closing) => {}
        }
    }

    async fn record_dead_cause(&self) {
        Box::pin(dead_causes::record(&self.runtime, self.chat(), self.scope.turn().ticket())).await;
    }

    /// Stores the delay for the next attempt. If that fails, returns the delay, which this attempt then waits for.
    async fn store_delay(&self, delay: Duration) -> Result<(), Duration> {
        let row = retry_delay::of_message(self.scope.turn().ticket());
        let written = self.written(&[retry_delay::put(&self.runtime, row, delay)]).await;
        written.map(drop).map_err(|error| {
            tracing::warn!(
                chat = %self.scope.shown(), %error,
                "failed to store a retry delay; another replica may retry the message earlier"
            );
            delay
        })
    }

    /// Waits, but not past the turn's loss or the bot's end.
    pub(super) async fn pause(&self, wait: Duration) {
        let until = self.runtime.clock.now() + wait;
        tokio::select! {
            biased;
            () = self.runtime.clock.sleep_until(until) => {}
            _ = self.scope.turn().lost() => {}
            () = self.runtime.reached(Phase::Cutting) => {}
        }
    }
}
