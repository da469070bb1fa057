//! An email provider that receives by IMAP or [`Email::ingest`], and replies by SMTP.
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
//! Each correspondent is a chat, identified by their lowercase address. Replies go to that address,
//! in the thread of the email that they answer. `Reply-To` is available as `extra.reply_to` but is
//! not used, because someone who forges `From` could otherwise redirect the replies. The message
//! text excludes quoted history, which is available as `extra.quoted`.
//!
//! # Reading a mailbox
//!
//! One replica reads the mailbox (see [`Capabilities::exclusive_session`]). It stores its position
//! (UIDVALIDITY and UID) in the same commit as the emails. It waits in IDLE for at most
//! [`Email::probe_every`] before checking again, so an unresponsive server is detected within that
//! interval plus the response timeout. If the mailbox is rebuilt and renumbered, the provider finds
//! new emails by arrival time and `Message-ID`.
//!
//! Without [`Email::imap`], pass emails to [`Email::ingest`] on any replica.
//!
//! # Mail loops
//!
//! Automated emails, such as bounces, mailing list posts and out-of-office replies (RFC 3834), do
//! not start a turn. [`Email::rate_limit`] stops auto-responders that do not identify themselves.
//! The bot marks its own replies as automated. A reply that bounces is stored as undelivered.

pub(crate) mod account;
mod attachments;
pub(crate) mod automatic;
mod bounce;
pub(crate) mod files;
pub(crate) mod html;
pub(crate) mod identity;
pub(crate) mod incoming;
pub(crate) mod mailbox;
pub(crate) mod mailbox_name;
pub(crate) mod poll;
mod probe;
pub(crate) mod quoted;
pub(crate) mod read;
pub(crate) mod send;
pub(crate) mod server;
mod smtp_errors;
pub(crate) mod thread;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::link::Link;
use super::{
    Capabilities, Closed, Delivery, FileError, Pace, Provider, ProviderError, SendError, SendLease,
    SentId,
};
use crate::content::{Content, File, Kind, Platform};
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

    fn validate(&self) -> Result<(), String> {
        let mut servers = self.source.iter().map(|source| &source.server).chain(&self.smtp);
        servers.try_for_each(|server| match &server.login {
            Some((_, server::Login::Password(password))) => {
                super::require_secret("password", password)
            }
            Some((_, server::Login::Token(_))) | None => Ok(()),
        })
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

    async fn probe(&self) -> Option<Result<(), SendError>> {
        Some(self.probe_servers().await)
    }

    fn platform(&self) -> Platform {
        // A third more on the way; most servers take 25 MB.
        Platform::text_only("email").native(&[Kind::Markup]).files(&Kind::MEDIA, 18 << 20)
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.send_reply(delivery, content).await
    }

    fn tracking_id(&self, reply_id: &str) -> Option<String> {
        Some(self.message_id(reply_id))
    }

    async fn load_file(
        &self,
        _chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.load(file, bytes_max).await
    }

    fn pace(&self, _chat: &ChatKey) -> Pace {
        // Mail servers limit each client's connections, so reminders must leave some for replies.
        Pace { pause: self.pauses.latest(""), background_max: Some(8), ..Pace::default() }
    }

    fn send_timeout(&self) -> Duration {
        self.sending_max()
    }

    fn stored_rows(&self) -> &'static [super::StoredRows] {
        thread::ROWS
    }
}
