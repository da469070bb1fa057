//! A provider for Slack, which receives through Socket Mode or the Events API.
//!
//! ```no_run
//! use botmesh::provider::Secret;
//! use botmesh::provider::slack::Slack;
//! let without_public_url = Slack::socket_mode("slack", "xoxb-…", "xapp-…");
//! let with_webhook = Slack::events_api("slack", "xoxb-…", Secret::new("signing secret"));
//! ```
//!
//! # Receiving
//!
//! Every replica receives, because Slack sends each event to only one connection. An event is
//! acknowledged after it is committed. If the commit does not finish within Slack's limit of three
//! seconds, the event is not acknowledged, and Slack retries it. A message's id consists of its
//! channel and timestamp, so retries are deduplicated, and so is a mention that arrives both as
//! `message` and as `app_mention`.
//!
//! User messages, slash commands, button taps and list selections start a turn. Edits, deletions
//! and messages from bots do not. Each thread is a separate chat (`C123/1712345678.000100`). In a
//! channel, each participant has a separate chat key.
//!
//! # Sending
//!
//! Text is sent as `rich_text` blocks, in which Slack interprets no character. Use
//! [`Content::native`] to mention a user or to send other blocks. Slack has no idempotency key, so
//! a reply whose outcome is unknown follows the bot's [`OnUnknown`](crate::bot::OnUnknown) policy.
//!
//! # Implementation
//!
//! The provider does not use `slack-morphism`. It needs to know whether a failed request may have
//! arrived, and to parse events as untyped JSON, so that a change to an unused field cannot cause
//! a message to be lost. The HTTP and WebSocket clients that other providers use do both, and add
//! nothing to the build. The tests check both directions against Slack's Python SDK.

mod account;
mod answers;
mod api;
mod blocks;
mod emoji;
mod event;
mod failures;
mod files;
mod receive;
mod send;
mod socket_mode;
mod stream;
mod text;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use self::account::{Place, Transport};
use super::{
    Closed, Delivery, FileError, Gesture, Link, Pace, Preview, Provider, ProviderError, Rate,
    SendError, SendLease, SentId, StoredRows, Webhook,
};
use crate::content::{Content, File, Platform};
use crate::types::{ChatKey, Message};

pub use account::Slack;

#[async_trait]
impl Provider for Slack {
    fn id(&self) -> &str {
        &self.id
    }

    fn validate(&self) -> Result<(), String> {
        self.validate_secrets()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        *self.shared.link.lock() = Some(link.clone());
        self.supervise(&link).await.map_err(|why| ProviderError { provider: self.id.clone(), why })
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_part(delivery, &Content::text(delivery.text.clone())).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        Some(super::probe::outcome(self.authenticate().await.map_err(SendError::from)))
    }

    fn platform(&self) -> Platform {
        blocks::platform()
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
        _delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        self.edit_message(sent, content).await
    }

    fn preview_interval(&self, chat: &ChatKey) -> Option<Duration> {
        self.streams_in(chat).then_some(stream::INTERVAL)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        self.show_preview(preview).await
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        match gesture {
            Gesture::React(emoji) => self.react(message, emoji).await,
            // Slack has no typing indicator or read receipt for apps.
            Gesture::Typing | Gesture::Read => Ok(()),
        }
    }

    async fn load_file(
        &self,
        _chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.download(file, bytes_max).await
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        // All threads of a channel count toward the channel's limit.
        let pace = Pace::default().recipient(Place::of(chat).channel);
        match self.per_second {
            0 => pace,
            all => pace.all(Rate::per_second(all)).chat(Rate::per_second(1).with_burst(5)).pauses(),
        }
    }

    fn stored_rows(&self) -> &'static [StoredRows] {
        // These rows hold only a URL or a timestamp, and expire within a day.
        const { &[StoredRows::account(send::RESPONSE_ROWS), StoredRows::account(stream::ROWS)] }
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        let Transport::EventsApi(secret) = &self.transport else { return None };
        Some(Arc::new(webhook::EventsApi { slack: self.clone(), secret: secret.clone() }))
    }
}
