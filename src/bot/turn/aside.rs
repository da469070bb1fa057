//! What is handled inside of a conversation without being its answer, and the first word of somebody.

use tracing::Instrument;

use serde::Deserialize;

use super::give_on::Given;
use super::replay::Restored;
use super::run_step::drive;
use super::state::{End, Fresh, OpenConversation, TurnRun};
use crate::bot::chat_state::StateHost;
use crate::bot::context::Ctx;
use crate::bot::conversation::code::StartPoint;
use crate::bot::delivery::record;
use crate::bot::error::{EnterError, RuntimeError};
use crate::bot::events::Event;
use crate::bot::route::Routed;
use crate::bot::services::live_chats::Held;
use crate::store::row_kinds::FIRST_CONTACTS;
use crate::store::{Consistency, Expect, Op};

impl TurnRun {
    /// Hands the message to a route that works anywhere; then the conversation asks again. One that waited
    /// at another replica runs its step from the beginning, which asks by itself.
    pub(crate) async fn aside(
        &self,
        found: OpenConversation,
        routed: &Routed,
        ctx: &mut Ctx,
        held: &mut Held,
    ) -> End {
        if let Err(end) = self.run_handler(routed, ctx).await {
            if let (OpenConversation::Memory(live), End::Failed(_)) = (found, &end) {
                self.put(held, live);
            }
            return end;
        }
        if let Some(entering) = ctx.take_entering() {
            return self.enter(entering, ctx).await;
        }
        match self.scope.is_handed_off().await {
            Ok(false) => self.repeat_question(found, ctx).await,
            Ok(true) => self.pause_conversation(found).await,
            Err(source) => self.retry_with(found, held, source),
        }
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

    /// Begins the flow that a message of the bot's own asks for, unless the chat is in a conversation.
    pub(crate) async fn entered_from_outside(&self, held: &mut Held) {
        let found = self.look(held).await;
        if matches!(found, Ok(OpenConversation::Nothing)) && self.is_for_another().await {
            return;
        }
        let end = match found {
            Err(error) => return self.failed(error).await,
            Ok(OpenConversation::Nothing) => self.begin_or_defer().await,
            // An earlier attempt at this very message came so far.
            Ok(OpenConversation::Stored(begun)) if self.was_written_for_this(&begun) => {
                let mut ctx = Ctx::new(self.scope.clone(), self.runtime.services.clone());
                self.resume(*begun, &mut ctx).await
            }
            // A note about a conversation that is gone.
            Ok(OpenConversation::Stored(gone)) if gone.stub.is_some() => {
                self.begin_or_defer().await
            }
            Ok(found) => self.not_entered(found),
        };
        self.finish(end, held).await;
    }

    fn not_entered(&self, found: OpenConversation) -> End {
        let flow = record::Enter::deserialize(&self.scope.message().extra);
        let (key, flow) = (self.chat(), flow.map(|enter| enter.flow).unwrap_or_default());
        self.runtime.events.emit(Event::NotEntered { key, flow });
        End::Stopped(found.into_live())
    }

    /// Begins the flow, or defers it while a human has the chat.
    async fn begin_or_defer(&self) -> End {
        let deferred = match self.scope.is_handed_off().await {
            Ok(false) => return self.begin_stored().await,
            Ok(true) => self.scope.defer_flow().await,
            Err(source) => Err(source),
        };
        match deferred {
            Ok(true) => End::Stopped(None),
            Ok(false) => self.not_entered(OpenConversation::Nothing),
            Err(source) => self.handoff_failed(source),
        }
    }

    /// Whether the flow to begin is one of another version's, and a replica that may have it got the message.
    async fn is_for_another(&self) -> bool {
        let enter = record::Enter::deserialize(&self.scope.message().extra);
        let unknown = |enter: record::Enter| !self.runtime.flows.contains_key(enter.flow.as_str());
        // What cannot be given on fails here, and is tried again.
        enter.is_ok_and(unknown) && matches!(self.give_on().await, Ok(Given::Away))
    }

    async fn begin_stored(&self) -> End {
        let failed = |source| End::FailedForGood(RuntimeError::Enter { chat: self.chat(), source });
        let enter = match record::Enter::deserialize(&self.scope.message().extra) {
            Ok(enter) => enter,
            Err(error) => {
                return failed(EnterError::State { flow: String::new(), why: error.to_string() });
            }
        };
        let record::Enter { flow: name, version, state } = enter;
        let Some(flow) = self.runtime.flows.get(name.as_str()) else {
            // A replica of another version may have it.
            let source = EnterError::UnknownFlow { flow: name };
            return End::Failed(RuntimeError::Enter { chat: self.chat(), source });
        };
        let keeps = self.runtime.keeps_initial() && self.runtime.coordinated;
        let initial = keeps.then(|| state.clone());
        let from = StartPoint::Start { state, same: version == flow.plan.version };
        let fresh = Fresh::new(self.scope.origin(), 0);
        match self.live(flow, fresh, None, from, initial) {
            Ok(live) => self.converse(live, Vec::new(), true, false).await,
            Err(error) => failed(EnterError::State { flow: name, why: format!("{error:?}") }),
        }
    }

    pub(crate) async fn run_handler(&self, routed: &Routed, ctx: &mut Ctx) -> Result<(), End> {
        self.scope.set_step_timeout(routed.step_timeout());
        self.scope.set_stop_words(&routed.stop_words(), self.requires_mention());
        if routed.runs_in_conversations() {
            self.scope.staged().defer();
        }
        self.scope.begin_entries();
        self.take_gathered(routed, ctx);
        let driven = {
            let mut running = routed.handler.call(ctx);
            let (early, span) = (self.scope.clone(), crate::trace::handler(&routed.route));
            let run = drive(&self.runtime, &self.scope, running.as_mut(), || false, early);
            let driven = run.instrument(span.clone()).await;
            driven.mark(&span, Result::is_err);
            driven
        };
        let handled = self.handled(&routed.route.to_string(), driven);
        self.scope.set_step_timeout(None);
        handled
    }

    /// Whether nobody has written here before this message. Noted with the message's id, so that it is
    /// the first one at each attempt.
    pub(crate) async fn is_first_contact(&self) -> Result<bool, RuntimeError> {
        if !self.runtime.routes.ask_for_first_contact() {
            return Ok(false);
        }
        let row = FIRST_CONTACTS.of(self.scope.chat());
        let failed = |source| RuntimeError::Store { chat: self.chat(), source };
        let known = self.runtime.store.read(&row, Consistency::Linearizable).await;
        if let Some(known) = known.map_err(failed)? {
            return Ok(known.value == self.scope.message().id.as_bytes());
        }
        let value = self.scope.message().id.clone().into_bytes();
        let note = Op::Put { row, value, expect: Expect::Absent, ttl_ms: None };
        let noted = self.runtime.store.commit(self.scope.authority(), vec![note]).await;
        noted.map_err(|source| RuntimeError::Commit { chat: self.chat(), source })?;
        Ok(true)
    }
}
