//! Pauses a conversation for a human handoff, and resumes it afterwards (guarantees Y6, Y7).
//!
//! To pause is to store the checkpoint without an expiry. To resume is to repeat the open question and restart its
//! timers. Three kinds of turn do both, whichever comes first: the turn that a change of the handoff queues, a timer,
//! and the user's next message.

use super::give_on::Given;
use super::replay::Restored;
use super::state::{End, OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::delivery::record;
use crate::bot::error::RuntimeError;
use crate::bot::services::live_chats::{Held, Live};
use crate::content::Content;
use crate::store::{CommitError, Op};

impl TurnRun {
    pub(crate) fn handoff_failed(&self, source: CommitError) -> End {
        End::Failed(RuntimeError::Commit { chat: self.chat(), source })
    }

    /// Runs the turn that a change of the handoff has queued.
    pub(crate) async fn handoff_changed(&self, held: &mut Held) {
        let found = match self.look(held).await {
            Ok(found) => found,
            Err(error) => return self.failed(error).await,
        };
        if self.is_better_elsewhere(&found) && matches!(self.give_on_now().await, Ok(Given::Away)) {
            return;
        }
        let end = match self.handoff_state().await {
            Ok((true, _)) => self.pause_conversation(found).await,
            Ok((false, true)) => self.resume_conversation(found).await,
            Ok((false, false)) => End::Stopped(found.into_live()),
            Err(source) => self.retry_with(found, held, source),
        };
        self.finish(end, held).await;
    }

    /// Returns whether a human has the chat, and whether the chat is paused.
    pub(super) async fn handoff_state(&self) -> Result<(bool, bool), CommitError> {
        Ok((self.scope.is_handed_off().await?, self.scope.is_paused().await?))
    }

    /// Fails the attempt, and leaves the conversation for the next one.
    pub(crate) fn retry_with(
        &self,
        found: OpenConversation,
        held: &mut Held,
        source: CommitError,
    ) -> End {
        self.failed_beside(found, RuntimeError::Commit { chat: self.chat(), source }, held)
    }

    /// Returns whether another replica may know more of the conversation than its checkpoint holds.
    fn is_better_elsewhere(&self, found: &OpenConversation) -> bool {
        let OpenConversation::Stored(stored) = found else { return false };
        stored.stub.is_some()
            || (stored.waits.is_some_and(|waits| waits.question > 0) && !stored.is_replayable())
            || !self.runtime.flows.contains_key(stored.flow.as_str())
    }

    pub(crate) async fn pause_conversation(&self, found: OpenConversation) -> End {
        if let Err(source) = self.scope.pause().await {
            return self.handoff_failed(source);
        }
        match found {
            OpenConversation::Memory(live) => {
                let lang = live.core.heard().and_then(|heard| heard.lang.clone());
                if lang.is_some()
                    && let Err(source) = self.scope.record_pause(lang.as_deref()).await
                {
                    return self.handoff_failed(source);
                }
                End::Waits(live)
            }
            OpenConversation::Stored(stored) if stored.ephemeral => {
                let Ok(value) = stored.encode() else { return End::Stopped(None) };
                let (row, expect) = (checkpoint::row(self.scope.chat()), self.scope.expect());
                match self.scope.write_with_turn(Op::Put { row, value, expect, ttl_ms: None }).await
                {
                    Ok(()) => End::Stopped(None),
                    Err(source) => self.handoff_failed(source),
                }
            }
            _ => End::Stopped(None),
        }
    }

    pub(super) async fn resume_conversation(&self, found: OpenConversation) -> End {
        let mut ctx = Ctx::new(self.scope.clone(), self.runtime.services.clone());
        // A question that is sent ends the pause. If this replica cannot send it, the pause remains.
        let can_send = self.runtime.provider(&self.scope.chat().channel).is_some();
        // A sleep or a wait for a signal has no question to repeat.
        if found.is_busy()
            && let Err(source) = self.scope.end_pause().await
        {
            return self.handoff_failed(source);
        }
        let settled = match found {
            OpenConversation::Memory(live) => return self.resume_question(live).await,
            OpenConversation::Stored(stored) if can_send && self.revive(&stored, &ctx).is_ok() => {
                return self.resume_stored_question(*stored, &mut ctx).await;
            }
            OpenConversation::Stored(_) => self.scope.start_waiting_flow().await,
            OpenConversation::Nothing | OpenConversation::Garbage(_) => {
                self.scope.end_pause().await.map(drop)
            }
        };
        settled.map_or_else(|source| self.handoff_failed(source), |()| End::Stopped(None))
    }

    /// Ends the pause of a handoff before a user's message is handled, and returns whether there was one.
    pub(super) async fn end_pause_for(
        &self,
        found: &mut OpenConversation,
    ) -> Result<bool, CommitError> {
        if found.is_busy() {
            // The message does not reach the conversation, so another turn has to resume it.
            if self.scope.is_paused().await?
                && let Ok(admit) = record::admit(&record::handoff(self.scope.chat().clone(), None))
            {
                self.scope.write_at_end(Op::Post(admit));
            }
            return Ok(false);
        }
        if !self.scope.end_pause().await? {
            return Ok(false);
        }
        let now_ms = self.runtime.store.now_ms();
        match found {
            OpenConversation::Memory(live) => {
                live.core.restart_wait(self.runtime.clock.now(), now_ms);
            }
            OpenConversation::Stored(stored) => {
                stored.open_wait().into_iter().for_each(|wait| wait.restart(now_ms));
            }
            OpenConversation::Nothing | OpenConversation::Garbage(_) => {}
        }
        Ok(true)
    }

    /// Handles the user's first message after a handoff, if the open question has not been repeated yet. The message
    /// can cancel the conversation, but it is not an answer.
    pub(crate) async fn first_after_handoff(&self, found: OpenConversation, ctx: &mut Ctx) -> End {
        match found {
            OpenConversation::Memory(live) => {
                let end = self.cancelled(&live.flow.options(&live.core), &live.core.id, ctx).await;
                match end {
                    Some(end) => end,
                    None => self.resume_question(live).await,
                }
            }
            OpenConversation::Stored(stored)
                if !self.is_its(&stored) && self.revive(&stored, ctx).is_ok() =>
            {
                if let Some(flow) = self.runtime.flows.get(stored.flow.as_str())
                    && let Some(end) = self
                        .cancelled(&flow.options_for(&stored.state), &stored.conversation, ctx)
                        .await
                {
                    return end;
                }
                self.resume_stored_question(*stored, ctx).await
            }
            found => self.handle(found, ctx).await,
        }
    }

    async fn resume_question(&self, live: Box<Live>) -> End {
        self.hold_for(&live.flow, &live.core);
        live.core.restart_wait(self.runtime.clock.now(), self.runtime.store.now_ms());
        if live.core.is_busy() {
            // Its signal may have arrived during the handoff.
            return self.converse(live, Vec::new(), true, false).await;
        }
        if let Some(question) = live.core.question() {
            let question = Content { is_question: true, ..question };
            self.say_for(live.flow.plan.name, live.core.clone(), question).await;
        }
        End::Waits(live)
    }

    /// Replays the step silently up to its first question. Running it again would repeat its effects, and one of them
    /// may be the handoff.
    async fn resume_stored_question(&self, mut stored: Checkpoint, ctx: &mut Ctx) -> End {
        if stored.is_replayable() {
            return match self.restore_stored(&stored, ctx).await {
                Restored::AtWait(live) => self.resume_question(live).await,
                Restored::Moved(end) => end,
            };
        }
        let Some(waits) = &mut stored.waits else { return self.ask_again(stored, ctx).await };
        let was_later_question = waits.question > 0;
        if was_later_question {
            (waits.question, waits.tries) = (0, 0);
        }
        let Ok((live, _)) = self.revive(&stored, ctx) else { return End::Stopped(None) };
        if was_later_question {
            live.core.restore_shown(None);
        }
        match self.converse(live, Vec::new(), true, ctx.is_changed()).await {
            End::Waits(live) if live.core.is_replaying() => self.resume_question(live).await,
            end => end,
        }
    }

    /// Ends a timer's turn if a handoff keeps the timer from acting. Otherwise, returns the conversation.
    pub(crate) async fn unless_paused(
        &self,
        live: Box<Live>,
        held: &mut Held,
    ) -> Option<Box<Live>> {
        let end = match self.handoff_state().await {
            Ok((false, false)) => return Some(live),
            Ok((false, true)) => self.resume_question(live).await,
            Ok((true, _)) => self.pause_conversation(OpenConversation::Memory(live)).await,
            Err(_) => {
                held.put(live);
                self.put_later(held);
                return None;
            }
        };
        self.finish(end, held).await;
        None
    }
}
