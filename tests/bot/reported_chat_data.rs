//! Bug reports from other bot projects about reminders, the deletion of a user's data, and human handoff.

use std::time::{Duration, SystemTime};

use botmesh::Content;
use botmesh::bot::{BotBuilder, Convo, Event, FlowId, Result, Route, RuntimeError};
use botmesh::content::Button;
use botmesh::provider::SendError;
use botmesh::provider::telegram::Telegram;
use botmesh::testing::MemoryHub;
use botmesh::types::ChatKey;
use serde_json::{Value, json};

use super::chat_data::export_when;
use super::discord::echo;
use super::meta::{self, ACCOUNT, change, envelope, post, status, whatsapp};
use super::support::{Bots, next_event, until};
use support::bot_api::{BotApi, TOKEN, message};
use support::graph_api::GraphApi;

fn tomorrow() -> SystemTime {
    SystemTime::now() + Duration::from_secs(86_400)
}

/// Returns `true` if an export has only the chat's key.
fn is_empty(export: &Value) -> bool {
    export.as_object().is_some_and(|sections| sections.len() == 1)
}

/// `/forget` left alerts and failed deliveries behind, and its confirmation stored new data.
/// <https://github.com/TokenBrice/pharos-watch/pull/292>
#[tokio::test]
async fn report_the_confirmation_of_a_deletion_stores_nothing() {
    fn forgetting(bot: BotBuilder) -> BotBuilder {
        echo(bot.keep_history(10).on("/forget", async |ctx| {
            ctx.handle().forget(ctx.chat()).await?;
            let done = Content::text("Deleted.").buttons([Button::new("start", "Start again")]);
            Ok(ctx.reply(done).await?)
        }))
    }
    let mut bots = Bots::new();
    let a = bots.start(forgetting).await;
    let (ann, handle) = (a.provider.user("ann"), a.bot.handle());
    handle.remind("alert", ann.chat(), tomorrow(), "Alert").await.unwrap();
    a.provider.fail_next([SendError::Refused { why: "rejected".to_owned() }]);
    ann.says("lost").await.says("hi").await.hears("echo: hi").await;
    assert_eq!(handle.undelivered().await.unwrap().len(), 1);
    ann.says("/forget").await.hears("Deleted.").await;
    export_when(&handle, ann.chat(), is_empty).await;
}

/// The same report's delivery diagnostics, which WhatsApp can send after the deletion.
/// <https://github.com/TokenBrice/pharos-watch/pull/292>
#[tokio::test]
async fn report_a_late_failure_does_not_restore_a_deleted_reply() {
    for has_callback_data in [true, false] {
        let graph = GraphApi::start().await;
        let bot = meta::start(&MemoryHub::new(), whatsapp(&graph), echo).await;
        let (handle, chat) = (bot.handle(), whatsapp(&graph).chat(ACCOUNT, "491"));
        handle.post(&chat, "Your diagnosis").await.unwrap();
        until("the post is sent", || graph.calls().len() == 1).await;
        until("the send has ended", || bot.reply_backlog()[0].unsent == 0).await;
        handle.forget(&chat).await.unwrap();
        export_when(&handle, &chat, is_empty).await;
        let (mut events, mut failed) = (bot.events(), status("wamid.out1", "failed"));
        if has_callback_data {
            let data = graph.calls()[0].body["biz_opaque_callback_data"].clone();
            failed["biz_opaque_callback_data"] = data;
        }
        assert_eq!(post(&bot, "wa", &envelope(vec![change(Vec::new(), vec![failed])])).await, 200);
        let error = next_event(&mut events, |event| match event {
            Event::Error { error, .. } => Some(error.clone()),
            _ => None,
        });
        let error = error.await;
        assert!(matches!(&*error, RuntimeError::UnknownReplyFailed { .. }), "{error}");
        assert!(handle.undelivered().await.unwrap().is_empty());
    }
}

/// Users could not delete their reminders with their account. <https://github.com/badBlackShark/shrkbot/pull/101>
#[tokio::test]
async fn report_a_deletion_removes_only_that_users_reminders() {
    let mut bots = Bots::new();
    let a = bots.start(echo).await;
    let [ann, bob] = ["ann", "bob"].map(|name| a.provider.participant("server", name));
    let handle = a.bot.handle();
    for (user, key) in [(&ann, "tea"), (&ann, "call"), (&bob, "tea")] {
        handle.remind(key, user.chat(), tomorrow(), "Now").await.unwrap();
    }
    handle.forget(ann.chat()).await.unwrap();
    export_when(&handle, ann.chat(), is_empty).await;
    let kept = handle.export(bob.chat()).await.unwrap();
    assert_eq!(kept["reminders"].as_array().map(Vec::len), Some(1), "{kept}");
}

/// Scheduled events failed after a group became a supergroup. <https://github.com/gelin/calendar-bot/issues/23>
#[tokio::test]
async fn report_a_reminder_follows_a_group_that_becomes_a_supergroup() {
    let api = BotApi::start().await;
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let a = super::discord::start(&MemoryHub::new(), telegram, echo).await;
    let handle = a.bot.handle();
    let [old, new] = ["-5", "-1001279650841"].map(|id| ChatKey::new("tg", id));
    handle.remind("event", &old, tomorrow(), "Meeting").await.unwrap();
    let mut moved = message(8, "");
    moved.as_object_mut().unwrap().remove("text");
    moved["chat"] = json!({ "id": -5, "type": "group" });
    moved["migrate_to_chat_id"] = json!(-1_001_279_650_841_i64);
    api.update("message", moved);
    export_when(&handle, &new, |export| export.get("reminders").is_some()).await;
    assert!(handle.cancel_reminder_in("event", &new).await.unwrap());
    assert!(!handle.cancel_reminder("event").await.unwrap());
}

/// Alerts failed with `migrate_to_chat_id`, and no update had announced it. <https://github.com/TwiN/gatus/issues/179>
#[tokio::test]
async fn report_a_reminder_reaches_a_supergroup_that_was_never_announced() {
    let api = BotApi::start().await;
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let a = super::discord::start(&MemoryHub::new(), telegram, echo).await;
    let (handle, old, link) =
        (a.bot.handle(), ChatKey::new("tg", "-5"), "https://a.example/log?id=7");
    api.move_chat(-5, -1_001_557_912_345);
    handle.remind("alert", &old, SystemTime::UNIX_EPOCH, "Down").await.unwrap();
    until("the alert arrives", || api.sent_to(-1_001_557_912_345) == ["Down"]).await;
    // Telegram cannot download this document, so its URL is sent.
    handle.post(&old, Content::document(link)).await.unwrap();
    until("the link arrives", || api.sent_to(-1_001_557_912_345) == ["Down", link]).await;
}

const ORDER: FlowId<()> = FlowId::new("order");

async fn order(c: &mut Convo<()>) -> Result {
    if c.ask("Color?").await? == "custom" {
        c.say("A human will continue.").await?;
        c.hand_to_person().await?;
    }
    let size = c.ask("Size?").await?;
    Ok(c.say(format!("Size {size}.")).await?)
}

fn shop(bot: BotBuilder) -> BotBuilder {
    let bot = bot
        .conversation(ORDER, order)
        .on("order", async |ctx| Ok(ctx.enter(ORDER, ()).await?))
        .on(Route::WithPerson, async |ctx| Ok(ctx.reply("(forwarded)").await?));
    echo(bot)
}

/// The turn that handed the chat off went on talking to the user. <https://github.com/fazer-ai/agents/issues/158>
#[tokio::test]
async fn report_the_turn_that_hands_off_asks_nothing_more() {
    let mut bots = Bots::new();
    let a = bots.start(shop).await;
    let (ann, bob) = (a.provider.user("ann"), a.provider.user("bob"));
    ann.says("order").await.hears("Color?").await.says("custom").await.says("hello?").await;
    ann.hears("A human will continue.").await.hears("(forwarded)").await;
    bob.says("hi").await.hears("echo: hi").await;
}

/// The bot stayed silent after the chat was returned to it. <https://github.com/fazer-ai/agents/issues/452>
#[tokio::test]
async fn report_the_bot_answers_again_after_each_handoff() {
    let mut bots = Bots::new();
    let a = bots.start(shop).await;
    let (ann, handle) = (a.provider.user("ann"), a.bot.handle());
    for _ in 0..2 {
        ann.says("order").await.hears("Color?").await.says("custom").await.says("XL").await;
        ann.hears("A human will continue.").await.hears("(forwarded)").await;
        handle.hand_back(ann.chat()).await.unwrap();
        ann.hears("Size?").await.says("M").await.hears("Size M.").await;
        handle.hand_to_person(ann.chat()).await.unwrap();
        handle.hand_back(ann.chat()).await.unwrap();
        ann.says("hi").await.hears("echo: hi").await;
    }
}
