//! Decides whether a message in a group chat is meant for the bot (guarantees GM1 to GM3).
//!
//! Only a turn can decide that, because only it knows whether the participant has an open question. The journal
//! holds the message as the provider reported it, and each attempt removes the leading mention again.

use serde_json::Value;

use super::state::{End, OpenConversation, TurnRun};
use crate::bot::command::without_bot_name;
use crate::bot::context::Ctx;
use crate::bot::conversation::shown::CALLBACK;
use crate::bot::error::RuntimeError;
use crate::bot::services::live_chats::Held;
use crate::store::row_kinds::HANDOFFS;
use crate::types::Message;

impl TurnRun {
    pub(super) fn requires_mention(&self) -> bool {
        let current = self.scope.overrides().and_then(|current| current.require_mention);
        current.unwrap_or(self.runtime.answers.requires_mention)
    }

    /// Returns `true` if the bot leaves mentions to the runtime. Any other bot may look for its name in the text.
    fn reads_mentions(&self) -> bool {
        self.requires_mention() || self.runtime.routes.has_mention_route()
    }

    /// Prepares a group message for the hooks. If the bot ignores it, ends the turn and returns `None`.
    pub(super) async fn accept_in_group(
        &self,
        found: OpenConversation,
        ctx: &mut Ctx,
        held: &mut Held,
    ) -> Option<OpenConversation> {
        if self.is_requeued() || !self.reads_mentions() {
            return Some(found);
        }
        let accepted = match self.read_mention(ctx).await {
            Ok(()) if self.is_addressed(&found, ctx) => Ok(true),
            Ok(()) if self.runtime.people.person => {
                self.noted(&HANDOFFS.of(self.scope.chat())).await.map(|row| row.is_some())
            }
            read => read.map(|()| false),
        };
        let end = match accepted {
            Ok(true) => return Some(found),
            Ok(false) => {
                tracing::debug!(chat = %self.scope.chat(), "ignoring a group message that does not address the bot");
                End::Stopped(found.into_live())
            }
            Err(error) => self.failed_beside(found, error, held),
        };
        self.finish(end, held).await;
        None
    }

    /// Removes the leading mention, and applies the mention of an album's earlier item.
    async fn read_mention(&self, ctx: &mut Ctx) -> Result<(), RuntimeError> {
        let mut message = ctx.message().clone().without_leading_mention();
        if let Some(id) = album_of(&message).map(Value::to_string) {
            let albums = self.recent_input().await?.albums;
            if albums.iter().any(|album| album.id == id && album.mentions_bot) {
                message = message.with_mention(true);
            }
        }
        ctx.set_received(message);
        Ok(())
    }

    fn is_addressed(&self, found: &OpenConversation, ctx: &Ctx) -> bool {
        let has_question = !matches!(found, OpenConversation::Nothing) && !found.is_busy();
        has_question
            || self.is_retried(found)
            || self.is_for_routes(ctx.message())
            || (is_bare_command(ctx.message()) && self.flow_word(found, ctx).is_some())
    }

    /// Returns `true` unless the bot requires a mention, and `message` does not address it.
    pub(super) fn is_for_routes(&self, message: &Message) -> bool {
        let has_route = || {
            let routed = self.runtime.routes.find(message, false);
            routed.is_some_and(|routed| !routed.is_fallback())
        };
        !message.is_in_group()
            || !self.requires_mention()
            || message.mentions_bot()
            || message.kind == CALLBACK
            || message.choice().is_some()
            || (is_bare_command(message) && has_route())
    }

    /// Returns a waiting message as its own turn will see it, if that turn follows the one for `current`.
    pub(super) fn as_next(&self, message: Message, current: &Message) -> Message {
        if !message.is_in_group() || !self.reads_mentions() {
            return message;
        }
        let is_same_album = album_of(&message).is_some_and(|id| Some(id) == album_of(current));
        let mentions_bot = message.mentions_bot() || (is_same_album && current.mentions_bot());
        message.without_leading_mention().with_mention(mentions_bot)
    }
}

/// Returns `true` for a command that names no bot.
fn is_bare_command(message: &Message) -> bool {
    message.text.starts_with('/') && without_bot_name(&message.text) == message.text
}

/// Returns the id of the message's album. Only one item has the caption, so its mention counts for those that follow.
pub(super) fn album_of(message: &Message) -> Option<&Value> {
    message.extra.get("album").filter(|id| !id.is_null())
}
