//! Replays a step's log up to its wait (guarantee DA1), and rewinds a step whose replay has diverged (DA2).

use super::state::{End, Fresh, OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::code::StartPoint;
use crate::bot::conversation::core::{Core, Replay};
use crate::bot::conversation::identity::{CHANGES_MAX, Changed};
use crate::bot::conversation::log::{Mark, OUTCOME_BYTES_MAX, OUTCOMES_MAX, Outcome, Signal};
use crate::bot::conversation::recorder::Goal;
use crate::bot::error::{RuntimeError, SignalError};
use crate::bot::events::{Event, HandoverOutcome};
use crate::bot::services::live_chats::Live;

/// The result of a replay.
pub(super) enum Restored {
    /// The conversation is back at the wait of its checkpoint, and has sent nothing.
    AtWait(Box<Live>),
    /// The conversation has moved on, has ended or has failed.
    Moved(End),
}

impl TurnRun {
    /// Runs a conversation that was created from a checkpoint, without giving it any input.
    pub(super) async fn restore(&self, live: Box<Live>, ctx: &Ctx) -> Restored {
        match Box::pin(self.converse(live, Vec::new(), true, ctx.is_changed())).await {
            End::Waits(live) if live.core.is_restored() => Restored::AtWait(live),
            end => Restored::Moved(end),
        }
    }

    /// Restores a checkpoint. If this replica cannot, the checkpoint stays for the user's next message.
    pub(super) async fn restore_stored(&self, stored: &Checkpoint, ctx: &Ctx) -> Restored {
        let Ok((live, _)) = self.revive(stored, ctx) else {
            return Restored::Moved(End::Stopped(None));
        };
        self.handover(&stored.flow, HandoverOutcome::Continued);
        self.restore(live, ctx).await
    }

    /// Repeats the open question. Its earlier buttons stay valid.
    pub(super) async fn repeat_question(&self, found: OpenConversation, ctx: &mut Ctx) -> End {
        let found = match found {
            found if found.is_busy() => return End::Stopped(found.into_live()),
            OpenConversation::Stored(stored) if stored.is_replayable() => {
                match Box::pin(self.restore_stored(&stored, ctx)).await {
                    Restored::AtWait(live) => OpenConversation::Memory(live),
                    Restored::Moved(end) => return end,
                }
            }
            found => found,
        };
        match found {
            OpenConversation::Memory(live) => {
                if let Some(question) = live.core.question() {
                    self.say_for(live.flow.plan.name, live.core.clone(), question).await;
                }
                End::Waits(live)
            }
            OpenConversation::Stored(checkpoint) => self.ask_again(*checkpoint, ctx).await,
            OpenConversation::Nothing | OpenConversation::Garbage(_) => End::Over,
        }
    }

    /// Ends a conversation whose question differs in every replay, because the user could never get past it (DA10).
    pub(super) async fn end_if_unstable(&self, flow: &str, core: &Core) -> Option<End> {
        let Changed { question, times } = core.changed()?;
        let (stand, number) = (core.stand(), question.saturating_add(1));
        if times < CHANGES_MAX || number != stand.questions {
            return None;
        }
        if core.has_question_id() {
            tracing::warn!(
                chat = %self.scope.shown(), flow, question = number, times,
                "a question keeps changing and is asked again; set its `about` to only the data \
                 that the answer depends on"
            );
            return None;
        }
        let notice = || self.runtime.handover.notice(self.scope.message().lang.as_deref()).into();
        if let Err(error) =
            self.scope.notify("failed", self.runtime.failure_message().unwrap_or_else(notice)).await
        {
            self.scope.report(error);
        }
        let why = format!(
            "question {number} differed from the one that the user saw {times} times in a row, so \
             the conversation has ended; give the question an `id` (and `about`, if its numbers \
             vary), or compute its text with `once`"
        );
        Some(End::FailedForGood(self.step_error(flow, stand.step, why.into())))
    }

    /// Starts a diverged step again, with only the outcomes that matched.
    pub(super) fn rewound(&self, live: &Live) -> Result<Box<Live>, RuntimeError> {
        let (flow, stand) = (live.flow.plan.name, live.core.stand());
        let failed = |why: String| self.step_error(flow, stand.step, why.into());
        let (mut log, mut dropped) = live.core.take_matched();
        let count = dropped.iter().filter(|outcome| outcome.is_answer()).count();
        // A signal after a dropped answer may approve that answer, and must not approve the next one.
        let first_answer = dropped.iter().position(Outcome::is_answer).unwrap_or(dropped.len());
        let received = dropped.split_off(first_answer).into_iter().filter_map(Outcome::into_signal);
        let pending = if count > 0 { std::mem::take(&mut log.signals) } else { Vec::new() };
        for Signal { id, name, .. } in received.chain(pending) {
            let why = "it may refer to an answer that was dropped; send it again".to_owned();
            self.scope.signal_taken(&id, Some(SignalError::Invalid { name, why }));
        }
        log.signals.splice(0..0, dropped.into_iter().filter_map(Outcome::into_signal));
        self.handover(flow, HandoverOutcome::Restarted);
        if count > 0 {
            let (key, flow, step) = (self.chat(), flow.to_owned(), stand.step.to_owned());
            self.runtime.events.emit(Event::AnswersDropped { key, flow, step, count });
        }
        let goal = (!log.outcomes.is_empty()).then(|| Goal::Mark(Mark::default()));
        let replay = goal.as_ref().map(|_| Replay { sends: 0, tries: 0 });
        // A new visit has new reply ids, so the outbox does not ignore a question that is asked again.
        let fresh = Fresh::new(&live.core.id, stand.visit);
        let fresh = Fresh { trail: live.core.trail(), log, goal, ..fresh };
        let state = stand.state.clone().map_err(failed)?;
        let from = StartPoint::Checkpoint { step: stand.step.to_owned(), state, same: true };
        let next = self.live(&live.flow, fresh, replay, from, live.initial.clone());
        let mut next =
            next.map_err(|why| failed(format!("failed to restart the step: {why:?}")))?;
        next.row = live.row;
        next.core.set_changed(live.core.changed());
        next.core.calls.set(live.core.calls.mark(), true);
        Ok(next)
    }

    /// Reports the signals and outcomes that the turn's commit has not stored. `live` is the conversation after it.
    pub(super) fn report_losses(&self, live: Option<&Live>) {
        self.scope.report_unclaimed_signals(live.map(|live| &*live.core));
        if let Some(live) = live.filter(|live| live.core.take_overflow()) {
            let error = RuntimeError::StepTooLong {
                chat: self.chat(),
                flow: live.flow.plan.name.to_owned(),
                step: live.core.step().0.to_owned(),
                max: OUTCOMES_MAX,
                bytes_max: OUTCOME_BYTES_MAX,
            };
            self.scope.report(error);
        }
    }
}
