//! Save points whose large tables are pages in a file of their own.

use std::fs;
use std::path::Path;

use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};

use super::rewrite::{names, open_with, seldom};
use super::staging::changes;
use super::{apply, entry, hash, many, open, put, row, value};
use crate::machine::paged::Fetch;
use crate::machine::{Machine, hash_of};
use crate::raft::storage::disk_space::DiskSpace;
use crate::raft::storage::small_disk::SmallDisk;
use crate::raft::storage::state::StateStore;
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::disk::Disk;
use crate::raft::storage::state::pages::PageFile;

fn is_on_disk(state: &StateStore, key: &str) -> bool {
    matches!(state.read(|machine| machine.fetch_row(&row(key))), Fetch::FromDisk(_))
}

fn file_bytes(root: &Path) -> u64 {
    fs::metadata(root.join("state/pages")).unwrap().len()
}

#[tokio::test]
async fn r5_a_save_point_takes_bodies_out_of_memory_and_a_restart_leaves_them_out() {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(1, many(0, 2000, 1))]).await;
    assert!(!is_on_disk(&state, "row-00700"));
    state.save().await;
    assert!(is_on_disk(&state, "row-00700"));
    drop((log, state));

    let (_log, mut state, _) = open(dir.path());
    assert!(is_on_disk(&state, "row-00700"));
    let (asked, bytes) =
        (state.read(|machine| machine.fetch_row(&row("row-00700"))), file_bytes(dir.path()));
    apply(&mut state, vec![entry(2, vec![put("row-00700", vec![2; 40])])]).await;
    state.save().await;
    assert!(file_bytes(dir.path()) - bytes < bytes / 100, "only what changed is written");
    assert_eq!(value(&state, "row-00700"), Some(vec![2; 40]));
    assert_eq!(asked.wait().unwrap().value, [1; 40], "a read is as of when it was asked for");
}

#[tokio::test]
async fn m5_a_save_point_of_format_1_opens_whole_and_becomes_pages() {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(1, many(0, 2000, 1))]).await;
    let (frozen, (_, at)) = (state.read(Machine::freeze), changes(&state));
    drop((log, state));
    let mut disk = Disk::open(dir.path(), 1 << 20, &Waits::default()).unwrap().unwrap().disk;
    disk.save_whole(frozen.records(), at).unwrap();
    drop(disk);
    fs::remove_file(dir.path().join("state/pages")).unwrap();

    let (log, mut state, _) = open(dir.path());
    assert_eq!(hash(&state), frozen.hash());
    apply(&mut state, vec![entry(2, many(1990, 2010, 2))]).await;
    let expected = hash(&state);
    state.save().await;
    drop((log, state));
    let (_log, state, _) = open(dir.path());
    assert!(is_on_disk(&state, "row-00700"));
    assert_eq!(hash_of(state.read(Machine::freeze).records()), expected);
}

#[tokio::test]
async fn m4_pages_that_are_cut_off_or_damaged_are_set_aside_and_a_torn_end_is_not() {
    type Damage = fn(&mut Vec<u8>);
    let damages: [(Damage, bool); 4] = [
        (|bytes| bytes.extend([7; 100]), true),
        (|bytes| bytes.truncate(bytes.len() - 1), false),
        (|bytes| bytes[12] ^= 1, false),
        (Vec::clear, false),
    ];
    for (damage, is_whole) in damages {
        let dir = tempfile::tempdir().unwrap();
        let (log, mut state, _) = open(dir.path());
        apply(&mut state, vec![entry(1, many(0, 100, 1))]).await;
        state.save().await;
        drop((log, state));
        let path = dir.path().join("state/pages");
        let mut bytes = fs::read(&path).unwrap();
        damage(&mut bytes);
        fs::write(&path, bytes).unwrap();
        let (_log, state, _) = open(dir.path());
        assert_eq!(value(&state, "row-00070"), is_whole.then_some(vec![1; 40]));
        assert_eq!(names(dir.path()) == ["state"], is_whole);
    }
}

#[tokio::test]
async fn r5_the_bodies_of_a_snapshot_leave_memory_while_it_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![entry(1, many(0, 4000, 1))]).await;
    state.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let expected = hash(&state);
    drop((log, state));
    // From the snapshot, and then from the save point that was made of it.
    for _ in 0..2 {
        let (_log, state, _) = open(dir.path());
        assert!(is_on_disk(&state, "row-00700") && is_on_disk(&state, "row-02000"));
        assert_eq!(hash_of(state.read(Machine::freeze).records()), expected);
        assert_eq!(fs::read_dir(dir.path().join("snapshots")).unwrap().count(), 1);
        state.save().await;
    }
}

/// The disk has room for the state twice, and not for as much waste as is usually let be.
#[tokio::test]
async fn m4_pages_that_were_replaced_do_not_fill_a_tight_disk() {
    let Some(small) = SmallDisk::mount("210m") else { return };
    let disk = std::sync::Arc::new(DiskSpace::new(small.path(), 1 << 20));
    let (_log, mut state) = open_with(&small.path().join("n1"), Some(disk.clone()), seldom());
    // 56 MiB, of which each round replaces 4.
    for index in 1..=60 {
        let rows = (0..16).map(|n| put(&format!("{}-{n}", index % 14), vec![1; 256 << 10]));
        apply(&mut state, vec![entry(index, rows.collect())]).await;
        let saved = tokio::time::timeout(std::time::Duration::from_secs(60), state.save()).await;
        assert!(saved.is_ok() && !disk.look(), "full in round {index}");
        assert_eq!(state.saved_log_id(), state.last_applied());
    }
    assert!(value(&state, "0-0").is_some());
}

/// Format 2 for ever: a change here makes stored states unreadable.
#[test]
fn golden_bytes_of_pages_and_their_directory() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let sample = include_bytes!("../../../../machine/tests/state_v1.bin");
    let state = Machine::read(&mut &sample[..]).unwrap().freeze();
    let dir = tempfile::tempdir().unwrap();
    let mut file = PageFile::open(dir.path(), dir.path()).unwrap();
    let (_, directory) = file.write(&state, &Waits::default()).unwrap();
    let mut lines: Vec<_> =
        directory.0.iter().map(|(key, value)| format!("{}={}\n", hex(key), hex(value))).collect();
    lines.extend(
        fs::read(dir.path().join("pages")).unwrap().chunks(48).map(|bytes| hex(bytes) + "\n"),
    );
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/raft/storage/state/tests/pages_v2.txt");
    if std::env::var_os("BOTMESH_BLESS").is_some() {
        fs::write(path, lines.concat()).unwrap();
    }
    assert_eq!(lines.concat(), fs::read_to_string(path).unwrap());
}
