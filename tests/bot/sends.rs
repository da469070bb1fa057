//! Sends that take longer than a lease, to real servers.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use botmesh::bot::{Bot, BotBuilder, Coordination, Event, Route};
use botmesh::clock::{BootInstant, Clock, ManualClock};
use botmesh::coordinator::Coordinator;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SendLease, SentId,
    Webhook,
};
use botmesh::testing::{CoordinatorOptions, MemoryCoordinator, MemoryHub};
use botmesh::types::{ChatKey, Incarnation, Message};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use super::email::{email, hand_in};
use super::meta;
use super::support::{Bots, next_event, until};
use support::graph_api::GraphApi;
use support::smtp::{Fault, Smtp, mail};

const LEASES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(15)];

/// A replica with a lease, and the clock that this is measured by.
struct Replica {
    clock: ManualClock,
    bot: Bot,
    coordinator: MemoryCoordinator,
    lease: Duration,
}

impl Replica {
    async fn start(lease: Duration, provider: impl Provider) -> Self {
        let clock = ManualClock::new();
        let (hub, prefix) = (MemoryHub::with_clock(clock.clone()), MemoryHub::default_prefix());
        let options = CoordinatorOptions { lease, ..CoordinatorOptions::default() };
        let coordinator = MemoryCoordinator::with(&hub, prefix.clone(), options);
        let bot = Bot::builder()
            .provider(provider)
            .store(hub.store(prefix))
            .coordination(Coordination::new(coordinator.clone()))
            .on(Route::Any, async |ctx| {
                let said = format!("echo: {}", ctx.text());
                Ok(ctx.reply(said).await?)
            })
            .build()
            .await
            .unwrap();
        bot.start().await.unwrap();
        Self { clock, bot, coordinator, lease }
    }

    fn session(&self) -> Incarnation {
        self.coordinator.incarnation().expect("it has a session")
    }

    /// Lets so many leases pass, each renewed in time.
    async fn renews(&self, leases: u32) {
        let session = self.session();
        for _ in 0..leases * 12 {
            self.clock.advance(self.lease / 12);
            let enough = self.clock.now() + self.lease / 4;
            let renewed = || self.coordinator.valid_until(session) >= Some(enough);
            until("the lease is renewed", renewed).await;
        }
    }

    /// Whether everything the chat was told is recorded as sent.
    async fn is_sent(&self, chat: &ChatKey, count: usize) {
        let room = botmesh::provider::room(chat);
        let recorded = async {
            loop {
                let entries = self.bot.store().outbox(&room, 0, 100).await.unwrap();
                if entries.len() <= count && entries.iter().all(|entry| !entry.unsent) {
                    return;
                }
                // A last entry is recorded with the next command, or after a moment.
                self.clock.advance(Duration::from_millis(1));
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(super::support::PATIENCE, recorded).await.expect("it is recorded");
    }
}

#[tokio::test]
async fn q2_me1_a_mail_server_that_needs_longer_than_a_lease_gets_one_mail() {
    for lease in LEASES {
        let smtp = Smtp::start().await;
        let email = email().smtp(smtp.server());
        let a = Replica::start(lease, email.clone()).await;
        smtp.hold(true);
        hand_in(&email, mail("ann@a.example", "1@a.example", "s", "one").as_bytes()).await.unwrap();
        until("the server has the mail", || !smtp.taken().is_empty()).await;
        a.renews(4).await;
        smtp.hold(false);
        a.is_sent(&email.chat("ann@a.example"), 1).await;
        hand_in(&email, mail("ann@a.example", "2@a.example", "s", "two").as_bytes()).await.unwrap();
        until("the next one follows", || smtp.texts("ann@a.example").contains(&"echo: two".into()))
            .await;
        assert_eq!(smtp.texts("ann@a.example"), ["echo: one", "echo: two"], "lease {lease:?}");
        a.bot.stop().await.unwrap();
    }
}

/// "Go on" to a whole mail is no receipt.
#[tokio::test]
async fn report_p3_a_mail_counts_as_sent_where_the_server_says_that_it_has_it() {
    let smtp = Smtp::start().await;
    let email = email().smtp(smtp.server());
    let a = Replica::start(LEASES[1], email.clone()).await;
    smtp.fail_next(Fault::Text("354 go on"));
    hand_in(&email, mail("ann@a.example", "1@a.example", "s", "one").as_bytes()).await.unwrap();
    let again = async {
        while smtp.taken().is_empty() {
            a.clock.advance(Duration::from_millis(50));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(super::support::PATIENCE, again).await.expect("it is sent again");
    assert_eq!(smtp.texts("ann@a.example"), ["echo: one"]);
    a.bot.stop().await.unwrap();
}

/// Takes replies, and answers none while `held`.
struct Slow {
    url: String,
    texts: Arc<Mutex<Vec<String>>>,
    held: watch::Sender<bool>,
    serving: tokio::task::JoinHandle<()>,
}

impl Slow {
    async fn start() -> Self {
        let (texts, held) = (Arc::new(Mutex::new(Vec::new())), watch::Sender::new(true));
        let (got, answers) = (Arc::clone(&texts), held.clone());
        let take = async move |Json(reply): Json<Value>| {
            got.lock().push(reply["text"].as_str().unwrap().to_owned());
            drop(answers.subscribe().wait_for(|held| !held).await);
        };
        let app = axum::Router::new().route("/", axum::routing::post(take));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let serving = tokio::spawn(async move { drop(axum::serve(listener, app).await) });
        Self { url, texts, held, serving }
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

#[tokio::test]
async fn q2_a_reply_url_that_needs_longer_than_a_lease_gets_one_reply() {
    for lease in LEASES {
        let slow = Slow::start().await;
        let provider = WebhookProvider::new("hook").reply_url(&slow.url).unwrap();
        let a = Replica::start(lease, provider).await;
        let chat = ChatKey::new("hook", "c");
        let says = async |text: &str| {
            let message = Message::text(text, chat.clone(), text);
            a.bot.link().deliver(vec![message]).await.unwrap();
        };
        says("one").await;
        until("the server has the reply", || !slow.texts.lock().is_empty()).await;
        a.renews(4).await;
        slow.held.send_replace(false);
        says("two").await;
        until("the next one follows", || slow.texts.lock().contains(&"echo: two".into())).await;
        assert_eq!(*slow.texts.lock(), ["echo: one", "echo: two"], "lease {lease:?}");
        a.bot.stop().await.unwrap();
    }
}

/// A provider that hands its replies to something of its own, which follows the lease.
#[derive(Clone, Default)]
struct Elsewhere {
    given: Arc<Mutex<Vec<(BootInstant, SendLease)>>>,
}

#[async_trait::async_trait]
impl Provider for Elsewhere {
    fn id(&self) -> &str {
        "x"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: false, listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, _: &Delivery) -> Result<SentId, SendError> {
        panic!("the bot calls send_under")
    }

    async fn send_under(
        &self,
        delivery: &Delivery,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.given.lock().push((delivery.deadline, lease.clone()));
        std::future::pending().await
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

#[tokio::test]
async fn q2_what_sends_elsewhere_follows_the_lease_to_its_end() {
    let lease = LEASES[1];
    let provider = Elsewhere::default();
    let a = Replica::start(lease, provider.clone()).await;
    let message = Message::text("1", ChatKey::new("x", "ann"), "1");
    a.bot.link().deliver(vec![message]).await.unwrap();
    until("it is given the reply", || !provider.given.lock().is_empty()).await;
    let (deadline, held) = provider.given.lock()[0].clone();
    let session = a.session();
    assert_eq!(a.coordinator.valid_until(session), Some(deadline), "no later than is known");
    a.renews(2).await;
    assert_eq!(held.until(), a.coordinator.valid_until(session));
    assert!(held.until() > Some(deadline), "it is renewed");
    // The process is suspended, and wakes up after the end.
    a.clock.advance(lease);
    assert_eq!(held.until(), None, "before any timer has fired");
    until("another session sends it", || provider.given.lock().len() > 1).await;
    assert_eq!(held.until(), None, "it ended with its send");
    assert!(provider.given.lock()[1].1.until().is_some());
}

/// A success that names no message is not the Graph API's, or says nothing of this one.
#[tokio::test]
async fn report_p3_a_success_that_names_no_message_is_not_taken_for_one() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let bot = meta::start(&hub, meta::whatsapp(&graph), |bot| {
        bot.on(Route::Any, async |ctx| {
            ctx.reply("one").await?;
            ctx.reply("two").await?;
            Ok(())
        })
    });
    let bot = bot.await;
    let mut events = bot.events();
    graph.fail_next(200, Value::Null, None);
    let body = meta::envelope(vec![meta::change(vec![meta::message("m", "491", "hi")], vec![])]);
    assert_eq!(meta::post(&bot, "wa", &body).await, 200);
    let unknown = |event: &Event| matches!(event, Event::SendUnknown { .. }).then_some(());
    next_event(&mut events, unknown).await;
    until("both go out", || graph.texts().len() >= 2).await;
    assert_eq!(graph.texts(), ["one", "two"]);
}

#[tokio::test]
async fn q3_a_reply_that_is_refused_is_kept_and_sent_again_on_demand() {
    let mut bots = Bots::new();
    let echo = |bot: BotBuilder| {
        bot.on(Route::Any, async |ctx| Ok(ctx.reply(ctx.text().to_owned()).await?))
    };
    let a = bots.start(echo).await;
    let (ann, mut events) = (a.provider.user("ann"), a.bot.events());
    a.provider.fail_next([SendError::Refused { why: "she has blocked the bot".to_owned() }]);
    ann.says("one").await;
    let told = next_event(&mut events, |event| match event {
        Event::Undelivered { key, why, .. } => Some((key.clone(), why.clone())),
        _ => None,
    });
    let (key, why) = told.await;
    assert!(key == "x:ann" && why.contains("blocked"), "{key}: {why}");
    // What is behind it goes on.
    ann.says("two").await.hears("two").await;
    let handle = a.bot.handle();
    let kept = handle.undelivered().await.unwrap();
    assert_eq!((kept.len(), &*kept[0].content.text, kept[0].chat.to_string()), (1, "one", key));
    assert!(handle.redeliver(&kept[0].id).await.unwrap());
    ann.hears("one").await;
    assert!(!handle.redeliver(&kept[0].id).await.unwrap(), "it is gone");
    assert!(handle.undelivered().await.unwrap().is_empty());
}

#[tokio::test]
async fn q3_a_reply_that_is_put_off_for_a_day_is_kept() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let provider = botmesh::testing::ScriptedProvider::new("x");
    let Replica { bot, clock, .. } = Replica::start(HOUR, provider.clone()).await;
    provider.fail_next((0..100).map(|_| SendError::RateLimited { retry_after: HOUR }));
    bot.handle().post(&ChatKey::new("x", "ann"), "one").await.unwrap();
    let began = clock.now();
    while bot.handle().undelivered().await.unwrap().is_empty() {
        assert!(clock.now() - began < 30 * HOUR, "it is still tried");
        clock.advance(HOUR / 60);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(clock.now() - began >= 24 * HOUR);
}
