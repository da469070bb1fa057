//! Notifies a user that the bot has abandoned their message.

use std::sync::Arc;

use super::runtime::Runtime;
use crate::bot::conversation::operator::COMMAND_ID_PREFIX;
use crate::bot::delivery::priority::OF_FAILURE;
use crate::bot::delivery::send::back_off;
use crate::bot::error::RuntimeError;
use crate::bot::handle::{BotHandle, PostError};
use crate::bot::services::dead_causes::{self, DeadCause};
use crate::store::Consistency;
use crate::types::{ChatKey, TicketId};

/// Ends the error of a retried dead letter that has no recipient. Its user was notified when it first failed.
pub(super) const REJECTED_RETRY: &str = "drop this dead letter";
/// How often that is tried to be said.
const TELL_TRIES_MAX: u32 = 5;

/// Tells a user that their message was given up. Every replica learns of it and says so; under one id, it
/// is said once. What is said of a failure itself is not told of when it fails.
pub(crate) fn tell_of_failure(runtime: &Arc<Runtime>, chat: &str, ticket: TicketId, message: &str) {
    let (content, chat) = (runtime.failure_message(), chat.parse::<ChatKey>().ok());
    let Some((content, chat)) = content
        .zip(chat)
        .filter(|_| !message.starts_with(OF_FAILURE) && !message.starts_with(COMMAND_ID_PREFIX))
    else {
        return;
    };
    let (handle, id) =
        (BotHandle { services: runtime.services.clone() }, format!("{OF_FAILURE}{ticket}"));
    let events = runtime.events.clone();
    runtime.tasks.spawn(async move {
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
