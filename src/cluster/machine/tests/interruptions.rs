//! Messages that were being handled when a process ended.

use super::kit::{Kit, holder, p};
use crate::machine::command::{Authority, Command, Op, SessionKind};
use crate::machine::levels::{LEVEL, LEVEL_INTERRUPTIONS};
use crate::machine::records::{Limits, LoadError, TicketState};
use crate::machine::reply::{Effect, EndReason, Refusal, Reply};
use crate::machine::state::Machine;
use crate::types::ProcessToken;

use crate::types::*;

fn newest(limits: Limits) -> Kit {
    let mut kit = Kit::with(limits);
    kit.run(Command::RaiseLevel { level: LEVEL });
    kit
}

/// A replica of a process of its own.
fn replica(kit: &mut Kit, process: u128) -> Incarnation {
    let (kind, replica, lease_ms) = (SessionKind::Replica, String::new(), 1_000);
    let open = Command::OpenSession { prefix: p(), kind, replica, node: 1, lease_ms };
    let process = ProcessToken(process);
    match kit.run(Command::ForProcess { process, command: open.into() }) {
        Reply::Session { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

/// Ends a process, and all that its sessions had: what they held is freed by the entries that follow.
fn dies(kit: &mut Kit, process: u128) {
    assert_eq!(kit.run(Command::DeclareDead { process: ProcessToken(process) }), Reply::Done);
    while kit.machine.is_ending() {
        kit.run(Command::Noop);
    }
}

fn attempts(kit: &Kit, ticket: TicketId) -> u32 {
    kit.machine.journal(&p(), ticket).unwrap().attempts
}

fn known(kit: &Kit, ticket: TicketId) -> (u32, u32) {
    let known = kit.machine.interruptions(&p(), ticket).unwrap();
    (known.times, known.left)
}

/// Whoever has a ticket's turn does this with it.
fn as_holder(kit: &mut Kit, ticket: TicketId, ops: Vec<Op>) -> Reply {
    let TicketState::Granted { queue, session, grant } = kit.machine.ticket(&p(), ticket) else {
        panic!("it is not granted")
    };
    kit.commit(holder(queue, grant.fence, Some(session)), ops)
}

fn begin(kit: &mut Kit, ticket: TicketId) {
    let begun = as_holder(kit, ticket, vec![Op::Begin { prefix: p(), ticket }]);
    assert!(matches!(begun, Reply::Committed(_)), "{begun:?}");
}

#[test]
fn q1_whoever_is_to_blame_becomes_a_dead_letter_and_whoever_was_near_is_not() {
    let mut kit = newest(Limits::default());
    let first = replica(&mut kit, 0);
    let (poison, _) = kit.fresh(first, "poison", "demo:mallory");
    let (next, _) = kit.fresh(first, "next", "demo:mallory");
    let near: Vec<_> =
        (0..9).map(|at| kit.fresh(first, &format!("n{at}"), &format!("demo:{at}")).0).collect();
    for process in 1..=5 {
        replica(&mut kit, process);
        if process > 1 {
            begin(&mut kit, poison);
        }
        dies(&mut kit, process - 1);
        assert_eq!(known(&kit, poison), (process as u32, 5 - process as u32));
    }
    // One attempt for being near once, and none for waiting while the others died.
    assert!(near.iter().all(|ticket| known(&kit, *ticket) == (1, 4)));
    assert_eq!((attempts(&kit, next), kit.machine.interruptions(&p(), next)), (0, None));

    // It has no attempt left. Whoever has it gives it back without another.
    let release = vec![Op::Release { prefix: p(), ticket: poison }];
    as_holder(&mut kit, poison, release);
    let (prefix, chat, id) = (p(), "demo:mallory".to_owned(), "poison".to_owned());
    let given_up = Effect::DeadLettered { prefix, chat, ticket: poison, id };
    assert!(kit.effects.contains(&given_up), "{:?}", kit.effects);
    assert!(matches!(kit.machine.ticket(&p(), next), TicketState::Granted { .. }));
    let letter = kit.machine.dead_letters(&p()).remove(0);
    assert_eq!((letter.ticket, letter.record.attempts), (poison, 5));

    // Tried again, it begins anew.
    kit.run(Command::DeadLetter { prefix: p(), ticket: poison, retry: true });
    let again = TicketId(next.0 + 10);
    assert_eq!((attempts(&kit, again), kit.machine.interruptions(&p(), again)), (0, None));
}

#[test]
fn q1_only_the_end_of_a_process_counts() {
    let mut kit = newest(Limits::default());
    let mut owner = kit.replica("a");
    let (ticket, _) = kit.fresh(owner, "1", "demo:c");
    let closes = [
        |session: Incarnation| Command::CloseSession { session },
        |session: Incarnation| Command::GiveUpSession { session },
    ];
    for close in closes {
        let next = kit.replica("b");
        kit.run(close(owner));
        assert_eq!((attempts(&kit, ticket), kit.machine.interruptions(&p(), ticket)), (0, None));
        owner = next;
    }
    // A machine that dies whole tells nobody: its lease does.
    let next = kit.replica("c");
    kit.run(Command::ExpireSession { session: owner, seq: 0 });
    assert_eq!(known(&kit, ticket), (1, 4));

    // The turn is taken back from one that has begun: its chat has another key.
    begin(&mut kit, ticket);
    let (from, to) = ("demo:c".to_owned(), "demo:d".to_owned());
    kit.run(Command::Rekey { prefix: p(), from, to, users: Vec::new(), keep_new: false });
    kit.replica("d");
    kit.run(Command::ExpireSession { session: next, seq: 0 });
    assert_eq!(known(&kit, ticket), (1, 4), "nobody has begun with it since");
    // A handler that fails counts as it always did.
    begin(&mut kit, ticket);
    as_holder(&mut kit, ticket, vec![Op::Release { prefix: p(), ticket }]);
    assert_eq!((attempts(&kit, ticket), known(&kit, ticket)), (2, (1, 3)));
    let done = vec![Op::Acknowledge { prefix: p(), ticket }, Op::Release { prefix: p(), ticket }];
    as_holder(&mut kit, ticket, done);
    assert_eq!(kit.machine.interruptions(&p(), ticket), None);
}

/// Others may have been to blame.
#[test]
fn q1_the_first_interruption_is_never_the_last_attempt() {
    let mut kit = newest(Limits { attempts_max: 1, ..Limits::default() });
    let first = replica(&mut kit, 0);
    let (ticket, _) = kit.fresh(first, "1", "demo:c");
    replica(&mut kit, 1);
    dies(&mut kit, 0);
    assert_eq!(known(&kit, ticket), (1, 1));
    begin(&mut kit, ticket);
    replica(&mut kit, 2);
    dies(&mut kit, 1);
    assert_eq!(known(&kit, ticket), (2, 0));
}

#[test]
fn q1_only_the_holder_of_a_message_begins_with_it() {
    let mut kit = newest(Limits::default());
    let a = kit.replica("a");
    let (ticket, _) = kit.fresh(a, "1", "demo:c");
    let (waits, _) = kit.fresh(a, "2", "demo:c");
    let begin = |ticket| vec![Op::Begin { prefix: p(), ticket }];
    let refused = |reply| matches!(reply, Reply::Refused(Refusal::Fenced { .. }));
    assert!(refused(kit.commit(Authority::Nobody, begin(ticket))));
    assert!(refused(as_holder(&mut kit, ticket, begin(waits))));
}

/// Programs of both releases apply the same entries.
#[test]
fn m5_below_its_level_a_death_counts_nothing() {
    let mut kit = Kit::new();
    kit.run(Command::RaiseLevel { level: LEVEL_INTERRUPTIONS - 1 });
    let first = replica(&mut kit, 0);
    let (ticket, _) = kit.fresh(first, "1", "demo:c");
    let second = replica(&mut kit, 1);
    dies(&mut kit, 0);
    assert_eq!((attempts(&kit, ticket), kit.machine.interruptions(&p(), ticket)), (0, None));
    kit.run(Command::GiveUpSession { session: second });
    let ended = Effect::SessionEnded { session: second, reason: EndReason::Expired };
    assert!(kit.effects.contains(&ended));
    assert!(kit.machine.freeze().records().all(|record| record.0[0] != 24));
}

/// Format 1 for ever.
#[test]
fn m5_the_stored_form_of_interruptions_does_not_change() {
    let mut kit = newest(Limits::default());
    let first = replica(&mut kit, 0);
    let (ticket, _) = kit.fresh(first, "1", "demo:c");
    replica(&mut kit, 1);
    dies(&mut kit, 0);
    begin(&mut kit, ticket);
    let records: Vec<_> = kit.machine.freeze().records().collect();
    assert_eq!(records.last(), Some(&(vec![24, 0, 1], vec![1, 1])));
    let mut again = Machine::from_records(records.clone()).unwrap();
    assert_eq!(again.interruptions(&p(), ticket), kit.machine.interruptions(&p(), ticket));
    assert!(again.save_point().is_empty());
    let without: Vec<_> = records.into_iter().filter(|record| record.0[0] != 9).collect();
    assert!(matches!(Machine::from_records(without), Err(LoadError::Corrupt(_))));
}
