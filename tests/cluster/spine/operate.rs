//! The verbs of operators, against a group whose bot talks to a platform.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;

/// How long anything that is going to happen may take.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) struct Operator {
    pub(crate) cluster: Cluster,
    pub(crate) api: BotApi,
    // The nodes read their configuration there, again at each start.
    _dir: tempfile::TempDir,
}

impl Operator {
    pub(crate) async fn start() -> Self {
        let api = BotApi::start().await;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("botmesh.toml");
        let provider =
            format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url);
        std::fs::write(&file, provider).unwrap();
        let mut options = Options::nodes(3).lease("2s");
        options.env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
        let cluster = Cluster::start(options).await;
        Self { cluster, api, _dir: dir }
    }

    /// Runs a verb against a node: its exit code, and what it printed.
    async fn ask(&self, node: usize, arguments: &[&str]) -> (i32, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
        command.args(arguments).args(["--cluster", &self.cluster.nodes[node].cluster.to_string()]);
        command.arg("--secret-file").arg(self.cluster.root().join("secret"));
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }

    /// Asks again until the answer holds this.
    async fn until(&self, arguments: &[&str], wanted: &str) -> String {
        let until = Instant::now() + PATIENCE;
        loop {
            let (_, said) = self.ask(0, arguments).await;
            if said.contains(wanted) {
                return said;
            }
            assert!(Instant::now() < until, "{arguments:?} does not say {wanted:?}: {said}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_what_was_given_up_is_listed_and_sent_again_and_a_chat_shows_where_it_stands() {
    let operator = Operator::start().await;
    let api = &operator.api;
    api.fail_next(400, "Bad Request: chat not found", json!({}));
    api.says(7, "hi");
    let listed = operator.until(&["dead", "list"], "chat not found").await;
    let id = listed.lines().nth(1).unwrap().split_whitespace().next().unwrap().to_owned();
    assert_eq!(api.sent_to(7), [""; 0]);
    assert_eq!(operator.ask(1, &["dead", "retry", "no-such"]).await.0, 6);
    let (code, said) = operator.ask(1, &["dead", "retry", &id]).await;
    assert!(code == 0 && said.contains("queued for retry"), "{said}");
    let until = Instant::now() + PATIENCE;
    while api.sent_to(7) != ["echo: hi"] {
        assert!(Instant::now() < until, "{:?}", api.sent_to(7));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    operator.until(&["dead", "list"], "no dead letters").await;

    api.says(8, "order");
    let shown = operator.until(&["chat", "show", "telegram:8"], "waiting in step").await;
    assert!(shown.contains("telegram:8") && !shown.contains("What would you like"), "{shown}");
    let (_, all) = operator.ask(2, &["chat", "show", "telegram:8", "--all"]).await;
    let all: Value = serde_json::from_str(&all).unwrap();
    assert_eq!(all["conversation"]["question"], 0);
    assert!(all["kept"]["conversation"].is_object(), "{all}");
    assert_eq!(operator.ask(2, &["chat", "show", "nonsense"]).await.0, 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn k1_with_two_bots_and_a_witness_any_one_may_die() {
    let (options, third) = (Options::nodes(3).lease("2s"), 2);
    let mut cluster = Cluster::start_prepared(&options, Arena::enter().await, |cluster| {
        cluster.nodes[third].env.push(("BOTMESH_WITNESS".to_owned(), "true".to_owned()));
    })
    .await;
    let demo = Demo::new(cluster.public());
    let says = async |node: usize, id: &str, text: &str| {
        demo.post(node, id, "ann", text).await;
        demo.answer_to(node, id, "ann", PATIENCE).await.text
    };
    assert_eq!(says(0, "m1", "order").await, "What would you like?");
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[third].pid()));
    let status = status.unwrap();
    let resident = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
    let kib: u64 = resident.split_whitespace().nth(1).unwrap().parse().unwrap();
    // Of its own; a build with debug information has more.
    let most = if cfg!(debug_assertions) { 80 } else { 40 };
    assert!(kib <= most << 10, "{resident}");
    cluster.nodes[0].kill();
    assert_eq!(says(1, "m2", "tea").await, "How many?");
    cluster.restart(0).await;
    cluster.wait_settled().await;
    cluster.nodes[third].kill();
    assert_eq!(says(0, "m3", "2").await, "Where to?");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_a_node_may_stop_only_while_the_others_are_a_majority() {
    let mut operator = Operator::start().await;
    operator.until(&["can-stop", "n2"], "can be stopped").await;
    let (code, looks) =
        operator.ask(0, &["top", "--times", "2", "--every", "100ms", "--json"]).await;
    let looks: Vec<Value> = looks.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(code == 0 && looks.len() == 2 && looks[1]["entries_per_s"].is_number(), "{looks:?}");
    let (code, found) = operator.ask(0, &["doctor"]).await;
    assert!(
        code == 0 && found.contains("a synced write") && found.contains("n2 is reachable"),
        "{found}"
    );

    operator.cluster.nodes[2].kill();
    let said = operator.until(&["can-stop", "n2"], "cannot be stopped").await;
    assert!(said.contains("2 of 3 voters"), "{said}");
    let (code, found) = operator.ask(0, &["doctor"]).await;
    assert!(code == 1 && found.contains("n3 is unreachable"), "{found}");
    operator.cluster.restart(2).await;
    let (code, said) = operator.ask(0, &["can-stop", "n2", "--wait", "30s"]).await;
    assert_eq!(code, 0, "{said}");
}
