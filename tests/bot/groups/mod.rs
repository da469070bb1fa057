//! Group chats, and the hook for outgoing messages.

mod addressing;
mod outgoing;
mod platforms;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Coordination};
use botmesh::provider::Provider;
use botmesh::testing::{
    CoordinatorOptions, ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider,
};
use parking_lot::Mutex;

type Log<T = String> = Arc<Mutex<Vec<T>>>;

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(120), async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting for this: {what}");
}

/// Starts a bot that runs as a single process.
async fn start(provider: impl Provider, builder: BotBuilder) -> Bot {
    let bot = builder.provider(provider).build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

/// Replicas on one hub, with a clock that only the test advances.
struct Cluster {
    clock: ManualClock,
    hub: MemoryHub,
    platform: ScriptedProvider,
}

struct Replica {
    bot: Bot,
    provider: ScriptedProvider,
    coordinator: MemoryCoordinator,
}

impl Cluster {
    fn new() -> Self {
        let clock = ManualClock::new();
        let hub = MemoryHub::with_clock(clock.clone());
        Self { clock, hub, platform: ScriptedProvider::new("x") }
    }

    async fn start(&self, builder: BotBuilder) -> Replica {
        let prefix = MemoryHub::default_prefix();
        let coordinator =
            MemoryCoordinator::with(&self.hub, prefix.clone(), CoordinatorOptions::default());
        let coordination = Coordination::new(coordinator.clone());
        let builder = builder.store(self.hub.store(prefix)).coordination(coordination);
        let provider = self.platform.replica();
        Replica { bot: start(provider.clone(), builder).await, provider, coordinator }
    }

    /// Advances the clock. The test's own time must be paused, so that each sleep lets the bots become idle.
    async fn pass(&self, seconds: u64) {
        for _ in 0..seconds * 10 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            self.clock.advance(Duration::from_millis(100));
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    async fn kill(&self, replica: Replica) {
        replica.coordinator.crash();
        self.pass(20).await;
    }
}
