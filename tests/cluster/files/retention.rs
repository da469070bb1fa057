//! A file lives as long as anything refers to it. These tests move the clock of an in-memory hub.

use std::time::{Duration, SystemTime};

use botmesh::Bot;
use botmesh::bot::Coordination;
use botmesh::clock::{Clock, ManualClock};
use botmesh::content::Content;
use botmesh::coordinator::CoordinatorOptions;
use botmesh::store::{Authority, BlobId, Expect, Op, Outgoing, Store};
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider};
use botmesh::types::{RowKey, Table};

use crate::files::kit::{content, digest, until};

const DAY: Duration = Duration::from_secs(86_400);

async fn start_bot(hub: &MemoryHub, provider: &ScriptedProvider) -> (Bot, MemoryCoordinator) {
    let prefix = MemoryHub::default_prefix();
    let coordinator = MemoryCoordinator::with(hub, prefix.clone(), CoordinatorOptions::default());
    let bot = Bot::builder()
        .provider(provider.replica())
        .store(hub.store(prefix))
        .coordination(Coordination::new(coordinator.clone()));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    (bot, coordinator)
}

#[tokio::test]
async fn s3_a_reminder_that_is_due_in_a_year_is_sent_with_its_file() {
    let clock = ManualClock::new();
    let (hub, provider) = (MemoryHub::with_clock(clock.clone()), ScriptedProvider::new("x"));
    let (bot, coordinator) = start_bot(&hub, &provider).await;
    let (ann, handle) = (provider.user("ann"), bot.handle());
    let due = SystemTime::UNIX_EPOCH + Duration::from_millis(clock.wall_ms()) + DAY * 365;
    handle.remind("year", ann.chat(), due, Content::document(content(2))).await.unwrap();
    coordinator.crash();

    let store = hub.store(MemoryHub::default_prefix());
    for _ in 0..10 {
        clock.advance(DAY * 37);
        store.tend_files().await.unwrap();
    }
    assert!(store.file(BlobId::of(&content(2))).await.unwrap().is_some());
    let _running = start_bot(&hub, &provider).await;
    until("the reminder is delivered", async || {
        clock.advance(Duration::from_millis(200));
        !ann.heard().is_empty()
    })
    .await;
}

#[tokio::test]
async fn s3_a_file_lives_while_any_value_refers_to_it_and_at_least_30_days() {
    let clock = ManualClock::new();
    let store = MemoryHub::with_clock(clock.clone()).store(MemoryHub::default_prefix());
    for number in 2..8 {
        store.keep_file(content(number)).await.unwrap();
    }
    let reference = |number| format!(r#"{{"sha256":"{}"}}"#, digest(number)).into_bytes();
    let reply = |chat: &str, id: &str, body, deliver| {
        let (id, in_reply_to) = (id.to_owned(), String::new());
        let send = Outgoing { id, in_reply_to, body, turn_seq: 0, deliver, keep: 100 };
        Op::Send { chat: chat.to_owned(), send }
    };
    let state = RowKey::new(Table::User, "ann");
    let serialized = serde_json::to_vec(&[BlobId::of(&content(2))]).unwrap();
    let mut ops = vec![
        Op::Put { row: state.clone(), value: serialized, expect: Expect::Any, ttl_ms: None },
        reply("x:unsent", "r", reference(3), true),
        reply("x:listed", "r", reference(4), false),
    ];
    // Later replies push the listed one into the archive.
    ops.extend((0..20).map(|n| reply("x:listed", &format!("r{n}"), b"{}".to_vec(), false)));
    store.commit(Authority::Nobody, ops).await.unwrap();
    let after = async |days: u32| {
        clock.advance(DAY * days);
        store.tend_files().await.unwrap();
        let mut kept = Vec::new();
        for number in 2..8 {
            let found = store.file(BlobId::of(&content(number))).await.unwrap();
            kept.extend(found.map(|_| number));
        }
        kept
    };

    assert_eq!(after(10).await, [2, 3, 4, 5, 6, 7]);
    store.keep_file(content(5)).await.unwrap();
    assert_eq!(after(20).await, [2, 3, 4, 5, 6, 7]);
    assert_eq!(after(10).await, [2, 3, 4, 5], "storing a file again restarts its 30 days");
    assert_eq!(after(400).await, [2, 3, 4]);
    let delete = Op::Delete { row: state, expect: Expect::Any };
    store.commit(Authority::Nobody, vec![delete]).await.unwrap();
    assert_eq!(after(32).await, [3, 4]);
}

#[tokio::test]
async fn m5_s3_a_record_of_an_earlier_version_stops_expiring() {
    let clock = ManualClock::new();
    let store = MemoryHub::with_clock(clock.clone()).store(MemoryHub::default_prefix());
    let id = store.keep_file(content(2)).await.unwrap();
    let put = |key: String, value: String, ttl_ms| {
        let (row, value) = (RowKey::new(Table::Kv, key), value.into_bytes());
        Op::Put { row, value, expect: Expect::Any, ttl_ms }
    };
    let record = put(format!("botmesh.file/{id}"), "140".to_owned(), Some(86_400_000));
    let reference = put("logo".to_owned(), id.to_string(), None);
    store.commit(Authority::Nobody, vec![record, reference]).await.unwrap();
    store.tend_files().await.unwrap();
    clock.advance(DAY * 100);
    store
        .commit(Authority::Nobody, vec![put("tick".to_owned(), "1".to_owned(), None)])
        .await
        .unwrap();
    store.tend_files().await.unwrap();
    assert_eq!(store.file(id).await.unwrap(), Some(content(2)));
}
