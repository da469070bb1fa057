//! A backup that is asked of a node which is behind.

use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use botmesh::machine::{Expect, Reply};
use botmesh::raft::{Start, restore};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::cluster::*;

/// What is longer is no heartbeat.
const ENTRY_BYTES: usize = 4 << 10;

/// Holds back what would bring a node forward, as long as it is told to.
fn behind(router: axum::Router, held: watch::Receiver<bool>) -> axum::Router {
    router.layer(from_fn(move |request: Request, next: Next| {
        let mut held = held.clone();
        async move {
            let (head, body) = request.into_parts();
            let body: Bytes = to_bytes(body, usize::MAX).await.unwrap();
            if body.len() > ENTRY_BYTES {
                let _ = held.wait_for(|held| !held).await;
            }
            next.run(Request::from_parts(head, Body::from(body))).await
        }
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l7_a_backup_holds_all_that_was_acknowledged_before_it_was_asked_for() {
    let (lab, held) = (Lab::new(), Arc::new(watch::channel(false).0));
    let nodes = lab
        .three_behind(|number, router| match number {
            2 => behind(only_requests(router), held.subscribe()),
            _ => router,
        })
        .await;
    if leader_of(&nodes.iter().collect::<Vec<_>>()).await == 2 {
        nodes[2].node.yield_leader(SOON).await.unwrap();
    }
    let leader = leader_of(&nodes.iter().collect::<Vec<_>>()).await;

    held.send_replace(true);
    let value = vec![7; 2 * ENTRY_BYTES];
    let reply = execute(&nodes[leader].node, put("k", &value, Expect::Any)).await.unwrap();
    assert!(matches!(reply, Reply::Committed(_)), "{reply:?}");
    assert_eq!(local(&nodes[2].node, "k"), None, "it is behind");

    let asked = |path: &str| nodes[leader].taken.lock().get(path).copied().unwrap_or_default();
    let before = asked("/raft/read-index");
    let url = format!("http://{}/cluster/backup", nodes[2].address);
    let request = lab.client().get(url);
    let backup = tokio::spawn(async move { request.send().await.unwrap().bytes().await.unwrap() });
    until("it answers, or asks how far the others are", || {
        backup.is_finished() || asked("/raft/read-index") > before
    })
    .await;
    held.send_replace(false);

    let file = lab.dir("group.backup");
    std::fs::write(&file, backup.await.unwrap()).unwrap();
    let listener = TcpListener::bind(support::ports::free_address()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    restore(&file, &lab.dir("n9"), ("n9", &address)).await.unwrap();
    let restored = lab.start_on(listener, "n9", Start::Member).await.unwrap();
    assert_eq!(read(&restored.node, "k").await, Some(value));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l7_a_backup_that_the_disk_cannot_hold_is_refused() {
    let lab = Lab::new();
    let node = lab.start("n1", Start::Bootstrap).await;
    // It has holes, and takes no room itself.
    let blobs = node.dir.join("blobs/p-large");
    std::fs::create_dir_all(&blobs).unwrap();
    std::fs::File::create(blobs.join("large")).unwrap().set_len(8 << 40).unwrap();
    until("it leads", || node.node.status().leader.is_some()).await;
    let url = format!("http://{}/cluster/backup", node.address);
    assert_eq!(lab.client().get(url).send().await.unwrap().status().as_u16(), 507);
}
