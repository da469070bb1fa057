//! Telegram, by the Bot API: long polling or a webhook.
//!
//! ```no_run
//! use botmesh::provider::Secret;
//! use botmesh::provider::telegram::Telegram;
//! let polling = Telegram::new("telegram", "123:token"); // one replica polls, the others stand by
//! let webhook = Telegram::new("telegram", "123:token") // every replica receives
//!     .webhook("https://bot.example/webhooks/telegram", Secret::new("of_its_own"));
//! ```
//!
//! Problem of polling: asking for updates from an offset on *is* the acknowledgement of all before
//! it, and Telegram serves one poller at a time. Idea: the offset is a cursor, written in the commit
//! that journals the updates before it (guarantee D5), and the next question is asked after that commit.
//! So an update is asked for again until it is journaled, and its id makes it one turn however often
//! it comes, by whichever way.
//!
//! Of two that poll, Telegram ends the older one's question (409). So a successor is let in at once, and a
//! predecessor that froze hears that it is over. Two programs that poll with one token end each other without
//! end, and each gets a part of the messages: that is told as an error.
//!
//! In a group a bot hears commands and replies to its own messages, unless it is an admin or its privacy mode is
//! off. So there its questions ask for a reply.
//!
//! A turn is made by what a user says or presses; edits, what members do, what other bots say and what is posted
//! in channels ([`Telegram::channel_posts`]) make none. In a group each participant has their own chat key, and a topic is a chat (`-100123/7`). A group that becomes a supergroup has another id: the
//! event [`ChatMoved`](crate::bot::Event) tells of it, and what is sent to the old id goes to the new.

pub(crate) mod account;
pub(crate) mod api;
pub(crate) mod edit;
pub mod entities;
pub(crate) mod load;
pub(crate) mod poll;
pub(crate) mod send;
pub(crate) mod update;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hyper::Method;
use serde_json::Value;

use super::batch::Batch;
use super::link::Link;
use super::webhook::post::{ErrorBody, decode};
use super::{
    Capabilities, Closed, Delivery, FileError, Gesture, Pace, Provider, ProviderError, Rate,
    SendError, SendLease, SentId, Webhook, WebhookRequest, WebhookResponse,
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

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.learn_name();
        match &self.webhook {
            None => {
                let rival = Default::default();
                poll::Poller { telegram: self, link, rival }.run().await
            }
            Some((url, secret)) => {
                self.set_webhook(url, secret).await?;
                link.connected(&self.id, true);
                tokio::select! {
                    biased;
                    () = link.closing() => Ok(Closed::Asked),
                    closed = self.watch_webhook(url, secret, &link) => Ok(closed),
                }
            }
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_part(delivery, &Content::text(delivery.text.clone())).await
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
        // As Telegram's FAQ has it; of a group the id is negative.
        let by_chat = match chat.chat.starts_with('-') {
            true => Rate::new(20, Duration::from_secs(60)),
            false => Rate::new(20, Duration::from_secs(20)),
        };
        Pace::default().all(Rate::per_second(self.per_second)).chat(by_chat).pauses()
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
            return ErrorBody::new("not_found", "Telegram posts updates here").at(404);
        }
        let shown = |name: &str| request.headers.iter().find(|header| header.0 == name);
        let shown = shown("x-telegram-bot-api-secret-token");
        let secret = self.webhook.as_ref().map(|(_, secret)| secret);
        if !secret.is_some_and(|secret| shown.is_some_and(|(_, token)| secret.is(token))) {
            return ErrorBody::new("bad_token", "the secret token is another").at(401);
        }
        match decode::<Value>(&request.body) {
            Ok(update) => {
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
