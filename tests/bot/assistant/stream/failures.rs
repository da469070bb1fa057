//! Streams that fail, stall, are empty or never end.

use botmesh::bot::{NoRetry, RetryAfter, RuntimeError, StreamError};
use botmesh::store::StoreExt;
use futures_util::stream;

use super::*;

type Errors = Arc<Mutex<Vec<StreamError>>>;

/// Starts a replica whose handler collects the stream's error and apologizes.
async fn apologizing(world: &World) -> (Replica, Errors) {
    let errors = Errors::default();
    let seen = errors.clone();
    let handler = |bot: BotBuilder, model: Model| {
        bot.on(Route::Any, async move |ctx| {
            let answer = ctx.stream("answer", async |_| model.open().await);
            if let Err(error) = answer.idle_timeout(secs(5)).timeout(secs(12)).await {
                seen.lock().push(*error.downcast().unwrap());
                ctx.reply("Sorry.").await?;
            }
            Ok(())
        })
    };
    (world.start(handler).await, errors)
}

#[tokio::test(start_paused = true)]
async fn as6_the_preview_is_deleted_when_the_last_attempt_fails() {
    let world = World::new();
    let a = world.start(|bot, model| answering(bot.failure_message("Sorry."), model)).await;
    a.ann.says("hi").await;
    for attempt in 1..=5 {
        let (response, text) = (world.model.called().await, format!("Attempt {attempt}"));
        // The last attempt has no preview of its own.
        if attempt < 5 {
            response.write(&text);
            world.shows(&[&text]).await;
        }
        response.fail("connection reset");
    }
    world.ends_with(&["Sorry."]).await;
    assert_eq!(world.screen().sent, 2);
    assert_eq!(world.dead_letters().await, 1);

    // Nothing was recorded, so a retry of the dead letter asks the model again.
    let ticket = world.store.dead_letters().await.unwrap()[0].ticket;
    assert!(world.store.retry_dead_letter(ticket).await.unwrap());
    world.model.called().await.write("Whole.");
    world.ends_with(&["Sorry.", "Whole."]).await;
}

#[tokio::test(start_paused = true)]
async fn as6_the_preview_is_deleted_if_the_next_run_does_not_stream() {
    let handler = |bot: BotBuilder, model: Model| {
        bot.on(Route::Any, async move |ctx| {
            if ctx.attempt() > 1 {
                return Ok(ctx.reply("Please ask later.").await?);
            }
            ctx.stream("answer", async |_| model.open().await).await.map(drop)
        })
    };
    let world = World::new();
    let a = world.start(handler).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("Half");
    world.shows(&["Half"]).await;
    pass(TICK).await;
    let _b = world.start(handler).await;
    a.coordinator.crash();
    world.ends_with(&["Please ask later."]).await;
}

#[tokio::test(start_paused = true)]
async fn as7_a_stream_that_fails_stalls_or_never_ends_has_a_typed_error() {
    for case in ["fails", "stalls", "never ends", "is too long"] {
        let world = World::new();
        let (a, errors) = apologizing(&world).await;
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write("Half");
        world.shows(&["Half"]).await;
        match case {
            "fails" => response.fail("connection reset"),
            "is too long" => _ = response.write(&"x".repeat(64 * 1024 - 3)),
            "never ends" => {
                while response.0.send(Ok(String::new())).is_ok() {
                    pass(secs(1)).await;
                }
            }
            _ => {}
        }
        world.ends_with(&["Sorry."]).await;
        assert!(response.0.is_closed());
        match (case, &errors.lock()[..]) {
            ("fails", [StreamError::Failed { partial, .. }])
            | ("stalls", [StreamError::Stalled { partial, .. }])
            | ("never ends", [StreamError::TimedOut { partial, .. }])
            | ("is too long", [StreamError::TooLong { partial, .. }]) => {
                assert_eq!(partial, "Half")
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn as7_a_stream_without_visible_text_is_an_error() {
    for text in ["", " \n\n"] {
        let world = World::new();
        let (a, errors) = apologizing(&world).await;
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write(text);
        pass(secs(1)).await;
        drop(response);
        world.ends_with(&["Sorry."]).await;
        assert!(matches!(errors.lock()[..], [StreamError::Empty { .. }]));
        assert_eq!(world.screen().calls.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn as7_an_answer_of_90_seconds_arrives_with_the_default_limits() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    for word in ["One", " two"] {
        pass(secs(45)).await;
        response.write(word);
    }
    drop(response);
    world.ends_with(&["One two"]).await;
    assert_eq!(world.model.calls(), 1);
}

#[tokio::test(start_paused = true)]
async fn as7_an_endless_stream_is_not_paid_for_twice() {
    let world = World::scripted();
    let a = world
        .start(|bot, model| {
            bot.failure_message("Sorry.").on(Route::Any, async move |ctx| {
                let endless = stream::repeat_with(|| Ok::<_, BoxError>("word ".to_owned()));
                ctx.stream("answer", async |_| model.open().await.map(|_| endless)).await.map(drop)
            })
        })
        .await;
    a.ann.says("hi").await.hears("Sorry.").await;
    assert_eq!((world.model.calls(), world.dead_letters().await), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn as7_an_item_can_delay_or_decline_the_retry() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    world.model.called().await.fail(RetryAfter::new(secs(20)));
    pass(secs(19)).await;
    assert_eq!(world.model.calls(), 1);
    world.model.called().await.fail(NoRetry::new("the prompt is too long"));
    pass(secs(5)).await;
    assert_eq!((world.model.calls(), world.dead_letters().await), (2, 1));
}

#[test]
fn as7_the_logged_error_states_whether_the_message_is_retried() {
    let logged = |source: BoxError| {
        let (chat, route) = ("ann".to_owned(), "any".to_owned());
        RuntimeError::Handler { chat, route, attempt: 1, source: source.into() }.to_string()
    };
    let failed = |source| StreamError::Failed { name: "a".into(), partial: String::new(), source };
    let too_long = StreamError::TooLong { name: "a".into(), partial: String::new(), max: 1 };
    assert!(logged(failed("reset".into()).into()).contains("the message is retried"));
    for error in [failed(NoRetry::new("HTTP 400").into()), too_long] {
        let text = logged(error.into());
        assert!(text.contains("is not retried") && !text.contains("is retried"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn as7_the_longest_answer_is_recorded_whatever_its_characters() {
    for unit in ["\u{1}", "\"", "😀", "*a* "] {
        let (world, text) =
            (World::scripted(), format!("abcd{}", unit.repeat(65_532 / unit.len())));
        let a = world.start(answering).await;
        a.ann.says("hi").await;
        world.model.called().await.write(&text);
        assert!(a.ann.hears_any().await.text.starts_with("abcd"), "{unit:?}");
        pass(secs(2)).await;
        assert_eq!((world.model.calls(), world.dead_letters().await), (1, 0), "{unit:?}");
    }
}
