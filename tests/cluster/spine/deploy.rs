//! The verbs for a rolling deploy and for a machine that is gone: drain, snapshot, replace.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::spine::operate::Operator;
use support::cluster::{Cluster, Options, example};
use support::demo::Demo;

const SECOND: Duration = Duration::from_secs(1);

/// Runs a verb against a node: its exit code, what it printed, and what it said to whoever looks on.
async fn ask(cluster: &Cluster, node: usize, arguments: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.args(arguments).args(["--cluster", &cluster.nodes[node].cluster.to_string()]);
    command.arg("--secret-file").arg(cluster.root().join("secret")).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Asks a node's cluster listener for a change.
async fn post(cluster: &Cluster, node: usize, path: &str, body: Value) -> (u16, Value) {
    let url = format!("{}{path}", cluster.nodes[node].base());
    let call = reqwest::Client::new().post(url).bearer_auth(&cluster.secret).json(&body);
    let answer = call.send().await.unwrap();
    (answer.status().as_u16(), answer.json().await.unwrap())
}

/// The node on which this lead is held.
async fn leads(cluster: &Cluster, node: usize, name: &str) -> Option<u64> {
    let status = cluster.status(node).await?;
    let of = |list: &str, is: &dyn Fn(&Value) -> bool| {
        status[list].as_array()?.iter().find(|one| is(one)).cloned()
    };
    let lead = of("leads", &|lead| lead["name"].as_str().is_some_and(|it| it.ends_with(name)))?;
    of("sessions", &|session| session["incarnation"] == lead["holder"])?["node_id"].as_u64()
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_a_drained_node_hands_on_what_it_does_and_works_as_ever_when_that_is_taken_back() {
    let operator = Operator::start().await;
    let cluster = &operator.cluster;
    operator.api.says(7, "hi");
    let until = Instant::now() + 30 * SECOND;
    while operator.api.sent_to(7) != ["echo: hi"] {
        assert!(Instant::now() < until, "{:?}", operator.api.sent_to(7));
        tokio::time::sleep(SECOND / 50).await;
    }
    let led = leads(cluster, 0, "provider:telegram").await.unwrap();
    let mut drained = 0;
    while cluster.node_id(drained).await != led {
        drained += 1;
    }
    let (name, other) = (format!("n{}", drained + 1), (drained + 1) % 3);
    let (code, said, _) =
        ask(cluster, other, &["drain", &name, "--notice", "300ms", "--json"]).await;
    let answer: Value = serde_json::from_str(&said).unwrap();
    assert!(code == 0 && answer["may_stop"] == true && answer["name"] == *name, "{said}");

    // The platform, the group and load balancers have gone elsewhere.
    assert!(!cluster.is_ready(drained).await);
    assert_ne!(cluster.status(other).await.unwrap()["leader"], led);
    let demo = Demo::new(cluster.public());
    assert_eq!(demo.post_once(drained, "refused", "ann", "hi").await, None);
    demo.post(other, "m1", "ann", "hi").await;
    assert_eq!(demo.answer_to(other, "m1", "ann", 10 * SECOND).await.text, "echo: hi");
    operator.api.says(7, "there");
    while operator.api.sent_to(7).len() < 2 {
        assert!(Instant::now() < until + 30 * SECOND, "nobody took the transport over");
        tokio::time::sleep(SECOND / 50).await;
    }
    assert_ne!(leads(cluster, other, "provider:telegram").await, Some(led));

    // One at a time.
    let second = format!("n{}", other + 1);
    let (code, _, said) = ask(cluster, other, &["drain", &second]).await;
    assert!(code == 6 && said.contains("already drained"), "{code} {said}");

    let (code, said, _) = ask(cluster, other, &["drain", &name, "--undo"]).await;
    assert!(code == 0 && said.contains("back in service"), "{said}");
    assert!(cluster.is_ready(drained).await);
    assert_eq!(demo.post_once(drained, "m2", "bob", "hi").await, Some(false));
    assert_eq!(demo.answer_to(drained, "m2", "bob", 10 * SECOND).await.text, "echo: hi");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_a_drain_waits_for_what_is_at_work_and_says_so() {
    let notes = tempfile::NamedTempFile::new().unwrap();
    let mut options = Options::nodes(3).program(example("poisonous"));
    options.env.push(("NOTES".to_owned(), notes.path().display().to_string()));
    let mut cluster = Cluster::start(options).await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m", "ann", "slow").await;
    let (code, _, said) = ask(&cluster, 0, &["drain", "--notice", "0s"]).await;
    assert!(code == 0 && said.contains("1 message in flight"), "{code} {said}");
    cluster.nodes[0].signal(Signal::TERM);
    assert!(cluster.nodes[0].wait_ended(20 * SECOND).await.success());
    assert_eq!(demo.answer_to(1, "m", "ann", 10 * SECOND).await.text, "done");
    // With one away, no other may go.
    let (code, _, said) = ask(&cluster, 1, &["drain", "--wait", "0s"]).await;
    assert!(code == 5 && said.contains("restore the other nodes first"), "{code} {said}");
    assert!(cluster.is_ready(1).await);
    let noted = std::fs::read_to_string(notes.path()).unwrap();
    let begun = noted.lines().filter(|line| line.starts_with("begins ")).count();
    assert_eq!((begun, noted.lines().count()), (1, 2), "it began once and was done once: {noted}");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_of_nodes_that_are_asked_to_drain_at_once_no_two_do() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    let all = async |body: Value| {
        let asked = [2, 1, 0].map(|node| post(&cluster, node, "/cluster/drain", body.clone()));
        futures_util::future::join_all(asked).await
    };
    for _ in 0..20 {
        let answers = all(json!({})).await;
        assert!(answers.iter().all(|(status, _)| [200, 409, 503].contains(status)), "{answers:?}");
        assert!(answers.iter().filter(|(status, _)| *status == 200).count() <= 1, "{answers:?}");
        all(json!({ "undo": true })).await;
    }
}

/// What a load balancer does: looks which nodes are ready, and sends to those.
struct Balancer {
    ready: Arc<[AtomicBool; 3]>,
    looks: tokio::task::JoinHandle<()>,
}

impl Balancer {
    fn start(cluster: &Cluster) -> Self {
        let ready: Arc<[AtomicBool; 3]> = Arc::new([true, true, true].map(AtomicBool::new));
        let (known, urls) = (ready.clone(), [0, 1, 2].map(|n| cluster.nodes[n].base() + "/readyz"));
        let looks = tokio::spawn(async move {
            let http = reqwest::Client::new();
            loop {
                for (node, url) in urls.iter().enumerate() {
                    let answer = http.get(url).timeout(SECOND / 2).send().await;
                    let is = answer.is_ok_and(|answer| answer.status().is_success());
                    known[node].store(is, Ordering::Relaxed);
                }
                tokio::time::sleep(SECOND / 10).await;
            }
        });
        Self { ready, looks }
    }

    fn next(&self, after: usize) -> usize {
        let ready = |node: &usize| self.ready[*node % 3].load(Ordering::Relaxed);
        (after + 1..after + 4).find(ready).unwrap_or(after + 1) % 3
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_a_rolling_deploy_with_drains_keeps_nobody_waiting() {
    let mut cluster = Cluster::start(Options::nodes(3).lease("3s")).await;
    let (demo, balancer) = (Demo::new(cluster.public()), Balancer::start(&cluster));
    let done = Arc::new(AtomicBool::new(false));
    let talking = tokio::spawn({
        let (demo, done) = (demo.clone(), done.clone());
        async move {
            let (mut waits, mut node, mut refused) = (Vec::new(), 0, 0);
            while !done.load(Ordering::Relaxed) || waits.len() < 100 {
                let (id, chat) = (format!("m{}", waits.len()), format!("c{}", waits.len() % 20));
                let began = Instant::now();
                node = balancer.next(node);
                while demo.post_once(node, &id, &chat, "hi").await.is_none() {
                    refused += 1;
                    node = balancer.next(node);
                    assert!(began.elapsed() < 30 * SECOND, "no node takes {id}");
                }
                let said = demo.answer_to(node, &id, &chat, 30 * SECOND).await.text;
                assert_eq!(said, "echo: hi");
                waits.push(began.elapsed());
                tokio::time::sleep(SECOND / 50).await;
            }
            balancer.looks.abort();
            (waits, refused)
        }
    });
    for node in 0..3 {
        let name = format!("n{}", node + 1);
        let (code, _, said) = ask(&cluster, (node + 1) % 3, &["drain", &name]).await;
        assert_eq!(code, 0, "{said}");
        cluster.nodes[node].signal(Signal::TERM);
        let began = Instant::now();
        assert!(cluster.nodes[node].wait_ended(20 * SECOND).await.success());
        println!("{name} was stopped within {:?}", began.elapsed());
        cluster.restart(node).await;
    }
    done.store(true, Ordering::Relaxed);
    let (mut waits, refused) = talking.await.unwrap();
    waits.sort();
    let (count, longest) = (waits.len(), waits[waits.len() - 1]);
    println!(
        "{count} messages, {refused} refused at first: p50 {:?}, p99 {:?}, longest {longest:?}",
        waits[count / 2],
        waits[count * 99 / 100]
    );
    // Nobody was sent to a closed port; the time itself is this machine's.
    assert!(refused == 0 && longest < 3 * SECOND, "{refused} refused, {longest:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn l3_a_snapshot_is_taken_at_once_and_its_size_is_said() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    let demo = Demo::new(cluster.public());
    demo.post(1, "m1", "ann", "order").await;
    demo.answer_to(1, "m1", "ann", 10 * SECOND).await;
    let applied = cluster.status(1).await.unwrap()["applied"].as_u64().unwrap();
    let (code, said, _) = ask(&cluster, 1, &["snapshot", "--json"]).await;
    let answer: Value = serde_json::from_str(&said).unwrap();
    assert!(code == 0 && answer["index"].as_u64().unwrap() >= applied, "{said} {applied}");
    let files = std::fs::read_dir(cluster.nodes[1].dir.join("snapshots")).unwrap();
    let sizes: Vec<u64> = files.map(|file| file.unwrap().metadata().unwrap().len()).collect();
    assert!(sizes.contains(&answer["bytes"].as_u64().unwrap()), "{said} {sizes:?}");
    let (code, said, _) = ask(&cluster, 1, &["snapshot"]).await;
    assert!(code == 0 && said.contains("bytes, up to log entry"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn k1_a_new_node_takes_a_dead_ones_place_in_one_call() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let old = cluster.node_id(2).await;
    let before = cluster.status(0).await.unwrap()["membership"].clone();
    let (code, _, said) = ask(&cluster, 0, &["replace", "n3"]).await;
    assert!(code == 6 && said.contains("is reachable") && said.contains("leave"), "{code} {said}");
    cluster.nodes[2].kill();
    let until = Instant::now() + 10 * SECOND;
    let said = loop {
        let (code, _, said) = ask(&cluster, 0, &["replace", "n3"]).await;
        assert_eq!(code, 6, "{said}");
        if !said.contains("is reachable or was") {
            break said;
        }
        assert!(Instant::now() < until, "{said}");
        tokio::time::sleep(SECOND / 10).await;
    };
    assert!(said.contains("botmesh join"), "{said}");

    // It may be asked for before the new node is there.
    let new = cluster.add_node();
    let first = cluster.nodes[0].cluster.to_string();
    cluster.nodes[new].start(&["--join", &first]);
    let (code, said, _) =
        ask(&cluster, 1, &["replace", "n3", "n4", "--wait", "60s", "--json"]).await;
    assert_eq!(code, 0, "{said}");
    cluster.wait_ready(new).await;
    let (answer, id) = (serde_json::from_str::<Value>(&said).unwrap(), cluster.node_id(new).await);
    assert!(answer["by"] == id && answer["voters"].as_array().unwrap().len() == 3, "{answer}");
    let status = cluster.status(0).await.unwrap();
    let ids: Vec<u64> = status["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["id"].as_u64().unwrap())
        .collect();
    assert!(ids.len() == 3 && ids.contains(&id) && !ids.contains(&old), "{status}");

    // Who still goes by the old membership is told to look again.
    for (path, body) in [
        ("/cluster/leave", json!({ "node_id": 1, "membership": before })),
        ("/cluster/replace", json!({ "node_id": 1, "membership": before })),
    ] {
        let (code, answer) = post(&cluster, 1, path, body).await;
        assert!(code == 409 && answer["error"] == "membership_changed", "{path}: {code} {answer}");
    }
    let demo = Demo::new(cluster.public());
    demo.post(new, "m", "ann", "hi").await;
    assert_eq!(demo.answer_to(1, "m", "ann", 10 * SECOND).await.text, "echo: hi");
}
