//! Email: read by IMAP or handed in, answered by SMTP.
//!
//! ```no_run
//! # fn main() -> Result<(), botmesh::provider::email::AddressError> {
//! use botmesh::provider::email::{Email, Server};
//! let email = Email::new("mail", "shop@example.org")?
//!     .imap(Server::tls("imap.example.org", 993).login("shop", "secret"), "INBOX")
//!     .smtp(Server::starttls("smtp.example.org", 587).login("shop", "secret"));
//! # Ok(())
//! # }
//! ```
//!
//! A chat is a correspondent: their address in lower case. Replies go to it, in the thread of the mail
//! that they answer (`Reply-To` is told in `extra.reply_to` and not followed: whoever forges a `From` would
//! have the answers sent to themselves). The text is what the author wrote, without what their program
//! repeated below it, which is `extra.quoted`.
//!
//! Problem of reading: a mailbox remembers for nobody what they have read, a connection that died looks
//! like a quiet one, and a rebuilt mailbox numbers its mails anew. Idea: one replica reads
//! ([`Capabilities::exclusive_session`]) and keeps (UIDVALIDITY, UID) as its cursor, which moves in the
//! commit that journals what it covers (guarantee D5); it idles for [`Email::probe_every`] at most and looks
//! again, so a silent server is noticed within that and an answer's time; and after a rebuild it
//! looks through the mailbox by arrival and `Message-ID`. Without [`Email::imap`] mail comes by
//! [`Email::ingest`], at any replica.
//!
//! What a program wrote makes no turn: bounces, lists, absence notes (RFC 3834). One that does not say so
//! is stopped by [`Email::rate_limit`]. Replies say that a program wrote them.

pub(crate) mod account;
pub(crate) mod automatic;
pub(crate) mod files;
pub(crate) mod html;
pub(crate) mod identity;
pub(crate) mod incoming;
pub(crate) mod mailbox;
pub(crate) mod mailbox_name;
pub(crate) mod poll;
pub(crate) mod quoted;
pub(crate) mod read;
pub(crate) mod send;
pub(crate) mod server;
pub(crate) mod thread;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::link::Link;
use super::{
    Capabilities, Closed, Delivery, FileError, Provider, ProviderError, SendError, SendLease,
    SentId, Webhook,
};
use crate::content::{Content, File, Kind, MEDIA, Platform};
use crate::types::ChatKey;

pub use account::{AddressError, Email, Ingested};
pub use server::Server;

#[async_trait]
impl Provider for Email {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: self.source.is_some(), listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        *self.link.lock() = Some(link.clone());
        match &self.source {
            Some(mailbox) => poll::Reader { email: self, mailbox, link }.run().await,
            None => {
                link.connected(&self.id, true);
                link.closing().await;
                Ok(Closed::Asked)
            }
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_reply(delivery, &Content::text(delivery.text.clone())).await
    }

    fn platform(&self) -> Platform {
        // A third more on the way; most servers take 25 MB.
        Platform::text_only("email").native(&[Kind::Markup]).files(&MEDIA, 18 << 20)
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.send_reply(delivery, content).await
    }

    async fn load_file(
        &self,
        _chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.load(file, bytes_max).await
    }

    fn send_timeout(&self) -> Duration {
        self.sending_max()
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}
