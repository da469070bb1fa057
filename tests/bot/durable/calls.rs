//! Recorded calls, and state updates that take effect once.

mod handlers;
mod steps;
mod updates;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{
    Bot, BotBuilder, Call, Coordination, Durability, Event, Events, Handover, Result,
};
use botmesh::clock::{BootInstant, Clock, ManualClock};
use botmesh::group::{ExecuteError, Group, Unavailable, Wakeups};
use botmesh::machine::{Command, Machine, Op, Reply};
use botmesh::store::{GroupStore, Store, StoreExt, Table};
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider, ScriptedUser};
use botmesh::types::{NodeId, TicketId};
use parking_lot::Mutex;

/// An external service that logs the key of every request, and two switches for the code that calls it.
#[derive(Clone, Default)]
struct Bank {
    keys: Arc<Mutex<Vec<String>>>,
    is_broken: Arc<AtomicBool>,
    stalls: Arc<AtomicBool>,
}

impl Bank {
    /// Returns the number of the request.
    async fn charge(&self, key: &str) -> Result<usize> {
        let mut keys = self.keys.lock();
        keys.push(key.to_owned());
        Ok(keys.len())
    }

    /// Like `charge`, but the response is lost while the bank is broken.
    async fn charge_unreliably(&self, call: Call) -> Result<usize> {
        let number = self.charge(call.key()).await?;
        self.may_fail().await?;
        Ok(number)
    }

    /// Fails while the bank is broken, and never returns if a stall was requested.
    async fn may_fail(&self) -> Result {
        if self.stalls.swap(false, SeqCst) {
            std::future::pending::<()>().await;
        }
        if self.is_broken() { Err("out of order".into()) } else { Ok(()) }
    }

    fn is_broken(&self) -> bool {
        self.is_broken.load(SeqCst)
    }

    fn set_broken(&self, is_broken: bool) {
        self.is_broken.store(is_broken, SeqCst);
    }

    fn stall_once(&self) {
        self.stalls.store(true, SeqCst);
    }

    async fn stalled(&self) {
        until("the code stalls", async || !self.stalls.load(SeqCst)).await;
    }

    /// Returns the number of requests and of distinct keys.
    fn counts(&self) -> (usize, usize) {
        let keys = self.keys.lock();
        (keys.len(), keys.iter().collect::<BTreeSet<_>>().len())
    }
}

/// A cluster that can lose the response to a write of records.
struct Lossy {
    hub: Arc<dyn Group>,
    /// For each coming loss, whether the write is applied.
    losses: Mutex<Vec<bool>>,
}

#[async_trait]
impl Group for Lossy {
    fn node_id(&self) -> NodeId {
        self.hub.node_id()
    }

    fn clock(&self) -> &dyn Clock {
        self.hub.clock()
    }

    async fn execute(&self, command: Command, until: BootInstant) -> Result<Reply, ExecuteError> {
        let is_record = |op: &Op| matches!(op, Op::Put { row, .. } if row.key.ends_with("calls"));
        let records = matches!(&command, Command::Commit { ops, .. } if ops.iter().any(is_record));
        let loss = records.then(|| self.losses.lock().pop()).flatten();
        let Some(is_applied) = loss else { return self.hub.execute(command, until).await };
        if is_applied {
            self.hub.execute(command, until).await?;
        }
        Err(ExecuteError::OutcomeUnknown(Unavailable::NotServing { why: "lost".to_owned() }))
    }

    async fn barrier(&self, deadline: BootInstant) -> Result<(), Unavailable> {
        self.hub.barrier(deadline).await
    }

    fn read(&self, look: &mut dyn FnMut(&Machine)) {
        self.hub.read(look);
    }

    fn wakeups(&self) -> &Wakeups {
        self.hub.wakeups()
    }

    fn is_durable(&self) -> bool {
        self.hub.is_durable()
    }

    fn command_level(&self) -> u32 {
        self.hub.command_level()
    }

    fn namespace_level(&self, prefix: &botmesh::types::Prefix) -> u32 {
        self.hub.namespace_level(prefix)
    }
}

/// Replicas on one hub, whose clock runs 50 times as fast as tokio's paused clock.
struct World {
    hub: MemoryHub,
    lossy: Arc<Lossy>,
    store: GroupStore,
    people: ScriptedProvider,
    bank: Bank,
    durability: Durability,
    handover: Handover,
}

struct Replica {
    bot: Bot,
    coordinator: MemoryCoordinator,
    provider: ScriptedProvider,
    ann: ScriptedUser,
}

impl World {
    fn new() -> Self {
        Self::on(MemoryHub::with_clock)
    }

    fn on(hub: impl FnOnce(ManualClock) -> MemoryHub) -> Self {
        let clock = ManualClock::new();
        let hub = hub(clock.clone());
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(1)).await;
                clock.advance(Duration::from_millis(50));
            }
        });
        let lossy = Arc::new(Lossy { hub: hub.as_group(), losses: Mutex::default() });
        let store = GroupStore::new(lossy.clone(), MemoryHub::default_prefix());
        let (people, bank) = (ScriptedProvider::new("x"), Bank::default());
        Self {
            hub,
            lossy,
            store,
            people,
            bank,
            durability: Durability::On,
            handover: Handover::default(),
        }
    }

    async fn start(&self, make: impl FnOnce(BotBuilder, Bank) -> BotBuilder) -> Replica {
        let coordinator = MemoryCoordinator::new(&self.hub, format!("r{}", self.hub.applied()));
        let provider = self.people.replica();
        let coordination = Coordination::new(coordinator.clone()).handover(self.handover.clone());
        let bot = make(Bot::builder(), self.bank.clone())
            .provider(provider.clone())
            .store(self.store.clone())
            .coordination(coordination.durability(self.durability));
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        Replica { bot, coordinator, ann: provider.user("ann"), provider }
    }

    async fn dead_letter(&self) -> TicketId {
        let first = async || self.store.dead_letters().await.unwrap().first().map(|it| it.ticket);
        until("a dead letter", async || first().await.is_some()).await;
        first().await.unwrap()
    }

    async fn retry_dead_letter(&self) {
        assert!(self.store.retry_dead_letter(self.dead_letter().await).await.unwrap());
    }

    async fn has_records(&self) -> bool {
        let chats = self.store.scan(Table::Chat, None, 10).await.unwrap();
        let others = self.store.scan(Table::Kv, None, 100).await.unwrap();
        chats.iter().chain(&others).any(|(row, _)| row.key.contains("calls"))
    }
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    for _ in 0..10_000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("timed out waiting for this: {what}");
}

/// Returns the names in the `CallUnused` events so far.
async fn unused_calls(events: &mut Events) -> Vec<String> {
    let mut names = Vec::new();
    while let Ok(Some(event)) = tokio::time::timeout(Duration::ZERO, events.next()).await {
        if let Event::CallUnused { name, .. } = event {
            names.push(name);
        }
    }
    names
}
