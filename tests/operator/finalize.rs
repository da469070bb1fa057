//! Manual finalization of an upgrade (guarantees FN1 to FN4).
//!
//! A node in this process that is limited to protocol version 8 stands in for the previous release. `rollback` uses the
//! real binary.

mod rollback;

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use botmesh::group::{ExecuteError, Group, Unavailable, look};
use botmesh::machine::{Command, LEVEL, Machine};
use botmesh::raft::{Node, NodeOptions, Role, Secret, Start};
use serde_json::{Value, json};
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;

const PATIENCE: Duration = Duration::from_secs(90);
/// The protocol version of the previous release, and the last table that it knows.
const PREVIOUS: u32 = 8;
const PREVIOUS_LAST_TABLE: u8 = 25;

fn manual() -> Vec<(String, String)> {
    vec![("BOTMESH_FINALIZE_UPGRADE".to_owned(), "manual".to_owned())]
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn status(cluster: &Cluster, node: usize) -> Value {
    cluster.status(node).await.unwrap_or_default()
}

fn command(cluster: &Cluster, node: usize, args: &[&str]) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.args(args).args(["--cluster", &cluster.nodes[node].cluster.to_string()]);
    command.arg("--secret-file").arg(cluster.root().join("secret"));
    command.arg("--dir").arg(cluster.root()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a subcommand against a node, and returns its exit code and output.
async fn run(cluster: &Cluster, node: usize, args: &[&str]) -> (i32, String) {
    let output = command(cluster, node, args).output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Repeats a subcommand until it has this result. On a busy machine, a node may look unreachable for a moment.
async fn expect(cluster: &Cluster, node: usize, args: &[&str], code: i32, text: &str) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let found = run(cluster, node, args).await;
        if found.0 == code && found.1.contains(text) {
            return;
        }
        assert!(Instant::now() < deadline, "{args:?} should print {text:?}: {found:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn until_gauge(cluster: &Cluster, node: usize, value: u8) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let line = format!("botmesh_upgrade_pending {value}");
    until(&line, async || {
        let response = client.get(cluster.nodes[node].base() + "/metrics").send().await.unwrap();
        response.text().await.unwrap().lines().any(|found| found == line)
    })
    .await;
}

/// Waits until a leader has decided to keep the previous version, which it logs once in each process.
async fn until_held(cluster: &Cluster, node: usize, times: usize) {
    let logged = || cluster.nodes[node].printed().matches("`finalize_upgrade` is manual").count();
    until("the leader holds the upgrade", async || {
        let seen = status(cluster, node).await;
        assert!(seen["command_level"].as_u64() <= Some(PREVIOUS.into()), "{seen}");
        if seen["role"] == "follower" && logged() < times {
            let body = json!({ "to": seen["node_id"] });
            let client = reqwest::Client::builder().no_proxy().build().unwrap();
            let request = client.post(cluster.nodes[node].base() + "/cluster/yield-leader");
            let _ = request.bearer_auth(&cluster.secret).json(&body).send().await;
        }
        logged() >= times
    })
    .await;
}

/// A node of the previous protocol version, on the directory and address of one of a cluster's nodes.
struct Previous {
    node: Node,
    stop: tokio::sync::oneshot::Sender<()>,
    server: tokio::task::JoinHandle<()>,
}

impl Previous {
    async fn start(cluster: &Cluster, index: usize, start: Start) -> Self {
        let (place, secret) = (&cluster.nodes[index], Secret::new(&cluster.secret).unwrap());
        let listener = tokio::net::TcpListener::bind(place.cluster).await.unwrap();
        let options = NodeOptions::new(&place.name, &place.dir, place.cluster.to_string(), secret);
        let options = NodeOptions { start, command_level: PREVIOUS, ..options };
        let node = Node::open(options).await.unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let serve = axum::serve(listener, node.router());
        let serve = serve.with_graceful_shutdown(async { stopped.await.unwrap_or_default() });
        let server = tokio::spawn(async { serve.await.unwrap() });
        until("the node votes", async || {
            let status = node.status();
            status.command_level == PREVIOUS && status.role != Role::Learner
        })
        .await;
        Self { node, stop, server }
    }

    async fn stop(self) {
        self.node.shutdown().await;
        drop((self.node, self.stop));
        self.server.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fn1_fn2_fn3_one_node_holds_an_upgrade_until_an_operator_finalizes_it() {
    const FINALIZE: &[&str] = &["upgrade", "finalize", "--yes"];
    let _arena = Arena::enter().await;
    let mut cluster = Cluster::prepare(&Options::nodes(3));
    let first = cluster.nodes[0].cluster.to_string();
    Previous::start(&cluster, 0, Start::Bootstrap).await.stop().await;

    // The node replays its log from the start, and must not mistake the cluster for a new one.
    cluster.nodes[0].env = manual();
    cluster.restart(0).await;
    until_held(&cluster, 0, 1).await;
    cluster.nodes[1].start(&["--join", &first]);
    cluster.wait_ready(1).await;

    // A node of the previous version becomes a voter, and understands everything that the others write.
    let previous = Previous::start(&cluster, 2, Start::Join(vec![first])).await;
    let demo = Demo::new(cluster.public());
    let texts = ["/menu", "a", "b", "c", "d", "e", "order", "tea"];
    for text in texts {
        demo.post(0, text, "ann", text).await;
    }
    demo.answer_to(0, "tea", "ann", PATIENCE).await;
    let applied = status(&cluster, 0).await["applied"].as_u64().unwrap();
    until("it has applied the log", async || previous.node.status().applied >= applied).await;
    let state = look(&previous.node, Machine::freeze);
    let tables: BTreeSet<u8> = state.records().map(|(key, _)| key[0]).collect();
    assert!(tables.last() <= Some(&PREVIOUS_LAST_TABLE), "{tables:?}");
    expect(&cluster, 1, FINALIZE, 6, "n3 supports only protocol version 8").await;
    expect(&cluster, 1, &["status"], 0, "is pending: n3 supports only").await;
    previous.stop().await;

    // A leader without the setting holds the upgrade too, also after all nodes have restarted.
    cluster.kill_all();
    cluster.restart_all().await;
    until_held(&cluster, 1, 1).await;
    expect(&cluster, 2, &["status"], 0, "is manual on n1, so run").await;
    until("doctor reports the upgrade", async || {
        run(&cluster, 2, &["doctor"]).await.1.contains("poor  upgrade  finalization")
    })
    .await;
    until_gauge(&cluster, 2, 1).await;
    expect(&cluster, 2, &["upgrade", "finalize"], 2, "is irreversible").await;

    // The node with the setting is down, and may come back with the previous version.
    cluster.nodes[0].kill();
    until("n1 is unreachable", async || {
        status(&cluster, 1).await["upgrade"]["not_ready"].to_string().contains("n1")
    })
    .await;
    expect(&cluster, 1, FINALIZE, 6, "n1 is unreachable").await;
    assert_eq!(status(&cluster, 1).await["command_level"], PREVIOUS);
    cluster.restart(0).await;

    // A learner that is down counts until it is removed.
    let (learner, via) = (cluster.add_node(), cluster.nodes[1].cluster.to_string());
    cluster.nodes[learner].start(&["--join", &via]);
    cluster.wait_ready(learner).await;
    let id = cluster.node_id(learner).await;
    cluster.nodes[learner].kill();
    expect(&cluster, 1, &["upgrade", "finalize"], 6, "n4 is unreachable").await;
    cluster.let_go(0, id).await;

    let follower = (cluster.leader().await + 1) % 3;
    expect(&cluster, follower, FINALIZE, 0, &LEVEL.to_string()).await;
    for node in 0..3 {
        until_gauge(&cluster, node, 0).await;
        expect(&cluster, node, &["upgrade", "finalize"], 0, "nothing to finalize").await;
        assert_eq!(status(&cluster, node).await["command_level"], LEVEL);
    }
    assert!(!run(&cluster, 0, &["status"]).await.1.contains("pending"));
    cluster.nodes[2].kill();
    expect(&cluster, 0, FINALIZE, 0, "nothing to finalize").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fn1_a_new_cluster_starts_on_the_newest_version() {
    let cluster = Cluster::start(Options { env: manual(), ..Options::nodes(1) }).await;
    until("the version is agreed", async || status(&cluster, 0).await["command_level"] == LEVEL)
        .await;
    assert_eq!(status(&cluster, 0).await["upgrade"]["pending"], false);

    let mut misspelled = command(&cluster, 0, &["status"]);
    let output = misspelled.env("BOTMESH_FINALIZE_UPGRADE", "manually").output().await.unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("use auto or manual"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fn1_an_embedded_node_rejects_newer_commands_until_the_setting_is_removed() {
    let _arena = Arena::enter().await;
    let cluster = Cluster::prepare(&Options::nodes(1));
    Previous::start(&cluster, 0, Start::Bootstrap).await.stop().await;
    let (place, secret) = (&cluster.nodes[0], Secret::new(&cluster.secret).unwrap());
    let options = NodeOptions::new("n1", &place.dir, place.cluster.to_string(), secret);

    let node =
        Node::open_with(options.clone(), botmesh::raft::FinalizeUpgrade::Manual).await.unwrap();
    until("the node is ready", async || node.readiness().ready()).await;
    let result = node.execute(Command::FireDeadlines, node.clock().now() + PATIENCE).await;
    let Err(ExecuteError::NotExecuted(why @ Unavailable::TooNew { .. })) = result else {
        panic!("{result:?}");
    };
    assert!(why.to_string().contains("finalize the upgrade"), "{why}");
    node.shutdown().await;
    drop(node);

    let node = Node::open(options).await.unwrap();
    until("the upgrade is finalized", async || node.status().command_level == LEVEL).await;
    node.shutdown().await;
}
