//! Gathered messages, stops and the history.

mod bursts;
mod history;
mod stops;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Coordination, Ctx, FlowId, Result};
use botmesh::clock::ManualClock;
use botmesh::store::{GroupStore, Store, StoreExt};
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider, ScriptedUser};
use parking_lot::Mutex;

const SECOND: Duration = Duration::from_secs(1);
const FLOW: FlowId<()> = FlowId::new("flow");

botmesh::steps! { enum At { First, Second } }

/// Lets a test observe, hold and break the bot's code.
#[derive(Clone, Default)]
struct Probe {
    seen: Arc<Mutex<Vec<String>>>,
    is_held: Arc<AtomicBool>,
    is_broken: Arc<AtomicBool>,
}

impl Probe {
    /// Logs `what`, waits while the probe is held, and fails while it is broken.
    async fn pass(&self, what: &str) -> Result {
        self.seen.lock().push(what.to_owned());
        while self.is_held.load(SeqCst) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if self.is_broken.load(SeqCst) { Err("out of order".into()) } else { Ok(()) }
    }

    fn hold(&self, is_held: bool) {
        self.is_held.store(is_held, SeqCst);
    }

    fn set_broken(&self, is_broken: bool) {
        self.is_broken.store(is_broken, SeqCst);
    }

    fn seen(&self) -> Vec<String> {
        self.seen.lock().clone()
    }

    async fn has_seen(&self, count: usize) {
        until("the bot's code runs", async || self.seen.lock().len() >= count).await;
    }
}

/// Returns the texts of a handler's messages, joined by `+`.
fn batch(ctx: &Ctx) -> String {
    ctx.messages().iter().map(|message| message.text.as_str()).collect::<Vec<_>>().join("+")
}

/// Replicas on one hub, whose clock runs 50 times as fast as tokio's paused clock.
struct World {
    hub: MemoryHub,
    store: GroupStore,
    people: ScriptedProvider,
    probe: Probe,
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
        let store = GroupStore::new(hub.as_group(), MemoryHub::default_prefix());
        Self { hub, store, people: ScriptedProvider::new("x"), probe: Probe::default() }
    }

    async fn start(&self, make: impl FnOnce(BotBuilder, Probe) -> BotBuilder) -> Replica {
        let coordinator = MemoryCoordinator::new(&self.hub, format!("r{}", self.hub.applied()));
        let provider = self.people.replica();
        let bot = make(Bot::builder(), self.probe.clone())
            .provider(provider.clone())
            .store(self.store.clone())
            .coordination(Coordination::new(coordinator.clone()));
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        Replica { bot, coordinator, ann: provider.user("ann"), provider }
    }

    async fn has_dead_letter(&self) {
        until("a dead letter", async || !self.store.dead_letters().await.unwrap().is_empty()).await;
    }

    async fn retry_dead_letter(&self) {
        let ticket = self.store.dead_letters().await.unwrap()[0].ticket;
        assert!(self.store.retry_dead_letter(ticket).await.unwrap());
    }
}

/// Lets `time` pass on the hub's clock.
async fn pass(time: Duration) {
    tokio::time::sleep(time / 50).await;
}

async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    for _ in 0..30_000 {
        if holds().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("timed out waiting for this: {what}");
}

async fn say_all(user: &ScriptedUser, texts: &[&str]) {
    for text in texts {
        user.says(text).await;
    }
}

async fn hear_all(user: &ScriptedUser, texts: &[&str]) {
    for text in texts {
        user.hears(text).await;
    }
}
