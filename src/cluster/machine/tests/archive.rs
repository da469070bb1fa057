//! Archived replies: listed and deduplicated as before, wherever their bodies are.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use proptest::collection::vec;
use proptest::prelude::*;

use super::kit::{Kit, p, send};
use crate::machine::archive::BACKLOG_STEP_MS;
use crate::machine::levels::LEVEL_ARCHIVE;
use crate::machine::paged::tests::FakeFile;
use crate::machine::*;

fn at_level(level: u32) -> Kit {
    let mut kit = Kit::new();
    kit.run(Command::RaiseLevel { level });
    kit
}

fn send_all(kit: &mut Kit, chat: &str, ids: std::ops::Range<u32>, keep: u32) {
    let ops = ids.map(|id| send(chat, &id.to_string(), false, keep));
    assert!(matches!(kit.commit(Authority::Nobody, ops.collect()), Reply::Committed(_)));
}

/// Moves all bodies to the file, as a save point does.
fn save(kit: &mut Kit, file: &mut Arc<FakeFile>) {
    let Ok(mut saved) = kit.machine.freeze().write_pages(file);
    while saved.evict_some(&mut kit.machine) {}
}

fn listed(kit: &Kit, chat: &str) -> Vec<OutboxEntry> {
    kit.machine.outbox(&p(), chat, 0, usize::MAX)
}

#[test]
fn t3_an_older_state_is_archived_in_steps_and_lists_the_same_replies() {
    let mut kit = at_level(LEVEL_ARCHIVE - 1);
    send_all(&mut kit, "listed", 0..60, 50);
    send_all(&mut kit, "unlisted", 0..60, 0);
    let before = listed(&kit, "listed");
    assert!(kit.machine.freeze().records().all(|(key, _)| key[0] < 26), "older nodes read it");

    kit.run(Command::RaiseLevel { level: LEVEL_ARCHIVE });
    let mut steps = 0;
    while kit.machine.has_archive_backlog() {
        kit.now_ms += BACKLOG_STEP_MS;
        kit.run(Command::Noop);
        // The backlog follows from the tables, so it survives a restart.
        kit.machine = Machine::read(&mut kit.bytes().as_slice()).unwrap();
        assert_eq!(listed(&kit, "listed"), before);
        steps += 1;
    }
    assert!(steps > 1);
    assert_eq!((kit.machine.tables.entries.len(), kit.machine.tables.sent_ids.len()), (0, 0));
    for chat in ["listed", "unlisted"] {
        send_all(&mut kit, chat, 0..60, 50);
        assert_eq!(kit.effects, [], "every id is still known");
    }
}

#[test]
fn t3_old_ids_are_deleted_and_so_are_the_replies_of_a_forgotten_chat() {
    let mut kit = at_level(LEVEL);
    send_all(&mut kit, "c", 0..1_500, 1_000);
    assert_eq!(listed(&kit, "c").len(), 1_000);
    let ids = kit.machine.tables.archived_ids.iter().map(|(_, segment)| segment.count).sum::<u64>();
    assert!((1_000..1_010).contains(&ids), "{ids}");
    send_all(&mut kit, "c", 500..1_500, 1_000);
    assert_eq!(kit.effects, []);
    send_all(&mut kit, "c", 2_000..2_001, 0);
    assert!(!kit.bytes().windows(5).any(|bytes| bytes == b"text "), "no reply is left");
}

#[test]
fn t3_a_save_point_copies_no_segment_that_is_on_disk() {
    let (mut kit, mut file) = (at_level(LEVEL), Arc::<FakeFile>::default());
    send_all(&mut kit, "a", 0..4, 9);
    save(&mut kit, &mut file);
    send_all(&mut kit, "b", 0..4, 9);
    let reads = file.reads.load(Ordering::Relaxed);
    save(&mut kit, &mut file);
    assert_eq!(file.reads.load(Ordering::Relaxed), reads);
    let frozen = kit.machine.freeze();
    assert_eq!(frozen.hash(), hash_of(frozen.records()));
}

#[test]
fn m5_the_stored_form_of_segments_does_not_change() {
    let mut kit = at_level(LEVEL);
    send_all(&mut kit, "c", 0..2, 9);
    let frozen = kit.machine.freeze();
    let records: Vec<_> = frozen.records().filter(|(key, _)| key[0] >= 26).collect();
    let [(ids_key, ids), (replies_key, replies)] = &records[..] else { panic!("{records:?}") };
    assert_eq!(
        (&ids_key[..], &replies_key[..]),
        (&b"\x1a\0\x01c\x02"[..], &b"\x1b\0\x01c\x02"[..])
    );
    assert_eq!((&ids[..2], ids.len()), (&[2, 32][..], 34));
    let expected = b"\x02\x20\x01\x010\x01m\x06text 0\0\0\0\x09\x02\x011\x01m\x06text 1\0\0\0\x09";
    assert_eq!(replies, expected);
}

proptest! {
    // Every apply checks all invariants, which is slow.
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn t3_archiving_changes_nothing_that_can_be_read(
        steps in vec((0..60_u32, any::<bool>(), 0..12_u32, 0..8_u8), 0..80),
    ) {
        let mut file = Arc::<FakeFile>::default();
        let mut kits = [at_level(LEVEL_ARCHIVE - 1), at_level(LEVEL_ARCHIVE)];
        let [session, _] = kits.each_mut().map(|kit| kit.replica("a"));
        for (id, deliver, keep, action) in steps {
            let command = match action {
                0 | 1 => Command::MarkSent { prefix: p(), chat: "c".into(), up_to: id.into(), session },
                // Mostly the same `keep`, so that segments gather.
                _ => {
                    let op = send("c", &id.to_string(), deliver, if action == 2 { keep } else { 11 });
                    Command::Commit { by: Authority::Nobody, ops: vec![op] }
                }
            };
            let [old, new] = &mut kits;
            prop_assert_eq!(old.run(command.clone()), new.run(command));
            prop_assert_eq!(&old.effects, &new.effects);
            if action == 3 {
                save(new, &mut file);
            }
            let read = |kit: &Kit| kit.machine.outbox(&p(), "c", (id / 2).into(), keep as usize);
            prop_assert_eq!((listed(old, "c"), read(old)), (listed(new, "c"), read(new)));
        }
    }
}
