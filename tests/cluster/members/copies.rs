//! Data directories that were copied, and members that move.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use botmesh::codec::{self, Kind};
use botmesh::raft::{Boot, DataDir};
use serde_json::json;

use crate::members::{PATIENCE, until};
use support::api::Outcome;
use support::cluster::{Cluster, Options, free_address};
use support::session::Prefix;

const SECOND: Duration = Duration::from_secs(1);
/// What a node ends with whose data directory cannot be used.
const DIRECTORY: i32 = 4;

/// `cp -a`, over what is there.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    let copied = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status().unwrap();
    assert!(copied.success());
}

/// Returns how often a data directory has been opened, without opening it.
fn boots_of(dir: &Path) -> u64 {
    codec::open::<Boot>(Kind::Boot, &std::fs::read(dir.join("boot")).unwrap()).unwrap().counter
}

/// Nodes on other ports with the secret of a group, for copies of its directories.
fn beside(cluster: &Cluster) -> Cluster {
    let mut copies = Cluster::prepare(&Options::nodes(cluster.nodes.len()));
    copies.secret.clone_from(&cluster.secret);
    for copied in &mut copies.nodes {
        copied.use_secret(&cluster.root().join("secret"));
    }
    copies
}

/// Starts all nodes as `botmesh up` would.
fn start_together(cluster: &mut Cluster) {
    let peers: Vec<String> = cluster.nodes.iter().map(|node| node.cluster.to_string()).collect();
    let (count, peers) = (peers.len().to_string(), peers.join(","));
    for node in &mut cluster.nodes {
        node.start(&["--bootstrap-expect", &count, "--peers", &peers]);
    }
}

async fn write(prefix: &Prefix, node: usize, row: &str) {
    let request = prefix.create(&format!("demo:{row}"), &json!(row));
    assert_eq!(prefix.write(node, request).await.status, 200, "{row}");
}

/// Writes through each node in turn, one attempt each, until told to stop; how many were taken.
fn write_on(cluster: &Cluster) -> (Arc<AtomicBool>, tokio::task::JoinHandle<usize>) {
    let (stop, api, nodes) = (Arc::<AtomicBool>::default(), cluster.api(), cluster.nodes.len());
    let each: Vec<Prefix> = (0..nodes)
        .map(|node| Prefix::new(api.through(vec![cluster.nodes[node].base()]), "p24"))
        .collect();
    let stopped = stop.clone();
    let writes = tokio::spawn(async move {
        let mut number = 0;
        while !stopped.load(Ordering::Relaxed) {
            let row = format!("on-{number}");
            let request = each[number % nodes].create(&format!("demo:{row}"), &json!(number));
            let outcome =
                each[number % nodes].api.call(0, &request.key(row).once(3 * SECOND)).await;
            let taken = matches!(&outcome, Outcome::Answered(answer) if answer.status == 200);
            assert!(taken, "write {number} was not taken: {outcome:?}");
            number += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        number
    });
    (stop, writes)
}

#[tokio::test(flavor = "multi_thread")]
async fn report_p24_a_copy_of_a_running_group_is_refused_and_the_group_serves_on() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let prefix = Prefix::new(cluster.api(), "p24");
    for number in 0..20 {
        write(&prefix, number % 3, &format!("first-{number}")).await;
    }
    let mut copies = beside(&cluster);
    for (node, copied) in cluster.nodes.iter().zip(&copies.nodes) {
        copy(&node.dir, &copied.dir);
    }
    let (stop, writes) = write_on(&cluster);
    start_together(&mut copies);
    for (node, copied) in cluster.nodes.iter().zip(&mut copies.nodes) {
        let ended = copied.wait_ended(PATIENCE).await;
        let printed = copied.printed();
        assert_eq!(ended.code(), Some(DIRECTORY), "{printed}");
        assert!(printed.contains(&format!("is running at {}", node.cluster)), "{printed}");
        assert!(printed.contains("start with an empty directory"), "{printed}");
    }
    stop.store(true, Ordering::Relaxed);
    println!("{} writes while the copies tried", writes.await.unwrap());

    // A copy that was found out stays refused when its original is down …
    cluster.nodes[2].kill();
    copies.nodes[2].start(&[]);
    assert_eq!(copies.nodes[2].wait_ended(PATIENCE).await.code(), Some(DIRECTORY));
    cluster.restart(2).await;
    // … and the members are who they were, one by one and all at once.
    for index in 0..3 {
        cluster.nodes[index].kill();
        cluster.restart(index).await;
    }
    cluster.kill_all();
    cluster.restart_all().await;

    // One that really moves is taken: on its own disk, and with a copy of it.
    cluster.nodes[1].kill();
    cluster.nodes[1].cluster = free_address();
    cluster.restart(1).await;
    cluster.nodes[2].kill();
    let elsewhere = cluster.root().join("elsewhere");
    copy(&cluster.nodes[2].dir, &elsewhere);
    copies.nodes[2].dir.clone_from(&cluster.nodes[2].dir);
    copies.nodes[2].cluster = cluster.nodes[2].cluster;
    cluster.nodes[2].dir = elsewhere;
    cluster.nodes[2].cluster = free_address();
    cluster.restart(2).await;
    cluster.wait_settled().await;
    // Its old directory, started again in its old place, does not take the member's place back.
    copies.nodes[2].start(&[]);
    assert_eq!(copies.nodes[2].wait_ended(PATIENCE).await.code(), Some(DIRECTORY));
    cluster.wait_settled().await;
    cluster.states_are_equal().await;
    let prefix = Prefix::new(cluster.api(), "p24");
    for index in 0..3 {
        assert!(prefix.read(index, "demo:first-0").await.is_some());
    }
}

/// The copy starts while its original restarts, so nobody tells it at first that it is one.
#[tokio::test(flavor = "multi_thread")]
async fn report_p24_a_copy_that_starts_while_its_original_restarts_does_not_take_its_place() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let prefix = Prefix::new(cluster.api(), "p24");
    write(&prefix, 0, "before").await;
    let mut copies = beside(&cluster);
    for original in [cluster.leader().await, (cluster.leader().await + 1) % 3] {
        cluster.nodes[original].kill();
        let copied = &mut copies.nodes[original];
        copy(&cluster.nodes[original].dir, &copied.dir);
        copied.start(&[]);
        until("the copy to start as a member", || {
            copied.printed().contains("started as a cluster member")
        })
        .await;
        cluster.restart(original).await;
        let ended = copies.nodes[original].wait_ended(PATIENCE).await;
        let printed = copies.nodes[original].printed();
        assert_eq!(ended.code(), Some(DIRECTORY), "{printed}");
        assert!(printed.contains("a copy of one that is in use"), "{printed}");
        cluster.wait_settled().await;
    }
    for index in 0..3 {
        write(&Prefix::new(cluster.api(), "p24"), index, &format!("after-{index}")).await;
    }
    cluster.states_are_equal().await;
}

/// All members come back at new addresses, so that none of them knows where another is.
#[tokio::test(flavor = "multi_thread")]
async fn report_p24_a_whole_group_finds_itself_at_new_addresses() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    write(&Prefix::new(cluster.api(), "p24"), 0, "kept").await;
    let group = cluster.status(0).await.unwrap()["cluster_id"].clone();
    // On the same disks; and on others, where each directory may be a copy.
    for moves in [false, true] {
        cluster.kill_all();
        for index in 0..3 {
            cluster.nodes[index].cluster = free_address();
            if moves {
                let elsewhere = cluster.root().join(format!("elsewhere-{index}"));
                copy(&cluster.nodes[index].dir, &elsewhere);
                cluster.nodes[index].dir = elsewhere;
            }
        }
        start_together(&mut cluster);
        for index in 0..3 {
            cluster.wait_ready(index).await;
        }
        cluster.wait_settled().await;
        assert_eq!(cluster.status(0).await.unwrap()["cluster_id"], group);
        let prefix = Prefix::new(cluster.api(), "p24");
        let kept = prefix.read(2, "demo:kept").await;
        assert_eq!(kept.map(|(value, _)| value), Some(json!("kept")));
        write(&prefix, 1, &format!("moved-{moves}")).await;
    }
}

/// What a copy leaves where it was believed: the members have seen later boots of each other than their
/// own. A directory that is behind may have forgotten a vote, so nobody takes it back by itself; each
/// start is one boot later, and whoever starts the group again decides.
#[tokio::test(flavor = "multi_thread")]
async fn report_p24_a_group_that_had_believed_a_copy_comes_back_when_started_again() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    write(&Prefix::new(cluster.api(), "p24"), 0, "kept").await;
    let ids = [cluster.node_id(0).await, cluster.node_id(1).await, cluster.node_id(2).await];
    cluster.kill_all();
    let open = |index: usize| DataDir::open(&cluster.nodes[index].dir, "the test").unwrap();
    let boots = [0, 1, 2].map(|index| open(index).boot().counter);
    for own in 0..3 {
        let dir = open(own);
        for other in (0..3).filter(|other| *other != own) {
            dir.meet(ids[other], boots[other] + 3, uuid::Uuid::new_v4()).unwrap().unwrap();
        }
    }
    let mut starts = 0;
    loop {
        starts += 1;
        let said: Vec<usize> = cluster.nodes.iter().map(|node| node.printed().len()).collect();
        let before: Vec<u64> = cluster.nodes.iter().map(|node| boots_of(&node.dir)).collect();
        for node in &mut cluster.nodes {
            node.start(&[]);
        }
        // Two nodes can reject each other before the third has opened its directory.
        until("every node to count its start", || {
            cluster.nodes.iter().zip(&before).all(|(node, before)| boots_of(&node.dir) > *before)
        })
        .await;
        let refused = |cluster: &Cluster| {
            let printed = cluster.nodes.iter().zip(&said);
            let mut new = printed.map(|(node, said)| node.printed().split_off(*said));
            new.any(|new| new.contains("rejected this data directory"))
        };
        let deadline = Instant::now() + PATIENCE;
        while !refused(&cluster) && !cluster.is_ready(0).await {
            assert!(Instant::now() < deadline, "neither refused nor ready");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if !refused(&cluster) {
            break;
        }
        cluster.kill_all();
    }
    assert_eq!(starts, 3);
    cluster.wait_settled().await;
    let kept = Prefix::new(cluster.api(), "p24").read(1, "demo:kept").await;
    assert_eq!(kept.map(|(value, _)| value), Some(json!("kept")));
}
