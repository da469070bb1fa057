//! Bug reports from other bot projects about content limits, late failures, edits, splitting and markup.

use botmesh::bot::{Bot, BotBuilder, Event, PostError, Route};
use botmesh::clock::BootInstant;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{Delivery, Provider, SentId};
use botmesh::testing::MemoryHub;
use botmesh::types::{ChatKey, Fence};
use botmesh::{Content, markup};
use serde_json::{Value, json};

use super::discord::{discord, echo, listens};
use super::meta::{self, ACCOUNT, change, envelope, message, post, status, whatsapp};
use super::support::{next_event, until};
use support::bot_api::{BotApi, TOKEN};
use support::discord_api::{DiscordApi, channel};
use support::graph_api::GraphApi;

const END: &str = "end";

fn silent(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |_| Ok(()))
}

async fn start(provider: impl Provider) -> Bot {
    super::discord::start(&MemoryHub::new(), provider, silent).await.bot
}

fn telegram(api: &BotApi) -> Telegram {
    Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20)
}

/// Posts content and then [`END`], and checks that the platform has rejected nothing.
async fn post_whole(bot: &Bot, chat: &ChatKey, content: Content, texts: impl Fn() -> Vec<String>) {
    bot.handle().post(chat, content).await.unwrap();
    bot.handle().post(chat, END).await.unwrap();
    until("all parts are sent", || texts().last().is_some_and(|text| text == END)).await;
    assert!(bot.handle().undelivered().await.unwrap().is_empty());
}

/// Returns the requests that content becomes.
async fn on_whatsapp(content: Content) -> Vec<Value> {
    let graph = GraphApi::start().await;
    let (bot, chat) = (start(whatsapp(&graph)).await, whatsapp(&graph).chat(ACCOUNT, "491"));
    let bodies = || -> Vec<Value> { graph.calls().into_iter().map(|call| call.body).collect() };
    let text = |body: &Value| body["text"]["body"].as_str().unwrap_or_default().to_owned();
    post_whole(&bot, &chat, content, || bodies().iter().map(text).collect()).await;
    let mut sent = bodies();
    sent.pop();
    sent
}

/// Returns the requests that content becomes.
async fn on_telegram(content: Content) -> Vec<Value> {
    let api = BotApi::start().await;
    let bot = start(telegram(&api)).await;
    post_whole(&bot, &ChatKey::new("tg", "7"), content, || api.sent_to(7)).await;
    let mut sent = api.shown(7);
    sent.pop();
    sent
}

/// Returns the texts that content becomes.
async fn on_discord(content: Content) -> Vec<String> {
    let api = DiscordApi::start().await;
    let bot = start(discord(&api)).await;
    listens(&api).await;
    post_whole(&bot, &ChatKey::new("dc", channel(7)), content, || api.sent_to(&channel(7))).await;
    let mut sent = api.sent_to(&channel(7));
    sent.pop();
    assert!(sent.iter().all(|text| text.encode_utf16().count() <= 2_000));
    sent
}

/// Options longer than 24 characters were accepted and never arrived.
/// <https://github.com/chatwoot/chatwoot/issues/8288>
#[tokio::test]
async fn report_a_long_option_reaches_a_whatsapp_user() {
    let long = "Falar com um atendente agora";
    let sent = on_whatsapp(Content::text("Menu").buttons([long, "Sair"])).await;
    assert_eq!(sent[0]["text"]["body"], format!("Menu\n1. {long}\n2. Sair"));
}

/// A message with options and a body of more than 1,024 characters stopped the flow.
/// <https://github.com/glific/glific/issues/3518>
#[tokio::test]
async fn report_a_long_body_keeps_its_text_and_its_options() {
    let body = "नमस्ते दोस्त। ".repeat(110);
    let sent = on_whatsapp(Content::text(body.trim()).buttons(["हाँ", "नहीं"])).await;
    let texts = sent.iter().filter_map(|part| {
        part["text"]["body"].as_str().or(part["interactive"]["body"]["text"].as_str())
    });
    assert_eq!(texts.collect::<Vec<_>>().join(" "), body.trim());
    let buttons = &sent.last().unwrap()["interactive"]["action"]["buttons"];
    assert_eq!(buttons.as_array().map(Vec::len), Some(2));
}

/// A template whose four values exceeded 1,024 characters failed without an explanation.
/// <https://github.com/chatwoot/chatwoot/issues/6435>
#[tokio::test]
async fn report_template_values_that_are_too_long_together_are_an_error() {
    let graph = GraphApi::start().await;
    let (bot, chat) = (start(whatsapp(&graph)).await, whatsapp(&graph).chat(ACCOUNT, "491"));
    let template = Content::template("offer", "de").parameters(vec!["a".repeat(300); 4]);
    let error = bot.handle().post(&chat, template).await.unwrap_err();
    assert!(matches!(error, PostError::Content(_)), "{error}");
    assert!(error.to_string().contains("1024"), "{error}");
}

/// A button with an app's own URL scheme made Telegram reject the whole menu.
/// <https://github.com/BEDOLAGA-DEV/remnawave-bedolaga-telegram-bot/issues/1564>
#[tokio::test]
async fn report_a_link_with_an_unsupported_scheme_is_an_error_at_the_call() {
    let api = BotApi::start().await;
    let bot = start(telegram(&api)).await;
    let menu = Content::text("Connect").link("Open", "happ://add/https://vpn.example/sub");
    let error = bot.handle().post(&ChatKey::new("tg", "7"), menu).await.unwrap_err();
    assert!(error.to_string().contains("not http or https"), "{error}");
}

/// Sends one reply on WhatsApp, reports these states for it, and checks that it counts as undelivered.
async fn fails_after(states: &[&str]) {
    let graph = GraphApi::start().await;
    let bot = meta::start(&MemoryHub::new(), whatsapp(&graph), echo).await;
    let mut events = bot.events();
    let said = envelope(vec![change(vec![message("m1", "491", "hi")], Vec::new())]);
    assert_eq!(post(&bot, "wa", &said).await, 200);
    until("the reply is sent", || graph.calls().len() == 1).await;
    let mut statuses = Vec::new();
    for state in states {
        let mut one = status("wamid.out1", state);
        if *state == "failed" {
            one["errors"] = json!([{ "code": 131_047, "title": "Re-engagement message" }]);
        }
        statuses.push(one);
    }
    assert_eq!(post(&bot, "wa", &envelope(vec![change(Vec::new(), statuses)])).await, 200);
    let error = next_event(&mut events, |event| match event {
        Event::Error { error, .. } => Some(format!("{error:?}")),
        _ => None,
    });
    assert!(error.await.contains("131047"));
    let undelivered = bot.handle().undelivered().await.unwrap();
    let texts: Vec<&str> = undelivered.iter().map(|reply| reply.content.text.as_str()).collect();
    assert_eq!(texts, ["echo: hi"]);
}

/// A `failed` status with code 131047 was only logged. <https://github.com/NousResearch/hermes-agent/issues/80056>
#[tokio::test]
async fn report_a_failed_status_is_an_error_and_an_undelivered_reply() {
    fails_after(&["sent", "failed"]).await;
}

/// A `sent` status followed the `failed` one. <https://github.com/green-api/issues/issues/253>
#[tokio::test]
async fn report_a_sent_status_does_not_hide_an_earlier_failure() {
    fails_after(&["failed", "sent"]).await;
}

/// The middle of a code block of 300 lines was shown as prose. <https://github.com/use-agent-os/agent-os/issues/2282>
#[tokio::test]
async fn report_every_part_of_a_long_code_block_is_fenced() {
    let lines: Vec<String> = (0..300).map(|n| format!("line_{n} = compute({n})")).collect();
    let text = format!("Here is the module:\n```py\n{}\n```\nDone.", lines.join("\n"));
    let mut code = Vec::new();
    for part in on_discord(Content::text(text)).await.iter().filter(|part| part.contains("line_")) {
        let (_, rest) = part.split_once("```py\n").unwrap();
        code.extend(rest.split_once("\n```").unwrap().0.lines().map(str::to_owned));
    }
    assert_eq!(code, lines);
}

/// Repeating a very long opening fence made the parts exceed the limit.
/// <https://github.com/openclaw/openclaw/pull/110148>
#[tokio::test]
async fn report_a_long_opening_fence_does_not_overflow_a_part() {
    let text = format!("```{}\n{}```", "y".repeat(1_995), "x = 1\n".repeat(500));
    let parts = on_discord(Content::text(text)).await;
    assert!(parts.iter().all(|part| part.matches("```").count() == 2), "{parts:?}");
    let all = parts.concat();
    assert_eq!((all.matches('y').count(), all.matches("x = 1").count()), (1_995, 500));
}

/// A long run of emoji was cut inside a character. <https://github.com/elizaOS/eliza/issues/22206>
#[tokio::test]
async fn report_a_run_of_emoji_is_cut_between_them() {
    for emoji in ["😀", "🇩🇪", "👨\u{200d}👩\u{200d}👧"] {
        let text = format!("a{}", emoji.repeat(1_100));
        let parts = on_discord(Content::text(text.clone())).await;
        assert_eq!(parts.concat(), text);
        assert!(parts[1..].iter().all(|part| part.replace(emoji, "").is_empty()), "{emoji}");
    }
}

/// The parenthesis in a link's URL broke the message. <https://github.com/sudoskys/telegramify-markdown/issues/81>
#[tokio::test]
async fn report_a_link_keeps_the_parentheses_in_its_url() {
    let sent = on_telegram(markup!("[1](https://en.wikipedia.org/wiki/Cancer_(mythology))")).await;
    assert_eq!(sent[0]["text"], "1");
    assert_eq!(sent[0]["entities"][0]["url"], "https://en.wikipedia.org/wiki/Cancer_(mythology)");
}

/// Underscores in a URL were converted as markup. <https://github.com/devlikeapro/waha/issues/1522>
#[tokio::test]
async fn report_a_url_keeps_its_underscores_in_formatted_text() {
    let url = "https://en.wikipedia.org/wiki/Sarah_Jessica_Parker";
    let content = || markup!("**See** {}", url);
    assert_eq!(on_whatsapp(content()).await[0]["text"]["body"], format!("*See* {url}"));
    assert_eq!(on_telegram(content()).await[0]["text"], format!("See {url}"));
    assert_eq!(on_discord(content()).await, [format!("**See** {url}")]);
}

/// `user_id_field` lost its underscores to italics. <https://github.com/elizaOS/eliza/issues/19373>
#[tokio::test]
async fn report_an_identifier_keeps_its_underscores() {
    let content = || markup!("call the user_id_field helper *now*");
    let sent = on_telegram(content()).await;
    assert_eq!(sent[0]["text"], "call the user_id_field helper now");
    assert_eq!(sent[0]["entities"], json!([{ "type": "italic", "offset": 30, "length": 3 }]));
    let sent = on_whatsapp(content()).await;
    assert_eq!(sent[0]["text"]["body"], "call the user_id_field helper _now_");
}

/// An edit failed with "message to edit not found", and its text was never shown.
/// <https://github.com/TediCross/TediCross/issues/154>
#[tokio::test]
async fn report_an_edit_of_a_deleted_message_is_sent_as_a_new_one() {
    let api = BotApi::start().await;
    let (bot, chat) = (start(telegram(&api)).await, ChatKey::new("tg", "7"));
    let shown = || -> Vec<Value> { api.shown(7).iter().map(|one| one["text"].clone()).collect() };
    bot.handle().post(&chat, Content::text("Working").tagged("status")).await.unwrap();
    until("the message is shown", || shown() == ["Working"]).await;
    // The message is deleted without the bot's knowledge.
    let outside = Delivery {
        id: "outside".to_owned(),
        chat: chat.clone(),
        in_reply_to: String::new(),
        text: String::new(),
        fence: Fence(1),
        turn_seq: 1,
        deadline: BootInstant::never(),
    };
    telegram(&api).edit(&outside, &SentId("1".to_owned()), None).await.unwrap();
    assert!(shown().is_empty());
    for text in ["Half", "Done"] {
        bot.handle().post(&chat, Content::text(text).replacing("status")).await.unwrap();
        until(text, || shown() == [text]).await;
    }
}
