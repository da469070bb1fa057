//! Decides who gets a tap: the open question, a route, or nobody (guarantees V1 to V4).
//!
//! The journal holds a tap as the provider reported it, with its question's token. Author code sees
//! only the author's id and the title.

use std::sync::Arc;

use super::state::{End, OpenConversation, TurnRun};
use crate::bot::command::is_typed;
use crate::bot::context::Ctx;
use crate::bot::conversation::shown::{CALLBACK, Shown};
use crate::bot::error::RuntimeError;
use crate::bot::route::Routed;
use crate::bot::services::live_chats::Held;
use crate::content::Choice;
use crate::content::taps::{ShownBy, Tap};
use crate::types::Message;

/// Taps on one inactive button within this time get one notice.
const DOUBLE_TAP_MS: u64 = 2_000;

impl OpenConversation {
    /// Returns the question that the conversation asked last, if it is known.
    pub(super) fn shown(&self) -> Option<Arc<Shown>> {
        let shown = match self {
            Self::Memory(live) => live.core.shown(),
            Self::Stored(checkpoint) => checkpoint.shown.clone().map(Arc::new),
            Self::Nothing | Self::Garbage(_) => None,
        };
        shown.filter(|shown| shown.is_known())
    }

    /// Returns how many answers the open question has rejected.
    pub(super) fn refused_answers(&self) -> u32 {
        match self {
            Self::Memory(live) => live.core.stand().waits.map_or(0, |wait| wait.tries),
            Self::Stored(checkpoint) => checkpoint.waits.map_or(0, |wait| wait.tries),
            Self::Nothing | Self::Garbage(_) => 0,
        }
    }
}

impl TurnRun {
    /// Returns the tap that this turn's message reports, if any.
    pub(super) fn tap(&self) -> Option<Box<Tap>> {
        Tap::of(self.scope.message(), self.scope.platform()?).map(Box::new)
    }

    /// Replaces the message in `ctx` with the tap as the user saw it.
    pub(super) async fn reveal(&self, tap: Box<Tap>, shown: Option<Arc<Shown>>, ctx: &mut Ctx) {
        let shown = shown.filter(|shown| shown.owns(&tap));
        let choice = match shown.as_ref().and_then(|shown| tap.find(&shown.choices)) {
            Some((id, title)) => Choice::new(id, title),
            None => {
                let sent = self.sent_titles().await.unwrap_or_else(|error| {
                    self.runtime.events.error(Some(self.chat()), error);
                    Vec::new()
                });
                tap.choice(tap.find(&sent))
            }
        };
        ctx.set_received(tap.reveal(self.scope.message(), choice));
    }

    /// Returns `true` if a conversation is open and the tap is on a button of some other message.
    pub(super) fn is_stray(&self, tap: &Tap, found: &OpenConversation) -> bool {
        match found {
            OpenConversation::Nothing | OpenConversation::Garbage(_) => return false,
            // The fallback decides, or the step restarts without an answer.
            OpenConversation::Stored(stored)
                if stored.stub.is_some() || (stored.waits.is_none() && stored.answer.is_none()) =>
            {
                return false;
            }
            _ if self.is_retried(found) => return false,
            _ => {}
        }
        match found.shown() {
            Some(shown) => !shown.owns(tap),
            // An earlier release asked, without a token. The replayed question checks the id.
            None => matches!(tap.shown_by, ShownBy::Question(_)),
        }
    }

    /// Handles a tap that [is stray](Self::is_stray). It never answers the open question.
    pub(super) async fn stray_tap(
        &self,
        tap: Box<Tap>,
        found: OpenConversation,
        ctx: &mut Ctx,
        held: &mut Held,
    ) -> End {
        if !matches!(tap.shown_by, ShownBy::Question(_)) {
            let routes = &self.runtime.routes;
            if let Some(routed) = find_route(ctx, |message| routes.find_anywhere(message)) {
                return self.aside(found, routed, ctx, held).await;
            }
            if let Some(word) = self.flow_word(&found, ctx) {
                ctx.set_text(word);
                return self.handle(found, ctx).await;
            }
            let is_menu = tap.shown_by == ShownBy::Menu;
            match find_route(ctx, |message| routes.find(message, false)) {
                // A tap of unknown origin may be on an earlier question, so only a route that names it gets it.
                Some(routed) if is_menu || !routed.is_fallback() => {
                    return self.aside(found, routed, ctx, held).await;
                }
                _ if !is_menu => return self.repeat_question(found, ctx).await,
                _ => {}
            }
        }
        match self.notify_inactive(&tap, ctx).await {
            Ok(()) => End::Stopped(found.into_live()),
            Err(error) => self.failed_beside(found, error, held),
        }
    }

    /// Ends a turn that failed before the conversation saw the message.
    pub(super) fn failed_beside(
        &self,
        found: OpenConversation,
        error: RuntimeError,
        held: &mut Held,
    ) -> End {
        if let Some(live) = found.into_live() {
            self.put(held, live);
        }
        End::Failed(error)
    }

    /// Returns the tapped title or id if it cancels the open conversation or goes back in it.
    pub(super) fn flow_word(&self, found: &OpenConversation, ctx: &Ctx) -> Option<String> {
        let plan = match found {
            OpenConversation::Memory(live) => live.flow.options(&live.core),
            OpenConversation::Stored(stored) => {
                self.runtime.flows.get(stored.flow.as_str())?.options_for(&stored.state)
            }
            OpenConversation::Nothing | OpenConversation::Garbage(_) => return None,
        };
        let mut texts = [ctx.text().to_owned()].into_iter().chain(callback_id(ctx.message()));
        texts.find(|text| {
            plan.goes_back(text) || plan.cancel.iter().any(|(word, _)| is_typed(word, text))
        })
    }

    /// Notifies the user that the tapped button does nothing, unless they were just notified.
    pub(super) async fn notify_inactive(&self, tap: &Tap, ctx: &Ctx) -> Result<(), RuntimeError> {
        let in_group = self.scope.chat().participant.is_some();
        let Some(notice) = self.runtime.answers.inactive_notice(ctx.lang(), in_group) else {
            return Ok(());
        };
        let button = match &tap.shown_by {
            ShownBy::Question(token) => format!("{token} {}", tap.reported.id),
            ShownBy::Menu | ShownBy::Unknown => tap.reported.id.clone(),
        };
        let (mut recent, now_ms) = (self.recent_input().await?, self.runtime.store.now_ms());
        let is_repeated = |(last, at_ms): &(String, u64)| {
            *last == button && now_ms.saturating_sub(*at_ms) < DOUBLE_TAP_MS
        };
        if recent.notified.as_ref().is_some_and(is_repeated) {
            return Ok(());
        }
        let id = format!("{}/{}/inactive", self.scope.chat(), self.scope.origin());
        let sent = self.scope.send(id.clone(), notice.into()).await;
        sent.map_err(|source| RuntimeError::Send { chat: self.chat(), id, source })?;
        recent.notified = Some((button, now_ms));
        self.store_recent_input(&recent).await;
        Ok(())
    }
}

/// Returns the id of a Telegram or Discord button, if the text is its title and differs from the id.
fn callback_id(message: &Message) -> Option<String> {
    let choice = (message.kind == CALLBACK).then(|| message.choice())??;
    (message.text == choice.title && choice.title != choice.id).then_some(choice.id)
}

/// Finds the route for the message in `ctx`.
///
/// Earlier releases used the id as the text of a tap on Telegram and Discord. A route that matches
/// only the id therefore still gets the tap, with the id as its text.
pub(super) fn find_route<'r>(
    ctx: &mut Ctx,
    find: impl Fn(&Message) -> Option<&'r Routed>,
) -> Option<&'r Routed> {
    let Some(id) = callback_id(ctx.message()) else { return find(ctx.message()) };
    match find(&Message { text: id.clone(), ..ctx.message().clone() }) {
        Some(routed) if routed.names_choice() => Some(routed),
        Some(routed) if !routed.matches(ctx.message()) => {
            ctx.set_text(id);
            Some(routed)
        }
        _ => find(ctx.message()),
    }
}
