//! Health reports and files on a disk that is nearly full. A high `--disk-low-water` makes any disk one.

use support::cluster::{Cluster, Options};
use support::demo::Demo;

use crate::files::kit::*;

/// Returns a low-water mark of this many percent of the free space.
fn mark(cluster: &Cluster, percent: u64) -> String {
    let disk = rustix::fs::statvfs(cluster.root()).unwrap();
    format!("{}MiB", ((disk.f_bavail * disk.f_frsize) >> 20) * percent / 100)
}

#[tokio::test(flavor = "multi_thread")]
async fn s7_a_full_disk_lowers_the_tolerance_and_a_cluster_that_cannot_commit_is_not_ready() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    until_tolerance(&cluster, 1, 1).await;
    cluster.nodes[0].kill();
    let mark = mark(&cluster, 1_000);
    cluster.nodes[0].start(&["--disk-low-water", &mark]);
    for node in [1, 2] {
        let is_named =
            async || status(&cluster, node).await["impaired"][0]["reason"] == "disk_full";
        until("the full disk is named", is_named).await;
        until_tolerance(&cluster, node, 0).await;
    }
    assert!(text(&cluster, 0, "/readyz").await.contains("the disk is nearly full"));
    assert!(text(&cluster, 0, "/metrics").await.contains("\nbotmesh_disk_free_bytes "));
    cluster.wait_ready(1).await;

    let leader = cluster.leader().await;
    cluster.nodes[3 - leader].kill();
    until("the leader names the reason", async || {
        let reason = text(&cluster, leader, "/readyz").await;
        reason.contains("cannot commit") && reason.contains("the disk of n1 is nearly full")
    })
    .await;
    assert!(!cluster.is_ready(leader).await);
    assert!(has_metric(&cluster, leader, "botmesh_can_commit 0").await);
    // A webhook gets the same reason, instead of a timeout.
    let post = reqwest::Client::new()
        .post(format!("{}/webhooks/demo", cluster.nodes[leader].public_base()));
    let response = post.body(r#"{"id":"1","chat":"ann","text":"hi"}"#).send().await.unwrap();
    assert_eq!(response.status(), 503);
    assert!(response.text().await.unwrap().contains("the disk of n1 is nearly full"));

    cluster.nodes[0].kill();
    cluster.restart_all().await;
    until_tolerance(&cluster, leader, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s7_a_node_above_its_low_water_mark_stores_files() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    cluster.kill_all();
    let mark = mark(&cluster, 60);
    for node in &mut cluster.nodes {
        node.start(&["--disk-low-water", &mark]);
    }
    cluster.restart_all().await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "ann", "/menu").await;
    assert_eq!(demo.answer_to(0, "m1", "ann", PATIENCE).await.text, "Our menu");
}
