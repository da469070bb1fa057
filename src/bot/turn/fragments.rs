//! Input that arrives as several messages but counts once: an album, or a long text that the user's app split.

use serde_json::Value;

use super::addressing::album_of;
use super::recent::{self, Album};
use super::state::{OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::error::RuntimeError;
use crate::content::{Received, Unit};

/// The most albums that are remembered for a chat. Items of consecutive albums can arrive out of order.
const ALBUMS_MAX: usize = 4;
/// The longest gap between two parts of a split text. Telegram's timestamps are whole seconds.
const PASTE_GAP_MS: u64 = 1_000;

/// A message that may continue earlier input.
pub(super) enum Candidate {
    Album(AlbumItem),
    Text { at_ms: u64, is_long: bool, in_conversation: bool },
}

/// An item of an album, with the state of the chat's conversation.
pub(super) struct AlbumItem {
    album: String,
    /// The digest of the open question, or `None` without a conversation.
    prompt: Option<String>,
    refused_answers: u32,
    is_retried: bool,
}

/// Describes the message if its platform could have sent it as one part of several.
pub(super) fn possible_fragment(run: &TurnRun, found: &OpenConversation) -> Option<Candidate> {
    let message = run.scope.message();
    let in_conversation =
        matches!(found, OpenConversation::Memory(_) | OpenConversation::Stored(_));
    if let Some(album) = album_of(message) {
        let prompt = || found.shown().map(|shown| shown.prompt.clone()).unwrap_or_default();
        return Some(Candidate::Album(AlbumItem {
            album: album.to_string(),
            prompt: in_conversation.then(prompt),
            refused_answers: found.refused_answers(),
            is_retried: run.is_retried(found),
        }));
    }
    let part_min = run.scope.platform()?.paste_part_min?;
    let at_ms = message.extra.get("at_ms").and_then(Value::as_u64)?;
    let is_long = Unit::Utf16.len(&message.text) >= part_min;
    let is_text = message.received() == Received::Text;
    is_text.then_some(Candidate::Text { at_ms, is_long, in_conversation })
}

/// Returns `true` if the message continues earlier input and must not be handled as a new one.
pub(super) async fn is_fragment(
    run: &TurnRun,
    candidate: Candidate,
    ctx: &Ctx,
) -> Result<bool, RuntimeError> {
    match candidate {
        Candidate::Album(item) => is_rest_of_album(run, item, ctx).await,
        Candidate::Text { at_ms, is_long, in_conversation } => {
            let is_answer = is_long && in_conversation && !is_aside(run, ctx);
            is_rest_of_paste(run, at_ms, is_long, is_answer).await
        }
    }
}

async fn is_rest_of_album(run: &TurnRun, item: AlbumItem, ctx: &Ctx) -> Result<bool, RuntimeError> {
    let mut recent = recent::recent_input(&run.scope).await?;
    let prompt = item.prompt.filter(|_| !is_aside(run, ctx));
    if let Some(album) = recent.albums.iter().find(|album| album.id == item.album) {
        let is_wanted = match prompt {
            // A step that accepted an item and asks the same question again collects files.
            Some(_) => album.prompt == prompt && item.refused_answers == 0,
            None => {
                let routed = run.runtime.routes.find(ctx.message(), false);
                let is_gathered = routed.is_some_and(|routed| routed.gather().is_some());
                album.prompt.is_none() && (is_gathered || run.runtime.answers.routes_album_items)
            }
        };
        return Ok(!is_wanted && !item.is_retried);
    }
    // If no route matches this item, one may match the caption of the next.
    if prompt.is_some() || run.runtime.routes.find(ctx.message(), false).is_some() {
        let surplus = recent.albums.len().saturating_sub(ALBUMS_MAX - 1);
        recent.albums.drain(..surplus);
        let mentions_bot = ctx.message().mentions_bot();
        recent.albums.push(Album { id: item.album, prompt, mentions_bot });
        recent::store_recent_input(&run.scope, &recent).await;
    }
    Ok(false)
}

/// Handlers receive every part of a text. Only the rest of an answer is left out.
async fn is_rest_of_paste(
    run: &TurnRun,
    at_ms: u64,
    is_long: bool,
    is_long_answer: bool,
) -> Result<bool, RuntimeError> {
    let mut recent = recent::recent_input(&run.scope).await?;
    let is_rest = recent.paste_at_ms.is_some_and(|last| last.abs_diff(at_ms) <= PASTE_GAP_MS);
    if is_rest || is_long_answer {
        recent.paste_at_ms = is_long.then_some(at_ms);
        recent::store_recent_input(&run.scope, &recent).await;
    }
    if is_rest {
        tracing::info!(chat = %run.scope.shown(), "skipped the remaining parts of a long answer that the user's app split into several messages");
    }
    Ok(is_rest)
}

/// Returns `true` if a route would get the message even during a conversation.
fn is_aside(run: &TurnRun, ctx: &Ctx) -> bool {
    run.runtime.routes.find_anywhere(ctx.message()).is_some()
}
