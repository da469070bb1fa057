//! Notifies a user that the bot has abandoned their message (guarantee OU6).
//!
//! The last attempt commits the notice, so that it precedes the replies to later messages. If that attempt cannot,
//! the replicas post the notice when they learn of the dead letter.

use std::sync::Arc;

use super::effects::{Closing, Effects};
use super::runtime::Runtime;
use super::scope::Scope;
use crate::bot::calls::ledger::Host;
use crate::bot::conversation::operator::COMMAND_ID_PREFIX;
use crate::bot::delivery::priority::OF_FAILURE;
use crate::bot::delivery::send::back_off;
use crate::bot::error::RuntimeError;
use crate::bot::handle::{BotHandle, PostError};
use crate::bot::people::history;
use crate::bot::services::dead_causes::{self, DeadCause};
use crate::content::Content;
use crate::store::row_kinds::RETRY_DELAYS;
use crate::store::{Consistency, Expect, Op, RowKey};
use crate::types::{ChatKey, TicketId};

/// Ends the error of a retried dead letter that has no recipient. Its user was notified when it first failed.
pub(super) const REJECTED_RETRY: &str = "drop this dead letter";
/// How often that is tried to be said.
const TELL_TRIES_MAX: u32 = 5;
const NOTIFIED_TTL_MS: u64 = 3_600_000;

/// Returns the row that exists if the last attempt has committed the notice.
fn notified_row(ticket: TicketId) -> RowKey {
    RETRY_DELAYS.row(format_args!("notified/{ticket}"))
}

fn notice_for(runtime: &Runtime, message: &str) -> Option<Content> {
    let is_own = message.starts_with(OF_FAILURE) || message.starts_with(COMMAND_ID_PREFIX);
    runtime.failure_message().filter(|_| !is_own)
}

/// Returns the operations that send the notice in place of the failed turn's effects.
pub(super) async fn in_place(runtime: &Runtime, scope: &Scope) -> Result<Vec<Op>, RuntimeError> {
    let (chat, ticket) = (scope.chat(), scope.turn().ticket());
    let failure = runtime.events.failures.latest(1, |one| one.ticket == Some(ticket)).pop();
    let is_rejected = failure.is_some_and(|failure| failure.error.ends_with(REJECTED_RETRY));
    let Some(notice) = notice_for(runtime, &scope.message().id).filter(|_| !is_rejected) else {
        return Ok(Vec::new());
    };
    *scope.effects.lock() = Effects::default();
    // The name marks it as a post, whose failed delivery is not reported to the conversation.
    let sent = scope.notify("post-failure", notice).await;
    let mut effects = std::mem::take(&mut *scope.effects.lock());
    sent?;
    let (row, ttl_ms) = (notified_row(ticket), Some(NOTIFIED_TTL_MS));
    effects.writes.push(Op::Put { row, value: b"true".to_vec(), expect: Expect::Any, ttl_ms });
    let stored = scope.read(&history::row(chat), scope.reader()).await?.unwrap_or_default();
    let (mode, history) = (runtime.mode, (&stored[..], scope.history_max()));
    let closing = Closing { chat, mode, conversation: Vec::new(), history, acknowledge: None };
    Ok(effects.into_commit(closing).ops)
}

/// Tells a user that their message was given up. Every replica learns of it and says so; under one id, it
/// is said once. What is said of a failure itself is not told of when it fails.
pub(crate) fn tell_of_failure(runtime: &Arc<Runtime>, chat: &str, ticket: TicketId, message: &str) {
    let Some((content, chat)) = notice_for(runtime, message).zip(chat.parse::<ChatKey>().ok())
    else {
        return;
    };
    let (handle, id) =
        (BotHandle { services: runtime.services.clone() }, format!("{OF_FAILURE}{ticket}"));
    let events = runtime.events.clone();
    runtime.tasks.spawn(async move {
        if let Ok(Some(_)) =
            handle.services.store.read(&notified_row(ticket), Consistency::Local).await
        {
            return;
        }
        let row = handle.services.store.read(&dead_causes::row(ticket), Consistency::Local).await;
        let cause = row.ok().flatten().and_then(|row| serde_json::from_slice(&row.value).ok());
        if cause.is_some_and(|cause: DeadCause| cause.error.ends_with(REJECTED_RETRY)) {
            return;
        }
        for attempt in 0..TELL_TRIES_MAX {
            match handle.post_as(id.clone(), &chat, content.clone()).await {
                Ok(()) => return,
                Err(PostError::Content(error)) => {
                    let source = error.into();
                    let error = RuntimeError::Send { chat: chat.to_string(), id, source };
                    return events.error(Some(chat.to_string()), error);
                }
                Err(error) => {
                    tracing::debug!(%chat, %error, "failed to send the error notice to the user")
                }
            }
            let clock = &handle.services.clock;
            clock.sleep_until(clock.now() + back_off(attempt)).await;
        }
    });
}
