//! Conversations under a turn: fed, cancelled, switched, timed out.

use std::sync::Arc;

use serde_json::Value;

use tracing::Instrument;

use super::early_commit::Progress;
use super::run_step::{Driven, drive};
use super::state::{End, Exit, Fresh, Mismatch, OpenConversation, TurnRun, cause};
use super::{cleanup, replay};
use crate::bot::calls::handled;
use crate::bot::command::is_typed;
use crate::bot::context::Ctx;
use crate::bot::conversation::code::{BeginError, Ended, StartPoint};
use crate::bot::conversation::core::{Core, Given, Replay};
use crate::bot::conversation::flow::{AnyFlow, FlowOptions};
use crate::bot::conversation::flow_id::Entering;
use crate::bot::conversation::lent_turn::LentTurn;
use crate::bot::conversation::log::{Closure, Log};
use crate::bot::conversation::recorder::Recorder;
use crate::bot::conversation::timeouts::Due;
use crate::bot::error::{
    BoxError, ConvoError, EnterError, RuntimeError, ServiceFailure, step_place,
};
use crate::bot::events::Event;
use crate::bot::services::live_chats::Live;
use crate::content::Content;
use crate::types::Message;

/// A conversation under way, and the record of how far it is stored.
struct Run {
    live: Box<Live>,
    progress: Arc<Progress>,
}

impl TurnRun {
    /// A conversation at a step, not run yet.
    pub(crate) fn live(
        &self,
        flow: &AnyFlow,
        fresh: Fresh,
        replay: Option<Replay>,
        from: StartPoint,
        initial: Option<Value>,
    ) -> Result<Box<Live>, BeginError> {
        let trail = fresh.trail.remembering(!flow.plan.back.is_empty());
        let records = flow.plan.persistent && self.runtime.mode.is_journaled();
        let recorder = Recorder::new(records, fresh.log, fresh.goal);
        let core = Core::new(fresh.id, fresh.visit, replay, trail, recorder);
        core.log_if(|| self.runtime.has_durable_steps());
        let running = flow.begin(core.clone(), from)?;
        self.begin_calls(&core);
        let flow = flow.clone();
        Ok(Box::new(Live { flow, core, running, row: None, initial, stored: None, sleeper: None }))
    }

    /// Begins the conversation a handler asked for.
    pub(crate) async fn enter(&self, entering: Entering, ctx: &Ctx) -> End {
        let fresh = Fresh::new(self.scope.origin(), 0);
        match self.begin(entering, fresh) {
            Ok(live) => self.converse(live, Vec::new(), true, ctx.is_changed()).await,
            Err(source) => End::Failed(RuntimeError::Enter { chat: self.chat(), source }),
        }
    }

    /// A conversation at its beginning.
    pub(crate) fn begin(&self, entering: Entering, fresh: Fresh) -> Result<Box<Live>, EnterError> {
        let name = entering.flow.to_owned();
        let Some(flow) = self.runtime.flows.get(entering.flow) else {
            return Err(EnterError::UnknownFlow { flow: name });
        };
        let keeps = self.runtime.keeps_initial();
        let initial = keeps.then(|| flow.encode(&*entering.state)).flatten();
        let from = StartPoint::Entry(entering.state);
        self.live(flow, fresh, None, from, initial).map_err(|error| match error {
            BeginError::Undecodable(why) => EnterError::State { flow: name, why },
            _ => EnterError::OtherState { flow: name },
        })
    }

    /// Gives the message to the conversation that waits in memory.
    pub(crate) async fn answered(&self, live: Box<Live>, ctx: &Ctx) -> End {
        let again = live.row.is_some_and(|row| !row.stub);
        if live.flow.plan.goes_back(ctx.text())
            && let Some(before) = self.gone_back(&live)
        {
            return self.converse(before, Vec::new(), again, ctx.is_changed()).await;
        }
        let given = vec![Given::Message(ctx.heard())];
        self.converse(live, given, again, ctx.is_changed()).await
    }

    /// The conversation at the step before, as that was entered.
    fn gone_back(&self, live: &Live) -> Option<Box<Live>> {
        let (to, trail) = live.core.back()?;
        let (signals, received) = (live.core.with_signals(|all| all.clone()), live.core.received());
        let log = Log { signals, received, ..Log::default() };
        let fresh = Fresh { trail, log, ..Fresh::new(&live.core.id, live.core.step().1) };
        let from = StartPoint::Checkpoint { step: to.step, state: to.state, same: true };
        let mut before = self.live(&live.flow, fresh, None, from, live.initial.clone()).ok()?;
        before.row = live.row;
        before.core.calls.set(live.core.calls.mark().next(), false);
        Some(before)
    }

    /// Returns `true` if the message is one of the flow's cancel words, and sends the reply to that word.
    pub(super) async fn is_canceled(&self, flow: &FlowOptions, id: &str, ctx: &Ctx) -> Exit<bool> {
        let Some((_, reply)) = flow.cancel.iter().find(|(word, _)| is_typed(word, ctx.text()))
        else {
            return Ok(false);
        };
        let id = format!("{}/{id}/cancel", self.scope.chat());
        // Who hears that it is over is not asked on.
        self.scope.hold();
        Box::pin(self.scope.send_own(id, reply.as_str().into())).await?;
        Ok(true)
    }

    /// Reports and stores a message whose question is no longer open.
    pub(super) fn leave_unanswered(&self, flow: &str, message: &Message) {
        self.report_unhandled(flow);
        self.scope.keep_unanswered(message);
    }

    /// Lets a conversation's own code see why it ends; it can say nothing any more.
    pub(super) async fn let_go(&self, mut live: Box<Live>, why: ConvoError) {
        live.core.interrupt(why);
        let early = self.scope.clone();
        let run = drive(&self.runtime, &self.scope, live.running.as_mut(), || false, early);
        if let Driven::Panicked(what) = run.await {
            let place = format!("step {} of flow {}", live.core.step().0, live.flow.plan.name);
            if let End::Failed(error) = self.panicked(place, what) {
                self.scope.report(error);
            }
        }
    }

    /// Runs a conversation until it waits or ends; `again` = what fails can be tried again.
    pub(crate) async fn converse(
        &self,
        live: Box<Live>,
        mut given: Vec<Given>,
        again: bool,
        hooked: bool,
    ) -> End {
        let mut run = self.start(live, hooked);
        loop {
            let (driven, left) = self.drive(&mut run, given).await;
            match driven {
                Driven::Done(Ended::Switch) => match self.switched(&run.live) {
                    Ok(next) => (run, given) = (self.start(next, hooked), left),
                    Err(error) => return step_failed(again, error),
                },
                Driven::Waits
                    if run.live.core.has_diverged() || run.live.core.calls.halt().is_some() =>
                {
                    let next = match Box::pin(replay::rerun(self, run.live)).await {
                        Ok(next) => next,
                        Err(end) => return end,
                    };
                    if let Some(Given::Message(message)) = left.first() {
                        self.leave_unanswered(next.flow.plan.name, message);
                    }
                    (run, given) = (self.start(next, hooked), Vec::new());
                }
                Driven::Done(Ended::End) if left.iter().any(|g| matches!(g, Given::Message(_))) => {
                    return End::Unanswered;
                }
                driven => {
                    let progress = run.progress.clone();
                    let end = match self.ended(run, driven, again) {
                        End::Failed(error)
                            if error.service_failure().is_none() && progress.core.is_logged() =>
                        {
                            Box::pin(self.persistent_step_failed(&progress.core, error)).await
                        }
                        end => end,
                    };
                    if matches!(end, End::Failed(_)) {
                        progress.failed().await;
                    }
                    return end;
                }
            }
        }
    }

    /// Ends the turn without a retry if every attempt would fail in the same way.
    async fn persistent_step_failed(&self, core: &Core, error: RuntimeError) -> End {
        if let Some(why) = replay::changed_error(self, core) {
            return End::Mismatch(Mismatch::Binding(why));
        }
        let Some(tally) = core.calls.tally().filter(|_| !core.is_replaying()) else {
            return End::Failed(error);
        };
        let is_final = {
            let tally = tally.lock();
            tally.is_full || tally.is_unordered
        };
        let withdrawn =
            handled::withdraw(&*self.scope, &tally, core.position(), &cause(&error)).await;
        let may_retry = withdrawn.unwrap_or_else(|error| {
            tracing::warn!(chat = %self.scope.shown(), %error, "failed to withdraw a call's failure");
            true
        });
        if may_retry && !is_final { End::Failed(error) } else { self.abort(error).await }
    }

    fn start(&self, live: Box<Live>, hooked: bool) -> Run {
        self.start_calls(&live.core);
        self.hold_for(&live.flow, &live.core);
        let FlowOptions { timeout, step_timeout, .. } = *live.flow.options(&live.core);
        live.core.set_timeout(timeout.or(self.runtime.conversation_timeout));
        self.scope.set_step_timeout(step_timeout);
        self.scope.stops().set_words(&self.runtime.routes.stop_words(), self.requires_mention());
        let progress = Progress::new(self, &live, hooked);
        Run { live, progress: Arc::new(progress) }
    }

    /// What a conversation says goes out after the write that holds how far it is.
    pub(crate) fn hold_for(&self, flow: &AnyFlow, core: &Core) {
        if self.runtime.keeping(flow, core).is_checkpointed() {
            self.scope.hold();
        }
    }

    async fn drive(&self, run: &mut Run, given: Vec<Given>) -> (Driven<Ended>, Vec<Given>) {
        let core = run.live.core.clone();
        core.lend(self.scope.clone(), given);
        // A signal needs a stored conversation, and the step's first call can already cause one.
        let expects_signals =
            run.live.row.is_none() && !run.live.flow.plan.signals.is_empty() && core.is_logged();
        // With durability the message that enters a flow is its first checkpoint: it comes again.
        if (self.scope.journaled().is_none() || expects_signals)
            && core.midway().is_some()
            && let Err(reason) = run.progress.enter().await
        {
            return (Driven::Aborted(reason), core.take_back());
        }
        let waits = || core.waits();
        let early = run.progress.clone();
        let span = crate::trace::step(run.live.flow.plan.name, || core.step().0);
        let running = run.live.running.as_mut();
        let driven =
            drive(&self.runtime, &self.scope, running, waits, early).instrument(span.clone()).await;
        driven.mark(&span, |ended| matches!(ended, Ended::Failed(_) | Ended::Endless));
        drop(span);
        let left = core.take_back();
        // A recorded call may have waited for the upgrade, and its record lasts only if the step can be replayed.
        core.log_if(|| self.runtime.has_durable_steps());
        run.live.stored = *run.progress.stored.lock();
        (driven, left)
    }

    /// The conversation a step went on to.
    fn switched(&self, live: &Live) -> Result<Box<Live>, RuntimeError> {
        // The way of a switch is made together with where it leads.
        let Some(Entering { flow, state }) = live.core.take_switch() else {
            let (flow, step) = (live.flow.plan.name, live.core.step().0);
            return Err(self.step_error(
                flow,
                step,
                "the step switched flows without a target flow".into(),
            ));
        };
        // Two conversations begun by one message have one name: their visits tell them apart.
        let fresh = Fresh::new(self.scope.origin(), live.core.step().1);
        let next = self.begin(Entering { flow, state }, fresh);
        let mark = live.core.calls.mark().leaving(&live.core.id).next();
        next.inspect(|next| next.core.has_come_at(live.core.came_at()))
            .inspect(|next| next.core.calls.set(mark, false))
            .map_err(|source| RuntimeError::Enter { chat: self.chat(), source })
    }

    pub(super) fn step_error(&self, flow: &str, step: &str, source: BoxError) -> RuntimeError {
        let (flow, step) = (flow.to_owned(), step.to_owned());
        let (chat, attempt, source) = (self.chat(), self.scope.attempt(), source.into());
        RuntimeError::Step { chat, flow, step, attempt, source }
    }

    fn ended(&self, run: Run, driven: Driven<Ended>, again: bool) -> End {
        let Run { live, .. } = run;
        let core = live.core.clone();
        let name = core.name(live.flow.plan.name);
        let (flow, step) = (name.as_str(), core.step().0);
        match driven {
            Driven::Waits => End::Waits(live),
            Driven::Aborted(reason) => {
                self.scope.report_timeout(reason, step_place(flow, step));
                core.interrupt(ConvoError::LeaseLost { chat: self.chat(), reason });
                End::Lost(reason)
            }
            Driven::Done(Ended::End | Ended::Switch) => {
                // Cleanup code cannot start another flow.
                if let Some(Entering { flow, .. }) =
                    core.take_switch().filter(|_| core.closure().is_some())
                {
                    self.runtime
                        .events
                        .emit(Event::NotEntered { key: self.chat(), flow: flow.to_owned() });
                }
                End::Over
            }
            Driven::Done(Ended::Failed(source)) => match core.interrupted() {
                Some(ConvoError::LeaseLost { reason, .. }) => End::Lost(reason),
                _ if core.closure().is_some()
                    && matches!(
                        source.downcast_ref(),
                        Some(ConvoError::Cancelled | ConvoError::TimedOut)
                    ) =>
                {
                    End::Over
                }
                _ if core.gave_up() && ServiceFailure::of(&*source).is_none() => {
                    tracing::info!(chat = %self.scope.shown(), %source, "conversation ended after too many invalid answers");
                    End::Over
                }
                _ => step_failed(again, self.step_error(flow, step, source)),
            },
            Driven::Done(Ended::Endless) => {
                let max = super::scope::STEPS_MAX;
                let why = format!(
                    "the flow ran {max} steps in one turn without asking a question; check for \
                     an infinite loop"
                );
                step_failed(again, self.step_error(flow, step, why.into()))
            }
            Driven::Panicked(what) => {
                let place = step_place(flow, step);
                match self.panicked(place, what) {
                    End::Failed(error) => step_failed(again, error),
                    end => end,
                }
            }
        }
    }

    /// Takes the action of a timer in a conversation that is in memory.
    pub(super) async fn act_on(&self, due: Due, live: Box<Live>) -> End {
        self.hold_for(&live.flow, &live.core);
        match due {
            Due::Nothing => End::Waits(live),
            Due::Idle(text) => {
                self.say_for(live.flow.plan.name, live.core.clone(), text).await;
                End::Waits(live)
            }
            Due::IdleEnd(text) => self.timed_out(live, Some(text)).await,
            Due::Over => {
                let text = live.flow.options(&live.core).timeout_text.clone();
                self.timed_out(live, text).await
            }
            Due::Resume => {
                let again = live.row.is_some_and(|row| !row.stub);
                self.converse(live, vec![Given::Nothing], again, false).await
            }
        }
    }

    /// Says something that the conversation arranged to have said. Where that cannot be, it is
    /// reported, and changes nothing about the rest.
    pub(crate) async fn say_for(
        &self,
        flow: &'static str,
        core: Arc<Core>,
        content: impl Into<Content>,
    ) {
        if let Err(source) = core.say_in(&*self.scope, content.into()).await {
            let error = self.step_error(&core.name(flow), core.step().0, source.into());
            self.scope.report(error);
        }
    }

    async fn timed_out(&self, live: Box<Live>, text: Option<String>) -> End {
        if let Some(text) = text {
            self.say_for(live.flow.plan.name, live.core.clone(), text).await;
        }
        let (Ok(end) | Err(end)) =
            cleanup::close(self, OpenConversation::Memory(live), Closure::TimedOut).await;
        end
    }
}

/// A failed step is tried again: from its checkpoint, or by the handler that began it. One that
/// lived in memory only is gone, and its message would meet nothing that failed.
fn step_failed(again: bool, error: RuntimeError) -> End {
    if again { End::Failed(error) } else { End::FailedForGood(error) }
}
