//! Handles the news that a reply has failed (see `delivery::failures`).
//!
//! A late failure becomes an error event and an undelivered reply. If the reply is part of the
//! question that the conversation is waiting at, that question returns an error.
//!
//! The reply or the conversation may exist only in another replica's memory. The message is then
//! passed from replica to replica, and only the last one to receive it acts on it.

use serde::Deserialize;

use super::give_on::offer;
use super::people::with_person;
use super::replay::Restored;
use super::state::{End, Exit, OpenConversation, TurnRun};
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::core::Given;
use crate::bot::conversation::position::is_part_of_send;
use crate::bot::delivery::failures::{self, Failure, Subject};
use crate::bot::delivery::undelivered;
use crate::bot::error::{ConvoError, ReplyError, RuntimeError};
use crate::bot::services::recent::SentReply;
use crate::provider::{SendError, SentId};

/// The number of consecutive undelivered questions that a conversation can recover from.
const REJECTIONS_MAX: u32 = 3;

pub(super) async fn reply_failed(run: &TurnRun, found: &mut OpenConversation) -> Exit {
    let stored = if let OpenConversation::Stored(stored) = found { Some(&**stored) } else { None };
    let message = run.scope.message();
    let failure = Failure::deserialize(&message.extra).map_err(|error| RuntimeError::Message {
        chat: run.chat(),
        id: message.id.clone(),
        why: error.to_string(),
    })?;
    let error = failure.error();
    let reply = match failure.subject {
        Subject::Late { sent, tracking_id } => {
            report_late(run, stored, SentId(sent), tracking_id, &error).await?
        }
        Subject::Reported { reply } => {
            if waits_elsewhere(stored, &reply) {
                offer(run).await?;
            }
            Some(reply)
        }
    };
    let Some(reply) = reply else { return Ok(found.unchanged()) };
    Ok(reject_question(run, found.take(), &reply, error).await)
}

/// Reports the failed reply, and returns its id if this turn's conversation may be waiting for an answer to it.
async fn report_late(
    run: &TurnRun,
    stored: Option<&Checkpoint>,
    sent: SentId,
    tracking_id: Option<String>,
    error: &SendError,
) -> Exit<Option<String>> {
    let (services, chat) = (&*run.runtime.services, run.scope.chat());
    let retained =
        failures::find_retained(services, chat, tracking_id.as_ref().unwrap_or(&sent.0)).await;
    let retained = retained.map_err(|source| run.scope.read_error(source))?;
    let is_retained = retained.is_some();
    let reply = match retained {
        Some(reply) => Some(reply),
        None => find_in_memory(run, &sent).await?,
    };
    let Some(reply) = reply else {
        offer(run).await?;
        let error = RuntimeError::UnknownReplyFailed {
            chat: run.chat(),
            sent: sent.0,
            source: error.clone(),
        };
        run.scope.report(error);
        return Ok(None);
    };
    let is_elsewhere = waits_elsewhere(stored, &reply.id);
    if is_elsewhere && is_retained {
        offer(run).await?;
    }
    // Other replicas cannot find a reply that is only in this one's memory, so they need its id.
    let forwards = reply.chat != *chat || is_elsewhere && !is_retained;
    if forwards {
        failures::notify_conversation(services, &reply.chat, &reply.id, error).await;
    }
    store_undelivered(run, &reply, error).await?;
    Ok((!forwards).then_some(reply.id))
}

/// Finds a reply that this replica has sent, unless the chat's data has been deleted since.
async fn find_in_memory(run: &TurnRun, sent: &SentId) -> Result<Option<SentReply>, RuntimeError> {
    let services = &*run.runtime.services;
    let Some(reply) = failures::find_recent(services, run.scope.chat(), sent).await else {
        return Ok(None);
    };
    match failures::is_forgotten(services, &reply).await {
        Ok(is_forgotten) => Ok((!is_forgotten).then_some(reply)),
        Err(source) => Err(run.scope.read_error(source)),
    }
}

async fn store_undelivered(
    run: &TurnRun,
    reply: &SentReply,
    error: &SendError,
) -> Result<(), RuntimeError> {
    let (services, chat) = (&*run.runtime.services, reply.chat.to_string());
    let stored =
        undelivered::keep(services, &reply.chat, &reply.id, reply.content(), error.to_string());
    stored.await.map_err(|source| run.scope.commit_error(source))?;
    let error = RuntimeError::Send {
        chat: chat.clone(),
        id: reply.id.clone(),
        source: error.clone().into(),
    };
    services.events.error(Some(chat), error);
    Ok(())
}

/// Makes the open question return `error` if `reply` is a part of it.
async fn reject_question(
    run: &TurnRun,
    found: OpenConversation,
    reply: &str,
    error: SendError,
) -> End {
    // The question is repeated when the human hands the chat back.
    if matches!(with_person(run,).await, Ok(Some(_))) {
        return End::Stopped(found.into_live());
    }
    let (flow, live) = match found {
        OpenConversation::Memory(live) if live.core.stand().is_asking(&live.core.id, reply) => {
            (live.flow.plan.name.to_owned(), Some(live))
        }
        // The step was interrupted while it handled this failure.
        OpenConversation::Stored(stored) if run.is_its(&stored) => (stored.flow, None),
        OpenConversation::Stored(stored) if is_asking(&stored, reply) && stored.is_replayable() => {
            let ctx = run.ctx();
            match run.restore_stored(&stored, &ctx).await {
                Restored::AtWait(live) => (stored.flow, Some(live)),
                Restored::Moved(end) => return end,
            }
        }
        OpenConversation::Stored(stored) if is_asking(&stored, reply) => {
            let ctx = run.ctx();
            // Without a log, only the first question can be reached by running the step again.
            let is_first = stored.waits.is_some_and(|waits| waits.question == 0);
            let revived = is_first.then(|| run.revive(&stored, &ctx).ok()).flatten();
            (stored.flow, revived.map(|(live, _)| live))
        }
        found => return End::Stopped(found.into_live()),
    };
    if let Some(live) = live.filter(|live| live.core.count_rejection() <= REJECTIONS_MAX) {
        match run.converse(live, vec![Given::Rejected(error.clone())], false, false).await {
            End::Failed(failed) | End::FailedForGood(failed) => {
                if !is_returned_rejection(&failed) {
                    run.scope.report(failed);
                }
            }
            end => return end,
        }
    }
    let ended = RuntimeError::QuestionUndelivered {
        chat: run.chat(),
        flow,
        id: reply.to_owned(),
        source: error,
    };
    run.scope.report(ended);
    if let Some(content) = run.runtime.failure_message() {
        run.scope.notify("failed", content).await.unwrap_or_else(|error| run.scope.report(error));
    }
    End::Over
}

/// Returns `true` if the stored conversation is waiting for the answer to this reply.
fn is_asking(stored: &Checkpoint, reply: &str) -> bool {
    stored.stub.is_none()
        && stored.question_send().is_some_and(|send| {
            is_part_of_send(reply, &stored.conversation, (&stored.step, stored.visit), send)
        })
}

/// Returns `true` if only the replica that has the conversation in memory can deliver the error.
fn waits_elsewhere(stored: Option<&Checkpoint>, reply: &str) -> bool {
    let Some(stored) = stored else { return false };
    match stored.stub {
        // A stub does not record which question is open.
        Some(_) => reply.contains(&format!("/{}/", stored.conversation)),
        None if stored.is_replayable() => false,
        None => is_asking(stored, reply) && stored.waits.is_some_and(|waits| waits.question > 0),
    }
}

/// Returns `true` if the step only returned the error that its question had returned.
fn is_returned_rejection(error: &RuntimeError) -> bool {
    let RuntimeError::Step { source, .. } = error else { return false };
    matches!(source.downcast_ref::<ConvoError>(), Some(ConvoError::Send(ReplyError::Provider(_))))
}
