//! Updates of user state and shared state.

use botmesh::bot::{BotBuilder, Convo, Flow, FlowId, Next, Result, Route};
use botmesh::testing::MemoryHub;

use super::{Bank, World};

fn increment(count: &mut u32) -> u32 {
    *count += 1;
    *count
}

fn counter(bot: BotBuilder, bank: Bank) -> BotBuilder {
    bot.on(Route::Any, async move |ctx| {
        let mut numbers = vec![ctx.user::<u32>().update(increment).await?];
        for _ in 0..2 {
            numbers.push(ctx.shared::<u32>("orders").update(increment).await?);
        }
        bank.may_fail().await?;
        Ok(ctx.reply(format!("{numbers:?}")).await?)
    })
}

#[tokio::test(start_paused = true)]
async fn dc8_an_update_counts_once_and_returns_the_same_value_after_other_writes() {
    let world = World::new();
    let (a, b) = (world.start(counter).await, world.start(counter).await);
    world.bank.stall_once();
    a.ann.says("order").await;
    world.bank.stalled().await;
    b.provider.user("bob").says("order").await.hears("[1, 3, 4]").await;
    let export = b.bot.handle().export(b.ann.chat()).await.unwrap();
    assert_eq!(export["calls"][1], serde_json::json!({ "update": "shared/orders" }));
    a.coordinator.crash();
    b.ann.hears("[1, 1, 2]").await;
    // The attempts fail because a commit is applied, or is not, without a response.
    *world.lossy.losses.lock() = vec![true, false, true];
    b.ann.says("order").await.hears("[2, 5, 6]").await;
    assert!(!world.has_records().await);
}

#[tokio::test(start_paused = true)]
async fn dc8_an_update_is_recognized_if_an_earlier_one_is_skipped_or_the_code_has_moved() {
    let world = World::new();
    let make = |bot: BotBuilder, _| {
        bot.on(Route::Any, async |ctx| {
            let log = ctx.shared::<String>("log");
            if log.get().await?.is_empty() {
                log.update(|log| log.push('a')).await?;
                log.update(|log| log.push('b')).await?;
                return Err("the first attempt fails".into());
            }
            log.update(|log| log.push('c')).await?;
            log.update(|log| log.push('b')).await?;
            Ok(ctx.reply(log.get().await?).await?)
        })
    };
    world.start(make).await.ann.says("go").await.hears("abc").await;
}

botmesh::steps! { enum At { Name, Save } }

const SIGN_UP: FlowId<String> = FlowId::new("sign-up");

async fn sign_up(at: At, c: &mut Convo<String>) -> Result<Next<At>> {
    if at == At::Name {
        c.shared::<String>("log")?.update(|log| log.push('>')).await?;
        let name = c.ask("Name?").await?;
        c.shared::<String>("log")?.update(|log| log.push_str(&name)).await?;
        c.state = name;
        return c.next();
    }
    let name = c.state.to_uppercase();
    c.shared::<String>("log")?.update(|log| log.push_str(&name)).await?;
    if name == "X" {
        return Err("invalid name".into());
    }
    let log = c.shared::<String>("log")?.get().await?;
    c.say(log).await?;
    c.end()
}

#[tokio::test(start_paused = true)]
async fn dc8_a_replay_skips_an_update_but_a_different_answer_does_not() {
    let world = World::new();
    let make = |bot: BotBuilder, _| {
        bot.flow(Flow::new(SIGN_UP, sign_up).persistent())
            .on(Route::Any, async |ctx| Ok(ctx.enter(SIGN_UP, String::new()).await?))
    };
    let (a, b) = (world.start(make).await, world.start(make).await);
    a.ann.says("go").await.hears("Name?").await;
    b.ann.says("x").await;
    world.dead_letter().await;
    a.ann.says("y").await.hears(">xXyY").await;
}

#[tokio::test(start_paused = true)]
async fn dc7_an_update_needs_no_upgrade() {
    let world = World::on(MemoryHub::before_upgrade);
    let a = world.start(counter).await;
    world.bank.stall_once();
    a.ann.says("order").await;
    world.bank.stalled().await;
    assert!(!world.has_records().await);
    a.ann.hears("[2, 3, 4]").await;
}
