//! Input that arrives as several messages but counts once: an album, or a long text that the user's app split.

use serde_json::Value;

use super::recent::Album;
use super::state::{OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::error::RuntimeError;
use crate::content::{Received, Unit};

/// The most albums that are remembered for a chat. Items of consecutive albums can arrive out of order.
const ALBUMS_MAX: usize = 4;
/// The longest gap between two parts of a split text. Telegram's timestamps are whole seconds.
const PASTE_GAP_MS: u64 = 1_000;

impl TurnRun {
    /// Returns `true` if the message continues earlier input and must not be handled as a new one.
    pub(super) async fn is_fragment(
        &self,
        found: &OpenConversation,
        ctx: &Ctx,
    ) -> Result<bool, RuntimeError> {
        let message = self.scope.message();
        if let Some(album) = message.extra.get("album").filter(|id| !id.is_null()) {
            return Box::pin(self.is_rest_of_album(album.to_string(), found, ctx)).await;
        }
        let Some(part_min) = self.scope.platform().and_then(|one| one.paste_part_min) else {
            return Ok(false);
        };
        match message.extra.get("at_ms").and_then(Value::as_u64) {
            Some(at_ms) if message.received() == Received::Text => {
                Box::pin(self.is_rest_of_paste(at_ms, part_min, found, ctx)).await
            }
            _ => Ok(false),
        }
    }

    async fn is_rest_of_album(
        &self,
        id: String,
        found: &OpenConversation,
        ctx: &Ctx,
    ) -> Result<bool, RuntimeError> {
        let mut recent = self.recent_input().await?;
        let prompt = || found.shown().map(|shown| shown.prompt.clone()).unwrap_or_default();
        let prompt = self.is_answer(found, ctx).then(prompt);
        if let Some(album) = recent.albums.iter().find(|album| album.id == id) {
            let is_wanted = match prompt {
                // A step that accepted an item and asks the same question again collects files.
                Some(_) => album.prompt == prompt && found.refused_answers() == 0,
                None => album.prompt.is_none() && self.runtime.answers.routes_album_items,
            };
            return Ok(!is_wanted && !self.is_retried(found));
        }
        // If no route matches this item, one may match the caption of the next.
        if prompt.is_some() || self.runtime.routes.find(&ctx.heard(), false).is_some() {
            recent.albums.drain(..recent.albums.len().saturating_sub(ALBUMS_MAX - 1));
            recent.albums.push(Album { id, prompt });
            self.store_recent_input(&recent).await;
        }
        Ok(false)
    }

    /// Handlers receive every part of a text. Only the rest of an answer is left out.
    async fn is_rest_of_paste(
        &self,
        at_ms: u64,
        part_min: usize,
        found: &OpenConversation,
        ctx: &Ctx,
    ) -> Result<bool, RuntimeError> {
        let mut recent = self.recent_input().await?;
        let is_rest = recent.paste_at_ms.is_some_and(|last| last.abs_diff(at_ms) <= PASTE_GAP_MS);
        let is_long = Unit::Utf16.len(&self.scope.message().text) >= part_min;
        if is_rest || (is_long && self.is_answer(found, ctx)) {
            recent.paste_at_ms = is_long.then_some(at_ms);
            self.store_recent_input(&recent).await;
        }
        if is_rest {
            tracing::info!(chat = %self.scope.shown(), "skipped the rest of an answer that the user's app split");
        }
        Ok(is_rest)
    }

    /// Returns `true` if the message would go to a conversation instead of a route.
    fn is_answer(&self, found: &OpenConversation, ctx: &Ctx) -> bool {
        matches!(found, OpenConversation::Memory(_) | OpenConversation::Stored(_))
            && self.runtime.routes.find_anywhere(&ctx.heard()).is_none()
    }

    /// Returns `true` if an earlier attempt already gave this message to the conversation.
    pub(super) fn is_retried(&self, found: &OpenConversation) -> bool {
        matches!(found, OpenConversation::Stored(checkpoint) if self.is_its(checkpoint))
    }
}
