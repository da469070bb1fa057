//! What each platform reports as a group message and as a mention. Many cases come from bug reports of other bots.

use std::time::Duration;

use botmesh::axum::{self, Json, Router, http::Uri, routing::get};
use botmesh::bot::{Bot, BotBuilder, Route};
use botmesh::provider::discord::Discord;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webhook::{Mapping, WebhookProvider};
use botmesh::provider::{Secret, WebhookRequest};
use serde_json::{Value, json};
use support::bot_api::{self, BotApi};
use support::discord_api::{self, BOT, DiscordApi};

use super::{Log, start, until};

/// Returns a bot that logs each message as `mention TEXT`, `group TEXT` or `private TEXT`.
fn logging() -> (BotBuilder, Log) {
    let (log, mut builder) = (Log::default(), Bot::builder());
    for (route, name) in [(Route::mention(), "mention"), (Route::Any, "group")] {
        let log = log.clone();
        builder = builder.on(route, async move |ctx| {
            let name = if ctx.message().is_in_group() { name } else { "private" };
            log.lock().push(format!("{name} {}", ctx.text()));
            Ok(())
        });
    }
    (builder, log)
}

async fn expect(log: &Log, line: &str) {
    until(line, || !log.lock().is_empty()).await;
    assert_eq!(std::mem::take(&mut *log.lock()), [line]);
}

fn merged(mut base: Value, fields: Value) -> Value {
    base.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    base
}

/// Returns the fields of a Telegram text in which `part` is an entity of this kind.
fn marked(text: &str, kind: &str, part: &str) -> Value {
    let offset = text[..text.find(part).unwrap()].encode_utf16().count();
    let entity = json!({ "type": kind, "offset": offset, "length": part.encode_utf16().count() });
    json!({ "text": text, "entities": [entity] })
}

fn in_telegram_group(fields: Value) -> Value {
    let chat = json!({ "id": -5, "type": "supergroup" });
    merged(json!({ "message_id": 1, "chat": chat, "from": { "id": 9 } }), fields)
}

#[tokio::test]
async fn gm4_telegram() {
    let ((builder, log), api) = (logging(), BotApi::start().await);
    let _bot = start(Telegram::new("tg", bot_api::TOKEN).base_url(&api.url), builder).await;
    let link = |user: u64| {
        let mut fields = marked("Shop hi", "text_mention", "Shop");
        fields["entities"][0]["user"] = json!({ "id": user });
        fields
    };
    let caption = |fields: Value| {
        let photo = json!([{ "file_id": "f" }]);
        json!({ "photo": photo, "caption": fields["text"], "caption_entities": fields["entities"] })
    };
    let reply = |user: u64| json!({ "message_id": 3, "from": { "id": user }, "text": "earlier" });
    let root = json!({ "message_id": 3, "from": { "id": 4242 }, "forum_topic_created": {} });
    let in_topic = |replied: Value| json!({ "text": "hi", "is_topic_message": true, "message_thread_id": 3, "reply_to_message": replied });
    let mention = || marked("@test_bot hi", "mention", "@test_bot");
    let other = marked("/go@other_bot", "bot_command", "/go@other_bot");
    api.update("message", in_telegram_group(other));
    for (fields, line) in [
        (json!({ "text": "hi" }), "group hi"),
        (mention(), "mention hi"),
        (marked("@TEST_Bot, hi", "mention", "@TEST_Bot"), "mention hi"),
        (marked("👍🏽🦀 @test_bot", "mention", "@test_bot"), "mention 👍🏽🦀 @test_bot"),
        (marked("@test_bot2 hi", "mention", "@test_bot2"), "group @test_bot2 hi"),
        (marked("a@test_bot.com", "email", "a@test_bot.com"), "group a@test_bot.com"),
        (marked("@test_bot hi", "code", "@test_bot"), "group @test_bot hi"),
        (marked("/go@Test_bot", "bot_command", "/go@Test_bot"), "mention /go@Test_bot"),
        (marked("/test_bot", "bot_command", "/test_bot"), "group /test_bot"),
        (merged(mention(), json!({ "forward_origin": {} })), "group @test_bot hi"),
        (link(4242), "mention hi"),
        (link(7), "group Shop hi"),
        (caption(mention()), "mention hi"),
        (caption(link(4242)), "mention hi"),
        (json!({ "text": "hi", "reply_to_message": reply(4242) }), "mention hi"),
        (json!({ "photo": [{ "file_id": "f" }], "reply_to_message": reply(4242) }), "mention "),
        (json!({ "text": "hi", "reply_to_message": reply(7) }), "group hi"),
        (in_topic(root), "group hi"),
        (in_topic(reply(4242)), "mention hi"),
        (
            json!({ "text": "hi", "entities": [{ "type": "mention", "offset": 9, "length": 1 }] }),
            "group hi",
        ),
        (
            merged(mention(), json!({ "chat": { "id": 9, "type": "private" } })),
            "private @test_bot hi",
        ),
    ] {
        api.update("message", in_telegram_group(fields));
        expect(&log, line).await;
    }
}

#[tokio::test]
async fn gm4_a_telegram_mention_waits_until_the_bot_knows_its_name() {
    let ((builder, log), api) = (logging(), BotApi::start().await);
    api.fail_get_me(2);
    api.update("message", in_telegram_group(marked("@test_bot hi", "mention", "@test_bot")));
    let _bot = start(Telegram::new("tg", bot_api::TOKEN).base_url(&api.url), builder).await;
    expect(&log, "mention hi").await;
}

/// Serves the roles of guild 99, and forwards other `GET` requests to the fake. Returns the base URL and the requests.
async fn with_roles(api: &DiscordApi) -> (String, Log<()>) {
    let (requests, fake) = (Log::default(), api.url.clone());
    let counted = requests.clone();
    let roles = get(async move || {
        counted.lock().push(());
        let managed = |id: &str, bot: &str| json!({ "id": id, "tags": { "bot_id": bot } });
        Json(json!([{ "id": "70" }, managed("71", "8"), managed("72", BOT)]))
    });
    let forward = async move |uri: Uri, headers: axum::http::HeaderMap| {
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let response = client.get(format!("{fake}{uri}")).headers(headers).send().await.unwrap();
        (response.status(), response.bytes().await.unwrap())
    };
    let router = Router::new().route("/guilds/99/roles", roles).fallback(forward);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, router).await });
    (url, requests)
}

#[tokio::test]
async fn gm4_discord() {
    let ((builder, log), api) = (logging(), DiscordApi::start().await);
    let (url, requests) = with_roles(&api).await;
    let discord = Discord::new("dc", discord_api::TOKEN).base_url(url);
    let _bot = start(discord.identify_every(Duration::ZERO), builder).await;
    until("the gateway is connected", || api.connections().0 == 1).await;
    let users = |id: &str| json!({ "mentions": [{ "id": id }] });
    let roles = |id: &str| json!({ "mention_roles": [id] });
    let reply = |id: &str| json!({ "type": 19, "referenced_message": { "author": { "id": id } } });
    for (text, fields, line) in [
        ("<@4242> hi", users(BOT), "mention hi"),
        ("<@!4242>hi", users(BOT), "mention hi"),
        ("<@7> hi", users("7"), "group <@7> hi"),
        ("<@7> ask <@4242>", users(BOT), "mention <@7> ask <@4242>"),
        ("@everyone hi", json!({ "mention_everyone": true }), "group @everyone hi"),
        ("hi", reply(BOT), "mention hi"),
        ("hi", reply("7"), "group hi"),
        ("hi", json!({ "type": 19, "referenced_message": null }), "group hi"),
        ("<@&72> hi", roles("72"), "mention hi"),
        ("<@&72> again", roles("72"), "mention again"),
        ("<@&71> hi", roles("71"), "group <@&71> hi"),
        ("<@&70> hi", roles("70"), "group <@&70> hi"),
        // The roles of this guild cannot be read.
        ("<@&5> hi", merged(roles("5"), json!({ "guild_id": "98" })), "group <@&5> hi"),
    ] {
        api.dispatch("MESSAGE_CREATE", &merged(api.in_guild("20", 9, text), fields));
        expect(&log, line).await;
    }
    assert_eq!(requests.lock().len(), 3, "each role is looked up once");
    let command = json!({
        "id": "7", "application_id": BOT, "type": 2, "token": "t", "channel_id": "20",
        "guild_id": "99", "member": { "user": { "id": "9" } }, "data": { "name": "go" },
    });
    api.dispatch("INTERACTION_CREATE", &command);
    expect(&log, "mention /go").await;
    api.says(9, "hi");
    expect(&log, "private hi").await;
}

/// Posts to the bot's only webhook with Meta's signature, and returns the status.
async fn post(bot: &Bot, body: &Value) -> u16 {
    let body = body.to_string().into_bytes();
    let signature = format!("sha256={}", Secret::new("secret").sign(&body));
    let request = WebhookRequest {
        method: "POST".into(),
        path: String::new(),
        query: String::new(),
        headers: vec![("x-hub-signature-256".into(), signature)],
        body: body.into(),
    };
    bot.webhooks()[0].1.handle(request, &bot.link(), &*bot.store()).await.status
}

#[tokio::test]
async fn gm4_whatsapp() {
    let ((builder, log), graph) = (logging(), support::graph_api::GraphApi::start().await);
    let meta = Meta::whatsapp("wa", Secret::new("secret"), Secret::new("verify"));
    let bot = start(meta.account("1055", "token").base_url(&graph.url), builder).await;
    let reply = |from: &str| json!({ "context": { "from": from, "id": "w" } });
    let cases = [
        ("hi", json!({}), "group hi"),
        ("@15550001 hi", json!({}), "mention hi"),
        ("@155500012 hi", json!({}), "group @155500012 hi"),
        ("hi", reply("15550001"), "mention hi"),
        ("hi", reply("4366"), "group hi"),
        ("hi", json!({ "group_id": null }), "private hi"),
    ];
    for (id, (text, fields, line)) in cases.into_iter().enumerate() {
        let message = json!({
            "id": id.to_string(), "from": "4377", "group_id": "g", "timestamp": "1700000000",
            "type": "text", "text": { "body": text },
        });
        let metadata = json!({ "phone_number_id": "1055", "display_phone_number": "+1 555-0001" });
        let value = json!({ "metadata": metadata, "messages": [merged(message, fields)] });
        let entry = json!({ "changes": [{ "field": "messages", "value": value }] });
        let body = json!({ "object": "whatsapp_business_account", "entry": [entry] });
        assert_eq!(post(&bot, &body).await, 200);
        expect(&log, line).await;
    }
}

#[tokio::test]
async fn gm4_webhook() {
    let (builder, log) = logging();
    let bot = start(WebhookProvider::new("hook"), builder).await;
    let message =
        |id: usize| json!({ "id": id, "chat": "c", "participant": "p", "text": "@shop hi" });
    let cases = [
        (json!({ "mentions_bot": null }), "group @shop hi"),
        (json!({ "mentions_bot": true }), "mention @shop hi"),
        (json!({ "bot_name": "@shop" }), "mention hi"),
        (json!({ "bot_name": "@bank" }), "group @shop hi"),
        (json!({ "participant": null }), "private @shop hi"),
    ];
    for (id, (fields, line)) in cases.into_iter().enumerate() {
        assert_eq!(post(&bot, &merged(message(id), fields)).await, 200);
        expect(&log, line).await;
    }
    assert_eq!(post(&bot, &merged(message(9), json!({ "mentions_bot": "yes" }))).await, 400);

    let (builder, log) = logging();
    let mapping = Mapping::new("id", "chat", "text").unwrap().participant("participant").unwrap();
    let bot = start(WebhookProvider::new("hook").mapping(mapping.bot_name("@shop")), builder).await;
    for (id, text, line) in [(1, "@shop hi", "mention hi"), (2, "hi", "group hi")] {
        assert_eq!(post(&bot, &merged(message(id), json!({ "text": text }))).await, 200);
        expect(&log, line).await;
    }
}
