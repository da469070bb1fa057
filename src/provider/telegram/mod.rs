//! A provider for the Telegram Bot API, using long polling or a webhook.
//!
//! ```no_run
//! use botmesh::provider::Secret;
//! use botmesh::provider::telegram::Telegram;
//! let polling = Telegram::new("telegram", "123:token"); // one replica polls, the others stand by
//! let webhook = Telegram::new("telegram", "123:token") // every replica receives
//!     .webhook("https://bot.example/webhooks/telegram", Secret::new("secret_token"));
//! ```
//!
//! # Long polling
//!
//! Requesting updates from an offset acknowledges all earlier ones. The provider therefore stores
//! the offset in the same commit as the updates, and polls again only after that commit. An update
//! is fetched repeatedly until it is committed, and is deduplicated by id, whether it arrives by
//! polling or by webhook.
//!
//! Telegram serves one poller at a time and ends the older request with 409. A new replica
//! therefore takes over immediately, and an unresponsive predecessor finds out that it was
//! replaced. Two programs that poll with the same token keep interrupting each other and each
//! receive only some messages. The provider reports this as an error.
//!
//! # Groups
//!
//! In a group, a bot receives only commands and replies to its own messages, unless it is an admin
//! or its privacy mode is off. The bot's questions in groups therefore prompt the user to reply.
//!
//! Each participant has a separate chat key, and each topic is a separate chat (`-100123/7`). A
//! group's id changes when it becomes a supergroup. The [`ChatMoved`](crate::bot::Event) event
//! reports this, and replies to the old id are sent to the new one.
//!
//! Each user's direct messages to a channel are also a separate chat (`-100123/dm7`).
//!
//! # Handled updates
//!
//! User messages and button presses start a turn. Edits, membership changes and messages from other
//! bots do not. Channel posts start a turn only with [`Telegram::channel_posts`].

pub(crate) mod account;
pub(crate) mod api;
mod draft;
pub(crate) mod edit;
pub mod entities;
pub(crate) mod load;
pub(crate) mod poll;
mod reaction;
mod rich;
mod rules;
pub(crate) mod send;
mod topic;
pub(crate) mod update;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hyper::Method;
use serde_json::Value;

use super::batch::Batch;
use super::link::Link;
use super::webhook::post::{ErrorBody, decode, unavailable};
use super::{
    Capabilities, Closed, Delivery, FileError, Gesture, Pace, Preview, Provider, ProviderError,
    Rate, SendError, SendLease, SentId, Webhook, WebhookRequest, WebhookResponse,
};
use crate::content::{Content, File, Platform};
use crate::store::Store;
use crate::types::{ChatKey, Message};

use update::presses;

pub use account::Telegram;

#[async_trait]
impl Provider for Telegram {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: self.webhook.is_none(), listed: 0, sends: true }
    }

    fn validate(&self) -> Result<(), String> {
        super::require_secret("token", &self.token)?;
        self.webhook
            .iter()
            .try_for_each(|(_, secret)| super::require_secret("secret", &secret.text()))
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.learn_name();
        match &self.webhook {
            None => {
                let rival = Default::default();
                poll::Poller { telegram: self, link, rival }.run().await
            }
            Some((url, secret)) => {
                let old_error = self.last_webhook_error().await;
                self.set_webhook(url, secret).await?;
                link.connected(&self.id, true);
                tokio::select! {
                    biased;
                    () = link.closing() => Ok(Closed::Asked),
                    closed = self.watch_webhook(url, secret, &link, old_error) => Ok(closed),
                }
            }
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_part(delivery, &Content::text(delivery.text.clone())).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        let me = self.call("getMe", None, super::probe::TIMEOUT).await;
        Some(super::probe::outcome(me.map_err(api::send_error)))
    }

    fn platform(&self) -> Platform {
        send::platform()
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.send_part(delivery, content).await
    }

    async fn edit(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        self.edit_message(delivery, sent, content).await
    }

    fn preview_interval(&self, chat: &ChatKey) -> Option<Duration> {
        self.draft_interval(chat)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        self.send_draft(preview).await
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        self.make_gesture(message, gesture).await
    }

    async fn load_file(
        &self,
        _chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.load(file, bytes_max).await
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        if self.per_second == 0 {
            return Pace::default();
        }
        // The limits are from Telegram's FAQ. All topics of a group count toward the group's limit.
        let recipient = chat.chat.split('/').next().unwrap_or_default();
        let pace = Pace::default().all(Rate::per_second(self.per_second)).recipient(recipient);
        if recipient.starts_with('-') {
            // A group's limit is low, so a 429 there rarely means that the whole bot is limited.
            Pace { evidence: 1, ..pace }.chat(Rate::new(20, Duration::from_secs(60)))
        } else {
            pace.chat(Rate::per_second(1).with_burst(20)).pauses()
        }
    }

    fn keeps_message_ids_on_rekey(&self) -> bool {
        // A supergroup numbers its messages from 1 again.
        false
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        self.webhook.is_some().then(|| Arc::new(self.clone()) as Arc<dyn Webhook>)
    }
}

#[async_trait]
impl Webhook for Telegram {
    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        if request.method != Method::POST.as_str() || !request.path.trim_matches('/').is_empty() {
            return ErrorBody::new(
                "not_found",
                "route not found; Telegram posts updates to the webhook's root",
            )
            .at(404);
        }
        let shown = request.header("x-telegram-bot-api-secret-token");
        let secret = self.webhook.as_ref().map(|(_, secret)| secret);
        if !secret.is_some_and(|secret| shown.is_some_and(|token| secret.is(token))) {
            return ErrorBody::new("bad_token", "invalid secret token").at(401);
        }
        match decode::<Value>(&request.body) {
            Ok(update) => {
                if let Err(why) = self.require_name(std::slice::from_ref(&update)).await {
                    return unavailable(why, Duration::from_secs(1));
                }
                let mut batch = Batch::default();
                self.unpack(&update, "update", &mut batch);
                let pressed = presses(&batch.messages);
                let answer = batch.answer(&self.id, link, store).await;
                if answer.status == 200 {
                    self.answer_presses(pressed);
                }
                answer
            }
            Err(response) => response,
        }
    }
}
