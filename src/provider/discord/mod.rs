//! Discord: the gateway to listen, REST to speak.
//!
//! ```no_run
//! use botmesh::provider::discord::Discord;
//! let discord = Discord::new("discord", "token"); // one replica listens, the others stand by
//! ```
//!
//! Problem of the gateway: whoever connects anew has to *identify*, which Discord allows a bot a thousand
//! times a day (after that it resets the token), and hears nothing of what was said before. What
//! replaces that is a *resume*: a session's id and the number of the last event that was handled. Idea: both
//! are the cursor, which moves in the commit that journals the messages it covers (guarantee D5). So
//! whichever replica is elected resumes where the last one stopped; events come again until they are
//! journaled, and their ids make each one turn. A heartbeat, too, tells Discord no more than what is
//! stored: what it still has to be able to say again is what no majority has.
//!
//! An identify is asked for before it is made, and paced by how many are left (`pace`), so that no
//! loop, on however many replicas, uses them up.
//!
//! A turn is made by what a user says, or does with a command, a button or a form; edits and deletions make
//! none, nor does what bots and webhooks say. In a guild the chat is the channel (or thread) and each
//! participant has their own key; a private channel is a chat of its own. A thread's id may be that of
//! the message it began with; it is a chat's and no message's, so the two never meet.
//!
//! *Interactions* are acknowledged after the commit that journals them, which promises the user an answer
//! within three seconds. The first reply to a command or form *becomes* that answer, by an edit: an edit
//! made twice is made once, which a follow-up message is not. Other replies are messages under a
//! nonce, which Discord makes once, too, for some minutes. A command that is handled without a reply
//! stays "thinking" until its token ends, a quarter of an hour later. A replica that dies between the two
//! leaves an interaction that Discord shows as failed; its reply comes as a message.
//!
//! The protocol is spoken here, over `tokio-tungstenite`, and not by `twilight-gateway`: a shard of that
//! counts an event as received when it has read it, acknowledges that number by heartbeat and resumes from
//! it, which is before it is journaled. Events are read as JSON: a field that nobody needs and that is
//! not what it was must not cost a message. The tests check both sides against twilight.
//! `tungstenite` logs whole frames at `trace`, and the token is in one of them: whoever sets up the log keeps
//! it and `tokio_tungstenite` below that, as the command line does.

pub(crate) mod account;
pub(crate) mod answerable;
pub(crate) mod edit;
pub(crate) mod event;
pub(crate) mod gateway;
pub(crate) mod interaction;
pub(crate) mod limits;
pub(crate) mod pace;
pub(crate) mod rest;
pub(crate) mod send;
pub(crate) mod session;
pub(crate) mod socket;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::link::Link;
use super::{
    Capabilities, Closed, Delivery, FileError, Gesture, Pace, Provider, ProviderError, Rate,
    SendError, SendLease, SentId, Webhook,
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

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        *self.link.lock() = Some(link.clone());
        self.interactions.begin();
        gateway::Gateway::new(self, link).run().await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_any(delivery, &Content::text(delivery.text.clone())).await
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
            let why = "its address is not one of Discord's".to_owned();
            return Err(FileError::Gone { why });
        }
        self.client.load(&file.id, &[], bytes_max).await
    }

    fn pace(&self, _chat: &ChatKey) -> Pace {
        // 50 calls a second are the limit of the whole bot, and not all are messages. Each channel's own is
        // learnt from the answers.
        Pace::default().all(Rate::per_second(45))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}
