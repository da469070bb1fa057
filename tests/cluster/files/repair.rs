//! Nodes repair their files by themselves, and count only once they hold them.

use std::fs;
use std::time::{Duration, SystemTime};

use botmesh::store::{Authority, BlobId, Expect, Op, Store};
use botmesh::types::{RowKey, Table};
use support::cluster::{Cluster, Options};
use support::demo::Demo;

use crate::files::kit::*;

/// Gives a node an empty disk as soon as `can-stop` allows it, and waits until the node is ready.
async fn replace_disk(cluster: &mut Cluster, node: usize, args: &[&str]) {
    succeeds(cluster, node, &["can-stop", "--wait", "80s"]).await;
    cluster.nodes[node].kill();
    fs::remove_dir_all(&cluster.nodes[node].dir).unwrap();
    let peer = cluster.nodes[(node + 1) % 3].cluster.to_string();
    cluster.nodes[node].start(&[&["--join", &peer], args].concat());
    cluster.wait_ready(node).await;
}

/// Makes a node lose its files and fail to store them again. Removing the returned file ends that.
fn block_files(cluster: &Cluster, node: usize) -> std::path::PathBuf {
    let dir = cluster.nodes[node].dir.join("blobs");
    fs::rename(&dir, dir.with_file_name("moved")).unwrap();
    // A repair may create the directory again in between.
    while fs::write(&dir, "").is_err() {
        let _ = fs::remove_dir_all(&dir);
    }
    dir
}

#[tokio::test(flavor = "multi_thread")]
async fn s1_replacing_every_disk_in_turn_loses_no_file() {
    const FILES: usize = 60;
    let mut cluster = Cluster::start(Options::nodes(3).lease("2s")).await;
    store_files(&cluster, 0, 0..FILES).await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "ann", "/menu").await;
    demo.answer_to(0, "m1", "ann", PATIENCE).await;

    for (node, args) in [(2, &["--witness"][..]), (0, &[]), (1, &[])] {
        replace_disk(&mut cluster, node, args).await;
        assert!((0..FILES).all(|number| holds(&cluster, node, number)), "it is ready without them");
    }
    let menu = BlobId::of(include_bytes!("../../../src/cli/menu.png"));
    let url = format!("{}/webhooks/demo/files/{menu}", cluster.nodes[1].public_base());
    assert_eq!(get(url).await.status(), 200);
    until_tolerance(&cluster, 0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s1_a_node_that_lacks_files_does_not_count_for_can_stop_leave_or_the_tolerance() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    store_files(&cluster, 0, 2..3).await;
    until_all_hold(&cluster, 2).await;
    until_tolerance(&cluster, 0, 1).await;

    let blocker = block_files(&cluster, 2);
    let (code, output) = run_at(&cluster, 0, &["can-stop", "n2"]).await;
    assert!(code == 6 && output.contains("n3 is missing 1 of 1 stored files"), "{output}");
    succeeds(&cluster, 0, &["can-stop", "n3", "--wait", "60s"]).await;
    until_tolerance(&cluster, 1, 0).await;
    assert!(has_metric(&cluster, 2, "botmesh_files_missing 1").await);
    until("it still serves", async || cluster.is_ready(2).await).await;
    let (_, output) = run_at(&cluster, 0, &["doctor", "--dir", &path(&cluster, "n1")]).await;
    assert!(output.contains("n3 is missing 1 of 1"), "{output}");
    let (code, output) = run_at(&cluster, 0, &["leave", "n2"]).await;
    assert!(code == 6 && output.contains("cannot leave yet"), "{output}");
    assert!(cluster.nodes[2].printed().contains("failed to fetch stored files"));

    fs::remove_file(blocker).unwrap();
    until_tolerance(&cluster, 1, 1).await;
    succeeds(&cluster, 0, &["leave", "n2"]).await;
    assert!(holds(&cluster, 2, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn s1_drain_waits_for_a_node_that_has_not_noticed_its_missing_files_yet() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    store_files(&cluster, 0, 2..3).await;
    until_all_hold(&cluster, 2).await;
    until_tolerance(&cluster, 0, 1).await;
    let drain = |wait: &'static str| ["drain", "n2", "--notice", "0s", "--wait", wait];
    succeeds(&cluster, 0, &drain("60s")).await;

    let blocker = block_files(&cluster, 2);
    let (code, output) = run_at(&cluster, 0, &drain("5s")).await;
    assert!(code == 5 && output.contains("stored files"), "{output}");

    fs::remove_file(blocker).unwrap();
    succeeds(&cluster, 0, &drain("60s")).await;
    assert!(holds(&cluster, 2, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn s1_replace_waits_until_the_new_node_holds_the_files() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    store_files(&cluster, 0, 2..3).await;
    cluster.nodes[2].kill();
    let (new, peer) = (cluster.add_node(), cluster.nodes[0].cluster.to_string());
    let blocker = cluster.nodes[new].dir.join("blobs");
    fs::create_dir(&cluster.nodes[new].dir).unwrap();
    fs::write(&blocker, "").unwrap();
    cluster.nodes[new].start(&["--join", &peer]);
    until("replace names the files", async || {
        let (code, output) = run_at(&cluster, 0, &["replace", "n3", "--wait", "1s"]).await;
        assert_ne!(code, 0, "{output}");
        output.contains("is missing 1 of 1 stored files")
    })
    .await;
    assert!(text(&cluster, new, "/readyz").await.contains("is missing 1 of 1 stored files"));

    fs::remove_file(blocker).unwrap();
    succeeds(&cluster, 0, &["replace", "n3", "--wait", "60s"]).await;
    assert!(holds(&cluster, new, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn s1_the_only_copy_on_a_stopped_node_is_not_given_up() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    store_files(&cluster, 0, 2..4).await;
    until_all_hold(&cluster, 2).await;
    until_all_hold(&cluster, 3).await;
    cluster.kill_all();
    for (node, number) in [(0, 2), (1, 2), (0, 3)] {
        corrupt(&cluster, node, number);
    }
    cluster.nodes[0].start(&[]);
    cluster.restart(1).await;
    cluster.wait_ready(0).await;
    assert!(holds(&cluster, 0, 3), "one unavailable file does not hold up another");
    let (code, output) = run_at(&cluster, 0, &["can-stop", "n3"]).await;
    assert!(code == 6 && output.contains("only an unreachable node may hold"), "{output}");
    assert_eq!(status(&cluster, 0).await["files"]["lost"], 0);

    cluster.restart(2).await;
    until_all_hold(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s2_corrupt_copies_are_repaired_and_a_lost_file_is_reported_until_it_is_stored_again() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    store_files(&cluster, 0, 1..4).await;
    for number in 1..4 {
        until_all_hold(&cluster, number).await;
    }
    for (node, number) in [(0, 1), (1, 2), (2, 2)] {
        corrupt(&cluster, node, number);
    }
    until_all_hold(&cluster, 1).await;
    until_all_hold(&cluster, 2).await;
    assert!(has_metric(&cluster, 0, "botmesh_files_damaged_total 1").await);

    cluster.kill_all();
    (0..3).for_each(|node| corrupt(&cluster, node, 3));
    cluster.restart_all().await;
    for node in 0..3 {
        until("it is lost", async || has_metric(&cluster, node, "botmesh_files_lost 1").await)
            .await;
    }
    let name = format!("{NAMESPACE}/{}", digest(3));
    assert_eq!(status(&cluster, 1).await["files"]["lost_files"][0], name);
    assert!(cluster.nodes[1].printed().contains("stored files are lost"));
    assert!(run_at(&cluster, 1, &["status"]).await.1.contains(&name));
    let (code, output) = run_at(&cluster, 1, &["doctor", "--dir", &path(&cluster, "n2")]).await;
    assert!(code == 1 && output.contains(&name), "{output}");
    // Waiting would not bring it back.
    succeeds(&cluster, 0, &["can-stop", "--wait", "60s"]).await;
    until_tolerance(&cluster, 0, 1).await;

    store_files(&cluster, 0, 3..4).await;
    until_all_hold(&cluster, 3).await;
    until("none is lost", async || has_metric(&cluster, 2, "botmesh_files_lost 0").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s2_an_embedded_bot_stores_a_lost_file_again_when_it_sends_it() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let demo = Demo::new(cluster.public());
    let menu = include_bytes!("../../../src/cli/menu.png");
    let file = cluster.nodes[0].dir.join(format!("blobs/p-demo/{}", BlobId::of(menu)));
    for id in ["m1", "m2"] {
        demo.post(0, id, "ann", "/menu").await;
        demo.answer_to(0, id, "ann", PATIENCE).await;
        assert_eq!(fs::read(&file).unwrap(), menu);
        fs::write(&file, "corrupt").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_a_witness_removes_unused_files_and_keeps_those_that_the_state_refers_to() {
    let mut options = Options::nodes(1);
    options.args.push("--witness".to_owned());
    let mut cluster = Cluster::start(options).await;
    store_files(&cluster, 0, 2..5).await;
    // The records of two files are gone, as if an earlier version had let them expire. One is still referred to.
    let record = |number| RowKey::new(Table::Kv, format!("botmesh.file/{}", digest(number)));
    let mut ops = Vec::from([3, 4].map(|n| Op::Delete { row: record(n), expect: Expect::Any }));
    let (row, value) = (RowKey::new(Table::Kv, "logo"), format!("\"{}\"", digest(3)).into_bytes());
    ops.push(Op::Put { row, value, expect: Expect::Any, ttl_ms: None });
    store(&cluster, 0).await.commit(Authority::Nobody, ops).await.unwrap();
    cluster.kill_all();
    let upload = file_path(&cluster, 0, 2).with_file_name("abandoned.part");
    fs::write(&upload, "x").unwrap();
    let old = SystemTime::now() - Duration::from_secs(40 * 86_400);
    for file in (2..5).map(|number| file_path(&cluster, 0, number)).chain([upload.clone()]) {
        fs::File::open(file).unwrap().set_modified(old).unwrap();
    }

    cluster.restart(0).await;
    until("the unused file is removed", async || !file_path(&cluster, 0, 4).exists()).await;
    assert!(holds(&cluster, 0, 2) && !upload.exists());
    let found = store(&cluster, 0).await.file(BlobId::of(&content(3))).await.unwrap();
    assert_eq!(found, Some(content(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn m5_s1_nodes_of_the_release_are_given_the_files_before_they_count() {
    let Some(released) = released() else { return };
    let mut cluster = Cluster::start(Options::nodes(3).program(released)).await;
    store_files(&cluster, 0, 1..6).await;
    until_all_hold(&cluster, 5).await;
    cluster.nodes[0].kill();
    cluster.nodes[0].upgrade();
    cluster.restart(0).await;

    // The second and third disk go to nodes that still run the release.
    for (node, args) in [(1, &["--witness"][..]), (2, &[]), (0, &[])] {
        replace_disk(&mut cluster, node, args).await;
    }
    assert!((1..6).all(|number| (0..3).all(|node| holds(&cluster, node, number))));
    until_tolerance(&cluster, 0, 1).await;
}
