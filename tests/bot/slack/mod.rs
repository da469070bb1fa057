//! The Slack provider, against a fake workspace. This file has the replicas that the tests share.

mod content;
mod failures;
mod files;
mod receiving;
mod reports;
mod sdk;
mod streams;
mod transports;

use std::sync::Arc;
use std::time::Duration;

use botmesh::Content;
use botmesh::bot::{Bot, BotBuilder, Coordination, Event, Route};
use botmesh::clock::ManualClock;
use botmesh::provider::slack::Slack;
use botmesh::provider::{Secret, WebhookRequest, WebhookResponse};
use botmesh::testing::{CoordinatorOptions, MemoryCoordinator, MemoryHub};
use botmesh::types::{ChatKey, Message};
use parking_lot::Mutex;
use serde_json::{Value, json};
use support::slack_api::{APP_TOKEN, BOT, Fault, SIGNING_SECRET, SlackApi, TOKEN, request};

const PATIENCE: Duration = Duration::from_secs(60);

/// A workspace and the cluster of its bot. The cluster's clock runs only while a test waits.
struct World {
    api: SlackApi,
    hub: MemoryHub,
    clock: ManualClock,
    errors: Arc<Mutex<Vec<String>>>,
    /// The messages that [`World::echo`] has handled.
    seen: Arc<Mutex<Vec<Message>>>,
}

struct Replica {
    bot: Bot,
    coordinator: MemoryCoordinator,
}

impl World {
    async fn new() -> Self {
        let (api, clock) = (SlackApi::start().await, ManualClock::new());
        let hub = MemoryHub::with_clock(clock.clone());
        Self { api, hub, clock, errors: Arc::default(), seen: Arc::default() }
    }

    fn socket_mode(&self) -> Slack {
        Slack::socket_mode("slack", TOKEN, APP_TOKEN).base_url(&self.api.url).per_second(0)
    }

    fn events_api(&self) -> Slack {
        let slack = Slack::events_api("slack", TOKEN, Secret::new(SIGNING_SECRET));
        slack.base_url(&self.api.url).per_second(0)
    }

    async fn start(&self, slack: Slack, routes: impl FnOnce(BotBuilder) -> BotBuilder) -> Replica {
        let (prefix, options) = (MemoryHub::default_prefix(), CoordinatorOptions::default());
        let coordinator = MemoryCoordinator::with(&self.hub, prefix.clone(), options);
        let bot = routes(Bot::builder()).provider(slack).store(self.hub.store(prefix));
        let bot = bot.coordination(Coordination::new(coordinator.clone())).build().await.unwrap();
        let (mut events, errors) = (bot.events(), self.errors.clone());
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if let Event::Error { error, .. } = event {
                    errors.lock().push(error.to_string());
                }
            }
        });
        bot.start().await.unwrap();
        Replica { bot, coordinator }
    }

    /// Returns routes that record and repeat each message.
    fn echo(&self) -> impl FnOnce(BotBuilder) -> BotBuilder + use<> {
        let seen = self.seen.clone();
        |bot| {
            bot.on(Route::Any, async move |ctx| {
                seen.lock().push(ctx.message().clone());
                Ok(ctx.reply(format!("echo: {}", ctx.text())).await?)
            })
        }
    }

    /// Starts a replica that uses Socket Mode and repeats each message.
    async fn start_echo(&self) -> Replica {
        self.start(self.socket_mode(), self.echo()).await
    }

    async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let waited = tokio::time::timeout(PATIENCE, async {
            while !holds() {
                self.clock.advance(Duration::from_millis(25));
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        if waited.await.is_err() {
            let messages = self.api.workspace().messages.clone();
            panic!("timed out waiting for this: {what}\n{messages:#?}\n{:#?}", self.errors());
        }
    }

    /// Waits until the bot's messages in a channel or thread have exactly these texts.
    async fn shows(&self, place: &str, texts: &[&str]) {
        self.until(&format!("{place} shows {texts:?}"), || self.api.sent_to(place) == texts).await;
    }

    fn errors(&self) -> Vec<String> {
        self.errors.lock().clone()
    }

    /// Waits for an error event, and returns the only one.
    async fn error(&self) -> String {
        self.until("an error is reported", || !self.errors().is_empty()).await;
        let [error] = &self.errors()[..] else { panic!("{:#?}", self.errors()) };
        assert!(!error.contains(TOKEN) && !error.contains(APP_TOKEN), "{error}");
        error.clone()
    }
}

impl Replica {
    async fn post(&self, place: &str, content: impl Into<Content>) {
        self.bot.handle().post(&ChatKey::new("slack", place), content).await.unwrap();
    }

    async fn http(&self, request: WebhookRequest) -> WebhookResponse {
        let (_, webhook) = self.bot.webhooks().into_iter().find(|(id, _)| id == "slack").unwrap();
        webhook.handle(request, &self.bot.link(), &*self.bot.store()).await
    }
}
