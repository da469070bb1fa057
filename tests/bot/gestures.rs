//! What a bot does about messages that are there: it shows that it writes, reacts, reads, edits, deletes.

use botmesh::bot::{BotBuilder, Coordination, Route};
use botmesh::provider::Provider;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::testing::{CoordinatorOptions, MemoryHub};
use botmesh::types::ChatKey;
use botmesh::{Bot, Content};
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::meta::{ACCOUNT, change, envelope, message, post, secret, whatsapp};
use super::support::until;
use support::bot_api::{BotApi, TOKEN};
use support::discord_api::{DiscordApi, channel};
use support::graph_api::GraphApi;

/// Makes every gesture; then changes what it said.
fn gesturing(bot: BotBuilder) -> BotBuilder {
    bot.on("edit", async |ctx| {
        ctx.reply(Content::text("Looking…").tagged("search")).await?;
        ctx.reply(Content::text("A note.").tagged("note")).await?;
        ctx.reply(Content::text("Found.").replacing("search")).await?;
        ctx.reply(Content::deleting("note")).await?;
        // None has that tag: it is said, and there is nothing to take away.
        ctx.reply(Content::text("New.").replacing("other")).await?;
        ctx.reply(Content::deleting("nothing")).await?;
        Ok(ctx.reply("Done.").await?)
    })
    .on(Route::Any, async |ctx| {
        ctx.mark_read().await?;
        ctx.react("👍").await?;
        ctx.typing().await?;
        Ok(ctx.reply("Seen.").await?)
    })
}

async fn start(provider: impl Provider) -> Bot {
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = gesturing(Bot::builder()).provider(provider).store(store).coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

#[tokio::test]
async fn o1_telegram_shows_gestures_and_changes_messages() {
    let api = BotApi::start().await;
    let bot = start(Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20)).await;
    api.says(7, "hi");
    until("it answers", || api.sent_to(7) == ["Seen."]).await;
    let calls = api.calls();
    let named = |name: &str| calls.iter().find(|call| call.0 == name).unwrap().1.clone();
    assert_eq!(named("sendChatAction"), json!({ "chat_id": 7, "action": "typing" }));
    let reaction = json!([{ "type": "emoji", "emoji": "👍" }]);
    let wanted = json!({ "chat_id": 7, "message_id": 1, "reaction": reaction });
    assert_eq!(named("setMessageReaction"), wanted);
    api.says(8, "edit");
    until("all is said", || api.sent_to(8).last().is_some_and(|text| text == "Done.")).await;
    // The fake keeps the place of what was taken away.
    assert_eq!(api.sent_to(8), ["Found.", "", "New.", "Done."]);
    // Somebody deleted it meanwhile, or it is too old: it is said anew.
    let chat = ChatKey::new("tg", "8");
    bot.handle().post(&chat, Content::text("Back.").replacing("note")).await.unwrap();
    until("it is there", || api.sent_to(8).last().is_some_and(|text| text == "Back.")).await;
    // The same again changes nothing, and is no fault.
    bot.handle().post(&chat, Content::text("Back.").replacing("note")).await.unwrap();
    bot.handle().post(&chat, "End.").await.unwrap();
    until("all is said", || api.sent_to(8).last().is_some_and(|text| text == "End.")).await;
    assert_eq!(api.sent_to(8)[4..], ["Back.", "End."]);
}

#[tokio::test]
async fn o1_discord_shows_gestures_and_changes_messages() {
    let api = DiscordApi::start().await;
    let _bot = start(discord(&api)).await;
    listens(&api).await;
    let id = api.says(7, "hi");
    until("it answers", || api.sent_to(&channel(7)) == ["Seen."]).await;
    let reaction = format!("messages/{id}/reactions/%F0%9F%91%8D/@me");
    assert_eq!(api.gestures(), [reaction, "typing".to_owned()]);
    api.says(8, "edit");
    let said = || api.sent_to(&channel(8));
    until("all is said", || said().last().is_some_and(|text| text == "Done.")).await;
    assert_eq!(said(), ["Found.", "New.", "Done."]);
}

#[tokio::test]
async fn o1_meta_shows_gestures_and_says_changes_anew() {
    let graph = GraphApi::start().await;
    let bot = start(whatsapp(&graph)).await;
    let said = envelope(vec![change(vec![message("wamid.1", "491", "hi")], Vec::new())]);
    assert_eq!(post(&bot, "wa", &said).await, 200);
    until("it answers", || graph.calls().len() == 4).await;
    let bodies: Vec<Value> = graph.calls().into_iter().map(|call| call.body).collect();
    assert_eq!(
        bodies[..3],
        [
            json!({ "messaging_product": "whatsapp", "status": "read", "message_id": "wamid.1" }),
            json!({
                "messaging_product": "whatsapp", "to": "491", "type": "reaction",
                "reaction": { "message_id": "wamid.1", "emoji": "👍" },
            }),
            json!({
                "messaging_product": "whatsapp", "status": "read", "message_id": "wamid.1",
                "typing_indicator": { "type": "text" },
            }),
        ]
    );
    let chat = ChatKey::new("wa", format!("{ACCOUNT}/492"));
    bot.handle().post(&chat, Content::text("One.").tagged("a")).await.unwrap();
    bot.handle().post(&chat, Content::text("Two.").replacing("a")).await.unwrap();
    bot.handle().post(&chat, Content::deleting("a")).await.unwrap();
    bot.handle().post(&chat, "Three.").await.unwrap();
    until("all is said", || graph.calls().len() == 7).await;
    let texts =
        graph.calls()[4..].iter().map(|call| call.body["text"]["body"].clone()).collect::<Vec<_>>();
    assert_eq!(texts, ["One.", "Two.", "Three."]);

    let messenger =
        Meta::messenger("fb", secret(), secret()).account("9", "token").base_url(&graph.url);
    let bot = start(messenger).await;
    let said = json!({ "object": "page", "entry": [{ "id": "9", "time": 1, "messaging": [{
        "sender": { "id": "7" }, "recipient": { "id": "9" }, "timestamp": 1,
        "message": { "mid": "m1", "text": "hi" },
    }] }] });
    assert_eq!(post(&bot, "fb", &said).await, 200);
    until("it answers", || graph.calls().len() == 10).await;
    let actions: Vec<Value> =
        graph.calls()[7..9].iter().map(|call| call.body["sender_action"].clone()).collect();
    assert_eq!(actions, ["mark_seen", "typing_on"]);
}
