//! Bug reports from other projects about durable execution: recorded calls, stored answers, updates and retries.

mod signals;
mod timers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use botmesh::bot::{Bot, BotBuilder, Call, Convo, Flow, FlowId, Result, RetryAfter, Route};
use botmesh::store::StoreExt;
use botmesh::testing::MemoryHub;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{At, FLOW, Rig, SECOND, ann, bot_with, idle};

const OTHER: FlowId<()> = FlowId::new("other");

/// An external service that logs the key of every request.
#[derive(Clone, Default)]
struct Bank {
    keys: Arc<Mutex<Vec<String>>>,
    is_down: Arc<AtomicBool>,
}

impl Bank {
    fn down() -> Self {
        Self { is_down: Arc::new(AtomicBool::new(true)), ..Self::default() }
    }

    fn recover(&self) {
        self.is_down.store(false, SeqCst);
    }

    fn check(&self) -> Result {
        if self.is_down.load(SeqCst) { Err("the bank is down".into()) } else { Ok(()) }
    }

    /// Returns the number of the request.
    async fn charge(&self, call: Call) -> Result<usize> {
        self.keys.lock().push(call.key().to_owned());
        self.check()?;
        Ok(self.counts().0)
    }

    /// Returns the number of requests and of distinct keys.
    fn counts(&self) -> (usize, usize) {
        let keys = self.keys.lock();
        (keys.len(), keys.iter().collect::<BTreeSet<_>>().len())
    }
}

/// Returns a bot whose flow is the function `$step`, which also receives the bank.
macro_rules! bot_of {
    ($step:ident, $bank:expr) => {{
        let bank = $bank.clone();
        bot_with(Flow::from_fn(FLOW, async move |c: &mut Convo<()>| $step(c, &bank).await))
    }};
}
use bot_of;

/// Makes a message a dead letter after its first failure.
fn without_retries(bot: BotBuilder) -> BotBuilder {
    bot.retry_if(|_, _| false)
}

async fn retry_dead_letter(rig: &Rig) {
    idle().await;
    let letters = rig.bot().store().dead_letters().await.unwrap();
    assert_eq!(letters.len(), 1, "{:?}", rig.errors());
    assert!(rig.bot().store().retry_dead_letter(letters[0].ticket).await.unwrap());
}

/// The first run received the value in memory, and a replay received the deserialized one.
/// <https://github.com/aws/aws-durable-execution-sdk-python/pull/543>
#[tokio::test(start_paused = true)]
async fn report_a_call_returns_the_same_value_at_first_and_in_a_replay() {
    #[derive(Serialize, Deserialize)]
    struct Quote {
        cents: u32,
        #[serde(skip)]
        is_fresh: bool,
    }
    async fn step(c: &mut Convo<()>) -> Result {
        let quote = c.once("quote", async |_| Result::<_>::Ok(Quote { cents: 7, is_fresh: true }));
        let Quote { cents, is_fresh } = quote.await?;
        c.ask(format!("{cents} {is_fresh}?")).await?;
        Ok(c.say(format!("{cents} {is_fresh}.")).await?)
    }
    let mut rig = Rig::start(bot_with(Flow::from_fn(FLOW, step))).await;
    rig.say("start", &["7 false?"]).await;
    rig.deploy(bot_with(Flow::from_fn(FLOW, step))).await;
    rig.say("yes", &["7 false."]).await;
}

/// A float changed in its last bit when a journal was replayed, so a digest no longer matched.
/// <https://github.com/xerj-org/xerj/pull/297>
#[tokio::test(start_paused = true)]
async fn report_a_float_in_the_state_is_the_same_input_in_a_replay() {
    const PAY: FlowId<f64> = FlowId::new("pay");
    async fn step(c: &mut Convo<f64>) -> Result {
        let charged = c.once("charge", async |_| Result::<_>::Ok(c.state)).about(&c.state).await?;
        c.ask("Receipt?").await?;
        Ok(c.say(format!("{charged} {}", c.state)).await?)
    }
    let bot = || Bot::builder().flow(Flow::from_fn(PAY, step).persistent());
    let mut rig = Rig::start(bot()).await;
    let price = 245.444_444_444_444_46;
    rig.bot().handle().enter(&ann(), PAY, price).await.unwrap();
    rig.after(0, &["Receipt?"]).await;
    rig.deploy(bot()).await;
    rig.say("yes", &[&format!("{price} {price}")]).await;
}

/// A workflow that was interrupted between the retries of a step could not be recovered.
/// <https://github.com/dbos-inc/dbos-transact-py/issues/260>
#[tokio::test(start_paused = true)]
async fn report_a_restart_between_the_retries_of_a_call_continues_with_the_same_key() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        let mut failures = 0;
        while c.once("charge", |call| bank.charge(call)).await.is_err() {
            failures += 1;
            c.sleep(10 * SECOND).await?;
        }
        c.ask("Paid?").await?;
        Ok(c.say(format!("{failures} failures")).await?)
    }
    let bank = Bank::down();
    let mut rig = Rig::start(bot_of!(step, bank)).await;
    rig.say("start", &[]).await;
    for _ in 0..2 {
        rig.deploy(bot_of!(step, bank)).await;
        rig.after(10, &[]).await;
    }
    bank.recover();
    rig.after(10, &["Paid?"]).await;
    rig.deploy(bot_of!(step, bank)).await;
    rig.say("yes", &["3 failures"]).await;
    assert_eq!(bank.counts(), (4, 1));
}

/// After a conversation had handled a failed action, its next wait blocked the chat.
/// <https://github.com/grammyjs/conversations/issues/155>
#[tokio::test(start_paused = true)]
async fn report_a_question_after_a_failed_call_does_not_block_the_chat() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        while c.once("charge", |call| bank.charge(call)).at_most_once().await.is_err() {
            c.ask("Retry?").await?;
        }
        Ok(c.say("In doubt.").await?)
    }
    let bank = Bank::down();
    let mut rig = Rig::start(bot_of!(step, bank)).await;
    rig.say("start", &["Retry?"]).await;
    rig.say("/help", &["Help.", "Retry?"]).await;
    rig.deploy(bot_of!(step, bank)).await;
    rig.say("yes", &["In doubt."]).await;
    assert_eq!(bank.counts(), (1, 1));
}

async fn pay_and_ask(c: &mut Convo<()>, bank: &Bank) -> Result {
    let receipt = c.once("charge", |call| bank.charge(call)).await?;
    let name = c.ask(format!("Receipt {receipt}. Name?")).await?;
    let street = c.ask("Street?").await?;
    Ok(c.say(format!("{receipt} {name} {street}")).await?)
}

/// A finished task ran again on resume, but only inside a subgraph.
/// <https://github.com/langchain-ai/langgraphjs/issues/2667>
#[tokio::test(start_paused = true)]
async fn report_a_call_is_not_repeated_in_a_flow_that_another_one_switched_to() {
    let bank = Bank::default();
    let bot = || {
        let (first, second) = (bank.clone(), bank.clone());
        let outer = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
            c.once("charge", |call| first.charge(call)).await?;
            c.switch(OTHER, ())
        });
        let inner =
            Flow::from_fn(OTHER, async move |c: &mut Convo<()>| pay_and_ask(c, &second).await);
        bot_with(outer).flow(inner.persistent())
    };
    let mut rig = Rig::start(bot()).await;
    for (text, reply) in [("start", "Receipt 2. Name?"), ("Ann", "Street?"), ("Elm", "2 Ann Elm")] {
        rig.say(text, &[reply]).await;
        rig.deploy(bot()).await;
    }
    assert_eq!(bank.counts(), (2, 2));
}

/// The second run of a workflow returned the stored results of the first.
/// <https://github.com/google/adk-js/pull/637>
#[tokio::test(start_paused = true)]
async fn report_a_new_conversation_reuses_no_result_and_no_answer() {
    let bank = Bank::default();
    let bot = || {
        let again = Route::command("again").anywhere();
        bot_of!(pay_and_ask, bank).on(again, async |ctx| Ok(ctx.enter(FLOW, ()).await?))
    };
    let mut rig = Rig::start(bot()).await;
    for (text, reply) in [
        ("start", "Receipt 1. Name?"),
        ("Ann", "Street?"),
        ("/again", "Receipt 2. Name?"),
        ("Bob", "Street?"),
        ("Elm", "2 Bob Elm"),
        ("start", "Receipt 3. Name?"),
    ] {
        rig.say(text, &[reply]).await;
        rig.deploy(bot()).await;
    }
    assert_eq!(bank.counts(), (3, 3));
}

/// One resume value answered two interrupts. <https://github.com/langchain-ai/langgraph/issues/2870>
#[tokio::test(start_paused = true)]
async fn report_each_of_several_equal_questions_has_its_own_answer() {
    async fn step(c: &mut Convo<()>) -> Result {
        let mut guests = Vec::new();
        for _ in 0..3 {
            guests.push(c.ask("Guest?").await?);
        }
        Ok(c.say(guests.join(" ")).await?)
    }
    let mut rig = Rig::start(bot_with(Flow::from_fn(FLOW, step))).await;
    for (text, reply) in [("start", "Guest?"), ("a", "Guest?"), ("b", "Guest?"), ("c", "a b c")] {
        rig.say(text, &[reply]).await;
        rig.deploy(bot_with(Flow::from_fn(FLOW, step))).await;
    }
}

/// In a validation loop, each resume repeated the effects of all earlier answers.
/// <https://github.com/langchain-ai/langgraph/issues/7780>
#[tokio::test(start_paused = true)]
async fn report_a_validation_loop_sends_and_counts_each_answer_once() {
    async fn step(c: &mut Convo<()>) -> Result {
        loop {
            let answer = c.ask("Age?").await?;
            c.user::<u32>()?.update(|tries| *tries += 1).await?;
            if answer.parse::<u8>().is_ok() {
                let tries = c.user::<u32>()?.get().await?;
                return Ok(c.say(format!("{tries} tries")).await?);
            }
            c.say(format!("Not {answer}.")).await?;
        }
    }
    let mut rig = Rig::start(bot_with(Flow::from_fn(FLOW, step))).await;
    for (text, replies) in [
        ("start", &["Age?"][..]),
        ("a", &["Not a.", "Age?"]),
        ("b", &["Not b.", "Age?"]),
        ("30", &["3 tries"]),
    ] {
        rig.say(text, replies).await;
        rig.deploy(bot_with(Flow::from_fn(FLOW, step))).await;
    }
}

/// An operation on a counter granted a slot, and denied it when it was replayed.
/// <https://github.com/Azure/azure-functions-durable-extension/issues/1533>
#[tokio::test(start_paused = true)]
async fn report_a_replayed_update_grants_the_last_seat_again() {
    async fn step(c: &mut Convo<()>) -> Result {
        let seat = c.shared::<bool>("seat")?;
        let was_taken = seat.update(|is_taken| std::mem::replace(is_taken, true)).await?;
        c.sleep(10 * SECOND).await?;
        Ok(c.say(if was_taken { "Sold out." } else { "Booked." }).await?)
    }
    let mut rig = Rig::start(bot_with(Flow::from_fn(FLOW, step))).await;
    for reply in ["Booked.", "Sold out."] {
        rig.say("start", &[]).await;
        rig.deploy(bot_with(Flow::from_fn(FLOW, step))).await;
        rig.after(10, &[reply]).await;
    }
}

/// A retry delay was ignored if the error came from inside a step.
/// <https://github.com/inngest/inngest/issues/4126>
#[tokio::test(start_paused = true)]
async fn report_a_retry_delay_applies_to_a_call_that_follows_a_timer() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        c.sleep(10 * SECOND).await?;
        let charged = c.once("charge", async |call| {
            bank.charge(call).await.map_err(|error| RetryAfter::new(40 * SECOND).because(error))
        });
        let receipt = charged.await?;
        Ok(c.say(format!("Receipt {receipt}.")).await?)
    }
    let bank = Bank::down();
    let mut rig = Rig::start(bot_of!(step, bank)).await;
    rig.say("start", &[]).await;
    rig.after(11, &[]).await;
    bank.recover();
    rig.after(38, &[]).await;
    rig.after(3, &["Receipt 2."]).await;
    assert_eq!(bank.counts(), (2, 1));
}

/// A payment inside a retried task had no idempotency key that lasted across the attempts.
/// <https://github.com/triggerdotdev/trigger.dev/issues/4627>
#[tokio::test(start_paused = true)]
async fn report_a_payment_that_exceeds_the_time_limit_is_retried_with_its_key() {
    async fn step(c: &mut Convo<()>, bank: &Bank) -> Result {
        c.sleep(10 * SECOND).await?;
        let charged = c.once("charge", async |call| {
            if bank.charge(call).await? == 1 {
                std::future::pending::<()>().await;
            }
            Result::<_>::Ok(())
        });
        charged.await?;
        Ok(c.say("Paid.").await?)
    }
    let bank = Bank::default();
    let shared = bank.clone();
    let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| step(c, &shared).await);
    let mut rig = Rig::start(bot_with(flow.step_timeout(6 * SECOND))).await;
    rig.say("start", &[]).await;
    rig.after(15, &[]).await;
    rig.after(3, &["Paid."]).await;
    assert_eq!(bank.counts(), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn dc7_a_call_that_waited_for_the_upgrade_is_not_repeated_by_a_single_function() {
    let bank = Bank::default();
    let mut rig = Rig::start_on(MemoryHub::before_upgrade, bot_of!(pay_and_ask, bank)).await;
    rig.say("start", &[]).await;
    rig.hub.upgrade();
    rig.after(1, &["Receipt 1. Name?"]).await;
    rig.say("Ann", &["Street?"]).await;
    rig.deploy(bot_of!(pay_and_ask, bank)).await;
    rig.say("Elm", &["1 Ann Elm"]).await;
    assert_eq!(bank.counts(), (1, 1));
}
