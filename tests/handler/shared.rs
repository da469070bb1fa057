//! Simultaneous updates of one shared value.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use botmesh::bot::{Bot, Coordination, Route};
use botmesh::store::{Consistency, RowKey, Store, Table};
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::rig::{Rig, Turn};

fn get(update: bool) -> Value {
    json!({"op": "shared_get", "name": "n", "update": update})
}

fn swap(expected: &Value, value: u64, update: bool) -> Value {
    json!({"op": "shared_swap", "name": "n", "expected": expected, "value": value, "update": update})
}

/// Adds 1 as an SDK does, but gives up much sooner. The SDKs of version 0.2 do not set `update`.
async fn increment(turn: &Turn, update: bool) -> u64 {
    for _ in 0..8 {
        let old = turn.op(get(update)).await;
        let new = old.as_u64().unwrap_or(0) + 1;
        if turn.op(swap(&old, new, update)).await == true {
            return new;
        }
    }
    panic!("the update of {} is starved", turn.json["chat"]);
}

#[tokio::test]
async fn ch16_simultaneous_updates_succeed_and_another_node_does_not_repeat_them() {
    for update in [true, false] {
        let mut rig = Rig::new(Value::Null).started().await;
        let mut turns = Vec::new();
        for n in 0..100 {
            turns.push(rig.turn_for(&rig.user(&format!("u{n}")), &n.to_string()).await);
        }
        let mut tickets = join_all(turns.iter().map(|turn| increment(turn, update))).await;
        rig.restart_node().await;
        for _ in &turns {
            // Both kinds of loop use the same records.
            let retry = rig.turn().await;
            assert_eq!(
                increment(&retry, !update).await,
                tickets[retry.text().parse::<usize>().unwrap()]
            );
            retry.end(json!({})).await;
        }
        tickets.sort_unstable();
        assert_eq!(tickets, Vec::from_iter(1..=100));
        assert_eq!(rig.turn_for(&rig.user("ann"), "read").await.op(get(false)).await, 100);
    }
}

#[tokio::test]
async fn ch16_a_stuck_update_blocks_nobody_and_a_mismatch_writes_nothing() {
    let mut rig = Rig::new(Value::Null).started().await;
    let stuck = rig.turn_for(&rig.user("ann"), "add").await;
    assert_eq!(stuck.op(get(true)).await, Value::Null);
    let other = rig.turn_for(&rig.user("bob"), "add").await;
    assert_eq!(increment(&other, true).await, 1);

    let (store, row) =
        (rig.hub.store(MemoryHub::default_prefix()), RowKey::new(Table::Kv, "botmesh.shared/n"));
    let revision =
        async || store.read(&row, Consistency::Linearizable).await.unwrap().unwrap().revision;
    let before = revision().await;
    assert_eq!(stuck.op(swap(&Value::Null, 1, true)).await, false);
    assert_eq!(other.op(swap(&json!(7), 8, false)).await, false);
    assert_eq!(other.op(swap(&json!(1), 8, true)).await, false, "no read precedes it");
    assert_eq!(revision().await, before);
    assert_eq!(increment(&stuck, true).await, 2);
}

#[tokio::test]
async fn ch16_a_replayed_conversation_sees_its_updates_and_aborts_again() {
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, ask) = (rig.user("ann"), json!({"op": "ask", "content": "More?"}));
    let start = async |turn: &Turn| {
        assert_eq!(increment(turn, true).await, 1);
        assert_eq!(turn.op(get(true)).await, 1);
        let abort =
            json!({"op": "shared_swap", "name": "n", "expected": 1, "update": true, "abort": true});
        assert_eq!(turn.op(abort).await, true);
        assert_eq!(increment(turn, true).await, 2);
        assert_eq!(turn.op(get(false)).await, 2);
    };
    let turn = rig.enter(&ann, "form").await;
    start(&turn).await;
    turn.suspends(ask.clone()).await;
    ann.hears("More?").await;
    rig.node().bot.handle().shared::<u64>("n").update(|n| *n = 10).await.unwrap();
    rig.restart_node().await;
    let mut turn = rig.turn_for(&ann, "yes").await;
    start(&turn).await;
    if crate::rig::send(turn.post(&ask)).await.0 == 409 {
        turn.end(json!({})).await;
        turn = rig.turn().await;
        start(&turn).await;
        turn.op(ask).await;
    }
    assert_eq!(increment(&turn, true).await, 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn ch16_rust_updates_on_three_replicas_take_effect_once() {
    let (hub, runs) = (MemoryHub::new(), Arc::new(AtomicU32::new(0)));
    let (chat, start) = (ScriptedProvider::new("x"), Arc::new(tokio::sync::Barrier::new(200)));
    let mut replicas = Vec::new();
    for n in 0..3 {
        let (provider, runs, start) = (chat.replica(), runs.clone(), start.clone());
        let bot = Bot::builder()
            .provider(provider.clone())
            .store(hub.store(MemoryHub::default_prefix()))
            .coordination(Coordination::new(MemoryCoordinator::new(&hub, format!("node{n}"))))
            .on(Route::Any, async move |ctx| {
                runs.fetch_add(1, SeqCst);
                if ctx.attempt() == 1 {
                    start.wait().await;
                }
                let next = |count: &mut u32| {
                    // Lets the other threads read the same value.
                    std::thread::sleep(std::time::Duration::from_micros(200));
                    *count += 1;
                    *count
                };
                let ticket = ctx.shared::<u32>("n").update(next).await?;
                if ctx.attempt() == 1 && ticket % 10 == 0 {
                    return Err("the printer is jammed".into());
                }
                Ok(ctx.reply(ticket.to_string()).await?)
            });
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        replicas.push((provider, bot));
    }
    let users: Vec<_> = (0..200).map(|n| replicas[n % 3].0.user(&format!("u{n}"))).collect();
    let replies =
        join_all(users.iter().map(|user| async move { user.says("add").await.hears_any().await }))
            .await;
    let mut tickets: Vec<u32> = replies.iter().map(|reply| reply.text.parse().unwrap()).collect();
    tickets.sort_unstable();
    assert_eq!(tickets, Vec::from_iter(1..=200));
    assert_eq!(runs.load(SeqCst), 220, "only the intended attempts fail");
}
