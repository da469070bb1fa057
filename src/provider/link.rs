//! A provider's way to its bot.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::batch::BadItem;
use super::limits::PublicLimits;
use super::receipt::Receipt;
use super::{DeliverError, Delivered, DeliveryFailure};
use crate::store::{BlobId, RekeyError, Taken};
use crate::types::{ChatKey, Message};

/// An event other than a message that a provider reports to the bot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// An invalid incoming item was skipped.
    Bad(BadItem),
    /// An event of an unsupported type was received.
    Unknown {
        /// The platform's name for the event type.
        kind: String,
    },
    /// A delivery receipt for a reply was received.
    Receipt(Receipt),
    /// A chat's key has changed.
    Moved {
        /// The old key.
        from: ChatKey,
        /// The new key.
        to: ChatKey,
    },
}

/// The receiving side of a [`Link`]. The bot implements this trait; implement it yourself only to
/// test a provider without a bot.
#[async_trait]
pub trait Inbox: Send + Sync + 'static {
    /// Accepts messages in order and returns one result for each. With durability enabled, it
    /// returns after they are committed. If any message is invalid, none is accepted.
    async fn deliver(&self, messages: Vec<Message>) -> Result<Vec<Delivered>, DeliverError>;

    /// Accepts messages like [`Inbox::deliver`], and stores the provider's cursor in the same
    /// commit.
    async fn deliver_past(
        &self,
        provider: &str,
        messages: Vec<Message>,
        cursor: Vec<u8>,
    ) -> Result<Vec<Delivered>, DeliverError>;

    /// Returns the cursor last stored by [`Inbox::deliver_past`] on any replica.
    async fn cursor(&self, provider: &str) -> Result<Option<Vec<u8>>, DeliverError>;

    /// Writes named provider rows in one commit. `remembered` is each row's time to live, counted
    /// from its last write.
    async fn keep(
        &self,
        provider: &str,
        rows: Vec<(String, Vec<u8>)>,
        remembered: Duration,
    ) -> Result<(), DeliverError>;

    /// Reads a row written by [`Inbox::keep`] on any replica.
    async fn kept(&self, provider: &str, name: &str) -> Result<Option<Vec<u8>>, DeliverError>;

    /// Writes or deletes (`None`) named provider rows in one commit, only while this replica holds
    /// the provider's leader lease. The rows do not expire. The default implementation returns an
    /// error.
    async fn change(
        &self,
        _provider: &str,
        _rows: Vec<(String, Option<Vec<u8>>)>,
    ) -> Result<(), DeliverError> {
        Err(keeps_nothing())
    }

    /// Returns all of the provider's rows, only while this replica holds the provider's leader
    /// lease.
    async fn all_kept(&self, _provider: &str) -> Result<Vec<(String, Vec<u8>)>, DeliverError> {
        Err(keeps_nothing())
    }

    /// Stores a file and returns its id, or `None` if the bot's store does not support files.
    async fn keep_file(&self, _bytes: Bytes) -> Result<Option<BlobId>, DeliverError> {
        Ok(None)
    }

    /// Reads a file stored by [`Inbox::keep_file`] on any replica. Returns `None` if it no longer
    /// exists.
    async fn file(&self, _id: BlobId) -> Result<Option<Bytes>, DeliverError> {
        Ok(None)
    }

    /// Moves a chat's data to a new key. See [`Store::rekey`](crate::store::Store::rekey).
    async fn rekey(&self, from: &ChatKey, to: &ChatKey, taken: Taken) -> Result<(), RekeyError>;

    /// Accepts a report that a reply has failed. The default implementation ignores it.
    async fn report_failure(&self, _failure: DeliveryFailure) -> Result<(), DeliverError> {
        Ok(())
    }

    /// Reports an event other than a message.
    fn notice(&self, provider: &str, notice: Notice);

    /// Reports whether this replica is connected to the platform.
    fn connected(&self, provider: &str, connected: bool);

    /// Returns the limits of the node that runs the bot.
    #[doc(hidden)]
    fn limits(&self) -> Option<&PublicLimits> {
        None
    }
}

fn keeps_nothing() -> DeliverError {
    let why = "this inbox does not support persistent provider rows; run the provider in a bot"
        .to_owned();
    DeliverError::Unavailable { why, retry_after: Duration::from_secs(10) }
}

/// A provider's connection to its bot, used to deliver messages and store provider state. Cheap to
/// clone.
#[derive(Clone)]
pub struct Link {
    inbox: Arc<dyn Inbox>,
    closing: tokio::sync::watch::Receiver<bool>,
}

impl Link {
    /// Creates a link to `inbox` that closes when `closing` becomes `true`.
    pub fn new(inbox: Arc<dyn Inbox>, closing: tokio::sync::watch::Receiver<bool>) -> Self {
        Self { inbox, closing }
    }

    /// Returns a link to the same bot that closes on another signal.
    pub(super) fn with_closing(&self, closing: tokio::sync::watch::Receiver<bool>) -> Self {
        Self::new(self.inbox.clone(), closing)
    }

    pub(crate) fn limits(&self) -> Option<&PublicLimits> {
        self.inbox.limits()
    }

    /// Delivers messages to the bot and returns one result for each. Acknowledge them to the
    /// platform only after this method returns `Ok`.
    ///
    /// # Errors
    ///
    /// Returns [`DeliverError::Unavailable`] if the messages should be redelivered later,
    /// [`DeliverError::Invalid`] if one of them is invalid, or [`DeliverError::Deposed`] if this
    /// replica has lost the provider's leader lease.
    pub async fn deliver(&self, messages: Vec<Message>) -> Result<Vec<Delivered>, DeliverError> {
        self.inbox.deliver(messages).await
    }

    /// Delivers messages and atomically stores `cursor`, the provider's position after them, such
    /// as a polling offset.
    ///
    /// With durability disabled, the cursor is written after the messages are accepted.
    #[doc(alias("offset"))]
    pub async fn deliver_past(
        &self,
        provider: &str,
        messages: Vec<Message>,
        cursor: Vec<u8>,
    ) -> Result<Vec<Delivered>, DeliverError> {
        self.inbox.deliver_past(provider, messages, cursor).await
    }

    /// Returns the cursor last stored by [`Link::deliver_past`] on any replica.
    pub async fn cursor(&self, provider: &str) -> Result<Option<Vec<u8>>, DeliverError> {
        self.inbox.cursor(provider).await
    }

    /// Writes named provider rows in one commit. `remembered` is each row's time to live, counted
    /// from its last write.
    ///
    /// Use these rows for per-chat data that the provider needs on every replica.
    pub async fn keep(
        &self,
        provider: &str,
        rows: Vec<(String, Vec<u8>)>,
        remembered: Duration,
    ) -> Result<(), DeliverError> {
        self.inbox.keep(provider, rows, remembered).await
    }

    /// Reads a row written by [`Link::keep`] on any replica.
    pub async fn kept(&self, provider: &str, name: &str) -> Result<Option<Vec<u8>>, DeliverError> {
        self.inbox.kept(provider, name).await
    }

    /// Writes or deletes (`None`) named provider rows in one commit. Unlike rows written by
    /// [`Link::keep`], they do not expire.
    ///
    /// Use these rows for session state, such as credentials, that must survive failover.
    ///
    /// # Errors
    ///
    /// Returns [`DeliverError::Deposed`] if this replica has lost the provider's leader lease. The
    /// cluster enforces this, even if the replica has not noticed yet. Returns
    /// [`DeliverError::Unavailable`] if the outcome is unknown; it is safe to retry the same write.
    pub async fn change(
        &self,
        provider: &str,
        rows: Vec<(String, Option<Vec<u8>>)>,
    ) -> Result<(), DeliverError> {
        self.inbox.change(provider, rows).await
    }

    /// Returns all rows written by [`Link::change`] and [`Link::keep`] on any replica, sorted by
    /// name.
    ///
    /// # Errors
    ///
    /// Returns [`DeliverError::Deposed`] if this replica has lost the provider's leader lease.
    pub async fn all_kept(&self, provider: &str) -> Result<Vec<(String, Vec<u8>)>, DeliverError> {
        self.inbox.all_kept(provider).await
    }

    /// Stores an incoming attachment so that any replica can load it later. Call this method before
    /// delivering the message.
    ///
    /// Returns the file's id, or `None` if the bot's store does not support files.
    pub async fn keep_file(&self, bytes: Bytes) -> Result<Option<BlobId>, DeliverError> {
        self.inbox.keep_file(bytes).await
    }

    /// Reads a file stored by [`Link::keep_file`]. Returns `None` if it no longer exists.
    pub async fn file(&self, id: BlobId) -> Result<Option<Bytes>, DeliverError> {
        self.inbox.file(id).await
    }

    /// Moves a chat's data to a new key, for example when a group becomes a supergroup or a phone
    /// number changes. Call this method before delivering any message under the new key. See
    /// [`Store::rekey`](crate::store::Store::rekey).
    pub async fn rekey(
        &self,
        from: &ChatKey,
        to: &ChatKey,
        taken: Taken,
    ) -> Result<(), RekeyError> {
        self.inbox.rekey(from, to, taken).await
    }

    /// Reports that a reply could not be delivered after the platform had accepted it. The bot emits
    /// an error event and stores the reply as undelivered. Duplicate reports are ignored.
    ///
    /// A [`Batch`](super::Batch) calls this method for each of its failed receipts.
    ///
    /// # Errors
    ///
    /// Returns [`DeliverError::Unavailable`] if the report should be redelivered later.
    pub async fn report_failure(&self, failure: DeliveryFailure) -> Result<(), DeliverError> {
        self.inbox.report_failure(failure).await
    }

    /// Reports an event other than a message.
    pub fn notice(&self, provider: &str, notice: Notice) {
        self.inbox.notice(provider, notice);
    }

    /// Reports whether this replica is connected to the platform.
    ///
    /// An exclusive provider must call this method. The reported state determines whether the bot
    /// is ready and whether this replica keeps the provider's leader lease.
    pub fn connected(&self, provider: &str, connected: bool) {
        self.inbox.connected(provider, connected);
    }

    /// Waits until the provider should stop receiving messages.
    pub async fn closing(&self) {
        let mut closing = self.closing.clone();
        // A dropped sender means that the bot is gone: closing as well.
        let _ = closing.wait_for(|closing| *closing).await;
    }
}
