//! `examples/assistant.rs` against a model server that misbehaves in the ways that real servers do.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use botmesh::bot::{Bot, Coordination};
use botmesh::clock::ManualClock;
use botmesh::testing::{CrashTest, MemoryCoordinator, MemoryHub, ScriptedProvider, ScriptedUser};
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::assistant::model_server::ModelServer;

#[allow(dead_code, reason = "its `main` is the program")]
#[path = "../../../examples/assistant.rs"]
mod example;
use example::openai::Model;

const SORRY: &str = "Sorry, I cannot answer right now.";
const A17: &str = r#"{"order":"A17"}"#;

struct Shop {
    bot: Bot,
    ann: ScriptedUser,
    /// The requests to the shop's own system.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Shop {
    async fn open() -> (Self, ModelServer) {
        let server = ModelServer::start().await;
        (
            Self::with(MemoryHub::new(), Model::new(&server.url, "small".into(), "key".into()))
                .await,
            server,
        )
    }

    async fn with(hub: MemoryHub, model: Model) -> Self {
        let chat = ScriptedProvider::new("chat");
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let shop: example::Shop = Arc::new(move |_, request| log.lock().push(request));
        let bot = example::bot(Bot::builder(), model, shop)
            .provider(chat.clone())
            .store(hub.store(MemoryHub::default_prefix()))
            .coordination(Coordination::new(MemoryCoordinator::new(&hub, "one")));
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        Self { bot, ann: chat.user("ann"), requests }
    }
}

/// Returns a model without a socket, for tests on simulated time. `deltas` creates the response to a request.
fn simulated<S>(deltas: impl Fn(Value) -> S + Send + Sync + 'static) -> Model
where
    S: Stream<Item = Value> + Send + 'static,
{
    Model(Arc::new(move |request| {
        let choices = deltas(request).map(|delta| json!({ "delta": delta }));
        let choices = choices.chain(stream::iter([json!({ "finish_reason": "stop" })]));
        let event =
            |choice| Ok::<_, Infallible>(format!("data: {}\n\n", json!({ "choices": [choice] })));
        let response = axum::http::Response::new(reqwest::Body::wrap_stream(choices.map(event)));
        Box::pin(async move { Ok(response.into()) })
    }))
}

/// Returns a model that sends `delta` a number of times with a pause before each, and the number of its calls.
fn slow(delta: Value, times: usize, pause: Duration) -> (Model, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = calls.clone();
    let model = simulated(move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
        stream::repeat(delta.clone()).take(times).then(move |delta| async move {
            tokio::time::sleep(pause).await;
            delta
        })
    });
    (model, calls)
}

#[tokio::test]
async fn ae4_only_the_content_of_an_event_stream_reaches_the_user() {
    let (shop, mut model) = Shop::open().await;
    shop.ann.says("Hello").await;
    let mut answer = model.stream().await;
    answer.raw(b": keep-alive\n\nevent: message\n").await;
    answer.event(json!({ "choices": [], "prompt_filter_results": [] })).await;
    answer.delta(json!({ "reasoning_content": "A secret thought.", "content": null })).await;
    for byte in "data:{\"choices\":[{\"delta\":{\"content\":\"**Grüner** 茶\"}}]}\r\n\r\n".bytes()
    {
        answer.raw(&[byte]).await;
    }
    answer.text(" 🍵").await;
    answer.finish("stop").await;
    shop.ann.hears("Grüner 茶 🍵").await.says("Thanks").await;
    let prompt = model.answer("Welcome.").await;
    assert_eq!(prompt, ["user: Hello", "assistant: **Grüner** 茶 🍵", "user: Thanks"]);
}

#[tokio::test]
async fn ae4_a_failed_unfinished_or_empty_answer_is_retried_and_never_stored() {
    let case = async |fault: &str| {
        let (shop, mut model) = Shop::open().await;
        shop.ann.says("Hello").await;
        if fault == "loading" {
            model.request().await.reject(503, "", "Loading model").await;
        } else {
            let mut answer = model.stream().await;
            if fault != "empty" {
                answer.text("Half an").await;
                shop.ann.sees_preview("Half an").await;
            }
            match fault {
                "killed" => drop(answer),
                "body ends" => answer.end_body().await,
                "abort" => answer.finish("abort").await,
                "no finish reason" => answer.done().await,
                _ => {
                    match fault {
                        "error" => drop(answer.event(json!({ "error": { "code": 500 } })).await),
                        "invalid JSON" => drop(answer.raw(b"data: {\"choices\n\n").await),
                        "endless line" => drop(answer.raw(&vec![b'x'; 1_100_000]).await),
                        "truncated call" => answer.tool_call(0, "refund", r#"{"order":"A1"#).await,
                        _ => {}
                    }
                    answer.finish("stop").await;
                }
            }
        }
        assert_eq!(model.answer("Other words.").await, ["user: Hello"], "{fault}");
        shop.ann.hears("Other words.").await.says("Thanks").await;
        let prompt = model.answer("Welcome.").await;
        assert_eq!(prompt, ["user: Hello", "assistant: Other words.", "user: Thanks"], "{fault}");
    };
    let faults = [
        "loading",
        "empty",
        "killed",
        "abort",
        "body ends",
        "no finish reason",
        "error",
        "invalid JSON",
        "endless line",
        "truncated call",
    ];
    futures_util::future::join_all(faults.map(case)).await;
}

#[tokio::test]
async fn ae4_a_rejected_prompt_is_not_retried_and_a_rate_limit_is_respected() {
    let (shop, mut model) = Shop::open().await;
    shop.ann.says("A very long question").await;
    model.request().await.reject(400, "", "the request exceeds the context size").await;
    shop.ann.hears(SORRY).await;
    assert_eq!(model.calls(), 1);

    shop.ann.says("A short one").await;
    let request = model.request().await;
    let rejected = std::time::Instant::now();
    request.reject(429, "retry-after: 1\r\n", "Slow down").await;
    model.answer("Yes.").await;
    assert!(rejected.elapsed() >= Duration::from_millis(900));
    shop.ann.hears("Yes.").await;
}

#[tokio::test]
async fn ae4_an_answer_that_hit_the_token_limit_is_marked_and_its_tool_call_is_not_run() {
    let (shop, mut model) = Shop::open().await;
    shop.ann.says("Refund A17").await;
    let mut answer = model.stream().await;
    answer.text("I will").await;
    answer.tool_call(0, "refund", A17).await;
    answer.finish("length").await;
    shop.ann.hears("I will\n\n(This answer was cut off.)").await.says("Yes").await;
    assert_eq!(
        model.answer("Pardon?").await[1],
        "assistant: I will\n\n*(This answer was cut off.)*"
    );
    assert!(shop.requests.lock().is_empty());
}

#[tokio::test]
async fn ae4_an_answer_that_never_ends_is_abandoned_at_the_size_limit() {
    let (shop, mut model) = Shop::open().await;
    shop.ann.says("Hello").await;
    let mut answer = model.stream().await;
    while answer.text(&"tea ".repeat(1_000)).await {
        tokio::task::yield_now().await;
    }
    shop.ann.hears(SORRY).await;
    assert_eq!(model.calls(), 1);
}

#[tokio::test(start_paused = true)]
async fn ae4_a_slow_answer_arrives_but_a_stalled_or_endless_one_fails() {
    let (second, hour) = (Duration::from_secs(1), Duration::from_secs(3_600));
    let (word, thought) = (json!({ "content": "a" }), json!({ "reasoning_content": "Hmm." }));
    for ((model, calls), reply, attempts) in [
        (slow(word.clone(), 90, second), "a".repeat(90), 1),
        (slow(word, 1, hour), SORRY.to_owned(), 5),
        (slow(thought, usize::MAX, second), SORRY.to_owned(), 1),
    ] {
        let clock = ManualClock::new();
        let shop = Shop::with(MemoryHub::with_clock(clock.clone()), model).await;
        shop.ann.says("Hello").await;
        let began = tokio::time::Instant::now();
        while shop.ann.heard_texts().is_empty() && began.elapsed() < hour {
            tokio::time::sleep(second / 4).await;
            clock.advance(second / 4);
        }
        assert_eq!(shop.ann.heard_texts(), [reply]);
        assert_eq!(calls.load(Ordering::SeqCst), attempts);
        shop.bot.stop().await.unwrap();
    }
}

#[tokio::test]
async fn ae5_a_tool_call_is_run_however_the_server_ends_it() {
    let case = async |reason: Option<&str>, index: u32| {
        let (shop, mut model) = Shop::open().await;
        shop.ann.says("Refund A17").await;
        let mut answer = model.stream().await;
        answer.tool_call(index, "refund", A17).await;
        let repeated = json!({ "index": index, "id": null, "function": { "name": "refund" } });
        answer.delta(json!({ "tool_calls": [repeated] })).await;
        match reason {
            Some(reason) => answer.finish(reason).await,
            None => answer.done().await,
        }
        shop.ann.hears("Refund 20 EUR for order A17?").await.taps("Yes").await;
        let tool = [format!("assistant: {A17}"), "tool: The order was refunded.".to_owned()];
        assert!(model.answer("Done.").await.ends_with(&tool));
        shop.ann.hears("Done.").await.says("Thanks").await;
        let prompt = model.answer("Welcome.").await;
        assert_eq!(prompt[prompt.len() - 4..][..2], tool, "{prompt:#?}");
        assert_eq!(prompt.iter().filter(|line| line.starts_with("tool")).count(), 1);
        assert_eq!(*shop.requests.lock(), ["refund 20 EUR for A17"]);
    };
    tokio::join!(case(Some("tool_calls"), 0), case(Some("stop"), 1), case(None, 7));
}

#[tokio::test]
async fn ae5_nothing_is_refunded_without_a_known_order_a_confirmation_and_an_approval() {
    let (shop, mut model) = Shop::open().await;
    let (ann, result) = (&shop.ann, async |model: &mut ModelServer| {
        let result = model.answer("No refund.").await.pop().unwrap();
        shop.ann.hears("No refund.").await;
        result
    });
    ann.says("Refund Z9").await;
    model.refund("Z9").await;
    assert_eq!(result(&mut model).await, "tool: There is no such tool or order.");

    ann.says("Refund A17").await;
    model.refund("A17").await;
    let old_question = ann.hears_any().await;
    ann.taps("No").await;
    assert_eq!(result(&mut model).await, "tool: The customer declined the refund.");

    ann.says("Refund B42").await;
    model.refund("B42").await;
    let question = ann.hears_any().await;
    assert_eq!(question.text, "Refund 500 EUR for order B42?");
    ann.taps_in(&old_question, "Yes").await.taps_in(&question, "No").await;
    let declined = model.answer("Declined.").await.pop().unwrap();
    assert_eq!(declined, "tool: The customer declined the refund.");
    while ann.hears_any().await.text != "Declined." {}

    ann.says("Refund B42 after all").await;
    model.refund("B42").await;
    ann.hears("Refund 500 EUR for order B42?").await.taps("Yes").await;
    ann.hears("A manager will review your refund.").await.says("Well?").await;
    ann.hears("Your refund is being reviewed. Send `cancel` to withdraw it.").await;
    shop.bot.handle().signal(ann.chat(), "approved-B42", false).await.unwrap();
    assert_eq!(result(&mut model).await, "tool: The manager did not approve the refund.");
    assert_eq!(*shop.requests.lock(), ["review B42 for chat:ann"]);
}

#[tokio::test]
async fn ae5_a_stopped_answer_keeps_its_text_and_runs_no_tool() {
    let (shop, mut model) = Shop::open().await;
    shop.ann.says("Refund A17").await;
    let mut answer = model.stream().await;
    answer.tool_call(0, "refund", A17).await;
    answer.text("One moment").await;
    shop.ann.sees_preview("One moment").await;
    shop.ann.says("stop").await.hears("One moment").await;
    answer.closed().await;
    shop.ann.says("Hello").await;
    let prompt = model.answer("Hello.").await;
    assert_eq!(prompt, ["user: Refund A17", "assistant: One moment", "user: Hello"]);
    shop.ann.hears("Hello.").await;
}

#[test]
fn ae5_a_crash_at_any_commit_neither_repeats_nor_loses_a_refund() {
    let test = CrashTest::new(|builder, calls| {
        let model = simulated(|request| {
            let function = json!({ "name": "refund", "arguments": r#"{"order":"B42"}"# });
            let call = json!({ "id": "call-1", "function": function });
            stream::iter([match request["tools"].is_null() {
                true => json!({ "content": "Refunded." }),
                false => json!({ "content": "Of course.", "tool_calls": [call] }),
            }])
        });
        example::bot(builder, model, Arc::new(move |key, what| calls.record_idempotent(key, what)))
    });
    let asked = test.says("ann", "Refund B42").advance(Duration::from_secs(2));
    let report = asked.taps("ann", "Yes").signal("ann", "approved-B42", true).run();
    assert_eq!(report.calls, ["review B42 for chat:ann", "refund 500 EUR for B42"]);
    assert_eq!(report.replies.len(), 4, "{:?}", report.replies);
    assert_eq!(report.replies[3], "Refunded.");
}
