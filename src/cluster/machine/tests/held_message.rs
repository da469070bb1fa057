//! What the holder of a message's turn may do with it besides handling it.

use super::kit::{Kit, holder, p};
use crate::machine::command::Op;
use crate::machine::records::TicketState;
use crate::machine::reply::{Effect, Grant, Refusal, Reply};
use crate::types::{Incarnation, TicketId};

fn granted(kit: &Kit, ticket: TicketId) -> (Incarnation, Grant) {
    match kit.machine.ticket(&p(), ticket) {
        TicketState::Granted { session, grant, .. } => (session, grant),
        other => panic!("{other:?}"),
    }
}

fn as_holder(kit: &mut Kit, ticket: TicketId, ops: Vec<Op>) -> Reply {
    let TicketState::Granted { queue, session, grant } = kit.machine.ticket(&p(), ticket) else {
        panic!("it is not granted")
    };
    kit.commit(holder(queue, grant.fence, Some(session)), ops)
}

#[test]
fn report_u2_a_message_goes_to_another_replica_and_keeps_its_place() {
    let mut kit = Kit::new();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let (first, before) = kit.fresh(a, "1", "demo:ann");
    let (second, _) = kit.fresh(a, "2", "demo:ann");
    let reassign = |to| vec![Op::Reassign { prefix: p(), ticket: first, to }];
    // Not to somebody who is not there, and not what was handled.
    let nobody = as_holder(&mut kit, first, reassign(Incarnation(99)));
    assert_eq!(nobody, Reply::Refused(Refusal::SessionExpired));
    let done = [vec![Op::Acknowledge { prefix: p(), ticket: first }], reassign(b)].concat();
    assert!(matches!(as_holder(&mut kit, first, done), Reply::Refused(Refusal::Fenced { .. })));

    assert!(matches!(as_holder(&mut kit, first, reassign(b)), Reply::Committed(_)));
    let (owner, grant) = granted(&kit, first);
    assert!(owner == b && grant.previous == Some(a) && grant.fence > before.unwrap().fence);
    assert_eq!(kit.machine.journal(&p(), first).unwrap().attempts, 0);
    let revoked =
        |effect: &Effect| matches!(effect, Effect::Revoked { session, .. } if *session == a);
    assert!(kit.effects.iter().any(revoked), "whoever had it hears of it");
    kit.machine.check_invariants();
    // The next message of the chat waits where it was.
    let ends = vec![
        Op::Acknowledge { prefix: p(), ticket: first },
        Op::Release { prefix: p(), ticket: first },
    ];
    assert!(matches!(as_holder(&mut kit, first, ends), Reply::Committed(_)));
    assert_eq!(granted(&kit, second).0, a);
}

#[test]
fn q6_a_message_that_is_given_up_is_a_dead_letter_at_once() {
    let mut kit = Kit::new();
    let a = kit.replica("a");
    let (first, _) = kit.fresh(a, "1", "demo:ann");
    let (second, _) = kit.fresh(a, "2", "demo:ann");
    let give_up = vec![Op::GiveUp { prefix: p(), ticket: first }];
    assert!(matches!(as_holder(&mut kit, first, give_up), Reply::Committed(_)));
    assert!(kit.effects.iter().any(|effect| matches!(effect, Effect::DeadLettered { .. })));
    assert_eq!(kit.machine.dead_letters(&p()).len(), 1);
    assert_eq!(granted(&kit, second).0, a, "the chat goes on");
    kit.machine.check_invariants();
}

#[test]
fn ag2_the_holder_amends_only_its_own_queue_and_only_before_its_release() {
    let mut kit = Kit::new();
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let [first, second, third] =
        [(a, "1"), (b, "2"), (b, "3")].map(|(session, id)| kit.fresh(session, id, "demo:ann").0);
    let (other, _) = kit.fresh(a, "4", "demo:bob");
    let amend = |ticket| Op::Amend { prefix: p(), ticket, body: Some(b"both".to_vec()) };
    let remove = |ticket| Op::Amend { prefix: p(), ticket, body: None };
    let end = vec![
        Op::Acknowledge { prefix: p(), ticket: first },
        Op::Release { prefix: p(), ticket: first },
    ];
    for ops in [
        vec![amend(other)],
        vec![remove(first)],
        vec![remove(second), amend(second)],
        [end.clone(), vec![remove(second)]].concat(),
    ] {
        assert!(matches!(as_holder(&mut kit, first, ops), Reply::Refused(Refusal::Fenced { .. })));
    }
    let ops = [vec![remove(second), amend(third)], end].concat();
    assert!(matches!(as_holder(&mut kit, first, ops), Reply::Committed(_)));
    assert_eq!(granted(&kit, third).0, b);
    assert_eq!(kit.machine.journal(&p(), third).unwrap().body, b"both");
    kit.machine.check_invariants();
}

#[test]
fn m5_the_encoding_of_an_amendment_never_changes() {
    let amend = Op::Amend { prefix: p(), ticket: TicketId(5), body: Some(vec![7]) };
    assert_eq!(crate::machine::encoding::encode(&amend), [11, 1, b'p', 5, 1, 1, 7]);
    assert_eq!(amend.level(), 11);
}
