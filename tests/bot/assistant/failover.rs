//! Three real processes of `examples/assistant.rs`, and of the demo bot, which are killed in mid-answer.

use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options, example};

use crate::assistant::model_server::{ModelServer, PATIENCE, Request};

const SIGNAL_TOKEN: &str = "a-token-that-only-the-manager-knows";

/// Starts supervised nodes. Their lease is long, so that a loaded machine causes no failover. Each node sends its index
/// to the model as its API key.
async fn start(options: Options, model_url: &str, config: &str) -> Cluster {
    let mut options = options.lease("60s");
    options.args.extend(["--shutdown-timeout".to_owned(), "2s".to_owned()]);
    Cluster::start_prepared(&options, Arena::enter().await, |cluster| {
        let file = cluster.root().join("botmesh.toml");
        std::fs::write(&file, config).unwrap();
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            node.supervised = true;
            let env = [
                ("MODEL_URL", model_url),
                ("MODEL_KEY", &index.to_string()),
                ("BOTMESH_SIGNAL_TOKEN", SIGNAL_TOKEN),
                ("BOTMESH_CONFIG", file.to_str().unwrap()),
            ];
            node.env.extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
    })
    .await
}

async fn assistant(config: &str) -> (Cluster, ModelServer) {
    let model = ModelServer::start().await;
    (start(Options::nodes(3).program(example("assistant")), &model.url, config).await, model)
}

fn writer(request: &Request) -> usize {
    request.key.parse().unwrap()
}

fn pid(cluster: &Cluster, node: usize) -> i32 {
    std::fs::read_to_string(cluster.nodes[node].dir.join("pid")).unwrap().trim().parse().unwrap()
}

/// Kills a node's bot. Its supervisor reports the crash and restarts the node.
fn kill(cluster: &Cluster, node: usize) {
    kill_process(Pid::from_raw(pid(cluster, node)).unwrap(), Signal::KILL).unwrap();
}

/// Counts the requests to the shop's system that start with `what`, on all nodes.
fn shop_requests(cluster: &Cluster, what: &str) -> usize {
    cluster.nodes.iter().map(|node| node.printed().matches(&format!("shop: {what}")).count()).sum()
}

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

/// Posts until the node accepts the request.
async fn post(cluster: &Cluster, node: usize, path: &str, body: Value) {
    let url = format!("{}{path}", cluster.nodes[node % 3].public_base());
    let until = Instant::now() + PATIENCE;
    loop {
        let mut request = http().post(&url).json(&body);
        if path.starts_with("/signals") {
            request = request.bearer_auth(SIGNAL_TOKEN).header("idempotency-key", "ticket-1");
        }
        match request.send().await.map(|response| response.status()) {
            Ok(status) if status.is_success() => return,
            Ok(status) => assert_eq!(status, 503, "{path}"),
            Err(_) => {}
        }
        assert!(Instant::now() < until, "{url} is unavailable");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn send(cluster: &Cluster, node: usize, chat: &str, text: &str) {
    let body = json!({ "id": uuid::Uuid::new_v4(), "chat": chat, "text": text });
    post(cluster, node, "/webchat/messages", body).await;
}

/// The bot's side of a chat, as the page shows it.
struct Page {
    events: reqwest::Response,
    buffer: Vec<u8>,
    /// The id and text of each message, and whether the text is final.
    bubbles: Vec<(String, String, bool)>,
}

impl Page {
    async fn open(cluster: &Cluster, node: usize, chat: &str) -> Self {
        let base = cluster.nodes[node % 3].public_base();
        let request = http().get(format!("{base}/webchat/events?chat={chat}&live=1"));
        let events = request.send().await.unwrap().error_for_status().unwrap();
        let mut page = Self { events, buffer: Vec::new(), bubbles: Vec::new() };
        while page.read().await != "ready" {}
        page
    }

    /// Applies the next event, and returns its name.
    async fn read(&mut self) -> String {
        let end = loop {
            match self.buffer.windows(2).position(|two| two == b"\n\n") {
                Some(end) => break end,
                None => self.buffer.extend(self.events.chunk().await.unwrap().unwrap()),
            }
        };
        let event = String::from_utf8(self.buffer.drain(..end + 2).collect()).unwrap();
        let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("");
        let name = field("event:").trim();
        if name == "preview" || name == "reply" {
            let data: Value = serde_json::from_str(field("data:")).unwrap();
            let id = data[if name == "reply" { "id" } else { "stream" }].as_str().unwrap();
            if !self.bubbles.iter().any(|bubble| bubble.0 == id) {
                self.bubbles.push((id.to_owned(), String::new(), false));
            }
            let bubble = self.bubbles.iter_mut().find(|bubble| bubble.0 == id).unwrap();
            assert!(!bubble.2, "{event} follows the final reply");
            if data["append"] != true {
                bubble.1.clear();
            }
            bubble.1 += data["text"].as_str().unwrap_or_default();
            bubble.2 = name == "reply";
            if data["gone"] == true {
                self.bubbles.retain(|bubble| bubble.0 != id);
            }
        }
        name.to_owned()
    }

    /// Waits until the last message contains `text`, and returns its id.
    async fn shows(&mut self, text: &str, is_final: bool) -> String {
        let shown = async {
            loop {
                match self.bubbles.last() {
                    Some(last) if last.1.contains(text) && last.2 == is_final => {
                        return last.0.clone();
                    }
                    _ => drop(self.read().await),
                }
            }
        };
        let shown = tokio::time::timeout(PATIENCE, shown).await;
        shown.unwrap_or_else(|_| panic!("the page does not show {text:?}: {:?}", self.bubbles))
    }

    fn texts(&self) -> Vec<&str> {
        self.bubbles.iter().map(|bubble| &*bubble.1).collect()
    }
}

/// Waits until a Telegram chat shows messages that satisfy `is_expected`.
async fn telegram_shows(api: &BotApi, is_expected: impl Fn(&[&str]) -> bool) {
    let until = Instant::now() + PATIENCE;
    loop {
        let shown = api.shown(7);
        let texts: Vec<_> = shown.iter().map(|it| it["text"].as_str().unwrap().trim()).collect();
        if is_expected(&texts) {
            return;
        }
        assert!(Instant::now() < until, "the chat shows {texts:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ae1_another_node_finishes_the_message_on_the_page_and_does_not_repeat_the_refund() {
    let (mut cluster, mut model) = assistant("").await;
    let mut page = Page::open(&cluster, 1, "ann").await;
    send(&cluster, 0, "ann", "Refund B42").await;
    model.refund("B42").await;
    page.shows("Refund 500 EUR for order B42?", true).await;
    send(&cluster, 2, "ann", "Yes").await;
    page.shows("A manager will review", true).await;

    // The wait for the approval survives a crash of all nodes, and the manager approves twice.
    cluster.kill_all();
    cluster.restart_all().await;
    let approval = json!({ "chat": "webchat:ann", "value": true });
    post(&cluster, 0, "/signals/approved-B42", approval.clone()).await;
    post(&cluster, 1, "/signals/approved-B42", approval).await;

    let mut first = model.stream().await;
    let mut page = Page::open(&cluster, writer(&first) + 1, "ann").await;
    first.text("I have refunded your samovar, and I would like to").await;
    let message = page.shows("I would like to", false).await;
    assert_eq!(shop_requests(&cluster, "refund"), 1);
    kill(&cluster, writer(&first));

    let mut second = model.stream().await;
    assert_ne!(writer(&second), writer(&first));
    assert_eq!(second.prompt(), first.prompt());
    second.text("Refunded").await;
    assert_eq!(page.shows("Refunded", false).await, message);
    second.text(" 500 EUR.").await;
    second.finish("stop").await;
    assert_eq!(page.shows("Refunded 500 EUR.", true).await, message);
    assert_eq!(page.texts()[1..], ["A manager will review your refund.", "Refunded 500 EUR."]);
    assert_eq!([shop_requests(&cluster, "review"), shop_requests(&cluster, "refund")], [1, 1]);
    assert_eq!(model.calls(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn ae1_another_node_finishes_the_message_on_telegram_and_does_not_repeat_the_refund() {
    let api = BotApi::start().await;
    let config = format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url);
    let (cluster, mut model) = assistant(&config).await;
    api.says(7, "Refund A17");
    model.refund("A17").await;
    telegram_shows(&api, |texts| texts == ["Refund 20 EUR for order A17?"]).await;
    api.says(7, "Yes");

    // The first answer needs two messages. An edit of each proves that the cluster has stored its id.
    let mut first = model.stream().await;
    first.text("Your teapot").await;
    telegram_shows(&api, |texts| texts[1..] == ["Your teapot"]).await;
    first.text(&" is refunded.".repeat(400)).await;
    telegram_shows(&api, |texts| texts.len() == 3).await;
    first.text(" And").await;
    telegram_shows(&api, |texts| texts.len() == 3 && texts[2].ends_with("And")).await;
    kill(&cluster, writer(&first));

    let mut second = model.stream().await;
    assert_ne!(writer(&second), writer(&first));
    second.text("Refunded").await;
    telegram_shows(&api, |texts| texts[1] == "Refunded").await;
    second.text(" **20 EUR**.").await;
    second.finish("stop").await;
    telegram_shows(&api, |texts| texts[1..] == ["Refunded 20 EUR."]).await;
    assert_eq!(api.sent_to(7).len(), 3, "the second node sent no new message");
    assert_eq!((shop_requests(&cluster, "refund"), model.calls()), (1, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn ae2_stops_and_bursts_work_through_any_node() {
    let (cluster, mut model) = assistant("").await;
    let mut page = Page::open(&cluster, 1, "ann").await;
    for (path, text) in [("/webchat/messages", "By word"), ("/webchat/stop", "By button")] {
        send(&cluster, 0, "ann", "Tell me about tea").await;
        let mut answer = model.stream().await;
        answer.text(text).await;
        let message = page.shows(text, false).await;
        let stop = json!({ "id": text.replace(' ', "-"), "chat": "ann", "text": "stop" });
        post(&cluster, writer(&answer) + 1, path, stop).await;
        answer.closed().await;
        assert_eq!(page.shows(text, true).await, message);
    }

    send(&cluster, 0, "ann", "Hello").await;
    let mut answer = model.stream().await;
    for (node, text) in ["one", "two", "three"].into_iter().enumerate() {
        send(&cluster, node, "ann", text).await;
    }
    answer.text("Hello.").await;
    answer.finish("stop").await;
    assert_eq!(model.answer("All three.").await.pop().unwrap(), "user: one\ntwo\nthree");
    page.shows("All three.", true).await;
    assert_eq!(page.texts(), ["By word", "By button", "Hello.", "All three."]);
    assert_eq!(model.calls(), 4);

    // A burst in an idle chat. On a loaded machine, the test can fail to send it quickly enough, and sends another.
    for round in 0..20 {
        let (chat, began, before) = (format!("burst-{round}"), Instant::now(), model.calls());
        futures_util::future::join_all((0..3).map(|node| send(&cluster, node, &chat, "tea"))).await;
        let was_quick = began.elapsed() < Duration::from_millis(600);
        let mut answered = 0;
        while answered < 3 {
            answered += model.answer("Tea.").await.pop().unwrap().lines().count();
        }
        if was_quick {
            return assert_eq!(model.calls() - before, 1);
        }
    }
    panic!("the cluster never accepted three messages within 600 ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn ae3_an_answer_survives_a_shutdown_and_is_not_interrupted_by_a_drain() {
    let (mut cluster, mut model) = assistant("").await;
    send(&cluster, 0, "ann", "Tell me about tea").await;
    let mut first = model.stream().await;
    let stopped = writer(&first);
    let mut page = Page::open(&cluster, stopped + 1, "ann").await;
    first.text("Tea is a drink that").await;
    let message = page.shows("a drink that", false).await;
    cluster.nodes[stopped].signal(Signal::TERM);
    assert_eq!(model.answer("It is good.").await, ["user: Tell me about tea"]);
    assert_eq!(page.shows("It is good.", true).await, message);
    cluster.nodes[stopped].wait_ended(PATIENCE).await;
    cluster.restart(stopped).await;

    send(&cluster, stopped, "ann", "And coffee?").await;
    let mut answer = model.stream().await;
    let drained = writer(&answer);
    let mut page = Page::open(&cluster, drained + 1, "ann").await;
    answer.text("Coffee is").await;
    page.shows("Coffee is", false).await;
    let mut drain = tokio::process::Command::new(example("assistant"));
    drain.args(["drain", "--cluster", &cluster.nodes[drained].cluster.to_string()]);
    drain.arg("--secret-file").arg(cluster.root().join("secret"));
    let mut drain =
        drain.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let until = Instant::now() + PATIENCE;
    while cluster.is_ready(drained).await {
        assert!(Instant::now() < until, "the node does not drain");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    answer.text(" good too").await;
    page.shows("Coffee is good too", false).await;
    assert!(drain.try_wait().unwrap().is_none(), "the drain waits for the answer");
    answer.finish("stop").await;
    page.shows("Coffee is good too", true).await;
    assert!(drain.wait().await.unwrap().success());
    assert_eq!((page.texts(), model.calls()), (vec!["It is good.", "Coffee is good too"], 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn ae1_the_demo_shows_the_failover_that_the_readme_describes() {
    let cluster = start(Options::nodes(3), "", "").await;
    let mut page = Page::open(&cluster, 1, "ann").await;
    send(&cluster, 0, "ann", "/stream").await;
    let first = pid(&cluster, 0);
    let message = page.shows(&format!("`kill -9 {first}`"), false).await;
    kill(&cluster, 0);
    let taken_over = format!("has taken over this answer from process **{first}**");
    assert_eq!(page.shows(&taken_over, false).await, message);
    send(&cluster, 2, "ann", "stop").await;
    assert_eq!(page.shows("has taken over", true).await, message);
    assert!(!page.texts()[0].contains("stop button"), "the answer was stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn ae6_the_benchmark_reports_every_metric() {
    let _arena = Arena::enter().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = dir.path().join("stream.json");
    let mut bench = tokio::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    bench.args("bench stream --streams 6 --seconds 1 --runs 2 --kills 2 --json".split(' '));
    // With a fixed lease, a loaded machine causes no takeover.
    let output = bench.arg(&file).env("BOTMESH_LEASE", "60s").output().await.unwrap();
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{table}{}", String::from_utf8_lossy(&output.stderr));
    println!("{table}");
    let report: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let metric = |name: &str| report["figures"][name]["p50"].as_f64().expect(name);
    for name in [
        "entries_per_answer_page",
        "entries_per_answer_edits",
        "first_token_to_preview",
        "stop_to_final_reply",
        "concurrent_streams",
        "tokens_per_stream_slowest",
        "kill_follower_to_next_preview",
        "kill_leader_to_next_preview",
    ] {
        assert!(metric(name) > 0.0, "{table}");
    }
    // A loaded machine adds unrelated log entries, for example by an election. AS8 checks the upper limits.
    for name in ["memory_per_stream", "entries_per_further_message", "entries_per_preview"] {
        assert!(metric(name).is_finite(), "{table}");
    }
    assert_eq!([&report["lost"], &report["doubled"]], [0, 0], "{table}");
}

#[tokio::test]
async fn ap6_the_binary_accepts_uploads_by_default_only_as_a_demo() {
    for (config, limit) in [("", 1 << 20), ("demo_webhook = false", 0)] {
        let cluster = start(Options::nodes(1), "", config).await;
        let url = format!("{}/webchat/nodes", cluster.nodes[0].public_base());
        let nodes: Value = reqwest::get(url).await.unwrap().json().await.unwrap();
        assert_eq!(nodes["upload_bytes"], limit, "{config:?}");
    }
}
