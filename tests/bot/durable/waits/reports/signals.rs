//! Bug reports from other projects about signals and external events.

use botmesh::bot::{Convo, Flow, Next, Result};
use serde::Serialize;

use super::super::{At, FLOW, Rig, SECOND, ann, bot_with, idle};
use super::{Bank, bot_of, retry_dead_letter, without_retries};

async fn signal(rig: &Rig, name: &str, value: impl Serialize) {
    rig.bot().handle().signal(&ann(), name, value).await.unwrap();
    idle().await;
}

/// A wait that had timed out consumed the event that was meant for the next wait.
/// <https://github.com/Azure/azure-functions-durable-extension/issues/3255>
/// <https://github.com/cloudflare/workers-sdk/issues/11740>
#[tokio::test(start_paused = true)]
async fn report_a_wait_that_timed_out_does_not_consume_a_later_signal() {
    async fn step(c: &mut Convo<()>) -> Result {
        let mut results = Vec::new();
        for _ in 0..4 {
            results.push(c.wait_for::<u32>("paid").within(10 * SECOND).await?);
        }
        Ok(c.say(format!("{results:?}")).await?)
    }
    let bot = || bot_with(Flow::from_fn(FLOW, step));
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &[]).await;
    for cents in [20, 30] {
        rig.after(10, &[]).await;
        rig.deploy(bot()).await;
        signal(&rig, "paid", cents).await;
    }
    rig.after(0, &["[None, Some(20), None, Some(30)]"]).await;
}

/// Events that were sent in quick succession were lost across a continue-as-new.
/// <https://github.com/microsoft/durabletask-dotnet/issues/387>
#[tokio::test(start_paused = true)]
async fn report_a_burst_of_signals_is_received_in_order_across_visits() {
    async fn step(at: At, c: &mut Convo<()>) -> Result<Next<At>> {
        let number = c.wait_for::<u32>("event").await?;
        c.say(number.to_string()).await?;
        c.sleep(5 * SECOND).await?;
        c.goto(at)
    }
    let mut rig = Rig::start(bot_with(Flow::new(FLOW, step)).unload_after(SECOND)).await;
    rig.say("start", &[]).await;
    let handle = rig.bot().handle();
    for number in 0..6 {
        handle.signal(&ann(), "event", number).await.unwrap();
    }
    rig.after(30, &["0", "1", "2", "3", "4", "5"]).await;
    assert_eq!(rig.errors(), [""; 0]);
}

/// An event was missed if it arrived before the activity that caused it had returned.
/// <https://github.com/Azure/azure-functions-durable-js/issues/558>
#[tokio::test(start_paused = true)]
async fn report_a_signal_can_arrive_before_the_first_call_of_a_conversation_returns() {
    async fn step(c: &mut Convo<()>) -> Result {
        let webhook = c.handle()?.signal(&ann(), "paid", 20).conversation(c.conversation_id());
        c.once("checkout", async |_| webhook.await).await?;
        let cents = c.wait_for::<u32>("paid").await?;
        Ok(c.say(format!("Paid {cents}.")).await?)
    }
    let mut rig = Rig::start(bot_with(Flow::from_fn(FLOW, step).signal::<u32>("paid"))).await;
    rig.say("start", &["Paid 20."]).await;
    assert_eq!((rig.checkpoint().await, rig.errors()), (None, vec![]));
}

/// An approval remained valid after a resume, although the request needed a new one.
/// <https://github.com/openai/openai-agents-python/issues/4896>
#[tokio::test(start_paused = true)]
async fn report_the_approval_of_a_dropped_answer_does_not_approve_the_next_answer() {
    let bot = |question: &'static str| {
        bot_with(Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
            let amount = c.ask(question).await?;
            let is_approved = c.wait_for::<bool>("approved").await?;
            Ok(c.say(format!("{amount} {is_approved}")).await?)
        }))
    };
    let mut rig = Rig::start(bot("Amount?")).await;
    rig.say("start", &["Amount?"]).await;
    rig.say("20", &[]).await;
    rig.deploy(bot("How much?")).await;
    signal(&rig, "approved", true).await;
    rig.after(0, &[super::super::HELD]).await;
    rig.say("5000", &["Routed."]).await;
    rig.deploy(bot("Amount?")).await;
    rig.after(3, &["20 true"]).await;
}

/// Signals were delivered twice after a failure in the middle of their processing.
/// <https://github.com/Azure/azure-functions-durable-extension/issues/762>
#[tokio::test(start_paused = true)]
async fn report_a_dead_lettered_signal_that_the_step_has_continued_with_is_not_received_again() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        let mut total = 0;
        loop {
            total += c.wait_for::<u32>("paid").await?;
            c.sleep(SECOND).await?;
            bank.check()?;
            c.say(format!("Total {total}")).await?;
        }
    }
    for restarts in [false, true] {
        let bank = Bank::down();
        let mut rig = Rig::start(without_retries(bot_of!(step, bank))).await;
        rig.say("start", &[]).await;
        signal(&rig, "paid", 20).await;
        rig.after(2, &[]).await;
        bank.recover();
        rig.say("hello?", &[]).await;
        rig.after(2, &["Total 20"]).await;
        if restarts {
            rig.deploy(bot_of!(step, bank)).await;
        }
        retry_dead_letter(&rig).await;
        rig.after(2, &[]).await;
        signal(&rig, "paid", 5).await;
        rig.after(2, &["Total 25"]).await;
    }
}

/// A total that signals added to was wrong after some of them had been redelivered.
/// <https://github.com/Azure/azure-functions-durable-extension/issues/1131>
#[tokio::test(start_paused = true)]
async fn report_each_signal_updates_a_total_once_if_one_of_them_is_retried_later() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        loop {
            let cents = c.wait_for::<u32>("paid").await?;
            c.user::<u32>()?.update(|total| *total += cents).await?;
            bank.check()?;
            let total = c.user::<u32>()?.get().await?;
            c.say(format!("Total {total}")).await?;
        }
    }
    let bank = Bank::down();
    let mut rig = Rig::start(without_retries(bot_of!(step, bank))).await;
    rig.say("start", &[]).await;
    signal(&rig, "paid", 20).await;
    bank.recover();
    signal(&rig, "paid", 30).await;
    rig.after(0, &["Total 50"]).await;
    retry_dead_letter(&rig).await;
    rig.after(0, &["Total 50"]).await;
    rig.deploy(bot_of!(step, bank)).await;
    signal(&rig, "paid", 1).await;
    rig.after(0, &["Total 51"]).await;
}

#[tokio::test(start_paused = true)]
async fn ds3_the_id_in_a_recorded_call_reaches_the_conversation_of_a_retried_dead_letter() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        let id = c.conversation_id().to_owned();
        let given = c.once("checkout", async |_| Result::<_>::Ok(id.clone())).about(&id).await?;
        bank.check()?;
        c.say(given).await?;
        c.wait_for::<()>("paid").await?;
        Ok(c.say("Paid.").await?)
    }
    let bank = Bank::down();
    let mut rig = Rig::start(without_retries(bot_of!(step, bank))).await;
    rig.say("start", &[]).await;
    bank.recover();
    retry_dead_letter(&rig).await;
    idle().await;
    let [given] = &rig.new_replies()[..] else { panic!("{:?}", rig.errors()) };
    rig.deploy(bot_of!(step, bank)).await;
    rig.bot().handle().signal(&ann(), "paid", ()).conversation(given).await.unwrap();
    rig.after(0, &["Paid."]).await;
}

#[tokio::test(start_paused = true)]
async fn ds2_a_stored_conversation_continues_if_the_dead_letter_that_entered_it_is_retried() {
    let bank = Bank::down();
    let shared = bank.clone();
    let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
        shared.check()?;
        let cents = c.wait_for::<u32>("paid").await?;
        Ok(c.say(format!("Paid {cents}.")).await?)
    });
    let mut rig = Rig::start(without_retries(bot_with(flow.signal::<u32>("paid")))).await;
    rig.bot().handle().enter(&ann(), FLOW, ()).await.unwrap();
    idle().await;
    signal(&rig, "paid", 20).await;
    bank.recover();
    retry_dead_letter(&rig).await;
    rig.after(0, &["Paid 20."]).await;
}
