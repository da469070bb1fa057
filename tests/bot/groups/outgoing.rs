//! The hook for outgoing messages.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use botmesh::bot::{Bot, BotBuilder, Flow, FlowId, OutgoingMessage, Pass, Route};
use botmesh::clock::Clock;
use botmesh::provider::SendError;
use botmesh::testing::CrashTest;
use botmesh::{Content, markup};

use super::{Cluster, Log};

const ORDER: FlowId<()> = FlowId::new("order");

/// Appends `!`, so a message that passes twice is noticed.
pub(super) fn exclaim(message: &mut OutgoingMessage<'_>) -> Pass {
    message.set_text(format!("{}!", message.text()));
    Pass::Continue
}

fn shop(builder: BotBuilder) -> BotBuilder {
    let order = Flow::from_fn(ORDER, async |c| {
        c.say("Welcome").await?;
        let item = c.ask("What").buttons(["Tea", "Cake"]).await?;
        let count: u32 = c.ask("How many").parse("A number").await?;
        Ok(c.say(format!("{count} {item}")).await?)
    });
    builder
        .flow(order.persistent().cancel_on("cancel", "Canceled"))
        .on("order", async |ctx| Ok(ctx.enter(ORDER, ()).await?))
        .on(Route::from("help").anywhere(), async |ctx| Ok(ctx.reply("Help").await?))
        .on(Route::Any, async |ctx| {
            let text = ctx.text().to_owned();
            Ok(ctx.reply(text).await?)
        })
}

#[tokio::test(start_paused = true)]
async fn oh1_the_hook_sees_every_kind_of_message_once() {
    let cluster = Cluster::new();
    let builder = shop(Bot::builder().before_send(exclaim))
        .on("fail", async |_| Err("broken".into()))
        .retry_if(|_, _| false)
        .failure_message("Sorry");
    let a = cluster.start(builder).await;
    let (ann, handle) = (a.provider.user("ann"), a.bot.handle());
    ann.says("hi").await.hears("hi!").await.says("fail").await.hears("Sorry!").await;
    ann.says("order").await.hears("Welcome!").await.hears("What!").await;
    ann.says("help").await.hears("Help!").await.hears("What!").await;
    ann.taps("Tea").await.hears("How many!").await.says("x").await.hears("A number!").await;
    ann.says("cancel").await.hears("Canceled!").await;
    handle.post(ann.chat(), "post").await.unwrap();
    ann.hears("post!").await;
    let soon = SystemTime::UNIX_EPOCH + Duration::from_millis(cluster.clock.wall_ms() + 1_000);
    handle.remind("key", ann.chat(), soon, "reminder").await.unwrap();
    cluster.pass(5).await;
    ann.hears("reminder!").await;
    handle.broadcast("key", [ann.chat().clone()], "news").await.unwrap();
    cluster.pass(5).await;
    ann.hears("news!").await;
}

#[tokio::test(start_paused = true)]
async fn oh1_hooks_run_in_order_and_the_history_has_what_was_sent() {
    let builder = Bot::builder()
        .keep_history(10)
        .before_send(|message| if message.text() == "drop" { Pass::Stop } else { Pass::Continue })
        .before_send(exclaim)
        .on("hi", async |ctx| {
            ctx.reply("drop").await?;
            Ok(ctx.reply("kept").await?)
        })
        .on(Route::Any, async |ctx| {
            let texts: Vec<_> = ctx.history().await?.into_iter().map(|past| past.text).collect();
            Ok(ctx.reply(texts.join("|")).await?)
        });
    let a = Cluster::new().start(builder).await;
    let ann = a.provider.user("ann");
    ann.says("hi").await.hears("kept!").await.says("history").await.hears("hi|kept!!").await;
}

#[test]
fn oh2_no_crash_changes_a_message_twice_or_repeats_it() {
    let test = CrashTest::new(|builder, _| shop(builder.before_send(exclaim)));
    let report = test.says("ann", "order").taps("ann", "Tea").says("ann", "2").run();
    assert_eq!(report.replies, ["Welcome!", "What!", "How many!", "2 Tea!"]);
}

#[tokio::test(start_paused = true)]
async fn oh2_a_resend_a_takeover_and_a_redelivery_send_what_was_stored() {
    let (cluster, ids) = (Cluster::new(), Log::default());
    let builder = || {
        let ids = ids.clone();
        shop(Bot::builder()).before_send(move |message| {
            ids.lock().push(message.id().to_owned());
            exclaim(message)
        })
    };
    let a = cluster.start(builder()).await;
    let ann = a.provider.user("ann");
    a.provider.fail_next([SendError::Transport { why: "down".into() }]);
    ann.says("one").await;
    cluster.pass(2).await;
    a.provider.fail_next([SendError::Refused { why: "blocked".into() }]);
    ann.hears("one!").await.says("two").await;
    cluster.pass(2).await;
    let undelivered = a.bot.handle().undelivered().await.unwrap();
    assert!(a.bot.handle().redeliver(&undelivered[0].id).await.unwrap());
    ann.hears("two!").await;
    a.provider.set_stalled(true);
    ann.says("three").await;
    cluster.pass(1).await;
    let _b = cluster.start(builder()).await;
    cluster.kill(a).await;
    let last = ann.hears_any().await;
    assert_eq!((last.text.as_str(), &ids.lock()[2..]), ("three!", &[last.id][..]));
}

#[tokio::test(start_paused = true)]
async fn oh2_a_retry_does_not_resend_a_reply_whose_hook_gives_another_result() {
    let (cluster, runs) = (Cluster::new(), AtomicU32::new(1));
    let clock = cluster.clock.clone();
    let builder = Bot::builder()
        .before_send(move |message| {
            message.set_text(format!("{} {}", message.text(), runs.fetch_add(1, SeqCst)));
            Pass::Continue
        })
        .on(Route::Any, async move |ctx| {
            ctx.reply(Content::text("working").tagged("status")).await?;
            clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
            if ctx.attempt() == 1 { Err("fails".into()) } else { Ok(ctx.reply("done").await?) }
        });
    let a = cluster.start(builder).await;
    let ann = a.provider.user("ann");
    ann.says("hi").await;
    cluster.pass(5).await;
    assert_eq!(ann.heard_texts(), ["working 1", "done 3"]);
}

#[tokio::test(start_paused = true)]
async fn oh3_no_form_of_a_formatted_text_keeps_what_the_hook_removed() {
    let hooks: [fn(&mut OutgoingMessage<'_>); 3] = [
        |message| message.set_text(message.text().replace("secret", "x")),
        |message| message.content_mut().text = message.content().text.replace("secret", "x"),
        |message| {
            let runs = message.content_mut().runs.iter_mut();
            runs.for_each(|run| run.text = run.text.replace("secret", "x"));
        },
    ];
    for hook in hooks {
        let builder = shop(Bot::builder()).before_send(move |message| {
            hook(message);
            Pass::Continue
        });
        let a = Cluster::new().start(builder).await;
        let ann = a.provider.user("ann");
        for content in [Content::markdown("**Key** secret"), markup!("**Key** secret")] {
            a.bot.handle().post(ann.chat(), content.buttons(["OK"])).await.unwrap();
            let sent = ann.content_of(&ann.hears_any().await);
            assert!(!format!("{sent:?}").contains("secret"), "{sent:?}");
            assert_eq!((sent.text.as_str(), sent.runs[0].bold), ("Key x", true));
            assert_eq!(sent.buttons.len(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn oh3_a_question_with_new_content_and_titles_is_still_answered_by_a_tap() {
    let builder = shop(Bot::builder()).before_send(|message| {
        if message.is_question() {
            let mut buttons = message.content().buttons.clone();
            buttons.iter_mut().for_each(|button| button.title = button.title.to_uppercase());
            *message.content_mut() = Content::text("Question").buttons(buttons);
        }
        Pass::Continue
    });
    let a = Cluster::new().start(builder).await;
    let ann = a.provider.user("ann");
    ann.says("order").await.hears("Welcome").await.hears("Question").await.taps("CAKE").await;
    ann.hears("Question").await.says("1").await.hears("1 Cake").await;
}

#[tokio::test(start_paused = true)]
async fn oh3_a_hook_that_fails_sends_nothing_and_is_reported() {
    let errors = Log::default();
    let noted = errors.clone();
    let builder = shop(Bot::builder())
        .before_send(|message| {
            assert!(message.text() != "panic", "cannot check this");
            message.content_mut().buttons.reverse();
            if message.text() == "grow" {
                message.set_text("x".repeat(2 << 20));
            }
            Pass::Continue
        })
        .retry_if(move |error, _| {
            noted.lock().push(format!("{error} {error:?}"));
            false
        });
    let a = Cluster::new().start(builder).await;
    let ann = a.provider.user("ann");
    ann.says("panic").await.says("order").await.says("grow").await;
    ann.says("hi").await.hears("hi").await;
    let errors = errors.lock();
    assert_eq!(errors.len(), 3, "{errors:?}");
    for (error, cause) in errors.iter().zip(["cannot check this", "keep their ids", "TooLarge"]) {
        assert!(error.contains(cause), "{error}");
    }
}
