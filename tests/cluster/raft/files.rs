//! Files beside the log: on a majority before they are named, and on everybody in the end.

use std::time::Duration;

use botmesh::raft::{Node, Start};
use botmesh::store::{BlobId, CommitError, GroupStore, Store};
use bytes::Bytes;

use super::cluster::*;

const LARGE: usize = 10 << 20;

fn store(node: &Node) -> GroupStore {
    GroupStore::new(node.as_group(), prefix())
}

/// Bytes that no other file has.
fn picture(of: u8, bytes: usize) -> Bytes {
    (0..bytes).map(|n| (n % 251) as u8 ^ of).collect::<Vec<u8>>().into()
}

fn has(node: &Running, id: BlobId) -> bool {
    node.dir.join("blobs/p-test").join(id.to_string()).exists()
}

fn log_bytes(node: &Running) -> u64 {
    let files = std::fs::read_dir(node.dir.join("log")).unwrap();
    let sled: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    sled + std::fs::metadata(node.dir.join("log.tail")).map_or(0, |tail| tail.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn o1_a_large_file_outlives_who_stored_it_and_costs_the_log_its_name() {
    let lab = Lab::new();
    let mut nodes = lab.three().await;
    let before = nodes.iter().map(log_bytes).max().unwrap();
    let file = picture(1, LARGE);
    let id = store(&nodes[1].node).keep_file(file.clone()).await.unwrap();
    let there = nodes.iter().filter(|node| has(node, id)).count();
    assert!(there >= 2, "on a majority before it has a name, not on {there}");

    // Again it costs nothing.
    let asked = || {
        nodes
            .iter()
            .map(|node| node.taken.lock().get("/raft/blob").copied().unwrap_or(0))
            .sum::<u64>()
    };
    let before_that = asked();
    assert_eq!(store(&nodes[1].node).keep_file(file.clone()).await.unwrap(), id);
    assert_eq!(asked(), before_that);
    let after = nodes.iter().map(log_bytes).max().unwrap();
    assert!(after < before + (LARGE as u64) / 4, "the log has grown from {before} to {after}");

    nodes.remove(1).crash().await;
    for node in &nodes {
        let found = store(&node.node).file(id).await.unwrap();
        assert!(found.is_some_and(|found| found == file), "from its own disk or the other's");
    }
    assert!(store(&nodes[0].node).file(BlobId::of(b"none")).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn o1_a_member_that_was_away_gets_the_files_it_missed() {
    let lab = Lab::new();
    let mut nodes = lab.three().await;
    nodes.remove(2).stop().await;
    let mut ids = Vec::new();
    for n in 0..3 {
        ids.push(store(&nodes[0].node).keep_file(picture(n, 100_000)).await.unwrap());
    }
    let back = lab.restart("n3").await;
    back.node.joined(SOON).await.unwrap();
    converge(&[&nodes[0], &nodes[1], &back]).await;
    store(&back.node).tend_files().await.unwrap();
    assert!(ids.iter().all(|id| has(&back, *id)));

    // Alone it can promise nothing, and says so.
    for node in nodes {
        node.crash().await;
    }
    let alone = store(&back.node);
    let refused = tokio::time::timeout(Duration::from_secs(25), alone.keep_file(picture(9, 10)));
    let refused = refused.await.unwrap().unwrap_err();
    assert!(matches!(refused, CommitError::Unavailable { .. }), "{refused}");
    assert!(refused.to_string().contains("too few nodes"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn o1_too_large_a_file_is_refused_at_once() {
    let lab = Lab::new();
    let node = lab.start("n1", Start::Bootstrap).await;
    node.node.joined(SOON).await.unwrap();
    let refused = store(&node.node).keep_file(vec![0; (50 << 20) + 1].into()).await.unwrap_err();
    assert!(matches!(refused, CommitError::TooLarge { .. }), "{refused}");
}
