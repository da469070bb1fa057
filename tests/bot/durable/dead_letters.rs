//! The retention of dead letters, their bulk retry, and the notice to their users.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use botmesh::bot::{Bot, BotBuilder, NoRetry, Result, Route};
use botmesh::group::look;
use botmesh::http::operate::{Operated, router};
use botmesh::machine::Machine;
use botmesh::testing::{Limits, MemoryHub, ScriptedProvider};
use serde_json::{Value, json};
use tower::ServiceExt;

use super::long_steps::Rig;

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a bot that fails in the way that a message names, until it is fixed.
fn shop(is_fixed: &Arc<AtomicBool>) -> BotBuilder {
    let is_fixed = is_fixed.clone();
    Bot::builder().failure_message("FAILED").on(Route::Any, async move |ctx| {
        let text = ctx.text().to_owned();
        if text == "ok" || is_fixed.load(SeqCst) {
            return Ok(ctx.reply(text).await?);
        }
        let charge =
            |succeeds| -> Result { if succeeds { Ok(()) } else { Err("timed out".into()) } };
        match (&*text, ctx.attempt()) {
            ("final", _) => return Err(NoRetry::new("invalid").into()),
            ("hang", _) => std::future::pending().await,
            ("unfinished" | "finished", 1) => ctx.once("charge", async |_| charge(false)).await?,
            ("finished", _) => ctx.once("charge", async |_| charge(true)).await?,
            _ => {}
        }
        Err("the database is down".into())
    })
}

async fn request(rig: &Rig, bot: &Bot, path: &str, body: Value) -> Value {
    let operated = Operated::default();
    operated.set(bot.clone(), rig.hub.as_group(), MemoryHub::default_prefix());
    let request = if body.is_null() { Request::get(path) } else { Request::post(path) };
    let request =
        request.header("content-type", "application/json").body(Body::from(body.to_string()));
    let response = router(operated).oneshot(request.unwrap()).await.unwrap();
    serde_json::from_slice(&to_bytes(response.into_body(), usize::MAX).await.unwrap()).unwrap()
}

fn chats(letters: &Value) -> Vec<&str> {
    letters.as_array().unwrap().iter().map(|letter| letter["chat"].as_str().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn ou6_a_failure_notice_takes_the_place_of_its_message() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let (_first, provider) = rig.start(shop(&Arc::default())).await;
    let _second = rig.start(shop(&Arc::default())).await;
    let texts = ["error", "final", "hang"];
    for text in texts {
        provider.user(text).says(text).await.says("ok").await;
    }
    rig.pass(200).await;
    for text in texts {
        assert_eq!(provider.user(text).heard_texts(), ["FAILED", "ok"], "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn ou6_no_notice_is_sent_while_attempts_remain() {
    let (mut rig, is_fixed) = (Rig::new(ScriptedProvider::new("x")), Arc::default());
    let limits = Limits { attempts_max: 9, ..Limits::default() };
    rig.hub = MemoryHub::with(limits, Arc::new(rig.clock.clone()));
    let (_bot, provider) = rig.start(shop(&is_fixed)).await;
    provider.user("ann").says("error").await;
    rig.pass(50).await;
    is_fixed.store(true, SeqCst);
    rig.pass(40).await;
    assert_eq!(provider.user("ann").heard_texts(), ["error"]);
}

#[tokio::test(start_paused = true)]
async fn ou5_a_bulk_retry_skips_letters_with_an_old_unfinished_call() {
    let (rig, is_fixed) = (Rig::new(ScriptedProvider::new("x")), Arc::default());
    let (mut bot, provider) = rig.start(shop(&is_fixed)).await;
    for text in ["error", "finished", "unfinished"] {
        provider.user(text).says(text).await;
    }
    // The letters fail again after the first retry, which does not make their calls younger.
    for (hours, skipped) in [(22, &[][..]), (2, &["x:unfinished"])] {
        rig.pass(60).await;
        bot.stop().await.unwrap();
        rig.clock.advance(hours * HOUR);
        bot = rig.start(shop(&is_fixed)).await.0;
        is_fixed.store(!skipped.is_empty(), SeqCst);
        let page = request(&rig, &bot, "/bot/dead/retry", json!({})).await;
        assert_eq!(chats(&page["skipped"]), skipped, "{page}");
        assert_eq!(chats(&page["retried"]).len(), 3 - skipped.len());
    }
    rig.pass(1).await;
    let left = request(&rig, &bot, "/bot/dead", Value::Null).await;
    assert_eq!(chats(&left["messages"]), ["x:unfinished"]);
    let misspelled = request(&rig, &bot, "/bot/dead/retry", json!({ "dryrun": true })).await;
    assert_eq!(misspelled["error"], "bad_request");
}

#[tokio::test(start_paused = true)]
async fn ou3_ou5_an_upgrade_retains_dead_letters_whose_calls_are_unknown() {
    let mut rig = Rig::new(ScriptedProvider::new("x"));
    rig.hub = MemoryHub::before_upgrade(rig.clock.clone());
    let (bot, provider) = rig.start(shop(&Arc::default())).await;
    provider.user("ann").says("final").await.hears("FAILED").await;
    let (before, group) = (bot.store().dead_letters().await.unwrap(), rig.hub.as_group());
    assert_eq!(look(&*group, Machine::dead_letters_max), 1_000);
    bot.stop().await.unwrap();
    rig.hub.upgrade();
    rig.clock.advance(24 * HOUR);
    let (bot, _) = rig.start(shop(&Arc::default())).await;
    let loaded = Machine::from_records(look(&*group, Machine::freeze).records()).unwrap();
    assert_eq!(loaded.dead_letters_max(), 100_000);
    assert_eq!(loaded.dead_letters(&MemoryHub::default_prefix()), before);
    let page = request(&rig, &bot, "/bot/dead/retry", json!({})).await;
    assert_eq!(chats(&page["skipped"]), ["x:ann"]);
}

#[tokio::test(start_paused = true)]
async fn ou3_evictions_are_counted() {
    let mut rig = Rig::new(ScriptedProvider::new("x"));
    let limits = Limits { dead_letters_max: 2, ..Limits::default() };
    rig.hub = MemoryHub::with(limits, Arc::new(rig.clock.clone()));
    let (bot, provider) = rig.start(shop(&Arc::default())).await;
    for user in ["a", "b", "c", "d", "e"] {
        provider.user(user).says("final").await;
        rig.pass(1).await;
    }
    let page = request(&rig, &bot, "/bot/dead", Value::Null).await;
    assert_eq!(chats(&page["messages"]), ["x:d", "x:e"]);
    assert_eq!(page["evicted"]["count"], 3);
}
