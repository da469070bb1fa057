//! A real node with a handler whose database is down, whose code fails, or whose secret changes.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use axum::Json;
use axum::http::StatusCode;
use futures_util::future::join_all;
use serde_json::{Value, json};
use support::cluster::{Cluster, Options, free_address};
use support::demo::Demo;

const OLD: &str = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
const NEW: &str = "a-new-secret-without-a-prefix";

async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !is_true().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

struct Node {
    cluster: Cluster,
    demo: Demo,
}

impl Node {
    async fn start(handler: SocketAddr, flags: &[&str]) -> Self {
        let (mut options, url) = (Options::nodes(1), format!("http://{handler}/"));
        let args = [&["--demo-webhook", "--handler-url", &url], flags].concat();
        options.args.extend(args.into_iter().map(str::to_owned));
        let cluster = Cluster::start(options).await;
        Self { demo: Demo::new(cluster.public()), cluster }
    }

    /// Starts a node whose handler maps a message's text to a response.
    async fn with(
        respond: impl Fn(&str) -> (StatusCode, String) + Clone + Send + Sync + 'static,
    ) -> Self {
        let listener = tokio::net::TcpListener::bind(free_address()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let turn = async move |Json(turn): Json<Value>| {
            respond(turn["messages"][0]["text"].as_str().unwrap())
        };
        let routes = axum::Router::new().route("/", axum::routing::post(turn));
        tokio::spawn(axum::serve(listener, routes).into_future());
        Self::start(address, &[]).await
    }

    async fn send(&self, chat: &str, text: &str) {
        self.demo.post(0, &format!("{chat}-{text}"), chat, text).await;
    }

    async fn expect(&self, chat: &str, expected: &[&str]) {
        until(&format!("{expected:?} in {chat}"), async || {
            let replies = self.demo.replies(0, chat).await;
            let texts: Vec<&str> = replies.iter().map(|reply| &*reply.text).collect();
            assert!(expected.starts_with(&texts), "{chat}: {texts:?}");
            texts == expected
        })
        .await;
    }

    async fn logs(&self, text: &str, times: usize) {
        until(text, async || self.cluster.nodes[0].printed().matches(text).count() >= times).await;
    }

    /// Runs a subcommand, and returns all of its output.
    fn run(&self, arguments: &str) -> String {
        let output = Command::new(env!("CARGO_BIN_EXE_botmesh"))
            .args(arguments.split(' '))
            .args(["--cluster", &self.cluster.nodes[0].cluster.to_string(), "--secret-file"])
            .arg(self.cluster.root().join("secret"))
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    #[track_caller]
    fn prints(&self, arguments: &str, expected: &str) {
        let output = self.run(arguments);
        assert!(output.contains(expected), "{arguments}: {output}");
    }

    async fn has_dead_letters(&self, count: usize) {
        until("the dead letters", async || {
            self.run("dead list").matches("failed after").count() == count
        })
        .await;
    }
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn check_sdk(command: &mut Command) {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    let dir = dir.path();
    command.current_dir(dir).env("BOTMESH_HANDLER_LISTEN", address.to_string());
    command.env_remove("BOTMESH_HANDLER_SECRET").env("BOTMESH_HANDLER_SECRET_FILE", "handler");
    let missing = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(missing.contains("cannot read BOTMESH_HANDLER_SECRET_FILE"), "{missing}");
    for file in ["handler", "node"] {
        replace(dir, file, OLD);
    }
    let _handler = Process(command.stderr(Stdio::null()).spawn().unwrap());
    let node =
        Node::start(address, &["--handler-secret-file", dir.join("node").to_str().unwrap()]).await;
    check_outage(&node, dir).await;
    check_exceptions(&node).await;
    check_rotation(&node, dir, address).await;
}

fn replace(dir: &Path, file: &str, text: &str) {
    fs::write(dir.join("draft"), format!("{text}\n")).unwrap();
    fs::rename(dir.join("draft"), dir.join(file)).unwrap();
}

async fn check_outage(node: &Node, dir: &Path) {
    replace(dir, "down", "");
    node.send("order", "order").await;
    node.expect("order", &["What?"]).await;
    let chats =
        [("order", "tea"), ("declared", "declared"), ("raised", "raised"), ("stream", "stream")];
    for (chat, text) in chats {
        node.send(chat, text).await;
        node.send(chat, "next").await;
    }
    let queries = || fs::read_to_string(dir.join("queries")).unwrap_or_default();
    until("more than five attempts", async || {
        chats.iter().all(|(chat, _)| queries().matches(chat).count() > 5)
    })
    .await;
    node.send("other", "hello").await;
    node.expect("other", &["hello 1"]).await;
    node.logs("the service \"other\" is unavailable", 1).await;
    fs::remove_file(dir.join("down")).unwrap();
    node.expect("order", &["What?", "saved", "next 1"]).await;
    node.expect("declared", &["declared 1", "next 1"]).await;
    node.expect("raised", &["raised 1", "next 1"]).await;
    node.expect("stream", &["saved", "stream 1", "next 1"]).await;
    assert_eq!(BTreeSet::from_iter(queries().lines()).len(), chats.len(), "the call has one key");
}

async fn check_exceptions(node: &Node) {
    node.send("ann", "bug").await;
    node.send("ann", "order").await;
    node.expect("ann", &["FAILED", "What?"]).await;
    node.prints("chat show demo:ann", "conversation  order, waiting");
    node.demo.post(0, "answer", "ann", "bug").await;
    node.has_dead_letters(2).await;
    node.prints("dead list", "the handler failed in checkout (outage");
    node.prints("dead list", "the conversation order failed in checkout (outage");
}

async fn check_rotation(node: &Node, dir: &Path, handler: SocketAddr) {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    assert_eq!(http.get(format!("http://{handler}/")).send().await.unwrap().status(), 401);
    let both = format!("{NEW}\n{OLD}");
    let steps =
        [("node", &*both), ("handler", NEW), ("node", NEW), ("handler", &*both), ("node", OLD)];
    for (step, (file, text)) in steps.into_iter().enumerate() {
        replace(dir, file, text);
        node.logs("reloaded the handler secret", step / 2 + 1).await;
        node.send(&format!("step{step}"), "hello").await;
        node.expect(&format!("step{step}"), &["hello 1"]).await;
    }
    replace(dir, "handler", "");
    replace(dir, "node", "short");
    node.logs("failed to reload the handler secret", 1).await;
    node.send("invalid", "hello").await;
    node.expect("invalid", &["hello 1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ou1_ou2_ou8_python_waits_for_services_locates_exceptions_and_rotates_its_secret() {
    let Some(python) = crate::python::python() else { return };
    let (sdk, mut command) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python"), Command::new(python));
    check_sdk(command.arg("-B").arg(sdk.join("tests/outage_bot.py")).env("PYTHONPATH", sdk)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ou1_ou2_ou8_typescript_waits_for_services_locates_exceptions_and_rotates_its_secret() {
    let Some(out) = crate::typescript::build("outages") else { return };
    check_sdk(Command::new("node").arg(out.join("clients/typescript/tests/outage.js"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ou3_ou4_1100_dead_letters_survive_a_restart_and_are_retried_in_order() {
    let is_fixed = Arc::new(AtomicBool::new(false));
    let works = is_fixed.clone();
    let mut node = Node::with(move |text| match works.load(SeqCst) {
        true => (StatusCode::OK, json!({ "say": text }).to_string()),
        false => (StatusCode::BAD_REQUEST, json!({ "error": { "retry": false } }).to_string()),
    })
    .await;
    let (chats, texts) =
        (Vec::from_iter((0..220).map(|n| format!("c{n}"))), ["a", "b", "c", "d", "e"]);
    for text in texts {
        join_all(chats.iter().map(|chat| node.send(chat, text))).await;
    }
    node.has_dead_letters(1_100).await;
    node.prints("dead retry --all", "1100 queued for retry, 0 skipped");
    node.has_dead_letters(1_100).await;
    node.cluster.nodes[0].signal(rustix::process::Signal::TERM);
    node.cluster.nodes[0].wait_ended(Duration::from_secs(120)).await;
    node.cluster.restart(0).await;
    is_fixed.store(true, SeqCst);
    node.prints("dead retry --dry-run", "required");
    node.prints("dead retry 1 --dry-run", "cannot be used with");
    node.prints("dead retry --since yesterday", "use an age such as 2h");
    node.prints("dead retry --all --dry-run", "1100 would be retried");
    assert!(node.run("dead retry --since 2999-01-01T00:00:00Z").starts_with("0 queued"));
    node.prints("dead retry --chat demo:c1", "5 queued");
    node.prints("dead retry --since 1h", "1095 queued");
    for chat in &chats {
        node.expect(chat, &texts).await;
    }
    node.prints("dead list", "no dead letters");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn ou7_rejecting_a_response_takes_at_most_three_times_its_size() {
    const BYTES: usize = 24_000_000;
    let items = |count| r#"{"a":0},"#.repeat(count) + "0";
    let node = Node::with(move |text| {
        let body = match text {
            "state" => format!(r#"{{"state":[{}]}}"#, items(BYTES / 8)),
            "say" => format!(r#"{{"say":[{}]}}"#, items(20_000)),
            "native" => format!(r#"{{"say":[{{"native":{{"json":[{}]}}}}]}}"#, items(200_000)),
            "unknown" => format!(r#"{{"other":[{}]}}"#, items(200_000)),
            "truncated" => format!(r#"{{"enter":{{"input":[{}"#, items(200_000)),
            // Escapes and whitespace do not count.
            _ => format!(
                r#"{{"say":"ok","state":["{}"{}]}}"#,
                r"\u00e9".repeat(100_000),
                " ".repeat(300_000)
            ),
        };
        (StatusCode::OK, body)
    })
    .await;
    let peak = || {
        let status =
            fs::read_to_string(format!("/proc/{}/status", node.cluster.nodes[0].pid())).unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
        words.nth(1).unwrap().parse::<usize>().unwrap() * 1_024
    };
    node.send("valid", "valid").await;
    node.expect("valid", &["ok"]).await;
    let before = peak();
    for (text, error) in [
        ("state", "field `state`: it is 24000003 bytes"),
        ("say", "it has 20001 replies"),
        ("native", "field `say[0].native.json`: it is"),
        ("unknown", "field `other`: the body exceeds the limit of 250000 JSON values"),
        ("truncated", "field `enter.input`: it is"),
    ] {
        node.send(text, text).await;
        node.logs(error, 1).await;
    }
    let growth = peak().saturating_sub(before);
    println!("the peak grew by {growth} bytes");
    assert!(growth <= 3 * BYTES);
}
