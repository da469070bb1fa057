//! Handles the news that a reply has failed (see `delivery::failures`).
//!
//! A late failure becomes an error event and an undelivered reply. If the reply is part of the
//! question that the conversation is waiting at, that question returns an error.
//!
//! The reply or the conversation may exist only in another replica's memory. The message is then
//! passed from replica to replica, and only the last one to receive it acts on it.

use serde::Deserialize;

use super::give_on::Given as Passed;
use super::replay::Restored;
use super::state::{End, OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::core::Given;
use crate::bot::conversation::position::is_part_of_send;
use crate::bot::delivery::failures::{self, Failure, Subject};
use crate::bot::delivery::undelivered;
use crate::bot::error::{ConvoError, ReplyError, RuntimeError};
use crate::bot::services::live_chats::Held;
use crate::bot::services::recent::SentReply;
use crate::provider::{SendError, SentId};

/// The number of consecutive undelivered questions that a conversation can recover from.
const REJECTIONS_MAX: u32 = 3;

/// The result of looking up the reply that failed.
enum Lookup {
    /// Another replica has the message now.
    PassedOn,
    /// This turn has nothing more to do.
    Done,
    /// The conversation may be waiting for an answer to the reply with this id.
    Reply(String),
}

impl TurnRun {
    pub(crate) async fn reply_failed(&self, held: &mut Held) {
        let found = match self.look(held).await {
            Ok(found) => found,
            Err(error) => return self.failed(error).await,
        };
        let stored = match &found {
            OpenConversation::Stored(stored) => Some(&**stored),
            _ => None,
        };
        let lookup = self.look_up_failure(stored).await;
        let end = match lookup {
            Ok((Lookup::Reply(reply), error)) => self.reject_question(found, &reply, error).await,
            Ok((Lookup::Done, _)) => End::Stopped(found.into_live()),
            other => {
                if let Some(live) = found.into_live() {
                    self.put(held, live);
                }
                let Err(error) = other else { return };
                End::Failed(error)
            }
        };
        self.finish(end, held).await;
    }

    /// Finds the reply, and reports it unless that has been done.
    async fn look_up_failure(
        &self,
        stored: Option<&Checkpoint>,
    ) -> Result<(Lookup, SendError), RuntimeError> {
        let message = self.scope.message();
        let failure =
            Failure::deserialize(&message.extra).map_err(|error| RuntimeError::Message {
                chat: self.chat(),
                id: message.id.clone(),
                why: error.to_string(),
            })?;
        let error = failure.error();
        let lookup = match failure.subject {
            Subject::Late { sent, tracking_id } => {
                self.report_late(stored, SentId(sent), tracking_id, &error).await?
            }
            Subject::Reported { reply }
                if waits_elsewhere(stored, &reply) && self.pass_on().await? =>
            {
                Lookup::PassedOn
            }
            Subject::Reported { reply } => Lookup::Reply(reply),
        };
        Ok((lookup, error))
    }

    async fn report_late(
        &self,
        stored: Option<&Checkpoint>,
        sent: SentId,
        tracking_id: Option<String>,
        error: &SendError,
    ) -> Result<Lookup, RuntimeError> {
        let (services, chat) = (&*self.runtime.services, self.scope.chat());
        let retained =
            failures::find_retained(services, chat, tracking_id.as_ref().unwrap_or(&sent.0)).await;
        let retained =
            retained.map_err(|source| RuntimeError::Store { chat: self.chat(), source })?;
        let is_retained = retained.is_some();
        let reply = match retained {
            Some(reply) => Some(reply),
            None => self.find_in_memory(&sent).await?,
        };
        let Some(reply) = reply else {
            if self.pass_on().await? {
                return Ok(Lookup::PassedOn);
            }
            let error = RuntimeError::UnknownReplyFailed {
                chat: self.chat(),
                sent: sent.0,
                source: error.clone(),
            };
            self.runtime.events.error(Some(self.chat()), error);
            return Ok(Lookup::Done);
        };
        let is_elsewhere = waits_elsewhere(stored, &reply.id);
        if is_elsewhere && is_retained && self.pass_on().await? {
            return Ok(Lookup::PassedOn);
        }
        // Other replicas cannot find a reply that is only in this one's memory, so they need its id.
        let forwards = reply.chat != *chat || is_elsewhere && !is_retained;
        if forwards {
            failures::notify_conversation(services, &reply.chat, &reply.id, error).await;
        }
        self.store_undelivered(&reply, error).await?;
        Ok(if forwards { Lookup::Done } else { Lookup::Reply(reply.id) })
    }

    /// Finds a reply that this replica has sent, unless the chat's data has been deleted since.
    async fn find_in_memory(&self, sent: &SentId) -> Result<Option<SentReply>, RuntimeError> {
        let services = &*self.runtime.services;
        let Some(reply) = failures::find_recent(services, self.scope.chat(), sent).await else {
            return Ok(None);
        };
        match failures::is_forgotten(services, &reply).await {
            Ok(is_forgotten) => Ok((!is_forgotten).then_some(reply)),
            Err(source) => Err(RuntimeError::Store { chat: self.chat(), source }),
        }
    }

    async fn store_undelivered(
        &self,
        reply: &SentReply,
        error: &SendError,
    ) -> Result<(), RuntimeError> {
        let (services, chat) = (&*self.runtime.services, reply.chat.to_string());
        let stored =
            undelivered::keep(services, &reply.chat, &reply.id, reply.content(), error.to_string());
        stored.await.map_err(|source| RuntimeError::Commit { chat: self.chat(), source })?;
        let error = RuntimeError::Send {
            chat: chat.clone(),
            id: reply.id.clone(),
            source: error.clone().into(),
        };
        services.events.error(Some(chat), error);
        Ok(())
    }

    /// Passes the message to a replica that has not seen it. Returns `false` if there is none.
    async fn pass_on(&self) -> Result<bool, RuntimeError> {
        Ok(matches!(self.give_on_now().await?, Passed::Away))
    }

    /// Makes the open question return `error` if `reply` is a part of it.
    async fn reject_question(&self, found: OpenConversation, reply: &str, error: SendError) -> End {
        // The question is repeated when the human hands the chat back.
        if matches!(self.with_person().await, Ok(Some(_))) {
            return End::Stopped(found.into_live());
        }
        let (flow, live) = match found {
            OpenConversation::Memory(live) if live.core.stand().is_asking(&live.core.id, reply) => {
                (live.flow.plan.name.to_owned(), Some(live))
            }
            // The step was interrupted while it handled this failure.
            OpenConversation::Stored(stored) if self.is_its(&stored) => (stored.flow, None),
            OpenConversation::Stored(stored)
                if is_asking(&stored, reply) && stored.is_replayable() =>
            {
                let ctx = Ctx::new(self.scope.clone(), self.runtime.services.clone());
                match self.restore_stored(&stored, &ctx).await {
                    Restored::AtWait(live) => (stored.flow, Some(live)),
                    Restored::Moved(end) => return end,
                }
            }
            OpenConversation::Stored(stored) if is_asking(&stored, reply) => {
                let ctx = Ctx::new(self.scope.clone(), self.runtime.services.clone());
                // Without a log, only the first question can be reached by running the step again.
                let is_first = stored.waits.is_some_and(|waits| waits.question == 0);
                let revived = is_first.then(|| self.revive(&stored, &ctx).ok()).flatten();
                (stored.flow, revived.map(|(live, _)| live))
            }
            found => return End::Stopped(found.into_live()),
        };
        if let Some(live) = live.filter(|live| live.core.count_rejection() <= REJECTIONS_MAX) {
            match self.converse(live, vec![Given::Rejected(error.clone())], false, false).await {
                End::Failed(failed) | End::FailedForGood(failed) => {
                    if !is_returned_rejection(&failed) {
                        self.runtime.events.error(Some(self.chat()), failed);
                    }
                }
                end => return end,
            }
        }
        let ended = RuntimeError::QuestionUndelivered {
            chat: self.chat(),
            flow,
            id: reply.to_owned(),
            source: error,
        };
        self.runtime.events.error(Some(self.chat()), ended);
        if let Some(content) = self.runtime.failure_message() {
            let id = format!("{}/{}/failed", self.scope.chat(), self.scope.origin());
            if let Err(source) = self.scope.send(id.clone(), content).await {
                let error = RuntimeError::Send { chat: self.chat(), id, source };
                self.runtime.events.error(Some(self.chat()), error);
            }
        }
        End::Over
    }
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
