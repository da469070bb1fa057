//! What makes a message a duplicate: its id, in its chat, whatever key that has.

use super::kit::{Kit, message, p};
use crate::machine::command::{Admit, Authority, Command, Op};
use crate::machine::levels::{LEVEL, LEVEL_CHAT_IDS};
use crate::machine::reply::{Admission, Reply};

fn at_level(level: u32) -> Kit {
    let mut kit = Kit::new();
    kit.run(Command::RaiseLevel { level });
    kit
}

/// A message as a bot journals it: its body names the chat.
fn said(id: &str, chat: &str, text: &str) -> Admit {
    message(id, chat, &format!(r#"{{"id":"{id}","chat":"{chat}","text":"{text}"}}"#))
}

fn rekey(kit: &mut Kit, from: &str, to: &str) {
    let (from, to) = (from.to_owned(), to.to_owned());
    let rekey = Command::Rekey { prefix: p(), from, to, users: Vec::new(), keep_new: false };
    assert_eq!(kit.run(rekey), Reply::Done);
}

const KNOWN: Admission = Admission::Duplicate { same_body: true };

/// Whether each of these is taken as a new message.
fn fresh(kit: &mut Kit, session: crate::types::Incarnation, messages: Vec<Admit>) -> Vec<bool> {
    let admissions = kit.admit(session, messages).into_iter();
    admissions.map(|one| matches!(one, Admission::Fresh { .. })).collect()
}

#[test]
fn report_p4_the_same_id_in_two_chats_is_two_messages() {
    let mut kit = at_level(LEVEL);
    let a = kit.replica("a");
    let both = vec![said("5", "demo:alice", "hello"), said("5", "demo:bob", "hi")];
    assert_eq!(fresh(&mut kit, a, both.clone()), [true, true]);
    assert_eq!(kit.admit(a, both), [KNOWN, KNOWN]);
    let other = kit.admit(a, vec![said("5", "demo:bob", "hi again")]);
    assert_eq!(other, [Admission::Duplicate { same_body: false }]);

    // What the bot says by itself, and what comes with a transport's cursor.
    let post = |chat| Op::Post { prefix: p(), message: said("7", chat, "x"), session: None };
    let posts = vec![post("demo:alice"), post("demo:bob"), post("demo:bob")];
    assert!(matches!(kit.commit(Authority::Nobody, posts), Reply::Committed(_)));
    assert_eq!(kit.machine.turn_counts(), (2, 2));
}

/// Programs of both releases apply the same entries.
#[test]
fn m5_below_its_level_the_chat_is_left_out() {
    let mut kit = at_level(LEVEL_CHAT_IDS - 1);
    let a = kit.replica("a");
    let both = vec![said("5", "demo:alice", "hello"), said("5", "demo:bob", "hi")];
    let admitted = kit.admit(a, both);
    assert_eq!(admitted[1], Admission::Duplicate { same_body: false });
    rekey(&mut kit, "demo:alice", "demo:ann");
    assert!(kit.machine.freeze().records().all(|record| record.0[0] != 8), "no row is written");
}

#[test]
fn report_p4_what_came_before_the_upgrade_stays_known_and_swallows_nobody_elses() {
    let mut kit = at_level(LEVEL_CHAT_IDS - 1);
    let a = kit.replica("a");
    kit.admit(a, vec![said("5", "demo:alice", "hello")]);
    kit.run(Command::RaiseLevel { level: LEVEL });
    assert_eq!(kit.admit(a, vec![said("5", "demo:alice", "hello")]), [KNOWN]);
    assert_eq!(fresh(&mut kit, a, vec![said("5", "demo:bob", "hi")]), [true]);
    let both = vec![said("5", "demo:alice", "hello"), said("5", "demo:bob", "hi")];
    assert_eq!(kit.admit(a, both), [KNOWN, KNOWN]);
}

#[test]
fn report_p4_a_message_is_known_under_every_key_its_chat_has_had() {
    let mut kit = at_level(LEVEL);
    let a = kit.replica("a");
    assert_eq!(fresh(&mut kit, a, vec![said("1", "demo:old:ann", "x")]), [true]);
    rekey(&mut kit, "demo:old", "demo:new");
    assert_eq!(fresh(&mut kit, a, vec![said("2", "demo:new:ann", "x")]), [true]);
    rekey(&mut kit, "demo:new", "demo:newest");
    for chat in ["demo:old:ann", "demo:new:ann", "demo:newest:ann"] {
        let again = vec![said("1", chat, "x"), said("2", chat, "x")];
        assert_eq!(kit.admit(a, again), [KNOWN, KNOWN], "{chat}");
    }
    let others = vec![said("1", "demo:newest:bob", "x"), said("1", "demo:newer:ann", "x")];
    assert_eq!(fresh(&mut kit, a, others), [true, true]);

    // Asked again, nothing is written; and it is forgotten with the ids.
    rekey(&mut kit, "demo:new", "demo:newest");
    assert_eq!(kit.effects, []);
    kit.now_ms += kit.machine.limits().dedupe_ms;
    kit.run(Command::Noop);
    assert!(kit.machine.freeze().records().all(|record| record.0[0] != 8));
    assert_eq!(fresh(&mut kit, a, vec![said("1", "demo:newest:ann", "x")]), [true]);
}
