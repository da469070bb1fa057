//! Keys that an author chooses are scoped to their chat, and a broadcast follows its recipients.

use std::time::{Duration, SystemTime};

use botmesh::bot::{Access, BotBuilder, PostError, Route};
use botmesh::clock::Clock;
use botmesh::store::{Table, Taken};
use botmesh::testing::ScriptedUser;
use botmesh::types::ChatKey;
use botmesh::{Bot, Convo, FlowId, Result};
use serde_json::json;

use super::chat_data::{plant_row, rows_below};
use super::local_fence::start_before_upgrade;
use super::support::Bots;

const SECOND: Duration = Duration::from_secs(1);
const UNDO: FlowId<()> = FlowId::new("undo");

fn in_seconds(bots: &Bots, seconds: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(bots.clock.wall_ms()) + SECOND * seconds
}

async fn undo(c: &mut Convo<()>) -> Result {
    c.cancel_reminder("tea").await?;
    Ok(c.say("Undone.").await?)
}

/// Sets the reminder `tea` to the text of any message that is not a request to cancel it.
fn kitchen(due: SystemTime) -> impl Fn(BotBuilder) -> BotBuilder {
    move |bot| {
        bot.conversation(UNDO, undo)
            .on("undo", async |ctx| Ok(ctx.enter(UNDO, ()).await?))
            .on("cancel", async |ctx| {
                ctx.cancel_reminder("tea").await?;
                Ok(ctx.reply("Canceled.").await?)
            })
            .on(Route::Any, async move |ctx| {
                ctx.remind("tea", due, ctx.text().to_owned()).await?;
                Ok(ctx.reply("Noted.").await?)
            })
    }
}

async fn assert_no_reminder(bot: &Bot) {
    assert_eq!(rows_below(bot, Table::Kv, "botmesh.remind").await, []);
}

#[tokio::test]
async fn y1_each_chat_sets_moves_and_cancels_only_its_own_reminder() {
    let mut bots = Bots::new();
    let due = in_seconds(&bots, 5);
    let a = bots.start(kitchen(due)).await;
    let [ann, bob, cat, dan] = ["ann", "bob", "cat", "dan"].map(|name| a.provider.user(name));
    let in_group = a.provider.participant("group", "ann");
    for user in [&ann, &bob, &cat, &dan, &in_group] {
        user.says("green").await.hears("Noted.").await;
    }
    bob.says("black").await.hears("Noted.").await;
    cat.says("cancel").await.hears("Canceled.").await;
    dan.says("undo").await.hears("Undone.").await;
    bots.pass(SECOND * 6).await;
    ann.hears("green").await;
    bob.hears("black").await;
    in_group.hears("green").await;
    assert_eq!([&bob, &cat, &dan].map(|user| user.heard().len()), [3, 2, 2]);
    assert_no_reminder(&a.bot).await;
}

#[tokio::test]
async fn y1_the_handle_sets_a_key_per_chat_and_cancels_it_in_one_chat_or_in_all() {
    let mut bots = Bots::new();
    let due = in_seconds(&bots, 5);
    let a = bots.start(kitchen(due)).await;
    let (ann, bob, handle) = (a.provider.user("ann"), a.provider.user("bob"), a.bot.handle());
    ann.says("green").await.hears("Noted.").await;
    for n in 0..300 {
        handle.remind("tea", &ChatKey::new("x", format!("u{n}")), due, "Tea.").await.unwrap();
    }
    assert!(handle.cancel_reminder_in("tea", &ChatKey::new("x", "u7")).await.unwrap());
    assert!(!handle.cancel_reminder_in("tea", bob.chat()).await.unwrap());
    assert_eq!(rows_below(&a.bot, Table::Kv, "botmesh.remind/").await.len(), 300);
    assert!(handle.cancel_reminder("tea").await.unwrap());
    assert!(!handle.cancel_reminder("tea").await.unwrap());
    assert_no_reminder(&a.bot).await;

    let odd_key = "line\nbreak/".repeat(100);
    for user in [&ann, &bob] {
        handle.remind(&odd_key, user.chat(), in_seconds(&bots, 0), "Now.").await.unwrap();
        user.hears("Now.").await;
        handle.post_once("welcome", user.chat(), "Welcome.").await.unwrap();
        user.hears("Welcome.").await;
    }
    let invalid = handle.remind("tea", &ChatKey::new("x", ""), due, "Tea.").await;
    assert!(matches!(invalid, Err(PostError::Invalid(_))), "{invalid:?}");
}

/// Writes a reminder as version 0.1.0 does.
async fn plant_released(bot: &Bot, key: &str, user: &ScriptedUser, due: SystemTime) {
    let due = due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
    let reminder = json!({ "chat": user.chat(), "content": { "text": format!("old {key}") } });
    plant_row(bot, &format!("botmesh.remind/{due:016}/{key}"), &reminder.to_string()).await;
    plant_row(bot, &format!("botmesh.reminder/{key}"), &format!("{due:016}")).await;
}

#[tokio::test]
async fn y2_reminders_of_the_released_version_fire_move_cancel_and_follow_their_chat() {
    let mut bots = Bots::new();
    let due = in_seconds(&bots, 5);
    let a = bots.start(kitchen(due)).await;
    let [ann, bob, cat, new] = ["ann", "bob", "cat", "new"].map(|name| a.provider.user(name));
    for (key, user) in [("tea", &ann), ("gone", &ann), ("visit", &cat)] {
        plant_released(&a.bot, key, user, due).await;
    }
    bob.says("cancel").await.hears("Canceled.").await;
    let kept = a.bot.handle().export(ann.chat()).await.unwrap();
    assert_eq!(kept["reminders"].as_array().unwrap().len(), 2, "{kept}");
    ann.says("green").await.hears("Noted.").await;
    assert!(a.bot.handle().cancel_reminder("gone").await.unwrap());
    a.bot.handle().rekey(cat.chat(), new.chat(), Taken::Refuse).await.unwrap();
    bots.pass(SECOND * 6).await;
    ann.hears("green").await;
    new.hears("old visit").await;
    assert_no_reminder(&a.bot).await;
    assert_eq!((ann.heard().len(), cat.heard().len()), (2, 0));
}

#[tokio::test]
async fn y2_during_an_upgrade_a_reminder_is_stored_where_an_old_replica_looks_for_it() {
    let bots = Bots::new();
    let a = start_before_upgrade(&bots, kitchen(in_seconds(&bots, 5))).await;
    let (ann, bob) = (a.provider.user("ann"), a.provider.user("bob"));
    for (user, tea) in [(&ann, "white"), (&bob, "red"), (&ann, "green"), (&bob, "black")] {
        user.says(tea).await.hears("Noted.").await;
    }
    let due = rows_below(&a.bot, Table::Kv, "botmesh.reminder/tea").await.remove(0).1;
    let stored = rows_below(&a.bot, Table::Kv, &format!("botmesh.remind/{due}/tea")).await;
    assert_eq!(stored[0].1, r#"{"chat":"x:ann","content":{"text":"green"}}"#);
    bots.pass(SECOND * 6).await;
    ann.hears("green").await;
    bob.hears("black").await;
    assert_no_reminder(&a.bot).await;
    assert_eq!((ann.heard().len(), bob.heard().len()), (3, 3));
}

#[tokio::test]
async fn y5_a_running_broadcast_skips_forgotten_and_blocked_chats_and_follows_moved_ones() {
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| {
        bot.access(Access::everybody()).keep_history(5).on(Route::Any, async |_| Ok(()))
    };
    let (a, b) = (bots.start(make).await, bots.start(make).await);
    let names = ["first", "forgotten", "blocked", "old", "twice", "again", "last"];
    let users = names.map(|name| a.provider.user(name));
    let [first, forgotten, blocked, old, twice, again, last] = &users;
    let (new, handle) = (a.provider.user("new"), b.bot.handle());
    let chats = users.iter().map(|user| user.chat().clone());
    a.bot.handle().broadcast("news", chats, "News.").per_second(1).await.unwrap();
    first.hears("News.").await;
    let kept = handle.export(forgotten.chat()).await.unwrap();
    assert_eq!(kept["broadcasts"], json!([{ "key": "news", "content": { "text": "News." } }]));

    handle.forget(forgotten.chat()).await.unwrap();
    handle.block(blocked.chat()).await.unwrap();
    handle.rekey(old.chat(), new.chat(), Taken::Refuse).await.unwrap();
    handle.rekey(twice.chat(), again.chat(), Taken::KeepNew).await.unwrap();
    bots.pass(SECOND * 20).await;
    last.hears("News.").await;
    new.hears("News.").await;
    again.hears("News.").await;
    assert_eq!(users.each_ref().map(|user| user.heard().len()), [1, 0, 0, 0, 0, 1, 1]);
    assert_eq!(handle.export(forgotten.chat()).await.unwrap(), json!({ "key": "x:forgotten" }));
    assert_eq!(rows_below(&a.bot, Table::Kv, "botmesh.broadcast-").await, []);
}
