//! Whom a platform's rate limit error delays: one recipient, or the whole account.
//!
//! The manual clock stands still unless a test advances it, so a message that arrives was not delayed.

use std::time::Duration;

use botmesh::bot::{Bot, Coordination};
use botmesh::clock::Clock;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{Delivery, Gesture, Provider, Secret, SendError};
use botmesh::testing::{CoordinatorOptions, ManualClock, MemoryHub};
use botmesh::types::{ChatKey, Fence, Message};
use serde_json::json;
use support::bot_api::{BotApi, TOKEN};
use support::discord_api::DiscordApi;
use support::graph_api::GraphApi;
use support::smtp::{Fault, Smtp};

use super::meta::{ACCOUNT, secret, whatsapp};
use super::support::{PATIENCE, until};

const SECOND: Duration = Duration::from_secs(1);

struct Rig {
    bot: Bot,
    clock: ManualClock,
    id: String,
}

impl Rig {
    async fn start(provider: impl Provider) -> Self {
        let (clock, id) = (ManualClock::new(), provider.id().to_owned());
        let store = MemoryHub::with_clock(clock.clone()).store(MemoryHub::default_prefix());
        let options = CoordinatorOptions { lease: 3_600 * SECOND, ..CoordinatorOptions::default() };
        let coordination = Coordination::new(store.coordinator(options));
        let bot = Bot::builder().provider(provider).store(store).coordination(coordination);
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        bot.ready().await;
        Self { bot, clock, id }
    }

    async fn post(&self, chat: &str) {
        self.bot.handle().post(&ChatKey::new(&self.id, chat), chat).await.unwrap();
    }

    /// Posts a message, and waits until the platform has rejected it.
    async fn post_in_vain(&self, chat: &str) {
        let failing = || self.bot.reply_backlog()[0].failing;
        let before = failing();
        self.post(chat).await;
        until("the send fails", || failing() > before).await;
    }

    /// Advances the clock until the condition holds, and returns by how much.
    async fn time_until(&self, step: Duration, holds: impl Fn() -> bool) -> Duration {
        let began = self.clock.now();
        let advancing = async {
            while !holds() {
                self.clock.advance(step);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(PATIENCE, advancing).await.expect("the message is sent");
        self.clock.now() - began
    }
}

fn user(name: &str) -> String {
    format!("{ACCOUNT}/{name}")
}

#[tokio::test]
async fn z4_whatsapp_pauses_the_account_only_for_a_limit_of_the_account() {
    let graph = GraphApi::start().await;
    let rig = Rig::start(whatsapp(&graph).account("2", "token")).await;
    for name in ["491", "492", "493"] {
        graph.fail_next(400, json!({ "code": 131_056, "message": "pair rate limit" }), None);
        rig.post_in_vain(&user(name)).await;
    }
    rig.post(&user("494")).await;
    until("another user is not delayed", || graph.texts() == [user("494")]).await;

    graph.fail_next(400, json!({ "code": 130_429, "message": "rate limit hit" }), None);
    rig.post_in_vain(&user("495")).await;
    rig.post(&user("496")).await;
    rig.post("2/497").await;
    until("another account is not delayed", || graph.texts().len() > 1).await;
    assert_eq!(graph.texts()[1..], ["2/497"]);
    let waited = rig.time_until(SECOND / 4, || graph.texts().contains(&user("496"))).await;
    assert!(waited >= 4 * SECOND, "{waited:?}");
}

#[tokio::test]
async fn z5_metas_usage_header_pauses_the_account_until_access_returns() {
    let graph = GraphApi::start().await;
    let messenger = Meta::messenger("fb", secret(), Secret::new("verify me"));
    let rig = Rig::start(messenger.account(ACCOUNT, "token").base_url(&graph.url)).await;
    let usage = |percent: u32, minutes: u32| {
        let quota = json!({
            "type": "messenger", "call_count": percent, "total_cputime": 1, "total_time": 1,
            "estimated_time_to_regain_access": minutes,
        });
        json!({ ACCOUNT: [quota] }).to_string()
    };
    let headers = [usage(95, 0), "not JSON".to_owned(), usage(100, 3)];
    for (n, header) in headers.into_iter().enumerate() {
        graph.report_usage(header);
        rig.post(&user(&n.to_string())).await;
        let is_done = || graph.texts().len() > n && rig.bot.reply_backlog()[0].unsent == 0;
        until("the message is sent at once", is_done).await;
    }
    rig.post(&user("late")).await;
    let waited = rig.time_until(5 * SECOND, || graph.texts().len() == 4).await;
    assert!(waited >= 170 * SECOND, "{waited:?}");
}

#[tokio::test]
async fn z4_telegram_delays_a_limited_group_and_pauses_for_two_private_chats() {
    let api = BotApi::start().await;
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url);
    let rig = Rig::start(telegram.webhook("https://bot.example/tg", Secret::new("s"))).await;
    let limit = |s: u32| api.fail_next(429, "Too Many Requests", json!({ "retry_after": s }));
    for chat in ["-100/7", "-200/7", "-300"] {
        limit(30);
        rig.post_in_vain(chat).await;
    }
    rig.post("-100/8").await;
    rig.post("5").await;
    until("a private chat is not delayed", || !api.sent_to(5).is_empty()).await;
    let waited = rig.time_until(SECOND, || !api.sent_to(-100).is_empty()).await;
    assert!(waited >= 30 * SECOND, "the other topic waited {waited:?}");
    rig.time_until(SECOND, || rig.bot.reply_backlog()[0].unsent == 0).await;

    for chat in ["6", "7"] {
        limit(20);
        rig.post_in_vain(chat).await;
    }
    rig.post("8").await;
    assert!(rig.time_until(SECOND, || !api.sent_to(8).is_empty()).await >= 20 * SECOND);
}

#[tokio::test]
async fn z4_email_pauses_only_if_the_server_defers_all_mail() {
    let smtp = Smtp::start().await;
    let rig = Rig::start(super::email::email().smtp(smtp.server())).await;
    for (to, response) in [
        ("a@a.example", "451 4.7.1 greylisted"),
        ("b@a.example", "451 4.7.1 greylisted"),
        ("c@a.example", "450 4.2.1 the user is receiving mail too quickly"),
    ] {
        smtp.fail_next(Fault::Rcpt(response));
        rig.post_in_vain(to).await;
    }
    rig.post("d@a.example").await;
    until("another recipient is not delayed", || !smtp.texts("d@a.example").is_empty()).await;

    smtp.fail_next(Fault::Rcpt("421 4.7.0 too many messages, try again later"));
    rig.post_in_vain("e@a.example").await;
    rig.post("f@a.example").await;
    let waited = rig.time_until(SECOND, || !smtp.texts("f@a.example").is_empty()).await;
    assert!(waited >= 25 * SECOND, "{waited:?}");
}

#[tokio::test]
async fn z4_discord_delays_one_route_unless_the_limit_is_global() {
    let api = DiscordApi::start().await;
    let discord = super::discord::discord(&api);
    let send = async |channel: &str| {
        let delivery = Delivery {
            id: format!("{channel}-{}", api.calls().0),
            chat: discord.chat(channel),
            in_reply_to: String::new(),
            text: "hi".to_owned(),
            fence: Fence(1),
            turn_seq: 1,
            deadline: botmesh::clock::BootInstant::never(),
        };
        discord.send(&delivery).await
    };
    let is_limited = |sent| matches!(sent, Err(SendError::RateLimited { .. }));
    let per_route = json!({ "message": "rate limited", "retry_after": 60, "global": false });
    api.trouble(429, per_route.clone(), &[("x-ratelimit-scope", "user")], false);
    let reaction = Gesture::React("👍".to_owned());
    let message = Message::text("9", discord.chat("1"), "hi");
    assert!(discord.gesture(&message, &reaction).await.is_err());
    send("1").await.unwrap();

    api.trouble(429, per_route, &[("x-ratelimit-scope", "user")], false);
    assert!(is_limited(send("1").await) && is_limited(send("1").await));
    send("2").await.unwrap();

    let blocked = json!({ "code": 0, "message": "You are being blocked from accessing our API" });
    api.trouble(429, blocked, &[("retry-after", "60")], false);
    assert!(is_limited(send("2").await));
    let calls = api.calls().0;
    assert!(is_limited(send("3").await));
    assert_eq!(api.calls().0, calls);
}
