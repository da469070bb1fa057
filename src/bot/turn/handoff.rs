//! Pauses a conversation for a human handoff, and resumes it afterwards (guarantees Y6, Y7).
//!
//! To pause is to store the checkpoint without an expiry. To resume is to repeat the open question and restart its
//! timers. Three kinds of turn do both, whichever comes first: the turn that a change of the handoff queues, a timer,
//! and the user's next message.

use std::time::Duration;

use super::cleanup;
use super::give_on::{Given, give_on};
use super::replay::Restored;
use super::state::{End, Exit, OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::delivery::record;
use crate::bot::services::live_chats::Live;
use crate::content::Content;
use crate::store::{CommitError, Op};

/// Runs the turn that a change of the handoff has queued.
pub(super) async fn changed(run: &TurnRun, found: &mut OpenConversation) -> Exit {
    if is_better_elsewhere(run, found)
        && matches!(give_on(run, Duration::ZERO).await, Ok(Given::Away))
    {
        return Ok(End::Skipped);
    }
    follow(run, run.scope.handoff().state().await?, found).await?;
    Ok(found.unchanged())
}

/// Ends the turn by pausing or resuming the conversation, if the state of the handoff requires either.
pub(super) async fn follow(
    run: &TurnRun,
    (is_handed_off, is_paused): (bool, bool),
    found: &mut OpenConversation,
) -> Exit<()> {
    let end = match (is_handed_off, is_paused) {
        (true, _) => pause(run, found.take()).await,
        (false, true) => resume(run, found.take()).await,
        (false, false) => return Ok(()),
    };
    Err(end.map_err(|source| run.scope.commit_error(source))?)
}

/// Returns whether another replica may know more of the conversation than its checkpoint holds.
fn is_better_elsewhere(run: &TurnRun, found: &OpenConversation) -> bool {
    let OpenConversation::Stored(stored) = found else { return false };
    stored.stub.is_some()
        || (stored.waits.is_some_and(|waits| waits.question > 0) && !stored.is_replayable())
        || !run.runtime.flows.contains_key(stored.flow.as_str())
}

async fn pause(run: &TurnRun, found: OpenConversation) -> Result<End, CommitError> {
    run.scope.handoff().pause().await?;
    match found {
        OpenConversation::Memory(live) => {
            if let Some(lang) = live.core.heard().and_then(|heard| heard.lang.clone()) {
                run.scope.handoff().record_pause(Some(&lang)).await?;
            }
            return Ok(End::Waits(live));
        }
        OpenConversation::Stored(stored) if stored.ephemeral => {
            let Ok(value) = stored.encode() else { return Ok(End::Stopped(None)) };
            let (row, expect) = (checkpoint::row(run.scope.chat()), run.scope.expect());
            run.scope.write_with_turn(Op::Put { row, value, expect, ttl_ms: None }).await?;
        }
        _ => {}
    }
    Ok(End::Stopped(None))
}

async fn resume(run: &TurnRun, found: OpenConversation) -> Result<End, CommitError> {
    let (handoff, mut ctx) = (run.scope.handoff(), run.ctx());
    // A question that is sent ends the pause. If this replica cannot send it, the pause remains.
    let can_send = run.runtime.provider(&run.scope.chat().channel).is_some();
    // A sleep or a wait for a signal has no question to repeat.
    if found.is_busy() || found.is_held() {
        handoff.end_pause().await?;
    }
    match found {
        OpenConversation::Stored(stored) if stored.held.is_some() => {
            run.scope.write_at_end(Op::set_deadline(run.scope.chat(), run.runtime.store.now_ms()));
        }
        OpenConversation::Memory(live) => return Ok(resume_question(run, live).await),
        OpenConversation::Stored(stored) if can_send && run.revive(&stored, &ctx).is_ok() => {
            return Ok(resume_stored_question(run, *stored, &mut ctx).await);
        }
        OpenConversation::Stored(_) => handoff.start_waiting_flow().await?,
        OpenConversation::Nothing | OpenConversation::Garbage(_) => _ = handoff.end_pause().await?,
    }
    Ok(End::Stopped(None))
}

/// Ends the pause of a handoff before a user's message is handled, and returns whether there was one.
pub(super) async fn end_pause_for(
    run: &TurnRun,
    found: &mut OpenConversation,
) -> Result<bool, CommitError> {
    if found.is_busy() {
        // The message does not reach the conversation, so another turn has to resume it.
        if run.scope.handoff().is_paused().await?
            && let Ok(admit) = record::admit(&record::handoff(run.scope.chat().clone(), None))
        {
            run.scope.write_at_end(Op::Post(admit));
        }
        return Ok(false);
    }
    if !run.scope.handoff().end_pause().await? {
        return Ok(false);
    }
    let now_ms = run.runtime.store.now_ms();
    match found {
        OpenConversation::Memory(live) => {
            live.core.restart_wait(run.runtime.clock.now(), now_ms);
        }
        OpenConversation::Stored(stored) => {
            stored.open_wait().into_iter().for_each(|wait| wait.restart(now_ms));
        }
        OpenConversation::Nothing | OpenConversation::Garbage(_) => {}
    }
    Ok(true)
}

/// Handles the user's first message after a handoff, if the open question has not been repeated yet. The message
/// can cancel the conversation, but it is not an answer. Returns the conversation if it has no such question.
pub(super) async fn first_message(
    run: &TurnRun,
    mut found: OpenConversation,
    ctx: &mut Ctx,
) -> Exit<OpenConversation> {
    cleanup::cancel(run, &mut found, ctx).await?;
    match found {
        OpenConversation::Memory(live) => Err(resume_question(run, live).await),
        OpenConversation::Stored(stored)
            if stored.held.is_none()
                && !run.is_its(&stored)
                && run.revive(&stored, ctx).is_ok() =>
        {
            Err(resume_stored_question(run, *stored, ctx).await)
        }
        found => Ok(found),
    }
}

async fn resume_question(run: &TurnRun, live: Box<Live>) -> End {
    run.hold_for(&live.flow, &live.core);
    live.core.restart_wait(run.runtime.clock.now(), run.runtime.store.now_ms());
    if live.core.is_busy() {
        // Its signal may have arrived during the handoff.
        return run.converse(live, Vec::new(), true, false).await;
    }
    if let Some(question) = live.core.question() {
        let question = Content { is_question: true, ..question };
        run.say_for(live.flow.plan.name, live.core.clone(), question).await;
    }
    End::Waits(live)
}

/// Replays the step silently up to its first question. Running it again would repeat its effects, and one of them
/// may be the handoff.
async fn resume_stored_question(run: &TurnRun, mut stored: Checkpoint, ctx: &mut Ctx) -> End {
    if stored.is_replayable() {
        return match run.restore_stored(&stored, ctx).await {
            Restored::AtWait(live) => resume_question(run, live).await,
            Restored::Moved(end) => end,
        };
    }
    let Some(waits) = &mut stored.waits else { return run.ask_again(stored, ctx).await };
    let was_later_question = waits.question > 0;
    if was_later_question {
        (waits.question, waits.tries) = (0, 0);
    }
    let Ok((live, _)) = run.revive(&stored, ctx) else { return End::Stopped(None) };
    if was_later_question {
        live.core.restore_shown(None);
    }
    match run.converse(live, Vec::new(), true, ctx.is_changed()).await {
        End::Waits(live) if live.core.is_replaying() => resume_question(run, live).await,
        end => end,
    }
}
