//! A tag covers all parts of a message: on Telegram and Discord, in the outbox, and in the history.

use botmesh::bot::{BotBuilder, Coordination, Route, Speaker};
use botmesh::provider::Provider;
use botmesh::provider::telegram::Telegram;
use botmesh::store::{Authority, Consistency, Expect, Op, Table};
use botmesh::testing::{CoordinatorOptions, MemoryHub};
use botmesh::types::ChatKey;
use botmesh::{Bot, Content};
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::meta::{change, envelope, message, post, whatsapp};
use super::support::{Bots, PATIENCE, until};
use support::bot_api::{BotApi, TOKEN};
use support::discord_api::{DiscordApi, channel};
use support::graph_api::GraphApi;

async fn start(provider: impl Provider, routes: impl FnOnce(BotBuilder) -> BotBuilder) -> Bot {
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = routes(Bot::builder()).provider(provider).store(store).coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

fn silent(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |_| Ok(()))
}

/// Returns numbered lines of 100 characters.
fn lines(count: usize) -> String {
    (0..count).map(|n| format!("{n:099}")).collect::<Vec<_>>().join("\n")
}

/// A Telegram chat with a bot.
struct Chat {
    api: BotApi,
    bot: Bot,
}

impl Chat {
    async fn start() -> Self {
        let api = BotApi::start().await;
        let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20).per_second(0);
        Self { bot: start(telegram, silent).await, api }
    }

    async fn post(&self, content: Content) {
        self.bot.handle().post(&ChatKey::new("tg", "7"), content).await.unwrap();
    }

    /// Posts content and returns the messages of the chat once it has been handled.
    async fn after(&self, content: Content) -> Vec<Value> {
        let ends = || self.api.sent_to(7).iter().filter(|text| *text == "end").count();
        let before = ends();
        self.post(content).await;
        self.post("end".into()).await;
        until("the content is handled", || ends() > before).await;
        self.api.shown(7).into_iter().filter(|shown| shown["text"] != "end").collect()
    }
}

fn texts(shown: &[Value]) -> Vec<&str> {
    shown.iter().map(|shown| shown["text"].as_str().unwrap_or("[photo]")).collect()
}

#[tokio::test]
async fn x1_a_long_message_grows_shrinks_and_is_deleted_as_a_whole() {
    let chat = Chat::start().await;
    chat.after(Content::text("…").tagged("a")).await;
    for (count, parts) in [(30, 1), (50, 2), (60, 2), (100, 3), (45, 2), (3, 1), (90, 3)] {
        let shown = chat.after(Content::text(lines(count)).buttons(["Stop"]).replacing("a")).await;
        assert_eq!((texts(&shown).join("\n"), shown.len()), (lines(count), parts));
        let with_buttons = shown.iter().position(|shown| !shown["reply_markup"].is_null());
        assert_eq!(with_buttons, Some(parts - 1), "only the last part has the buttons");
    }
    let calls = chat.api.calls().len();
    chat.after(Content::text(lines(91)).replacing("a")).await;
    assert_eq!(chat.api.calls().len() - calls, 2, "the last part and the end");
    assert!(chat.after(Content::deleting("a")).await.is_empty());
}

#[tokio::test]
async fn o11_a_native_telegram_call_that_creates_no_message_is_made_once() {
    let chat = Chat::start().await;
    let ban = Content::native("Telegram", json!({ "method": "banChatMember", "user_id": 8 }));
    chat.post(ban.clone()).await;
    chat.post(ban.tagged("a")).await;
    // The tag covers no message, so nothing is edited or deleted.
    assert_eq!(texts(&chat.after(Content::text("Banned.").replacing("a")).await), ["Banned."]);
    let methods: Vec<String> = chat.api.calls().into_iter().map(|call| call.0).collect();
    assert_eq!(methods, ["banChatMember", "banChatMember", "sendMessage", "sendMessage"]);
}

#[tokio::test]
async fn o11_a_native_telegram_album_is_sent_once_and_its_tag_covers_every_item() {
    let chat = Chat::start().await;
    let photo = json!({ "type": "photo", "media": "https://a.example/p.png" });
    let album = json!({ "method": "sendMediaGroup", "media": [photo, photo] });
    let album = || Content::native("Telegram", album.clone());
    assert_eq!(texts(&chat.after(album().tagged("a")).await), ["[photo]"; 2]);
    assert_eq!(texts(&chat.after(Content::text("Sold.").replacing("a")).await), ["Sold."]);
    assert_eq!(texts(&chat.after(album().replacing("a")).await), ["[photo]"; 2]);
    assert!(chat.after(Content::deleting("a")).await.is_empty());
}

#[tokio::test]
async fn x1_a_photo_and_its_separate_caption_are_replaced_in_order() {
    let chat = Chat::start().await;
    let photo = |count| Content::photo("https://a.example/p.png").caption(lines(count));
    chat.after(Content::text(lines(50)).tagged("a")).await;
    for count in [20, 21] {
        let shown = chat.after(photo(count).replacing("a")).await;
        assert_eq!(texts(&shown), ["[photo]", &lines(count)]);
    }
    assert_eq!(texts(&chat.after(Content::text("Sold.").replacing("a")).await), ["Sold."]);
    // A tag that is used again leaves the earlier message alone.
    chat.after(photo(20).tagged("a")).await;
    assert_eq!(texts(&chat.after(Content::deleting("a")).await), ["Sold."]);
}

#[tokio::test]
async fn x1_a_tag_of_an_earlier_release_is_edited() {
    let chat = Chat::start().await;
    chat.after(Content::text("old").tagged("a")).await;
    let store = chat.bot.store();
    let (row, _) = store.scan(Table::Kv, Some("botmesh.said/"), 1).await.unwrap().remove(0);
    assert!(row.key.starts_with("botmesh.said/"), "{row:?}");
    let put = Op::Put { row: row.clone(), value: b"1".to_vec(), expect: Expect::Any, ttl_ms: None };
    store.commit(Authority::Nobody, vec![put]).await.unwrap();
    let shown = chat.after(Content::text(lines(50)).replacing("a")).await;
    assert_eq!(texts(&shown).join("\n"), lines(50));
    assert!(chat.after(Content::deleting("a")).await.is_empty());
    assert_eq!(store.read(&row, Consistency::Linearizable).await.unwrap(), None);
}

#[tokio::test]
async fn x2_a_rejected_replacement_leaves_the_old_message() {
    let chat = Chat::start().await;
    let old = chat.after(Content::text(lines(90)).tagged("a")).await;
    let gone = Content::photo("https://a.example/gone.png");
    for content in [gone.clone(), gone.caption(lines(20))] {
        chat.api.fail_next(400, "Bad Request: failed to get HTTP URL content", Value::Null);
        assert_eq!(chat.after(content.replacing("a")).await[..3], old);
    }
    assert_eq!(chat.bot.handle().undelivered().await.unwrap().len(), 2);
    assert_eq!(texts(&chat.after(Content::text("new").replacing("a")).await), ["new"]);
}

#[tokio::test]
async fn x1_discord_shows_each_part_once_after_calls_in_doubt() {
    let api = DiscordApi::start().await;
    let bot = start(discord(&api), silent).await;
    listens(&api).await;
    let (chat, shown) = (ChatKey::new(discord(&api).id(), channel(7)), || api.sent_to(&channel(7)));
    for count in [25, 45, 5] {
        api.trouble(500, json!({ "message": "500: Internal Server Error", "code": 0 }), &[], true);
        bot.handle().post(&chat, Content::text(lines(count)).replacing("a")).await.unwrap();
        until("the text is shown", || shown().join("\n") == lines(count)).await;
    }
    bot.handle().post(&chat, Content::deleting("a")).await.unwrap();
    until("it is deleted", || shown().is_empty()).await;
}

#[tokio::test]
async fn x1_a_discord_command_is_answered_by_a_replacement_or_a_deletion() {
    let api = DiscordApi::start().await;
    let _bot = start(discord(&api), |bot| {
        bot.on(Route::Any, async |ctx| {
            if ctx.text().contains("clear") {
                return Ok(ctx.reply(Content::deleting("status")).await?);
            }
            ctx.reply(Content::text("Checking…").replacing("status")).await?;
            Ok(ctx.reply(Content::text("Up.").replacing("status")).await?)
        })
    })
    .await;
    listens(&api).await;
    let command = |name: &str| api.asks(7, 2, &json!({ "id": "5", "name": name }));
    let asked = [command("status"), command("status"), command("clear")];
    until("all are gone", || asked.iter().all(|id| api.interaction(id).is_deleted)).await;
    for id in &asked[..2] {
        assert_eq!(api.interaction(id).answers[0], "Checking…");
    }
    assert_eq!(api.sent(), []);
}

/// Commits a placeholder, 150 drafts and the answer at once.
fn streaming(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |ctx| {
        ctx.reply(Content::text("…").tagged("a")).await?;
        for n in 0..150 {
            ctx.reply(Content::text(format!("draft {n}")).replacing("a")).await?;
        }
        // This replacement creates a message, which must stay above the note.
        ctx.reply(Content::text("1%").replacing("b")).await?;
        ctx.reply("note").await?;
        ctx.reply(Content::text("100%").replacing("b")).await?;
        Ok(ctx.reply(Content::text("answer").replacing("a")).await?)
    })
}

#[tokio::test]
async fn x3_superseded_edits_are_skipped_and_the_order_stays() {
    let api = BotApi::start().await;
    let _bot =
        start(Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20), streaming).await;
    api.says(7, "hi");
    until("the answer is shown", || api.sent_to(7) == ["answer", "100%", "note"]).await;
    assert_eq!(api.calls().len(), 5, "{:?}", api.calls());
}

#[tokio::test]
async fn x3_a_platform_without_edits_gets_no_superseded_drafts() {
    let graph = GraphApi::start().await;
    let bot = start(whatsapp(&graph), streaming).await;
    let said = envelope(vec![change(vec![message("wamid.1", "491", "hi")], Vec::new())]);
    assert_eq!(post(&bot, "wa", &said).await, 200);
    let texts = || -> Vec<Value> {
        graph.calls().into_iter().map(|call| call.body["text"]["body"].clone()).collect()
    };
    until("the answer is sent", || texts().last().is_some_and(|text| text == "answer")).await;
    assert_eq!(texts(), ["…", "1%", "note", "100%", "answer"]);
}

#[tokio::test]
async fn x4_the_history_has_the_final_version_once_and_in_its_place() {
    let mut bots = Bots::new();
    let a = bots.start(|bot| streaming(bot.remember(10))).await;
    let (ann, handle) = (a.provider.user("ann"), a.bot.handle());
    ann.says("I am Ann").await;
    for content in [
        Content::text("final").replacing("a"),
        Content::deleting("b"),
        Content::deleting("unknown"),
        Content::text("again").tagged("a"),
        Content::deleting("a"),
        Content::deleting("a"),
        Content::text("end"),
    ] {
        handle.post(ann.chat(), content).await.unwrap();
    }
    let history = tokio::time::timeout(PATIENCE, async {
        while ann.hears_any().await.text != "end" {}
        handle.history(ann.chat()).await.unwrap()
    });
    let history = history.await.unwrap();
    let texts: Vec<&str> = history.iter().map(|past| past.text.as_str()).collect();
    assert_eq!(texts, ["I am Ann", "final", "note", "end"]);
    assert_eq!(history[0].from, Speaker::User);
}
