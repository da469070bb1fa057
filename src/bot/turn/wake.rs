//! Handles the journaled messages that wake a conversation: its deadline (guarantee DT1) and its signals (DS1).
//!
//! A deadline's message can be stale, because an answer may be ahead of it in the queue. The checkpoint therefore
//! decides what is due. If the step does not have to continue, a stored conversation is changed without running its
//! code, so it does not return to memory.

use serde::Deserialize;
use serde_json::Value;

use super::replay::Restored;
use super::state::{End, OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::log::{Awaited, SIGNALS_MAX, Signal};
use crate::bot::conversation::timeouts::Due;
use crate::bot::delivery::record::SentSignal;
use crate::bot::error::{EnterError, RuntimeError, SignalError};
use crate::bot::services::live_chats::Held;
use crate::store::Op;

impl TurnRun {
    /// Runs the turn of a deadline.
    pub(super) async fn deadline(&self, held: &mut Held) {
        let Some((found, mut ctx)) = self.find_conversation(held).await else { return };
        let end = match self.handoff_state().await {
            Ok((false, false)) => self.fire(found, &mut ctx).await,
            Ok((false, true)) => self.resume_conversation(found).await,
            Ok((true, _)) => self.pause_conversation(found).await,
            Err(source) => self.retry_with(found, held, source),
        };
        self.finish(end, held).await;
    }

    /// Runs the turn of a signal.
    pub(super) async fn signal(&self, held: &mut Held) {
        let Some((found, mut ctx)) = self.find_conversation(held).await else { return };
        let end = match (found, self.handoff_state().await) {
            (found, Err(source)) => self.retry_with(found, held, source),
            (OpenConversation::Stored(stored), _) if self.was_woken_by_this(&stored) => {
                self.continue_stored(*stored, &mut ctx).await
            }
            (found, _) if found.has_received(&self.scope.message().id) => {
                End::Stopped(found.into_live())
            }
            (found, Ok((is_handed_off, is_paused))) => {
                self.deliver_signal(found, is_handed_off || is_paused, &mut ctx).await
            }
        };
        self.finish(end, held).await;
    }

    /// Returns the chat's conversation, or `None` if the turn has failed or another replica has the message.
    async fn find_conversation(&self, held: &mut Held) -> Option<(OpenConversation, Ctx)> {
        let ctx = Ctx::new(self.scope.clone(), self.runtime.services.clone());
        match self.look(held).await {
            Ok(found) => self.for_here(found, &ctx, held).await.map(|found| (found, ctx)),
            Err(error) => {
                self.failed(error).await;
                None
            }
        }
    }

    /// Returns `true` if an earlier attempt at this message has resumed the step. A retried dead letter counts too.
    fn was_woken_by_this(&self, stored: &Checkpoint) -> bool {
        match stored.log.as_ref().and_then(|log| log.cause.as_ref()) {
            Some(cause) => *cause == self.scope.message().id,
            // The step may have switched to a forwarded flow, which has no log.
            None => self.was_written_for_this(stored),
        }
    }

    async fn continue_stored(&self, stored: Checkpoint, ctx: &mut Ctx) -> End {
        match self.take_over(stored, ctx).await {
            Ok((live, _)) => self.converse(live, Vec::new(), true, false).await,
            Err(end) => end,
        }
    }

    async fn fire(&self, found: OpenConversation, ctx: &mut Ctx) -> End {
        // This node's view of the cluster time can lag behind the leader's.
        let due_ms = self.scope.message().extra.get("due_ms").and_then(Value::as_u64);
        let now_ms = self.runtime.store.now_ms().max(due_ms.unwrap_or_default());
        match found {
            OpenConversation::Memory(live) if live.deadline_ms().is_some() => {
                self.act_on(live.core.due_by_deadline(now_ms), live).await
            }
            OpenConversation::Stored(stored) if self.was_woken_by_this(&stored) => {
                self.continue_stored(*stored, ctx).await
            }
            OpenConversation::Stored(stored) => self.fire_stored(*stored, now_ms, ctx).await,
            found => End::Stopped(found.into_live()),
        }
    }

    async fn fire_stored(&self, mut stored: Checkpoint, now_ms: u64, ctx: &mut Ctx) -> End {
        let timeouts = stored.open_wait().and_then(|wait| wait.timeouts.as_mut());
        let due = timeouts.map_or(Due::Nothing, |timeouts| timeouts.take_due(now_ms));
        let last_words = match due {
            Due::Nothing => {
                self.keep_deadline(&stored);
                return End::Stopped(None);
            }
            Due::Idle(text) => {
                self.say_for_stored(&mut stored, text).await;
                self.keep_deadline(&stored);
                return self.rewrite(&stored);
            }
            Due::Resume => {
                let restored = match self.take_over(stored, ctx).await {
                    Ok((live, _)) => self.restore(live, ctx).await,
                    Err(end) => return end,
                };
                return match restored {
                    Restored::AtWait(live) => {
                        self.act_on(live.core.due_by_deadline(now_ms), live).await
                    }
                    Restored::Moved(end) => end,
                };
            }
            Due::IdleEnd(text) => Some(text),
            Due::Over => {
                let flow = self.runtime.flows.get(stored.flow.as_str());
                flow.and_then(|flow| flow.options_for(&stored.state).timeout_text.clone())
            }
        };
        if let Some(text) = last_words {
            self.say_for_stored(&mut stored, text).await;
        }
        End::Over
    }

    /// Sends a timer's message under the id that it would have if the conversation were in memory.
    async fn say_for_stored(&self, stored: &mut Checkpoint, text: String) {
        let Checkpoint { conversation, step, visit, sends, .. } = &*stored;
        let id = format!("{}/{conversation}/{step}.{visit}/{sends}", self.scope.chat());
        (stored.asked, stored.sends) = (stored.question_send(), stored.sends.saturating_add(1));
        if let Err(source) = self.scope.send(id.clone(), text.into()).await {
            let error = RuntimeError::Send { chat: self.chat(), id, source };
            self.runtime.events.error(Some(self.chat()), error);
        }
    }

    /// Sets the deadline of the next timer, because the store has removed the one that fired.
    fn keep_deadline(&self, stored: &Checkpoint) {
        if let Some(due_ms) = stored.deadline_ms() {
            self.scope.write_at_end(Op::set_deadline(self.scope.chat(), due_ms));
        }
    }

    /// Ends the turn with a changed checkpoint of a conversation that is not in memory.
    fn rewrite(&self, stored: &Checkpoint) -> End {
        match stored.encode() {
            Ok(value) => {
                let (row, expect) = (checkpoint::row(self.scope.chat()), self.scope.expect());
                self.scope.write_at_end(Op::Put { row, value, expect, ttl_ms: None });
                End::Stopped(None)
            }
            Err(why) => {
                let source = EnterError::State { flow: stored.flow.clone(), why };
                End::Failed(RuntimeError::Enter { chat: self.chat(), source })
            }
        }
    }

    /// Adds the signal to its conversation, and continues the step if that waits for it and is not paused.
    async fn deliver_signal(&self, found: OpenConversation, is_paused: bool, ctx: &mut Ctx) -> End {
        let id = self.scope.message().id.clone();
        let sent = match SentSignal::deserialize(&self.scope.message().extra) {
            Ok(sent) => sent,
            Err(error) => {
                let why = error.to_string();
                return End::Failed(RuntimeError::Message { chat: self.chat(), id, why });
            }
        };
        let SentSignal { flow, conversation, name, value } = sent;
        let (signal, wanted) = (Signal { id, name: name.clone(), value }, Awaited::Signal(name));
        match found {
            OpenConversation::Memory(live)
                if live.core.id == conversation && live.flow.plan.name == flow =>
            {
                live.core.log_if(|| true);
                let is_awaited = live.core.awaited() == Some(wanted) && !is_paused;
                live.core.with_signals(|pending| self.add_signal(pending, signal, is_awaited));
                match is_awaited {
                    true => self.converse(live, Vec::new(), true, false).await,
                    false => End::Waits(live),
                }
            }
            OpenConversation::Stored(mut stored)
                if stored.conversation == conversation && stored.flow == flow =>
            {
                let is_awaited = stored.awaited() == Some(&wanted) && !is_paused;
                let pending = &mut stored.log.get_or_insert_default().signals;
                self.add_signal(pending, signal, is_awaited);
                match is_awaited {
                    true => self.continue_stored(*stored, ctx).await,
                    false => self.rewrite(&stored),
                }
            }
            found => {
                let error = SignalError::NoConversation { name: signal.name, chat: self.chat() };
                self.scope.discard_signal(error);
                End::Stopped(found.into_live())
            }
        }
    }

    fn add_signal(&self, pending: &mut Vec<Signal>, signal: Signal, is_awaited: bool) {
        // The sender checks the limit too, but cannot see the signals that are still queued.
        if pending.len() >= SIGNALS_MAX && !is_awaited {
            let error = SignalError::TooMany { name: signal.name, max: SIGNALS_MAX };
            return self.scope.discard_signal(error);
        }
        self.scope.found_waits(false, std::slice::from_ref(&signal));
        pending.push(signal);
    }
}
