//! The protocol version of a namespace, and the deadlines of chats.

use super::kit::*;
use crate::machine::chat_deadlines::*;
use crate::machine::deadline_rows::deadline_row;
use crate::machine::encoding::encode;
use crate::machine::*;
use crate::types::*;

const BOT: Program = Program { level: 10, is_bot: true };
const OTHER: Program = Program { level: 10, is_bot: false };

fn upgraded(limits: Limits) -> Kit {
    let mut kit = Kit::with(limits);
    kit.run(Command::RaiseLevel { level: 10 });
    kit
}

fn open(kit: &mut Kit, program: Program) -> Incarnation {
    kit.open(SessionKind::DeclaredReplica(program), "")
}

fn set(kit: &mut Kit, chat: &str, due_ms: u64) {
    let (row, value) = (deadline_row(&p(), chat), due_ms.to_string().into_bytes());
    let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: None };
    assert!(matches!(kit.commit(Authority::Nobody, vec![put]), Reply::Committed(_)));
}

/// Fires once, and returns the number of new tickets.
fn fire(kit: &mut Kit) -> u64 {
    let before = kit.machine.index.turn_tickets;
    kit.run(Command::FireDeadlines);
    kit.machine.index.turn_tickets - before
}

#[test]
fn du1_a_namespace_is_upgraded_when_it_has_a_bot_and_no_undeclared_replica() {
    let mut kit = upgraded(Limits::default());
    kit.open(SessionKind::Remote, "http");
    open(&mut kit, OTHER);
    let (old, late) = (kit.replica("old"), kit.replica("late"));
    let bot = open(&mut kit, BOT);
    kit.run(Command::DeclareProgram { session: late, program: BOT });
    assert_eq!(kit.machine.namespace_level(&p()), LEVEL_LOWEST);
    kit.close(old);
    assert!(kit.effects.contains(&Effect::NamespaceLevel { session: bot, prefix: p(), level: 10 }));

    kit.close(bot);
    kit.close(late);
    let (kind, replica) = (SessionKind::Replica, String::new());
    let reply = kit.run(Command::OpenSession { prefix: p(), kind, replica, node: 1, lease_ms: 1 });
    assert_eq!(reply, Reply::Outdated { needs: 10 });
    kit.open(SessionKind::Remote, "http");
}

#[test]
fn du4_deadlines_fire_in_slices_and_a_backlog_delays_no_other_channel() {
    let mut kit = upgraded(Limits::default());
    for chat in 0..9 {
        set(&mut kit, &format!("busy:{chat}"), 10);
    }
    set(&mut kit, "quiet:1", 2_000);
    assert_eq!((kit.machine.next_deadline_ms(), fire(&mut kit)), (None, 0), "no replica is live");
    let bot = open(&mut kit, BOT);
    assert_eq!([fire(&mut kit), fire(&mut kit), fire(&mut kit)], [2, 1, 0]);
    assert_eq!(kit.machine.next_deadline_ms(), Some(2_000));
    kit.now_ms = 2_000;
    assert_eq!(fire(&mut kit), 1);

    let (ticket, queue, grant) = kit.machine.tickets_of(bot).remove(0);
    let by = holder(queue, grant.unwrap().fence, Some(bot));
    kit.commit(by, vec![Op::Acknowledge { prefix: p(), ticket }]);
    assert_eq!([fire(&mut kit), fire(&mut kit)], [1, 0]);
}

#[test]
fn du3_a_deadline_joins_a_full_queue_and_goes_only_to_a_bot() {
    let mut kit = upgraded(Limits { tickets_per_queue_max: 1, ..Limits::default() });
    let (other, bot) = (open(&mut kit, OTHER), open(&mut kit, BOT));
    kit.take(other, turn("x:1"));
    set(&mut kit, "x:1", 10);
    assert_eq!((fire(&mut kit), fire(&mut kit)), (1, 0));
    assert_eq!(kit.machine.tickets_of(bot).len(), 1);
}

#[test]
fn du3_a_deadline_waits_for_the_owner_of_its_channel() {
    let mut kit = upgraded(Limits::default());
    let (_, owner) = (open(&mut kit, BOT), open(&mut kit, BOT));
    let home = Op::Home { prefix: p(), channel: "x".into(), lead: Some("l".into()) };
    kit.commit(Authority::Nobody, vec![home]);
    set(&mut kit, "x:1", 10);
    assert_eq!(fire(&mut kit), 0);
    kit.take(owner, queue(QueueKind::Lead, "l"));
    assert_eq!(fire(&mut kit), 1);
    assert_eq!(kit.grants()[0].0, owner);
}

#[test]
fn m5_the_encodings_of_level_10_never_change() {
    let (kind, replica) = (SessionKind::DeclaredReplica(BOT), "a".to_owned());
    let opening = Command::OpenSession { prefix: p(), kind, replica, node: 2, lease_ms: 3 };
    let declare = Command::DeclareProgram { session: Incarnation(5), program: OTHER };
    assert_eq!(encode(&opening), [1, 1, b'p', 3, 10, 1, 1, b'a', 2, 3]);
    assert_eq!(encode(&declare), [27, 5, 10, 0]);
    assert_eq!(encode(&Command::FireDeadlines), [28]);
    assert_eq!(encode(&Reply::Outdated { needs: 10 }), [18, 10]);
    assert_eq!([opening.level(), declare.level(), Command::FireDeadlines.level()], [10; 3]);

    let mut kit = upgraded(Limits::default());
    kit.run(opening);
    let records: Vec<_> = kit.machine.freeze().records().filter(|(key, _)| key[0] > 28).collect();
    assert_eq!(records, [(vec![29, 1], vec![10, 1]), (vec![30, 0], vec![10])]);
    assert_eq!(
        str::from_utf8(&deadline_message("x:\"1", 7, 8).body).unwrap(),
        r#"{"type":"botmesh.deadline","id":"deadline-7-8","chat":"x:\"1","text":"","extra":{"due_ms":7}}"#
    );
}
