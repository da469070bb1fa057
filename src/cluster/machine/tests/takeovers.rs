//! Takeovers: their conditions and their stored form.

use super::kit::Kit;
use crate::machine::encoding::encode;
use crate::machine::{Batch, ClientId, Command, Reply};
use crate::types::Incarnation;

fn take_over(session: Incarnation, term: u64, wait_ms: u64) -> Command {
    Command::TakeOver { session, term, wait_ms, silent: Vec::new() }
}

#[test]
fn tk1_a_takeover_is_void_in_another_term_and_after_a_longer_wait() {
    let mut kit = Kit::new();
    let session = kit.replica("a");
    let set = |seq, wait_ms| Command::SetTakeover { session, seq, wait_ms };
    assert_eq!(kit.run(take_over(session, 7, 400)), Reply::Stale, "it has not opted in");
    assert_eq!(kit.run_all(vec![set(2, 800), set(1, 400)]), [Reply::Done, Reply::Stale]);
    assert_eq!(kit.run(take_over(session, 7, 400)), Reply::Stale);

    let commands = vec![take_over(session, 6, 800), take_over(session, 7, 800)];
    let client = ClientId { node: 1, boot: 1 };
    let mut batch = Batch { client, lane: 0, serial: 0, stamp_ms: 0, commands };
    batch.void_takeovers_outside(7);
    assert_eq!(kit.run_all(batch.commands), [Reply::Stale, Reply::Done]);
    assert_eq!(kit.run(set(3, 0)), Reply::SessionExpired);
}

#[test]
fn tk5_a_session_from_before_a_restore_is_not_taken_over() {
    let mut kit = Kit::new();
    let session = kit.replica("a");
    kit.run(Command::SetTakeover { session, seq: 1, wait_ms: 400 });
    kit.machine.continue_above(1_000);
    assert_eq!(kit.run(take_over(session, 1, 400)), Reply::Stale);
}

#[test]
fn the_encoding_of_takeovers_is_stable() {
    let mut kit = Kit::new();
    let session = kit.replica("a");
    let set = Command::SetTakeover { session, seq: 2, wait_ms: 100 };
    let end = Command::TakeOver { session, term: 3, wait_ms: 100, silent: vec![Incarnation(4)] };
    assert_eq!(encode(&set), [29, 1, 2, 100]);
    assert_eq!(encode(&end), [30, 1, 3, 100, 1, 4]);
    assert_eq!([set.level(), end.level()], [11; 2]);
    kit.run(set);
    let records: Vec<_> = kit.machine.freeze().records().filter(|(key, _)| key[0] == 31).collect();
    assert_eq!(records, [(vec![31, 1], vec![2, 100])]);
}
