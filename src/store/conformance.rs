//! A conformance test suite for [`Store`] implementations.
//!
//! The suite uses only the public traits, so it runs on the Raft store, the in-memory store and
//! custom stores:
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! use std::sync::Arc;
//! use botmesh::coordinator::{Coordinator, CoordinatorOptions};
//! use botmesh::store::conformance::{Rig, suite};
//! use botmesh::store::MemoryStore;
//! suite(|| async {
//!     let store = MemoryStore::default();
//!     let coordinator = store.coordinator(CoordinatorOptions::default());
//!     coordinator.open().await.unwrap();
//!     Rig { stores: vec![Arc::new(store)], other: None, coordinator: Some(Arc::new(coordinator)) }
//! })
//! .await;
//! # })
//! ```
//!
//! Each check is also a public function that panics on failure. Checks use unique keys, so they can
//! share a store. A check is skipped if it needs a feature that the store lacks (see
//! [`Store::supports`]), or if it needs a turn and the [`Rig`] has no coordinator.

// A failed check is a panic: that is what a test is told by.
#![allow(clippy::unwrap_used)]

mod locks;
pub mod tasks;
pub mod unsent;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::ext::StoreExt;
use super::{Authority, CommitError, Consistency, Feature, Op, Store};
use crate::coordinator::{Coordinator, JournaledTurn, Turn};
use crate::machine::command::Expect;
use crate::machine::{Admission, Admit, Outgoing};
use crate::types::{ChatKey, Fence, Revision, RowKey, Table, TicketId, VALUE_BYTES_MAX};
pub use locks::{f2_a_lock_ends_with_its_ttl, f2_a_lock_has_one_holder_and_growing_fences};
use tasks::g4_an_occurrence_is_one_replicas_until_it_is_finished;
use unsent::g3_unsent_replies_are_told_to_their_sender;

/// Longest a check waits for anything.
const PATIENCE: Duration = Duration::from_secs(20);

/// The stores and coordinator under test.
#[derive(Clone)]
pub struct Rig {
    /// One or more replicas of the same store.
    pub stores: Vec<Arc<dyn Store>>,
    /// A store for another namespace in the same cluster, if the backend supports namespaces.
    pub other: Option<Arc<dyn Store>>,
    /// An open coordinator for the same cluster and namespace, if the backend fences writes by
    /// turn.
    pub coordinator: Option<Arc<dyn Coordinator>>,
}

impl Rig {
    fn store(&self) -> &dyn Store {
        &*self.stores[0]
    }

    fn last(&self) -> &dyn Store {
        &*self.stores[self.stores.len() - 1]
    }

    fn supports(&self, feature: Feature) -> bool {
        self.store().supports(feature)
    }
}

/// Runs every check, each on a new [`Rig`] from `make`.
pub async fn suite<F, Fut>(make: F)
where
    F: Fn() -> Fut,
    Fut: Future<Output = Rig>,
{
    macro_rules! checks {
        ($($check:ident),* $(,)?) => {$(
            let rig = make().await;
            tracing::info!(check = stringify!($check), "store conformance");
            $check(&rig).await;
        )*};
    }
    checks!(
        f1_a_row_reads_back_until_it_is_deleted,
        f1_tables_and_prefixes_never_meet,
        c3_a_write_on_a_stale_revision_is_refused,
        k6_a_revision_is_never_used_twice,
        f5_a_commit_is_done_whole_or_not_at_all,
        f1_a_row_ends_with_its_ttl,
        f1_a_scan_pages_in_key_order,
        f4_every_replica_reads_what_was_acknowledged,
        f4_concurrent_updates_lose_nothing,
        m3_an_oversize_value_is_refused_whole,
        f2_a_lock_has_one_holder_and_growing_fences,
        f2_a_lock_ends_with_its_ttl,
        c10_only_the_exact_holder_writes,
        f4_reads_under_a_turn_see_its_writes,
        c3_a_refused_clear_leaves_the_newer_row,
        c9_acknowledgement_and_effect_are_one_commit,
        c9_after_its_last_attempt_a_message_is_a_dead_letter,
        g1_a_message_is_handled_once,
        g3_an_outbox_keeps_order_and_passes_over_known_ids,
        g3_unsent_replies_are_told_to_their_sender,
        g4_an_occurrence_is_one_replicas_until_it_is_finished,
    );
}

fn fresh(what: &str) -> String {
    format!("{what}-{}", uuid::Uuid::new_v4().simple())
}

fn chat(what: &str) -> ChatKey {
    ChatKey::new("check", fresh(what))
}

fn put(row: &RowKey, value: &str, expect: Expect) -> Op {
    Op::Put { row: row.clone(), value: value.as_bytes().to_vec(), expect, ttl_ms: None }
}

async fn write(
    store: &dyn Store,
    row: &RowKey,
    value: &str,
    expect: Expect,
) -> Result<Revision, CommitError> {
    let revisions = store.commit(Authority::Nobody, vec![put(row, value, expect)]).await?;
    assert_eq!(revisions.len(), 1, "a commit must return one revision per operation");
    Ok(revisions[0])
}

async fn text(store: &dyn Store, row: &RowKey) -> Option<String> {
    let found = store.read(row, Consistency::Linearizable).await.unwrap();
    found.map(|found| String::from_utf8(found.value).unwrap())
}

async fn turn(coordinator: &dyn Coordinator, key: &ChatKey) -> Turn {
    let mut ticket = coordinator.take_ticket(key).await.unwrap();
    let until = coordinator.clock().now() + PATIENCE;
    coordinator.wait_turn(&mut ticket, until).await.unwrap()
}

async fn journaled(coordinator: &dyn Coordinator) -> JournaledTurn {
    let next = timeout(PATIENCE, coordinator.next_journaled()).await;
    next.expect("an admitted message must get a turn").expect("the coordinator must be open")
}

fn message(key: &ChatKey, id: &str, body: &str) -> Admit {
    Admit {
        id: id.to_owned(),
        channel: key.channel.clone(),
        chat: key.to_string(),
        body: body.as_bytes().to_vec(),
    }
}

fn outgoing(id: &str, deliver: bool) -> Outgoing {
    Outgoing {
        id: id.to_owned(),
        in_reply_to: "m".to_owned(),
        body: b"{}".to_vec(),
        turn_seq: 0,
        deliver,
        keep: 10,
    }
}

/// Checks that a row reads back with the value and revision written, that deleting removes it, and
/// that a repeated unconditional delete succeeds.
pub async fn f1_a_row_reads_back_until_it_is_deleted(rig: &Rig) {
    let (store, row) = (rig.store(), RowKey::new(Table::Kv, fresh("row")));
    assert_eq!(text(store, &row).await, None, "a new key must have no row");
    let revision = write(store, &row, "one", Expect::Any).await.unwrap();
    let found = store.read(&row, Consistency::Linearizable).await.unwrap().unwrap();
    assert_eq!((found.value.as_slice(), found.revision), (b"one".as_slice(), revision));
    let delete = || vec![Op::Delete { row: row.clone(), expect: Expect::Any }];
    store.commit(Authority::Nobody, delete()).await.unwrap();
    assert_eq!(text(store, &row).await, None, "a deleted row must be absent");
    store.commit(Authority::Nobody, delete()).await.unwrap();
}

/// Checks that tables and namespaces are isolated from each other.
pub async fn f1_tables_and_prefixes_never_meet(rig: &Rig) {
    let (store, key) = (rig.store(), fresh("row"));
    let tables = [Table::Checkpoint, Table::User, Table::Chat, Table::Kv];
    for table in tables {
        write(store, &RowKey::new(table, &key), &format!("{table:?}"), Expect::Absent)
            .await
            .unwrap();
    }
    for table in tables {
        let row = RowKey::new(table, &key);
        assert_eq!(text(store, &row).await, Some(format!("{table:?}")));
        if let Some(other) = &rig.other {
            assert_eq!(
                text(&**other, &row).await,
                None,
                "the row must not be visible in another namespace"
            );
        }
    }
}

/// Checks that a write or delete with a stale revision is rejected, and that the error reports the
/// current revision.
pub async fn c3_a_write_on_a_stale_revision_is_refused(rig: &Rig) {
    let (store, row) = (rig.store(), RowKey::new(Table::Checkpoint, fresh("row")));
    let first = write(store, &row, "1", Expect::Absent).await.unwrap();
    let second = write(store, &row, "2", Expect::Revision(first)).await.unwrap();
    for expect in [Expect::Revision(first), Expect::Absent] {
        for op in [put(&row, "3", expect), Op::Delete { row: row.clone(), expect }] {
            match store.commit(Authority::Nobody, vec![op]).await {
                Err(CommitError::Superseded { op: 0, found }) => assert_eq!(found, Some(second)),
                other => panic!("{expect:?} on revision {second} returned {other:?}"),
            }
        }
    }
    assert_eq!(text(store, &row).await.as_deref(), Some("2"));
    let absent = RowKey::new(Table::Checkpoint, fresh("row"));
    match write(store, &absent, "1", Expect::Revision(second)).await {
        Err(CommitError::Superseded { op: 0, found: None }) => {}
        other => panic!("expecting a revision of a missing row returned {other:?}"),
    }
}

/// Checks that a key's revisions always increase, even across a delete.
pub async fn k6_a_revision_is_never_used_twice(rig: &Rig) {
    let (store, row) = (rig.store(), RowKey::new(Table::Kv, fresh("row")));
    let mut seen = Vec::new();
    for round in 0..5 {
        seen.push(write(store, &row, &round.to_string(), Expect::Absent).await.unwrap());
        seen.push(write(store, &row, "again", Expect::Any).await.unwrap());
        let delete = Op::Delete { row: row.clone(), expect: Expect::Any };
        store.commit(Authority::Nobody, vec![delete]).await.unwrap();
    }
    assert!(seen.is_sorted_by(|a, b| a < b), "revisions must increase: {seen:?}");
}

/// Checks that one rejected operation rejects the whole commit, and that the error identifies it.
pub async fn f5_a_commit_is_done_whole_or_not_at_all(rig: &Rig) {
    if !rig.supports(Feature::AtomicCommit) {
        return;
    }
    let store = rig.store();
    let rows: Vec<RowKey> = (0..3).map(|_| RowKey::new(Table::Kv, fresh("row"))).collect();
    let all = |expect| rows.iter().map(|row| put(row, "x", expect)).collect::<Vec<_>>();
    write(store, &rows[1], "there", Expect::Absent).await.unwrap();
    match store.commit(Authority::Nobody, all(Expect::Absent)).await {
        Err(CommitError::Superseded { op: 1, .. }) => {}
        other => panic!("expected the second operation to be superseded, got {other:?}"),
    }
    assert_eq!(text(store, &rows[0]).await, None, "earlier operations must not be applied");
    assert_eq!(text(store, &rows[2]).await, None, "later operations must not be applied");
    let revisions = store.commit(Authority::Nobody, all(Expect::Any)).await.unwrap();
    assert_eq!(revisions.len(), 3);
    for row in &rows {
        assert_eq!(text(store, row).await.as_deref(), Some("x"));
    }
}

/// Checks that a row expires after its TTL and can then be created again.
pub async fn f1_a_row_ends_with_its_ttl(rig: &Rig) {
    let store = rig.store();
    let (short, long) =
        (RowKey::new(Table::Kv, fresh("row")), RowKey::new(Table::Kv, fresh("row")));
    let with = |row: &RowKey, ttl_ms| Op::Put {
        row: row.clone(),
        value: b"x".to_vec(),
        expect: Expect::Any,
        ttl_ms: Some(ttl_ms),
    };
    let ops = vec![with(&short, 50), with(&long, 3_600_000)];
    store.commit(Authority::Nobody, ops).await.unwrap();
    assert_eq!(text(store, &long).await.as_deref(), Some("x"));
    let gone = async {
        while text(store, &short).await.is_some() {
            sleep(Duration::from_millis(20)).await;
            // The group's time moves with what is asked of it.
            write(store, &RowKey::new(Table::Kv, fresh("tick")), "", Expect::Any).await.unwrap();
        }
    };
    timeout(PATIENCE, gone).await.expect("a row with a TTL of 50 ms must expire");
    write(store, &short, "again", Expect::Absent)
        .await
        .expect("an expired row must count as absent");
    assert_eq!(text(store, &long).await.as_deref(), Some("x"), "a row must not expire early");
}

/// Checks that a scan returns every row once, in key order, for any page size.
pub async fn f1_a_scan_pages_in_key_order(rig: &Rig) {
    let (store, base) = (rig.store(), fresh("scan"));
    let keys: Vec<String> = (0..25).map(|nth| format!("{base}-{nth:02}")).collect();
    for key in keys.iter().rev() {
        write(store, &RowKey::new(Table::Kv, key), "x", Expect::Any).await.unwrap();
    }
    for page in [1, 7, 100] {
        let (mut found, mut after) = (Vec::new(), base.clone());
        loop {
            let rows = store.scan(Table::Kv, Some(&after), page).await.unwrap();
            assert!(rows.len() <= page);
            let more = rows.len() == page;
            let mine = rows.into_iter().map(|(row, _)| row.key).filter(|k| k.starts_with(&base));
            let before = found.len();
            found.extend(mine);
            if !more || found.len() == before {
                break;
            }
            after.clone_from(&found[found.len() - 1]);
        }
        assert_eq!(found, keys, "pages of {page}");
    }
}

/// Checks that a linearizable read on any replica sees every acknowledged write.
pub async fn f4_every_replica_reads_what_was_acknowledged(rig: &Rig) {
    let row = RowKey::new(Table::User, fresh("row"));
    for round in 0..10 {
        for (nth, writer) in rig.stores.iter().enumerate() {
            let value = format!("{round} by {nth}");
            write(&**writer, &row, &value, Expect::Any).await.unwrap();
            for reader in &rig.stores {
                assert_eq!(text(&**reader, &row).await.as_ref(), Some(&value));
            }
        }
    }
}

/// Checks that concurrent compare-and-set updates from all replicas lose no increments.
pub async fn f4_concurrent_updates_lose_nothing(rig: &Rig) {
    if !rig.supports(Feature::CheckpointCas) {
        return;
    }
    let row = RowKey::new(Table::User, fresh("count"));
    let mut writers = tokio::task::JoinSet::new();
    for nth in 0..6 {
        let store = rig.stores[nth % rig.stores.len()].clone();
        let row = row.clone();
        writers.spawn(async move {
            for _ in 0..10 {
                let next = |old: Option<&[u8]>| {
                    let old: u64 =
                        old.map_or(0, |old| std::str::from_utf8(old).unwrap().parse().unwrap());
                    (old + 1).to_string().into_bytes()
                };
                store.update_row(&row, next).await.unwrap();
            }
        });
    }
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
    assert_eq!(text(rig.last(), &row).await.as_deref(), Some("60"));
}

/// Checks that a commit with an oversized value is rejected entirely, and that a value exactly at
/// the limit is accepted.
pub async fn m3_an_oversize_value_is_refused_whole(rig: &Rig) {
    let store = rig.store();
    let (small, large) =
        (RowKey::new(Table::Kv, fresh("row")), RowKey::new(Table::Kv, fresh("row")));
    let with = |bytes| Op::Put {
        row: large.clone(),
        value: vec![b'x'; bytes],
        expect: Expect::Any,
        ttl_ms: None,
    };
    let ops = vec![put(&small, "x", Expect::Any), with(VALUE_BYTES_MAX + 1)];
    match store.commit(Authority::Nobody, ops).await {
        Err(CommitError::TooLarge { op: 1, .. }) => {}
        other => panic!("a value over the limit returned {other:?}"),
    }
    assert_eq!(text(store, &small).await, None);
    store.commit(Authority::Nobody, vec![with(VALUE_BYTES_MAX)]).await.unwrap();
    assert_eq!(text(store, &large).await.map(|text| text.len()), Some(VALUE_BYTES_MAX));
}

/// Checks that a fenced write succeeds only with the current fencing token, and only until the turn
/// is released.
pub async fn c10_only_the_exact_holder_writes(rig: &Rig) {
    let Some(coordinator) = rig.coordinator.as_deref() else { return };
    let (store, key) = (rig.store(), chat("holder"));
    let row = RowKey::new(Table::Checkpoint, key.to_string());
    let first = turn(coordinator, &key).await;
    let ops = |value| vec![put(&row, value, Expect::Any)];
    store.commit(Authority::Turn(&first), ops("1")).await.unwrap();
    let (text_of, fence) = (key.to_string(), first.fence());
    let by = |fence| Authority::Fence { chat: &text_of, fence };
    store.commit(by(fence), ops("2")).await.unwrap();
    for wrong in [Fence(fence.0 - 1), Fence(fence.0 + 1)] {
        let refused = store.commit(by(wrong), ops("no")).await;
        assert!(matches!(refused, Err(CommitError::Fenced { .. })), "{wrong:?}: {refused:?}");
    }
    first.release().await.unwrap();
    let refused = store.commit(by(fence), ops("no")).await;
    assert!(
        matches!(refused, Err(CommitError::Fenced { .. })),
        "a write after the release must be fenced: {refused:?}"
    );
    let second = turn(coordinator, &key).await;
    assert!(second.fence() > fence);
    let refused = store.commit(by(fence), ops("no")).await;
    assert!(
        matches!(refused, Err(CommitError::Fenced { .. })),
        "a write with an old token must be fenced: {refused:?}"
    );
    store.commit(Authority::Turn(&second), ops("3")).await.unwrap();
    let release = vec![put(&row, "4", Expect::Any), Op::Release(second.ticket())];
    store.commit(Authority::Turn(&second), release).await.unwrap();
    assert!(second.check().is_err(), "the commit must release the turn");
    let refused = store.commit(Authority::Turn(&second), ops("no")).await;
    assert!(
        matches!(refused, Err(CommitError::Fenced { .. })),
        "a write after the commit must be fenced: {refused:?}"
    );
    assert_eq!(text(store, &row).await.as_deref(), Some("4"));
}

/// Checks that a read under a turn sees the writes of that turn and of the previous holder.
pub async fn f4_reads_under_a_turn_see_its_writes(rig: &Rig) {
    let Some(coordinator) = rig.coordinator.as_deref() else { return };
    let (store, key) = (rig.store(), chat("under"));
    let mut revision = None;
    for round in 0..10 {
        let turn = turn(coordinator, &key).await;
        let found = store.checkpoint(&turn).await.unwrap();
        assert_eq!(found.map(|row| row.revision), revision, "round {round}");
        let value = round.to_string().into_bytes();
        revision = Some(store.set_checkpoint_if(&turn, revision, value, None).await.unwrap());
        let found = store.checkpoint(&turn).await.unwrap().unwrap();
        assert_eq!(Some(found.revision), revision, "a turn must see its own write");
    }
}

/// Checks that clearing a checkpoint with a stale revision leaves the newer checkpoint in place.
pub async fn c3_a_refused_clear_leaves_the_newer_row(rig: &Rig) {
    let Some(coordinator) = rig.coordinator.as_deref() else { return };
    if !rig.supports(Feature::CheckpointCas) {
        return;
    }
    let (store, key) = (rig.store(), chat("clear"));
    let turn = turn(coordinator, &key).await;
    let old = store.set_checkpoint_if(&turn, None, b"1".to_vec(), None).await.unwrap();
    let new = store.set_checkpoint_if(&turn, Some(old), b"2".to_vec(), None).await.unwrap();
    let refused = store.clear_checkpoint_if(&turn, old).await;
    assert!(matches!(refused, Err(CommitError::Superseded { .. })), "{refused:?}");
    let found = store.checkpoint_of(&key).await.unwrap().expect("the newer checkpoint must remain");
    assert_eq!(found.revision, new);
    store.clear_checkpoint_if(&turn, new).await.unwrap();
    assert_eq!(store.checkpoint_of(&key).await.unwrap(), None);
}

async fn admit_one(rig: &Rig, key: &ChatKey, id: &str, body: &str) -> Option<TicketId> {
    let coordinator = rig.coordinator.as_deref().unwrap();
    let admitted = coordinator.admit(vec![message(key, id, body)]).await.unwrap();
    match admitted.as_slice() {
        [Admission::Fresh { ticket, .. }] => Some(*ticket),
        [Admission::Duplicate { .. }] => None,
        other => panic!("an admission returned {other:?}"),
    }
}

fn journals(rig: &Rig) -> Option<&dyn Coordinator> {
    let coordinator = rig.coordinator.as_deref()?;
    (rig.supports(Feature::Durability) && coordinator.journals()).then_some(coordinator)
}

/// Checks that a message leaves the journal in the same commit as its effects, and stays there if
/// that commit is rejected.
pub async fn c9_acknowledgement_and_effect_are_one_commit(rig: &Rig) {
    let Some(coordinator) = journals(rig) else { return };
    let (store, key) = (rig.store(), chat("ack"));
    let ticket = admit_one(rig, &key, &fresh("m"), "hello").await.expect("it is new");
    let JournaledTurn { turn, record } = journaled(coordinator).await;
    assert_eq!((turn.ticket(), turn.key()), (ticket, &key));
    assert_eq!((record.body.as_slice(), record.attempts), (b"hello".as_slice(), 0));
    let row = RowKey::new(Table::Checkpoint, key.to_string());
    let effect =
        |expect| vec![put(&row, "done", expect), Op::Acknowledge(ticket), Op::Release(ticket)];
    let refused = store.commit(Authority::Turn(&turn), effect(Expect::Revision(Revision(1)))).await;
    assert!(matches!(refused, Err(CommitError::Superseded { .. })), "{refused:?}");
    assert!(
        store.journal(ticket).await.unwrap().is_some(),
        "a rejected commit must have no effect"
    );
    store.commit(Authority::Turn(&turn), effect(Expect::Absent)).await.unwrap();
    assert_eq!(store.journal(ticket).await.unwrap(), None);
    assert_eq!(text(store, &row).await.as_deref(), Some("done"));
}

/// Checks that an unacknowledged message is redelivered a limited number of times and then
/// dead-lettered, that the chat continues, and that the dead letter can be retried.
pub async fn c9_after_its_last_attempt_a_message_is_a_dead_letter(rig: &Rig) {
    let Some(coordinator) = journals(rig) else { return };
    let (store, key) = (rig.store(), chat("dead"));
    let ticket = admit_one(rig, &key, &fresh("m"), "poison").await.expect("it is new");
    let next = admit_one(rig, &key, &fresh("m"), "after").await.expect("it is new");
    let mut attempts = 0;
    let after = loop {
        let JournaledTurn { turn, record } = journaled(coordinator).await;
        if turn.ticket() != ticket {
            break turn;
        }
        assert_eq!(record.attempts, attempts, "each redelivery must count as an attempt");
        attempts += 1;
        assert!(attempts < 100, "redeliveries must be limited");
        drop(turn);
    };
    assert_eq!(after.ticket(), next, "the chat must continue");
    let letters = store.dead_letters().await.unwrap();
    let letter = letters
        .iter()
        .find(|letter| letter.ticket == ticket)
        .expect("the dead letter must be listed");
    assert_eq!(letter.record.body, b"poison");
    assert!(store.settle_dead_letter(ticket, true).await.unwrap());
    assert!(!store.settle_dead_letter(ticket, true).await.unwrap(), "the dead letter must be gone");
    let done = vec![Op::Acknowledge(next), Op::Release(next)];
    store.commit(Authority::Turn(&after), done).await.unwrap();
    let JournaledTurn { turn, record } = journaled(coordinator).await;
    assert_eq!((record.body.as_slice(), record.attempts), (b"poison".as_slice(), 0));
    let done = vec![Op::Acknowledge(turn.ticket()), Op::Release(turn.ticket())];
    store.commit(Authority::Turn(&turn), done).await.unwrap();
}

/// Checks that a known message id is reported as a duplicate, even with a different body or after
/// the message was handled.
pub async fn g1_a_message_is_handled_once(rig: &Rig) {
    let Some(coordinator) = journals(rig) else { return };
    let (key, id) = (chat("once"), fresh("m"));
    assert!(admit_one(rig, &key, &id, "hello").await.is_some());
    let again = vec![message(&key, &id, "hello"), message(&key, &id, "other")];
    let answers = coordinator.admit(again).await.unwrap();
    let expected = [true, false].map(|same_body| Admission::Duplicate { same_body });
    assert_eq!(answers, expected);
    let JournaledTurn { turn, .. } = journaled(coordinator).await;
    let done = vec![Op::Acknowledge(turn.ticket()), Op::Release(turn.ticket())];
    rig.store().commit(Authority::Turn(&turn), done).await.unwrap();
    assert!(admit_one(rig, &key, &id, "hello").await.is_none(), "a handled id must stay known");
}

/// Checks that an outbox keeps replies in order, ignores duplicate ids, wakes waiting readers, and
/// lets only its owner mark replies as sent.
pub async fn g3_an_outbox_keeps_order_and_passes_over_known_ids(rig: &Rig) {
    let Some(coordinator) = rig.coordinator.as_deref() else { return };
    if !rig.supports(Feature::Durability) {
        return;
    }
    let (store, key) = (rig.store(), chat("outbox"));
    let (turn, name) = (turn(coordinator, &key).await, key.to_string());
    let send = |id: &str, deliver| Op::Send { chat: name.clone(), send: outgoing(id, deliver) };
    let waiting = rig.stores[0].clone();
    let (chat, beyond) = (name.clone(), store.outbox(&name, 0, 10).await.unwrap().len() as u64);
    let woken = tokio::spawn(async move { waiting.outbox_beyond(&chat, beyond + 2).await });
    let first = vec![send("a", true), send("b", true)];
    store.commit(Authority::Turn(&turn), first).await.unwrap();
    let second = vec![send("b", true), send("c", false), send("a", true)];
    store.commit(Authority::Turn(&turn), second).await.unwrap();
    timeout(PATIENCE, woken).await.expect("the third entry must wake the reader").unwrap().unwrap();
    let entries = store.outbox(&name, 0, 10).await.unwrap();
    let ids: Vec<&str> = entries.iter().map(|entry| entry.id.as_str()).collect();
    assert_eq!(ids, ["a", "b", "c"]);
    assert!(
        entries.is_sorted_by(|a, b| a.number + 1 == b.number),
        "entry numbers must be consecutive"
    );
    assert!(entries.iter().all(|entry| entry.fence == turn.fence().0));
    let after = store.outbox(&name, entries[0].number, 1).await.unwrap();
    assert_eq!(after, entries[1..2], "`after` and `limit` must be respected");
    let me = turn.incarnation();
    let stranger = crate::types::Incarnation(u64::MAX);
    assert!(!store.mark_sent(&name, entries[2].number, stranger, Duration::ZERO).await.unwrap());
    assert!(store.mark_sent(&name, entries[0].number, me, Duration::ZERO).await.unwrap());
    let unsent = store.outbox(&name, 0, 10).await.unwrap();
    let unsent: Vec<bool> = unsent.iter().map(|entry| entry.unsent).collect();
    assert_eq!(unsent, [false, true, false]);
    assert!(store.mark_sent(&name, entries[2].number, me, Duration::ZERO).await.unwrap());
    assert!(store.outbox(&name, 0, 10).await.unwrap().iter().all(|entry| !entry.unsent));
}
