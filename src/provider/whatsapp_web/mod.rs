//! A provider that connects to a regular WhatsApp account as a linked device, without the business
//! API.
//!
//! ```no_run
//! use botmesh::provider::whatsapp_web::WhatsAppWeb;
//! let whatsapp = WhatsAppWeb::new("wa"); // one replica is connected, the others stand by
//! ```
//!
//! **Terms of service.** WhatsApp permits automation only through its business API (see
//! [`meta`](crate::provider)), and does ban accounts that run bots. Use an account that you can
//! afford to lose, never message anyone first, and automate only what you would do by hand.
//!
//! **License.** The client, `whatsapp-rust`, is published under the MIT license. However, about
//! thirty files in its `wacore-libsignal` crate were ported from Signal's library and are still
//! marked `AGPL-3.0-only`. Check what that means for you before you distribute a program built with
//! this feature or offer it as a service.
//!
//! **Rust version.** This feature requires Rust 1.94, as the client does.
//!
//! # Keys and failover
//!
//! A linked device's keys change with every message. A lost update makes messages unreadable, a
//! reused counter weakens their encryption, and lost keys require relinking with the phone.
//! WhatsApp allows one connection per device and evicts the older one, so a replica that has not
//! noticed its replacement could overwrite new keys with old ones.
//!
//! The provider therefore keeps the keys in the replicated store ([`Storage`]), fenced by the
//! leader lease `provider:<id>`. The lease holder reads the keys once and caches them, and the
//! cluster rejects writes from former holders. After failover, the new replica logs in as the same
//! device and continues the same ratchets, without a new QR code.
//!
//! A message is acknowledged to WhatsApp only after it is committed. Until then it stays in the
//! server's queue and is redelivered on the next connection from any replica. Its id includes the
//! sender and the chat, because WhatsApp's ids are unique only within those. Each message costs two
//! commits: one for the message and one for the ratchet, which also carries most other client data.
//! A reply is sent with an id derived from its outbox id, and counts as sent when the server
//! acknowledges it.
//!
//! | event | behavior |
//! |---|---|
//! | connection lost | reconnects with backoff; gives up the lease after `provider_down` |
//! | replaced by another login | gives up the lease and retries with backoff |
//! | unlinked on the phone | records it, keeps the keys and stays disconnected; see [`AfterUnlinked`] |
//! | account locked or banned, or client outdated | gives up the lease and reports the reason |
//!
//! # Handled messages
//!
//! Messages from other users start a turn, in private chats and in groups. In a group, each
//! participant has a separate chat key. Chats and participants are identified by phone number if it
//! is known (`15550001@s.whatsapp.net`), and otherwise by anonymous id (`…@lid`). A chat moves to a
//! new key when its number becomes known or changes. Edits, reactions, poll votes, status posts and
//! the account's own messages do not start a turn.
//!
//! A message [mentions the bot](Message::mentions_bot) if it mentions the account by either address,
//! or if it replies to one of the account's messages.
//!
//! # Sending
//!
//! The provider encrypts and uploads images, video, audio, voice messages, documents and stickers
//! that are given as a path or as bytes. A file given by URL is sent as a link. Typing indicators
//! and read receipts are supported. Outgoing messages are [rate limited](WhatsAppWeb::per_minute).
//!
//! # Linking
//!
//! If no session is stored, the elected replica prints a QR code on its terminal, or reports each
//! [`Pairing`] step to [`WhatsAppWeb::on_pairing`]. Use [`WhatsAppWeb::link_number`] to get a code
//! that you can type instead.
//!
//! The replica counts as disconnected while it waits, so another replica takes over and shows a new
//! code after `provider_down` (one minute). Run a single replica while linking, or increase that
//! timeout. You only need to link once for all replicas.
//!
//! # Limits
//!
//! - If WhatsApp's acknowledgement of a reply is lost, the reply is encrypted again and resent with
//!   the same id. Deduplication then depends on the recipient's client.
//! - A crash between sending a reply and recording it skips message counters, which the protocol
//!   allows.
//! - Every node holds the session data in memory: a few hundred bytes per contact and device, up to
//!   a few kilobytes with an encryption session, plus 812 one-time keys.
//! - Anyone who can read the store's disk can read the keys. To keep addresses out of the logs,
//!   disable `debug` logging for `whatsapp_rust` and `wacore`.

pub(crate) mod account;
pub(crate) mod connection;
mod gestures;
pub(crate) mod inbound;
mod media;
mod mentions;
pub(crate) mod outbound;
pub(crate) mod pairing;
mod playback;
pub(crate) mod protocol;
mod received;
pub(crate) mod signal;
pub(crate) mod socket;
pub(crate) mod storage;
mod upload;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use whatsapp_rust::wacore::net::WHATSAPP_WEB_WS_URL;

use super::api_client::ApiClient;
use super::link::Link;
use super::{
    Capabilities, Closed, Delivery, FileError, Gesture, Pace, Provider, ProviderError, Rate,
    SendError, SendLease, SentId, Webhook, format,
};
use crate::content::{Content, File, Platform};
use crate::types::{ChatKey, Message};
use outbound::Outbound;
use pairing::OnPairing;

pub use pairing::{Pairing, qr};
pub use storage::Storage;

/// The default rate limit. WhatsApp documents no limits, but bans accounts that send in bulk.
const PER_MINUTE: u32 = 60;
/// How many messages can be sent at once after a quiet period.
const BURST: u32 = 10;

/// What the provider does at startup after the phone has unlinked this device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AfterUnlinked {
    /// Stays disconnected and reports the reason. This is the default, so that a server error
    /// cannot destroy the keys.
    #[default]
    StayDown,
    /// Retries with the stored session.
    TryAgain,
    /// Deletes the stored session and starts linking again.
    LinkAnew,
}

/// A WhatsApp linked-device provider. See the [module documentation](self) for details. Clones are
/// handles to the same provider.
#[derive(Clone)]
pub struct WhatsAppWeb {
    id: String,
    url: String,
    media_url: Option<String>,
    media: ApiClient,
    version: Option<(u32, u32, u32)>,
    prekeys: Option<usize>,
    number: Option<String>,
    per_minute: u32,
    after_unlinked: AfterUnlinked,
    on_pairing: OnPairing,
    outbound: Arc<Outbound>,
}

impl fmt::Debug for WhatsAppWeb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WhatsAppWeb").field("id", &self.id).finish_non_exhaustive()
    }
}

impl WhatsAppWeb {
    /// Creates a provider that uses the device stored under `id`. If no device is stored, the
    /// provider links a new one.
    pub fn new(id: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            url: WHATSAPP_WEB_WS_URL.to_owned(),
            media_url: None,
            media: ApiClient::new(),
            version: None,
            prekeys: None,
            number: None,
            per_minute: PER_MINUTE,
            after_unlinked: AfterUnlinked::default(),
            on_pairing: Arc::new(pairing::on_terminal),
            outbound: Arc::default(),
        }
    }

    /// Sets the WebSocket URL of the WhatsApp server: `wss://…`, or `ws://…` for a mock.
    #[must_use]
    pub fn base_url(mut self, url: impl Into<String>) -> Self {
        self.url = url.into();
        self
    }

    /// Sets the URL for uploading and downloading attachments, overriding WhatsApp's media hosts.
    /// Use it to test against a mock.
    #[must_use]
    pub fn media_url(mut self, url: impl Into<String>) -> Self {
        self.media_url = Some(url.into().trim_end_matches('/').to_owned());
        self
    }

    /// Sets how many messages the account sends per minute, on average. Defaults to 60.
    ///
    /// After a quiet period, up to 10 replies are sent at once. WhatsApp documents no limit, so no
    /// rate is known to be safe from a ban. Zero disables rate limiting, which is intended for mocks.
    #[doc(alias("rate limit", "per_second"))]
    #[must_use]
    pub fn per_minute(mut self, messages: u32) -> Self {
        self.per_minute = messages;
        self
    }

    /// Sets the WhatsApp Web version to report. Defaults to the version that WhatsApp currently
    /// serves, checked once a day.
    #[must_use]
    pub fn version(mut self, version: (u32, u32, u32)) -> Self {
        self.version = Some(version);
        self
    }

    /// Sets how many one-time keys are uploaded at once. Defaults to 812, as in WhatsApp's own
    /// client.
    #[must_use]
    pub fn one_time_keys(mut self, count: usize) -> Self {
        self.prekeys = Some(count);
        self
    }

    /// Requests a linking code for this phone number, in addition to the QR code. Type the code on
    /// that phone. Give the number as digits, including the country code.
    #[must_use]
    pub fn link_number(mut self, number: impl Into<String>) -> Self {
        self.number = Some(number.into());
        self
    }

    /// Sets a callback that receives the linking steps. The steps are then not printed to the
    /// terminal.
    #[must_use]
    pub fn on_pairing(mut self, told: impl Fn(&Pairing) + Send + Sync + 'static) -> Self {
        self.on_pairing = Arc::new(told);
        self
    }

    /// Sets what happens after the phone has unlinked this device. Defaults to
    /// [`AfterUnlinked::StayDown`].
    #[must_use]
    pub fn after_unlinked(mut self, what: AfterUnlinked) -> Self {
        self.after_unlinked = what;
        self
    }

    /// Returns the chat key for a phone number (digits only) or a full WhatsApp address.
    pub fn chat(&self, with: &str) -> ChatKey {
        match with.contains('@') {
            true => ChatKey::new(&self.id, with),
            false => ChatKey::new(&self.id, format!("{with}@s.whatsapp.net")),
        }
    }

    fn fault(&self, why: impl fmt::Display) -> ProviderError {
        ProviderError { provider: self.id.clone(), why: why.to_string() }
    }
}

#[async_trait]
impl Provider for WhatsAppWeb {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: true, listed: 0, sends: true }
    }

    /// A new connection takes several seconds, and frequent reconnects can get an account banned.
    fn takeover_wait(&self) -> Duration {
        Duration::from_secs(10)
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        connection::run(self, link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.outbound.send_text(delivery, delivery.text.clone()).await
    }

    fn platform(&self) -> Platform {
        media::platform()
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        let text = format::for_whatsapp(content);
        match &content.media {
            Some(file) => self.outbound.send_file(delivery, file, text, lease).await,
            None => self.outbound.send_text(delivery, text).await,
        }
    }

    /// An upload must time out first, because its failure is known not to have sent anything.
    fn send_timeout(&self) -> Duration {
        upload::UPLOAD_TIMEOUT + Duration::from_secs(60)
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        let client = self.outbound.client()?;
        gestures::send(&client, message, gesture).await
    }

    async fn load_file(
        &self,
        _chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        let base = self.media_url.as_deref().unwrap_or(received::MEDIA_URL);
        received::load(&self.media, base, file, bytes_max).await
    }

    fn stored_rows(&self) -> &'static [super::StoredRows] {
        // The client has these rows in memory, and could not decrypt a contact's messages without them.
        const { &[super::StoredRows::account("")] }
    }

    fn pace(&self, _chat: &ChatKey) -> Pace {
        // WhatsApp's 429 does not name a scope.
        let pace = Pace::default().pauses();
        if self.per_minute == 0 {
            return pace;
        }
        let rate = Rate::new(self.per_minute, Duration::from_secs(60));
        pace.all(rate.with_burst(BURST.min(self.per_minute)))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}
