//! What platforms do otherwise than one would think, each with its smallest input, against servers that do so.
//! `td` and `me` number what their documentation showed: Telegram and Discord, Meta and email.

use std::sync::Arc;

use botmesh::bot::{Bot, BotBuilder, Coordination, Event, Events, Route};
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{Provider, Secret};
use botmesh::testing::{CoordinatorOptions, MemoryHub};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::email::{email, hand_in};
use super::meta::{Taken, change, envelope, noting, post, secret, whatsapp};
use super::support::{next_event, until};
use support::bot_api::{BotApi, TOKEN, message};
use support::discord_api::{DiscordApi, channel};
use support::graph_api::GraphApi;
use support::smtp::{Fault, Smtp, mail};

async fn start(provider: impl Provider, make: impl FnOnce(BotBuilder) -> BotBuilder) -> Bot {
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = make(Bot::builder()).provider(provider).store(store).coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

fn polling(api: &BotApi) -> Telegram {
    Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20)
}

fn echo(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |ctx| {
        let said = format!("echo: {}", ctx.text());
        Ok(ctx.reply(said).await?)
    })
}

/// Says as much as it is asked for, and what came of saying nothing.
fn says_much(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |ctx| {
        if let Err(error) = ctx.reply("").await {
            ctx.reply(format!("nothing: {error}")).await?;
        }
        let many: usize = ctx.text().parse()?;
        Ok(ctx.reply("x".repeat(many)).await?)
    })
}

/// The next error that says this.
async fn told(events: &mut Events, wanted: &str) {
    next_event(events, |event| match event {
        Event::Error { error, .. } => error.to_string().contains(wanted).then_some(()),
        _ => None,
    })
    .await;
}

/// A text that is one character too long arrives whole, and an empty one is refused where it is said.
fn is_whole(texts: &[String], many: usize) {
    assert!(texts[0].starts_with("nothing: "), "{texts:?}");
    assert_eq!(texts[1..].concat(), "x".repeat(many));
}

#[tokio::test]
async fn p1_td2_a_reply_that_is_longer_than_the_platform_takes_arrives() {
    let api = BotApi::start().await;
    let _bot = start(polling(&api), says_much).await;
    api.says(7, "4097");
    until("both parts are there", || api.sent_to(7).len() == 3).await;
    is_whole(&api.sent_to(7), 4_097);

    let api = DiscordApi::start().await;
    let _bot = start(discord(&api), says_much).await;
    listens(&api).await;
    api.says(7, "2001");
    until("both parts are there", || api.sent_to(&channel(7)).len() == 3).await;
    is_whole(&api.sent_to(&channel(7)), 2_001);
}

#[tokio::test]
async fn p1_me5_a_reply_that_is_longer_than_metas_platforms_take_arrives() {
    let graph = GraphApi::start().await;
    let messenger = Meta::messenger("fb", secret(), Secret::new("v")).account("p", "token");
    let instagram = Meta::instagram("ig", secret(), Secret::new("v")).account("p", "token");
    let text = |id: &str, text: &str| {
        let event = json!({ "sender": { "id": "u" }, "recipient": { "id": "p" }, "timestamp": 1,
            "message": { "mid": id, "text": text } });
        json!([{ "id": "p", "time": 1, "messaging": [event] }])
    };
    let said = super::meta::message("m", "491", "4097");
    for (meta, id, many, body) in [
        (whatsapp(&graph), "wa", 4_097, envelope(vec![change(vec![said], vec![])])),
        (messenger, "fb", 2_001, json!({ "object": "page", "entry": text("f", "2001") })),
        (instagram, "ig", 1_001, json!({ "object": "instagram", "entry": text("i", "1001") })),
    ] {
        let before = graph.calls().len();
        let bot = start(meta.base_url(&graph.url), says_much).await;
        assert_eq!(post(&bot, id, &body).await, 200);
        until("all parts are there", || graph.calls().len() >= before + 3).await;
        is_whole(&graph.texts()[before..], many);
    }
}

#[tokio::test]
async fn p1_td5_a_topic_is_answered_in_the_topic_and_a_thread_of_replies_in_the_group() {
    let api = BotApi::start().await;
    let _bot = start(polling(&api), echo).await;
    let said = |topic: bool| {
        let chat = json!({ "id": -5, "type": "supergroup" });
        json!({ "message_id": 1, "date": 1, "chat": chat, "from": { "id": 9, "is_bot": false },
            "text": "hi", "message_thread_id": 3, "is_topic_message": topic })
    };
    for (n, topic) in [true, false].into_iter().enumerate() {
        api.update("message", said(topic));
        until("it is answered", || api.calls().len() == n + 1).await;
        let answer = api.calls()[n].1.clone();
        assert_eq!(answer["message_thread_id"], if topic { json!(3) } else { Value::Null });
    }
}

#[tokio::test]
async fn p1_td16_what_a_restarting_server_was_given_is_in_doubt() {
    let api = BotApi::start().await;
    let bot = start(polling(&api), echo).await;
    let mut events = bot.events();
    api.fail_next(500, "Internal Server Error: restart", json!({}));
    api.says(7, "hi");
    let unknown = next_event(&mut events, |event| match event {
        Event::SendUnknown { key, .. } => Some(key.clone()),
        _ => None,
    });
    assert_eq!(unknown.await, "tg:7");
}

#[tokio::test]
async fn p1_td19_a_button_that_was_pressed_waits_no_longer() {
    let api = BotApi::start().await;
    let _bot = start(polling(&api), echo).await;
    let pressed = json!({ "id": "cb7", "from": { "id": 7, "is_bot": false }, "data": "yes",
        "message": message(7, "Sure?") });
    api.update("callback_query", pressed);
    let answered = |call: &(String, Value)| {
        call.0 == "answerCallbackQuery" && call.1["callback_query_id"] == "cb7"
    };
    until("Telegram is told", || api.calls().iter().any(answered)).await;
}

#[tokio::test]
async fn p1_td23_replicas_that_start_together_set_their_webhook_without_an_error() {
    let (hub, api) = (MemoryHub::new(), BotApi::start().await);
    let mut replicas = Vec::new();
    for _ in 0..3 {
        let provider = polling(&api).webhook("https://bot.example/webhooks/tg", Secret::new("s"));
        let store = hub.store(MemoryHub::default_prefix());
        let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
        let bot = echo(Bot::builder()).provider(provider).store(store).coordination(coordination);
        let bot = bot.build().await.unwrap();
        let events = bot.events();
        bot.start().await.unwrap();
        replicas.push((bot, events));
    }
    until("all have set it", || api.webhooks_set() == 3).await;
    for (bot, _) in &replicas {
        assert_eq!(
            bot.figures().iter().filter(|f| f.name == "errors").map(|f| f.value).sum::<u64>(),
            0
        );
    }
}

/// Its server lets a new poller wait, whose predecessor asked from the same offset just before.
#[tokio::test]
async fn p1_td25_a_first_question_that_is_held_makes_a_bot_ready_later_and_never_deaf() {
    let api = BotApi::start().await;
    api.hold_first(std::time::Duration::from_secs(3));
    let bot = start(polling(&api), echo).await;
    api.says(7, "hi");
    bot.ready().await;
    until("it is heard", || api.sent_to(7) == ["echo: hi"]).await;
}

#[tokio::test]
async fn p1_td27_a_poller_that_takes_a_webhook_away_says_so() {
    let api = BotApi::start().await;
    let client = reqwest::Client::new();
    let live = json!({ "url": "https://live.example/hook" });
    let url = format!("{}/bot{TOKEN}/setWebhook", api.url);
    assert!(client.post(url).json(&live).send().await.unwrap().status().is_success());
    let bot = echo(Bot::builder()).provider(polling(&api)).build().await.unwrap();
    let mut events = bot.events();
    bot.start().await.unwrap();
    told(&mut events, "any program that relied on it no longer receives updates").await;
    api.says(7, "hi");
    until("it is heard", || api.sent_to(7) == ["echo: hi"]).await;
}

/// One of Messenger's errors comes though the message was sent; one comes for ever, of a user who has blocked
/// the page.
#[tokio::test]
async fn p1_me6_what_messenger_sent_is_not_sent_again() {
    let graph = GraphApi::start().await;
    let meta = Meta::messenger("fb", secret(), Secret::new("v")).account("p", "token");
    let bot = start(meta.base_url(&graph.url), |bot| {
        bot.on(Route::Any, async |ctx| {
            ctx.reply("one").await?;
            Ok(ctx.reply("two").await?)
        })
    });
    let bot = bot.await;
    graph.fail_next(400, json!({ "code": 1, "error_subcode": 1_357_046, "message": "sent" }), None);
    let event = json!({ "sender": { "id": "u" }, "recipient": { "id": "p" }, "timestamp": 1,
        "message": { "mid": "m", "text": "hi" } });
    let body =
        json!({ "object": "page", "entry": [{ "id": "p", "time": 1, "messaging": [event] }] });
    assert_eq!(post(&bot, "fb", &body).await, 200);
    until("the next goes out", || !graph.calls().is_empty()).await;
    assert_eq!(graph.texts(), ["two"]);
}

#[tokio::test]
async fn p1_me10_a_daily_limit_keeps_a_mail_and_does_not_drop_it() {
    let (smtp, mails) = (Smtp::start().await, email());
    let email = mails.smtp(smtp.server());
    let bot = start(email.clone(), echo).await;
    smtp.fail_next(Fault::Text("550 5.4.5 Daily user sending limit exceeded"));
    hand_in(&email, mail("ann@a.example", "1@a.example", "s", "hi").as_bytes()).await.unwrap();
    let room = botmesh::provider::room(&email.chat("ann@a.example"));
    until("it was tried", || smtp.left() == 0).await;
    let waiting = bot.store().outbox(&room, 0, 10).await.unwrap();
    assert!(waiting.iter().all(|entry| entry.unsent) && !waiting.is_empty(), "{waiting:?}");
    assert_eq!(bot.handle().undelivered().await.unwrap().len(), 0);
}

/// What corrects, pins or votes is told as `unsupported`; a chat that was opened, as a request.
#[tokio::test]
async fn p2_me11_what_is_no_saying_answers_no_question() {
    let (graph, taken) = (GraphApi::start().await, Taken::default());
    let bot = start(whatsapp(&graph), noting(&taken)).await;
    let of = |kind: &str, part: Value| json!({ "id": kind, "from": "491", "timestamp": "1", "type": kind, kind: part });
    let messages = vec![
        of("unsupported", json!({ "type": "edit" })),
        of("request_welcome", json!({})),
        of("interactive", json!({})),
        super::meta::message("m", "491", "yes"),
    ];
    assert_eq!(post(&bot, "wa", &envelope(vec![change(messages, vec![])])).await, 200);
    until("one is said", || !taken.lock().is_empty()).await;
    assert_eq!(taken.lock().iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>(), ["yes"]);
}

#[tokio::test]
async fn p1_me12_what_is_said_in_a_group_is_answered_there() {
    let graph = GraphApi::start().await;
    let seen: Arc<Mutex<Vec<String>>> = Arc::default();
    let noted = seen.clone();
    let bot = start(whatsapp(&graph), |bot| {
        bot.on(Route::Any, async move |ctx| {
            noted.lock().push(ctx.chat().to_string());
            Ok(ctx.reply("hello").await?)
        })
    });
    let bot = bot.await;
    let mut said = super::meta::message("m", "491", "hi");
    said["group_id"] = "5".into();
    assert_eq!(post(&bot, "wa", &envelope(vec![change(vec![said], vec![])])).await, 200);
    until("it is answered", || graph.calls().len() == 1).await;
    let answer = graph.calls()[0].body.clone();
    assert_eq!((&answer["recipient_type"], &answer["to"]), (&json!("group"), &json!("5")));
    assert!(seen.lock()[0].ends_with(":491"), "of a participant: {seen:?}");
}
