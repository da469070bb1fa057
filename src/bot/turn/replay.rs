//! Replays a step's log up to its wait (guarantee DA1), and decides what happens to a step that has diverged: it
//! is rewound (DA2) unless that would leave a started call or a signal behind (CH2).

use super::state::{End, Exit, Fresh, Mismatch, OpenConversation, TurnRun, cause};
use super::{give_on, late, leftovers, stored};
use crate::bot::answers::ConversationNotices;
use crate::bot::calls::matching;
use crate::bot::calls::tally::Halt;
use crate::bot::chat_state::StagedState;
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::code::StartPoint;
use crate::bot::conversation::core::{Core, Replay};
use crate::bot::conversation::identity::{CHANGES_MAX, Changed};
use crate::bot::conversation::log::{Awaited, Log, Mark, OpenWait, Outcome};
use crate::bot::conversation::recorder::Goal;
use crate::bot::error::RuntimeError;
use crate::bot::events::{Event, HandoverOutcome};
use crate::bot::services::live_chats::Live;

const REMEDY: &str = "restore the previous code and data, or, if only a question's wording has \
                      changed, pass its old text as `formerly`";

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
            found if found.is_busy() || found.is_held() => return End::Stopped(found.into_live()),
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
    async fn end_if_unstable(&self, flow: &str, core: &Core) -> Option<End> {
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
        let why = format!(
            "question {number} differed from the one that the user saw {times} times in a row, so \
             the conversation has ended; give the question an `id` (and `about`, if its numbers \
             vary), or compute its text with `once`"
        );
        Some(self.abort(self.step_error(flow, stand.step, why.into())).await)
    }

    /// Returns the notice for a conversation that is ended by force. A user who may have paid must not start again.
    pub(super) fn end_notice(&self, stored: Option<&Checkpoint>, lang: Option<&str>) -> String {
        // The records of earlier steps are gone, and a user can pay before the signal arrives.
        let may_have_paid = |stored: &Checkpoint| {
            self.is_bound(stored)
                || stored.mark().entry > 1
                || stored.wait().is_some_and(|wait| !wait.signals().is_empty())
        };
        match stored.is_some_and(may_have_paid) {
            true => ConversationNotices::ended(lang).to_owned(),
            false => self.runtime.handover.notice(lang),
        }
    }

    /// Ends a conversation that can never continue, and notifies the user.
    pub(super) async fn abort(&self, error: RuntimeError) -> End {
        let answer = self.scope.waits.lock().answer.clone();
        answer.inspect(|answer| {
            self.scope.keep_message(answer, "the conversation could not continue")
        });
        if let Err(end) =
            leftovers::abandon(&self.scope, &format!("the conversation failed: {}", cause(&error)))
                .await
        {
            return end;
        }
        let stored = match stored::reload(&self.scope).await {
            Ok(stored) => stored,
            Err(end) => return end,
        };
        let notice =
            || self.end_notice(stored.as_ref(), self.scope.message().lang.as_deref()).into();
        let content = self.runtime.failure_message().unwrap_or_else(notice);
        self.scope.notify("failed", content).await.unwrap_or_else(|error| self.scope.report(error));
        End::FailedForGood(error)
    }

    /// Drops the uncommitted replies with these ids, and the staged state, because a later turn runs their code again.
    pub(super) fn drop_step_effects(&self, is_own: impl Fn(&str) -> bool, has_state: bool) {
        let mut effects = self.scope.effects.lock();
        effects.replies.retain(|reply| !is_own(&reply.id));
        if has_state {
            effects.state = StagedState::default();
        }
    }
}

/// Returns the run that follows one that was halted or has diverged, or ends the turn.
pub(super) async fn rerun(run: &TurnRun, live: Box<Live>) -> Exit<Box<Live>> {
    let (core, flow) = (live.core.clone(), live.flow.plan.name);
    let mismatch = match core.calls.halt() {
        Some(Halt::Outdated) => {
            let (log, _) = core.take_matched();
            let (visit, mark) = (core.step().1.saturating_sub(1), log.mark.unwrap_or_default());
            let mut next = restarted(run, &live, log, visit, mark)?;
            next.core.has_come_at(core.came_at());
            next.stored = live.stored;
            return Ok(next);
        }
        Some(Halt::Mismatch(why)) => Mismatch::Binding(why),
        Some(Halt::Unrecorded(call)) => Mismatch::Unrecorded(call),
        None => {
            let goal = core.replay_goal();
            let (log, dropped) = core.take_matched();
            let difference = difference(
                &log,
                dropped
                    .first()
                    .map(|next| &next.awaited)
                    .or(goal.as_ref().map(|open| &open.awaited)),
            );
            let bond = bond(run, &core, &log, &dropped, goal).filter(|_| core.is_logged());
            let bond = bond.map(|bond| format!("{difference}, but {bond}; {REMEDY}"));
            let forbids_rewind = run.scope.waits.lock().forbids_rewind;
            match changed_error(run, &core).or(bond) {
                Some(why) => Mismatch::Binding(why),
                None if forbids_rewind => Mismatch::Rewindable(difference),
                None => {
                    give_on::offer(run).await?;
                    run.end_if_unstable(flow, &core).await.map_or(Ok(()), Err)?;
                    late::outdate_queue(run).await?;
                    report_dropped(run, flow, &core, &dropped);
                    // A new visit has new reply ids, so the outbox does not ignore a question that is asked again.
                    return Ok(restarted(run, &live, log, core.step().1, Mark::default())?);
                }
            }
        }
    };
    if !core.is_replaying() {
        run.scope.store_failures(&core).await;
        let own = format!("/{}/{}.", core.id, core.step().0);
        run.drop_step_effects(|id| id.contains(&own), true);
    }
    Err(End::Mismatch(mismatch))
}

/// Describes the stored wait that the code has not repeated.
fn difference(matched: &Log, expected: Option<&Awaited>) -> String {
    let number = matched.outcomes.iter().filter(|one| one.awaited.is_question()).count() + 1;
    match expected {
        Some(Awaited::Signal(name)) => format!("the wait for signal {name:?} has changed"),
        Some(Awaited::Sleep) => "a sleep has changed".to_owned(),
        Some(Awaited::Question(_)) | None => {
            format!("question {number} differs from the one that the user saw")
        }
    }
}

/// Describes the call or signal that depends on the part of the history that the code has left.
fn bond(
    run: &TurnRun,
    core: &Core,
    log: &Log,
    dropped: &[Outcome],
    goal: Option<OpenWait>,
) -> Option<String> {
    let (records, position) =
        (run.scope.calls.records_of(&core.calls.owner(&core.id, core.step().0)), core.position());
    if let Some(record) = core.calls.with_tally(|tally| matching::beyond(&records, tally, position))
    {
        let kind = if record.is_update() { "the update of" } else { "call" };
        return Some(format!("{kind} {:?} has started", record.name));
    }
    match (dropped.iter().filter_map(Outcome::signal).chain(&log.signals).next(), goal) {
        (Some(signal), _) => Some(format!("signal {:?} has arrived", signal.name)),
        (None, goal) => Some(format!("signal {:?} is expected", goal?.signals().first()?)),
    }
}

/// Returns the explanation if a replay has gone wrong right after it returned a call's error as another type.
pub(super) fn changed_error(run: &TurnRun, core: &Core) -> Option<String> {
    let (name, after) = core.calls.tally()?.lock().inexact.clone()?;
    let records = run.scope.calls.records_of(&core.calls.owner(&core.id, core.step().0));
    let has_skipped =
        core.calls.with_tally(|tally| matching::overtaken(&records, tally, after)).is_some();
    ((core.is_replaying() || has_skipped) && after == core.position()).then(|| {
        format!(
            "the code took another path after the replayed error of call {name:?}, whose type \
             cannot be rebuilt; declare that type, and also catch `OperationError` (in Rust, \
             `CallError::FailedBefore`) for the open conversations"
        )
    })
}

fn report_dropped(run: &TurnRun, flow: &str, core: &Core, dropped: &[Outcome]) {
    run.handover(flow, HandoverOutcome::Restarted);
    let count = dropped.iter().filter(|outcome| outcome.is_answer()).count();
    if count > 0 {
        let (key, flow, step) = (run.chat(), flow.to_owned(), core.step().0.to_owned());
        run.runtime.events.emit(Event::AnswersDropped { key, flow, step, count });
    }
    // The next run can commit before the turn ends, so the answer to the open question is stored now too.
    let open = {
        let found = run.scope.waits.lock();
        found.held_answer.clone().or_else(|| found.answer.as_deref().cloned())
    };
    for answer in dropped.iter().filter_map(Outcome::message).chain(&open) {
        run.scope.keep_message(answer, "the questions of these answers have changed");
    }
}

/// Starts the step again. It replays `log` silently, and continues from `mark` in the visit that follows `visit`.
fn restarted(
    run: &TurnRun,
    live: &Live,
    log: Log,
    visit: u32,
    mark: Mark,
) -> Result<Box<Live>, RuntimeError> {
    let stand = live.core.stand();
    let failed = |why: String| run.step_error(live.flow.plan.name, stand.step, why.into());
    let goal = (!log.outcomes.is_empty()).then_some(Goal::Mark(mark));
    let replay = goal.as_ref().map(|_| Replay { sends: 0, tries: 0 });
    let fresh = Fresh { trail: live.core.trail(), log, goal, ..Fresh::new(&live.core.id, visit) };
    let state = stand.state.clone().map_err(failed)?;
    let from = StartPoint::Checkpoint { step: stand.step.to_owned(), state, same: true };
    let next = run.live(&live.flow, fresh, replay, from, live.initial.clone());
    let mut next = next.map_err(|why| failed(format!("failed to restart the step: {why:?}")))?;
    next.row = live.row;
    next.core.set_changed(stand.changed);
    next.core.set_opened(stand.opened);
    next.core.calls.set(live.core.calls.mark(), true);
    Ok(next)
}
