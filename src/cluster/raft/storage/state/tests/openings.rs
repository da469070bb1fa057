//! Records that cannot be opened: the node begins without them, or waits, and nothing is lost.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;

use super::rewrite::{names, open_with, seldom};
use super::staging::changes;
use super::{Heard, apply, batch, entry, hash, many, open, put, stamped, tasks};
use crate::machine::Machine;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::storage::disk_space::DiskSpace;
use crate::raft::storage::files::OpenError;
use crate::raft::storage::log::{LogOptions, LogStore, test_log_id};
use crate::raft::storage::small_disk::SmallDisk;
use crate::raft::storage::snapshot::Snapshots;
use crate::raft::storage::state::StateStore;
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::disk::Disk;
use crate::raft::storage::state::replica::Replica;
use crate::raft::storage::state::rewrite::Rewrite;
use crate::raft::storage::state::saver::Saver;

fn open_state(
    dir: &DataDir,
    log: &LogStore,
    disk: Option<Arc<DiskSpace>>,
) -> Result<StateStore, OpenError> {
    StateStore::open(dir, log, seldom(), Arc::new(Heard::default()), disk)
}

/// Before, it was taken for damaged; and where no other could be opened in its place, so was the node.
#[tokio::test]
async fn m4_a_state_that_there_is_no_room_to_open_is_passed_over_and_written_anew() {
    let Some(small) = SmallDisk::mount("64m") else { return };
    let root = small.path().join("n1");
    let (log, mut state, _) = open(&root);
    let first = || vec![entry(1, many(0, 500, 1))];
    apply(&mut state, first()).await;
    state.save().await;
    drop((log, state));

    let dir = stamped(&root);
    let mut log = LogStore::open(&dir, LogOptions::default()).unwrap();
    let junk = small.fill(64 << 10);
    let mut state = open_state(&dir, &log, None).unwrap();
    assert_eq!(state.last_applied(), None, "the log has it");
    assert_eq!(names(&root), ["state"]);
    junk.leave(u64::MAX);
    apply(&mut state, first()).await;
    state.save().await;
    assert_eq!(state.saved_log_id(), Some(test_log_id(1, 1)));
    // Opening it has something to write again.
    apply(&mut state, vec![entry(2, many(0, 500, 2))]).await;
    state.save().await;
    let expected = hash(&state);
    state.close().await;
    drop(state);

    // Where nothing makes up for it, the opening waits for room; that is no damage either.
    use openraft::storage::RaftLogStorage;
    log.purge(test_log_id(1, 2)).await.unwrap();
    log.close().await;
    let junk = small.fill(0);
    let error = open_state(&dir, &log, None).map(|state| state.last_applied()).unwrap_err();
    assert!(error.is_full(), "{error}");
    junk.leave(u64::MAX);
    let state = open_state(&dir, &log, None).unwrap();
    assert_eq!((hash(&state), state.last_applied()), (expected, Some(test_log_id(1, 2))));
    assert_eq!(names(&root), ["state"]);
}

/// Finishing it writes; before, it was finished whatever room there was.
#[tokio::test]
async fn m4_a_cut_that_a_stop_left_unfinished_waits_for_room() {
    let dir = tempfile::tempdir().unwrap();
    let (log, mut state, _) = open(dir.path());
    apply(&mut state, vec![tasks(1, 0, 2000, 1)]).await;
    state.save().await;
    apply(&mut state, vec![tasks(2, 1000, 3000, 2)]).await;
    let expected = hash(&state);
    let (changed, at) = changes(&state);
    *state.shared.flushed.lock() = at.last_applied;
    drop((log, state));
    let mut opened = Disk::open(dir.path(), 1 << 20, &Waits::default()).unwrap().unwrap();
    opened.disk.stage_for_test(changed.records(), at, true);
    drop(opened);

    // No disk has as much room.
    let disk = Some(Arc::new(DiskSpace::new(dir.path(), 1 << 60)));
    let (log, state) = open_with(dir.path(), disk, seldom());
    assert_eq!(state.last_applied(), None, "it begins from the log");
    drop((log, state));
    assert_eq!(names(dir.path()), ["state"]);
    let (_log, state, _) = open(dir.path());
    assert_eq!((hash(&state), state.last_applied()), (expected, Some(test_log_id(1, 2))));
}

/// Each is as large as the state, and nobody else removes them.
#[tokio::test]
async fn m4_of_damaged_states_the_last_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut kept = Vec::new();
    for _ in 0..3 {
        let (log, mut state, _) = open(dir.path());
        assert_eq!(state.last_applied(), None);
        apply(&mut state, vec![entry(1, vec![put("a", vec![1])])]).await;
        state.save().await;
        drop((log, state));
        kept = names(dir.path());
        // sled's list of its pages is checked as a whole.
        drop(open(dir.path()));
        let lists = std::fs::read_dir(dir.path().join("state")).unwrap().map(|one| one.unwrap());
        for list in lists.filter(|one| one.file_name().to_string_lossy().starts_with("snap.")) {
            std::fs::write(list.path(), [7; 100]).unwrap();
        }
    }
    assert_eq!(kept.len(), 2, "{kept:?}");
    assert!(kept[1].starts_with("state-damaged-"), "{kept:?}");
}

fn saver(dir: &DataDir, machine: Machine, disk: Option<Disk>, rewrite: Rewrite) -> Saver {
    let replica = Replica { machine, last_applied: Some(test_log_id(1, 1)), ..Replica::empty() };
    Saver {
        replica: Arc::new(RwLock::new(replica)),
        disk,
        rewrite,
        waits: Waits::default(),
        flushed: Arc::default(),
        every: Duration::MAX,
        scrub_every: Duration::MAX,
        scrubs: Arc::default(),
        snapshots: Arc::new(Snapshots::open(dir.root(), None).unwrap()),
        _dir: dir.clone(),
    }
}

/// Before, the process ended: the old file had been let go for the new one, which did not get its place.
#[test]
fn m4_a_state_that_cannot_be_put_in_its_place_is_written_anew_later() {
    let root = tempfile::tempdir().unwrap();
    let dir = stamped(root.path());
    let mut machine = Machine::default();
    machine.apply(1, &batch(0, many(0, 100, 1)), &mut Vec::new());
    let expected = machine.freeze().hash();
    let begin = |machine, above| {
        let opened = Disk::open(root.path(), 1 << 20, &Waits::default()).unwrap().unwrap();
        saver(&dir, machine, Some(opened.disk), Rewrite::new(root.path(), 1 << 20, above))
    };
    begin(machine.clone(), u64::MAX).scrub();
    // An opening fills the file up to many times these records.
    let mut saver = begin(machine, 0);
    let in_the_way = root.path().join("state.old");
    std::fs::write(&in_the_way, b"").unwrap();
    saver.scrub();
    assert!(saver.disk.is_none() && saver.flushed.lock().is_none());
    saver.scrub();
    std::fs::remove_file(&in_the_way).unwrap();
    saver.scrub();
    assert_eq!(*saver.flushed.lock(), Some(test_log_id(1, 1)));
    drop(saver);
    let found = Disk::open(root.path(), 1 << 20, &Waits::default()).unwrap().unwrap();
    assert_eq!(found.state.unwrap().1.freeze().hash(), expected);
}
