//! Handles a user's message while the conversation sleeps or waits for a signal (guarantee DT4).
//!
//! The message can cancel the conversation. Otherwise it goes to the routes, and the wait continues unchanged.

use std::borrow::Cow;

use super::gather::Next;
use super::state::{End, OpenConversation, TurnRun};
use super::taps::find_route;
use crate::bot::context::Ctx;
use crate::bot::conversation::flow::AnyFlow;
use crate::bot::error::{ConvoError, RuntimeError};
use crate::bot::events::Event;

impl TurnRun {
    /// Returns the flow of a conversation that sleeps or waits for a signal, unless the fallback has to end it.
    pub(super) fn busy_flow(&self, found: &OpenConversation, ctx: &Ctx) -> Option<&AnyFlow> {
        let name = match found {
            _ if !found.is_busy() => return None,
            OpenConversation::Memory(live) => live.flow.plan.name,
            OpenConversation::Stored(stored) => self.revive(stored, ctx).ok()?.0.flow.plan.name,
            OpenConversation::Nothing | OpenConversation::Garbage(_) => return None,
        };
        self.runtime.flows.get(name)
    }

    pub(super) async fn meanwhile(
        &self,
        found: OpenConversation,
        flow: &AnyFlow,
        ctx: &mut Ctx,
    ) -> End {
        let (id, options) = match &found {
            OpenConversation::Memory(live) => (live.core.id.clone(), flow.options(&live.core)),
            OpenConversation::Stored(stored) => {
                (stored.conversation.clone(), flow.options_for(&stored.state))
            }
            OpenConversation::Nothing | OpenConversation::Garbage(_) => {
                (String::new(), Cow::Borrowed(&flow.plan))
            }
        };
        let live = found.into_live();
        if let Some(end) = self.cancelled(&options, &id, ctx).await {
            if let Some(live) = live {
                self.let_go(live, ConvoError::Cancelled).await;
            }
            return end;
        }
        let busy_text = options.busy_text.as_deref();
        let routed = find_route(ctx, |message| self.runtime.routes.find(message, false));
        match routed.filter(|routed| busy_text.is_none() || !routed.is_fallback()) {
            Some(routed) => {
                match self.gather(routed, ctx).await {
                    Ok(Next::Handle) => {}
                    Ok(Next::Skip) => return End::Stopped(live),
                    Err(end) => return end,
                }
                if let Err(end) = self.run_handler(routed, ctx).await {
                    return end;
                }
                let Some(entering) = ctx.take_entering() else { return End::Stopped(live) };
                let (key, flow) = (self.chat(), entering.flow.to_owned());
                self.runtime.events.emit(Event::NotEntered { key, flow });
            }
            None if busy_text.is_none() => self.report_unhandled(flow.plan.name),
            None => {}
        }
        if let Some(text) = busy_text {
            let id = format!("{}/{}/busy", self.scope.chat(), self.scope.origin());
            if let Err(source) = self.scope.send(id.clone(), text.into()).await {
                return End::Failed(RuntimeError::Send { chat: self.chat(), id, source });
            }
        }
        End::Stopped(live)
    }

    /// Reports that neither the conversation nor a route has received this turn's message.
    pub(super) fn report_unhandled(&self, flow: &str) {
        let (key, id) = (self.chat(), self.scope.message().id.clone());
        self.runtime.events.emit(Event::MessageUnhandled { key, flow: flow.to_owned(), id });
    }
}
