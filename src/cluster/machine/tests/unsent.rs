//! Which replies are in doubt.

use super::kit::{Kit, p, queue, send};
use crate::machine::levels::{LEVEL, LEVEL_DOUBTS};
use crate::machine::{Authority, Command, Heir, Machine, Op, QueueKind, Reply};
use crate::types::{Fence, Incarnation};

fn at_level(level: u32) -> Kit {
    let mut kit = Kit::new();
    kit.run(Command::RaiseLevel { level });
    kit
}

fn say(kit: &mut Kit, chat: &str, ids: &[&str]) {
    let replies = ids.iter().map(|id| send(chat, id, true, 9)).collect();
    assert!(matches!(kit.commit(Authority::Nobody, replies), Reply::Committed(_)));
}

fn dies(kit: &mut Kit, session: Incarnation) {
    assert_eq!(kit.run(Command::ExpireSession { session, seq: 0 }), Reply::Done);
}

fn mark(kit: &mut Kit, chat: &str, up_to: u64, session: Incarnation) {
    let mark = Command::MarkSent { prefix: p(), chat: chat.into(), up_to, session };
    assert_eq!(kit.run(mark), Reply::Done);
}

fn rekey(kit: &mut Kit, from: &str, to: &str) {
    let (from, to) = (from.to_owned(), to.to_owned());
    let rekey = Command::Rekey { prefix: p(), from, to, users: vec![], keep_new: false };
    assert_eq!(kit.run(rekey), Reply::Done);
}

/// The ids that a session has to send, with `?` after those in doubt; as a node reads them that has nothing but a snapshot.
fn unsent(kit: &Kit, chat: &str, sender: Incarnation) -> Option<String> {
    let machine = Machine::read(&mut &kit.bytes()[..]).unwrap();
    let unsent = machine.fetch_unsent(&p(), chat, sender, 0, 64).wait()?;
    let ids = unsent.entries.iter().map(|entry| {
        format!("{}{}", entry.id, if unsent.in_doubt.contains(&entry.number) { "?" } else { "" })
    });
    Some(ids.collect::<Vec<_>>().join(" "))
}

#[test]
fn g3_a_doubt_follows_its_reply_through_all_owners_until_it_is_sent() {
    let mut kit = at_level(LEVEL);
    let a = kit.replica("a");
    say(&mut kit, "x:1", &["r1", "r2", "r3"]);
    mark(&mut kit, "x:1", 1, a);
    assert_eq!(unsent(&kit, "x:1", a).unwrap(), "r2 r3");
    let b = kit.replica("b");
    assert_eq!(unsent(&kit, "x:1", b).unwrap(), "", "it is not b's");
    dies(&mut kit, a);
    assert_eq!(unsent(&kit, "x:1", b).unwrap(), "r2? r3");
    // It stops before it has looked, and for a while nobody is there.
    kit.close(b);
    let c = kit.replica("c");
    mark(&mut kit, "x:1", 1, c);
    assert_eq!(unsent(&kit, "x:1", c).unwrap(), "r2? r3");
    mark(&mut kit, "x:1", 2, c);
    assert_eq!(unsent(&kit, "x:1", c).unwrap(), "r3");
    assert_eq!(kit.machine.tables.doubts.len(), 0);
}

#[test]
fn g3_what_nobody_can_have_sent_is_not_in_doubt() {
    let mut kit = at_level(LEVEL);
    let lead = queue(QueueKind::Lead, "provider:y");
    let home = Op::Home { prefix: p(), channel: "y".into(), lead: Some(lead.name.clone()) };
    kit.commit(Authority::Nobody, vec![home]);
    for chat in ["x:1", "y:1", "x:old"] {
        say(&mut kit, chat, &["early"]);
    }
    rekey(&mut kit, "x:old", "x:new");
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    kit.take(a, lead.clone());
    kit.take(b, lead.clone());
    let is_untried = |kit: &Kit, owner| {
        ["x:1", "y:1", "x:new"].iter().all(|chat| unsent(kit, chat, owner).unwrap() == "early")
    };
    assert!(is_untried(&kit, a));
    kit.close(a);
    while kit.machine.is_ending() {
        kit.run(Command::Noop);
    }
    assert!(is_untried(&kit, b));
    // One that lives on may be at a send as its lead goes.
    let c = kit.replica("c");
    kit.take(c, lead.clone());
    kit.run(Command::ReleaseQueue { queue: lead, session: b });
    assert_eq!(unsent(&kit, "y:1", c).unwrap(), "early?");
}

#[test]
fn g3_a_reply_that_may_be_under_way_is_in_doubt_under_its_new_key() {
    let mut kit = at_level(LEVEL);
    let a = kit.replica("a");
    say(&mut kit, "x:old", &["o1", "o2"]);
    say(&mut kit, "x:new", &["n1"]);
    rekey(&mut kit, "x:old", "x:new");
    assert_eq!(unsent(&kit, "x:new", a).unwrap(), "n1 o1? o2");
    rekey(&mut kit, "x:new", "x:newer");
    assert_eq!(unsent(&kit, "x:newer", a).unwrap(), "n1? o1? o2");
    mark(&mut kit, "x:newer", 1, a);
    assert_eq!(unsent(&kit, "x:newer", a).unwrap(), "o1? o2");
}

#[test]
fn g3_a_page_of_unsent_replies_passes_over_what_is_only_listed() {
    let mut kit = at_level(LEVEL);
    let a = kit.replica("a");
    let replies = (1..=9).map(|at| send("x:1", &at.to_string(), at % 3 == 1, 9)).collect();
    kit.commit(Authority::Nobody, replies);
    say(&mut kit, "x:2", &["another's"]);
    for (after, limit, numbers) in
        [(0, 2, &[1, 4][..]), (1, 9, &[4, 7]), (7, 9, &[]), (u64::MAX, 9, &[])]
    {
        let page = kit.machine.fetch_unsent(&p(), "x:1", a, after, limit).wait().unwrap();
        assert_eq!(page.entries.iter().map(|entry| entry.number).collect::<Vec<_>>(), numbers);
    }
}

#[test]
fn m5_of_replies_that_are_older_than_its_level_a_group_says_that_it_cannot_tell() {
    let mut kit = at_level(LEVEL_DOUBTS - 1);
    let a = kit.replica("a");
    say(&mut kit, "x:1", &["r1", "r2"]);
    say(&mut kit, "x:2", &["r1"]);
    dies(&mut kit, a);
    let b = kit.replica("b");
    assert_eq!((unsent(&kit, "x:1", b), kit.machine.tables.doubts.len()), (None, 0));
    kit.run(Command::RaiseLevel { level: LEVEL_DOUBTS });
    say(&mut kit, "x:3", &["r1"]);
    assert_eq!(unsent(&kit, "x:1", b), None);
    assert_eq!(unsent(&kit, "x:3", b).unwrap(), "r1");
    mark(&mut kit, "x:1", 1, b);
    assert_eq!(unsent(&kit, "x:1", b).unwrap(), "r2");
    dies(&mut kit, b);
    let c = kit.replica("c");
    assert_eq!(unsent(&kit, "x:2", c).unwrap(), "r1?");
}

#[test]
fn m5_a_doubt_is_kept_behind_a_reply_that_is_older_than_its_level() {
    let mut kit = at_level(LEVEL_DOUBTS - 1);
    let a = kit.replica("a");
    say(&mut kit, "x:new", &["n1", "n2"]);
    kit.run(Command::RaiseLevel { level: LEVEL_DOUBTS });
    say(&mut kit, "x:old", &["o1", "o2"]);
    rekey(&mut kit, "x:old", "x:new");
    assert_eq!(unsent(&kit, "x:new", a).unwrap(), "n1? n2 o1? o2");
}

#[test]
fn m5_golden_bytes_of_doubts() {
    let mut kit = Kit::new();
    let a = kit.replica("a");
    say(&mut kit, "c", &["r1"]);
    let stored = |kit: &Kit| kit.machine.freeze().records().last().unwrap();
    kit.run(Command::RaiseLevel { level: LEVEL_DOUBTS });
    let key = stored(&kit).0;
    assert_eq!((key[0], &key[2..], stored(&kit).1), (25, &b"\x01c"[..], vec![0]));
    dies(&mut kit, a);
    assert_eq!(stored(&kit), (key, vec![1, 1, 1]));
}

fn transfer(chat: &str, session: Incarnation, to: Heir, in_doubt: bool) -> Command {
    Command::TransferOutbox { prefix: p(), chat: chat.into(), session, to, in_doubt }
}

#[test]
fn sn4_a_transfer_adds_a_doubt_only_on_request() {
    let mut kit = at_level(LEVEL);
    let a = kit.replica("a");
    say(&mut kit, "x:1", &["r1", "r2"]);
    let b = kit.replica("b");
    for (from, to, in_doubt, left) in
        [(a, b, false, "r1 r2"), (b, a, true, "r1? r2"), (a, b, false, "r1? r2")]
    {
        let command = transfer("x:1", from, Heir::Replica(to), in_doubt);
        assert_eq!(kit.run_all(vec![command; 2]), [Reply::Done, Reply::NotYours]);
        assert_eq!(unsent(&kit, "x:1", to).unwrap(), left);
    }
}

#[test]
fn sn4_a_leader_leaves_replies_to_its_successor_without_a_doubt() {
    let mut kit = at_level(LEVEL);
    let lead = queue(QueueKind::Lead, "provider:y");
    let home = Op::Home { prefix: p(), channel: "y".into(), lead: Some(lead.name.clone()) };
    kit.commit(Authority::Nobody, vec![home]);
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    for session in [a, b] {
        kit.run(Command::TakeTicket { session, queue: lead.clone(), if_free: false });
    }
    say(&mut kit, "y:1", &["r1"]);
    let fence = kit.machine.holder(&lead).unwrap().fence.unwrap();
    for heir in [Heir::Replica(b), Heir::NextLeader(Fence(fence.0 - 1))] {
        assert_eq!(kit.run(transfer("y:1", a, heir, false)), Reply::Stale);
    }
    assert_eq!(kit.run(transfer("y:1", a, Heir::NextLeader(fence), false)), Reply::Done);
    kit.run(Command::ReleaseQueue { queue: lead, session: a });
    assert_eq!(unsent(&kit, "y:1", b).unwrap(), "r1");
}

#[test]
fn the_encoding_of_conditions_and_transfers_is_stable() {
    use crate::machine::encoding::encode;
    let mut kit = at_level(LEVEL);
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    let set = Command::SetCondition { session: a, seq: 2, condition: "c".into() };
    assert_eq!(encode(&set), [31, 1, 2, 1, b'c']);
    let moved = transfer("x", a, Heir::Replica(b), true);
    assert_eq!(encode(&moved), [&[32][..], &encode(&p()), &[1, b'x', 1, 0, 2, 1]].concat());
    assert_eq!([set.level(), moved.level()], [12; 2]);
    kit.run(set);
    let records: Vec<_> = kit.machine.freeze().records().filter(|(key, _)| key[0] == 32).collect();
    assert_eq!(records, [(vec![32, 1], vec![2, 1, b'c'])]);
    assert_eq!(kit.machine.peer_conditions(b), [(a, "c".to_owned())]);
}
