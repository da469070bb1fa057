//! Decides how an attempt ends: with a commit, a retry or a dead letter.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tracing::Span;

use super::commit::{After, commit};
use super::effects::{Effects, sends};
use super::failure_notice::tell_of_failure;
use super::gather::Batch;
use super::kind::Kind;
use super::last_attempt;
use super::postpone::{Postponing, Rerun};
use super::state::{End, TurnRun};
use crate::bot::chat_state::StagedState;
use crate::bot::error::{RetryAfter, RuntimeError, ServiceFailure};
use crate::bot::services::live_chats::Held;
use crate::bot::services::{Phase, dead_causes, retry_delay};
use crate::bot::work_metrics::{RunOutcome, TimerKind};
use crate::clock::BootInstant;
use crate::coordinator::error::LostReason;
use crate::store::Op;
use crate::trace;

/// The pauses after failed attempts at a message. Together they outlast the restart of a database; the chat's
/// next messages wait, those of others do not.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(8),
    Duration::from_secs(30),
];

/// See the module.
pub(super) struct Finisher<'a> {
    pub(super) run: &'a TurnRun,
    pub(super) began: BootInstant,
    /// Present if the message is redelivered after a failure.
    pub(super) retries: Option<Rerun>,
    /// The turn's permits, which it returns while it waits for a retry.
    pub(super) places: Mutex<Vec<OwnedSemaphorePermit>>,
}

impl Finisher<'_> {
    pub(super) async fn finish(&self, end: End, batch: Batch, held: &mut Held) {
        let result = match self.decide(end).await {
            Ok(Some(after)) => commit(self.run, after, batch, held).await,
            decided => decided.map(drop),
        };
        if let Err(error) = result {
            Box::pin(self.failed(error)).await;
        }
    }

    /// Returns the conversation to commit, `None` if the turn is over, or the error of a failed attempt.
    async fn decide(&self, end: End) -> Result<Option<After>, RuntimeError> {
        let scope = &self.run.scope;
        self.measure(&end);
        if matches!(end, End::Failed(_) | End::Lost(_)) {
            last_attempt::note_calls(self.run, scope.now() - self.began).await;
        }
        match end {
            End::Skipped => return Ok(None),
            End::Done => return Ok(Some(After::Untouched)),
            End::NotRun(error) => return Err(error),
            End::Failed(_) | End::FailedForGood(_) => trace::fail(&Span::current(), "failed"),
            End::Lost(_) => trace::fail(&Span::current(), "canceled"),
            _ => scope.finish_edits().await,
        }
        let error = if let End::Failed(error) = &end { Some(error) } else { None };
        let mut is_abandoned = false;
        if let Some(retries) = &self.retries {
            is_abandoned = match retries.postpone(self.run, error).await {
                Postponing::Done => return Ok(None),
                Postponing::GivenUp => true,
                Postponing::No => error.is_some_and(|error| self.declines_retry(error)),
            };
        }
        if scope.has_open_previews() && scope.check().is_ok() {
            let has_failed = matches!(end, End::Failed(_) | End::Lost(LostReason::Settled));
            if self.retries.is_none() || !matches!(end, End::Failed(_) | End::Lost(_)) {
                scope.withdraw_previews().await;
            } else if has_failed && (is_abandoned || self.is_last()) {
                Box::pin(self.delete_previews()).await;
            }
        }
        if matches!(end, End::Lost(LostReason::Settled)) {
            last_attempt::conclude_if_last(self.run).await;
        }
        // The step may have swallowed the error of a lost turn.
        Ok(match (end, scope.check()) {
            (End::Lost(reason), _) | (_, Err(reason)) => {
                scope.revoke(reason);
                None
            }
            (End::Failed(error), _) if is_abandoned => Box::pin(self.abandon(error)).await,
            (End::Failed(error), _) => return Err(error),
            (End::FailedForGood(error), _) => {
                scope.effects.lock().state = StagedState::default();
                scope.report_failure(error);
                Some(After::Over)
            }
            (End::Waits(live), _) => Some(After::Waits(live)),
            (End::Stopped(live), _) => Some(After::Same(live)),
            (End::Mismatch(_), _) => unreachable!("`dispatch` handles a mismatch"),
            _ => Some(After::Over),
        })
    }

    fn declines_retry(&self, error: &RuntimeError) -> bool {
        let TurnRun { runtime, scope, attempt, .. } = self.run;
        let is_vetoed = || runtime.retry_if.as_ref().is_some_and(|again| !again(error, *attempt));
        scope.check().is_ok() && (error.declines_retry() || is_vetoed())
    }

    fn is_last(&self) -> bool {
        let known = self.run.runtime.coordinator.interruptions(self.run.scope.turn());
        known.map_or(self.run.attempt as usize > PAUSES.len(), |known| known.left <= 1)
    }

    /// Makes the message a dead letter. If the coordinator cannot, an empty commit has to acknowledge the message.
    async fn abandon(&self, error: RuntimeError) -> Option<After> {
        let TurnRun { runtime, scope, .. } = self.run;
        scope.report_failure(error);
        *scope.effects.lock() = Effects::default();
        self.record_dead_cause().await;
        last_attempt::conclude(runtime, scope).await;
        if runtime.coordinator.give_up_message(scope.turn()).await {
            return None;
        }
        scope.check().map_err(|reason| scope.revoke(reason)).ok()?;
        tell_of_failure(runtime, &self.run.chat(), scope.turn().ticket(), &scope.message().id);
        Some(After::Same(None))
    }

    /// Deletes the previews of unfinished streams after the last attempt has failed (guarantee AS6).
    async fn delete_previews(&self) {
        let scope = &self.run.scope;
        *scope.effects.lock() = Effects::default();
        scope.withdraw_previews().await;
        let deletions: Vec<Op> = sends(scope.chat(), scope.take_said()).collect();
        if let Err(error) = scope.write_now(&deletions).await {
            tracing::warn!(chat = %scope.shown(), %error, "failed to delete a preview; it stays in the chat");
        }
    }

    /// Reports a failure and waits a little before the message comes again.
    async fn failed(&self, error: RuntimeError) {
        trace::fail(&Span::current(), "failed");
        // A defect is no outage: waiting does not mend it.
        let is_defect = matches!(error, RuntimeError::Panicked { .. });
        let delay = RetryAfter::requested_by(&error, self.run.runtime.clock.wall_ms());
        self.run.scope.report_failure(error);
        last_attempt::conclude_if_last(self.run).await;
        if self.retries.is_none() {
            // It does not come again, and what it said was said.
            let (_, said) = self.run.runtime.mode.divide(self.run.scope.take_said());
            return self.run.scope.deliver(&said).await;
        }
        let known = self.run.runtime.coordinator.interruptions(self.run.scope.turn());
        if known.is_some_and(|known| known.left <= 1) {
            return self.record_dead_cause().await; // It was the last one.
        }
        let unstored = match delay {
            Some(delay) => Box::pin(self.store_delay(delay)).await.err(),
            None => None,
        };
        let at = usize::try_from(self.run.attempt).unwrap_or(usize::MAX).saturating_sub(1);
        let wait = match PAUSES.get(at) {
            _ if is_defect => PAUSES[0],
            Some(wait) => *wait,
            // By default it was the last one. Where a group allows more, they come at this pace.
            None if at == PAUSES.len() => return self.record_dead_cause().await,
            None => PAUSES[PAUSES.len() - 1],
        };
        // What fails in some chats must not keep others from being heard.
        let pausing = self.run.runtime.pauses.try_acquire();
        if pausing.is_ok() {
            self.places.lock().clear();
        }
        // Another replica need not wait.
        self.run.scope.wait(wait.max(unstored.unwrap_or_default()), Phase::Closing).await;
    }

    async fn record_dead_cause(&self) {
        Box::pin(dead_causes::record(
            &self.run.runtime,
            self.run.chat(),
            self.run.scope.turn().ticket(),
        ))
        .await;
    }

    /// Stores the delay for the next attempt. If that fails, returns the delay, which this attempt then waits for.
    async fn store_delay(&self, delay: Duration) -> Result<(), Duration> {
        let row = retry_delay::of_message(self.run.scope.turn().ticket());
        let written =
            self.run.scope.write_now(&[retry_delay::put(&self.run.runtime, row, delay)]).await;
        written.map(drop).map_err(|error| {
            tracing::warn!(
                chat = %self.run.scope.shown(), %error,
                "failed to store a retry delay; another replica may retry the message earlier"
            );
            delay
        })
    }

    /// Counts the attempt that has just ended.
    fn measure(&self, end: &End) {
        let outcome = match (end, self.run.scope.check()) {
            (End::Skipped | End::Done | End::NotRun(_), _) => return,
            (&End::Lost(LostReason::Settled), _) | (_, Err(LostReason::Settled)) => {
                RunOutcome::Timeout
            }
            (End::Lost(_), _) | (_, Err(_)) => RunOutcome::Interrupted,
            (End::Failed(error) | End::FailedForGood(error), Ok(())) => {
                match error.service_failure() {
                    Some(ServiceFailure::Down(_)) => RunOutcome::Postponed,
                    _ => RunOutcome::Error,
                }
            }
            _ => RunOutcome::Ok,
        };
        let (metrics, message) = (&self.run.runtime.metrics, self.run.scope.message());
        metrics.ran(&message.chat.channel, outcome, self.run.scope.now() - self.began);
        if matches!(self.run.scope.kind, Kind::Timer(_) | Kind::Deadline) && self.run.is_first_run {
            metrics.timers.inc(TimerKind::Conversation);
        }
    }
}
