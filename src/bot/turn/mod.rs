//! A turn, from the message to its one commit. Read this first.
//!
//! The order: what is in memory and in the store; the hooks; then the conversation that waits, or
//! the route; then the one commit that ends the turn ([`TurnRun::finish`]).
//!
//! Problem: a message's effect is several things (a checkpoint, replies, the message's own record,
//! the turn), and a process may die between any two of them.
//! Idea: gather them all and make one commit, accepted only while this turn is held.
//! Invariants:
//! 1. Nothing of a turn is written after it was lost: every write is fenced, and a step is cut by
//!    dropping it, with what it could say (guarantee C10).
//! 2. A chat's conversation is resumed in memory only where the stored checkpoint is the very one this
//!    memory left; or, where none is stored, where this incarnation held the turn before (guarantee C2).
//! 3. A message that had no effect is not acknowledged: it returns to its place and is tried again,
//!    until it becomes a dead letter (guarantee C9).
//!
//! Each message allocates and copies this future, so the branches that few messages take are boxed.
//!
//! | file | job |
//! |---|---|
//! | `scope` | the message, the right to act, and what was said so far |
//! | `state` | what a turn works with, and the ways it can end |
//! | `resume` | continues a conversation that another replica, or an earlier life, has stored |
//! | `give_on` | gives the message to a replica that knows the conversation |
//! | `aside` | what is handled inside of a conversation without being its answer |
//! | `people` | who may talk, who talks to a person, what is remembered |
//! | `addressing` | ignores group messages that are not meant for the bot |
//! | `taps` | gives a tap to its question, to a route, or to nobody |
//! | `fragments` | counts an album or a split text once |
//! | `gather` | gathers several messages into one run of a handler |
//! | `stop` | finds and consumes the stops that wait behind a turn |
//! | `recent` | stores what `taps` and `fragments` need to know about earlier messages |
//! | `handoff` | pauses a conversation for a human handoff, and resumes it |
//! | `replay` | replays a step's log up to its wait, and rewinds a step that has diverged |
//! | `wake` | handles a deadline or a signal |
//! | `meanwhile` | handles a user's message during a sleep or a wait for a signal |
//! | `converse` | feeds, cancels and switches conversations |
//! | `failures` | reports a failed reply, and interrupts the question that it contained |
//! | `run_step` | runs the author's code until it ends, waits or runs out of time |
//! | `early_commit` | commits inside a long step |
//! | `calls` | connects recorded calls to the turn |
//! | `stream` | streamed answers |
//! | `commit` | the one commit at the end |
//! | `measure` | reports the turn to the metrics |
//! | `failure_notice` | notifies a user whose message was abandoned |
//! | `forward` | forwards the messages that a stopping replica will not start |
//! | `convo_context` | gives a step the handle, history, message and attempt of its turn |
//! | `runtime` | the routes, hooks and flows that a turn runs |
//! | `turn_loop` | takes granted turns and has them worked on |
//! | `interrupted` | messages whose process ended are handled apart |
//! | `postpone` | retries a message without using an attempt, after a service has failed |
//! | `outages` | paces the messages that wait for a service |
//! | `timers` | ends waits that take too long |
//! | `step_timer` | stops steps that block their thread |

mod addressing;
pub(crate) mod aside;
mod calls;
pub(crate) mod commit;
pub(crate) mod converse;
mod convo_context;
pub(crate) mod early_commit;
pub(crate) mod failure_notice;
mod failures;
pub(crate) mod forward;
mod fragments;
mod gather;
pub(crate) mod give_on;
pub(crate) mod handoff;
pub(crate) mod interrupted;
mod meanwhile;
mod measure;
pub(crate) mod outages;
pub(crate) mod people;
pub(crate) mod postpone;
mod recent;
mod replay;
pub(crate) mod resume;
pub(crate) mod run_step;
pub(crate) mod runtime;
pub(crate) mod scope;
pub(crate) mod state;
pub(crate) mod step_timer;
mod stop;
pub(crate) mod stream;
mod taps;
pub(crate) mod timers;
pub(crate) mod turn_loop;
mod wake;

use futures_util::future::join;

use super::calls::ledger;
use super::context::Ctx;
use super::conversation::checkpoint;
use super::conversation::checkpoint::Checkpoint;
use super::conversation::code::BeginError;
use super::conversation::flow_id::Entering;
use super::delivery::failures::KIND_FAILURE;
use super::delivery::record;
use super::error::{EnterError, RuntimeError};
use super::hooks::Pass;
use super::services::live_chats::{Held, Live};
use crate::content::taps::ShownBy;
use crate::store::{Consistency, KIND_DEADLINE};
use crate::types::{KIND_STOP, Message};
use gather::Next;
use run_step::{Driven, drive};
use scope::{Cause, Stored};
use state::{End, Fresh, OpenConversation, TurnRun};
use taps::find_route;

impl TurnRun {
    pub(crate) async fn run(&self, held: &mut Held) {
        if let Err(error) = self.read_overrides() {
            return Box::pin(self.finish(End::Failed(error), held)).await;
        }
        if let Cause::Timer(wait) = self.scope.cause() {
            return Box::pin(self.timer(held, wait)).await;
        }
        if self.scope.message().kind == record::KIND_POST {
            return Box::pin(self.post(held)).await;
        }
        if self.scope.message().kind == record::KIND_ENTER {
            return Box::pin(self.entered_from_outside(held)).await;
        }
        if self.scope.message().kind == record::KIND_FORGET {
            return Box::pin(self.forget(held)).await;
        }
        if self.scope.message().kind == record::KIND_HANDOFF {
            return Box::pin(self.handoff_changed(held)).await;
        }
        if self.scope.message().kind == KIND_DEADLINE {
            return Box::pin(self.deadline(held)).await;
        }
        if self.scope.message().kind == record::KIND_SIGNAL {
            return Box::pin(self.signal(held)).await;
        }
        if self.scope.message().kind == KIND_FAILURE {
            return Box::pin(self.reply_failed(held)).await;
        }
        if self.scope.message().kind == KIND_STOP {
            return Box::pin(self.idle_stop(held)).await;
        }
        let mut found = match self.look(held).await {
            Ok(found) => found,
            Err(error) => return self.failed(error).await,
        };
        let mut ctx = Ctx::new(self.scope.clone(), self.runtime.services.clone());
        if self.scope.message().is_in_group() {
            let accepted = Box::pin(self.accept_in_group(found, &mut ctx, held)).await;
            let Some(accepted) = accepted else { return };
            found = accepted;
        }
        let Some(found) = self.for_here(found, &ctx, held).await else { return };
        if let Some(tap) = self.tap() {
            let shown = found.shown();
            Box::pin(self.reveal(tap, shown, &mut ctx)).await;
        }
        let received = ctx.heard();
        let end = match self.hooks(self.hooked(&found), &mut ctx).await {
            Ok(Pass::On) => {
                self.restore_fixed(&mut ctx, &received);
                self.remember_user(&ctx);
                self.take_gathered_again(&found, &ctx);
                self.scope.set_after_hooks(ctx.heard());
                self.hear(found, &mut ctx, held).await
            }
            Ok(Pass::Stop) => End::Stopped(found.into_live()),
            Err(end) => {
                // The conversation has not seen the message, and is there for its next attempt.
                if let (OpenConversation::Memory(live), End::Failed(_)) = (found, &end) {
                    self.put(held, live);
                }
                end
            }
        };
        let end = match end {
            End::Unanswered => self.route(&mut ctx).await,
            end => end,
        };
        self.finish(end, held).await;
    }

    /// Fixes the bot's settings for this turn. Fails if the turn has to wait for them.
    fn read_overrides(&self) -> Result<(), RuntimeError> {
        let kind = self.scope.message().kind.as_str();
        match self.runtime.current_overrides() {
            Ok(Some(current)) => self.scope.set_overrides(current),
            Ok(None) => {}
            Err(_) if self.scope.journaled().is_none() => {}
            // These turns run none of the author's code.
            Err(_) if [record::KIND_POST, record::KIND_FORGET, KIND_STOP].contains(&kind) => {}
            Err(down) => {
                let (route, source) = ("overrides".to_owned(), std::sync::Arc::new(down));
                let (chat, attempt) = (self.chat(), self.attempt);
                return Err(RuntimeError::Handler { chat, route, attempt, source });
            }
        }
        Ok(())
    }

    /// Gives the message to whoever it is for.
    async fn hear(&self, mut found: OpenConversation, ctx: &mut Ctx, held: &mut Held) -> End {
        match self.with_person().await {
            Ok(None) => {}
            Ok(Some(routed)) => return Box::pin(self.to_person(found, routed, ctx, held)).await,
            Err(end) => {
                if let OpenConversation::Memory(live) = found {
                    self.put(held, live);
                }
                return end;
            }
        }
        if let Some(tap) = self.tap().filter(|tap| self.is_stray(tap, &found)) {
            return Box::pin(self.stray_tap(tap, found, ctx, held)).await;
        }
        if let Some(candidate) = self.possible_fragment(&found) {
            match Box::pin(self.is_fragment(candidate, ctx)).await {
                Ok(false) => {}
                Ok(true) => return End::Stopped(found.into_live()),
                Err(error) => return self.failed_beside(found, error, held),
            }
        }
        let mut was_paused = false;
        if self.runtime.people.person {
            match Box::pin(self.end_pause_for(&mut found)).await {
                Ok(paused) => was_paused = paused,
                Err(source) => return self.retry_with(found, held, source),
            }
        }
        let talks = matches!(found, OpenConversation::Memory(_) | OpenConversation::Stored(_));
        // A gathered message that was queued again is older than the open question.
        let is_older = talks && self.is_requeued() && !found.is_busy() && !self.is_retried(&found);
        match find_route(ctx, |message| match is_older {
            true => self.runtime.routes.find(message, false),
            false => talks.then(|| self.runtime.routes.find_anywhere(message))?,
        }) {
            Some(routed) => Box::pin(self.aside(found, routed, ctx, held)).await,
            None if was_paused => Box::pin(self.first_after_handoff(found, ctx)).await,
            None => self.handle(found, ctx).await,
        }
    }

    pub(crate) fn chat(&self) -> String {
        self.scope.chat().to_string()
    }

    /// Looks at memory and store. Where the store cannot be read, what is in memory stays there: the
    /// next turn looks again whether it still is the chat's conversation.
    pub(crate) async fn look(&self, held: &mut Held) -> Result<OpenConversation, RuntimeError> {
        let turn = self.scope.turn();
        let mine = match turn.previous_holder() {
            Some(holder) => holder == turn.incarnation(),
            // Forgotten over other chats. There is nobody else where the bot is one process.
            None => !self.runtime.coordinated,
        };
        let how = match self.runtime.fenced_store {
            true => Consistency::Under(turn),
            false => Consistency::Linearizable,
        };
        let key = checkpoint::row(self.scope.chat());
        // A remote bot waits for one round trip, not two.
        let (row, calls) =
            join(self.runtime.store.read(&key, how), ledger::load(&*self.scope)).await;
        let row = calls.and(row);
        let row = row.map_err(|source| RuntimeError::Store { chat: self.chat(), source })?;
        let stored = row.as_ref().map(|row| row.revision);
        self.scope.set_stored(Stored::Known(stored));
        if !self.is_first_run() || !mine {
            let loaded = self.scope.load_sent().await;
            loaded.map_err(|source| RuntimeError::Store { chat: self.chat(), source })?;
        }
        let fenced = self.runtime.fenced_store;
        if let Some(live) = held.take().filter(|live| live.is_current(stored, mine, fenced)) {
            if live.core.is_logged() {
                let has_deadline = live.deadline_ms().is_some();
                live.core.with_signals(|pending| self.scope.found_waits(has_deadline, pending));
            }
            return Ok(OpenConversation::Memory(live));
        }
        Ok(match row.map(|row| Checkpoint::decode(&row.value)) {
            None => OpenConversation::Nothing,
            Some(Ok(mut checkpoint)) => {
                if let Some(log) = &mut checkpoint.log {
                    log.note_message(&self.scope.message().id);
                }
                // A checkpoint in the middle of a step does not show the deadline of the wait before it.
                let has_deadline = checkpoint.deadline_ms().is_some() || checkpoint.waits.is_none();
                let pending = checkpoint.log.as_ref().map_or(&[][..], |log| &log.signals);
                self.scope.found_waits(has_deadline, pending);
                OpenConversation::Stored(Box::new(checkpoint))
            }
            Some(Err(why)) => OpenConversation::Garbage(why),
        })
    }

    /// What an earlier attempt at this message kept of the hooks' work; `Some(None)` = they ran and
    /// nothing has to be kept.
    fn hooked(&self, found: &OpenConversation) -> Option<Option<Message>> {
        if self.is_requeued() {
            return Some(None);
        }
        let OpenConversation::Stored(checkpoint) = found else { return None };
        Some(checkpoint.hooked(self.scope.journaled()?)?.cloned())
    }

    /// Runs the hooks, unless an earlier attempt at this message did.
    async fn hooks(&self, done: Option<Option<Message>>, ctx: &mut Ctx) -> Result<Pass, End> {
        if let Some(message) = done {
            if let Some(message) = message {
                ctx.set_heard(message);
            }
            return Ok(Pass::On);
        }
        if !self.is_admitted().await? {
            return Ok(Pass::Stop);
        }
        for hook in &self.runtime.hooks {
            let driven = {
                let mut running = hook.call(ctx);
                let early = self.scope.clone();
                drive(&self.runtime, &self.scope, running.as_mut(), || false, early).await
            };
            match self.handled("before_message", driven)? {
                Pass::On => {}
                Pass::Stop => return Ok(Pass::Stop),
            }
        }
        Ok(Pass::On)
    }

    /// What a handler, hook or fallback returned, or how the turn ends without.
    pub(crate) fn handled<T>(
        &self,
        what: &str,
        driven: Driven<super::error::Result<T>>,
    ) -> Result<T, End> {
        match driven {
            Driven::Done(Ok(value)) => Ok(value),
            Driven::Done(Err(source)) => Err(End::Failed(RuntimeError::Handler {
                chat: self.chat(),
                route: what.to_owned(),
                attempt: self.scope.attempt(),
                source: source.into(),
            })),
            Driven::Panicked(panic) => Err(self.panicked(format!("handler {what}"), panic)),
            Driven::Aborted(reason) => {
                self.scope.report_timeout(reason, format!("handler {what}"));
                Err(End::Lost(reason))
            }
            // It has nothing to wait at.
            Driven::Waits => Err(End::Over),
        }
    }

    pub(crate) fn panicked(&self, place: String, what: String) -> End {
        let (chat, attempt) = (self.chat(), self.attempt);
        End::Failed(RuntimeError::Panicked { chat, place, attempt, what })
    }

    pub(crate) async fn handle(&self, found: OpenConversation, ctx: &mut Ctx) -> End {
        if let Some(flow) = self.busy_flow(&found, ctx) {
            return Box::pin(self.meanwhile(found, flow, ctx)).await;
        }
        match found {
            OpenConversation::Nothing => self.route(ctx).await,
            OpenConversation::Memory(live) => self.answered(live, ctx).await,
            OpenConversation::Stored(checkpoint) => Box::pin(self.resume(*checkpoint, ctx)).await,
            OpenConversation::Garbage(why) => Box::pin(self.garbage(why, ctx)).await,
        }
    }

    /// Hands the message to the handler its route leads to.
    pub(crate) async fn route(&self, ctx: &mut Ctx) -> End {
        if self.scope.message().kind.starts_with(record::OWN_KINDS) {
            // A fallback passes on a deadline or signal whose conversation cannot resume.
            return End::Over;
        }
        if let Some(tap) = self.tap().filter(|tap| matches!(tap.shown_by, ShownBy::Question(_))) {
            // Its question is no longer open.
            let notified = Box::pin(self.notify_inactive(&tap, ctx)).await;
            return notified.map_or_else(End::Failed, |()| End::Over);
        }
        let is_addressed = self.is_requeued() || ctx.message().mentions_bot();
        if !is_addressed && !self.is_for_routes(self.scope.message()) {
            // The message was accepted only as an answer, and its conversation is gone.
            return End::Over;
        }
        let is_first = match self.is_first_contact().await {
            Ok(is_first) => is_first,
            Err(error) => return End::Failed(error),
        };
        let Some(routed) = find_route(ctx, |message| self.runtime.routes.find(message, is_first))
        else {
            tracing::debug!(chat = %self.scope.chat(), "no route matches the message");
            return End::Over;
        };
        match self.gather(routed, ctx).await {
            Ok(Next::Handle) => {}
            Ok(Next::Skip) => return End::Over,
            Err(end) => return end,
        }
        match self.run_handler(routed, ctx).await {
            Ok(()) => match ctx.take_entering() {
                Some(entering) => self.enter(entering, ctx).await,
                None => End::Over,
            },
            Err(end) => end,
        }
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
        let keeps = self.runtime.keeps_initial() && self.runtime.coordinated;
        let initial = keeps.then(|| flow.encode(&*entering.state)).flatten();
        let from = super::conversation::code::StartPoint::Entry(entering.state);
        self.live(flow, fresh, None, from, initial).map_err(|error| match error {
            BeginError::Undecodable(why) => EnterError::State { flow: name, why },
            _ => EnterError::OtherState { flow: name },
        })
    }

    /// Says what the bot itself posted (guarantee G5). The chat's conversation is none the wiser: what of
    /// it is in memory stays, unless it went on elsewhere.
    async fn post(&self, held: &mut Held) {
        match self.look(held).await {
            Ok(OpenConversation::Memory(live)) => held.put(live),
            Ok(_) => {}
            Err(error) => return self.failed(error).await,
        }
        let id = format!("{}/{}/post", self.scope.chat(), self.scope.origin());
        let content = record::posted(self.scope.message());
        if let Err(source) = self.scope.send(id.clone(), content).await {
            let error = RuntimeError::Send { chat: self.chat(), id, source };
            self.runtime.events.error(Some(self.chat()), error);
        }
        self.store_titles().await;
        match self.remembered().await {
            Ok(remembered) => {
                let said = self.scope.sends(self.scope.take_said());
                self.end_with(said.chain(remembered).chain(self.scope.take_writes()).collect())
                    .await;
            }
            Err(error) => self.failed(error).await,
        }
    }
}
