//! A provider for Matrix, using the client-server API of a homeserver.
//!
//! ```no_run
//! use botmesh::provider::matrix::Matrix;
//! let matrix = Matrix::new("matrix", "https://matrix.example.org", "access token");
//! ```
//!
//! One replica receives events with `/sync`, and stores its position in the same commit as the
//! messages. If the homeserver omits events, for example after an outage, the provider reads them
//! from the room's history before it handles that room's newer messages.
//!
//! All replicas must use the same access token. A homeserver deduplicates sends by device and
//! transaction id, and the provider derives that id from the reply's id. A reply that another
//! replica resends after a failover therefore appears once.
//!
//! A chat key consists of the room and the sender, however many members the room has. A thread is
//! a separate chat (`!room:example.org/$root`). Encrypted rooms are not supported.
//!
//! # Why there is no Matrix crate
//!
//! `matrix-sdk` 0.19 needs Rust 1.96, and keeps the sync position in its own store. `ruma` 0.17
//! needs Rust 1.89. It provides only types, and this provider makes about ten kinds of request.

mod account;
mod api;
mod backfill;
mod cursor;
mod event;
mod media;
mod rooms;
mod send;
mod sync;
mod text;

use async_trait::async_trait;
use bytes::Bytes;

use super::{
    ACCOUNT_EVIDENCE, Capabilities, Closed, Delivery, FileError, Gesture, Link, Pace, Provider,
    ProviderError, Rate, SendError, SendLease, SentId, StoredRows,
};
use crate::content::{Content, File, Platform};
use crate::types::{ChatKey, Message};

pub use account::Matrix;

#[async_trait]
impl Provider for Matrix {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: true, listed: 0, sends: true }
    }

    fn validate(&self) -> Result<(), String> {
        self.check_settings()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        tokio::select! {
            biased;
            () = link.closing() => Ok(Closed::Asked),
            closed = sync::run(self, &link) => closed,
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_part(delivery, &Content::text(delivery.text.clone())).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        Some(super::probe::outcome(self.whoami().await.map_err(SendError::from)))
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
        match content {
            Some(content) => self.replace(delivery, sent, content).await,
            None => self.redact(delivery, sent).await,
        }
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        self.send_gesture(message, gesture).await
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
        // A homeserver limits the account, so one 429 pauses all rooms.
        let all = (self.per_second > 0).then(|| Rate::per_second(self.per_second));
        Pace { all, evidence: ACCOUNT_EVIDENCE, ..Pace::default() }
            .recipient(account::room_and_thread(&chat.chat).0)
    }

    fn stored_rows(&self) -> &'static [StoredRows] {
        const ROWS: &[StoredRows] = &[StoredRows::account(rooms::ENCRYPTED)];
        ROWS
    }
}
