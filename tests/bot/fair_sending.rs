//! The order and the rate of outgoing messages. Tokio's clock is paused, so the times are exact.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use botmesh::bot::{Bot, BotBuilder, Coordination, Durability, Flow, FlowId, Route};
use botmesh::clock::{BootInstant, Clock};
use botmesh::content::Content;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{
    Body, Capabilities, Closed, Delivery, Link, Pace, Provider, ProviderError, Rate, Secret,
    SendError, SentId, Webhook,
};
use botmesh::store::{Authority, Op, Outgoing};
use botmesh::testing::{CoordinatorOptions, MemoryCoordinator, MemoryHub};
use botmesh::types::{ChatKey, Message};
use botmesh::{Convo, Next, Result, steps};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const TARGET: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct PausedClock(Instant, tokio::runtime::Handle);

impl PausedClock {
    pub(super) fn start() -> Self {
        Self(Instant::now(), tokio::runtime::Handle::current())
    }

    fn elapsed(&self) -> Duration {
        // Outside the runtime, tokio returns the real time, and the step timeout's thread would see expired leases.
        let _runtime = self.1.enter();
        self.0.elapsed()
    }
}

impl Clock for PausedClock {
    fn now(&self) -> BootInstant {
        BootInstant::from_boot(self.elapsed())
    }

    fn wall_ms(&self) -> u64 {
        1_767_225_600_000 + self.elapsed().as_millis() as u64
    }

    fn sleep_until(&self, at: BootInstant) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(sleep(at - self.now()))
    }
}

#[derive(Clone, Debug)]
struct Sent {
    at: Instant,
    chat: String,
    text: String,
}

type PaceOf = Box<dyn Fn(&ChatKey) -> Pace + Send + Sync>;

/// A platform with the given limits, which records when each message arrives.
struct Recorder {
    pace: PaceOf,
    latency: Duration,
    sent: Mutex<Vec<Sent>>,
}

#[async_trait]
impl Provider for Recorder {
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

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        let (chat, text) = (delivery.chat.chat.clone(), delivery.text.clone());
        self.sent.lock().push(Sent { at: Instant::now(), chat, text });
        sleep(self.latency).await;
        Ok(SentId(delivery.id.clone()))
    }

    fn platform(&self) -> botmesh::content::Platform {
        botmesh::content::Platform::program("x")
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        (self.pace)(chat)
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

steps! { enum At { Ask } }
const ASK: FlowId<()> = FlowId::new("ask");

async fn ask(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    c.ask("Well?").await?;
    c.end()
}

/// Responds to a number with that many messages, and to `ask` with a question that times out.
fn routes(bot: BotBuilder) -> BotBuilder {
    let flow = Flow::new(ASK, ask).timeout(30 * SECOND).timeout_message("Too late.");
    bot.flow(flow).on(Route::Any, async |ctx| {
        let Ok(count) = ctx.text().parse::<u32>() else { return Ok(ctx.enter(ASK, ()).await?) };
        for n in 1..=count {
            ctx.reply(format!("{n} of {count}")).await?;
        }
        Ok(())
    })
}

fn chat(name: impl ToString) -> ChatKey {
    ChatKey::new("x", name.to_string())
}

struct Rig {
    hub: MemoryHub,
    platform: Arc<Recorder>,
}

impl Rig {
    fn new(latency: Duration, pace: impl Fn(&ChatKey) -> Pace + Send + Sync + 'static) -> Self {
        let platform = Recorder { pace: Box::new(pace), latency, sent: Mutex::default() };
        Self { hub: MemoryHub::with_clock(PausedClock::start()), platform: platform.into() }
    }

    /// Uses the limits that a real provider declares.
    fn like(provider: impl Provider) -> Self {
        Self::new(Duration::from_millis(10), move |chat| provider.pace(chat))
    }

    fn telegram() -> Self {
        Self::like(Telegram::new("x", "1:token"))
    }

    async fn build(&self, durability: Durability) -> (Bot, MemoryCoordinator) {
        let prefix = MemoryHub::default_prefix();
        let options = CoordinatorOptions::default();
        let coordinator = MemoryCoordinator::with(&self.hub, prefix.clone(), options);
        let coordination = Coordination::new(coordinator.clone()).durability(durability);
        let bot = routes(Bot::builder()).provider(self.platform.clone());
        let bot = bot.store(self.hub.store(prefix)).coordination(coordination);
        (bot.build().await.unwrap(), coordinator)
    }

    async fn start(&self) -> Bot {
        let (bot, _) = self.build(Durability::On).await;
        bot.start().await.unwrap();
        bot
    }

    fn sent(&self, wanted: impl Fn(&Sent) -> bool) -> Vec<Sent> {
        self.platform.sent.lock().iter().filter(|sent| wanted(sent)).cloned().collect()
    }

    fn texts(&self, chat: &str) -> Vec<String> {
        self.sent(|sent| sent.chat == chat).into_iter().map(|sent| sent.text).collect()
    }

    /// Returns how long it takes until `count` matching messages have arrived.
    async fn time_until(&self, count: usize, wanted: impl Fn(&Sent) -> bool) -> Duration {
        let began = Instant::now();
        while self.sent(&wanted).len() < count {
            assert!(began.elapsed() < 300 * SECOND, "{} of {count}", self.sent(&wanted).len());
            sleep(SECOND / 10).await;
        }
        began.elapsed()
    }

    /// Returns how long a user waits for the last of `count` replies.
    async fn asks(&self, bot: &Bot, user: &str, count: u32) -> Duration {
        says(bot, user, &count.to_string()).await;
        let last = format!("{count} of {count}");
        self.time_until(1, |sent| sent.chat == user && sent.text == last).await
    }
}

async fn says(bot: &Bot, user: &str, text: &str) {
    let message = Message::text(format!("{user}-{text}"), chat(user), text);
    bot.link().deliver(vec![message]).await.unwrap();
}

/// Sets reminders that are already due, for the chats `0..count`.
async fn remind(bot: &Bot, count: usize) {
    for n in 0..count {
        let key = format!("{n:06}");
        bot.handle().remind(&key, &chat(n), SystemTime::UNIX_EPOCH, "Reminder").await.unwrap();
    }
}

fn assert_within(sent: &[Sent], most: usize, per: Duration) {
    for window in sent.windows(most + 1) {
        assert!(window[most].at - window[0].at >= per, "{window:?}");
    }
}

fn longest_gap(sent: &[Sent]) -> Duration {
    sent.windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn z1_a_user_is_answered_before_ten_thousand_reminders() {
    let rig = Rig::telegram();
    let (bot, _) = rig.build(Durability::On).await;
    remind(&bot, 10_000).await;
    bot.start().await.unwrap();
    rig.time_until(30, |_| true).await;
    assert!(bot.reply_backlog()[0].unsent > 9_900);
    assert!(rig.asks(&bot, "ann", 1).await < TARGET);
    // The last recipient's reminder is promoted, and stays ahead of the replies.
    assert!(rig.asks(&bot, "9999", 3).await < TARGET);
    assert_eq!(rig.texts("9999"), ["Reminder", "1 of 3", "2 of 3", "3 of 3"]);
    let (staff, is_staff) = (chat("bob"), |sent: &Sent| sent.chat == "bob");
    bot.handle().post(&staff, "From the staff").await.unwrap();
    assert!(rig.time_until(1, is_staff).await < TARGET);
    assert_within(&rig.sent(|_| true), 30, SECOND);
}

#[tokio::test(start_paused = true)]
async fn z1_the_order_holds_on_three_replicas_and_after_a_failover() {
    let rig = Rig::telegram();
    let (a, b) = (rig.start().await, rig.start().await);
    let (c, coordinator) = rig.build(Durability::On).await;
    c.start().await.unwrap();
    remind(&a, 900).await;
    rig.time_until(30, |_| true).await;
    for user in 890..894 {
        assert!(rig.asks(&b, &user.to_string(), 1).await < TARGET);
    }
    assert_within(&rig.sent(|_| true), 30, SECOND);
    coordinator.crash();
    let unsent = || a.reply_backlog()[0].unsent + b.reply_backlog()[0].unsent;
    let mut before = unsent();
    while unsent() <= before {
        before = unsent();
        assert!(before > 0, "the outboxes did not fail over");
        sleep(SECOND / 10).await;
    }
    for user in 894..900 {
        assert!(rig.asks(&a, &user.to_string(), 1).await < TARGET);
        assert_eq!(rig.texts(&user.to_string()), ["Reminder", "1 of 1"]);
    }
    assert!(unsent() > 100, "reminders were still waiting");
}

#[tokio::test(start_paused = true)]
async fn z1_slow_reminders_leave_connections_for_replies() {
    let rig = Rig::new(10 * SECOND, |_| Pace::default());
    let (bot, _) = rig.build(Durability::On).await;
    remind(&bot, 1_100).await;
    bot.start().await.unwrap();
    rig.time_until(500, |_| true).await;
    assert!(rig.asks(&bot, "ann", 1).await < TARGET);
    rig.time_until(1_101, |_| true).await;
}

#[tokio::test(start_paused = true)]
async fn z1_two_broadcasts_do_not_delay_a_reply_or_a_shutdown() {
    let rig = Rig::telegram();
    let bot = rig.start().await;
    for key in ["one", "two"] {
        let chats = (0..150).map(|n| chat(format!("{key}{n}")));
        bot.handle().broadcast(key, chats, key).per_second(1_000).await.unwrap();
    }
    rig.time_until(30, |_| true).await;
    assert!(rig.asks(&bot, "ann", 1).await < TARGET);
    let began = Instant::now();
    bot.stop().await.unwrap();
    assert!(began.elapsed() < TARGET);
    let _next = rig.start().await;
    rig.time_until(301, |_| true).await;
    assert_eq!(rig.sent(|_| true).len(), 301);
}

#[tokio::test(start_paused = true)]
async fn z1_without_durability_replies_go_before_timeout_messages() {
    let rig = Rig::new(Duration::ZERO, |_| Pace::default().all(Rate::per_second(10)));
    let (bot, _) = rig.build(Durability::Off).await;
    bot.start().await.unwrap();
    for user in 0..200 {
        says(&bot, &user.to_string(), "ask").await;
    }
    // The timeouts pile up while another user's replies take most of the rate.
    let is_timeout = |sent: &Sent| sent.text == "Too late.";
    rig.time_until(1, is_timeout).await;
    assert!(rig.asks(&bot, "ann", 200).await < 30 * SECOND);
    assert!(rig.sent(is_timeout).len() < 100);
    assert!(rig.asks(&bot, "199", 1).await < TARGET);
    assert_eq!(rig.texts("199"), ["Well?", "Too late.", "1 of 1"]);
}

#[tokio::test(start_paused = true)]
async fn z1_the_stored_priority_is_compatible_with_the_previous_release() {
    let rig = Rig::telegram();
    let bot = rig.start().await;
    let reminder = |n: u32| {
        let (id, in_reply_to) = (format!("x:{n}/remind-0-{n}.7/post"), format!("remind-0-{n}"));
        let body = br#"{"text":"Reminder"}"#.to_vec();
        let send = Outgoing { id, in_reply_to, body, turn_seq: 1, deliver: true, keep: 0 };
        Op::Send { chat: chat(n).to_string(), send }
    };
    bot.store().commit(Authority::Nobody, (0..200).map(reminder).collect()).await.unwrap();
    rig.time_until(1, |_| true).await;
    assert!(rig.asks(&bot, "ann", 1).await < TARGET);
    bot.handle().remind("new", &chat("bob"), SystemTime::UNIX_EPOCH, "New").await.unwrap();
    rig.time_until(60, |_| true).await;
    let stored = bot.store().outbox("x:bob", 0, 1).await.unwrap();
    assert_eq!(Body::decode(&stored[0].body), Body { text: "New".to_owned(), participant: None });
}

#[tokio::test(start_paused = true)]
async fn z2_reminders_use_the_whole_rate_and_are_not_starved() {
    let rig = Rig::telegram();
    let bot = rig.start().await;
    remind(&bot, 400).await;
    let is_reminder = |sent: &Sent| sent.text == "Reminder";
    assert!(rig.time_until(300, is_reminder).await <= 10 * SECOND + SECOND / 5);
    for user in 0..300 {
        says(&bot, &format!("user{user}"), "1").await;
    }
    let before = rig.sent(is_reminder).len();
    rig.time_until(300, |sent| !is_reminder(sent)).await;
    let meanwhile = rig.sent(is_reminder).len() - before;
    assert!((30..45).contains(&meanwhile), "{meanwhile} reminders beside 300 replies");
    assert_within(&rig.sent(|_| true), 30, SECOND);
}

#[tokio::test(start_paused = true)]
async fn z3_a_busy_chat_slows_down_without_a_long_silence() {
    let rig = Rig::telegram();
    let bot = rig.start().await;
    assert!(rig.asks(&bot, "7", 36).await < 17 * SECOND);
    assert!(longest_gap(&rig.sent(|_| true)) <= SECOND + SECOND / 10);
    rig.asks(&bot, "-7", 50).await;
    let group = rig.sent(|sent| sent.chat == "-7");
    assert_within(&group, 20, 60 * SECOND);
    assert!(longest_gap(&group) < 6 * SECOND);
    assert!(group[49].at - group[29].at < 61 * SECOND, "the whole rate is used");
}

#[tokio::test(start_paused = true)]
async fn z4_topics_share_their_groups_limit_and_delay_no_other_chat() {
    let rig = Rig::telegram();
    let bot = rig.start().await;
    for topic in 0..40 {
        let topic = chat(format!("-100/{topic}"));
        bot.handle().post(&topic, "News").await.unwrap();
    }
    let in_group = |sent: &Sent| sent.chat.starts_with("-100/");
    rig.time_until(11, in_group).await;
    assert!(rig.asks(&bot, "7", 10).await < SECOND / 2);
    assert!(rig.asks(&bot, "-100/99", 1).await < 6 * SECOND, "it gets the group's next slot");
    rig.time_until(41, in_group).await;
    assert_within(&rig.sent(in_group), 20, 60 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn z5_whatsapp_is_limited_per_user_and_to_the_configured_rate() {
    let whatsapp = Meta::whatsapp("x", Secret::new("s"), Secret::new("v")).per_second(20);
    let rig = Rig::like(whatsapp);
    let bot = rig.start().await;
    rig.asks(&bot, "1/491", 48).await;
    let sent = rig.sent(|_| true);
    assert_within(&sent, 20, SECOND);
    assert!(sent[44].at - sent[0].at < 3 * SECOND);
    assert!(sent[47].at - sent[0].at >= 18 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn z5_videos_on_messenger_have_their_own_limit_and_delay_no_text() {
    let rig = Rig::like(Meta::messenger("x", Secret::new("s"), Secret::new("v")));
    let bot = rig.start().await;
    for user in 0..60 {
        let video = Content::video("https://shop.example/a.mp4");
        bot.handle().post(&chat(format!("1/{user}")), video).await.unwrap();
    }
    bot.handle().post(&chat("1/text"), "Text").await.unwrap();
    assert!(rig.time_until(1, |sent| sent.text == "Text").await < SECOND / 2);
    assert!(rig.time_until(61, |_| true).await < 7 * SECOND);
    assert_within(&rig.sent(|sent| sent.text != "Text"), 10, SECOND);
}
