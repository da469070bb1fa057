//! A chat's deadline becomes exactly one journaled message.

use std::collections::BTreeSet;
use std::time::Duration;

use botmesh::clock::{Clock, SystemClock};
use botmesh::coordinator::{Coordinator, GroupCoordinator, JournaledTurn, Turn};
use botmesh::group::look;
use botmesh::store::{Authority, GroupStore, KIND_DEADLINE, Op, Store, Table, Taken};
use botmesh::testing::{ManualClock, MemoryHub, MemoryStore};
use botmesh::types::{ChatKey, KEY_BYTES_MAX, Message};
use support::cluster::{Cluster, Options};

use super::upgrade::{PATIENCE, connect, open_bot};

const DAY: Duration = Duration::from_secs(86_400);
const DAY_MS: u64 = 86_400_000;

fn hub() -> (ManualClock, MemoryStore) {
    let clock = ManualClock::new();
    (clock.clone(), MemoryHub::with_clock(clock).store(MemoryHub::default_prefix()))
}

async fn write(store: &GroupStore, op: Op) {
    store.commit(Authority::Nobody, vec![op]).await.unwrap();
}

async fn next(bot: &GroupCoordinator) -> (Turn, Message) {
    let granted = tokio::time::timeout(PATIENCE, bot.next_journaled()).await;
    let JournaledTurn { turn, record } = granted.expect("no deadline fired").unwrap();
    let message: Message = serde_json::from_slice(&record.body).unwrap();
    assert_eq!((message.kind.as_str(), &message.chat), (KIND_DEADLINE, turn.key()));
    (turn, message)
}

async fn finish(store: &GroupStore, turn: Turn, mut ops: Vec<Op>) {
    ops.extend([Op::Acknowledge(turn.ticket()), Op::Release(turn.ticket())]);
    store.commit(Authority::Turn(&turn), ops).await.unwrap();
}

async fn assert_nothing_is_left(store: &GroupStore) {
    let mut rows = store.scan(Table::Kv, None, 100).await.unwrap();
    rows.retain(|(row, _)| row.key.starts_with("botmesh.deadline/"));
    assert!(rows.is_empty(), "{rows:?}");
    assert_eq!(look(&**store.group(), |machine| machine.turn_counts()), (0, 0));
}

#[tokio::test]
async fn du3_only_the_latest_deadline_fires_and_its_message_fails_over() {
    let ((clock, store), ann) = (hub(), ChatKey::new("x", "ann"));
    let (bob, start) = (ChatKey::new("x", "bob"), store.now_ms());
    let bot = open_bot(&store).await;
    write(&store, Op::set_deadline(&bob, start + 1)).await;
    write(&store, Op::clear_deadline(&bob)).await;
    write(&store, Op::set_deadline(&ann, start + 1)).await;
    write(&store, Op::set_deadline(&ann, start + 1_000)).await;
    clock.advance(Duration::from_secs(1));
    let (turn, message) = next(&bot).await;
    assert_eq!((&message.chat, message.extra["due_ms"].as_u64()), (&ann, Some(start + 1_000)));

    let entries = store.hub().applied();
    finish(&store, turn, vec![Op::set_deadline(&ann, start + 3 * DAY_MS)]).await;
    assert_eq!(store.hub().applied(), entries + 1);
    clock.advance(3 * DAY);
    let (_turn, first) = next(&bot).await;
    assert_ne!(first.id, message.id);

    bot.crash();
    clock.advance(Duration::from_secs(16));
    let other = open_bot(&store).await;
    let (turn, again) = next(&other).await;
    assert_eq!(again, first);
    finish(&store, turn, Vec::new()).await;
    assert_nothing_is_left(&store).await;
}

#[tokio::test]
async fn du3_deadlines_follow_a_key_change() {
    let (clock, store) = hub();
    let (old, start) = (ChatKey::new("x", "old"), store.now_ms());
    let new = ChatKey::new("x", "n".repeat(KEY_BYTES_MAX - "x::ann".len()));
    let (member, other) = (new.clone().participant("ann"), ChatKey::new("x", "older"));
    write(&store, Op::set_deadline(&old, start + 1)).await;
    write(&store, Op::set_deadline(&new, start + DAY_MS)).await;
    write(&store, Op::set_deadline(&old.clone().participant("ann"), start + 2)).await;
    write(&store, Op::set_deadline(&other, start + 3)).await;
    store.rekey(&old, &new, Taken::Refuse).await.unwrap();
    clock.advance(Duration::from_secs(1));

    let bot = open_bot(&store).await;
    for expected in [new, member, other] {
        let (turn, message) = next(&bot).await;
        assert_eq!(message.chat, expected);
        finish(&store, turn, Vec::new()).await;
    }
    assert_nothing_is_left(&store).await;
}

#[tokio::test]
async fn du4_a_backlog_of_deadlines_is_journaled_as_fast_as_it_is_handled() {
    const CHATS: usize = 11_000;
    let (_clock, store) = hub();
    let set = |chat: usize| Op::set_deadline(&ChatKey::new("x", chat.to_string()), 0);
    store.commit(Authority::Nobody, (0..CHATS).map(set).collect()).await.unwrap();
    let (bot, mut chats) = (open_bot(&store).await, BTreeSet::new());
    for _ in 0..CHATS {
        let (turn, message) = next(&bot).await;
        assert!(look(&**store.group(), |machine| machine.turn_counts().0) <= 10_000);
        assert!(chats.insert(message.chat));
        finish(&store, turn, Vec::new()).await;
    }
    assert_nothing_is_left(&store).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn du3_a_deadline_survives_a_restart_of_all_nodes_and_fires_on_time() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let (store, ann) = (connect(&cluster, "shop").await, ChatKey::new("x", "ann"));
    let due_ms = store.now_ms() + 2_000;
    write(&store, Op::set_deadline(&ann, due_ms)).await;
    cluster.kill_all();
    while SystemClock.wall_ms() < due_ms {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let restarted_ms = SystemClock.wall_ms();
    cluster.restart_all().await;

    let bot = open_bot(&store).await;
    assert!(store.now_ms() + 200 > restarted_ms, "the bot's time lacks the downtime");
    let opened_ms = SystemClock.wall_ms();
    let (turn, message) = next(&bot).await;
    assert!(SystemClock.wall_ms() < opened_ms + 1_000, "the downtime did not count");
    assert_eq!(message.extra["due_ms"], due_ms);

    let due_ms = store.now_ms() + 700;
    finish(&store, turn, vec![Op::set_deadline(&ann, due_ms)]).await;
    let (turn, _) = next(&bot).await;
    let now_ms = SystemClock.wall_ms();
    assert!((due_ms..due_ms + 1_000).contains(&now_ms), "due at {due_ms}, fired at {now_ms}");
    finish(&store, turn, Vec::new()).await;
    assert_nothing_is_left(&store).await;
    cluster.states_are_equal().await;
}
