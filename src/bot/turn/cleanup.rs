//! Ends a conversation that is canceled or times out, and runs its cleanup code (guarantee CH11).

use super::replay::Restored;
use super::state::{End, Exit, OpenConversation, TurnRun, cause};
use super::{give_on, leftovers};
use crate::bot::context::Ctx;
use crate::bot::conversation::log::Closure;

/// The conversation ends after this number of attempts at its cleanup, so that a user can always leave.
const ATTEMPTS_MAX: u32 = 4;

/// Ends the turn if the user's message is one of the conversation's cancel words.
pub(super) async fn cancel(run: &TurnRun, found: &mut OpenConversation, ctx: &Ctx) -> Exit<()> {
    let (options, id) = match &*found {
        OpenConversation::Memory(live) => (live.flow.options(&live.core), &live.core.id),
        OpenConversation::Stored(stored) => (run.options_of(stored), &stored.conversation),
        OpenConversation::Nothing | OpenConversation::Garbage(_) => return Ok(()),
    };
    if !run.is_canceled(&options, id, ctx).await? {
        return Ok(());
    }
    Err(Box::pin(close(run, found.take(), Closure::Canceled)).await?)
}

/// Ends the conversation at its open wait.
pub(super) async fn close(run: &TurnRun, found: OpenConversation, closure: Closure) -> Exit {
    run.scope.waits.lock().forbids_rewind = true;
    let has_failed = matches!(&found, OpenConversation::Stored(stored) if stored.waits.is_none());
    if has_failed || run.scope.calls.is_in_doubt() {
        leftovers::abandon(
            &run.scope,
            "the conversation was canceled or timed out after a failure",
        )
        .await?;
    }
    let wait = found.wait().filter(|wait| wait.cleans_up);
    let (restored, wait) = match (found, wait) {
        (OpenConversation::Memory(live), Some(wait)) => (Restored::AtWait(live), wait),
        (OpenConversation::Stored(stored), Some(wait)) => {
            (run.restore_stored(&stored, &run.ctx()).await, wait)
        }
        (OpenConversation::Memory(live), None) => {
            run.let_go(live, closure.into()).await;
            return Ok(End::Over);
        }
        _ => return Ok(End::Over),
    };
    let end = match restored {
        Restored::AtWait(live) => {
            live.core.close(wait.awaited, closure);
            let is_stored = live.core.is_logged();
            Box::pin(run.converse(live, Vec::new(), is_stored, false)).await
        }
        Restored::Moved(end) => end,
    };
    let why = match end {
        End::Failed(error)
            if error.service_failure().is_none()
                && (error.declines_retry() || run.attempt >= ATTEMPTS_MAX) =>
        {
            let why = cause(&error);
            run.scope.report_failure(error);
            why
        }
        End::Mismatch(mismatch) => {
            give_on::offer(run).await?;
            mismatch.into_text()
        }
        End::Waits(_) | End::Stopped(_) => "the code no longer reaches the open wait".to_owned(),
        end => return Ok(end),
    };
    tracing::warn!(chat = %run.scope.shown(), %why, "a conversation has ended without its cleanup");
    leftovers::abandon(&run.scope, &format!("the conversation ended without its cleanup: {why}"))
        .await?;
    Ok(End::Over)
}
