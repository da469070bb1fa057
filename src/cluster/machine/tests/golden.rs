//! Every command, operation and answer in the encoding of the released version: log entries hold
//! commands, and the state holds the answers to each client's last batch.

use super::kit::*;
use crate::codec::golden::Golden;
use crate::machine::*;
use crate::types::*;

const SESSION: Incarnation = Incarnation(701);
const TICKET: TicketId = TicketId(702);
const FENCE: Fence = Fence(703);

fn key() -> String {
    "demo:ann".into()
}

/// Limits that a machine can work under, whatever the defaults become.
fn limits() -> Limits {
    Limits {
        lease_ms_min: 101,
        lease_ms_max: 1_000_102,
        tickets_per_queue_max: 103,
        sessions_max: 104,
        idle_keys_max: 105,
        dedupe_ids_max: 106,
        dedupe_ms: 107,
        idempotency_keys_max: 108,
        idempotency_ms: 109,
        attempts_max: 110,
        outbox_unsent_max: 111,
        dead_letters_max: 112,
        prefixes_max: 113,
        mark_every_ms: 114,
    }
}

/// Each integer of a value is another one, so that two that change places are seen.
fn commands() -> Vec<(&'static str, Command)> {
    let open = Command::OpenSession {
        prefix: p(),
        kind: SessionKind::Remote,
        replica: "a".into(),
        node: 2,
        lease_ms: 3,
    };
    let message = Admit { id: "m1".into(), channel: "demo".into(), chat: key(), body: b"b".into() };
    let by = Authority::Holder { queue: turn("c"), fence: FENCE, session: Some(SESSION) };
    let once = IdempotencyKey { prefix: p(), session: Some(SESSION), key: "once".into() };
    let (id, body) = (|| "job".to_owned(), || b"{}".to_vec());
    let process = ProcessToken(9);
    let cursor = Some(Box::new(Command::Noop));
    let (token, ticket, session, prefix) = (SESSION, TICKET, SESSION, p);
    vec![
        ("Noop", Command::Noop),
        ("OpenSession", open.clone()),
        ("RenewSession", Command::RenewSession { session, seq: Some(4) }),
        ("CloseSession", Command::CloseSession { session }),
        ("ExpireSession", Command::ExpireSession { session, seq: 4 }),
        ("TakeTicket", Command::TakeTicket { session, queue: turn("c"), if_free: true }),
        ("Release", Command::Release { prefix: prefix(), ticket, session }),
        ("ReleaseQueue", Command::ReleaseQueue { queue: queue(QueueKind::Lead, "l"), session }),
        ("AcquireLock", Command::AcquireLock { prefix: prefix(), key: key(), ttl_ms: 5, node: 2 }),
        ("RenewLock", Command::RenewLock { prefix: prefix(), key: key(), token, ttl_ms: 5 }),
        ("ReleaseLock", Command::ReleaseLock { prefix: prefix(), key: key(), token }),
        ("Commit", Command::Commit { by, ops: ops().into_iter().map(|(_, op)| op).collect() }),
        ("Admit", Command::Admit { prefix: prefix(), session, messages: vec![message], cursor }),
        ("MarkSent", Command::MarkSent { prefix: prefix(), chat: key(), up_to: 6, session }),
        ("PutTask", Command::PutTask { prefix: prefix(), id: id(), due_ms: 7, body: body() }),
        ("ClaimTask", Command::ClaimTask { prefix: prefix(), id: id(), due_ms: 7, session }),
        (
            "FinishTask",
            Command::FinishTask {
                prefix: prefix(),
                id: id(),
                due_ms: 7,
                session,
                next_ms: Some(8),
            },
        ),
        (
            "Keyed",
            Command::Keyed { key: once, fingerprint: [7; 16], command: Box::new(open.clone()) },
        ),
        ("DeadLetter", Command::DeadLetter { prefix: prefix(), ticket, retry: true }),
        ("ForProcess", Command::ForProcess { process, command: Box::new(open) }),
        ("DeclareDead", Command::DeclareDead { process }),
        ("EnsureTask", Command::EnsureTask { prefix: prefix(), id: id(), due_ms: 7, body: body() }),
        ("ReturnTask", Command::ReturnTask { prefix: prefix(), id: id(), due_ms: 7, session }),
        (
            "Rekey",
            Command::Rekey {
                prefix: prefix(),
                from: key(),
                to: "demo:bob".into(),
                users: vec![("old".into(), "new".into())],
                keep_new: true,
            },
        ),
        ("GiveUpSession", Command::GiveUpSession { session }),
        ("RaiseLevel", Command::RaiseLevel { level: 5 }),
        ("SetLimits", Command::SetLimits { limits: limits() }),
    ]
}

fn ops() -> Vec<(&'static str, Op)> {
    let message = Admit { id: "m2".into(), channel: "demo".into(), chat: key(), body: b"b".into() };
    let send = Outgoing {
        id: "s1".into(),
        in_reply_to: "m1".into(),
        body: b"{}".into(),
        turn_seq: 4,
        deliver: true,
        keep: 5,
    };
    let (row, ticket, prefix) = (row("c"), TICKET, p);
    let expect = Expect::Revision(Revision(704));
    vec![
        ("Put", Op::Put { row: row.clone(), value: b"v".into(), expect, ttl_ms: Some(6) }),
        ("Delete", Op::Delete { row, expect: Expect::Absent }),
        ("Acknowledge", Op::Acknowledge { prefix: prefix(), ticket }),
        ("Send", Op::Send { prefix: prefix(), chat: key(), send }),
        ("Release", Op::Release { prefix: prefix(), ticket }),
        ("Post", Op::Post { prefix: prefix(), message, session: Some(SESSION) }),
        ("Keep", Op::Keep { prefix: prefix(), ticket, said: 7 }),
        ("Home", Op::Home { prefix: prefix(), channel: "demo".into(), lead: Some("l".into()) }),
    ]
}

/// Variants of enums inside commands that the commands above do not have.
fn parts(golden: &mut Golden) {
    let kinds = [QueueKind::Turn, QueueKind::Lead, QueueKind::Lock];
    golden.value("QueueKinds", &kinds);
    golden.value("SessionKinds", &[SessionKind::Replica, SessionKind::Remote, SessionKind::Lock]);
    golden.value("Tables", &[Table::Checkpoint, Table::User, Table::Chat, Table::Kv]);
    golden.value("Expect", &[Expect::Any, Expect::Absent, Expect::Revision(Revision(1))]);
    golden.value("Nobody", &Authority::Nobody);
}

fn replies() -> Vec<(&'static str, Reply)> {
    let grant = Grant { fence: FENCE, previous: Some(SESSION) };
    let holder = Holder { session: SESSION, fence: Some(FENCE) };
    let limits = [
        Limit::TicketsPerQueue,
        Limit::Sessions,
        Limit::IdempotencyKeys,
        Limit::KeyBytes,
        Limit::ValueBytes,
        Limit::Prefixes,
        Limit::OutboxEntries,
    ];
    let mut admissions = vec![
        Admission::Fresh { ticket: TICKET, grant: Some(grant) },
        Admission::Duplicate { same_body: true },
    ];
    admissions.extend(limits.map(Admission::Full));
    let (session, lease_ms, shared_with) = (SESSION, 4, Some(Incarnation(5)));
    vec![
        ("Done", Reply::Done),
        ("Session", Reply::Session { session, lease_ms, shared_with }),
        ("Renewed", Reply::Renewed { seq: 6, lease_ms, shared_with }),
        ("SessionExpired", Reply::SessionExpired),
        ("Ticket", Reply::Ticket { ticket: TICKET, grant: Some(grant), ahead: 7 }),
        ("Lock", Reply::Lock { token: SESSION, fence: FENCE, ttl_ms: 8 }),
        ("Held", Reply::Held(holder)),
        ("UnknownTicket", Reply::UnknownTicket),
        ("TicketGone", Reply::TicketGone),
        ("NotYours", Reply::NotYours),
        ("Stale", Reply::Stale),
        ("Committed", Reply::Committed(vec![Revision(9)])),
        (
            "RefusedSuperseded",
            Reply::Refused(Refusal::Superseded { op: 1, found: Some(Revision(2)) }),
        ),
        ("RefusedFenced", Reply::Refused(Refusal::Fenced { holder: Some(holder) })),
        ("RefusedSession", Reply::Refused(Refusal::SessionExpired)),
        ("RefusedFull", Reply::Refused(Refusal::Full { op: 1, limit: Limit::KeyBytes })),
        ("Admitted", Reply::Admitted(admissions)),
        ("Claimed", Reply::Claimed { fence: FENCE, attempt: 3 }),
        ("Full", Reply::Full(Limit::Prefixes)),
        ("KeyReused", Reply::KeyReused),
        ("Taken", Reply::Taken { row: row("c") }),
    ]
}

#[test]
fn m5_every_command_is_encoded_as_the_released_version_encodes_it() {
    let mut golden = Golden::open("commands");
    for (name, command) in commands() {
        golden.value(name, &command);
    }
    for (name, op) in ops() {
        golden.value(&format!("Op::{name}"), &op);
    }
    parts(&mut golden);
    let commands = vec![Command::Noop];
    let client = ClientId { node: 1, boot: 2 };
    let batch = Batch { client, lane: 3, serial: 4, stamp_ms: 5, commands };
    golden.value("Batch", &batch);
    golden.finish();
}

#[test]
fn m5_every_answer_is_stored_as_the_released_version_stores_it() {
    let mut golden = Golden::open("replies");
    for (name, reply) in replies() {
        golden.value(name, &reply);
    }
    golden.value("EndReasons", &[EndReason::Closed, EndReason::Expired, EndReason::Dead]);
    golden.finish();
}

/// The records of the tables that `state_v1.bin` does not have.
#[test]
fn m5_records_of_later_tables_are_stored_as_the_released_version_stores_them() {
    let mut kit = Kit::new();
    kit.run(Command::SetLimits { limits: limits() });
    kit.run(Command::RaiseLevel { level: 4 });
    let (a, b) = (kit.replica("a"), kit.replica("b"));
    // A fence that goes on.
    let (ticket, grant) = kit.fresh(a, "1", "c");
    let acknowledge = Op::Acknowledge { prefix: p(), ticket };
    let keep = Op::Keep { prefix: p(), ticket, said: 3 };
    let by = holder(turn("c"), grant.unwrap().fence, Some(a));
    assert!(matches!(kit.commit(by, vec![acknowledge, keep]), Reply::Committed(_)));
    // A channel that belongs to a lead.
    kit.take(a, queue(QueueKind::Lead, "provider:x"));
    let home = Op::Home { prefix: p(), channel: "x".into(), lead: Some("provider:x".into()) };
    kit.commit(Authority::Nobody, vec![home]);
    // A session that has ended and leaves more than one entry frees.
    for at in 0..9 {
        kit.take(b, turn(&format!("demo:{at}")));
    }
    kit.close(b);
    assert!(kit.machine.is_ending());

    let mut golden = Golden::open("records");
    let frozen = kit.machine.freeze();
    let later = frozen.records().filter(|(key, _)| key[0] == 1 || key[0] > 18);
    for (number, (key, value)) in later.enumerate() {
        golden.bytes(&format!("{number}-table{}-key", key[0]), &key);
        golden.bytes(&format!("{number}-table{}-value", key[0]), &value);
    }
    golden.finish();
}
