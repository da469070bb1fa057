//! Runs scheduled jobs on two replicas for one simulated day, then exits.
//!
//! `cargo run -p examples --example scheduler`

use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Coordination, Job, Missed, Result, Route};
use botmesh::testing::{ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider};
use botmesh::types::ChatKey;

pub(crate) fn jobs(builder: BotBuilder, name: &'static str, team: ChatKey) -> BotBuilder {
    let standup =
        Job::cron("0 9 * * MON-FRI").zone("Asia/Tokyo").id("standup").missed(Missed::Once);
    builder
        // A job without an id runs on every replica.
        .every("6h", async move |tick| {
            println!("{name}: alive at {}:00 UTC", tick.due_ms() / 3_600_000 % 24);
            Ok(())
        })
        // A job with an id runs on one replica, and is retried on another if it fails.
        .job(standup, async move |tick| {
            if tick.attempt() == 1 {
                println!("{name}: the stand-up job fails");
                return Err("simulated network failure".into());
            }
            println!("{name}: retrying the stand-up job, attempt {}", tick.attempt());
            tick.post(&team, "What are your plans for today?").await?;
            Ok(())
        })
        .on(Route::Any, async |ctx| Ok(ctx.reply("Noted.").await?))
}

async fn replica(hub: &MemoryHub, chat: &ScriptedProvider, name: &'static str) -> Result<Bot> {
    let bot = jobs(Bot::builder(), name, ChatKey::new("terminal", "team"))
        .provider(chat.clone())
        .store(hub.store(MemoryHub::default_prefix()))
        .coordination(Coordination::new(MemoryCoordinator::new(hub, name)))
        .build()
        .await?;
    bot.start().await?;
    Ok(bot)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    // The clock starts on Thursday, 1 January 2026, at 00:00 UTC, which is 09:00 in Tokyo.
    let clock = ManualClock::new();
    let hub = MemoryHub::with_clock(clock.clone());
    let chat = ScriptedProvider::new("terminal");
    let a = replica(&hub, &chat, "a").await?;
    let b = replica(&hub, &chat.replica(), "b").await?;
    for _ in 0..24 * 60 * 12 {
        clock.advance(Duration::from_secs(5));
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
    }
    let team = chat.user("team");
    println!("bot> {}", team.hears_any().await.text);
    println!("team> tea\nbot> {}", team.says("tea").await.hears_any().await.text);
    a.stop().await?;
    b.stop().await?;
    Ok(())
}
