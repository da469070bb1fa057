//! A persistent step retains its answers, timers and signals, and a retry agrees with the replies already sent.

mod answers;
mod control_flow;
mod holds;
mod questions;
mod replies;
mod reports;
mod signals;
mod timers;

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Coordination, Event, Flow, FlowId, Handover, Route};
use botmesh::store::{Consistency, RowKey, Store, Table};
use botmesh::testing::{
    CoordinatorOptions, ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider, ScriptedUser,
};
use botmesh::types::ChatKey;
use parking_lot::Mutex;
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
const FLOW: FlowId<()> = FlowId::new("flow");
const HELD: &str = "This conversation is paused until we fix a problem. Send /cancel to end it.";

botmesh::steps! { enum At { First, Second } }

/// Returns a bot that starts `flow` on `start`, and has a catch-all route.
fn bot_with(flow: Flow<()>) -> BotBuilder {
    Bot::builder()
        .flow(flow.persistent().cancel_on("cancel", "Canceled."))
        .on("start", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
        .on(Route::command("help").anywhere(), async |ctx| Ok(ctx.reply("Help.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply("Routed.").await?))
}

fn ann() -> ChatKey {
    ChatKey::new("x", "ann")
}

/// Returns when no task can run, because tokio's clock is paused.
async fn idle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// One replica at a time on a hub, with one user. The bot's clock moves only when the test moves it.
struct Rig {
    clock: ManualClock,
    hub: MemoryHub,
    provider: ScriptedProvider,
    /// The options of the next replica.
    handover: Handover,
    running: Option<(Bot, MemoryCoordinator)>,
    events: Arc<Mutex<Vec<Event>>>,
    /// The number of replies that the test has checked.
    checked: usize,
}

impl Rig {
    async fn start(bot: BotBuilder) -> Self {
        Self::start_on(MemoryHub::with_clock, bot).await
    }

    async fn start_on(hub: fn(ManualClock) -> MemoryHub, bot: BotBuilder) -> Self {
        let (clock, provider) = (ManualClock::new(), ScriptedProvider::new("x"));
        let (hub, events) = (hub(clock.clone()), Arc::default());
        let handover = Handover::default();
        let mut rig = Self { clock, hub, provider, handover, running: None, events, checked: 0 };
        rig.deploy(bot).await;
        rig
    }

    /// Stops the running replica, if there is one, and starts another.
    async fn deploy(&mut self, bot: BotBuilder) {
        self.stop().await;
        let (prefix, options) = (MemoryHub::default_prefix(), CoordinatorOptions::default());
        let coordinator = MemoryCoordinator::with(&self.hub, prefix.clone(), options);
        self.provider = self.provider.replica();
        let bot = bot.provider(self.provider.clone()).store(self.hub.store(prefix));
        let coordination = Coordination::new(coordinator.clone()).handover(self.handover.clone());
        let bot = bot.coordination(coordination).build().await.unwrap();
        let (mut events, all) = (bot.events(), self.events.clone());
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                all.lock().push(event);
            }
        });
        bot.start().await.unwrap();
        self.running = Some((bot, coordinator));
        idle().await;
    }

    async fn stop(&mut self) {
        if let Some((bot, _)) = self.running.take() {
            bot.stop().await.unwrap();
        }
    }

    /// Crashes the replica, and lets its lease expire. This takes 17 s.
    async fn crash(&mut self) {
        self.running.take().unwrap().1.crash();
        self.pass(17).await;
    }

    fn bot(&self) -> &Bot {
        &self.running.as_ref().unwrap().0
    }

    fn user(&self) -> ScriptedUser {
        self.provider.user("ann")
    }

    async fn pass(&self, seconds: u32) {
        idle().await;
        for _ in 0..seconds * 4 {
            self.clock.advance(SECOND / 4);
            idle().await;
        }
    }

    /// Sends a message, and checks the replies since the last check.
    async fn say(&mut self, text: &str, replies: &[&str]) {
        self.user().says(text).await;
        idle().await;
        assert_eq!(self.new_replies(), replies, "after {text:?}: {:#?}", self.events.lock());
    }

    /// Lets time pass, and checks the replies since the last check.
    async fn after(&mut self, seconds: u32, replies: &[&str]) {
        self.pass(seconds).await;
        assert_eq!(self.new_replies(), replies, "after {seconds} s: {:#?}", self.events.lock());
    }

    fn new_replies(&mut self) -> Vec<String> {
        let new = self.user().heard_texts().split_off(self.checked);
        self.checked += new.len();
        new
    }

    fn count(&self, matches: impl Fn(&Event) -> bool) -> usize {
        self.events.lock().iter().filter(|event| matches(event)).count()
    }

    fn errors(&self) -> Vec<String> {
        let text = |event: &Event| match event {
            Event::Error { error, .. } => Some(error.to_string()),
            _ => None,
        };
        self.events.lock().iter().filter_map(text).collect()
    }

    async fn checkpoint(&self) -> Option<Value> {
        let row = RowKey::new(Table::Checkpoint, ann().to_string());
        let found = self.bot().store().read(&row, Consistency::Linearizable).await.unwrap();
        found.map(|row| serde_json::from_slice(&row.value).unwrap())
    }

    /// Returns the JSON of all leftovers.
    async fn leftovers(&self) -> String {
        let rows = self.bot().store().scan(Table::Kv, None, 1_000).await.unwrap();
        let rows = rows.into_iter().filter(|(row, _)| row.key.starts_with("botmesh.leftover/"));
        rows.map(|(_, row)| String::from_utf8(row.value).unwrap()).collect()
    }

    async fn retry_dead_letter(&self) {
        let store = self.bot().store();
        let [letter] = &store.dead_letters().await.unwrap()[..] else { panic!("not one letter") };
        assert!(store.settle_dead_letter(letter.ticket, true).await.unwrap());
    }

    async fn has_row(&self, prefix: &str) -> bool {
        let store = self.hub.store(MemoryHub::default_prefix());
        let rows = store.scan(Table::Kv, None, 1_000).await.unwrap();
        rows.iter().any(|(row, _)| row.key.starts_with(prefix))
    }
}
