//! An operator checks a deploy, finds held conversations, and ends or restarts them.

use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use support::cluster::{Arena, Cluster, Options, example};
use support::demo::Demo;
use support::programs::have;

use super::{PATIENCE, assert_contains, client, diagnosis, get, printed, problem, run};

const SHOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operator/console/shop.py");
/// The interpreter of the virtual environment that `tests/install` creates.
const PYTHON: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/../uvicorn/bin/python");
const TOKEN: &str = "a-signal-token-that-is-long-enough";
const ENV: [(&str, &str); 4] = [
    ("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python")),
    ("PYTHONDONTWRITEBYTECODE", "1"),
    ("BOTMESH_DEMO_WEBHOOK", "true"),
    ("BOTMESH_SIGNAL_TOKEN", TOKEN),
];

/// A node with a Python handler. Ann has paid, and Bob is at the first question.
struct Shop {
    cluster: Cluster,
    effects: String,
    _arena: Arena,
}

impl Shop {
    async fn open() -> Self {
        let _arena = Arena::enter().await;
        let env = ENV.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let cluster = Cluster::prepare(&Options { env, ..Options::nodes(1) });
        let effects = cluster.root().join("effects").display().to_string();
        let mut shop = Self { cluster, effects, _arena };
        shop.deploy("first").await;
        shop.says("ann", "hi", "Pay 10?").await;
        shop.says("ann", "yes", "Where to?").await;
        shop.says("bob", "hi", "Pay 10?").await;
        shop
    }

    async fn deploy(&mut self, version: &str) {
        let node = &mut self.cluster.nodes[0];
        if node.runs() {
            node.signal(rustix::process::Signal::TERM);
            node.wait_ended(PATIENCE).await;
        }
        node.start(&["--bootstrap", "--", PYTHON, SHOP, version, &self.effects]);
        self.cluster.wait_ready(0).await;
    }

    async fn says(&self, chat: &str, text: &str, reply: &str) {
        let (demo, id) = (Demo::new(self.cluster.public()), uuid::Uuid::new_v4().to_string());
        demo.post(0, &id, chat, text).await;
        assert_contains(&demo.answer_to(0, &id, chat, PATIENCE).await.text, &[reply]);
    }

    fn effects(&self) -> Vec<String> {
        std::fs::read_to_string(&self.effects).unwrap().lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn expect(&self, command: &str, code: i32, parts: &[&str]) {
        let output = run(&self.cluster, 0, &command.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_contains(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), parts);
    }

    #[track_caller]
    fn check(&self, version: &str, flags: &[&str], code: i32, parts: &[&str]) {
        let mut command = check(Command::new(env!("CARGO_BIN_EXE_botmesh")), &self.cluster);
        // A node's configuration must not lead the new code to that node.
        command.envs(ENV).env("BOTMESH_HANDLER_TURN_URL", self.cluster.nodes[0].public_base());
        command.args(flags).args(["--", PYTHON, SHOP, version, &self.effects]);
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_contains(&String::from_utf8_lossy(&output.stdout), parts);
        assert_contains(&String::from_utf8_lossy(&output.stderr), &["outside `once`"]);
    }

    async fn metric(&self, line: &str) {
        let (url, deadline) =
            (self.cluster.nodes[0].base() + "/metrics", Instant::now() + PATIENCE);
        loop {
            let scrape = client().get(&url).send().await.unwrap().text().await.unwrap();
            if scrape.lines().any(|found| found.strip_prefix("botmesh_") == Some(line)) {
                return;
            }
            assert!(Instant::now() < deadline, "no {line} in {scrape}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

fn check(mut program: Command, cluster: &Cluster) -> Command {
    program.args(["deploy", "check", "--cluster", &cluster.nodes[0].cluster.to_string()]);
    program.arg("--dir").arg(cluster.root());
    program
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ch14_a_check_reports_each_change_and_has_no_effect() {
    if !have(&[PYTHON]) {
        return;
    }
    let shop = Shop::open().await;
    let rows = async || get(&shop.cluster, 0, "/bot/conversations/rows?chat=demo:ann").await;
    let before = rows().await;
    shop.check("first", &[], 0, &["2 continue, 0 asked again, 0 newly held"]);
    shop.check("repriced", &[], 6, &["1 asked again, 1 newly held", "question 1", "\"charge\""]);
    shop.check("renamed", &["--allow-held", "--json"], 0, &["\"newly_held\": 2", "demo:bob"]);
    shop.check("extended", &[], 0, &["2 continue", "up to call \"notify\""]);
    shop.check("broken", &["--allow-held"], 6, &["2 failed", "check=1"]);
    shop.expect("deploy check", 2, &["no code to check"]);
    assert_eq!((rows().await, shop.effects().len()), (before, 1));
    shop.says("ann", "home", "Shipped.").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ch14_a_rust_program_checks_its_own_flows_on_every_page() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let demo = Demo::new(cluster.public());
    let order = async |chat: String| {
        demo.post(0, &chat, &chat, "order").await;
        demo.answer_to(0, &chat, &chat, PATIENCE).await;
    };
    join_all((0..101).map(|number| order(format!("c{number}")))).await;
    assert_contains(&printed(&cluster, 0, &["conversation", "list"]), &["order  101   0"]);
    for (case, expected) in [("demo", "101 continue"), ("app", "no flow with that name")] {
        let mut command = check(Command::new(example("configured")), &cluster);
        let output = command.env("CASE", case).output().unwrap();
        assert_contains(&format!("{output:?}"), &[expected]);
    }
    assert_contains(&printed(&cluster, 0, &["conversation", "end", "order"]), &["101 ended"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ch3_a_hold_is_visible_and_a_restart_past_a_call_needs_confirmation() {
    if !have(&[PYTHON]) {
        return;
    }
    let mut shop = Shop::open().await;
    shop.deploy("repriced").await;
    shop.says("ann", "private street", "paused").await;
    let (why, key) = ("question 1 differs from the one that the user saw", &shop.effects()[0]);
    shop.expect("conversation list", 0, &["pay   2     1"]);
    shop.expect("conversation list --held --json", 0, &["demo:ann", why, "private street"]);
    shop.expect("chat show demo:ann", 0, &["conversation  pay", why, "kept answer", "charge"]);
    shop.check("repriced", &[], 0, &["0 newly held, 1 already held"]);
    shop.check("first", &[], 0, &["2 continue", "matches again"]);
    assert_contains(&problem(&shop.cluster, 0, "conversation_held").await, &["pay", why]);
    let (text, _) = diagnosis(&shop.cluster, 0, "demo:ann", "conversation_held").await;
    assert_contains(&text, &["pay", why]);
    shop.metric(&format!(r#"conversations_held{{conversation="pay",difference="{why}"}} 1"#)).await;

    shop.expect("conversation restart pay --held", 6, &["charge (succeeded", key, "--yes"]);
    shop.expect("conversation restart pay --held --yes", 0, &["demo:ann", "1 restarted"]);
    shop.expect("conversation restart pay --chat demo:bob", 0, &["demo:bob", "1 restarted"]);
    shop.expect("conversation end pay --held", 6, &["no open conversation"]);
    shop.expect("conversation leftovers", 0, &[key, "private street"]);
    shop.says("ann", "yes", "Where to?").await;
    assert_ne!(&shop.effects()[1], key);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ch4_the_calls_and_signals_of_an_ended_conversation_stay_until_they_are_dismissed() {
    if !have(&[PYTHON]) {
        return;
    }
    let shop = Shop::open().await;
    let signal = client().post(shop.cluster.nodes[0].public_base() + "/signals/paid");
    let signal = signal.bearer_auth(TOKEN).json(&json!({ "chat": "demo:ann", "value": "private" }));
    assert_eq!(signal.send().await.unwrap().status(), 202);
    shop.expect("conversation end pay", 0, &["2 ended"]);
    shop.expect("conversation list", 0, &["no open conversations"]);
    shop.expect("conversation leftovers --chat demo:bob", 0, &["no leftovers"]);
    shop.expect("conversation leftovers --chat demo:ann", 0, &["paid \"private\"", "receipt"]);
    shop.expect("chat show demo:ann", 0, &["leftovers     1"]);
    shop.metric(r#"leftovers_stored{kind="signal"} 1"#).await;
    assert_contains(
        &problem(&shop.cluster, 0, "leftovers").await,
        &["1 started call and 1 signal"],
    );
    let (_, page) = diagnosis(&shop.cluster, 0, "demo:ann", "idle").await;
    assert_eq!(page["leftovers"][0]["signals"], json!(["paid"]));

    let listed = printed(&shop.cluster, 0, &["conversation", "leftovers", "--json"]);
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let dismiss =
        format!("conversation dismiss {}", listed["leftovers"][0]["id"].as_str().unwrap());
    shop.expect(&dismiss, 0, &["1 dismissed"]);
    shop.expect(&dismiss, 6, &["no leftover has the id"]);
    shop.metric(r#"leftovers_stored{kind="signal"} 0"#).await;
}
