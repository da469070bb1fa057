//! Recorded calls in handlers and jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, BoxError, CallError, Coordination, Ctx, Job, Result, Route};
use botmesh::store::{StoreExt, Taken};
use botmesh::testing::{Limits, MemoryHub, SimCluster};
use botmesh::types::Prefix;

use super::{Bank, World, until, unused_calls};

fn shop(bot: BotBuilder, bank: Bank) -> BotBuilder {
    bot.on(Route::Any, async move |ctx| {
        let paid = match ctx.text() {
            "pay" => {
                let paid = ctx.once("charge", async |call| bank.charge(call.key()).await).await?;
                bank.may_fail().await?;
                Some(paid)
            }
            "interrupted" => Some(ctx.once("charge", |call| bank.charge_unreliably(call)).await?),
            "fax" => ctx.once("fax", |call| bank.charge_unreliably(call)).at_most_once().await?,
            _ => None,
        };
        Ok(ctx.reply(format!("{paid:?}")).await?)
    })
}

#[tokio::test(start_paused = true)]
async fn dc1_a_finished_call_is_not_repeated_after_a_failover() {
    let world = World::new();
    let (a, b) = (world.start(shop).await, world.start(shop).await);
    let mut events = b.bot.events();
    world.bank.stall_once();
    a.ann.says("pay").await;
    world.bank.stalled().await;
    a.coordinator.crash();
    b.ann.hears("Some(1)").await;
    assert!(!world.has_records().await);
    b.ann.says("pay").await.hears("Some(2)").await;
    assert_eq!(world.bank.counts(), (2, 2));
    assert!(unused_calls(&mut events).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn dc1_a_record_survives_retries_other_messages_a_new_key_and_dead_letter_retries() {
    let world = World::new();
    let a = world.start(shop).await;
    world.bank.set_broken(true);
    a.ann.says("pay").await;
    world.dead_letter().await;
    a.ann.says("hello").await.hears("None").await;
    let moved = a.provider.user("moved");
    a.bot.handle().rekey(a.ann.chat(), moved.chat(), Taken::Refuse).await.unwrap();
    let export = a.bot.handle().export(moved.chat()).await.unwrap();
    assert_eq!(export["calls"], serde_json::json!([{ "call": "charge", "result": 1 }]));
    world.retry_dead_letter().await;
    world.dead_letter().await;
    world.bank.set_broken(false);
    world.retry_dead_letter().await;
    moved.hears("Some(1)").await;
    assert_eq!(world.bank.counts(), (1, 1));
    assert!(!world.has_records().await);
}

#[tokio::test(start_paused = true)]
async fn dc1_a_result_whose_commit_has_an_unknown_outcome_is_written_again() {
    let world = World::new();
    let a = world.start(shop).await;
    *world.lossy.losses.lock() = vec![true, false];
    world.bank.stall_once();
    a.ann.says("pay").await.hears("Some(1)").await;
    *world.lossy.losses.lock() = vec![true, true, false];
    a.ann.says("fax").await.hears("Some(2)").await;
    assert_eq!(world.bank.counts(), (2, 2));
    assert!(world.lossy.losses.lock().is_empty() && !world.has_records().await);
}

#[test]
fn dc1_a_call_is_made_once_on_a_raft_cluster_whose_nodes_crash() {
    let (prefix, bank) = (Prefix::new("shop").unwrap(), Bank::default());
    let shared = bank.clone();
    let cluster = SimCluster::new(3).seed(7).replicas(move |replica| {
        let (prefix, bank) = (prefix.clone(), shared.clone());
        async move {
            let coordinator = replica.coordinator(&prefix, Duration::from_secs(2));
            let bot = shop(Bot::builder(), bank)
                .provider(replica.provider("x"))
                .store(replica.store(&prefix))
                .coordination(Coordination::new(coordinator));
            Ok(bot.build().await?.run_until(std::future::pending()).await?)
        }
    });
    cluster.run(|sim| async move {
        let ann = sim.user("x", "ann");
        for (text, reply) in [("pay", "Some(1)"), ("interrupted", "Some(3)"), ("fax", "None")] {
            bank.stall_once();
            ann.says(text).await;
            bank.stalled().await;
            for host in 0..3 {
                sim.crash(host).await;
            }
            for host in 0..3 {
                sim.restart(host).await;
            }
            ann.hears(reply).await;
            // Let the cluster record the reply as sent before the next crash.
            sim.sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(bank.counts(), (4, 3));
    });
}

#[tokio::test(start_paused = true)]
async fn dc2_an_interrupted_call_keeps_its_key() {
    let world = World::new();
    let (a, b) = (world.start(shop).await, world.start(shop).await);
    world.bank.stall_once();
    world.bank.set_broken(true);
    a.ann.says("interrupted").await;
    world.bank.stalled().await;
    a.coordinator.crash();
    world.dead_letter().await;
    let moved = b.provider.user("moved");
    b.bot.handle().rekey(b.ann.chat(), moved.chat(), Taken::Refuse).await.unwrap();
    world.bank.set_broken(false);
    world.retry_dead_letter().await;
    moved.hears("Some(6)").await;
    assert_eq!(world.bank.counts(), (6, 1));
}

#[tokio::test(start_paused = true)]
async fn dc2_the_same_message_has_another_key_in_another_cluster() {
    let bank = Bank::default();
    for _ in 0..2 {
        let world = World { bank: bank.clone(), ..World::new() };
        let a = world.start(shop).await;
        a.ann.says_as("m1", "pay").await;
        a.ann.hears_any().await;
    }
    assert_eq!(bank.counts(), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn dc2_a_repeated_name_is_a_new_call_unless_the_last_one_failed_or_was_dropped() {
    let world = World::new();
    let make = |bot: BotBuilder, bank: Bank| {
        bot.on(Route::Any, async move |ctx| {
            let mut paid = Vec::new();
            for _ in 0..2 {
                paid.push(ctx.once("each", async |call| bank.charge(call.key()).await).await?);
            }
            let charge = || ctx.once("each", |call| bank.charge_unreliably(call)).into_future();
            let (one, other) = tokio::try_join!(charge(), charge())?;
            if ctx.attempt() == 1 {
                bank.stall_once();
                assert!(tokio::time::timeout(Duration::from_millis(5), charge()).await.is_err());
                bank.set_broken(true);
                assert_eq!(charge().await.unwrap_err().to_string(), "out of order");
                bank.set_broken(false);
                charge().await?;
                return Err("the first attempt fails".into());
            }
            paid.extend([one.min(other), one.max(other), charge().await?]);
            Ok(ctx.reply(format!("{paid:?}")).await?)
        })
    };
    world.start(make).await.ann.says("go").await.hears("[1, 2, 3, 4, 7]").await;
    assert_eq!(world.bank.counts(), (7, 5));
}

#[tokio::test(start_paused = true)]
async fn dc3_an_at_most_once_call_reports_its_doubt() {
    let world = World::new();
    let (a, b) = (world.start(shop).await, world.start(shop).await);
    world.bank.stall_once();
    a.ann.says("fax").await;
    world.bank.stalled().await;
    a.coordinator.crash();
    b.ann.hears("None").await;
    world.bank.set_broken(true);
    b.ann.says("fax").await.hears("None").await;
    assert_eq!(world.bank.counts(), (2, 2));
    assert!(!world.has_records().await);
}

fn kind<T>(result: Result<T>) -> String {
    let error = result.err().expect("the call fails");
    let text = format!("{:?}", error.downcast_ref::<CallError>().unwrap());
    assert!(error.to_string().contains("call"), "{error}");
    text.split(' ').next().unwrap().to_owned()
}

async fn value<T>(value: T) -> Result<T, BoxError> {
    Ok(value)
}

#[tokio::test(start_paused = true)]
async fn dc4_changed_and_unused_calls_are_reported() {
    async fn changes(ctx: &mut Ctx) -> Result {
        if ctx.attempt() == 1 {
            for name in ["input", "type", "renamed", "same"] {
                ctx.once(name, |_| value(1_u32)).about(&20).await?;
            }
            return Err("the first attempt fails".into());
        }
        let input = kind(ctx.once("input", |_| value(2_u32)).about(&30).await);
        let other = kind(ctx.once("type", |_| value(2_i64)).about(&20).await);
        let same = ctx.once("same", |_| value(2_u32)).about(&20).await?;
        Ok(ctx.reply(format!("{input} {other} {same}")).await?)
    }
    let world = World::new();
    let a = world.start(|bot, _| bot.on(Route::Any, changes)).await;
    let mut events = a.bot.events();
    a.ann.says("go").await.hears("InputChanged ResultChanged 1").await;
    assert_eq!(unused_calls(&mut events).await, ["renamed"]);
}

#[tokio::test(start_paused = true)]
async fn dc4_bad_input_gets_a_typed_error() {
    async fn bad(ctx: &mut Ctx) -> Result {
        let no_json = BTreeMap::from([((1, 2), 3)]);
        let mut kinds = vec![
            kind(ctx.once("", |_| value(1)).await),
            kind(ctx.once("input", |_| value(1)).about(&no_json).await),
            kind(ctx.once("map", |_| value(no_json.clone())).await),
            kind(ctx.once("nan", |_| value(f64::NAN)).await),
            kind(ctx.once("large", |_| value("x".repeat(65_535))).await),
        ];
        // The three calls with an unstorable result have records too.
        let (count, bytes) = if ctx.text() == "many" { (253, 1) } else { (8, 65_534) };
        for _ in 0..count {
            ctx.once("fill", |_| value("x".repeat(bytes))).await?;
        }
        kinds.push(kind(ctx.once("last", |_| value(1)).await));
        Ok(ctx.reply(kinds.join(" ")).await?)
    }
    let world = World::new();
    let a = world.start(|bot, _| bot.on(Route::Any, bad)).await;
    let first = "InvalidName InvalidInput InvalidResult InvalidResult TooLarge";
    a.ann.says("many").await.hears(&format!("{first} TooMany")).await;
    a.ann.says("large").await.hears(&format!("{first} Full")).await;
}

#[tokio::test(start_paused = true)]
async fn dc5_records_are_deleted_with_their_dead_letter() {
    let limits = Limits { dead_letters_max: 1, ..Limits::default() };
    let world = World::on(|clock| MemoryHub::with(limits, std::sync::Arc::new(clock)));
    let a = world.start(shop).await;
    world.bank.set_broken(true);
    a.ann.says("pay").await;
    world.retry_dead_letter().await;
    let ticket = world.dead_letter().await;
    assert!(world.has_records().await);
    world.store.discard_dead_letter(ticket).await.unwrap();
    assert!(!world.has_records().await);

    a.ann.says("pay").await;
    let oldest = world.dead_letter().await;
    a.provider.user("bob").says("interrupted").await;
    until("the oldest is displaced", async || world.dead_letter().await != oldest).await;
    assert!(!world.has_records().await);

    a.ann.says("pay").await.says("hello").await.hears("None").await;
    assert!(world.has_records().await);
    a.bot.handle().forget(a.ann.chat()).await.unwrap();
    until("the chat is forgotten", async || !world.has_records().await).await;
}

#[tokio::test(start_paused = true)]
async fn dc6_a_call_costs_one_commit_and_an_at_most_once_call_two() {
    let world = World::new();
    let make = |bot: BotBuilder, _| {
        let hub = world.hub.clone();
        bot.on(Route::Any, async move |ctx| {
            let start = hub.applied();
            ctx.once("plain", |_| value(1)).await?;
            let between = hub.applied();
            ctx.once("strict", |_| value(1)).at_most_once().await?;
            Ok(ctx.reply(format!("{} {}", between - start, hub.applied() - between)).await?)
        })
    };
    let a = world.start(make).await;
    // The first call of a namespace also stores the salt of its keys.
    a.ann.says("first").await.hears("2 2").await;
    // Let the replica record its reply as sent.
    tokio::time::sleep(Duration::from_millis(10)).await;
    a.ann.says("second").await.hears("1 2").await;
}

#[tokio::test(start_paused = true)]
async fn dc7_a_call_waits_for_a_rolling_upgrade_without_losing_attempts() {
    let world = World::on(MemoryHub::before_upgrade);
    let a = world.start(shop).await;
    a.ann.says("pay").await;
    a.provider.user("bob").says("hello").await.hears("None").await;
    // These are ten minutes for the bot, which is twice as long as five step timeouts.
    tokio::time::sleep(Duration::from_secs(12)).await;
    assert_eq!(world.bank.counts(), (0, 0));
    world.hub.upgrade();
    a.ann.hears("Some(1)").await;
    let failures = a.bot.figures().into_iter().filter(|metric| metric.value > 0);
    assert_eq!(failures.collect::<Vec<_>>(), []);
}

#[tokio::test(start_paused = true)]
async fn dc1_a_job_repeats_no_call_within_an_occurrence() {
    let world = World::new();
    let make = |bot: BotBuilder, bank: Bank| {
        let ann = world.people.user("ann").chat().clone();
        bot.job(Job::every("2m").id("billing"), async move |tick| {
            let paid = tick.once("charge", async |call| bank.charge(call.key()).await).await?;
            if tick.attempt() == 1 {
                tick.once("first try", |_| value(())).await?;
                return Err("the first attempt fails".into());
            }
            Ok(tick.post(&ann, paid.to_string()).await?)
        })
    };
    let a = world.start(make).await;
    let mut events = a.bot.events();
    a.ann.hears("1").await.hears("2").await;
    until("the records are deleted", async || !world.has_records().await).await;
    assert_eq!(world.bank.counts(), (2, 2));
    assert_eq!(unused_calls(&mut events).await, ["first try", "first try"]);
}
