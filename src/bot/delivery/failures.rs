//! Queues the news of a failed reply for its chat, and finds the reply that a late failure refers to.
//!
//! A failure can reach any replica, more than once, and even before the send has returned. It is
//! therefore journaled as a message of the bot's own. The journal deduplicates it, retains it through
//! a failover, and orders it before the user's next message. `turn::failures` handles it.
//!
//! Replicas before protocol version 9 would route such a message to a handler. Until all are
//! upgraded, and without durability, the message takes a turn on this replica without being journaled.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::record;
use super::tags::digest;
use crate::bot::services::intake::Begun;
use crate::bot::services::recent::SentReply;
use crate::bot::services::{Phase, Services};
use crate::provider::{
    ContentBody, DeliverError, DeliveryFailure, Provider, Receipt, SendError, SentId,
};
use crate::store::{Authority, Feature, Op, StoreError};
use crate::types::{ChatKey, Message, hidden};

/// The kind of the messages that contain a [`Failure`].
pub(crate) const KIND_FAILURE: &str = "botmesh.failure";
/// The number of replies that are retained for each chat of a provider that has tracking ids.
const RETAINED: u32 = 32;
/// The number of characters that are retained from a platform's explanation.
const WHY_CHARS_MAX: usize = 1_000;
/// How long a failure waits for a send in flight, whose response may contain the failure's id.
const SEND_WAIT: Duration = Duration::from_secs(10);
/// The attempts to queue a notification, which together outlast an election, and their interval.
const NOTIFY_TRIES_MAX: u32 = 10;
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// The `extra` field of a message of kind [`KIND_FAILURE`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) subject: Subject,
    why: String,
    window_closed: bool,
}

/// Identifies the reply that failed.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Subject {
    /// The platform's ids. The reply still has to be found and reported.
    Late { sent: String, tracking_id: Option<String> },
    /// The id of a reply that was already reported. Only its conversation has to be notified.
    Reported { reply: String },
}

impl Failure {
    fn new(subject: Subject, error: &SendError) -> Self {
        let (why, window_closed) = match error {
            SendError::WindowClosed { why } => (why.clone(), true),
            SendError::Refused { why } => (why.clone(), false),
            error => (error.to_string(), false),
        };
        Self { subject, why: why.chars().take(WHY_CHARS_MAX).collect(), window_closed }
    }

    pub(crate) fn error(&self) -> SendError {
        let why = self.why.clone();
        if self.window_closed {
            SendError::WindowClosed { why }
        } else {
            SendError::Refused { why }
        }
    }

    fn into_message(self, chat: ChatKey) -> Message {
        let id = match &self.subject {
            // A reply that was resent after a crash has several platform ids, but one tracking id.
            Subject::Late { sent, tracking_id } => {
                format!("late-{}", digest(tracking_id.as_ref().unwrap_or(sent)))
            }
            Subject::Reported { reply } => format!("rejected-{}", digest(reply)),
        };
        let mut message = Message::text(id, chat, "");
        message.kind = KIND_FAILURE.to_owned();
        message.extra = serde_json::json!(self);
        message
    }
}

/// Returns the number of replies that the outbox has to retain after this one is added.
pub(crate) fn retained(services: &Services, provider: &dyn Provider, reply: &str) -> u32 {
    if services.mode.is_journaled() && provider.tracking_id(reply).is_some() { RETAINED } else { 0 }
}

/// Accepts a provider's report.
pub(crate) async fn report(
    services: &Services,
    failure: DeliveryFailure,
) -> Result<(), DeliverError> {
    let DeliveryFailure { chat, sent, tracking_id, error } = failure;
    let recent = &services.sender.recent;
    let channel = chat.channel.clone();
    let chat = match recent.find(&chat, &sent) {
        // Only the sender knows the participant, if the platform names just the group.
        Some(reply) if reply.chat.chat == chat.chat => reply.chat,
        _ => chat,
    };
    let failure = Failure::new(Subject::Late { sent: sent.0.clone(), tracking_id }, &error);
    match queue(services, failure.into_message(chat)).await {
        Ok(()) => recent.mark_reported(&channel, &sent),
        // A redelivery would be just as invalid.
        Err(error @ DeliverError::Invalid { .. }) => {
            tracing::warn!(provider = %channel, %error, "ignoring an invalid delivery failure report");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Accepts a failed receipt that a provider passed to `Link::notice` without a `Batch`.
pub(crate) fn report_receipt(services: &Arc<Services>, receipt: &Receipt) {
    let Some(failure) = DeliveryFailure::from_receipt(receipt) else { return };
    if services.sender.recent.is_reported(&failure.chat.channel, &failure.sent) {
        return;
    }
    let shared = services.clone();
    services.tasks.spawn(async move {
        if let Err(error) = report(&shared, failure).await {
            tracing::error!(%error, "failed to store a delivery failure report; use Link::report_failure to retry");
        }
    });
}

/// Notifies the chat's conversation, if there is one, that this reply has failed.
pub(crate) async fn notify_conversation(
    services: &Services,
    chat: &ChatKey,
    reply: &str,
    error: &SendError,
) {
    // A post is never a question, and a broadcast can fail for thousands of chats.
    if reply.rsplit('/').next().is_some_and(|last| last.starts_with("post")) {
        return;
    }
    let failure = Failure::new(Subject::Reported { reply: reply.to_owned() }, error);
    let message = failure.into_message(chat.clone());
    for attempt in 1..=NOTIFY_TRIES_MAX {
        let Err(error) = queue(services, message.clone()).await else { return };
        if attempt == NOTIFY_TRIES_MAX || services.phase() > Phase::Open {
            let chat = hidden(&chat.to_string());
            return tracing::error!(%chat, %error, "failed to notify a conversation that its reply was not delivered");
        }
        services.clock.sleep_until(services.clock.now() + RETRY_WAIT).await;
    }
}

async fn queue(services: &Services, message: Message) -> Result<(), DeliverError> {
    let unavailable = |why: String| DeliverError::Unavailable { why, retry_after: RETRY_WAIT };
    let admit = record::admit(&message)?;
    if services.mode.is_journaled() && services.store.supports(Feature::Version9) {
        let posted = services.store.commit(Authority::Nobody, vec![Op::Post(admit)]).await;
        return posted.map(drop).map_err(|error| unavailable(error.to_string()));
    }
    if services.phase() > Phase::Open {
        return Err(unavailable("this replica is shutting down".to_owned()));
    }
    let taking = match services.intake.begin(message) {
        Begun::New(taking) => taking,
        Begun::Known { .. } => return Ok(()),
        Begun::Taking => {
            return Err(unavailable(
                "an identical delivery failure report is already being processed".to_owned(),
            ));
        }
    };
    let ticket = services.coordinator.take_ticket(taking.chat()).await;
    let ticket = ticket.map_err(|error| unavailable(error.to_string()))?;
    if let Some(begin_turn) = services.begin_turn.get() {
        begin_turn(ticket, taking.taken());
    }
    Ok(())
}

/// Finds a reply among those that the cluster retains.
pub(crate) async fn find_retained(
    services: &Services,
    chat: &ChatKey,
    id: &str,
) -> Result<Option<SentReply>, StoreError> {
    let Some(provider) =
        services.providers.get(&chat.channel).filter(|_| services.mode.is_journaled())
    else {
        return Ok(None);
    };
    let (room, mut after) = (chat.room(), 0);
    loop {
        let page = services.store.outbox_page(&room, after).await?;
        let Some(last) = page.last() else { return Ok(None) };
        after = last.number;
        let is_it = |reply: &str| {
            reply == id || provider.tracking_id(reply).is_some_and(|found| found == id)
        };
        if let Some(entry) = page.into_iter().find(|entry| is_it(&entry.id)) {
            let (participant, _, content) = ContentBody::decode(&entry.body).into_parts();
            return Ok(Some(SentReply::new(
                entry.id,
                ChatKey { participant, ..chat.clone() },
                &content,
            )));
        }
    }
}

/// Returns `true` if `forget` has deleted a reply that is still in this replica's memory.
///
/// A reply list that is not full has dropped no reply to make space.
pub(crate) async fn is_forgotten(
    services: &Services,
    reply: &SentReply,
) -> Result<bool, StoreError> {
    let Some(provider) = services.providers.get(&reply.chat.channel) else { return Ok(false) };
    let limit = retained(services, provider.as_ref(), &reply.id) as usize;
    // A replica of an earlier release empties the list with each reply.
    if limit == 0 || !services.store.supports(Feature::Version9) {
        return Ok(false);
    }
    let listed = services.store.outbox(&reply.chat.room(), 0, limit).await?;
    Ok(listed.len() < limit && listed.iter().all(|entry| entry.id != reply.id))
}

/// Finds a reply that this replica has sent, or is about to receive the platform's response for.
pub(crate) async fn find_recent(
    services: &Services,
    chat: &ChatKey,
    sent: &SentId,
) -> Option<SentReply> {
    let recent = &services.sender.recent;
    let until = services.clock.now() + SEND_WAIT;
    loop {
        let ended = recent.ended.notified();
        // A send is recorded before it ends, so this order cannot miss it.
        let is_sending = recent.is_sending(chat);
        let found = recent.find(chat, sent);
        if found.is_some() || !is_sending {
            return found;
        }
        tokio::select! {
            biased;
            () = services.clock.sleep_until(until) => return None,
            () = ended => {}
        }
    }
}
