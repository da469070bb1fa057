//! Injects faults into three nodes with default settings, each of which manages a Python handler.
//!
//! `docs/internals/proof.md` lists the checks and the options. A wrong reply or dead letter ends the run at once. A
//! late answer fails it at the end, so that a long run still covers the remaining faults.

mod directed;
mod ledger;
mod plan;
mod platforms;
mod world;

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::{Duration, Instant};

use support::cluster::Arena;
use tokio_util::sync::CancellationToken;

use plan::{Fault, Kind, Plan};
use world::World;

/// The limit for an answer while a node is healthy. A message may meet two hung handlers in a row.
const ANSWER: Duration = Duration::from_secs(60);
/// The limit for the cluster's recovery, and for a poison message to become a dead letter.
const RECOVERY: Duration = Duration::from_secs(400);
const POLL: Duration = Duration::from_millis(500);

fn option<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a valid number")))
}

impl World {
    /// Checks for violations until `is_done` returns true. Returns false after `limit`.
    async fn watch(&self, limit: Duration, is_done: impl AsyncFn() -> bool) -> bool {
        let began = Instant::now();
        while began.elapsed() < limit {
            self.dead_letters().await;
            let violations = self.platforms.ledger.lock().violations.clone();
            assert!(violations.is_empty(), "{violations:#?}");
            if is_done().await {
                return true;
            }
            tokio::time::sleep(POLL).await;
        }
        false
    }

    /// Waits until each user has the answers to all earlier messages and to `more` new ones. Returns the chats that do not.
    async fn unanswered(&self, more: usize, limit: Duration) -> Vec<String> {
        let ledger = &self.platforms.ledger;
        let wanted: Vec<_> = ledger
            .lock()
            .chats
            .iter()
            .map(|(name, chat)| (name.clone(), chat.sent() + more))
            .collect();
        let behind = || -> Vec<String> {
            let late = wanted.iter().filter(|(name, n)| ledger.lock().chats[name].answered < *n);
            late.map(|(name, _)| name.clone()).collect()
        };
        self.watch(limit, async || behind().is_empty()).await;
        behind()
    }

    /// Waits until the handler of each node has answered a new chat.
    async fn all_nodes_handle_turns(&self) {
        let ledger = &self.platforms.ledger;
        ledger.lock().probed.clear();
        let probe = async || {
            let probed = ledger.lock().probed.clone();
            for node in (0..3).filter(|node| !probed.contains(&self.cluster.nodes[*node].name)) {
                let chat = format!("probe-{}", uuid::Uuid::new_v4());
                self.webhook.post(node, &chat, &chat, "probe").await;
                tokio::time::sleep(POLL).await;
            }
            probed.len() == 3
        };
        assert!(self.watch(RECOVERY, probe).await, "only {:?} handle turns", ledger.lock().probed);
    }

    /// Injects a fault and ends it. Returns the checks that failed.
    async fn strike(&mut self, fault: Fault) -> Vec<String> {
        let Fault { kind, nodes, first, lasts, .. } = fault;
        let first = first.or(self.poller().await).unwrap_or_default();
        let victims: Vec<usize> = (first..first + nodes).map(|node| node % 3).collect();
        let names: Vec<_> = victims.iter().map(|node| &self.cluster.nodes[*node].name).collect();
        println!("{:.1} {kind:?} on {names:?}, for at least {lasts:?}", jiff::Timestamp::now());
        let handlers = [0, 1, 2].map(|node| self.handler(node));
        for &node in &victims {
            self.inject(kind, node).await;
        }

        let (began, mut failed) = (Instant::now(), Vec::new());
        if fault.is_survivable() {
            let late = self.unanswered(1, ANSWER).await;
            failed.extend((!late.is_empty()).then(|| format!("chats {late:?} waited {ANSWER:?}")));
        }
        self.watch(lasts.saturating_sub(began.elapsed()), async || false).await;
        if kind == Kind::Freeze {
            let restarted =
                async || victims.iter().all(|&node| self.handler(node) != handlers[node]);
            assert!(self.watch(RECOVERY, restarted).await, "a frozen handler was not restarted");
        }
        for &node in &victims {
            self.heal(kind, node).await;
        }

        self.recover().await;
        if kind == Kind::BlockBriefly && handlers != [0, 1, 2].map(|node| self.handler(node)) {
            failed.push("a handler was restarted".to_owned());
        }
        failed
    }

    async fn recover(&self) {
        let is_dead = async || self.dead_letters().await == Some(self.poisons);
        assert!(self.watch(RECOVERY, is_dead).await, "a poison message is not a dead letter");
        for node in 0..3 {
            let runs = async || self.handler(node).is_some() && self.cluster.is_ready(node).await;
            assert!(self.watch(RECOVERY, runs).await, "n{} did not recover", node + 1);
        }
        let lost = self.unanswered(0, 2 * ANSWER).await;
        assert!(lost.is_empty(), "chats {lost:?} have no answer after the fault has ended");
    }
}

#[tokio::test]
async fn g3_python_handlers_answer_once_and_in_order_under_faults() {
    let seed = option("TEST_SEED").unwrap_or(1);
    let length = option("TEST_SOAK_MINUTES").map(|n: f64| Duration::from_secs_f64(n * 60.0));
    let mut plan = Plan::new(seed, std::env::var("TEST_FAULTS").ok().as_deref());
    let Some(python) = crate::python::python() else {
        return assert!(length.is_none(), "a soak needs uvicorn: run tests/install");
    };
    let _arena = Arena::enter().await;
    println!("seed {seed}");
    let mut world = World::start(python).await;
    world.all_nodes_handle_turns().await;
    let stop = CancellationToken::new();
    let users = world.platforms.users(&world.webhook, seed, &stop);
    assert!(world.unanswered(1, ANSWER).await.is_empty(), "the bot fails without any fault");

    let (began, mut failures, mut struck, mut repeated) = (Instant::now(), vec![], vec![], 0);
    let rounds = if length.is_some() { usize::MAX } else { 1 };
    for mut fault in (0..rounds).flat_map(|_| plan.round()) {
        if length.is_some_and(|length| began.elapsed() >= length) {
            break;
        }
        fault.lasts = option("TEST_FAULT_SECONDS").map_or(fault.lasts, Duration::from_secs);
        if fault.needs_all_nodes {
            world.all_nodes_handle_turns().await;
        }
        for failure in world.strike(fault).await {
            println!("  FAILED: {failure}");
            failures.push(format!("{:?}:{}: {failure}", fault.kind, fault.nodes));
        }
        let (wait, repeats) = world.platforms.ledger.lock().end_fault();
        println!("  the longest wait was {wait:.1?}; {repeats} replies in doubt were repeated");
        struck.push(fault.kind);
        repeated += repeats;
    }

    stop.cancel();
    users.join_all().await;
    world.all_nodes_handle_turns().await;
    world.recover().await;
    let messages: usize =
        world.platforms.ledger.lock().chats.values().map(|chat| chat.answered).sum();
    println!(
        "seed {seed}: {} faults of {} kinds in {:.0?}; {messages} messages answered in order, \
         {repeated} replies in doubt repeated, {} poison messages and no others dead-lettered",
        struck.len(),
        BTreeSet::from_iter(&struck).len(),
        began.elapsed(),
        world.poisons
    );
    for node in &world.cluster.nodes {
        assert!(!node.printed().contains("panicked at"), "{} has panicked", node.name);
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
