//! Three nodes and a handler process, any of which is killed.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::post;
use futures_util::future::join_all;
use reqwest::Method;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::{Value, json};
use support::api::Request;
use support::cluster::{Cluster, Options, free_address};
use support::demo::Demo;

const LISTEN: &str = "TEST_HANDLER_LISTEN";
const PATIENCE: Duration = Duration::from_secs(120);

/// Replies with the text, the chat's count of messages and the attempt.
///
/// `ask` also starts a conversation with one question. `poison` kills the process, and `slow` is in flight for a second.
async fn respond(http: reqwest::Client, body: Bytes) -> (StatusCode, String) {
    let turn: Value = serde_json::from_slice(&body).unwrap();
    let mut text = turn["messages"][0]["text"].as_str().unwrap().to_owned();
    let is_conversation = !turn["conversation"].is_null();
    if is_conversation {
        let ask = http.post(turn["turn"]["url"].as_str().unwrap());
        let ask = ask.bearer_auth(turn["turn"]["token"].as_str().unwrap());
        let answer = async {
            let response =
                ask.json(&json!({ "op": "ask", "content": "Which?" })).send().await.ok()?;
            Some(response.json::<Value>().await.ok()?["result"]["value"].as_str()?.to_owned())
        };
        // The conversation is suspended, or its node is gone.
        let Some(answer) = answer.await else {
            return (StatusCode::INTERNAL_SERVER_ERROR, String::new());
        };
        text = answer;
    }
    let millis = match text.as_str() {
        "slow" => 1_000,
        "poison" => 200,
        _ => rand::random_range(0..80),
    };
    tokio::time::sleep(Duration::from_millis(millis)).await;
    if text == "poison" {
        kill_process(getpid(), Signal::KILL).unwrap();
    }
    let count = turn["state"]["count"].as_u64().unwrap_or(0) + 1;
    let say = format!("{text} {count} @{}", turn["attempt"]);
    let enter = (text == "ask" && !is_conversation).then(|| json!({ "name": "question" }));
    (StatusCode::OK, json!({ "say": say, "state": { "count": count }, "enter": enter }).to_string())
}

#[tokio::test]
#[ignore = "runs as the child of the other tests here"]
async fn handler() {
    let listener = tokio::net::TcpListener::bind(std::env::var(LISTEN).unwrap()).await.unwrap();
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let turn = async move |body: Bytes| {
        let (status, body) = respond(http, body).await;
        (status, [("content-type", "application/json")], body)
    };
    axum::serve(listener, axum::Router::new().route("/", post(turn))).await.unwrap();
}

struct Handler {
    address: SocketAddr,
    process: Option<Child>,
}

impl Handler {
    fn start(&mut self) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "failures::handler", "--nocapture"]);
        command.env(LISTEN, self.address.to_string()).stdout(Stdio::null());
        assert!(self.process.replace(command.spawn().unwrap()).is_none());
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Restarts the process if it has ended, and returns whether it had.
    fn revive(&mut self) -> bool {
        let ended = self.process.take_if(|process| process.try_wait().unwrap().is_some());
        ended.map(|_| self.start()).is_some()
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts the nodes, but not the handler.
async fn start() -> (Cluster, Demo, Handler) {
    let (address, mut options) = (free_address(), Options::nodes(3));
    let args = ["--demo-webhook", "--handler-url", &format!("http://{address}/")];
    options.args.extend(args.map(str::to_owned));
    let cluster = Cluster::start(options).await;
    let demo = Demo::new(cluster.public());
    (cluster, demo, Handler { address, process: None })
}

async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_true().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until the chat has exactly these replies, and returns how many of them needed a retry.
async fn expect_replies(demo: &Demo, chat: &str, expected: &[String]) -> usize {
    let mut replies = Vec::new();
    until(&format!("{chat} has the replies {expected:?}"), async || {
        replies = demo.replies(rand::random_range(0..3), chat).await;
        let texts: Vec<&str> =
            replies.iter().filter_map(|one| one.text.split(" @").next()).collect();
        assert_eq!(texts, expected[..texts.len().min(expected.len())], "{chat}: {replies:?}");
        texts.len() == expected.len()
    })
    .await;
    replies.iter().filter(|one| one.text.contains('@') && !one.text.ends_with("@1")).count()
}

/// Sends the texts through random nodes without waiting for replies, and returns the replies that they must get.
async fn send(demo: &Demo, chat: &str, texts: &[&str]) -> Vec<String> {
    let mut expected = Vec::new();
    for (n, text) in (1..).zip(texts) {
        demo.post(rand::random_range(0..3), &format!("{chat}-{n}"), chat, text).await;
        expected.push(format!("{text} {n}"));
        expected.extend((*text == "ask").then(|| "Which?".to_owned()));
    }
    expected
}

async fn dead_letters(cluster: &Cluster) -> Vec<String> {
    let request = Request::new(Method::GET, "/bot/dead");
    let answer = cluster.api().call(0, &request).await.answer();
    let letters = answer.body["messages"].as_array().unwrap_or_else(|| panic!("{}", answer.body));
    letters.iter().map(|letter| letter["id"].as_str().unwrap().to_owned()).collect()
}

const SCRIPT: [&str; 8] = ["a", "b", "ask", "c", "d", "ask", "e", "f"];

#[tokio::test(flavor = "multi_thread")]
async fn hf1_kills_of_the_handler_and_of_nodes_lose_duplicate_and_reorder_nothing() {
    let (mut cluster, demo, mut handler) = start().await;
    handler.start();
    let (is_over, finished) = (AtomicBool::new(false), AtomicUsize::new(0));
    let user = async |user: u32| {
        let (mut chats, mut retried) = (Vec::new(), 0);
        while !is_over.load(SeqCst) {
            let chat = format!("u{user}c{}", chats.len());
            let expected = send(&demo, &chat, &SCRIPT).await;
            retried += expect_replies(&demo, &chat, &expected).await;
            chats.push((chat, expected));
            finished.fetch_add(1, SeqCst);
        }
        (chats, retried)
    };
    let kills = async {
        // No message can meet the five crashes that would make it a dead letter.
        for (kills_handler, kills_node) in [(true, false), (false, true), (true, true)].repeat(2) {
            let before = finished.load(SeqCst);
            until("the load runs", async || finished.load(SeqCst) >= before + 4).await;
            tokio::time::sleep(Duration::from_millis(rand::random_range(0..300))).await;
            let node = rand::random_range(0..3);
            if kills_node {
                cluster.nodes[node].kill();
            }
            if kills_handler {
                handler.kill();
                handler.start();
            }
            if kills_node {
                cluster.restart(node).await;
            }
        }
        is_over.store(true, SeqCst);
    };
    let (users, ()) = tokio::join!(join_all((0..8).map(user)), kills);
    assert!(users.iter().any(|(_, retried)| *retried > 0), "no kill interrupted a turn");
    // A duplicate could have arrived after a chat was checked.
    for (chat, expected) in users.iter().flat_map(|(chats, _)| chats) {
        expect_replies(&demo, chat, expected).await;
    }
    assert_eq!(dead_letters(&cluster).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn hf2_an_outage_of_the_handler_uses_no_attempts() {
    let (mut cluster, demo, mut handler) = start().await;
    let early = send(&demo, "early", &SCRIPT).await;
    handler.start();
    assert_eq!(expect_replies(&demo, "early", &early).await, 0);
    let mut asked = send(&demo, "asked", &["ask"]).await;
    expect_replies(&demo, "asked", &asked).await;

    handler.kill();
    demo.post(0, "answer", "asked", "tea").await;
    asked.push("tea 2".to_owned());
    let waiting = send(&demo, "waiting", &SCRIPT).await;
    // An ordinary failure would have used three attempts by now, and a rolling restart moves the messages.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for node in 0..3 {
        cluster.nodes[node].signal(Signal::TERM);
        assert!(cluster.nodes[node].wait_ended(PATIENCE).await.success());
        cluster.restart(node).await;
    }
    handler.start();
    let retried = [("asked", asked), ("waiting", waiting)]
        .map(async |(chat, expected)| expect_replies(&demo, chat, &expected).await);
    assert_eq!(join_all(retried).await, [0, 0]);
    assert_eq!(dead_letters(&cluster).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn hf3_only_the_message_that_crashes_the_handler_becomes_a_dead_letter() {
    let (cluster, demo, mut handler) = start().await;
    handler.start();
    expect_replies(&demo, "first", &send(&demo, "first", &["a"]).await).await;
    let innocent = async |n: u32| {
        let chat = format!("innocent{n}");
        expect_replies(&demo, &chat, &send(&demo, &chat, &["slow", "slow"]).await).await
    };
    let poison = async {
        demo.post(0, "poison", "eve", "poison").await;
        expect_replies(&demo, "eve", &send(&demo, "eve", &["next"]).await).await;
    };
    let mut crashes = 0;
    let restarts = async {
        loop {
            crashes += u32::from(handler.revive());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let (retried, ()) = tokio::select! {
        done = async { tokio::join!(join_all((0..4).map(innocent)), poison) } => done,
        never = restarts => never,
    };
    assert!(retried.iter().any(|retried| *retried > 0), "no other message was in flight");
    assert_eq!(dead_letters(&cluster).await, ["poison"]);
    assert!((2..=5).contains(&crashes), "{crashes}");
}
