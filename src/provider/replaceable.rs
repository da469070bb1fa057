//! A provider whose credentials can change while the bot runs.
//!
//! The whole provider is replaced, so nothing that was derived from the old credentials remains. The new one resumes
//! from the store, as it would on another replica.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    BodyStream, Capabilities, Closed, Delivery, FileError, Gesture, Link, Pace, Preview, Provider,
    ProviderError, SendError, SendLease, SentId, StoredRows, Webhook, WebhookRequest,
    WebhookResponse,
};
use crate::content::{Content, File, Platform};
use crate::store::Store;
use crate::types::{ChatAccess, ChatKey, Message};

/// The time that a replaced provider has to close its connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

type Versions = watch::Receiver<Arc<dyn Provider>>;

pub(crate) struct Replaceable {
    id: String,
    latest: watch::Sender<Arc<dyn Provider>>,
    /// Has seen the version that was last run.
    started: Mutex<Versions>,
}

impl Replaceable {
    pub(crate) fn new(first: Arc<dyn Provider>) -> Self {
        let id = first.id().to_owned();
        let (latest, started) = watch::channel(first);
        Self { id, latest, started: Mutex::new(started) }
    }

    /// Replaces the provider with one of the same kind. Calls in flight finish on the old one.
    pub(crate) fn replace(&self, new: Arc<dyn Provider>) {
        self.latest.send_replace(new);
    }

    fn current(&self) -> Arc<dyn Provider> {
        self.latest.borrow().clone()
    }
}

#[async_trait]
impl Provider for Replaceable {
    fn id(&self) -> &str {
        &self.id
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        loop {
            let provider = self.started.lock().borrow_and_update().clone();
            let (close, closing) = watch::channel(false);
            let mut running = provider.run(link.with_closing(closing));
            let is_replaced = tokio::select! {
                biased;
                () = link.closing() => false,
                closed = &mut running => return closed,
                () = self.reconfigured() => true,
            };
            close.send_replace(true);
            if !is_replaced {
                return running.await;
            }
            // The old credentials may be revoked, so a failure to close is expected.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, running).await;
        }
    }

    async fn reconfigured(&self) {
        let mut started = self.started.lock().clone();
        // `self` holds the sender.
        let _ = started.changed().await;
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        let first = self.current().webhook()?;
        Some(Arc::new(Hook { versions: self.latest.subscribe(), first, reply_list: None }))
    }

    fn capabilities(&self) -> Capabilities {
        self.current().capabilities()
    }

    fn validate(&self) -> Result<(), String> {
        self.current().validate()
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.current().send(delivery).await
    }

    async fn send_under(
        &self,
        delivery: &Delivery,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.current().send_under(delivery, lease).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        self.current().probe().await
    }

    fn platform(&self) -> Platform {
        self.current().platform()
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.current().send_content(delivery, content, lease).await
    }

    async fn edit(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        self.current().edit(delivery, sent, content).await
    }

    async fn placeholder(&self, delivery: &Delivery) -> Result<Option<SentId>, SendError> {
        self.current().placeholder(delivery).await
    }

    fn preview_interval(&self, chat: &ChatKey) -> Option<Duration> {
        self.current().preview_interval(chat)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        self.current().preview(preview).await
    }

    fn tracking_id(&self, reply_id: &str) -> Option<String> {
        self.current().tracking_id(reply_id)
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        self.current().gesture(message, gesture).await
    }

    async fn load_file(
        &self,
        chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.current().load_file(chat, file, bytes_max).await
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        self.current().pace(chat)
    }

    fn send_timeout(&self) -> Duration {
        self.current().send_timeout()
    }

    fn takeover_wait(&self) -> Duration {
        self.current().takeover_wait()
    }

    fn stored_rows(&self) -> &'static [StoredRows] {
        self.current().stored_rows()
    }

    fn keeps_message_ids_on_rekey(&self) -> bool {
        self.current().keeps_message_ids_on_rekey()
    }
}

/// Passes each request to the webhook of the latest version.
#[derive(Clone)]
struct Hook {
    versions: Versions,
    first: Arc<dyn Webhook>,
    reply_list: Option<ChatAccess>,
}

impl Hook {
    fn current(&self) -> Arc<dyn Webhook> {
        let hook = self.versions.borrow().webhook().unwrap_or_else(|| self.first.clone());
        self.reply_list.and_then(|access| hook.with_reply_list(access)).unwrap_or(hook)
    }
}

#[async_trait]
impl Webhook for Hook {
    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        self.current().handle(request, link, store).await
    }

    async fn handle_streaming(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &Arc<dyn Store>,
    ) -> (WebhookResponse, Option<BodyStream>) {
        self.current().handle_streaming(request, link, store).await
    }

    fn exposure(&self) -> Option<String> {
        self.current().exposure()
    }

    fn with_reply_list(&self, access: ChatAccess) -> Option<Arc<dyn Webhook>> {
        Some(Arc::new(Self { reply_list: Some(access), ..self.clone() }))
    }
}
