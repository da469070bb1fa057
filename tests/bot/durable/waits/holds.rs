//! A conversation whose code or data changes is asked again or held, and loses no input.

use std::sync::Arc;

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Event, Flow, Result};
use botmesh::testing::{CoordinatorOptions, MemoryCoordinator, MemoryHub};
use parking_lot::Mutex;

use super::{FLOW, HELD, Rig, SECOND, ann, bot_with, idle};

/// The key and amount of each request, and the place at which the code fails.
#[derive(Clone, Default)]
struct Bank(Arc<Mutex<Vec<(String, u32)>>>, Arc<Mutex<&'static str>>);

impl Bank {
    fn fail_at(&self, place: &'static str) {
        *self.1.lock() = place;
    }

    fn pass(&self, place: &str) -> Result {
        if *self.1.lock() == place { Err("out of order".into()) } else { Ok(()) }
    }

    async fn charge(&self, c: &Convo<()>, name: &str, amount: u32) -> Result<u32> {
        let call = c.once(name, async |call| {
            self.0.lock().push((call.key().to_owned(), amount));
            self.pass("charge").map(|()| amount)
        });
        call.about(&amount).await
    }

    /// Returns the amount of each distinct request.
    fn charged(&self) -> Vec<u32> {
        let mut requests = self.0.lock().clone();
        requests.dedup();
        requests.into_iter().map(|(_, amount)| amount).collect()
    }
}

#[derive(Clone, Copy)]
struct Code {
    question: &'static str,
    formerly: &'static str,
    call: &'static str,
    price: u32,
}

const OLD: Code = Code { question: "How many?", formerly: "", call: "charge", price: 10 };
const REWORDED: Code = Code { question: "How many cups?", ..OLD };

fn shop(code: Code, bank: &Bank) -> BotBuilder {
    let bank = bank.clone();
    let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
        let count: u32 = c.ask(code.question).formerly(code.formerly).number().await?;
        bank.pass("before")?;
        let paid = bank.charge(c, code.call, count * code.price).await?;
        let street = c.ask("Street?").await?;
        let tip = c.ask("Tip?").await?;
        Ok(c.say(format!("{paid} to {street}, tip {tip}")).await?)
    });
    bot_with(flow.timeout(60 * SECOND).timeout_message("Expired.")).retry_if(|_, _| false)
}

async fn ordering() -> (Rig, Bank) {
    let bank = Bank::default();
    let mut rig = Rig::start(shop(OLD, &bank)).await;
    rig.say("start", &["How many?"]).await;
    (rig, bank)
}

#[tokio::test(start_paused = true)]
async fn ch2_a_change_before_a_call_holds_the_conversation_until_the_rollback() {
    for (code, difference) in [
        (Some(REWORDED), "question 1 differs"),
        (Some(Code { price: 90, ..OLD }), "different input"),
        (Some(Code { call: "pay", ..OLD }), "new call \"pay\""),
        (None, "no flow with that name"),
    ] {
        let (mut rig, bank) = ordering().await;
        rig.say("2", &["Street?"]).await;
        rig.deploy(code.map_or_else(Bot::builder, |code| shop(code, &bank))).await;
        rig.say("Main St", &[HELD]).await;
        rig.say("500", &[HELD]).await;
        rig.after(70, &[]).await;
        let names_it = |event: &Event| matches!(event, Event::ConversationHeld { why, .. } if why.contains(difference));
        assert_eq!(rig.count(names_it), 1, "{:#?}", rig.events.lock());
        assert!(rig.has_row("botmesh.held/").await && rig.leftovers().await.contains("\"500\""));
        rig.deploy(shop(OLD, &bank)).await;
        rig.after(10, &["Tip?"]).await;
        assert!(!rig.has_row("botmesh.held/").await);
        rig.say("1", &["20 to Main St, tip 1"]).await;
        assert_eq!(bank.charged(), [20]);
    }
}

#[tokio::test(start_paused = true)]
async fn ch4_a_canceled_hold_leaves_its_calls_signals_and_answer_visible() {
    let (mut rig, bank) = ordering().await;
    rig.say("2", &["Street?"]).await;
    rig.deploy(Bot::builder().held_message("Paused.")).await;
    rig.say("Main St", &["Paused."]).await;
    rig.bot().handle().signal(&ann(), "paid", "receipt-7").await.unwrap();
    rig.say("/cancel", &["Canceled."]).await;
    let (left, key) = (rig.leftovers().await, bank.0.lock()[0].0.clone());
    assert!([&key, "receipt-7", "Main St"].iter().all(|part| left.contains(part)), "{left}");
    assert!(rig.checkpoint().await.is_none() && !rig.has_row("botmesh.held/").await);
}

#[tokio::test(start_paused = true)]
async fn ch1_a_former_text_keeps_open_and_stored_answers() {
    for is_answered in [false, true] {
        let (mut rig, bank) = ordering().await;
        if is_answered {
            rig.say("2", &["Street?"]).await;
        }
        rig.deploy(shop(Code { formerly: OLD.question, ..REWORDED }, &bank)).await;
        rig.say("2", &[if is_answered { "Tip?" } else { "Street?" }]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ch1_a_queued_answer_and_a_former_price_do_not_count_for_a_new_price() {
    let bot = |price: u32| {
        bot_with(Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
            c.ask(format!("Pay {price}?")).formerly("Pay 10?").confirm().await?;
            Ok(c.say(format!("Charged {price}.")).await?)
        }))
    };
    let mut rig = Rig::start(bot(10)).await;
    rig.say("start", &["Pay 10?"]).await;
    rig.deploy(bot(90)).await;
    let twice = ["a", "b"].map(|id| botmesh::types::Message::text(id, ann(), "yes"));
    rig.bot().link().deliver(twice.into()).await.unwrap();
    rig.after(0, &["Pay 90?"]).await;
    rig.say("yes", &["Charged 90."]).await;
}

#[tokio::test(start_paused = true)]
async fn ch1_a_retried_dead_letter_does_not_answer_a_later_question() {
    let (mut rig, bank) = ordering().await;
    bank.fail_at("before");
    rig.say("200", &[]).await;
    bank.fail_at("");
    rig.say("200", &["Street?"]).await;
    rig.retry_dead_letter().await;
    rig.after(1, &[]).await;
    assert_eq!(rig.bot().store().dead_letters().await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn ch5_an_answer_in_time_beats_the_timeout_until_it_is_dropped() {
    for (place, retries) in [("before", true), ("charge", true), ("before", false)] {
        let (mut rig, bank) = ordering().await;
        bank.fail_at(place);
        rig.say("2", &[]).await;
        rig.after(70, &[]).await;
        bank.fail_at("");
        let ticket = rig.bot().store().dead_letters().await.unwrap()[0].ticket;
        rig.bot().store().settle_dead_letter(ticket, retries).await.unwrap();
        rig.after(11, &[if retries { "Street?" } else { "Expired." }]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ch8_an_unfinished_call_keeps_its_answer_its_input_and_its_key() {
    let (mut rig, bank) = ordering().await;
    bank.fail_at("charge");
    rig.say("2", &[]).await;
    rig.say("50", &[HELD]).await;
    bank.fail_at("");
    rig.deploy(shop(Code { price: 90, ..OLD }, &bank)).await;
    rig.after(35, &[]).await;
    rig.deploy(shop(OLD, &bank)).await;
    rig.after(10, &["Street?"]).await;
    assert_eq!(bank.charged(), [20]);
}

#[tokio::test(start_paused = true)]
async fn ch17_a_conversation_stays_with_the_version_that_matches_it() {
    let (mut rig, bank) = ordering().await;
    let (prefix, other) = (MemoryHub::default_prefix(), rig.provider.replica());
    let coordinator =
        MemoryCoordinator::with(&rig.hub, prefix.clone(), CoordinatorOptions::default());
    let new = shop(REWORDED, &bank).provider(other.clone()).store(rig.hub.store(prefix));
    let new = new.coordination(Coordination::new(coordinator)).build().await.unwrap();
    new.start().await.unwrap();
    idle().await;
    for (text, reply) in [("2", "Street?"), ("Main St", "Tip?"), ("1", "20 to Main St, tip 1")] {
        other.user("ann").says(text).await;
        rig.after(1, &[reply]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ch8_a_retry_of_a_route_does_not_charge_another_price() {
    let bank = Bank::default();
    let shared = bank.clone();
    let bot = Bot::builder().on("pay", async move |ctx| {
        let price = ctx.attempt() * 10;
        let call = ctx.once("charge", async |call| {
            shared.0.lock().push((call.key().to_owned(), price));
            Err::<(), _>("timed out")
        });
        call.about(&price).await
    });
    let mut rig = Rig::start(bot).await;
    rig.say("pay", &[]).await;
    rig.pass(5).await;
    assert!(rig.errors()[1].contains("different input"), "{:?}", rig.errors());
    assert_eq!(bank.charged(), [10]);
}

#[tokio::test(start_paused = true)]
async fn ch11_a_failed_charge_is_not_retried_after_its_order_was_released() {
    let bank = Bank::default();
    let shared = bank.clone();
    let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
        let charged = shared.charge(c, "charge", 10).await;
        c.once("release", async |_| shared.pass("release")).await?;
        charged.map(drop)
    });
    bank.fail_at("charge");
    let mut rig = Rig::start(bot_with(flow).failure_message("Sorry.")).await;
    rig.say("start", &["Sorry."]).await;
    rig.say("hello", &["Routed."]).await;
    assert_eq!(bank.0.lock().len(), 1);
    assert_eq!(rig.leftovers().await.matches(r#""status":"unknown""#).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn ch10_a_hold_keeps_the_order_of_an_answer_and_a_signal() {
    let bot = || {
        bot_with(Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
            let first = c.ask("Keep waiting?").or_signal("paid").await?;
            let paid: u32 = c.wait_for("paid").await?;
            Ok(c.say(format!("{first:?} {paid}")).await?)
        }))
    };
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Keep waiting?"]).await;
    rig.deploy(Bot::builder()).await;
    rig.say("no", &[HELD]).await;
    rig.bot().handle().signal(&ann(), "paid", 7).await.unwrap();
    rig.pass(1).await;
    rig.deploy(bot()).await;
    rig.after(3, &[r#"Answer("no") 7"#]).await;
}

#[tokio::test(start_paused = true)]
async fn ch2_a_call_that_is_renamed_and_moved_past_the_question_is_not_made_again() {
    let (mut rig, bank) = ordering().await;
    rig.say("2", &["Street?"]).await;
    let shared = bank.clone();
    let moved = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
        let count: u32 = c.ask(OLD.question).number().await?;
        c.ask("Street?").await?;
        shared.charge(c, "bill", count * 11).await.map(drop)
    });
    rig.deploy(bot_with(moved)).await;
    rig.say("Main St", &[]).await;
    rig.after(3, &[HELD]).await;
    rig.deploy(shop(OLD, &bank)).await;
    rig.after(10, &["Tip?"]).await;
    assert_eq!(bank.charged(), [20]);
}

#[tokio::test(start_paused = true)]
async fn ch8_a_retry_in_a_loop_or_after_a_sleep_does_not_charge_another_price() {
    for seconds in [0, 1, 20] {
        let bank = Bank::default();
        let shared = bank.clone();
        let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
            for price in [10, 11] {
                if shared.charge(c, "charge", price).await.is_err() && seconds > 0 {
                    c.sleep(seconds * SECOND).await?;
                }
            }
            Ok(())
        });
        bank.fail_at("charge");
        let mut rig = Rig::start(bot_with(flow)).await;
        rig.user().says("start").await;
        rig.after(30, &[HELD]).await;
        assert_eq!(bank.charged(), [10]);
    }
}

#[tokio::test(start_paused = true)]
async fn ch1_a_retried_answer_does_not_reach_the_routes() {
    let (mut rig, bank) = ordering().await;
    bank.fail_at("before");
    rig.say("200", &[]).await;
    rig.say("cancel", &["Canceled."]).await;
    for _ in 0..2 {
        rig.retry_dead_letter().await;
        rig.after(1, &[]).await;
    }
    assert!(rig.errors().last().unwrap().contains("no longer open"));
}
