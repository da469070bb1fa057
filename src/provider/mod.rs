//! Providers, which connect a bot to chat platforms.
//!
//! A [`Provider`] receives messages from its platform and passes them to [`Link::deliver`], which
//! returns once they are committed. The bot calls the provider to send the replies in its outbox,
//! in order and one at a time per chat. Some providers only *list* replies in the store for clients
//! to read, such as the web chat and a webhook without a reply URL. They send nothing: a reply is
//! delivered as soon as it is committed.
//!
//! This module includes helpers for common provider tasks:
//!
//! | task | helper |
//! |---|---|
//! | call the platform's HTTP API | `api_client` (feature `tls`) |
//! | convert formatted text to the platform's markup | [`format`](mod@format) |
//! | verify a request's signature | [`Secret`] |
//! | deliver several events from one request | [`Batch`] |
//! | report a reply's delivery status | [`Receipt`] |
//! | report that an accepted reply has failed | [`Link::report_failure`] |
//! | store a polling offset atomically with its messages | [`Link::deliver_past`] |
//! | store data that expires | [`Link::keep`] and [`Link::kept`] |
//! | store session state | [`Link::change`] and [`Link::all_kept`] |
//!
//! # Writing a provider
//!
//! Implement [`Provider::id`] and [`Provider::send`], and receive messages in [`Provider::run`] or
//! through [`Provider::webhook`]. Add [`Provider::platform`] and [`Provider::send_content`] to
//! support media and buttons. Follow these rules:
//!
//! - Give each message the platform's own id. The bot deduplicates messages by id.
//! - Acknowledge a message to the platform (respond with 200, or advance the offset) only after
//!   [`Link::deliver`] returns `Ok`. After [`DeliverError::Unavailable`], deliver it again later.
//! - With [`Capabilities::exclusive_session`], call [`Link::connected`] whenever the connection
//!   opens or closes. The bot calls `run` only on the elected replica, and drops the future as soon
//!   as that replica loses its lease. Later deliveries fail with [`DeliverError::Deposed`].
//! - Store your polling position with [`Link::deliver_past`], and resume from [`Link::cursor`].
//! - Make one attempt per call to [`Provider::send`], and pass [`Delivery::id`] as an idempotency
//!   key if the platform supports one. Return `OutcomeUnknown` if the reply may have arrived,
//!   `RateLimited` if the platform asks you to wait, and `Refused` or `WindowClosed` if a retry
//!   cannot succeed. After any other error, the reply keeps its place and is retried.
//!   `Misconfigured` is also reported as an error event.
//! - Wait for the platform's response for as long as it may take, up to [`Provider::send_timeout`].
//!   The bot renews the lease in the meantime, and cancels the send if the lease is lost.
//!
//! The `conformance` module (feature `test-util`) has tests for custom providers.

#![cfg_attr(
    not(all(
        feature = "discord",
        feature = "email",
        feature = "matrix",
        feature = "meta",
        feature = "slack",
        feature = "telegram",
        feature = "whatsapp-web"
    )),
    allow(dead_code, reason = "each provider uses only a part of the shared code")
)]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::clock::BootInstant;
use crate::content::{Content, File, Platform};
use crate::types::{ChatKey, Fence, Message};

mod account_pauses;
#[cfg(feature = "tls")]
pub mod api_client;
mod batch;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
#[cfg(feature = "discord")]
pub mod discord;
#[cfg(feature = "email")]
pub mod email;
#[cfg(feature = "tls")]
mod encrypted;
mod errors;
mod exchange;
mod failure;
#[cfg(feature = "tls")]
mod form;
pub mod format;
mod hook;
pub(crate) mod json;
mod lease;
pub(crate) mod limits;
mod link;
#[cfg(feature = "matrix")]
pub mod matrix;
#[cfg(feature = "meta")]
pub mod meta;
mod pace;
mod preview;
mod probe;
pub(crate) mod proxies;
mod reach;
mod receipt;
pub(crate) mod replaceable;
mod reply;
mod reply_list;
#[cfg(feature = "test-util")]
pub mod scripted;
mod signature;
#[cfg(feature = "slack")]
pub mod slack;
mod stored_rows;
#[cfg(feature = "telegram")]
pub mod telegram;
pub mod webchat;
pub mod webhook;
#[cfg(any(feature = "discord", feature = "slack"))]
mod websocket;
#[cfg(feature = "whatsapp-web")]
pub mod whatsapp_web;

pub use batch::{BadItem, Batch};
pub use errors::{DeliverError, FileError, SendError};
pub use exchange::{BodyStream, WebhookRequest, WebhookResponse};
pub use failure::DeliveryFailure;
pub use hook::Webhook;
pub use lease::SendLease;
pub(crate) use lease::Until;
pub use link::{Inbox, Link, Notice};
pub(crate) use pace::{ACCOUNT_EVIDENCE, Priority};
pub use pace::{Pace, Rate};
pub use preview::Preview;
pub(crate) use preview::render as render_preview;
pub use receipt::{Receipt, ReceiptState};
pub use reply::{Body, Reply, room};
pub(crate) use reply::{ContentBody, addressed};
pub use reply_list::replies;
pub(crate) use reply_list::{ReplyList, read_page};
pub use signature::Secret;
pub(crate) use signature::{bearer, require_secret};
pub(crate) use stored_rows::RowOwner;
pub use stored_rows::StoredRows;

pub use crate::types::ChatAccess;

/// A secret shared by a provider and its platform. For the cluster's secret, see
/// [`ClusterSecret`](crate::raft::ClusterSecret).
pub type ProviderSecret = Secret;

/// Describes how the bot must run a provider and deliver its replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether only one replica may be connected to the platform at a time.
    pub exclusive_session: bool,
    /// The number of replies per chat that remain listed in the store for clients to read. Zero
    /// disables listing.
    pub listed: u32,
    /// Whether replies are sent with [`Provider::send`]. If `false`, they are only listed.
    pub sends: bool,
}

/// An outgoing reply, as passed to [`Provider::send`].
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    /// The reply's id, which stays the same across retries, crashes and replicas.
    pub id: String,
    /// The chat to send the reply to.
    pub chat: ChatKey,
    /// The id of the message that caused this reply.
    pub in_reply_to: String,
    /// The reply's text. For rich content, this is a plain-text rendering of the whole reply.
    pub text: String,
    /// The fencing token under which the reply was written.
    pub fence: Fence,
    /// The reply's sequence number among those with the same fencing token.
    pub turn_seq: u64,
    /// The end of the lease at the time of the call. Do not start sending after this instant unless
    /// the lease has been renewed.
    ///
    /// The bot renews the lease during the send and drops the [`Provider::send`] future if renewal
    /// fails, so that future may wait for a response beyond the deadline. Work that outlives the
    /// future must stop at the deadline, or track the lease through [`Provider::send_under`].
    pub deadline: BootInstant,
}

/// The platform's id for a sent message. It is empty if the platform confirmed the send without an id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SentId(pub String);

/// A chat action that is not a message, such as a typing indicator. Gestures are best-effort: they
/// are attempted immediately and never stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Gesture {
    /// Shows a typing indicator until the next reply, or for a few seconds.
    Typing,
    /// Marks the message as read.
    Read,
    /// Reacts to the message with this emoji.
    React(String),
}

/// The result of delivering one message to the bot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// Whether the message is a duplicate of one that was already accepted.
    pub duplicate: bool,
}

/// The reason why [`Provider::run`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Closed {
    /// The bot asked the provider to stop through [`Link::closing`].
    Asked,
    /// The platform closed the connection. The same replica reconnects.
    ByPeer,
    /// Another session replaced this one. This replica gives up the leader lease.
    Replaced,
    /// The platform no longer recognizes the account, for example because a token was revoked or a
    /// device unlinked. This replica gives up the leader lease, and an operator must intervene.
    Unlinked,
    /// The platform rejected the account's configuration for the given reason, such as a missing
    /// permission. This replica gives up the leader lease, and an operator must intervene.
    Refused(&'static str),
}

/// An error that stops a provider.
#[derive(Debug, thiserror::Error)]
#[error("provider {provider}: {why}")]
pub struct ProviderError {
    /// The provider's id.
    pub provider: String,
    /// A description of the problem and its fix.
    pub why: String,
}

/// A connection to a chat platform, which receives messages and sends replies.
///
/// See [Writing a provider](crate::provider#writing-a-provider) for the rules that an
/// implementation must follow.
#[doc(alias("adapter", "transport", "channel", "connector"))]
#[async_trait]
pub trait Provider: Send + Sync + 'static {
    /// Returns the provider's id, which is the `channel` in its chat keys. It must not change.
    fn id(&self) -> &str;

    /// Returns the capabilities that determine how the bot runs this provider and delivers its
    /// replies. The value must not change. By default, every replica runs the provider, and replies
    /// are sent with [`Provider::send`].
    fn capabilities(&self) -> Capabilities {
        Capabilities { sends: true, ..Capabilities::default() }
    }

    /// Validates the provider's settings, for example that its secrets are not empty. An error
    /// states the problem and the fix, and makes [`BotBuilder::build`](crate::BotBuilder::build)
    /// fail. The default accepts any settings.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }

    /// Receives messages and passes them to `link` until [`Link::closing`] resolves, then returns
    /// [`Closed::Asked`].
    ///
    /// The default only waits, which suits a provider that receives through [`Provider::webhook`].
    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.closing().await;
        Ok(Closed::Asked)
    }

    /// Sends one reply as text and returns the platform's id for it.
    ///
    /// The future is dropped if the lease is lost or the bot stops.
    ///
    /// # Errors
    ///
    /// Returns the [`SendError`] variant that tells the bot whether to retry.
    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError>;

    /// Sends one reply with access to its lease. Defaults to calling [`Provider::send`].
    ///
    /// Override this method if sending can continue after the future is dropped, for example on
    /// another thread. Check [`SendLease::until`] before each external action.
    async fn send_under(
        &self,
        delivery: &Delivery,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.send(delivery).await
    }

    /// Returns the content types and limits that the platform supports. Defaults to text of any
    /// length.
    ///
    /// When a handler sends content, the bot adapts it to these limits or returns an error from
    /// that call.
    fn platform(&self) -> Platform {
        Platform::text_only(self.id())
    }

    /// Sends one part of rich content, already adapted to [`Provider::platform`] by
    /// [`content::fit`](crate::content::fit). Defaults to sending [`Delivery::text`] with
    /// [`Provider::send_under`].
    async fn send_content(
        &self,
        delivery: &Delivery,
        _content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.send_under(delivery, lease).await
    }

    /// Edits a sent message, or deletes it if `content` is `None`. Must be idempotent.
    ///
    /// Returns the message's id after the edit. Returns `None` if the edit is not supported and
    /// nothing was changed; the bot then sends the content as a new message and deletes the old
    /// message afterwards. The default implementation always returns `None`.
    async fn edit(
        &self,
        _delivery: &Delivery,
        _sent: &SentId,
        _content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        Ok(None)
    }

    /// Returns the id of the placeholder for the message that caused `delivery`. A platform shows a
    /// placeholder, such as Discord's "thinking" state, until the bot responds. Defaults to `None`.
    ///
    /// While a placeholder exists, the bot sends replacement content as a new message, which is
    /// expected to fill the placeholder. For a deletion, the bot also deletes the placeholder with
    /// [`Provider::edit`].
    async fn placeholder(&self, _delivery: &Delivery) -> Result<Option<SentId>, SendError> {
        Ok(None)
    }

    /// Returns the minimum time between two calls to [`Provider::preview`] for one streamed answer
    /// in `chat`, or `None` if the chat cannot show previews that way. Defaults to `None`.
    ///
    /// Without an interval, the bot streams by editing a message if the platform
    /// [supports edits](Platform::edits). Otherwise, it sends the whole answer at the end.
    fn preview_interval(&self, _chat: &ChatKey) -> Option<Duration> {
        None
    }

    /// Shows the unfinished text of a [streamed answer](crate::Ctx::stream) without sending a
    /// message. The bot calls this method only if [`Provider::preview_interval`] is set.
    ///
    /// The calls for one answer do not overlap, and the final reply is sent after the last text.
    /// The future is dropped after 10 seconds, or if the lease is lost. An error never fails the
    /// answer: `Refused` and `WindowClosed` end its previews, and other errors delay the next one.
    async fn preview(&self, _preview: &Preview<'_>) -> Result<(), SendError> {
        Ok(())
    }

    /// Returns the id by which the platform will identify a reply if it [reports a
    /// failure](Link::report_failure) later, such as callback data or a `Message-ID`. The result
    /// must depend only on `reply_id`, which is [`Delivery::id`]. Defaults to `None`.
    ///
    /// If this method returns an id, the cluster retains each chat's last 32 replies, so any replica
    /// can find the failed reply. Otherwise, only the replica that sent a reply can find it.
    fn tracking_id(&self, _reply_id: &str) -> Option<String> {
        None
    }

    /// Performs a [`Gesture`], such as a typing indicator or a reaction, for `message`. Does
    /// nothing by default, or if the platform has no equivalent.
    async fn gesture(&self, _message: &Message, _gesture: &Gesture) -> Result<(), SendError> {
        Ok(())
    }

    /// Downloads an attachment received in `chat`, reading at most `bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Returns [`FileError::TooLarge`] for a larger file. The default implementation returns
    /// [`FileError::Unsupported`].
    async fn load_file(
        &self,
        _chat: &ChatKey,
        _file: &File,
        _bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        let why = "the provider does not implement Provider::load_file";
        Err(FileError::Unsupported { provider: self.id().to_owned(), why })
    }

    /// Returns the rate limits for sending to `chat`, and the account that they count against. The
    /// bot enforces them across all replicas. Defaults to no limit.
    #[doc(alias("rate limit", "throttle"))]
    fn pace(&self, _chat: &ChatKey) -> Pace {
        Pace::default()
    }

    /// Returns the timeout for one send. Defaults to 2 minutes. A send that times out is canceled,
    /// and its outcome is unknown.
    fn send_timeout(&self) -> Duration {
        Duration::from_secs(120)
    }

    /// Returns how long the replica that holds this provider's exclusive session may be unresponsive
    /// before a [takeover](crate::bot::Coordination::takeover). Defaults to zero, which leaves the
    /// bot's wait unchanged.
    ///
    /// Return a few seconds if reconnecting is costly. The longer wait applies to all chats of that
    /// replica.
    fn takeover_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Checks, without sending a message, whether this replica reaches the platform with valid
    /// credentials. Defaults to `None`, which means that the provider cannot check.
    ///
    /// The bot probes after failures, to decide whether other replicas should take over, and to
    /// detect the recovery. The future is dropped after 5 seconds, which counts as a failure.
    async fn probe(&self) -> Option<Result<(), SendError>> {
        None
    }

    /// Declares the rows that the provider writes, so that a chat's rows are moved, exported and
    /// deleted with the chat. Defaults to an empty list. If the list is not empty, writing an
    /// undeclared row fails.
    fn stored_rows(&self) -> &'static [StoredRows] {
        &[]
    }

    /// Returns whether a [`SentId`] stays valid after its chat's key changes. Defaults to `true`.
    /// If this method returns `false`, messages sent under the old key can no longer be edited or
    /// deleted.
    fn keeps_message_ids_on_rekey(&self) -> bool {
        true
    }

    /// Returns the handler for requests to `/webhooks/{id}` on the public listener, or `None` if
    /// the provider has no webhook. Defaults to `None`.
    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }

    /// Resolves once the provider's credentials differ from those of its last run.
    #[doc(hidden)]
    async fn reconfigured(&self) {
        std::future::pending().await
    }
}

#[async_trait]
impl<P: Provider + ?Sized> Provider for Arc<P> {
    fn id(&self) -> &str {
        (**self).id()
    }

    fn capabilities(&self) -> Capabilities {
        (**self).capabilities()
    }

    fn validate(&self) -> Result<(), String> {
        (**self).validate()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        (**self).run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        (**self).send(delivery).await
    }

    async fn send_under(
        &self,
        delivery: &Delivery,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        (**self).send_under(delivery, lease).await
    }

    fn platform(&self) -> Platform {
        (**self).platform()
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        (**self).send_content(delivery, content, lease).await
    }

    async fn edit(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        (**self).edit(delivery, sent, content).await
    }

    async fn placeholder(&self, delivery: &Delivery) -> Result<Option<SentId>, SendError> {
        (**self).placeholder(delivery).await
    }

    fn preview_interval(&self, chat: &ChatKey) -> Option<Duration> {
        (**self).preview_interval(chat)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        (**self).preview(preview).await
    }

    fn tracking_id(&self, reply_id: &str) -> Option<String> {
        (**self).tracking_id(reply_id)
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        (**self).gesture(message, gesture).await
    }

    async fn load_file(
        &self,
        chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        (**self).load_file(chat, file, bytes_max).await
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        (**self).pace(chat)
    }

    fn send_timeout(&self) -> Duration {
        (**self).send_timeout()
    }

    fn takeover_wait(&self) -> Duration {
        (**self).takeover_wait()
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        (**self).probe().await
    }

    fn stored_rows(&self) -> &'static [StoredRows] {
        (**self).stored_rows()
    }

    fn keeps_message_ids_on_rekey(&self) -> bool {
        (**self).keeps_message_ids_on_rekey()
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        (**self).webhook()
    }

    async fn reconfigured(&self) {
        (**self).reconfigured().await;
    }
}
