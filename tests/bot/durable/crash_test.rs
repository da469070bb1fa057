//! `CrashTest` passes correct bots and finds planted bugs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use botmesh::bot::{Convo, Flow, FlowId, Result, Route};
use botmesh::testing::{Calls, CrashTest};

const FLOW: FlowId<u32> = FlowId::new("flow");
const SLEEP: Duration = Duration::from_secs(120);

fn assert_fails(test: &CrashTest, parts: &[&str]) {
    let failure = test.try_run().unwrap_err().to_string();
    assert!(parts.iter().all(|part| failure.contains(part)), "{parts:?} in\n{failure}");
}

async fn order(c: &mut Convo<u32>, calls: Calls) -> Result {
    let item = c.ask("What?").await?;
    let euros: u32 = c.ask("How much?").number().await?;
    c.ask("Sure?").confirm().await?;
    let bank = calls.clone();
    c.once("charge", async move |call| -> Result {
        bank.record_idempotent(call.key(), format!("charge {euros}"));
        tokio::time::sleep(Duration::from_millis(300)).await;
        Ok(())
    })
    .await?;
    let spent = c.user::<u32>()?.update(|spent| std::mem::replace(spent, *spent + euros)).await?;
    c.shared::<u32>("orders")?.update(|orders| *orders += 1).await?;
    let note = c.ask("A note?").timeout(Duration::from_secs(60)).await?;
    let code = c.wait_for::<u32>("approved").await?;
    let fax = c.once("fax", async move |_| -> Result {
        calls.record_at_most_once("fax");
        Ok(())
    });
    fax.at_most_once().await?;
    c.sleep(SLEEP).await?;
    Ok(c.say(format!("{item}, {spent}, {note:?}, {code}")).await?)
}

#[test]
fn dk1_a_flow_with_calls_answers_timers_and_signals_passes() {
    for signals_early in [false, true] {
        let test = CrashTest::new(|builder, calls| {
            builder
                .flow(Flow::from_fn(FLOW, async move |c| order(c, calls).await).persistent())
                .on("order", async |ctx| Ok(ctx.enter(FLOW, 0).await?))
        });
        let test = test.says("ann", "order").says("ann", "tea").says("ann", "7").taps("ann", "Yes");
        let test = match signals_early {
            true => test.signal("ann", "approved", 5).advance(Duration::from_secs(60)),
            false => test.advance(Duration::from_secs(60)).signal("ann", "approved", 5),
        };
        let report = test.advance(SLEEP).run();
        assert_eq!(report.replies, ["What?", "How much?", "Sure?", "A note?", "tea, 0, None, 5"]);
        assert_eq!(report.calls, ["charge 7", "fax"]);
        assert!(report.commits >= 15, "{report:?}");
    }
}

#[test]
fn dk1_a_side_effect_outside_once_is_found() {
    let test = CrashTest::new(|builder, calls| {
        builder.on(Route::Any, async move |ctx| {
            calls.record("refund");
            Ok(ctx.reply("Refunded.").await?)
        })
    });
    let parts = [
        "crash just before commit 2 (",
        "acknowledge the message",
        r#"after action 1 (ann sends "refund")"#,
        r#"found:    ["refund", "refund"]"#,
    ];
    assert_fails(&test.says("ann", "refund"), &parts);
}

#[test]
fn dk1_a_recorded_call_that_ignores_its_key_is_found() {
    let test = CrashTest::new(|builder, calls| {
        builder.on(Route::Any, async move |ctx| {
            let refund = ctx.once("refund", async move |_| -> Result {
                calls.record("refund");
                Ok(())
            });
            refund.await
        })
    });
    assert_fails(&test.says("ann", "refund"), &["crash just before", r#"["refund", "refund"]"#]);
}

#[test]
fn dk1_a_nondeterministic_reply_is_found() {
    let counter = Arc::new(AtomicU32::new(0));
    let test = CrashTest::new(move |builder, _| {
        let counter = counter.clone();
        builder.on(Route::Any, async move |ctx| {
            Ok(ctx.reply(counter.fetch_add(1, Relaxed).to_string()).await?)
        })
    });
    assert_fails(&test.says("ann", "hi"), &["even without a crash", "reply 1 to chat:ann"]);
}

#[test]
fn dk1_state_that_depends_on_a_replicas_memory_is_found() {
    for what in ["reply 2 to chat:ann", "the user state of", "the shared state", "the conversation"]
    {
        let test = CrashTest::new(move |builder, _| {
            let counter = Arc::new(AtomicU32::new(0));
            let waits = Flow::from_fn(FLOW, async |c| Ok(c.ask("More?").await.map(drop)?));
            builder.flow(waits.persistent()).on(Route::Any, async move |ctx| {
                if ctx.text() == "first" {
                    counter.store(1, Relaxed);
                    return Ok(ctx.reply("ok").await?);
                }
                let seen = counter.load(Relaxed);
                match what {
                    "the user state of" => ctx.user::<u32>().update(|it| *it = seen).await?,
                    "the shared state" => ctx.shared::<u32>("n").update(|it| *it = seen).await?,
                    "the conversation" => ctx.enter(FLOW, seen).await?,
                    _ => ctx.reply(seen.to_string()).await?,
                }
                Ok(())
            })
        });
        let test = test.says("ann", "first").says("ann", "second");
        assert_fails(&test, &["crash just after commit 2 (", "after action 2", what]);
    }
}

#[test]
fn an_impossible_script_is_reported() {
    let test = || {
        CrashTest::new(|builder, _| builder.on(Route::Any, async |ctx| Ok(ctx.reply("ok").await?)))
    };
    let parts = ["the undisturbed run", r#"action 2 (ann taps "Yes") failed: no button"#];
    assert_fails(&test().says("ann", "hi").taps("ann", "Yes"), &parts);
    assert_fails(&test().signal("ann", "approved", 1), &["action 1 (signal"]);
}
