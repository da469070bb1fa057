//! The turn of a user's message: the access rules and hooks, and then a human, the conversation or a route.

use tracing::Span;

use super::gather::{Batch, Next};
use super::state::{End, Exit, OpenConversation, TurnRun};
use super::taps::{Tapped, find_route, flow_word};
use super::{addressing, cleanup, fragments, give_on, handoff, hold, late, leftovers, people};
use crate::bot::answers::ConversationNotices;
use crate::bot::chat_state::StateHost;
use crate::bot::context::Ctx;
use crate::bot::conversation::flow::FlowOptions;
use crate::bot::delivery::record::OWN_KINDS;
use crate::bot::events::Event;
use crate::bot::hooks::Pass;
use crate::bot::route::Routed;
use crate::bot::services::live_chats::Live;
use crate::content::taps::ShownBy;

/// See the module.
pub(super) struct Inbound<'a> {
    run: &'a TurnRun,
    batch: &'a mut Batch,
    tap: Option<Tapped<'a>>,
    ctx: Ctx,
}

impl<'a> Inbound<'a> {
    pub(super) fn new(run: &'a TurnRun, batch: &'a mut Batch) -> Self {
        Self { run, batch, tap: Tapped::of(run), ctx: run.ctx() }
    }

    pub(super) async fn handle(&mut self, found: &mut OpenConversation) -> Exit {
        let run = self.run;
        if run.scope.message().is_in_group() && !self.batch.is_requeued() {
            Box::pin(addressing::accept(run, found, &mut self.ctx)).await?;
        }
        give_on::if_unknown(run, found, &self.ctx).await?;
        if let Some(tap) = &self.tap {
            Box::pin(tap.reveal(found.shown(), &mut self.ctx)).await;
        }
        let received = self.ctx.heard();
        if !self.batch.is_requeued() {
            self.run_hooks(found).await?;
        }
        self.batch.restore_fixed(run, &mut self.ctx, &received);
        if !run.scope.remembers_user() {
            run.scope.remember_input(self.ctx.messages());
        }
        self.batch.hand_over_again(run, found, &self.ctx);
        run.scope.set_after_hooks(self.ctx.heard());
        match self.deliver(found).await {
            Ok(End::Unanswered) if run.scope.retried.is_some() && self.batch.is_answer() => {
                let why = "the conversation ended without using this retried answer";
                run.scope.keep_message(self.ctx.message(), why);
                Ok(End::Over)
            }
            Ok(End::Unanswered) => self.route().await,
            end => end,
        }
    }

    /// Applies the access rules and the hooks, unless the checkpoint has their result from an earlier attempt.
    async fn run_hooks(&mut self, found: &mut OpenConversation) -> Exit<()> {
        if let OpenConversation::Stored(stored) = found
            && let Some(hooked) =
                self.run.scope.journaled().and_then(|ticket| stored.hooked(ticket))
        {
            hooked.into_iter().for_each(|message| self.ctx.set_heard(message.clone()));
            return Ok(());
        }
        if !people::is_admitted(self.run).await? {
            return Err(found.unchanged());
        }
        for hook in &self.run.runtime.hooks {
            match self.run.call(&"before_message", Span::none(), hook.call(&mut self.ctx)).await? {
                Pass::On => {}
                Pass::Stop => return Err(found.unchanged()),
            }
        }
        Ok(())
    }

    /// Gives the message to its recipient. Returns [`End::Unanswered`] if only the routes remain.
    async fn deliver(&mut self, found: &mut OpenConversation) -> Exit {
        let (run, routes) = (self.run, &self.run.runtime.routes);
        if let Some(routed) = people::with_person(run).await? {
            return Box::pin(self.during_handoff(found, routed)).await;
        }
        if found.is_held() && run.scope.retried.is_none() {
            Box::pin(hold::cancel(run, found, &self.ctx)).await?;
        }
        if self.tap.as_ref().is_some_and(|tap| tap.is_stray(found)) {
            return Box::pin(self.stray_tap(found)).await;
        }
        if !self.batch.is_requeued()
            && let Some(candidate) = fragments::possible_fragment(run, found)
            && Box::pin(fragments::is_fragment(run, candidate, &self.ctx)).await?
        {
            return Ok(found.unchanged());
        }
        let failed = |source| run.scope.commit_error(source);
        let was_paused = run.runtime.people.person
            && Box::pin(handoff::end_pause_for(run, found)).await.map_err(failed)?;
        let talks = matches!(found, OpenConversation::Memory(_) | OpenConversation::Stored(_));
        // A gathered message that was queued again is older than the open question.
        let is_older =
            talks && self.batch.is_requeued() && !found.is_busy() && !run.is_retried(found);
        let routed = find_route(&mut self.ctx, |message| {
            if is_older {
                routes.find(message, false)
            } else {
                talks.then(|| routes.find_anywhere(message))?
            }
        });
        if let Some(routed) = routed {
            return Box::pin(self.aside(found, routed)).await;
        }
        if was_paused {
            *found = Box::pin(handoff::first_message(run, found.take(), &mut self.ctx)).await?;
        }
        self.answer(found).await
    }

    /// Gives the message to the conversation.
    async fn answer(&mut self, found: &mut OpenConversation) -> Exit {
        let (run, ctx) = (self.run, &mut self.ctx);
        // A queued cancel word always counts, but a retried one may belong to an earlier conversation.
        if run.scope.retried.is_some() {
            if self.batch.is_answer() {
                late::require_question(run, found)?;
            }
            late::reject_outdated(run, found, ctx)?;
        }
        cleanup::cancel(run, found, ctx).await?;
        late::reject_outdated(run, found, ctx)?;
        run.scope.waits.lock().answer = Some(ctx.heard());
        let is_answer = late::expects_answer(run, found);
        // An attempt that crashes or times out cannot mark the message.
        if is_answer && run.scope.attempt() > 1 {
            Box::pin(self.batch.mark_as_answer(run)).await;
        }
        let end = self.continue_conversation(found).await;
        if is_answer && matches!(end, Ok(End::Failed(_)) | Err(End::Failed(_))) {
            Box::pin(self.batch.mark_as_answer(run)).await;
        }
        end
    }

    async fn continue_conversation(&mut self, found: &mut OpenConversation) -> Exit {
        let (run, ctx) = (self.run, &mut self.ctx);
        match found.take() {
            OpenConversation::Nothing => Ok(End::Unanswered),
            OpenConversation::Memory(live) if live.core.is_busy() => {
                let (flow, core) = (live.flow.clone(), live.core.clone());
                Box::pin(self.while_busy(&flow.options(&core), Some(live))).await
            }
            OpenConversation::Memory(live) => Ok(run.answered(live, ctx).await),
            OpenConversation::Stored(stored)
                if stored.is_busy()
                    && (stored.held.is_some() || run.revive(&stored, ctx).is_ok()) =>
            {
                Box::pin(self.while_busy(&run.options_of(&stored), None)).await
            }
            OpenConversation::Stored(stored)
                if stored.held.is_some() || run.is_stalled(&stored) =>
            {
                Box::pin(hold::answer(run, *stored, ctx)).await
            }
            OpenConversation::Stored(stored) => Ok(Box::pin(run.resume(*stored, ctx)).await),
            OpenConversation::Garbage(why) => Ok(Box::pin(run.garbage(why, ctx)).await),
        }
    }

    /// Gives the message to the handler of its route.
    async fn route(&mut self) -> Exit {
        let (run, message) = (self.run, self.run.scope.message());
        self.ctx.sees_conversation = false;
        if message.kind.starts_with(OWN_KINDS) {
            // Only a later release knows this kind.
            return Ok(End::Over);
        }
        if let Some(tap) =
            self.tap.as_ref().filter(|tap| matches!(tap.shown_by(), ShownBy::Question(_)))
        {
            // Its question is no longer open.
            Box::pin(tap.notify_inactive(&self.ctx)).await?;
            return Ok(End::Over);
        }
        let is_addressed = self.batch.is_requeued() || self.ctx.message().mentions_bot();
        if !is_addressed && !addressing::is_for_routes(run, message) {
            // The message was accepted only as an answer, and its conversation is gone.
            return Ok(End::Over);
        }
        let is_first = people::is_first_contact(run).await?;
        let Some(routed) =
            find_route(&mut self.ctx, |message| run.runtime.routes.find(message, is_first))
        else {
            tracing::debug!(chat = %run.scope.chat(), "no route matches the message");
            return Ok(End::Over);
        };
        if self.gather_and_handle(routed).await? {
            self.enter_if_requested(&mut OpenConversation::Nothing).await?;
        }
        Ok(End::Over)
    }

    /// Runs a route that works during a conversation, and then repeats the open question.
    async fn aside(&mut self, found: &mut OpenConversation, routed: &Routed) -> Exit {
        if !self.use_button().await? {
            return Ok(found.unchanged());
        }
        let scope = &self.run.scope;
        self.run_handler(routed).await?;
        self.enter_if_requested(found).await?;
        let is_handed_off =
            scope.handoff().is_handed_off().await.map_err(|source| scope.commit_error(source))?;
        handoff::follow(self.run, (is_handed_off, false), found).await?;
        Ok(self.run.repeat_question(found.take(), &mut self.ctx).await)
    }

    async fn during_handoff(&mut self, found: &mut OpenConversation, routed: &Routed) -> Exit {
        let scope = &self.run.scope;
        let recorded = scope.handoff().record_pause(self.ctx.lang()).await;
        recorded.map_err(|source| scope.commit_error(source))?;
        self.gather_and_handle(routed).await?;
        self.enter_if_requested(found).await?;
        Ok(found.unchanged())
    }

    /// Handles a tap that [is stray](Tapped::is_stray). It never answers the open question.
    async fn stray_tap(&mut self, found: &mut OpenConversation) -> Exit {
        let (run, routes, ctx) = (self.run, &self.run.runtime.routes, &mut self.ctx);
        let Some(tap) = &self.tap else { return Ok(found.unchanged()) };
        if !matches!(tap.shown_by(), ShownBy::Question(_)) {
            if let Some(routed) = find_route(ctx, |message| routes.find_anywhere(message)) {
                return self.aside(found, routed).await;
            }
            if let Some(word) = flow_word(run, found, ctx) {
                ctx.set_text(word);
                return self.answer(found).await;
            }
            let is_menu = *tap.shown_by() == ShownBy::Menu;
            match find_route(ctx, |message| routes.find(message, false)) {
                // A tap of unknown origin may be on an earlier question, so only a route that names it gets it.
                Some(routed) if is_menu || !routed.is_fallback() => {
                    return self.aside(found, routed).await;
                }
                _ if !is_menu => return Ok(run.repeat_question(found.take(), ctx).await),
                _ => {}
            }
        }
        tap.notify_inactive(ctx).await?;
        Ok(found.unchanged())
    }

    /// Gives the message to the routes while the conversation sleeps or waits for a signal (guarantee DT4).
    async fn while_busy(&mut self, flow: &FlowOptions, live: Option<Box<Live>>) -> Exit {
        let run = self.run;
        let routed = find_route(&mut self.ctx, |message| run.runtime.routes.find(message, false));
        match routed.filter(|routed| flow.busy_text.is_none() || !routed.is_fallback()) {
            Some(routed) => {
                let has_run = self.gather_and_handle(routed).await?;
                let Some(entering) = self.ctx.take_entering().filter(|_| has_run) else {
                    return Ok(End::Stopped(live));
                };
                let (key, flow) = (run.chat(), entering.flow.to_owned());
                run.runtime.events.emit(Event::NotEntered { key, flow });
            }
            None if flow.busy_text.is_none() => {
                run.report_unhandled(flow.name);
                return Ok(End::Stopped(live));
            }
            None => {}
        }
        let (lang, is_held) = (self.ctx.lang(), run.scope.waits.lock().held_since_ms.is_some());
        let text = is_held.then(|| hold::notice(run, lang)).or_else(|| flow.busy_text.clone());
        run.scope
            .notify("busy", text.as_deref().unwrap_or(ConversationNotices::of(lang).busy).into())
            .await?;
        Ok(End::Stopped(live))
    }

    /// Runs the handler unless the message joins a later batch. Returns `true` if the handler has run.
    async fn gather_and_handle(&mut self, routed: &Routed) -> Exit<bool> {
        if !self.use_button().await? {
            return Ok(false);
        }
        match self.batch.gather(self.run, routed, &self.ctx).await? {
            Next::Handle => self.run_handler(routed).await.map(|()| true),
            Next::Skip => Ok(false),
        }
    }

    /// Returns `false` if the message is a further tap on a single-use button.
    async fn use_button(&mut self) -> Exit<bool> {
        let Some(tap) = &self.tap else { return Ok(true) };
        Ok(Box::pin(tap.use_button(&self.ctx)).await?)
    }

    async fn run_handler(&mut self, routed: &Routed) -> Exit<()> {
        let scope = &self.run.scope;
        scope.set_step_timeout(routed.step_timeout());
        scope.stops().set_words(&routed.stop_words(), self.run.requires_mention());
        if routed.runs_in_conversations() {
            scope.staged().defer();
        }
        scope.begin_entries();
        self.batch.hand_over(self.run, routed, &mut self.ctx);
        let span = crate::trace::handler(&routed.route);
        let handled = self.run.call(&routed.route, span, routed.handler.call(&mut self.ctx)).await;
        scope.set_step_timeout(None);
        handled
    }

    /// Ends the turn with the conversation that the handler has entered, if any. It replaces `found`.
    async fn enter_if_requested(&mut self, found: &mut OpenConversation) -> Exit<()> {
        let Some(entering) = self.ctx.take_entering() else { return Ok(()) };
        if found.is_held()
            || matches!(found, OpenConversation::Stored(stored) if stored.waits.is_none())
        {
            Box::pin(leftovers::abandon(&self.run.scope, "another flow replaced the conversation"))
                .await?;
        }
        let _replaced = found.take();
        Err(self.run.enter(entering, &self.ctx).await)
    }
}
