//! Records that are written anew, and a close that writes nothing.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::staging::changes;
use super::{Heard, apply, copy_dir, entry, hash, many, open, put, stamped};
use crate::machine::Machine;
use crate::raft::storage::disk_space::DiskSpace;
use crate::raft::storage::log::{LogOptions, LogStore, test_log_id};
use crate::raft::storage::small_disk::SmallDisk;
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::disk::Disk;
use crate::raft::storage::state::saver::Ask;
use crate::raft::storage::state::{StateOptions, StateStore, failed};

pub(crate) fn open_with(
    root: &Path,
    disk: Option<Arc<DiskSpace>>,
    options: StateOptions,
) -> (LogStore, StateStore) {
    let dir = stamped(root);
    let log = LogStore::open(&dir, LogOptions::default()).unwrap();
    let heard = Arc::new(Heard::default());
    (log.clone(), StateStore::open(&dir, &log, options, heard, disk).unwrap())
}

pub(crate) fn seldom() -> StateOptions {
    StateOptions { cut_every: Duration::from_secs(3600), ..StateOptions::default() }
}

async fn until(is_so: impl Fn() -> bool) {
    let end = std::time::Instant::now() + Duration::from_secs(60);
    while !is_so() {
        assert!(std::time::Instant::now() < end, "it does not come");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

pub(crate) fn names(root: &Path) -> Vec<String> {
    let names = std::fs::read_dir(root).unwrap().map(|one| one.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.retain(|name| name.starts_with("state"));
    names.sort();
    names
}

#[tokio::test]
async fn a_close_makes_no_cut() {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(1, vec![put("a", vec![1])])]).await;
    state.save().await;
    let expected = hash(&state);
    apply(&mut state, vec![entry(2, many(0, 5000, 1))]).await;
    state.close().await;
    state.close().await;
    drop((log, state));
    let (_log, state, _) = open(dir.path());
    assert_eq!((state.last_applied(), hash(&state)), (Some(test_log_id(1, 1)), expected));
}

/// Wherever in a save point the close comes, the next opening finds the state before it.
#[tokio::test]
async fn a_close_gives_up_a_cut_that_is_under_way() {
    for (after, whole) in [(500, false), (15_000, false), (500, true), (15_000, true)] {
        let dir = tempfile::tempdir().unwrap();
        let (log, mut state, _) = open(dir.path());
        apply(&mut state, vec![entry(1, many(0, 100, 1))]).await;
        state.save().await;
        let before = hash(&state);
        apply(&mut state, vec![entry(2, many(0, 20_000, 2))]).await;
        let (changes, at) = changes(&state);
        let frozen = state.read(Machine::freeze);
        drop((log, state));
        let mut disk = Disk::open(dir.path(), 1 << 20, &Waits::default()).unwrap().unwrap().disk;
        let closing = Arc::new(std::sync::atomic::AtomicBool::new(false));
        disk.waits = Waits::new(None, closing.clone());
        // The close comes as the save point has so many records.
        let seen = std::cell::Cell::new(0);
        let count = || {
            seen.set(seen.get() + 1);
            closing.store(seen.get() >= after, Ordering::Relaxed);
        };
        let saved = match whole {
            true => disk.save_whole(frozen.records().inspect(|_| count()), at),
            false => disk.save(changes.records().inspect(|_| count()), at),
        };
        assert!(matches!(saved, Err(failed::Failed::Closing)), "{saved:?}");
        assert!(seen.get() >= after && seen.get() < 20_000, "{} of them", seen.get());
        drop(disk);
        let (_log, state, _) = open(dir.path());
        assert_eq!((state.last_applied(), hash(&state)), (Some(test_log_id(1, 1)), before));
    }
}

#[tokio::test]
async fn m4_a_file_that_is_far_larger_than_the_state_is_written_anew() {
    let options = |rewrite_above| StateOptions { rewrite_above, ..seldom() };
    let mut bytes = Vec::new();
    for above in [u64::MAX, 1 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let (log, mut state) = open_with(dir.path(), None, options(above));
        let mut most = 0;
        for index in 1..=60 {
            // The same rows, with other values each time.
            apply(&mut state, vec![entry(index, many(0, 2000, index as u8))]).await;
            // As it is done by itself, behind everything else.
            state.ask(Ask(None));
            until(|| state.saved_log_id() == state.last_applied()).await;
            let len = |name| std::fs::metadata(dir.path().join(name)).unwrap().len();
            most = most.max(len("state/db") + len("state/pages"));
        }
        assert_eq!(names(dir.path()), ["state"], "nothing is left of what was before");
        let expected = (hash(&state), state.last_applied());
        bytes.push(most);
        drop((log, state));
        let (_log, mut state) = open_with(dir.path(), None, options(above));
        assert_eq!((hash(&state), state.last_applied()), expected);
        // It goes on from there with changes only.
        apply(&mut state, vec![entry(61, vec![put("last", vec![1])])]).await;
        state.save().await;
        let expected = (hash(&state), state.last_applied());
        drop((_log, state));
        let (_log, state) = open_with(dir.path(), None, options(above));
        assert_eq!((hash(&state), state.last_applied()), expected);
    }
    println!("largest file, never written anew and written anew: {bytes:?}");
    assert!(bytes[1] < bytes[0], "{bytes:?}");
}

/// Wherever the change of places is cut off.
#[tokio::test]
async fn m4_records_that_change_places_are_there_before_or_after() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let at = |name: &str, to: &str| copy_dir(&path(name), &path(to));
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(1, many(0, 500, 1))]).await;
    state.save().await;
    let before = hash(&state);
    drop((log, state));
    at("state", "first");
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(2, many(0, 500, 2))]).await;
    state.save().await;
    let after = hash(&state);
    drop((log, state));
    std::fs::rename(path("state"), path("second")).unwrap();

    let check = |expected: u64| {
        let (log, state, _) = open(dir.path());
        assert_eq!(hash(&state), expected);
        drop((log, state));
        assert_eq!(names(dir.path()), ["state"]);
        std::fs::remove_dir_all(path("state")).unwrap();
    };
    // Being written; written; half removed from its place; in its place; old records half removed.
    at("first", "state");
    std::fs::create_dir(path("state.anew")).unwrap();
    check(before);
    at("first", "state");
    at("second", "state.anew");
    check(before);
    at("first", "state.old");
    at("second", "state.anew");
    check(after);
    at("first", "state.old");
    at("second", "state");
    check(after);
    at("second", "state");
    std::fs::create_dir(path("state.old")).unwrap();
    check(after);
}

/// Before, the process ended.
#[tokio::test]
async fn m4_a_disk_that_fills_within_a_cut_leaves_the_node_as_it_is_until_there_is_room() {
    let Some(small) = SmallDisk::mount("24m") else { return };
    let root = small.path().join("n1");
    std::fs::create_dir(&root).unwrap();
    // So low a mark that a batch meets the end of the disk before it is seen.
    let disk = Arc::new(DiskSpace::new(&root, 1 << 12));
    let (log, mut state) = open_with(&root, Some(disk.clone()), seldom());
    apply(&mut state, vec![entry(1, many(0, 100, 1))]).await;
    state.save().await;
    let first = state.saved_log_id();
    assert_eq!(first, Some(test_log_id(1, 1)));
    let junk = small.fill(1 << 17);
    apply(&mut state, vec![entry(2, many(0, 20_000, 2))]).await;
    state.save().await;
    assert!(disk.look(), "the save point met the end of the disk");
    assert_eq!(state.saved_log_id(), first);
    // What is applied meanwhile is not lost either.
    apply(&mut state, vec![entry(3, vec![put("meanwhile", vec![3])])]).await;
    state.save().await;
    assert_eq!(state.saved_log_id(), first);

    // DiskSpace enough to go on, and not for another copy of the state.
    junk.leave(1 << 19);
    assert!(!disk.look());
    state.save().await;
    assert_eq!((state.saved_log_id(), names(&root)), (first, vec!["state".to_owned()]));
    assert!(!disk.look(), "it did not take what is left");

    junk.leave(u64::MAX);
    assert!(small.run(&["-o", "remount,size=256m"]));
    state.save().await;
    assert_eq!(state.saved_log_id(), Some(test_log_id(1, 3)));
    apply(&mut state, vec![entry(4, vec![put("after", vec![4])])]).await;
    state.save().await;
    let expected = (hash(&state), state.last_applied());
    state.close().await;
    drop((log, state));
    assert_eq!(names(&root), ["state"]);
    let (_log, state) = open_with(&root, None, seldom());
    assert_eq!((hash(&state), state.last_applied()), expected);
}
