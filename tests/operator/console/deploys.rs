//! Rolling deploys of broken handlers and providers, and stuck turns, as the operator's tools report them.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;
use support::programs::have;

use super::{assert_contains, client, problem, run};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operator/console/release.py");
const SOON: Duration = Duration::from_secs(60);

/// Restarts a node with a release of the handler.
fn deploy(cluster: &mut Cluster, node: usize, release: &str) {
    let peers: Vec<String> = cluster.nodes.iter().map(|node| node.cluster.to_string()).collect();
    let (peers, root) = (peers.join(","), cluster.root().display().to_string());
    let flags = ["--bootstrap-expect", "3", "--peers", &peers, "--step-timeout", "10m"];
    cluster.nodes[node].kill();
    cluster.nodes[node].start(&[&flags[..], &["--", "python3", SCRIPT, release, &root]].concat());
}

fn start(release: &str) -> Cluster {
    let mut options = Options::nodes(3);
    options.env.push(("BOTMESH_DEMO_WEBHOOK".to_owned(), "true".to_owned()));
    let mut cluster = Cluster::prepare(&options);
    (0..3).for_each(|node| deploy(&mut cluster, node, release));
    cluster
}

/// Repeats a command until it prints `text`, and returns its output. A command that has to fail must never succeed.
#[track_caller]
fn expect(cluster: &Cluster, node: usize, command: &str, code: i32, text: &str) -> String {
    let (arguments, began) = (command.split(' ').collect::<Vec<_>>(), Instant::now());
    loop {
        let output = run(cluster, node, &arguments);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.code() == Some(code) && printed.contains(text) {
            return printed;
        }
        assert!(code == 0 || !output.status.success(), "{command} succeeded: {printed}");
        assert!(began.elapsed() < SOON, "{command}: {}: {printed}", output.status);
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Waits until a route that needs no secret returns `text`, and returns its status.
async fn serves(cluster: &Cluster, node: usize, path: &str, text: &str) -> u16 {
    let began = Instant::now();
    loop {
        let response = client().get(cluster.nodes[node].base() + path).send().await.unwrap();
        let (status, body) = (response.status().as_u16(), response.text().await.unwrap());
        if body.lines().any(|line| line.starts_with(text)) {
            return status;
        }
        assert!(began.elapsed() < SOON, "{path}: {body}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ot1_ot2_ot4_a_deploy_stops_at_a_broken_handler_which_can_be_replaced() {
    if !have(&["python3"]) {
        return;
    }
    let _arena = Arena::enter().await;
    let mut cluster = start("missing-import");
    expect(&cluster, 0, "status", 0, "the bot is broken on 3 of 3 nodes");
    for node in 0..3 {
        expect(&cluster, node, "can-stop", 0, "can be stopped");
        expect(&cluster, node, "drain --notice 0s", 0, "is drained");
        deploy(&mut cluster, node, "good");
    }
    for node in 0..3 {
        expect(&cluster, node, "deploy wait", 0, "works");
    }
    assert_eq!(serves(&cluster, 0, "/deployz", "working").await, 200);

    let fault = "on n1, the handler does not work";
    for (release, readiness) in [("missing-import", "not ready"), ("dies", "ready")] {
        deploy(&mut cluster, 0, release);
        expect(&cluster, 1, "can-stop", 6, fault);
        serves(&cluster, 0, "/readyz", readiness).await;
        expect(&cluster, 2, "drain n2 --wait 2s", 5, fault);
        expect(&cluster, 0, "deploy wait --wait 2s", 6, fault);
        expect(&cluster, 1, "doctor", 1, fault);
        expect(&cluster, 1, "status", 0, "n1: the handler does not work");
        expect(&cluster, 1, "status --json", 0, "\"handler\": \"");
        assert_contains(&problem(&cluster, 1, "handler_down").await, &["n1"]);
        assert_eq!(serves(&cluster, 0, "/deployz", "").await, 503);
        serves(&cluster, 0, "/metrics", "botmesh_handler_working 0").await;

        expect(&cluster, 1, "can-stop --ignore-broken", 0, "can be stopped");
        expect(&cluster, 2, "drain n2 --notice 0s --ignore-broken", 0, "is drained");
        expect(&cluster, 2, "drain n2 --undo", 0, "back in service");
        expect(&cluster, 1, "drain n1 --notice 0s", 0, "is drained");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ot3_a_wrong_token_on_a_standby_stops_a_deploy_but_a_platform_outage_does_not() {
    let api = BotApi::start().await;
    let configure = |cluster: &mut Cluster, node: usize, token: &str| {
        let [file, token_file] =
            ["toml", "token"].map(|kind| cluster.root().join(format!("{node}.{kind}")));
        let settings = format!("token_file = {token_file:?}\nbase_url = {:?}", api.url);
        std::fs::write(token_file, token).unwrap();
        std::fs::write(&file, format!("[providers.telegram]\n{settings}")).unwrap();
        cluster.nodes[node].env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
    };
    let prepare = |cluster: &mut Cluster| (0..3).for_each(|node| configure(cluster, node, TOKEN));
    let mut cluster =
        Cluster::start_prepared(&Options::nodes(3), Arena::enter().await, prepare).await;
    cluster.nodes[2].kill();
    configure(&mut cluster, 2, "1:mistyped-token");
    cluster.restart(2).await;

    let fault = "on n3, provider telegram fails";
    assert!(!expect(&cluster, 2, "deploy wait --wait 0s", 6, fault).contains("mistyped"));
    expect(&cluster, 0, "can-stop", 6, fault);
    expect(&cluster, 0, "doctor", 1, fault);
    expect(&cluster, 0, "can-stop n3", 0, "can be stopped");
    assert_contains(&problem(&cluster, 0, "provider_failing").await, &["telegram", "n3"]);
    serves(&cluster, 2, "/deployz", "not working: a provider fails").await;
    serves(&cluster, 2, "/readyz", "ready").await;
    serves(&cluster, 2, "/metrics", "botmesh_provider_working{provider=\"telegram\"} 0").await;

    api.fail_get_me(u32::MAX);
    expect(&cluster, 0, "deploy wait", 0, "on all nodes, provider telegram fails");
    expect(&cluster, 0, "can-stop", 0, "can be stopped");
    serves(&cluster, 0, "/deployz", "working").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ot5_a_canceled_turn_releases_its_chat_and_can_be_retried() {
    if !have(&["python3"]) {
        return;
    }
    let _arena = Arena::enter().await;
    let mut cluster = start("good");
    for node in 0..3 {
        cluster.wait_ready(node).await;
    }
    expect(&cluster, 1, "chat cancel demo:ann", 6, "no turn is running");
    expect(&cluster, 1, "chat cancel ann", 6, "400");
    let demo = Demo::new(cluster.public());
    demo.post(0, "1", "ann", "hang once").await;
    demo.post(1, "2", "ann", "hello").await;
    support::mail::until("the turn", || cluster.root().join("hanging").exists()).await;
    let outdated = client().post(cluster.nodes[1].base() + "/console/cancel");
    let outdated = outdated.json(&json!({ "chat": "demo:ann", "ticket": u32::MAX }));
    assert_eq!(outdated.bearer_auth(&cluster.secret).send().await.unwrap().status(), 409);

    let canceled = expect(&cluster, 1, "chat cancel demo:ann --json", 0, "ticket");
    let ticket = &serde_json::from_str::<Value>(&canceled).unwrap()["ticket"];
    assert_eq!(demo.answer_to(1, "2", "ann", SOON).await.text, "hello");
    expect(&cluster, 2, &format!("dead retry {ticket}"), 0, "retry");
    expect(&cluster, 2, "dead list", 0, "no dead letters");
    let began = Instant::now();
    while !demo.replies(2, "ann").await.iter().any(|reply| reply.text == "hang once") {
        assert!(began.elapsed() < SOON, "the retried message has no reply");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
