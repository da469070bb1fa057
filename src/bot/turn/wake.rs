//! Handles the turns that wake a conversation: its timers, its deadline (guarantee DT1) and its signals (DS1).
//!
//! A deadline's message can be stale, because an answer may be ahead of it in the queue. The checkpoint therefore
//! decides what is due. If the step does not have to continue, a stored conversation is changed without running its
//! code, so it does not return to memory.

use serde::Deserialize;
use serde_json::Value;

use super::replay::Restored;
use super::state::{End, Exit, OpenConversation, TurnRun};
use super::stored::{reload, rewrite};
use super::{give_on, handoff, hold, late};
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::flow::FlowOptions;
use crate::bot::conversation::log::{PENDING_BYTES_MAX, Signal, json_of};
use crate::bot::conversation::position::HANDLER_FLOW;
use crate::bot::conversation::timeouts::Due;
use crate::bot::delivery::record::SentSignal;
use crate::bot::error::{RuntimeError, SignalError};
use crate::bot::services::live_chats::Held;
use crate::store::Op;

/// Runs the turn of a deadline.
pub(super) async fn deadline(run: &TurnRun, found: &mut OpenConversation) -> Exit {
    let mut ctx = run.ctx();
    give_on::if_unknown(run, found, &ctx).await?;
    handoff::follow(run, run.scope.handoff().state().await?, found).await?;
    if !found.is_held() {
        late::await_dead_letter(run, found).await?;
    }
    match found.take() {
        OpenConversation::Stored(stored) if stored.held.is_some() => {
            hold::check(run, *stored).await
        }
        found => Ok(fire(run, found, &mut ctx).await),
    }
}

/// Runs the turn of a signal.
pub(super) async fn signal(run: &TurnRun, found: &mut OpenConversation) -> Exit {
    let mut ctx = run.ctx();
    give_on::if_unknown(run, found, &ctx).await?;
    let (is_handed_off, is_paused) = run.scope.handoff().state().await?;
    Ok(match found.take() {
        OpenConversation::Stored(stored) if was_woken_by_this(run, &stored) => {
            continue_stored(run, *stored, &mut ctx).await
        }
        found if found.has_received(&run.scope.message().id) => End::Stopped(found.into_live()),
        found => deliver_signal(run, found, is_handed_off || is_paused, &mut ctx).await,
    })
}

/// Runs the turn of an in-memory timer, which acts only if its copy is still the chat's conversation (guarantee B6).
pub(super) async fn timer(
    run: &TurnRun,
    wait: u64,
    found: &mut OpenConversation,
    held: &mut Held,
) -> Exit {
    if matches!(found, OpenConversation::Memory(_)) {
        let Ok(state) = run.scope.handoff().state().await else {
            found.take().into_live().into_iter().for_each(|live| held.put(live));
            run.put_later(held);
            return Ok(End::Skipped);
        };
        handoff::follow(run, state, found).await?;
    }
    let Some(live) = found.take().into_live() else { return Ok(End::Skipped) };
    let due = live.core.due(wait, run.runtime.clock.now());
    if due != Due::Nothing {
        return Ok(run.act_on(due, live).await);
    }
    run.put(held, live);
    run.scope.turn().keep(run.scope.said_so_far());
    Ok(End::Skipped)
}

/// Returns `true` if an earlier attempt at this message has resumed the step. A retried dead letter counts too.
fn was_woken_by_this(run: &TurnRun, stored: &Checkpoint) -> bool {
    match stored.log.as_ref().and_then(|log| log.cause.as_ref()) {
        Some(cause) => *cause == run.scope.message().id,
        // The step may have switched to a forwarded flow, which has no log.
        None => run.was_written_for_this(stored),
    }
}

async fn continue_stored(run: &TurnRun, stored: Checkpoint, ctx: &mut Ctx) -> End {
    match run.take_over(stored, ctx).await {
        Ok((live, _)) => run.converse(live, Vec::new(), true, false).await,
        Err(end) => end,
    }
}

async fn fire(run: &TurnRun, found: OpenConversation, ctx: &mut Ctx) -> End {
    // This node's view of the cluster time can lag behind the leader's.
    let due_ms = run.scope.message().extra.get("due_ms").and_then(Value::as_u64);
    let now_ms = run.runtime.store.now_ms().max(due_ms.unwrap_or_default());
    match found {
        OpenConversation::Memory(live) if live.deadline_ms().is_some() => {
            let due = live.core.due_by_deadline(now_ms);
            if due == Due::Over && may_be_removed(&live.flow.options(&live.core)) {
                match reload(&run.scope).await {
                    Ok(Some(stored)) => return fire_stored(run, stored, now_ms, ctx).await,
                    Ok(None) => {}
                    Err(end) => return end,
                }
            }
            run.act_on(due, live).await
        }
        OpenConversation::Stored(stored) if was_woken_by_this(run, &stored) => {
            continue_stored(run, *stored, ctx).await
        }
        OpenConversation::Stored(stored) => fire_stored(run, *stored, now_ms, ctx).await,
        found => End::Stopped(found.into_live()),
    }
}

/// Returns `true` if a handler no longer declares the timeout that is due. Only a replay shows whether it still has
/// the conversation.
fn may_be_removed(options: &FlowOptions) -> bool {
    options.name == HANDLER_FLOW && options.timeout.is_none()
}

async fn fire_stored(run: &TurnRun, mut stored: Checkpoint, now_ms: u64, ctx: &mut Ctx) -> End {
    let timeouts = stored.open_wait().and_then(|wait| wait.timeouts.as_mut());
    let due = timeouts.map_or(Due::Nothing, |timeouts| timeouts.take_due(now_ms));
    let needs_code = due == Due::Resume
        || may_be_removed(&run.options_of(&stored))
        || stored.wait().is_some_and(|wait| wait.cleans_up)
        || (run.must_hold(&stored) && run.revive(&stored, ctx).is_err());
    let last_words = match due {
        Due::Nothing => {
            keep_deadline(run, &stored);
            return End::Stopped(None);
        }
        Due::Idle(text) => {
            say_for_stored(run, &mut stored, text).await;
            keep_deadline(run, &stored);
            return rewrite(&run.scope, stored);
        }
        _ if needs_code => {
            let restored = match run.take_over(stored, ctx).await {
                Ok((live, _)) => run.restore(live, ctx).await,
                Err(end) => return end,
            };
            return match restored {
                Restored::AtWait(live) => run.act_on(live.core.due_by_deadline(now_ms), live).await,
                Restored::Moved(end) => end,
            };
        }
        Due::IdleEnd(text) => Some(text),
        Due::Over | Due::Resume => run.options_of(&stored).timeout_text.clone(),
    };
    if let Some(text) = last_words {
        say_for_stored(run, &mut stored, text).await;
    }
    End::Over
}

/// Sends a timer's message under the id that it would have if the conversation were in memory.
async fn say_for_stored(run: &TurnRun, stored: &mut Checkpoint, text: String) {
    let Checkpoint { conversation, step, visit, sends, .. } = &*stored;
    let id = format!("{}/{conversation}/{step}.{visit}/{sends}", run.scope.chat());
    (stored.asked, stored.sends) = (stored.question_send(), stored.sends.saturating_add(1));
    run.scope.send_own(id, text.into()).await.unwrap_or_else(|error| run.scope.report(error));
}

/// Sets the deadline of the next timer, because the store has removed the one that fired.
fn keep_deadline(run: &TurnRun, stored: &Checkpoint) {
    if let Some(due_ms) = stored.deadline_ms() {
        run.scope.write_at_end(Op::set_deadline(run.scope.chat(), due_ms));
    }
}

/// Adds the signal to its conversation, and continues the step if that waits for it and is not paused.
async fn deliver_signal(
    run: &TurnRun,
    found: OpenConversation,
    is_paused: bool,
    ctx: &mut Ctx,
) -> End {
    let id = run.scope.message().id.clone();
    let sent = match SentSignal::deserialize(&run.scope.message().extra) {
        Ok(sent) => sent,
        Err(error) => {
            let why = error.to_string();
            return End::Failed(RuntimeError::Message { chat: run.chat(), id, why });
        }
    };
    let SentSignal { flow, conversation, name, value } = sent;
    let signal = Signal { id, name, value };
    match found {
        OpenConversation::Memory(live)
            if live.core.id == conversation && live.flow.plan.name == flow =>
        {
            live.core.log_if(|| true);
            let is_awaited =
                live.core.open_wait().is_some_and(|wait| wait.signals().contains(&signal.name))
                    && !is_paused;
            live.core.with_signals(|pending| add_signal(run, pending, signal, is_awaited));
            match is_awaited {
                true => run.converse(live, Vec::new(), true, false).await,
                false => End::Waits(live),
            }
        }
        OpenConversation::Stored(mut stored)
            if stored.conversation == conversation && stored.flow == flow =>
        {
            let is_awaited =
                stored.awaits_signal(&signal.name) && !is_paused && stored.held.is_none();
            if stored.held.is_some() {
                run.scope
                    .write_at_end(Op::set_deadline(run.scope.chat(), run.runtime.store.now_ms()));
            }
            let pending = &mut stored.log.get_or_insert_default().signals;
            add_signal(run, pending, signal, is_awaited);
            match is_awaited {
                true => continue_stored(run, *stored, ctx).await,
                false => rewrite(&run.scope, *stored),
            }
        }
        found => {
            let error = SignalError::NoConversation { name: signal.name.clone(), chat: run.chat() };
            if run.scope.retried.is_some() {
                return late::stay_dead(run, &error.to_string());
            }
            run.scope.discard_signal(signal, error);
            End::Stopped(found.into_live())
        }
    }
}

fn add_signal(run: &TurnRun, pending: &mut Vec<Signal>, signal: Signal, is_awaited: bool) {
    // The sender limits the number of signals, but cannot see those that are still queued.
    if !is_awaited && json_of(&(&*pending, &signal)).len() > PENDING_BYTES_MAX {
        let error = SignalError::TooMany { name: signal.name.clone(), max: pending.len() };
        return run.scope.discard_signal(signal, error);
    }
    run.scope.waits.lock().signal = Some(signal.clone());
    run.scope.found_waits(false, std::slice::from_ref(&signal));
    pending.push(signal);
}
