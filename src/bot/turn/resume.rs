//! A chat comes from another replica, or from an earlier life: its conversation continues from what
//! is stored (guarantees C1, C8), or the fallback decides (guarantee C7).

use std::borrow::Cow;

use tracing::Span;

use super::leftovers;
use super::replay::Restored;
use super::scope::Stored;
use super::state::{End, Fresh, Mismatch, TurnRun};
use crate::bot::calls::record::Record;
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::code::{BeginError, StartPoint};
use crate::bot::conversation::core::{Given, MidStep, Replay};
use crate::bot::conversation::flow::FlowOptions;
use crate::bot::conversation::log::{Log, Mark, OpenWait, Outcome};
use crate::bot::conversation::position::first_id;
use crate::bot::conversation::recorder::{Goal, StoredWait};
use crate::bot::error::RuntimeError;
use crate::bot::events::{Event, HandoverOutcome, Interruption};
use crate::bot::handover::{Fallback, Interrupted, Migration};
use crate::bot::services::live_chats::{Live, LiveRow};

/// How a stored step is run again.
pub(crate) struct Resumed {
    visit: u32,
    replay: Option<Replay>,
    given: Vec<Given>,
    /// What is stored of the step that now runs again.
    stored: Option<(u32, MidStep)>,
    outcome: HandoverOutcome,
}

/// Why it is not, in short and in words.
pub(crate) type Lost = (Interruption, String);

impl TurnRun {
    /// Continues from a checkpoint, or leaves it to the fallback.
    pub(crate) async fn resume(&self, checkpoint: Checkpoint, ctx: &mut Ctx) -> End {
        let flow = self.runtime.flows.get(checkpoint.flow.as_str());
        let goes_back = flow.is_some_and(|flow| flow.plan.goes_back(ctx.text()));
        let checkpoint = match goes_back && checkpoint.stub.is_none() && !self.is_its(&checkpoint) {
            true => checkpoint.back(),
            false => checkpoint,
        };
        let (is_replayable, is_retry) = (checkpoint.is_replayable(), self.has_given(&checkpoint));
        let (live, given) = match self.take_over(checkpoint, ctx).await {
            Ok(taken) => taken,
            Err(end) => return end,
        };
        if !is_replayable {
            return self.converse(live, given, true, ctx.is_changed()).await;
        }
        live.core.expect_answer();
        match self.restore(live, ctx).await {
            Restored::AtWait(live) => self.answered(live, ctx).await,
            Restored::Moved(End::Over) if !is_retry => End::Unanswered,
            Restored::Moved(End::Waits(live)) if !is_retry => {
                self.leave_unanswered(live.flow.plan.name, ctx.message());
                End::Waits(live)
            }
            Restored::Moved(end) => end,
        }
    }

    /// Returns the settings of a stored conversation, or the defaults if its flow is gone.
    pub(super) fn options_of(&self, stored: &Checkpoint) -> Cow<'_, FlowOptions> {
        match self.runtime.flows.get(stored.flow.as_str()) {
            Some(flow) => flow.options_for(&stored.state),
            None => Cow::Owned(FlowOptions::new("?", false)),
        }
    }

    /// Returns `true` if the stored step has started a call or has a signal.
    pub(super) fn is_bound(&self, stored: &Checkpoint) -> bool {
        stored.log.iter().flat_map(Log::all_signals).next().is_some()
            || self.scope.calls.records_of(&stored.owner()).iter().any(Record::is_external)
    }

    /// Returns `true` if a step that cannot be resumed is held, and not left to the fallback.
    pub(super) fn must_hold(&self, stored: &Checkpoint) -> bool {
        let is_needed = match self.runtime.handover.fallback {
            _ if !stored.pages.is_empty() => true,
            Fallback::Function(_) => false,
            Fallback::Drop if !self.runtime.flows.contains_key(stored.flow.as_str()) => true,
            _ => self.is_bound(stored),
        };
        is_needed && stored.is_persistent() && self.runtime.has_durable_steps()
    }

    /// Returns `true` if the step stopped in the middle of its code, and has started a call since its last answer.
    pub(super) fn is_stalled(&self, stored: &Checkpoint) -> bool {
        let position = stored.log.as_ref().and_then(Log::answer_position).unwrap_or(0);
        // A record of an earlier release has no position, but names the dead letter that it belongs to.
        let is_later = |call: &Record| call.after.map_or(call.by != 0, |after| after >= position);
        stored.waits.is_none()
            && stored.is_persistent()
            && self
                .scope
                .calls
                .records_of(&stored.owner())
                .iter()
                .any(|call| call.is_external() && is_later(call))
    }

    /// Returns `true` if the step was stored in the middle of its work on this message, in any attempt or retry.
    pub(super) fn has_given(&self, stored: &Checkpoint) -> bool {
        let is_input = || match stored
            .log
            .as_ref()
            .and_then(|log| log.outcomes.iter().rev().find_map(Outcome::message))
        {
            Some(answer) => answer.id == self.scope.message().id,
            None => first_id(&stored.conversation) == first_id(self.scope.origin()),
        };
        self.was_written_for_this(stored)
            || (stored.waits.is_none() && self.scope.retried.is_some() && is_input())
    }

    /// Returns the conversation of a checkpoint with its input, or the end of the turn if the fallback had to decide.
    pub(super) async fn take_over(
        &self,
        checkpoint: Checkpoint,
        ctx: &mut Ctx,
    ) -> Result<(Box<Live>, Vec<Given>), End> {
        let name = checkpoint.flow.clone();
        match self.revive(&checkpoint, ctx) {
            Ok((live, resumed)) => {
                self.handover(&name, resumed.outcome);
                Ok((live, resumed.given))
            }
            Err((_, why)) if self.must_hold(&checkpoint) => Err(End::Mismatch(Mismatch::Binding(
                format!("{why}; deploy the previous code, or end the conversation"),
            ))),
            Err((reason, why)) => {
                Box::pin(leftovers::abandon(&self.scope, &why)).await?;
                let stored = checkpoint.stub.is_none();
                let lost = Interrupted {
                    name,
                    reason,
                    step: Some(checkpoint.step),
                    state: stored.then_some(checkpoint.state),
                    initial: checkpoint.initial,
                };
                Err(self.fall_back(lost, checkpoint.version, why, ctx).await)
            }
        }
    }

    /// A conversation that waited runs its step from the beginning, and so asks its question again.
    pub(crate) async fn ask_again(&self, checkpoint: Checkpoint, ctx: &mut Ctx) -> End {
        let is_first_question = checkpoint.waits.is_some_and(|waits| waits.question == 0);
        let checkpoint = checkpoint.at_its_start();
        match self.revive(&checkpoint, ctx) {
            Ok((live, resumed)) => {
                if is_first_question {
                    live.core.restore_shown(Some(checkpoint.shown.clone().unwrap_or_default()));
                }
                self.handover(&checkpoint.flow, resumed.outcome);
                self.converse(live, Vec::new(), true, ctx.is_changed()).await
            }
            // The next message finds out, and is told.
            Err(_) => End::Stopped(None),
        }
    }

    /// What is stored does not even decode.
    pub(crate) async fn garbage(&self, why: String, ctx: &mut Ctx) -> End {
        let (name, reason) = ("?".to_owned(), Interruption::Undecodable);
        let lost = Interrupted { name, reason, step: None, state: None, initial: None };
        self.fall_back(lost, 1, why, ctx).await
    }

    pub(crate) fn revive(
        &self,
        checkpoint: &Checkpoint,
        ctx: &Ctx,
    ) -> Result<(Box<Live>, Resumed), Lost> {
        let changed = |why: &str| Err((Interruption::Changed, why.to_owned()));
        if let Some(stub) = checkpoint.stub {
            return Err((stub.into(), "the conversation could not be stored".to_owned()));
        }
        let Some(flow) = self.runtime.flows.get(checkpoint.flow.as_str()) else {
            return changed("this bot has no flow with that name");
        };
        if flow.plan.stackful && !flow.plan.persistent {
            return changed("the flow was changed from named steps to a single function");
        }
        if checkpoint.ephemeral && *checkpoint.fingerprint != *flow.fingerprint {
            return changed("the flow's steps or state type changed");
        }
        let mut log = checkpoint.log.clone().unwrap_or_default();
        if log.overflowed && self.must_hold(checkpoint) {
            return changed("some of the step's answers are not stored");
        }
        if let Some((hold, wait)) = checkpoint.held.as_ref().zip(log.wait.as_mut()) {
            wait.delay(self.runtime.store.now_ms().saturating_sub(hold.since_ms));
        }
        let (resumed, goal) = match self.how_logged(checkpoint, &mut log) {
            Some((resumed, goal)) => (resumed, Some(goal)),
            None => (self.how(checkpoint, ctx), None),
        };
        let (id, trail) = (checkpoint.conversation.clone(), checkpoint.trail.clone());
        let fresh = Fresh { id, visit: resumed.visit, trail, log, goal };
        let (step, state) = (checkpoint.step.clone(), checkpoint.state.clone());
        let same = checkpoint.version == flow.plan.version;
        let from = StartPoint::Checkpoint { step, state, same };
        let live = self.live(flow, fresh, resumed.replay, from, checkpoint.initial.clone());
        match live {
            Ok(live) => {
                self.resume_calls(&live.core, checkpoint);
                live.core.set_changed(checkpoint.changed);
                live.core.set_opened(checkpoint.opened);
                if resumed.replay.is_some() && !checkpoint.is_replayable() {
                    live.core.restore_shown(Some(checkpoint.shown.clone().unwrap_or_default()));
                }
                if self.is_its(checkpoint) {
                    live.core.has_come_at(checkpoint.came_at);
                }
                let row = match self.scope.stored() {
                    Stored::Known(Some(revision)) => {
                        Some(LiveRow { revision, stub: false, is_logged: checkpoint.log.is_some() })
                    }
                    _ => None,
                };
                Ok((Box::new(Live { row, stored: resumed.stored, ..*live }), resumed))
            }
            Err(BeginError::Undecodable(why)) => {
                Err((Interruption::Undecodable, format!("the stored state cannot be read: {why}")))
            }
            Err(BeginError::UnknownStep) => changed("the step no longer exists"),
            Err(BeginError::OtherVersion | BeginError::OtherState) => {
                changed("the flow's version changed and it has no migration")
            }
        }
    }

    /// Returns how a step replays its log, or `None` if the log does not lead back to its position.
    fn how_logged(&self, checkpoint: &Checkpoint, log: &mut Log) -> Option<(Resumed, Goal)> {
        if !log.is_replayable() {
            return None;
        }
        // The replies of this visit were committed together with its checkpoint, so their ids can continue.
        let mut visit = checkpoint.visit.saturating_sub(1);
        let (mut stored, is_retry) = (None, self.is_its(checkpoint));
        let wait = |wait, asked, shown| {
            Goal::Wait(Box::new(StoredWait { wait, asked, shown, is_answered: false }))
        };
        let goal = match (log.wait.take(), log.mark) {
            (Some(open), _) => wait(open, checkpoint.question_send(), checkpoint.shown.clone()),
            // The answer became a dead letter. It must not fail the step again, so its question is open again.
            (None, Some(mark))
                if mark.answered
                    && !self.has_given(checkpoint)
                    && log.cause.is_none()
                    && checkpoint.held.is_none()
                    && !self.is_stalled(checkpoint) =>
            {
                visit = checkpoint.visit;
                let answer = log.undo_answer()?;
                let mut shown = checkpoint.shown.clone().unwrap_or_default();
                shown.identity = answer.identity;
                wait(OpenWait::new(answer.awaited), None, Some(shown))
            }
            (None, mark) => {
                let mark = mark?;
                stored = Some((checkpoint.visit, MidStep::Logged(log.outcomes.len())));
                Goal::Mark(Mark { posts: if is_retry { mark.posts } else { 0 }, ..mark })
            }
        };
        let tries = checkpoint.waits.map_or(0, |waits| waits.tries);
        let replay = Some(Replay { sends: checkpoint.sends, tries });
        let outcome = HandoverOutcome::Continued;
        Some((Resumed { visit, replay, given: Vec::new(), stored, outcome }, goal))
    }

    /// Where in its step it goes on, and what it is given.
    fn how(&self, checkpoint: &Checkpoint, ctx: &Ctx) -> Resumed {
        // Entering the step again makes the visit one higher.
        let (this, another) = (checkpoint.visit.saturating_sub(1), checkpoint.visit);
        let here = Given::Message(ctx.heard());
        let answered = |visit, sends, tries, given, stored| Resumed {
            visit,
            replay: Some(Replay { sends, tries }),
            given,
            stored,
            outcome: HandoverOutcome::Continued,
        };
        let restarted = |visit, stored| Resumed {
            visit,
            replay: None,
            given: Vec::new(),
            stored,
            outcome: HandoverOutcome::Restarted,
        };
        match (&checkpoint.answer, checkpoint.waits) {
            _ if checkpoint.log.as_ref().is_some_and(|log| log.overflowed) => {
                restarted(another, None)
            }
            // It waited at its first question: up to there the step runs silently. From there on
            // it is a visit of its own: this replica or another may have gone on from here before,
            // with another message or without one, and what was said then may be known already.
            (_, Some(waits)) if waits.question == 0 => {
                answered(another, checkpoint.sends, waits.tries, vec![here], None)
            }
            // At a later one: it runs again, a visit of its own, so that what it asks again is not
            // taken for what was asked.
            (_, Some(_)) => restarted(another, None),
            // It was cut with its first question answered: by this very message, which the journal
            // kept; by one that the checkpoint kept, and this message is for the next question; or
            // by one that is gone, and then this message is the answer, to which nothing was said.
            (Some(kept), None) => {
                let stored = Some((checkpoint.visit, MidStep::Answered));
                let (sends, tries) = (kept.sends, kept.tries);
                match &kept.message {
                    _ if kept.again => restarted(another, None),
                    _ if self.is_its(checkpoint) => {
                        answered(this, sends, tries, vec![here], stored)
                    }
                    Some(message) if checkpoint.ticket.is_none() => {
                        let kept = Given::Message(message.clone().into());
                        // The next question has not been shown, so a tap cannot be for it.
                        let next = ctx.message().choice().is_none().then_some(here);
                        answered(
                            this,
                            sends,
                            tries,
                            [kept].into_iter().chain(next).collect(),
                            stored,
                        )
                    }
                    _ => answered(another, sends, tries, vec![here], None),
                }
            }
            // It was entered and had not asked.
            (None, None) => restarted(this, Some((checkpoint.visit, MidStep::Entered))),
        }
    }

    /// Whether the checkpoint was written while this very message was at work.
    pub(crate) fn is_its(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.ticket.is_some() && checkpoint.ticket == self.scope.journaled()
    }

    /// Like `is_its`, but also returns `true` if the message has been a dead letter since.
    pub(super) fn was_written_for_this(&self, checkpoint: &Checkpoint) -> bool {
        self.is_its(checkpoint)
            || (checkpoint.ticket.is_some() && checkpoint.ticket == self.scope.retried)
    }

    pub(super) fn handover(&self, name: &str, outcome: HandoverOutcome) {
        let (key, name) = (self.chat(), name.to_owned());
        self.runtime.events.emit(Event::Handover { key, name, outcome });
    }

    /// A conversation cannot continue.
    async fn fall_back(&self, lost: Interrupted, version: u32, why: String, ctx: &mut Ctx) -> End {
        let reason = lost.reason;
        if reason != Interruption::NotForwarded {
            let (chat, flow) = (self.chat(), lost.name.clone());
            let error = RuntimeError::Checkpoint { chat, flow, why };
            self.scope.report(error);
        }
        match self.runtime.handover.fallback.clone() {
            Fallback::Drop => {}
            Fallback::Notify => return self.notify(lost, ctx).await,
            Fallback::Restart => match self.restarted(&lost, version) {
                Some(live) => {
                    self.handover(&lost.name, HandoverOutcome::Reentered(reason));
                    return self.converse(live, Vec::new(), true, ctx.is_changed()).await;
                }
                None => {
                    tracing::warn!(chat = %self.scope.shown(), name = %lost.name, "cannot restart the conversation; dropping it")
                }
            },
            Fallback::Function(function) => match self.decided(&function, &lost, ctx).await {
                Ok(None) => {}
                Ok(Some(end)) => {
                    self.handover(&lost.name, HandoverOutcome::Handled(reason));
                    return end;
                }
                Err(end) => return end,
            },
        }
        self.handover(&lost.name, HandoverOutcome::Dropped(reason));
        End::Unanswered
    }

    pub(crate) async fn notify(&self, lost: Interrupted, ctx: &Ctx) -> End {
        let notice = self.runtime.handover.notice(ctx.lang());
        match self.scope.notify("interrupted", notice.into()).await {
            Ok(()) => {
                self.handover(&lost.name, HandoverOutcome::Notified(lost.reason));
                End::Over
            }
            Err(error) => End::Failed(error),
        }
    }

    /// The conversation from its beginning; `None` where that is not known any more.
    fn restarted(&self, lost: &Interrupted, version: u32) -> Option<Box<Live>> {
        let flow = self.runtime.flows.get(lost.name.as_str())?;
        let initial = lost.initial.clone()?;
        let from = StartPoint::Start { state: initial.clone(), same: version == flow.plan.version };
        let fresh = Fresh::new(self.scope.origin(), 0);
        self.live(flow, fresh, None, from, Some(initial)).ok()
    }

    /// Asks the bot's own function; `Some` = it consumed the message.
    async fn decided(
        &self,
        function: &Migration,
        lost: &Interrupted,
        ctx: &mut Ctx,
    ) -> Result<Option<End>, End> {
        let consumed =
            self.call(&"fallback", Span::none(), function.call(lost.clone(), ctx)).await?;
        Ok(match ctx.take_entering() {
            Some(entering) => Some(self.enter(entering, ctx).await),
            None => consumed.then_some(End::Over),
        })
    }
}
