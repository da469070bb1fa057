//! Ends of sessions in slices: nobody can tell them from ends in one apply (guarantees E2, M3).

use super::kit::{Kit, holder, message, p, put, queue, send, turn};
use crate::machine::command::{Authority, Command, Expect, Op, QueueKey, QueueKind, SessionKind};
use crate::machine::levels::{LEVEL, LEVEL_SLICES};
use crate::machine::records::TicketState;
use crate::machine::reply::{Effect, Holder, Refusal, Reply};
use crate::machine::state::Machine;
use crate::types::ProcessToken;

use crate::types::*;

/// A machine that ends sessions in slices: all that leave more than two tickets and outboxes, one
/// of them an entry.
pub(super) fn sliced() -> Kit {
    let mut kit = Kit::new();
    kit.run(Command::RaiseLevel { level: LEVEL });
    kit
}

pub(super) fn lead(name: &str) -> QueueKey {
    queue(QueueKind::Lead, name)
}

pub(super) fn chat(number: usize) -> String {
    format!("demo:{number}")
}

/// Goes on until nothing is left of those that ended.
pub(super) fn finish(kit: &mut Kit) {
    while kit.machine.is_ending() {
        kit.run(Command::Noop);
    }
}

fn try_take(kit: &mut Kit, session: Incarnation, queue: &QueueKey) -> Reply {
    kit.run(Command::TakeTicket { session, queue: queue.clone(), if_free: true })
}

#[test]
fn e2_a_session_that_has_much_is_over_at_once_and_freed_in_slices() {
    let mut kit = sliced();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let turns: Vec<_> = (0..9).map(|at| kit.take(a, turn(&chat(at)))).collect();
    let waiting: Vec<_> = (0..9).map(|at| kit.take(b, turn(&chat(at)))).collect();
    kit.take(a, lead("jobs"));
    let (next_lead, _) = kit.take(b, lead("jobs"));

    kit.close(a);
    let grants: Vec<_> = kit.grants().iter().map(|grant| grant.1).collect();
    assert_eq!(grants, [next_lead], "leads go first, though it was taken last");
    assert!(kit.machine.session(a).is_none() && kit.machine.is_ending());
    let again = Command::TakeTicket { session: a, queue: turn("x"), if_free: false };
    assert_eq!(kit.run(again), Reply::SessionExpired);
    assert_eq!(kit.machine.tickets_of(a), [], "nothing is its any more");

    // What was not reached yet is nobody's either.
    let (last, fence) = (turn(&chat(8)), turns[8].1.unwrap().fence);
    assert_eq!(kit.machine.holder(&last).unwrap(), Holder { session: b, fence: None });
    assert_eq!(kit.machine.ticket(&p(), turns[8].0), TicketState::Gone);
    let held = match kit.commit(holder(last, fence, None), vec![put("r", "v", Expect::Any)]) {
        Reply::Refused(Refusal::Fenced { holder }) => holder.unwrap(),
        other => panic!("{other:?}"),
    };
    assert!(held.session == b && held.fence.unwrap() > fence, "who waited there has it now");

    let left = kit.machine.turn_counts();
    kit.run(Command::Noop);
    assert_eq!(kit.machine.turn_counts().1, left.1 - 2, "one, and one for the entry's command");
    finish(&mut kit);
    for (ticket, _) in waiting {
        assert!(matches!(kit.machine.ticket(&p(), ticket), TicketState::Granted { .. }));
    }
    assert_eq!(kit.machine.turn_counts(), (9, 0));
}

#[test]
fn e2_what_the_dead_left_is_free_for_whoever_asks() {
    let mut kit = sliced();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let lock = |key: &str| {
        let key = key.to_owned();
        Command::AcquireLock { prefix: p(), key, ttl_ms: 100, node: 1 }
    };
    let taken: Vec<_> = (0..20).map(|at| kit.take(a, turn(&chat(at))).0).collect();
    kit.take(a, queue(QueueKind::Lock, "k"));
    kit.take(a, queue(QueueKind::Lock, "k"));
    kit.close(a);
    assert!(matches!(kit.run(lock("k")), Reply::Lock { .. }));
    assert!(matches!(
        try_take(&mut kit, b, &turn(&chat(19))),
        Reply::Ticket { grant: Some(_), ahead: 0, .. }
    ));
    let (_, grant) = kit.fresh(b, "1", &chat(18));
    assert!(grant.is_some(), "nobody is before it");
    assert_eq!(kit.release(taken[16], b), Reply::TicketGone);
    let post = Op::Post { prefix: p(), message: message("2", &chat(17), "x"), session: Some(b) };
    kit.commit(Authority::Nobody, vec![post]);
    assert_eq!(kit.machine.holder(&turn(&chat(17))).unwrap().session, b);
    assert!(kit.machine.is_ending(), "all that came before its turn");
}

/// Each of them alone would end with its entry; together they would make others wait as one does.
#[test]
fn e2_many_that_end_with_one_entry_count_together() {
    let mut kit = sliced();
    let all: Vec<_> = (0..8).map(|_| kit.open(SessionKind::Remote, "")).collect();
    for (at, session) in all.iter().enumerate() {
        kit.take(*session, turn(&chat(at)));
    }
    let b = kit.replica("b");
    (0..8).for_each(|at| assert!(kit.take(b, turn(&chat(at))).1.is_none()));
    let close = |session: &Incarnation| Command::CloseSession { session: *session };
    let replies = kit.run_all(all.iter().map(close).collect());
    assert!(replies.iter().all(|reply| *reply == Reply::Done));
    assert!(kit.machine.is_ending() && kit.grants().len() == 2, "{:?}", kit.grants());
    assert_eq!(kit.machine.sessions().len(), 1, "all of them are over");
    finish(&mut kit);
    assert_eq!(kit.machine.turn_counts(), (8, 0));
}

/// What another left before does not keep a lead back.
#[test]
fn e2_a_lead_passes_on_though_another_end_goes_on() {
    let mut kit = sliced();
    let (first, second) = (kit.replica("a"), kit.replica("b"));
    for at in 0..20 {
        kit.take(first, turn(&chat(at)));
    }
    for at in 20..30 {
        kit.take(second, turn(&chat(at)));
    }
    kit.take(second, lead("l"));
    let third = kit.replica("c");
    let (next, _) = kit.take(third, lead("l"));
    kit.close(first);
    kit.close(second);
    assert!(kit.grants().iter().any(|grant| grant.1 == next));
    assert!(kit.machine.is_ending());
}

/// What a turn's holder asks about its own line.
#[test]
fn e2_the_dead_are_no_company() {
    let mut kit = sliced();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let mut held = Vec::new();
    for at in 0..9 {
        held.push(kit.take(b, turn(&chat(at))));
        kit.take(a, turn(&chat(at)));
    }
    let (late, late_grant) = kit.take(a, turn("late"));
    let alone = |kit: &Kit, at: usize| {
        let (ticket, grant) = held[at];
        kit.machine.is_alone(&turn(&chat(at)), ticket, grant.unwrap().fence)
    };
    assert!(!alone(&kit, 8));
    assert!(kit.machine.is_alone(&turn("late"), late, late_grant.unwrap().fence));
    kit.close(a);
    assert!(kit.machine.is_ending() && alone(&kit, 8));
    assert!(!kit.machine.is_alone(&turn("late"), late, late_grant.unwrap().fence));
}

#[test]
fn e2_messages_of_one_that_has_much_keep_their_place() {
    let mut kit = sliced();
    let a = kit.replica("a");
    let old: Vec<_> = (0..6).map(|at| kit.fresh(a, &format!("old {at}"), &chat(at)).0).collect();
    kit.run(Command::DeclareDead { process: ProcessToken(9) });
    kit.close(a);
    // No replica lives: nobody's, until one opens; what was not reached by then is given to it later.
    let b = kit.replica("b");
    let (new, grant) = kit.fresh(b, "new", &chat(5));
    assert_eq!(grant, None, "the older message comes first");
    assert!(kit.grants().iter().any(|grant| (grant.0, grant.1) == (b, old[5])));
    finish(&mut kit);
    let owned: Vec<_> = kit.machine.tickets_of(b).iter().map(|ticket| ticket.0).collect();
    assert_eq!(owned, old.iter().copied().chain([new]).collect::<Vec<_>>());
}

#[test]
fn e2_replies_of_one_that_has_much_get_another_sender() {
    let mut kit = sliced();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    for at in 0..6 {
        let (_, grant) = kit.take(a, turn(&chat(at)));
        let by = holder(turn(&chat(at)), grant.unwrap().fence, Some(a));
        kit.commit(by, vec![send(&chat(at), &format!("1-{at}"), true, 9)]);
    }
    kit.run(Command::GiveUpSession { session: a });
    let owner = |kit: &Kit, at| kit.machine.outbox_owner(&p(), &chat(at));
    assert_eq!(owner(&kit, 5), None);
    // The next entry of a chat finds its sender.
    let (_, grant) = kit.take(b, turn(&chat(5)));
    let by = holder(turn(&chat(5)), grant.unwrap().fence, Some(b));
    kit.commit(by, vec![send(&chat(5), "2", true, 9)]);
    assert_eq!(owner(&kit, 5), Some(b));
    finish(&mut kit);
    assert!((0..6).all(|at| owner(&kit, at) == Some(b)));
    let adopted = |at| Effect::OutboxReady { session: b, prefix: p(), chat: chat(at) };
    assert!(kit.effects.contains(&adopted(4)), "the last of them came last");
}

#[test]
fn e2_an_end_that_goes_on_outlives_a_snapshot_and_a_restart() {
    let mut kit = sliced();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let left: Vec<_> = (0..6).map(|at| kit.take(a, turn(&chat(at))).0).collect();
    kit.close(a);
    let records: Vec<_> = kit.machine.freeze().records().collect();
    // Format 1 for ever.
    assert!(records.contains(&(vec![23, 1], vec![0])), "session 1, closed");
    kit.machine = Machine::from_records(records).unwrap();
    assert!(kit.machine.is_ending());
    assert_eq!(kit.machine.tickets_of(a), []);
    finish(&mut kit);
    assert!(left.iter().all(|ticket| kit.machine.ticket(&p(), *ticket) == TicketState::Gone));
    assert_eq!(kit.machine.turn_counts(), (0, 0));
    assert!(matches!(try_take(&mut kit, b, &turn(&chat(1))), Reply::Ticket { ahead: 0, .. }));
}

/// A group whose programs do not all know it goes on as they all do.
#[test]
fn m5_below_its_level_a_session_ends_in_one_apply() {
    let mut kit = Kit::new();
    kit.run(Command::RaiseLevel { level: LEVEL_SLICES - 1 });
    let a = kit.replica("a");
    for at in 0..9 {
        kit.take(a, turn(&chat(at)));
    }
    kit.close(a);
    assert!(!kit.machine.is_ending());
    assert_eq!(kit.machine.turn_counts(), (0, 0));
}
