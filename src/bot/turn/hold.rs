//! Holds a conversation that its code cannot continue, and resumes it when the code matches again (guarantee CH2).
//!
//! A hold leaves the checkpoint's history as it is, and adds the reason and the turn's input. The chat's deadline then
//! triggers another replay from time to time. Any checkpoint that the step itself writes ends the hold.

use super::replay::Restored;
use super::state::{End, Exit, Mismatch, OpenConversation, TurnRun, cause};
use super::{cleanup, give_on, late, leftovers, stored};
use crate::bot::answers::ConversationNotices;
use crate::bot::calls::matching::has_unfinished;
use crate::bot::command::is_typed;
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::{Checkpoint, Hold};
use crate::bot::conversation::lent_turn::LentTurn;
use crate::bot::conversation::log::{Closure, json_of};
use crate::bot::conversation::operator::HeldEntry;
use crate::bot::events::Event;
use crate::store::row_kinds::HOLDS;
use crate::store::{Expect, Op};
use crate::types::{Message, excerpt};

/// The time until the next replay is a tenth of the hold's age, within these limits.
const CHECK_MS_MIN: u64 = 2_000;
const CHECK_MS_MAX: u64 = 300_000;
/// The shortest time between two replays that repeat a failing call.
const REPEAT_MS_MIN: u64 = 30_000;
/// After this time, only a message or an operator repeats a failing call, because services forget idempotency keys.
const REPEAT_FOR_MS: u64 = 3_600_000;
/// Removes the entry of a conversation that an earlier release has continued.
const ENTRY_TTL_MS: u64 = 7 * 24 * 3_600_000;
/// A larger answer might not fit into the checkpoint.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
const CANCEL: &str = "/cancel";
const CANCELED: &str = "the user canceled the held conversation";
const SENT_WHILE_HELD: &str = "the user sent this message while the conversation was held";

/// Holds the chat's conversation, unless another replica has yet to try it.
pub(super) async fn hold(run: &TurnRun, mismatch: Mismatch) -> Exit {
    let (scope, has_failed) = (&*run.scope, matches!(mismatch, Mismatch::Failure(_)));
    let why = excerpt(mismatch.into_text());
    if !has_failed {
        give_on::offer(run).await?;
    }
    let Some(mut stored) = stored::reload(scope).await? else {
        return Err(run.step_error("?", "?", why.into()).into());
    };
    let (since_ms, answer, signal) = {
        let found = scope.waits.lock();
        (found.held_since_ms, found.answer.clone(), found.signal.clone())
    };
    if answer.as_ref().is_some_and(|answer| is_typed(CANCEL, &answer.text)) {
        scope
            .notify(
                "cancel",
                ConversationNotices::of(scope.message().lang.as_deref()).canceled.into(),
            )
            .await?;
        leftovers::abandon(scope, CANCELED).await?;
        return Ok(End::Over);
    }
    if since_ms.is_none() || answer.is_some() {
        let lang = scope
            .message()
            .lang
            .as_deref()
            .or(stored.log.as_ref().and_then(|log| log.lang.as_deref()));
        scope.notify("held", notice(run, lang).into()).await?;
    }
    let earlier = stored.held.take();
    if earlier.as_ref().is_none_or(|earlier| earlier.why != why) {
        let (key, name) = (run.chat(), stored.name().to_owned());
        run.runtime.events.emit(Event::ConversationHeld { key, name, why: why.clone() });
    }
    let mut hold = Box::new(Hold {
        why,
        since_ms: since_ms.unwrap_or_else(|| run.runtime.store.now_ms()),
        answer: earlier.as_ref().and_then(|earlier| earlier.answer.clone()),
        repeats_call: has_failed && has_unfinished(&scope.calls.records_of(&stored.owner())),
    });
    if let Some(answer) = answer.filter(|_| !run.has_given(&stored)) {
        let is_signaled = stored
            .log
            .iter()
            .flat_map(|log| &log.signals)
            .any(|one| stored.awaits_signal(&one.name));
        let is_open =
            stored.waits.is_some() && !is_signaled && !stored.is_busy() && hold.answer.is_none();
        match is_open && json_of(&*answer).len() <= ANSWER_BYTES_MAX {
            true => hold.answer = Some(Message::clone(&answer)),
            false => scope.keep_message(&answer, SENT_WHILE_HELD),
        }
    }
    // The answer may be at fault, so the next check repeats its question.
    if has_failed && !run.is_stalled(&stored) {
        let undone = stored.reopen_question().and_then(|outcome| outcome.message().cloned());
        for answer in undone.into_iter().chain(hold.answer.take()) {
            scope.keep_message(&answer, "the code failed with this answer");
        }
    }
    let is_unchanged = !has_failed && signal.is_none() && earlier.as_ref() == Some(&hold);
    if let Some(signal) = signal.filter(|_| !run.is_its(&stored)) {
        stored.log.get_or_insert_default().signals.push(signal);
    }
    schedule_check(run, &stored, &hold);
    stored.held = Some(hold);
    Ok(if is_unchanged { End::Stopped(None) } else { stored::rewrite(scope, stored) })
}

/// Returns the text that informs the user of a hold.
pub(super) fn notice(run: &TurnRun, lang: Option<&str>) -> String {
    let current = run.scope.overrides().and_then(|current| current.held_message.as_deref());
    let custom = current.or(run.runtime.answers.held_message.as_deref());
    custom
        .filter(|text| !text.trim().is_empty())
        .unwrap_or(ConversationNotices::of(lang).held)
        .to_owned()
}

/// Sets the time of the next replay, and lists the hold for operators.
fn schedule_check(run: &TurnRun, stored: &Checkpoint, hold: &Hold) {
    let (chat, now_ms) = (run.scope.chat(), run.runtime.store.now_ms());
    let shortest = if hold.repeats_call { REPEAT_MS_MIN } else { CHECK_MS_MIN };
    let delay = (now_ms.saturating_sub(hold.since_ms) / 10).clamp(shortest, CHECK_MS_MAX);
    run.scope.write_at_end(Op::set_deadline(chat, now_ms + delay));
    let (name, why) = (stored.name().to_owned(), hold.why.clone());
    let value = json_of(&HeldEntry { chat: chat.clone(), name, why, since_ms: hold.since_ms });
    run.scope.write_at_end(Op::Put {
        row: HOLDS.of(chat),
        value,
        expect: Expect::Any,
        ttl_ms: Some(ENTRY_TTL_MS),
    });
}

/// Ends the turn if the user's message cancels a held conversation. `/cancel` works even if the flow is gone.
pub(super) async fn cancel(run: &TurnRun, found: &mut OpenConversation, ctx: &Ctx) -> Exit<()> {
    let OpenConversation::Stored(stored) = found else { return Ok(()) };
    if !run.is_canceled(&run.options_of(stored), &stored.conversation, ctx).await? {
        if !is_typed(CANCEL, ctx.text()) {
            return Ok(());
        }
        run.scope.notify("cancel", ConversationNotices::of(ctx.lang()).canceled.into()).await?;
    }
    let end = cleanup::close(run, found.take(), Closure::Canceled).await?;
    if matches!(end, End::Over) {
        leftovers::abandon(&run.scope, CANCELED).await?;
    }
    Err(end)
}

/// Handles a user's message to a conversation that is held or [stalled](TurnRun::is_stalled).
pub(super) async fn answer(run: &TurnRun, stored: Checkpoint, ctx: &mut Ctx) -> Exit {
    if run.has_given(&stored)
        || (stored.waits.is_some() && stored.held.iter().all(|hold| hold.answer.is_none()))
    {
        return Ok(run.resume(stored, ctx).await);
    }
    // The user has not seen the next question yet, so this message cannot answer it.
    run.scope.keep_message(ctx.message(), SENT_WHILE_HELD);
    match resume(run, stored).await? {
        End::Over => Ok(End::Unanswered),
        end => Ok(end),
    }
}

/// Runs the periodic check of a held conversation.
pub(super) async fn check(run: &TurnRun, stored: Checkpoint) -> Exit {
    let is_old =
        |hold: &Hold| run.runtime.store.now_ms().saturating_sub(hold.since_ms) > REPEAT_FOR_MS;
    if let Some(hold) = stored.held.as_ref().filter(|hold| hold.repeats_call && is_old(hold)) {
        schedule_check(run, &stored, hold);
        return Ok(End::Stopped(None));
    }
    resume(run, stored).await
}

/// Continues with the stored input. A failure leaves the conversation held, because this turn's message is not at fault.
async fn resume(run: &TurnRun, mut stored: Checkpoint) -> Exit {
    let mut ctx = run.ctx();
    late::outdate_queue(run).await?;
    let answer = stored.held.as_ref().and_then(|hold| hold.answer.clone());
    stored.log_first_question();
    if let Some((log, answer)) =
        stored.log.as_mut().filter(|log| log.outcomes.is_empty()).zip(answer.as_ref())
    {
        log.lang = log.lang.take().or_else(|| answer.lang.clone());
    }
    // The answer arrived before these signals, so they must not end its question.
    let is_race = answer.is_some() && stored.wait().is_some_and(|wait| !wait.or_signals.is_empty());
    let later = stored.log.as_mut().filter(|_| is_race).map(|log| std::mem::take(&mut log.signals));
    run.scope.waits.lock().held_answer.clone_from(&answer);
    let (live, _) = run.take_over(stored, &mut ctx).await?;
    let core = live.core.clone();
    core.expect_answer();
    let (restored, now_ms) = (run.restore(live, &ctx).await, run.runtime.store.now_ms());
    let is_due = core.deadline_ms().is_some_and(|due_ms| due_ms <= now_ms)
        && !late::has_failed_input(run, core.open_wait(), core.opened()).await?;
    let end = match (restored, answer) {
        // The hold may have begun after this timer, so it must not end before the timer has fired.
        (Restored::AtWait(live), None) if is_due => {
            run.act_on(core.due_by_deadline(now_ms), live).await
        }
        (Restored::AtWait(live), Some(answer)) => {
            ctx.set_heard(answer);
            core.with_signals(|pending| pending.extend(later.into_iter().flatten()));
            run.answered(live, &ctx).await
        }
        (Restored::AtWait(live), None) if live.core.is_busy() => End::Waits(live),
        (Restored::AtWait(live), None) => {
            run.repeat_question(OpenConversation::Memory(live), &mut ctx).await
        }
        (Restored::Moved(end @ (End::Waits(_) | End::Over)), Some(answer)) => {
            run.scope.keep_unanswered(&answer);
            end
        }
        (Restored::Moved(end), _) => end,
    };
    Ok(match end {
        End::Failed(error) if error.service_failure().is_none() => {
            run.drop_step_effects(|_| true, true);
            let why = format!("the code fails: {}", cause(&error));
            End::Mismatch(if core.is_replaying() {
                Mismatch::Binding(why)
            } else {
                Mismatch::Failure(why)
            })
        }
        end => end,
    })
}
