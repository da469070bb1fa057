//! Who votes while members are lost, stopped and started again, and what is said of it.

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::members::{PATIENCE, SECOND};
use support::cluster::{Cluster, Options};
use support::session::Prefix;

/// Waits until the status of a node is as wanted.
async fn seen(cluster: &Cluster, at: usize, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let until = Instant::now() + PATIENCE;
    loop {
        let status = cluster.status(at).await;
        if let Some(status) = status.as_ref().filter(|status| wanted(status)) {
            return status.clone();
        }
        assert!(Instant::now() < until, "waited for {what}: {status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn voters(status: &Value) -> Vec<u64> {
    let nodes = status["nodes"].as_array().unwrap().iter();
    let voters = nodes.filter(|node| node["role"] != "learner");
    voters.map(|node| node["id"].as_u64().unwrap()).collect()
}

fn stands(status: &Value, failures: u64, votes: usize) -> bool {
    status["failure_tolerance"] == failures && voters(status).len() == votes
}

async fn serves(cluster: &Cluster, at: usize, name: &str) {
    let prefix = Prefix::new(cluster.api(), "votes");
    let answer = prefix.write(at, prefix.create(&format!("demo:{name}"), &json!(name))).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
}

/// Stops nodes as planned, all at once.
async fn stop(cluster: &mut Cluster, nodes: &[usize]) -> Duration {
    let began = Instant::now();
    for &index in nodes {
        cluster.nodes[index].signal(Signal::TERM);
    }
    for &index in nodes {
        let ended = cluster.nodes[index].wait_ended(10 * SECOND).await;
        assert_eq!(ended.code(), Some(0), "{}", cluster.nodes[index].last_lines(20));
    }
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn report_w1_a_member_that_lost_its_disk_is_replaced_by_who_came_back() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let leader = cluster.leader().await;
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let old = cluster.node_id(lost).await;
    cluster.nodes[lost].kill();
    std::fs::remove_dir_all(&cluster.nodes[lost].dir).unwrap();
    // If a probe has no result, a member still counts as reachable for a while after its last response.
    let killed = Instant::now();
    seen(&cluster, other, "the old one to be unreachable", |status| {
        let nodes = status["nodes"].as_array().unwrap();
        killed.elapsed() > 2 * SECOND
            && nodes.iter().any(|node| node["id"] == old && node["reachable"] == false)
    })
    .await;
    let first = cluster.nodes[leader].cluster.to_string();
    cluster.nodes[lost].start(&["--join", &first]);
    let replaced = seen(&cluster, other, "the new one to vote", |status| {
        let nodes = status["nodes"].as_array().unwrap();
        let ghost = nodes.iter().find(|node| node["id"] == old);
        assert!(ghost.is_none_or(|node| node["reachable"] == false), "another answers: {status}");
        ghost.is_none() && stands(status, 1, 3)
    });
    replaced.await;
    assert!(cluster.node_id(lost).await > old);
    // It stands that failure.
    cluster.nodes[leader].kill();
    serves(&cluster, other, "w1").await;
    serves(&cluster, lost, "w1-new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn report_w2_a_group_that_is_made_smaller_goes_on() {
    let mut cluster = Cluster::start(Options::nodes(5)).await;
    let id = cluster.node_id(4).await;
    cluster.leave(4, id).await;
    // An even number stands no more failures.
    let status = seen(&cluster, 0, "three voters", |status| stands(status, 1, 3)).await;
    let leader = cluster.leader().await;
    let mut voting = Vec::new();
    for index in 0..4 {
        if index != leader && voters(&status).contains(&cluster.node_id(index).await) {
            voting.push(index);
        }
    }
    // The leader and another voter: without their help the learner could not take a place.
    let stopped = [leader, voting[0]];
    let took = stop(&mut cluster, &stopped).await;
    println!("two of four stopped in {took:?}");
    let left: Vec<usize> = (0..4).filter(|index| !stopped.contains(index)).collect();
    for &index in &left {
        serves(&cluster, index, &format!("w2-{index}")).await;
    }
    seen(&cluster, left[0], "no failure to be stood", |status| stands(status, 0, 3)).await;
    // They come back, and with them what the group stood.
    for &index in &stopped {
        cluster.restart(index).await;
    }
    let all = |status: &Value| {
        let nodes = status["nodes"].as_array().unwrap();
        stands(status, 1, 3) && nodes.iter().all(|node| node.get("gone_s").is_none())
    };
    seen(&cluster, left[0], "all to answer", all).await;
    cluster.states_are_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn report_w2_five_can_be_stopped_down_to_two_and_all_vote_again_afterwards() {
    let mut cluster = Cluster::start(Options::nodes(5)).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        stop(&mut cluster, &[leader]).await;
        let left = (0..5).find(|index| cluster.nodes[*index].runs()).unwrap();
        serves(&cluster, left, &format!("w2b-{round}")).await;
    }
    cluster.restart_all().await;
    seen(&cluster, 0, "five voters", |status| stands(status, 2, 5)).await;
}

/// Nobody told the group of these ends, and one is none: it is cut off, with the votes of before in its
/// mind.
#[tokio::test(flavor = "multi_thread")]
async fn report_w2_who_is_gone_for_long_loses_its_vote_and_gets_it_back() {
    let mut options = Options::nodes(5);
    options.args.extend(["--demote-after", "5s"].map(str::to_owned));
    let mut cluster = Cluster::start(options).await;
    cluster.nodes[3].signal(Signal::STOP);
    cluster.nodes[4].kill();
    seen(&cluster, 0, "the loss to be seen", |status| stands(status, 0, 5)).await;
    seen(&cluster, 0, "three voters", |status| stands(status, 1, 3)).await;
    cluster.nodes[1].kill();
    serves(&cluster, 0, "w2c").await;
    serves(&cluster, 2, "w2c-2").await;
    cluster.nodes[3].signal(Signal::CONT);
    cluster.restart_all().await;
    seen(&cluster, 0, "five voters", |status| stands(status, 2, 5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn k1_where_all_stop_any_majority_can_start_the_group_again() {
    let mut cluster = Cluster::start(Options::nodes(5)).await;
    let before = cluster.status(0).await.unwrap()["membership"].clone();
    let took = stop(&mut cluster, &[0, 1, 2, 3, 4]).await;
    println!("five stopped in {took:?}");
    for index in [1, 3, 4] {
        cluster.nodes[index].start(&[]);
    }
    for index in [1, 3, 4] {
        cluster.wait_ready(index).await;
        serves(&cluster, index, &format!("k1-{index}")).await;
    }
    assert_eq!(cluster.status(1).await.unwrap()["membership"], before);
}

#[tokio::test(flavor = "multi_thread")]
async fn k1_a_rolling_restart_changes_no_membership() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let before = cluster.status(0).await.unwrap()["membership"].clone();
    for index in 0..3 {
        stop(&mut cluster, &[index]).await;
        serves(&cluster, (index + 1) % 3, &format!("k1-rolling-{index}")).await;
        cluster.restart(index).await;
        cluster.wait_settled().await;
        assert_eq!(cluster.status(index).await.unwrap()["membership"], before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn k1_every_node_says_how_many_more_failures_the_group_stands() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let leader = cluster.leader().await;
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    for index in [leader, other] {
        seen(&cluster, index, "all to answer", |status| stands(status, 1, 3)).await;
    }
    cluster.nodes[gone].kill();
    let expected = format!("tolerates 0 more failures: n{} has been unreachable for ", gone + 1);
    for index in [leader, other] {
        seen(&cluster, index, "the loss to be seen", |status| stands(status, 0, 3)).await;
        let base = cluster.nodes[index].base();
        let text = async |path: &str| {
            reqwest::get(format!("{base}{path}")).await.unwrap().text().await.unwrap()
        };
        let ready = text("/readyz").await;
        assert!(ready.starts_with("ready\n") && ready.contains(&expected), "{ready}");
        assert!(text("/metrics").await.contains("\nbotmesh_failure_tolerance 0\n"));
        let shown = Command::new(env!("CARGO_BIN_EXE_botmesh"))
            .args(["status", "--cluster", &cluster.nodes[index].cluster.to_string()])
            .arg("--secret-file")
            .arg(cluster.root().join("secret"))
            .output()
            .unwrap();
        let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
        assert!(shown.contains(&expected), "{shown}");
    }
    let until = Instant::now() + PATIENCE;
    while !cluster.nodes[leader].printed().contains(&expected) {
        assert!(Instant::now() < until, "no warning:\n{}", cluster.nodes[leader].last_lines(20));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.restart(gone).await;
    seen(&cluster, other, "all to answer", |status| stands(status, 1, 3)).await;
}
