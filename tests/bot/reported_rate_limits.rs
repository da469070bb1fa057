//! Bug reports from other bot projects about rate limits and the order of sending.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{Bot, BotBuilder, Convo, FlowId, Result, Route};
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{
    Capabilities, Closed, Delivery, Gesture, Link, Pace, Provider, ProviderError, SendError,
    SentId, Webhook,
};
use botmesh::testing::MemoryHub;
use botmesh::types::{ChatKey, Message};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::discord::echo;
use super::fair_sending::PausedClock;
use super::meta::secret;
use super::support::until;
use support::bot_api::{BotApi, TOKEN};

const SECOND: Duration = Duration::from_secs(1);

/// A platform with the limits of a real provider. It rejects every typing indicator.
struct Limited {
    like: Box<dyn Provider>,
    /// The chats that are rate limited, and until when.
    limited: Mutex<HashMap<String, Instant>>,
    /// The number of sends that were rejected.
    rejected: Mutex<usize>,
    /// The chat and the text of each accepted send.
    accepted: Mutex<Vec<(String, String)>>,
}

#[async_trait]
impl Provider for Limited {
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
        let (chat, now) = (delivery.chat.chat.clone(), Instant::now());
        let until = self.limited.lock().get(&chat).copied();
        if let Some(until) = until.filter(|until| now < *until) {
            *self.rejected.lock() += 1;
            return Err(SendError::RateLimited { retry_after: until - now });
        }
        if delivery.text == "slow" {
            sleep(2 * SECOND).await;
        }
        self.accepted.lock().push((chat, delivery.text.clone()));
        Ok(SentId(delivery.id.clone()))
    }

    async fn gesture(&self, _: &Message, _: &Gesture) -> Result<(), SendError> {
        Err(SendError::RateLimited { retry_after: 4 * SECOND })
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        self.like.pace(chat)
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

const SURVEY: FlowId<()> = FlowId::new("survey");

async fn survey(c: &mut Convo<()>) -> Result {
    c.say("A survey.").await?;
    c.ask("Stars?").await?;
    Ok(())
}

fn routes(bot: BotBuilder) -> BotBuilder {
    bot.conversation(SURVEY, survey).on(Route::Any, async |ctx| {
        ctx.typing().await?;
        Ok(ctx.reply("answer").await?)
    })
}

/// A bot on Tokio's paused clock.
struct Rig {
    bot: Bot,
    platform: Arc<Limited>,
}

impl Rig {
    async fn like(provider: impl Provider) -> Self {
        let platform = Arc::new(Limited {
            like: Box::new(provider),
            limited: Mutex::default(),
            rejected: Mutex::default(),
            accepted: Mutex::default(),
        });
        let hub = MemoryHub::with_clock(PausedClock::start());
        Self { bot: super::discord::start(&hub, platform.clone(), routes).await.bot, platform }
    }

    async fn telegram() -> Self {
        Self::like(Telegram::new("x", TOKEN)).await
    }

    fn limit(&self, chat: &str, seconds: u32) {
        self.platform.limited.lock().insert(chat.to_owned(), Instant::now() + seconds * SECOND);
    }

    async fn post(&self, chat: &str, text: &str) {
        self.bot.handle().post(&ChatKey::new("x", chat), text).await.unwrap();
    }

    async fn says(&self, chat: &str) {
        let message = Message::text("m", ChatKey::new("x", chat), "hi");
        self.bot.link().deliver(vec![message]).await.unwrap();
    }

    fn texts(&self, chat: &str) -> Vec<String> {
        let accepted = self.platform.accepted.lock();
        accepted.iter().filter(|sent| sent.0 == chat).map(|sent| sent.1.clone()).collect()
    }

    fn rejected(&self) -> usize {
        *self.platform.rejected.lock()
    }
}

/// Returns how long it takes on the paused clock until a condition holds.
async fn time_until(holds: impl Fn() -> bool) -> Duration {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < 300 * SECOND, "the condition never holds");
        sleep(SECOND / 10).await;
    }
    began.elapsed()
}

/// A request that was already in flight ended the pause after a 429.
/// <https://github.com/python-telegram-bot/python-telegram-bot/issues/5338>
#[tokio::test(start_paused = true)]
async fn report_a_send_in_flight_does_not_end_the_accounts_pause() {
    let rig = Rig::telegram().await;
    rig.post("1", "slow").await;
    for chat in ["2", "3"] {
        rig.limit(chat, 20);
        rig.post(chat, "flooded").await;
    }
    time_until(|| rig.rejected() == 2 && rig.texts("1") == ["slow"]).await;
    rig.post("4", "later").await;
    assert!(time_until(|| rig.texts("4") == ["later"]).await > 15 * SECOND);
}

/// A burst to many users ended in "retry after 60", and the messages were lost.
/// <https://github.com/windkh/node-red-contrib-telegrambot/issues/413>
#[tokio::test(start_paused = true)]
async fn report_a_burst_that_hits_the_limit_loses_nothing() {
    let rig = Rig::telegram().await;
    let chats: Vec<String> = (1..=100).map(|n: u32| n.to_string()).collect();
    for chat in &chats {
        rig.limit(chat, 60);
        rig.post(chat, "one").await;
        rig.post(chat, "two").await;
    }
    time_until(|| rig.platform.accepted.lock().len() == 200).await;
    assert!(chats.iter().all(|chat| rig.texts(chat) == ["one", "two"]));
    assert!(rig.rejected() <= 30, "{} sends were rejected", rig.rejected());
}

/// A flow that was started for many contacts delayed the replies to incoming messages.
/// <https://github.com/rapidpro/rapidpro/issues/639>
#[tokio::test(start_paused = true)]
async fn report_a_large_flow_start_does_not_delay_a_reply() {
    let rig = Rig::telegram().await;
    for n in 1..=300_u32 {
        rig.bot.handle().enter(&ChatKey::new("x", n.to_string()), SURVEY, ()).await.unwrap();
    }
    time_until(|| rig.platform.accepted.lock().len() >= 30).await;
    rig.says("1000").await;
    assert!(time_until(|| rig.texts("1000") == ["answer"]).await < 2 * SECOND);
    assert!(rig.platform.accepted.lock().len() < 300);
}

/// A 429 for the typing indicator made the handler fail. <https://github.com/altryne/chatGPT-telegram-bot/issues/52>
#[tokio::test(start_paused = true)]
async fn report_a_rate_limited_typing_indicator_does_not_lose_the_reply() {
    let rig = Rig::telegram().await;
    rig.says("7").await;
    assert!(time_until(|| rig.texts("7") == ["answer"]).await < SECOND);
}

/// Several messages to one WhatsApp user hit the pair rate limit and were lost.
/// <https://github.com/botpress/botpress/pull/14224>
#[tokio::test(start_paused = true)]
async fn report_one_users_limit_delays_only_that_user_and_keeps_the_order() {
    let rig = Rig::like(Meta::whatsapp("x", secret(), secret())).await;
    rig.limit("1/491", 64);
    for text in ["one", "two", "three"] {
        rig.post("1/491", text).await;
    }
    time_until(|| rig.rejected() == 1).await;
    rig.says("1/492").await;
    assert!(time_until(|| rig.texts("1/492") == ["answer"]).await < SECOND);
    time_until(|| rig.texts("1/491") == ["one", "two", "three"]).await;
    assert_eq!(rig.rejected(), 1);
}

/// A 429 for `getUpdates` stopped the bot. <https://github.com/telegraf/telegraf/issues/1563>
#[tokio::test]
async fn report_polling_continues_after_a_rate_limit() {
    let api = BotApi::start().await;
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let _a = super::discord::start(&MemoryHub::new(), telegram, echo).await;
    until("the bot polls", || api.polls().0 == 1).await;
    api.refuse_all(Some((429, "Too Many Requests: retry after 1", json!({ "retry_after": 1 }))));
    until("the poll is rejected", || api.polls().0 == 0).await;
    api.refuse_all(None);
    api.says(7, "hi");
    until("the reply arrives", || api.sent_to(7) == ["echo: hi"]).await;
}
