use std::path::Path;

use openraft::Membership;

use super::{Disk, PackedSavePoint, SAVE_POINT, SavedAt, StoredSavePoint};
use crate::codec;
use crate::codec::Kind;
use crate::machine::Machine;
use crate::raft::storage::log::test_log_id;
use crate::raft::storage::sled_db::open_sled;
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::failed::Failed;
use crate::raft::types::StoredMembership;

use proptest::prelude::*;

fn opened(root: &Path) -> Disk {
    Disk::open(root, 1 << 20, &Waits::default()).unwrap().unwrap().disk
}

/// Format 1 for ever: a change here makes stored states unreadable.
#[test]
fn golden_bytes_of_records_and_cuts() {
    let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
    let dir = tempfile::tempdir().unwrap();
    let mut disk = opened(dir.path());
    let mut parts = Vec::new();
    disk.split(b"key".to_vec(), Some(b"value".to_vec()), &mut |suffix, value| {
        parts.push((hex(&suffix), hex(&value.unwrap_or_default())));
    });
    assert_eq!(parts, [("00036b65790000".to_owned(), "626d010ae1190953010076616c7565".to_owned())]);
    let members = Membership::new_with_defaults(vec![[1, 2].into()], []);
    let last = Some(test_log_id(2, 5));
    let at = SavedAt { last_applied: last, membership: StoredMembership::new(last, members) };
    let save_point = codec::seal(Kind::StateCut, &StoredSavePoint { generation: 3, at });
    assert_eq!(hex(&save_point), "626d010baff6b45803010205010205010201020201000000000200000000");
    let save_point = codec::open(Kind::StateCut, &save_point).unwrap();
    let packed = codec::seal(Kind::StateCutPacked, &PackedSavePoint { save_point, blocks: 7 });
    assert_eq!(hex(&packed[8..]), "0301020501020501020102020100000000020000000007");
}

/// The next whole save point would be written among them.
#[test]
fn m4_what_is_left_of_a_whole_cut_and_cannot_be_removed_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = opened(dir.path());
    let at = SavedAt { last_applied: None, membership: StoredMembership::default() };
    disk.save_whole(Machine::default().freeze().records(), at).unwrap();
    let next = disk.known.generation + 1;
    for row in 0..2000u32 {
        // sled keeps what is as large as this one in a file of its own.
        let bytes = if row == 1000 { 3 << 20 } else { 1000 };
        disk.db.insert(disk.data_key(next, &row.to_be_bytes()), vec![1; bytes]).unwrap();
    }
    disk.flush().unwrap();
    drop(disk);
    let place = dir.path().join("state");
    drop(open_sled(&place, 1 << 20).unwrap().unwrap());
    let large: Vec<_> = std::fs::read_dir(place.join("blobs")).unwrap().collect();
    assert!(!large.is_empty());
    large.into_iter().for_each(|one| std::fs::remove_file(one.unwrap().path()).unwrap());
    let opened = Disk::open(dir.path(), 1 << 20, &Waits::default()).unwrap();
    let why = opened.err().unwrap();
    assert!(matches!(why, Failed::Broken(_)), "{why}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn garbage_never_panics(
        records in proptest::collection::vec((any::<Vec<u8>>(), any::<Vec<u8>>()), 1..8),
        sealed: bool,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let disk = opened(dir.path());
        let at = SavedAt { last_applied: None, membership: StoredMembership::default() };
        let save_point = StoredSavePoint { generation: 0, at };
        disk.db.insert(SAVE_POINT, codec::seal(Kind::StateCut, &save_point)).unwrap();
        for (key, value) in records {
            let key = [&[b'd', 0, 0, 0, 0][..], &key].concat();
            let value = if sealed { codec::seal_raw(Kind::StateRecord, &value) } else { value };
            disk.db.insert(key, value).unwrap();
        }
        prop_assert!(disk.recover().is_err());
    }
}
