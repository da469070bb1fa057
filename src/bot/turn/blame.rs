//! Decides whether an aborted attempt is the message's fault (guarantee SN3).
//!
//! One message can block an HTTP handler for all messages in flight. Those attempts end like a crash of the handler,
//! which uses no attempt, and [`super::postpone`] then finds the cause by isolating them.

use std::sync::Arc;
use std::time::Duration;

use super::state::{End, TurnRun};
use crate::bot::error::{NoRetry, RuntimeError, ServiceCrashed, SharedError};
use crate::coordinator::error::LostReason;

/// After a step timeout, a handler that takes longer than this to respond is blocked as a whole.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// Records a success, or replaces the end of an attempt that an operator or a hung handler has aborted.
pub(super) async fn review(run: &TurnRun, end: End) -> End {
    let (scope, health) = (&run.scope, &run.runtime.health);
    match end {
        End::Lost(LostReason::Settled) if scope.check().is_ok() => {
            if scope.is_canceled() {
                return canceled(run);
            }
            let Some(handler) = &health.external else { return end };
            if scope.has_hung() || !handler.reacts_within(BLOCKED_AFTER).await {
                scope.set_hung();
                let why = "the handler stopped responding to all requests; run blocking code in a \
                           thread, or set a longer `timeout` on the bot";
                return failed(run, Arc::new(ServiceCrashed::new(why)));
            }
        }
        End::Lost(_) | End::Failed(_) | End::FailedForGood(_) => {}
        End::Done | End::Skipped | End::NotRun(_) => {}
        _ => health.outcomes.lock().succeeded(),
    }
    end
}

pub(super) fn canceled(run: &TurnRun) -> End {
    failed(run, Arc::new(NoRetry::new("an operator canceled the turn")))
}

fn failed(run: &TurnRun, source: SharedError) -> End {
    let (chat, route, attempt) = (run.chat(), "call".to_owned(), run.scope.attempt());
    End::Failed(RuntimeError::Handler { chat, route, attempt, source })
}
