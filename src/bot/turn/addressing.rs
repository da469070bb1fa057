//! Decides whether a message in a group chat is meant for the bot (guarantees GM1 to GM3).
//!
//! Only a turn can decide that, because only it knows whether the participant has an open question. The journal
//! holds the message as the provider reported it, and each attempt removes the leading mention again.

use serde_json::Value;

use super::people::with_person;
use super::recent;
use super::state::{Exit, OpenConversation, TurnRun};
use super::taps::flow_word;
use crate::bot::command::without_bot_name;
use crate::bot::context::Ctx;
use crate::bot::conversation::shown::CALLBACK;
use crate::bot::error::RuntimeError;
use crate::types::Message;

/// Returns `true` if the bot leaves mentions to the runtime. Any other bot may look for its name in the text.
fn reads_mentions(run: &TurnRun) -> bool {
    run.requires_mention() || run.runtime.routes.has_mention_route()
}

/// Prepares a group message for the hooks, or ends the turn if the bot ignores it.
pub(super) async fn accept(run: &TurnRun, found: &mut OpenConversation, ctx: &mut Ctx) -> Exit<()> {
    if !reads_mentions(run) {
        return Ok(());
    }
    read_mention(run, ctx).await?;
    if is_addressed(run, found, ctx) || with_person(run).await?.is_some() {
        return Ok(());
    }
    tracing::debug!(chat = %run.scope.chat(), "ignoring a group message that does not address the bot");
    Err(found.unchanged())
}

/// Removes the leading mention, and applies the mention of an album's earlier item.
async fn read_mention(run: &TurnRun, ctx: &mut Ctx) -> Result<(), RuntimeError> {
    let mut message = ctx.message().clone().without_leading_mention();
    if let Some(id) = album_of(&message).map(Value::to_string) {
        let albums = recent::recent_input(&run.scope).await?.albums;
        if albums.iter().any(|album| album.id == id && album.mentions_bot) {
            message = message.with_mention(true);
        }
    }
    ctx.set_received(message);
    Ok(())
}

fn is_addressed(run: &TurnRun, found: &OpenConversation, ctx: &Ctx) -> bool {
    let has_question = !matches!(found, OpenConversation::Nothing) && !found.is_busy();
    has_question
        || run.is_retried(found)
        || is_for_routes(run, ctx.message())
        || (is_bare_command(ctx.message()) && flow_word(run, found, ctx).is_some())
}

/// Returns `true` unless the bot requires a mention, and `message` does not address it.
pub(super) fn is_for_routes(run: &TurnRun, message: &Message) -> bool {
    let has_route = || {
        let routed = run.runtime.routes.find(message, false);
        routed.is_some_and(|routed| !routed.is_fallback())
    };
    !message.is_in_group()
        || !run.requires_mention()
        || message.mentions_bot()
        || message.kind == CALLBACK
        || message.choice().is_some()
        || (is_bare_command(message) && has_route())
}

/// Extends the mention of a gathered message to the next one, unless that starts with another name.
pub(super) fn as_follow_up(run: &TurnRun, message: Message, current: &Message) -> Message {
    let names_another = message.text.trim_start_matches('<').starts_with('@');
    let follows = message.is_in_group() && run.requires_mention() && current.mentions_bot();
    if follows && !names_another { message.with_mention(true) } else { message }
}

/// Returns a waiting message as its own turn will see it, if that turn follows the one for `current`.
pub(super) fn as_next(run: &TurnRun, message: Message, current: &Message) -> Message {
    if !message.is_in_group() || !reads_mentions(run) {
        return message;
    }
    let is_same_album = album_of(&message).is_some_and(|id| Some(id) == album_of(current));
    let mentions_bot = message.mentions_bot() || (is_same_album && current.mentions_bot());
    message.without_leading_mention().with_mention(mentions_bot)
}

/// Returns `true` for a command that names no bot.
fn is_bare_command(message: &Message) -> bool {
    message.text.starts_with('/') && without_bot_name(&message.text) == message.text
}

/// Returns the id of the message's album. Only one item has the caption, so its mention counts for those that follow.
pub(super) fn album_of(message: &Message) -> Option<&Value> {
    message.extra.get("album").filter(|id| !id.is_null())
}
