//! How snapshots and save points go together.

use std::fs;
use std::time::Duration;

use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};

use super::{apply, entry, hash, many, open, put};

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect(what);
}

#[tokio::test]
async fn m4_a_start_leaves_a_snapshot_that_it_does_not_need_to_the_scrub() {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(1, many(0, 300, 2))]).await;
    let path = state.get_snapshot_builder().await.build_snapshot().await.unwrap().snapshot.path;
    state.save().await;
    let (expected, good) = (hash(&state), fs::read(&path).unwrap());
    drop((log, state));
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 1;
    fs::write(&path, bad).unwrap();

    let (_log, mut state, _) = open(dir.path());
    assert_eq!(hash(&state), expected);
    assert!(state.snapshot().is_some(), "it was not read");
    state.save().await;
    until("the scrub finds the damage", || state.snapshot().is_none()).await;
    assert!(state.get_current_snapshot().await.unwrap().is_some(), "Raft ends without one");
    state.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert!(state.snapshot().is_some());
    assert_eq!(fs::read(&path).unwrap(), good);
}

#[tokio::test]
async fn r5_a_large_snapshot_waits_for_log_in_proportion_and_comes_with_a_save_point() {
    let dir = tempfile::tempdir().unwrap();
    let (_log, mut state, _) = open(dir.path());
    // 4 MiB each.
    let rows = |index: u64| {
        entry(index, (0..16).map(|n| put(&format!("{index}-{n}"), vec![1; 256 << 10])).collect())
    };
    apply(&mut state, (1..=17).map(rows).collect()).await;
    state.try_create_snapshot_builder(false).await.unwrap().build_snapshot().await.unwrap();
    state.save().await;

    apply(&mut state, vec![rows(18)]).await;
    assert!(state.try_create_snapshot_builder(false).await.is_none());
    apply(&mut state, vec![rows(19)]).await;
    assert!(state.try_create_snapshot_builder(false).await.is_some());
    until("the save point is as new", || state.saved_log_id() == state.last_applied()).await;
    assert!(state.try_create_snapshot_builder(false).await.is_none());
    state.snapshots().demand();
    assert!(state.try_create_snapshot_builder(false).await.is_some());
}
