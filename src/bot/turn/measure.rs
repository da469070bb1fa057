//! Reports a turn's outcome and its listed replies to the metrics.

use super::scope::{Cause, Scope};
use super::state::{End, TurnRun};
use crate::bot::error::ServiceFailure;
use crate::bot::work_metrics::{RunOutcome, TimerKind};
use crate::coordinator::error::LostReason;
use crate::store::{KIND_DEADLINE, Op};

impl TurnRun {
    /// Counts the attempt that has just ended.
    pub(super) fn measure(&self, end: &End) {
        let outcome = match (end, self.scope.check()) {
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
        let (metrics, message) = (&self.runtime.metrics, self.scope.message());
        metrics.ran(&message.chat.channel, outcome, self.scope.now() - self.began);
        let is_timer =
            matches!(self.scope.cause(), Cause::Timer(_)) || message.kind == KIND_DEADLINE;
        if is_timer && self.is_first_run() {
            metrics.timers.inc(TimerKind::Conversation);
        }
    }
}

impl Scope {
    /// Counts committed replies as delivered if the provider only lists them, as the chat page does.
    pub(crate) fn count_listed(&self, replies: usize) {
        let (services, message) = (self.services(), self.message());
        let provider = || services.providers.get(&message.chat.channel);
        if replies > 0 && provider().is_some_and(|provider| !provider.capabilities().sends) {
            services.metrics.replied(&message.chat, &message.id, replies as u64, self.now());
        }
    }
}

/// Returns the number of replies among a commit's operations.
pub(super) fn replies_in(ops: &[Op]) -> usize {
    ops.iter().filter(|op| matches!(op, Op::Send { .. })).count()
}
