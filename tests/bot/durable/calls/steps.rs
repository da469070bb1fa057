//! Recorded calls in the steps of a flow.

use std::time::Duration;

use botmesh::bot::{
    Bot, BotBuilder, Convo, Durability, Flow, FlowId, Flows, Handover, Next, Result, Route,
};
use botmesh::store::StoreExt;
use botmesh::testing::{MemoryHub, ScriptedProvider};

use super::{Bank, World, until, unused_calls};

botmesh::steps! { enum At { Reserve, Pay } }

const ORDER: FlowId<()> = FlowId::new("order");

async fn order(at: At, c: &mut Convo<()>, bank: &Bank) -> Result<Next<At>> {
    match at {
        At::Reserve => {
            let seat = c.once("reserve", async |call| bank.charge(call.key()).await).await?;
            bank.may_fail().await?;
            let count: u32 = c.ask(format!("Seat {seat}?")).parse("A number.").await?;
            c.say(format!("{count} at seat {seat}")).await?;
            if count == 0 { c.switch(ORDER, ()) } else { c.next() }
        }
        At::Pay => {
            let paid = c.once("charge", |call| bank.charge_unreliably(call)).await?;
            c.ask(format!("Paid {paid}")).await?;
            c.goto(At::Pay)
        }
    }
}

fn flow(bank: Bank) -> Flow<()> {
    let flow = Flow::new(ORDER, async move |at: At, c: &mut Convo<()>| order(at, c, &bank).await);
    flow.cancel_on("cancel", "Canceled.")
}

fn with(bot: BotBuilder, flow: Flow<()>) -> BotBuilder {
    bot.flow(flow).on(Route::Any, async |ctx| Ok(ctx.enter(ORDER, ()).await?))
}

fn shop(bot: BotBuilder, bank: Bank) -> BotBuilder {
    with(bot, flow(bank).persistent())
}

#[tokio::test(start_paused = true)]
async fn dc1_a_replayed_step_repeats_no_call_and_a_new_visit_has_new_keys() {
    for durability in [Durability::On, Durability::Off] {
        let world = World { durability, ..World::new() };
        let (a, b) = (world.start(shop).await, world.start(shop).await);
        let mut events = [a.bot.events(), b.bot.events()];
        a.ann.says("order").await.hears("Seat 1?").await;
        b.ann.says("many").await.hears("A number.").await;
        a.ann.says("0").await.hears("0 at seat 1").await.hears("Seat 2?").await;
        b.ann.says("3").await.hears("3 at seat 2").await.hears("Paid 3").await;
        b.ann.says("again").await.hears("Paid 4").await;
        a.ann.says("again").await.hears("Paid 5").await;
        assert!(world.has_records().await);
        b.ann.says("cancel").await.hears("Canceled.").await;
        assert_eq!(world.bank.counts(), (5, 5));
        assert!(!world.has_records().await);
        for events in &mut events {
            assert!(unused_calls(events).await.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn dc2_a_step_that_is_entered_from_memory_or_from_a_checkpoint_has_the_same_keys() {
    let world = World::new();
    let a = world.start(shop).await;
    a.ann.says("order").await.hears("Seat 1?").await;
    // The first attempt makes the call in memory, and the next message resumes the checkpoint.
    world.bank.set_broken(true);
    a.ann.says("2").await;
    world.dead_letter().await;
    world.bank.set_broken(false);
    a.ann.says("2").await.hears("2 at seat 1").await.hears("Paid 7").await;
    assert_eq!(world.bank.counts(), (7, 2));
}

#[tokio::test(start_paused = true)]
async fn dc1_a_call_before_the_first_checkpoint_survives_a_dead_letter() {
    let world = World::new();
    let (a, b) = (world.start(shop).await, world.start(shop).await);
    world.bank.set_broken(true);
    a.ann.says("order").await;
    world.dead_letter().await;
    world.bank.set_broken(false);
    world.retry_dead_letter().await;
    a.ann.hears("Seat 1?").await;
    a.ann.says("many").await.hears("A number.").await;
    b.ann.says("many").await.hears("A number.").await;
    a.ann.says("2").await.hears("2 at seat 1").await.hears("Paid 2").await;
    assert_eq!(world.bank.counts(), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn dc1_a_visit_keeps_the_records_of_a_dead_letter_that_is_dropped() {
    let world = World::new();
    let make = |bot, bank: Bank| {
        let flow = Flow::new(ORDER, async move |_: At, c: &mut Convo<()>| {
            c.ask("Send it?").await?;
            let sent = c.once("fax", async |call| bank.charge(call.key()).await);
            let sent = sent.at_most_once().await?;
            bank.may_fail().await?;
            c.say(format!("{sent:?}")).await?;
            c.end()
        });
        with(bot, flow.persistent())
    };
    let a = world.start(make).await;
    world.bank.set_broken(true);
    a.ann.says("go").await.hears("Send it?").await.says("yes").await;
    world.store.discard_dead_letter(world.dead_letter().await).await.unwrap();
    world.bank.set_broken(false);
    a.ann.says("yes").await.hears("Some(1)").await;
    assert!(!world.has_records().await);
}

#[tokio::test(start_paused = true)]
async fn dc1_a_failure_that_the_step_handled_is_replayed() {
    let world = World::new();
    let make = |bot, bank: Bank| {
        let flow = Flow::new(ORDER, async move |_: At, c: &mut Convo<()>| {
            let mut paid = c.once("charge", |call| bank.charge_unreliably(call)).await;
            if paid.is_err() {
                c.ask("Retry?").await?;
                paid = c.once("charge", |call| bank.charge_unreliably(call)).await;
                c.say("Retried.").await?;
            }
            c.say(paid?.to_string()).await?;
            c.end()
        });
        with(bot, flow.persistent())
    };
    let (a, b) = (world.start(make).await, world.start(make).await);
    world.bank.set_broken(true);
    a.ann.says("go").await.hears("Retry?").await;
    world.bank.set_broken(false);
    b.ann.says("yes").await.hears("Retried.").await.hears("2").await;
    assert_eq!(world.bank.counts(), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn dc1_a_step_that_a_timer_resumed_repeats_no_call() {
    let world = World::new();
    let make = |bot, bank: Bank| {
        let flow = Flow::new(ORDER, async move |_: At, c: &mut Convo<()>| {
            let held = c.once("charge", async |call| bank.charge(call.key()).await).await?;
            c.ask("Object?").timeout(Duration::from_secs(30)).await?;
            let paid = c.once("charge", async |call| bank.charge(call.key()).await).await?;
            bank.may_fail().await?;
            c.say(format!("{held} {paid}")).await?;
            c.end()
        });
        with(bot, flow.persistent())
    };
    let a = world.start(make).await;
    world.bank.stall_once();
    a.ann.says("go").await.hears("Object?").await;
    world.bank.stalled().await;
    let b = world.start(make).await;
    a.coordinator.crash();
    b.ann.hears("1 2").await;
    assert_eq!(world.bank.counts(), (2, 2));
    assert!(!world.has_records().await);
}

#[tokio::test(start_paused = true)]
async fn dc1_a_step_that_a_signal_resumed_repeats_no_call_and_no_update() {
    let world = World::new();
    let make = |bot, bank: Bank| {
        let flow = Flow::new(ORDER, async move |_: At, c: &mut Convo<()>| {
            c.say("Waiting.").await?;
            let amount: u32 = c.wait_for("approved").await?;
            let paid = c.once("charge", async |call| bank.charge(call.key()).await);
            let paid = paid.about(&amount).await?;
            c.shared::<u32>("total")?.update(|total| *total += amount).await?;
            bank.may_fail().await?;
            c.ask(format!("Paid {paid}")).await?;
            let total = c.shared::<u32>("total")?.get().await?;
            c.say(format!("Total {total}")).await?;
            c.end()
        });
        with(bot, flow.persistent())
    };
    let a = world.start(make).await;
    a.ann.says("go").await.hears("Waiting.").await;
    world.bank.stall_once();
    a.bot.handle().signal(a.ann.chat(), "approved", 20).await.unwrap();
    world.bank.stalled().await;
    let b = world.start(make).await;
    a.coordinator.crash();
    b.ann.hears("Paid 1").await;
    world.start(make).await.ann.says("thanks").await.hears("Total 20").await;
    assert_eq!(world.bank.counts(), (1, 1));
    assert!(!world.has_records().await);
}

#[tokio::test(start_paused = true)]
async fn dc2_going_back_to_a_step_makes_its_calls_again() {
    let world = World::new();
    let make = |bot, bank| with(bot, flow(bank).persistent().back_on("back"));
    let (a, b) = (world.start(make).await, world.start(make).await);
    a.ann.says("order").await.hears("Seat 1?").await;
    a.ann.says("2").await.hears("2 at seat 1").await.hears("Paid 2").await;
    a.ann.says("back").await.hears("Seat 3?").await;
    b.ann.says("2").await.hears("2 at seat 3").await.hears("Paid 4").await;
    a.ann.says("back").await.hears("Seat 5?").await;
    assert_eq!(world.bank.counts(), (5, 5));
}

#[tokio::test(start_paused = true)]
async fn dc4_a_call_that_a_deployment_removed_is_reported_when_its_step_ends() {
    let world = World::new();
    let without = |bot, _| {
        let flow = Flow::new(ORDER, async |_: At, c: &mut Convo<()>| {
            let _: u32 = c.ask("Seat 1?").parse("A number.").await?;
            c.say("Done.").await?;
            c.end()
        });
        with(bot, flow.persistent())
    };
    let (old, new) = (world.start(shop).await, world.start(without).await);
    let mut events = new.bot.events();
    old.ann.says("order").await.hears("Seat 1?").await;
    new.ann.says("many").await.hears("A number.").await;
    assert!(unused_calls(&mut events).await.is_empty());
    new.ann.says("2").await.hears("Done.").await;
    assert_eq!(unused_calls(&mut events).await, ["reserve"]);
}

#[tokio::test(start_paused = true)]
async fn dc5_records_expire_with_a_forwarded_checkpoint_and_return_with_it() {
    let ttl = Some(Duration::from_secs(60));
    let handover = Handover { flows: Flows::Forward, ttl, ..Handover::default() };
    let world = World { handover, ..World::new() };
    let make = |bot, bank| with(bot, flow(bank));
    let (a, b) = (world.start(make).await, world.start(make).await);
    a.ann.says("order").await.hears("Seat 1?").await;
    until("the records expire", async || !world.has_records().await).await;
    a.ann.says("many").await.hears("A number.").await;
    b.ann.says("2").await.hears("2 at seat 1").await.hears("Paid 2").await;
}

#[tokio::test(start_paused = true)]
async fn dc7_a_store_without_records_rejects_only_the_calls_that_could_repeat() {
    let (people, bank) = (ScriptedProvider::new("x"), Bank::default());
    let hub = MemoryHub::before_upgrade(botmesh::clock::ManualClock::new());
    let flow = Flow::new(ORDER, async |_: At, c: &mut Convo<()>| {
        let error = c.once("charge", async |_| Ok::<_, String>(1)).await.unwrap_err();
        c.say(format!("{error:?}")).await?;
        c.end()
    });
    let shared = bank.clone();
    let bot = with(Bot::builder(), flow.persistent()).on("pay", async move |ctx| {
        let paid = ctx.once("charge", async |call| shared.charge(call.key()).await).await?;
        Ok(ctx.reply(paid.to_string()).await?)
    });
    let bot = bot.provider(people.clone()).store(hub.store(MemoryHub::default_prefix()));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let ann = people.user("ann");
    ann.says("pay").await.hears("1").await.says("pay").await.hears("2").await;
    assert_eq!(bank.counts(), (2, 2));
    ann.says("order").await.hears(r#"Unsupported { name: "charge" }"#).await;
}
