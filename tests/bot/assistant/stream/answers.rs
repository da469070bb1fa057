//! The final reply and its record, across retries and failovers.

use botmesh::bot::{Convo, Flow, FlowId, Streamed};
use botmesh::testing::CrashTest;
use futures_util::{StreamExt, stream};

use super::*;

#[tokio::test(start_paused = true)]
async fn as1_a_retry_after_the_answer_calls_no_model_and_sends_nothing_again() {
    let (world, results) = (World::scripted(), Arc::new(Mutex::new(Vec::new())));
    let seen = results.clone();
    let a = world
        .start(|bot, model| {
            bot.keep_history(10).on(Route::Any, async move |ctx| {
                let text = ctx.stream("answer", async |_| model.open().await).await?;
                seen.lock().push(text);
                if ctx.attempt() < 3 {
                    return Err("the database is down".into());
                }
                Ok(ctx.reply("Anything else?").await?)
            })
        })
        .await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("It is **rea");
    a.ann.sees_preview("It is **rea").await;
    response.write("dy**.");
    drop(response);
    a.ann.hears("It is ready.").await.hears("Anything else?").await;
    assert_eq!((world.model.calls(), a.ann.heard().len()), (1, 2));
    assert_eq!(*results.lock(), ["It is **ready**."; 3]);
    let history = a.bot.handle().history(a.ann.chat()).await.unwrap();
    let history: Vec<_> = history.into_iter().map(|past| past.text).collect();
    assert_eq!(history, ["hi", "It is **ready**.", "Anything else?"]);
}

#[tokio::test(start_paused = true)]
async fn as1_plain_text_is_not_rendered() {
    let world = World::new();
    let a = world
        .start(|bot, model| {
            bot.on(Route::Any, async move |ctx| {
                ctx.stream("answer", async |_| model.open().await).plain().await?;
                Ok(())
            })
        })
        .await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("**a");
    world.shows(&["**a"]).await;
    response.write("**");
    drop(response);
    world.ends_with(&["**a**"]).await;
}

/// Returns words that arrive 80 ms apart.
fn words(text: &str) -> impl futures_util::Stream<Item = Result<String>> + use<> {
    let words: Vec<String> = text.split_inclusive(' ').map(str::to_owned).collect();
    stream::iter(words).then(|word| async {
        pass(Duration::from_millis(80)).await;
        Ok(word)
    })
}

#[test]
fn as1_a_crash_at_any_commit_of_a_tool_loop_repeats_no_reply_and_no_tool_call() {
    const SHOP: FlowId<()> = FlowId::new("shop");
    let report = CrashTest::new(|bot, calls| {
        let flow = Flow::from_fn(SHOP, async move |c: &mut Convo<()>| {
            c.say("One moment.").await?;
            let asked = c.stream("answer", async |_| Ok::<_, BoxError>(words("")));
            let Streamed { data: tool, .. } = asked.with_data(|| "refund".to_owned()).await?;
            c.stream("answer", async |_| Ok::<_, BoxError>(words("I can do *that*."))).await?;
            if c.ask("Sure?").confirm().await? {
                let refund = async |call: botmesh::bot::Call| {
                    calls.record_idempotent(call.key(), tool.unwrap());
                    Ok::<_, BoxError>(())
                };
                c.once("tool", refund).await?;
            }
            c.stream("answer", async |_| Ok::<_, BoxError>(words("It is done."))).await?;
            Ok(())
        });
        bot.flow(flow.persistent()).on(Route::Any, async |ctx| {
            ctx.stream("hello", async |_| Ok::<_, BoxError>(words("Hello, Ann."))).await?;
            Ok(ctx.enter(SHOP, ()).await?)
        })
    })
    .says("ann", "refund")
    .advance(secs(2))
    .says("ann", "yes")
    .advance(secs(2))
    .run();
    assert_eq!(report.replies[..3], ["Hello, Ann.", "One moment.", "I can do that."]);
    assert_eq!(report.replies[4..], ["It is done."]);
    assert_eq!(report.calls, ["refund"]);
}

#[tokio::test(start_paused = true)]
async fn as3_another_replica_overwrites_the_same_message_and_deletes_surplus_ones() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let first = world.model.called().await;
    first.write("The first answer is much longer than the second one");
    world.shows(&["The first answer is", "much longer than the", "second one"]).await;
    pass(TICK).await;
    let _b = world.start(answering).await;
    a.coordinator.crash();
    let second = world.model.called().await;
    assert!(first.0.is_closed(), "the first response is dropped");
    second.write("Short");
    world.shows(&["Short"]).await;
    second.write(" and whole.");
    drop(second);
    world.ends_with(&["Short and whole."]).await;
    assert_eq!(world.screen().messages.keys().collect::<Vec<_>>(), [&1]);
}

#[tokio::test(start_paused = true)]
async fn as3_a_retry_that_ends_before_its_first_preview_still_replaces_the_old_text() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let first = world.model.called().await;
    first.write("The first answer is cut off here");
    world.shows(&["The first answer is", "cut off here"]).await;
    first.fail("connection reset");
    world.model.called().await.write("Whole.");
    world.ends_with(&["Whole."]).await;
    assert_eq!(world.screen().sent, 2);
}

#[tokio::test(start_paused = true)]
async fn as3_a_retry_restores_a_message_that_a_failed_attempt_has_overwritten() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let long = ["The first answer is", "cut off here"];
    for (text, shown) in [(long.join(" "), &long[..]), ("Other".to_owned(), &["Other"])] {
        let response = world.model.called().await;
        response.write(&text);
        world.shows(shown).await;
        response.fail("connection reset");
    }
    world.model.called().await.write("The first answer is whole now");
    world.ends_with(&["The first answer is", "whole now"]).await;
}

#[tokio::test(start_paused = true)]
async fn as3_a_shutdown_lets_a_short_answer_end_and_moves_a_long_one() {
    for is_long in [false, true] {
        let world = World::new();
        let a = world.start(answering).await;
        a.ann.says("hi").await;
        let mut response = world.model.called().await;
        response.write("Half");
        world.shows(&["Half"]).await;
        let _b = world.start(answering).await;
        let stopping = tokio::spawn(async move { a.bot.stop().await });
        pass(secs(3)).await;
        response.write(" of");
        world.shows(&["Half of"]).await;
        if is_long {
            response = world.model.called().await;
            response.write("Half of");
        }
        response.write(" it.");
        drop(response);
        world.ends_with(&["Half of it."]).await;
        assert_eq!((world.screen().sent, world.model.calls()), (1, 1 + usize::from(is_long)));
        assert!(stopping.await.unwrap().is_ok() || is_long);
    }
}

#[tokio::test(start_paused = true)]
async fn as3_all_interrupted_answers_resume_at_once() {
    let world = World::scripted();
    let a = world.start(answering).await;
    // More than the number of interrupted messages that a replica retries concurrently.
    for user in 0..300 {
        a.users.user(&user.to_string()).says("hi").await;
    }
    until("all answers are running", || world.model.calls() == 300).await;
    let _b = world.start(answering).await;
    a.coordinator.crash();
    until("one answer is running again", || world.model.calls() > 300).await;
    pass(secs(1)).await;
    assert_eq!(world.model.calls(), 600);
}

#[tokio::test(start_paused = true)]
async fn as8_an_answer_costs_five_log_entries_and_two_for_each_further_message() {
    let world = World::new();
    let a = world.start(answering).await;
    // The namespace's first recorded call also stores a salt.
    a.ann.says("hi").await;
    world.model.called().await.write("Hello.");
    world.ends_with(&["Hello."]).await;
    // The text is 20 characters per message. Some of it has previews, and the rest arrives at the end.
    for (previewed, rest, messages) in
        [(19, 0, 1), (59, 0, 3), (10, 49, 3), (30, 29, 3), (0, 59, 3)]
    {
        world.screen().messages.clear();
        let before = world.cluster.entries.load(SeqCst);
        a.ann.says("hi").await;
        let (response, text) = (world.model.called().await, "abcdefghi ".repeat(6));
        for at in 0..previewed {
            response.write(&text[at..=at]);
            pass(Duration::from_millis(600)).await;
        }
        response.write(&text[previewed..previewed + rest]);
        drop(response);
        world.ends_with(&["abcdefghi abcdefghi"; 3][..messages]).await;
        let entries = world.cluster.entries.load(SeqCst) - before;
        assert!(entries <= 5 + 2 * (messages - 1), "{entries} entries for {previewed}, {rest}");
    }
}

#[tokio::test(start_paused = true)]
async fn as9_streams_work_without_durability_and_before_version_11() {
    for world in [World { durability: Durability::Off, ..World::new() }, World::at_version(10)] {
        let a = world.start(answering).await;
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write("Half");
        world.shows(&["Half"]).await;
        response.write(" of an answer, and the rest");
        drop(response);
        world.ends_with(&["Half of an answer,", "and the rest"]).await;

        a.ann.says("again").await;
        let response = world.model.called().await;
        response.write("Cut");
        world.shows(&["Half of an answer,", "and the rest", "Cut"]).await;
        response.fail(botmesh::bot::NoRetry::new("connection reset"));
        world.ends_with(&["Half of an answer,", "and the rest"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn as10_a_stop_keeps_the_text_so_far_and_withholds_the_data() {
    let (world, results) = (World::new(), Arc::new(Mutex::new(Vec::new())));
    let seen = results.clone();
    let a = world
        .start(|bot, model| {
            bot.keep_history(10).on(Route::Any.stop_on("stop"), async move |ctx| {
                for _ in 0..2 {
                    let answer = ctx.stream("answer", async |_| model.open().await);
                    let Streamed { text, data, .. } = answer.with_data(|| 7).await?;
                    seen.lock().push((text, data));
                }
                if ctx.attempt() == 1 { Err("the database is down".into()) } else { Ok(()) }
            })
        })
        .await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("It is");
    world.shows(&["It is"]).await;
    response.write(" **nearly");
    pass(TICK).await;
    a.ann.says("stop").await;
    pass(TICK).await;
    assert!(response.0.is_closed(), "the model's response is dropped at once");
    world.ends_with(&["It is nearly"]).await;
    let attempt = [("It is **nearly".to_owned(), None), (String::new(), None)];
    assert_eq!(*results.lock(), [attempt.clone(), attempt].concat());
    assert_eq!(world.model.calls(), 1);
    let history = a.bot.handle().history(a.ann.chat()).await.unwrap();
    assert_eq!(history.iter().map(|past| past.is_stopped).collect::<Vec<_>>(), [false, true]);
}
