//! A linked bot with one contact, and a provider that records the result of each send.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::Content;
use botmesh::bot::{Bot, BotBuilder, Coordination, Route};
use botmesh::clock::ManualClock;
use botmesh::content::Platform;
use botmesh::provider::whatsapp_web::{Pairing, WhatsAppWeb};
use botmesh::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SendLease, SentId,
    Webhook,
};
use botmesh::testing::{CoordinatorOptions, MemoryCoordinator, MemoryHub};
use botmesh::types::ChatKey;
use parking_lot::Mutex;
use support::whatsapp_api::WhatsAppApi;
use whatsapp_rust::waproto::whatsapp as wa;

pub(super) const ANN: &str = "15550001";
pub(super) const ANN_NUMBER: &str = "15550001@s.whatsapp.net";
pub(super) const ANN_LID: &str = "700000000000001@lid";
pub(super) const GROUP: &str = "120363000000000001@g.us";
pub(super) const JPEG: &[u8] = include_bytes!("files/wide.jpg");

pub(super) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(90), waiting).await;
    assert!(waited.is_ok(), "timed out waiting until {what}");
}

pub(super) fn silent(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |_| Ok(()))
}

pub(super) fn photo() -> Content {
    Content::photo(JPEG.to_vec())
}

/// The fake WhatsApp and the cluster. The bots' time passes only in [`World::pass`].
pub(super) struct World {
    pub(super) api: Arc<WhatsAppApi>,
    pub(super) clock: ManualClock,
    hub: MemoryHub,
}

pub(super) struct Replica {
    pub(super) bot: Bot,
    pub(super) coordinator: MemoryCoordinator,
}

impl Replica {
    pub(super) async fn post(&self, to: &str, content: impl Into<Content>) {
        self.bot.handle().post(&ChatKey::new("wa", to), content.into()).await.unwrap();
    }
}

impl World {
    pub(super) async fn new() -> Self {
        let (api, clock) = (Arc::new(WhatsAppApi::start().await), ManualClock::new());
        api.person(ANN);
        api.group(GROUP, &[ANN]);
        Self { api, hub: MemoryHub::with_clock(clock.clone()), clock }
    }

    /// Starts a linked bot without a rate limit.
    pub(super) async fn linked(make: impl FnOnce(BotBuilder) -> BotBuilder) -> (Self, Replica) {
        let world = Self::new().await;
        let replica = world.start(world.provider().per_minute(0), make).await;
        (world, replica)
    }

    pub(super) fn provider(&self) -> WhatsAppWeb {
        let phone = Arc::downgrade(&self.api);
        let provider =
            WhatsAppWeb::new("wa").base_url(&self.api.url).media_url(&self.api.media.url);
        provider.version((2, 3000, 1)).one_time_keys(16).on_pairing(move |step| {
            if let (Pairing::Qr { code, .. }, Some(phone)) = (step, phone.upgrade()) {
                phone.scans(code);
            }
        })
    }

    /// Starts a replica, and waits until any replica is linked.
    pub(super) async fn start(
        &self,
        provider: impl Provider,
        make: impl FnOnce(BotBuilder) -> BotBuilder,
    ) -> Replica {
        let prefix = MemoryHub::default_prefix();
        let options = CoordinatorOptions::default();
        let coordinator = MemoryCoordinator::with(&self.hub, prefix.clone(), options);
        let bot = make(Bot::builder()).provider(provider).store(self.hub.store(prefix));
        let bot = bot.coordination(Coordination::new(coordinator.clone())).build().await.unwrap();
        bot.start().await.unwrap();
        let api = &self.api;
        until("the device is linked", async || api.connected() == 1 && api.has_keys()).await;
        Replica { bot, coordinator }
    }

    /// Advances the bots' clock in small steps until the condition holds.
    pub(super) async fn pass(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        until(what, async || {
            let is_done = holds().await;
            if !is_done {
                self.clock.advance(Duration::from_millis(100));
            }
            is_done
        })
        .await;
    }

    /// Returns the next messages that Ann sees, of which there must be exactly `N`.
    pub(super) async fn shown<const N: usize>(&self) -> [wa::Message; N] {
        let mut shown = Vec::new();
        until("the messages arrive", async || {
            shown.extend(self.api.shown(ANN).await.into_iter().map(|(_, message)| message));
            shown.len() >= N
        })
        .await;
        shown.try_into().unwrap()
    }
}

/// Records the result of each send. A send runs in its own task, so only the provider can stop it.
#[derive(Clone)]
pub(super) struct Recorded {
    inner: WhatsAppWeb,
    results: Arc<Mutex<Vec<Result<SentId, SendError>>>>,
}

impl Recorded {
    pub(super) fn new(inner: WhatsAppWeb) -> Self {
        Self { inner, results: Arc::default() }
    }

    pub(super) fn take(&self) -> Vec<Result<SentId, SendError>> {
        std::mem::take(&mut self.results.lock())
    }

    pub(super) fn count(&self) -> usize {
        self.results.lock().len()
    }
}

#[async_trait]
impl Provider for Recorded {
    fn id(&self) -> &str {
        self.inner.id()
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    fn platform(&self) -> Platform {
        self.inner.platform()
    }

    fn send_timeout(&self) -> Duration {
        self.inner.send_timeout()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.inner.run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.inner.send(delivery).await
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        let (this, lease) = (self.clone(), lease.clone());
        let (delivery, content) = (delivery.clone(), content.clone());
        let sending = tokio::spawn(async move {
            let sent = this.inner.send_content(&delivery, &content, &lease).await;
            this.results.lock().push(sent.clone());
            sent
        });
        sending.await.unwrap()
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}
