//! Chat state, which is written by the commit of a turn.

use std::time::Duration;

use botmesh::bot::{Bot, Convo, Ctx, Flow, FlowId, Next, NoRetry, Result, Route};
use botmesh::store::Taken;
use botmesh::testing::{CrashTest, ScriptedProvider};

use crate::durable::long_steps::Rig;

const FLOW: FlowId<()> = FlowId::new("flow");

botmesh::steps! { enum At { First, Second } }

/// Takes long enough for an early commit.
async fn work() {
    tokio::time::sleep(Duration::from_millis(300)).await;
}

async fn count(ctx: &mut Ctx) -> Result {
    let count = ctx.chat_state::<u32>().get().await? + 1;
    ctx.chat_state().set(&count)?;
    let count = ctx.chat_state::<u32>().get().await?;
    Ok(ctx.reply(count.to_string()).await?)
}

async fn add(c: &mut Convo<()>, amount: u32) -> Result {
    let state = c.chat_state::<u32>()?;
    state.set(&(state.get().await? + amount))?;
    work().await;
    Ok(())
}

async fn step(at: At, c: &mut Convo<()>) -> Result<Next<At>> {
    if at == At::First {
        add(c, 10).await?;
        c.ask("One?").await?;
        add(c, 100).await?;
        c.ask("Two?").await?;
        add(c, 1_000).await?;
    } else {
        add(c, 10_000).await?;
    }
    c.next()
}

#[test]
fn ha1_state_is_counted_once_wherever_a_handler_or_flow_crashes() {
    for route in [Route::from("go"), Route::from("go").anywhere()] {
        let test = CrashTest::new(move |builder, _| {
            builder
                .flow(Flow::new(FLOW, step).persistent())
                .on(route.clone(), async |ctx| {
                    count(ctx).await?;
                    work().await;
                    Ok(ctx.enter(FLOW, ()).await?)
                })
                .on(Route::Any, count)
        });
        let script = ["hi", "go", "a", "b", "hi"];
        let report = script.iter().fold(test, |test, text| test.says("ann", text)).run();
        assert_eq!(report.replies, ["1", "2", "One?", "Two?", "11113"]);
    }
}

#[test]
fn ha1_state_needs_no_commit_of_its_own() {
    let with_state = CrashTest::new(|builder, _| builder.on(Route::Any, count));
    let without =
        CrashTest::new(|builder, _| builder.on(Route::Any, async |ctx| Ok(ctx.reply("1").await?)));
    let [with_state, without] = [with_state, without].map(|test| test.says("ann", "hi").run());
    assert_eq!((with_state.commits, with_state.replies), (without.commits, without.replies));
}

#[tokio::test(start_paused = true)]
async fn ha1_a_failure_writes_nothing_and_the_state_follows_its_chat() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let bot = Bot::builder()
        .conversation(FLOW, async |c| {
            c.ask("Sure?").await?;
            c.chat_state::<u32>()?.set(&500)?;
            Err("broken".into())
        })
        .on("talk", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
        .on("fail", async |ctx| {
            count(ctx).await?;
            Err(if ctx.attempt() == 1 { "broken".into() } else { NoRetry::new("broken").into() })
        })
        .on("large", async |ctx| {
            let error = ctx.chat_state().set(&"x".repeat(1 << 20)).unwrap_err();
            Ok(ctx.reply(error.to_string()).await?)
        })
        .on(Route::Any, count);
    let (bot, provider) = rig.start(bot).await;
    let (ann, moved, handle) = (provider.user("ann"), provider.user("moved"), bot.handle());
    ann.says("hi").await.hears("1").await.says("fail").await;
    rig.pass(1).await;
    ann.says("talk").await.hears("Sure?").await.says("yes").await;
    assert!(ann.says("large").await.hears_any().await.text.contains("bytes of a value"));
    ann.says("hi").await.hears("2").await;
    assert_eq!(rig.errors_with(&["broken"]), 3);
    provider.participant("group", "ann").says("hi").await.hears("1").await;

    assert_eq!(handle.export(ann.chat()).await.unwrap()["chat"], 2);
    handle.rekey(ann.chat(), moved.chat(), Taken::Refuse).await.unwrap();
    moved.says("hi").await.hears("3").await;
    let (forgotten, ()) = tokio::join!(handle.forget(moved.chat()), rig.pass(1));
    forgotten.unwrap();
    moved.says("hi").await.hears("1").await;
}
