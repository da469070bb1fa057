//! Errors, concurrency, races, cleanup and long loops behave in a replay as they did in the first run.

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{BoxError, Convo, ConvoError, Event, First, Flow, StreamError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{FLOW, HELD, Rig, SECOND, ann, bot_with};

type Keys = Arc<Mutex<Vec<String>>>;

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("declined")]
struct Declined(u32);

#[tokio::test(start_paused = true)]
async fn ch7_ch8_a_declared_error_is_rebuilt_and_only_a_definite_one_gets_a_new_key() {
    for (declared, second, reply, keys) in [
        ("definite", "b", "Card?", 2),
        ("error", "a", "Card?", 1),
        ("error", "b", HELD, 1),
        ("", "a", HELD, 1),
    ] {
        let seen = Keys::default();
        let bot = || {
            let seen = seen.clone();
            bot_with(Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
                loop {
                    let card = c.ask("Card?").await?;
                    let call = c.once("charge", async |call| {
                        seen.lock().push(call.key().to_owned());
                        Err::<(), _>(Declined(51))
                    });
                    let call = match declared {
                        "definite" => call.definite_error::<Declined>(),
                        "error" => call.error::<Declined>(),
                        _ => call,
                    };
                    assert_eq!(call.about(&card).await.unwrap_err().downcast::<Declined>()?.0, 51);
                }
            }))
        };
        let mut rig = Rig::start(bot()).await;
        rig.say("start", &["Card?"]).await;
        rig.say("a", &["Card?"]).await;
        rig.deploy(bot()).await;
        rig.say(second, &[reply]).await;
        seen.lock().dedup();
        assert_eq!(seen.lock().len(), keys, "{declared} {second}");
    }
}

#[tokio::test(start_paused = true)]
async fn ch9_a_call_with_an_unstorable_result_never_runs_again() {
    let seen = Keys::default();
    let calls = seen.clone();
    let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
        let call = c.once("charge", async |call| {
            calls.lock().push(call.key().to_owned());
            Ok::<_, BoxError>(f64::NAN)
        });
        call.await.map(drop)
    });
    let mut rig = Rig::start(bot_with(flow)).await;
    rig.say("start", &[]).await;
    rig.after(45, &[]).await;
    rig.say("hello", &[HELD]).await;
    assert_eq!(seen.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn ch18_concurrent_calls_keep_their_results_in_any_order() {
    let bot = |first: &'static str| {
        bot_with(Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
            let shared = &*c;
            let price = |item: &'static str| async move {
                tokio::time::sleep(Duration::from_millis(u64::from(item != first))).await;
                shared.once("price", async |_| Ok::<_, BoxError>(item.len())).about(item).await
            };
            let prices = tokio::try_join!(price("tea"), price("cake"))?;
            c.ask("Order?").await?;
            Ok(c.say(format!("{prices:?}")).await?)
        }))
    };
    let mut rig = Rig::start(bot("tea")).await;
    rig.user().says("start").await;
    rig.after(1, &["Order?"]).await;
    rig.deploy(bot("cake")).await;
    rig.user().says("yes").await;
    rig.after(1, &["(3, 4)"]).await;
}

#[tokio::test(start_paused = true)]
async fn ch6_a_burst_of_signals_during_the_first_call_arrives() {
    let flow = Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
        let (handle, id) = (c.handle()?, c.conversation_id().to_owned());
        let call = c.once("charge", async move |_| {
            for part in 1..=30 {
                handle.signal(&ann(), "paid", part).conversation(&id).await?;
            }
            Ok::<_, BoxError>(())
        });
        call.await?;
        c.ask("Count?").await?;
        let mut sum = 0;
        for _ in 0..30 {
            sum += c.wait_for::<u32>("paid").await?;
        }
        Ok(c.say(sum.to_string()).await?)
    });
    let mut rig = Rig::start(bot_with(flow)).await;
    rig.say("start", &["Count?"]).await;
    rig.say("yes", &["465"]).await;
}

#[tokio::test(start_paused = true)]
async fn ch10_the_first_of_an_answer_a_signal_and_a_timer_wins() {
    let bot = || {
        bot_with(Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
            let mut all = Vec::new();
            for _ in 0..4 {
                all.push(match c.ask("Code?").or_signal("paid").timeout(5 * SECOND).await? {
                    First::Answer(text) => text,
                    First::Signal { name, value } => format!("{name}={value}"),
                    First::TimedOut => "late".to_owned(),
                });
            }
            Ok(c.say(all.join(" ")).await?)
        }))
    };
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Code?"]).await;
    for value in [1, 2] {
        rig.bot().handle().signal(&ann(), "paid", value).await.unwrap();
        rig.after(0, &["Code?"]).await;
        rig.deploy(bot()).await;
    }
    rig.after(6, &["Code?"]).await;
    rig.deploy(bot()).await;
    rig.say("X", &["paid=1 paid=2 late X"]).await;
}

#[tokio::test(start_paused = true)]
async fn ch11_a_cancellation_or_timeout_runs_the_cleanup_and_ends_even_if_that_fails() {
    for case in 0..8 {
        let [restarts, cancels, fails] = [1, 2, 4].map(|bit| case & bit != 0);
        let bot = || {
            let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
                c.enable_cleanup();
                let error = c.ask("Street?").await.unwrap_err();
                assert_eq!(matches!(error, ConvoError::Cancelled), cancels);
                c.once("release", async |_| if fails { Err("down") } else { Ok(()) }).await?;
                c.say("Released.").await?;
                Ok(c.ask("Still there?").await.map(drop)?)
            });
            bot_with(flow.timeout(5 * SECOND).timeout_message("Canceled."))
        };
        let mut rig = Rig::start(bot()).await;
        rig.say("start", &["Street?"]).await;
        if restarts {
            rig.deploy(bot()).await;
        }
        if cancels {
            rig.user().says("cancel").await;
        }
        rig.after(20, &["Canceled.", "Released."][..if fails { 1 } else { 2 }]).await;
        assert_eq!(rig.leftovers().await.contains("release"), fails);
        rig.say("hello", &["Routed."]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn ch12_a_handler_sees_a_polling_conversation_which_can_be_canceled() {
    let flow = Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
        loop {
            c.sleep(SECOND).await?;
        }
    });
    let bot = bot_with(flow).on("status", async |ctx| {
        let name = ctx.waiting().map_or("none".to_owned(), |waiting| waiting.name);
        Ok(ctx.reply(name).await?)
    });
    let mut rig = Rig::start(bot).await;
    for text in ["start", "status", "start", "cancel", "status"] {
        rig.say(text, &[]).await;
    }
    rig.after(11, &["flow", "Your previous request is still open.", "Canceled.", "none"]).await;
    assert_eq!(rig.count(|event| matches!(event, Event::NotEntered { .. })), 1);
}

#[tokio::test(start_paused = true)]
async fn ch13_long_answers_and_results_survive_a_restart() {
    let bot = || {
        bot_with(Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
            let mut bytes = 0;
            for _ in 0..40 {
                let text = c.ask("More?").await?;
                bytes += c.once("save", async |_| Ok::<_, BoxError>(text)).await?.len();
            }
            Ok(c.say(bytes.to_string()).await?)
        }))
    };
    let (mut rig, text) = (Rig::start(bot()).await, "茶".repeat(20_000));
    rig.say("start", &["More?"]).await;
    for _ in 1..40 {
        rig.say(&text, &["More?"]).await;
    }
    rig.deploy(bot()).await;
    rig.say(&text, &["2400000"]).await;
    assert!(!rig.has_row("botmesh.pages/").await);
}

#[tokio::test(start_paused = true)]
async fn ch13_the_limit_is_an_error_that_ends_the_conversation_unless_it_is_caught() {
    let flow = Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
        loop {
            if let Err(error) = c.ask("More?").await {
                assert!(matches!(error, ConvoError::TooLong { .. }));
                c.say("Full.").await?;
                return Err(error.into());
            }
        }
    });
    let (mut rig, text) =
        (Rig::start(bot_with(flow).failure_message("Sorry.")).await, "x".repeat(500_000));
    rig.say("start", &["More?"]).await;
    for _ in 0..16 {
        rig.say(&text, &["More?"]).await;
    }
    rig.say(&text, &["Full.", "Sorry."]).await;
    rig.say("hello", &["Routed."]).await;
}

#[tokio::test(start_paused = true)]
async fn ch18_a_joined_call_is_not_the_retry_of_its_failed_sibling() {
    let seen = Keys::default();
    let bot = || {
        let seen = seen.clone();
        bot_with(Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
            let (shared, seen) = (&*c, &seen);
            let charge = |result: Result<u32, Declined>| async move {
                let call = shared.once("charge", |call| {
                    seen.lock().push(call.key().to_owned());
                    std::future::ready(result)
                });
                call.await.ok()
            };
            let paid = tokio::join!(charge(Err(Declined(51))), charge(Ok(2)));
            c.ask("Order?").await?;
            Ok(c.say(format!("{paid:?}")).await?)
        }))
    };
    let mut rig = Rig::start(bot()).await;
    rig.user().says("start").await;
    rig.after(1, &["Order?"]).await;
    rig.deploy(bot()).await;
    rig.say("yes", &["(None, Some(2))"]).await;
    assert!(matches!(&seen.lock()[..], [one, other] if one != other));
}

#[tokio::test(start_paused = true)]
async fn ch18_calls_that_only_timing_orders_fail_at_once() {
    let flow = Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
        let shared = &*c;
        let price = |delay| async move {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            shared.once("price", |_| std::future::pending::<Result<(), BoxError>>()).await
        };
        tokio::try_join!(price(0), price(3)).map(drop)
    });
    let mut rig = Rig::start(bot_with(flow)).await;
    rig.user().says("start").await;
    let ended = "We had to end this conversation. Please contact us before you try again.";
    rig.after(3, &[ended]).await;
    assert!(matches!(&rig.errors()[..], [error] if error.contains("own name or `about`")));
}

#[tokio::test(start_paused = true)]
async fn ch7_the_error_of_a_stream_is_rebuilt() {
    let bot = || {
        bot_with(Flow::from_fn(FLOW, async |c: &mut Convo<()>| {
            let items = futures_util::stream::iter([Ok(" ".to_owned()), Err(Declined(51))]);
            let stream = c.stream("answer", |_| std::future::ready(Ok::<_, BoxError>(items)));
            let error = stream.error::<Declined>().await.unwrap_err().downcast()?;
            let StreamError::Failed { partial, source, .. } = *error else { return Ok(()) };
            let seen = format!("{partial:?} {:?}", source.downcast_ref::<Declined>());
            c.ask("Again?").await?;
            Ok(c.say(seen).await?)
        }))
    };
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Again?"]).await;
    rig.deploy(bot()).await;
    rig.say("no", &[r#"" " Some(Declined(51))"#]).await;
}
