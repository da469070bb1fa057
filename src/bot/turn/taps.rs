//! Decides who gets a tap: the open question, a route, or nobody (guarantees V1 to V4).
//!
//! The journal holds a tap as the provider reported it, with its question's token. Author code sees
//! only the author's id and the title.

use std::sync::Arc;

use super::recent;
use super::state::{OpenConversation, TurnRun};
use crate::bot::command::is_typed;
use crate::bot::context::Ctx;
use crate::bot::conversation::shown::{CALLBACK, Shown};
use crate::bot::error::RuntimeError;
use crate::bot::route::Routed;
use crate::content::Choice;
use crate::content::taps::{ShownBy, Tap};
use crate::store::row_kinds::{SINGLE_USE, digest};
use crate::store::{CommitError, Consistency, Expect, Op};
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

/// The tap that a turn's message reports.
pub(super) struct Tapped<'a> {
    run: &'a TurnRun,
    tap: Box<Tap>,
}

impl<'a> Tapped<'a> {
    pub(super) fn of(run: &'a TurnRun) -> Option<Self> {
        Some(Self { run, tap: Box::new(Tap::of(run.scope.message(), run.scope.platform()?)?) })
    }

    pub(super) fn shown_by(&self) -> &ShownBy {
        &self.tap.shown_by
    }

    /// Replaces the message in `ctx` with the tap as the user saw it.
    pub(super) async fn reveal(&self, shown: Option<Arc<Shown>>, ctx: &mut Ctx) {
        let Self { run, tap } = self;
        let shown = shown.filter(|shown| shown.owns(tap));
        let choice = match shown.as_ref().and_then(|shown| tap.find(&shown.choices)) {
            Some((id, title)) => Choice::new(id, title),
            None => {
                let sent = recent::sent_titles(&run.scope).await.unwrap_or_else(|error| {
                    run.scope.report(error);
                    Vec::new()
                });
                tap.choice(tap.find(&sent))
            }
        };
        ctx.set_received(tap.reveal(run.scope.message(), choice));
    }

    /// Returns `true` if a conversation is open and the tap is on a button of some other message.
    pub(super) fn is_stray(&self, found: &OpenConversation) -> bool {
        let Self { run, tap } = self;
        match found {
            OpenConversation::Nothing | OpenConversation::Garbage(_) => return false,
            // The fallback decides, or the step restarts without an answer.
            OpenConversation::Stored(stored)
                if stored.stub.is_some() || (stored.waits.is_none() && stored.answer.is_none()) =>
            {
                return false;
            }
            _ if run.is_retried(found) => return false,
            _ => {}
        }
        match found.shown() {
            Some(shown) => !shown.owns(tap),
            // An earlier release asked, without a token. The replayed question checks the id.
            None => matches!(tap.shown_by, ShownBy::Question(_)),
        }
    }

    /// Marks a single-use button as used. If another tap has used it, notifies the user and returns `false`
    /// (guarantee CH15).
    ///
    /// The mark is committed before the route runs, because a failed attempt can have effects too.
    pub(super) async fn use_button(&self, ctx: &Ctx) -> Result<bool, RuntimeError> {
        let (scope, id) = (&self.run.scope, &self.tap.reported.id);
        let token = match self.tap.shown_by {
            ShownBy::Unknown => recent::sent_token(scope, id).await?,
            _ => self.tap.single_use.clone(),
        };
        let Some(token) = token else { return Ok(true) };
        let mut room = scope.chat().clone();
        room.participant = None;
        let row = SINGLE_USE.item(&room, digest(&format!("{token} {id}")));
        let own = serde_json::Value::from(digest(&scope.message().id)).to_string().into_bytes();
        let put =
            Op::Put { row: row.clone(), value: own.clone(), expect: Expect::Absent, ttl_ms: None };
        let is_first = match scope.write_now(&[put]).await {
            Ok(_) => true,
            Err(CommitError::Superseded { .. }) => {
                scope.read(&row, Consistency::Linearizable).await? == Some(own)
            }
            Err(source) => return Err(scope.commit_error(source)),
        };
        if !is_first {
            self.notify_inactive(ctx).await?;
        }
        Ok(is_first)
    }

    /// Notifies the user that the tapped button does nothing, unless they were just notified.
    pub(super) async fn notify_inactive(&self, ctx: &Ctx) -> Result<(), RuntimeError> {
        let Self { run, tap } = self;
        let in_group = run.scope.chat().participant.is_some();
        let Some(notice) = run.runtime.answers.inactive_notice(ctx.lang(), in_group) else {
            return Ok(());
        };
        let button = match (&tap.shown_by, &tap.single_use) {
            (ShownBy::Question(token), _) | (_, Some(token)) => {
                format!("{token} {}", tap.reported.id)
            }
            _ => tap.reported.id.clone(),
        };
        let (mut recent, now_ms) =
            (recent::recent_input(&run.scope).await?, run.runtime.store.now_ms());
        let is_repeated = |(last, at_ms): &(String, u64)| {
            *last == button && now_ms.saturating_sub(*at_ms) < DOUBLE_TAP_MS
        };
        if recent.notified.as_ref().is_some_and(is_repeated) {
            return Ok(());
        }
        run.scope.notify("inactive", notice.into()).await?;
        recent.notified = Some((button, now_ms));
        recent::store_recent_input(&run.scope, &recent).await;
        Ok(())
    }
}

/// Returns the tapped title or id if it cancels the open conversation or goes back in it.
pub(super) fn flow_word(run: &TurnRun, found: &OpenConversation, ctx: &Ctx) -> Option<String> {
    let plan = match found {
        OpenConversation::Memory(live) => live.flow.options(&live.core),
        OpenConversation::Stored(stored) => {
            run.runtime.flows.get(stored.flow.as_str())?.options_for(&stored.state)
        }
        OpenConversation::Nothing | OpenConversation::Garbage(_) => return None,
    };
    let mut texts = [ctx.text().to_owned()].into_iter().chain(callback_id(ctx.message()));
    texts.find(|text| {
        plan.goes_back(text) || plan.cancel.iter().any(|(word, _)| is_typed(word, text))
    })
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
