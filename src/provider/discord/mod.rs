//! A provider for Discord, which receives through the gateway and sends through the REST API.
//!
//! ```no_run
//! use botmesh::provider::discord::Discord;
//! let discord = Discord::new("discord", "token"); // one replica connects, the others stand by
//! ```
//!
//! # Sessions and failover
//!
//! A new gateway session must *identify*, and misses everything sent before it started. Discord
//! allows 1,000 identifies per day and resets the token beyond that. The provider therefore stores
//! the session id and the last event number in the same commit as the messages, so a newly elected
//! replica can *resume* the previous replica's session. Events are redelivered until they are
//! committed, and are deduplicated by id. Heartbeats also acknowledge only committed events.
//!
//! Before identifying, the provider checks the remaining quota and slows down as the quota shrinks.
//! A reconnect loop therefore cannot exhaust the quota, no matter how many replicas there are.
//!
//! # Handled events
//!
//! User messages, commands, button presses and form submissions start a turn. Edits, deletions and
//! messages from bots or webhooks do not. In a guild, the chat is the channel or thread, and each
//! participant has a separate chat key. A direct message channel is a single chat. A thread can
//! have the same id as its first message, but chat ids and message ids never conflict.
//!
//! # Interactions
//!
//! Discord requires an interaction to be acknowledged within three seconds. The provider commits
//! the interaction first and then acknowledges it. The first reply to a command or form edits the
//! deferred response, because edits are idempotent and follow-up messages are not. Other replies
//! are sent with a nonce, which Discord deduplicates for a few minutes.
//!
//! A command that gets no reply shows "thinking" until its token expires after 15 minutes. If a
//! replica fails between the commit and the acknowledgement, Discord shows the interaction as
//! failed, and the reply arrives as a regular message.
//!
//! # Implementation and logging
//!
//! The provider implements the gateway protocol over `tokio-tungstenite`, because
//! `twilight-gateway` acknowledges an event as soon as it is read, before it could be committed.
//! Events are parsed as untyped JSON, so a change to an unused field cannot cause a message to be
//! lost. The tests check both directions against twilight.
//!
//! At the `trace` level, `tungstenite` logs whole frames, including the token. If you configure
//! logging yourself, disable `trace` for `tungstenite` and `tokio_tungstenite`, as the command line
//! does.

pub(crate) mod account;
pub(crate) mod answerable;
pub(crate) mod edit;
pub(crate) mod event;
pub(crate) mod gateway;
pub(crate) mod interaction;
pub(crate) mod limits;
mod mentions;
pub(crate) mod pace;
pub(crate) mod rest;
mod rules;
pub(crate) mod send;
pub(crate) mod session;

use async_trait::async_trait;
use bytes::Bytes;

use super::link::Link;
use super::{
    Capabilities, Closed, Delivery, FileError, Gesture, Pace, Provider, ProviderError, Rate,
    SendError, SendLease, SentId,
};
use crate::content::{Content, File, Platform};
use crate::types::{ChatKey, Message};

pub use account::{Discord, intents};

impl Discord {
    /// Sends a part as the answer that somebody waits for, else as a message.
    async fn send_any(&self, delivery: &Delivery, content: &Content) -> Result<SentId, SendError> {
        match self.answer(delivery, content).await? {
            Some(sent) => Ok(sent),
            None => self.send_or_follow_up(delivery, content).await,
        }
    }

    /// Whether files of Discord's are at this address; or where this bot's API is.
    fn has_at(&self, url: &str) -> bool {
        let host = |url: &str| Some(url.parse::<hyper::Uri>().ok()?.authority()?.to_string());
        let Some(found) = host(url) else { return false };
        let discord = [".discordapp.com", ".discordapp.net"].iter().any(|end| found.ends_with(end));
        discord && url.starts_with("https://") || host(&self.base_url) == Some(found)
    }
}

#[async_trait]
impl Provider for Discord {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: true, listed: 0, sends: true }
    }

    /// A session that cannot be resumed counts against Discord's daily limit of logins.
    fn takeover_wait(&self) -> std::time::Duration {
        std::time::Duration::from_secs(5)
    }

    fn validate(&self) -> Result<(), String> {
        super::require_secret("token", &self.token)
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        *self.link.lock() = Some(link.clone());
        self.interactions.begin();
        // Another attempt would fail in the same way, and use up the daily quota of logins.
        let rejected = *self.rejected.lock();
        if let Some((_, why)) = rejected.filter(|(intents, _)| *intents == self.intents) {
            return Ok(Closed::Refused(why));
        }
        let closed = gateway::Gateway::new(self, link).run().await?;
        if let Closed::Refused(why) = closed {
            *self.rejected.lock() = Some((self.intents, why));
        }
        Ok(closed)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_any(delivery, &Content::text(delivery.text.clone())).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        let route = rest::Route { by: "probe", shared: true };
        let me = self.call(hyper::Method::GET, "/users/@me", route, None, super::probe::TIMEOUT);
        Some(super::probe::outcome(me.await.map_err(rest::send_error)))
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
        self.send_any(delivery, content).await
    }

    async fn edit(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        self.edit_message(delivery, sent, content).await
    }

    async fn placeholder(&self, delivery: &Delivery) -> Result<Option<SentId>, SendError> {
        let asked = self.answerable(&delivery.in_reply_to).await?;
        // An earlier attempt of this delivery may have failed.
        let is_thinking =
            asked.is_some_and(|asked| asked.answer.is_none_or(|id| id == delivery.id));
        Ok(is_thinking.then(|| SentId(edit::ORIGINAL.to_owned())))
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
        if !self.has_at(&file.id) {
            let why = "the file URL does not belong to Discord".to_owned();
            return Err(FileError::Gone { why });
        }
        self.client.load(&file.id, &[], bytes_max).await
    }

    fn pace(&self, _chat: &ChatKey) -> Pace {
        // The limits of each route are learned from the responses.
        match self.per_second {
            0 => Pace::default(),
            messages => Pace::default().all(Rate::per_second(messages)),
        }
    }

    fn stored_rows(&self) -> &'static [super::StoredRows] {
        use super::StoredRows;
        // An interaction's row holds only a token, which expires after 15 minutes.
        const { &[StoredRows::account("identified"), StoredRows::account("interaction:")] }
    }
}
