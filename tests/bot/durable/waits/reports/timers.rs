//! Bug reports from other projects about durable timers.

use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Convo, Flow, Flows, Result, Route};

use super::super::{At, DAY, FLOW, Rig, SECOND, bot_with};
use super::{Bank, OTHER, retry_dead_letter, without_retries};

/// A wait of more than 24.8 days overflowed a 32-bit timer.
/// <https://github.com/aws/aws-durable-execution-sdk-js/pull/474>
#[tokio::test(start_paused = true)]
async fn report_a_very_long_wait_does_not_end_early() {
    async fn step(c: &mut Convo<()>) -> Result {
        c.sleep(50 * DAY).await?;
        let answer = c.ask("Awake?").timeout(Duration::MAX).await?;
        Ok(c.say(format!("{answer:?}")).await?)
    }
    let bot = || bot_with(Flow::from_fn(FLOW, step));
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &[]).await;
    for replies in [&["Awake?"][..], &[]] {
        rig.stop().await;
        rig.clock.advance(50 * DAY - 2 * SECOND);
        rig.deploy(bot()).await;
        rig.after(1, &[]).await;
        rig.after(1, replies).await;
    }
    rig.say("yes", &["Some(\"yes\")"]).await;
}

/// Short timers in a loop ended at once. <https://github.com/dapr/java-sdk/issues/1735>
#[tokio::test(start_paused = true)]
async fn report_short_and_long_sleeps_in_a_loop_each_take_their_time() {
    async fn step(c: &mut Convo<()>) -> Result {
        for round in 0..3 {
            c.sleep(10 * SECOND).await?;
            c.sleep(SECOND).await?;
            c.sleep(SECOND).await?;
            c.say(format!("Round {round}")).await?;
        }
        Ok(())
    }
    let bot = || bot_with(Flow::from_fn(FLOW, step));
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &[]).await;
    for round in 0..3 {
        rig.deploy(bot()).await;
        rig.after(11, &[]).await;
        rig.after(1, &[&format!("Round {round}")]).await;
    }
}

/// Returns a bot whose flow sleeps for ten seconds and then switches to `other`.
fn switching_to(other: Flow<()>) -> BotBuilder {
    let flow = Flow::new(FLOW, async |_: At, c: &mut Convo<()>| {
        c.sleep(10 * SECOND).await?;
        c.switch(OTHER, ())
    });
    bot_with(flow).flow(other)
}

/// A timer that was due at once was discarded if it followed a continue-as-new.
/// <https://github.com/Azure/durabletask/issues/285>
#[tokio::test(start_paused = true)]
async fn report_a_timeout_of_zero_fires_after_a_switch() {
    async fn step(c: &mut Convo<()>) -> Result {
        let answer = c.ask("Quick?").timeout(Duration::ZERO).await?;
        Ok(c.say(format!("{answer:?}")).await?)
    }
    let mut rig = Rig::start(switching_to(Flow::from_fn(OTHER, step).persistent())).await;
    rig.say("start", &[]).await;
    rig.after(11, &["Quick?", "None"]).await;
}

/// An orchestration whose timer had expired never reached its next execution.
/// <https://github.com/Azure/azure-functions-durable-extension/issues/1722>
#[tokio::test(start_paused = true)]
async fn report_a_flow_that_a_timer_switched_to_is_retried() {
    for (is_persistent, is_dead) in [(true, false), (false, false), (true, true), (false, true)] {
        let bank = Bank::down();
        let shared = bank.clone();
        let other = Flow::new(OTHER, async move |_: At, c: &mut Convo<()>| {
            c.sleep(SECOND).await?;
            shared.check()?;
            c.say("Done.").await?;
            c.end()
        });
        let bot = switching_to(if is_persistent { other.persistent() } else { other });
        let mut rig = Rig::start(Bot::builder().on(Route::Any, async |_| Ok(()))).await;
        rig.handover.flows = Flows::Forward;
        rig.deploy(if is_dead { without_retries(bot) } else { bot }).await;
        rig.say("start", &[]).await;
        rig.after(12, &[]).await;
        bank.recover();
        if is_dead {
            retry_dead_letter(&rig).await;
        }
        rig.after(5, &["Done."]).await;
    }
}

/// A stale timer that arrived together with a current message caused both to be deleted.
/// <https://github.com/Azure/durabletask/issues/543>
#[tokio::test(start_paused = true)]
async fn report_a_stale_timer_behind_an_answer_affects_neither_it_nor_the_next_timer() {
    async fn step(c: &mut Convo<()>) -> Result {
        let first = c.ask("First?").timeout(10 * SECOND).await?;
        let second = c.ask("Second?").timeout(10 * SECOND).await?;
        Ok(c.say(format!("{first:?} {second:?}")).await?)
    }
    let slow = Route::command("slow").anywhere();
    let bot = bot_with(Flow::from_fn(FLOW, step)).on(slow, async |_| {
        tokio::time::sleep(SECOND).await;
        Ok(())
    });
    let mut rig = Rig::start(bot).await;
    rig.say("start", &["First?"]).await;
    rig.say("/slow", &[]).await;
    rig.say("a", &[]).await;
    rig.after(11, &[]).await;
    tokio::time::sleep(2 * SECOND).await;
    rig.after(9, &["First?", "Second?"]).await;
    rig.after(1, &["Some(\"a\") None"]).await;
}
