//! Streamed answers. This file has the model, the platform and the cluster that the tests control.

mod answers;
mod failures;
mod memory;
mod platforms;
mod previews;
mod reports;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use botmesh::Content;
use botmesh::bot::{Bot, BotBuilder, BoxError, Coordination, Durability, Result, Route};
use botmesh::clock::{BootInstant, Clock, ManualClock};
use botmesh::content::{Platform, Unit};
use botmesh::coordinator::{CoordinatorOptions, GroupCoordinator};
use botmesh::group::{ExecuteError, Group, Unavailable, Wakeups};
use botmesh::machine::{Command, Machine, Reply};
use botmesh::provider::{
    Capabilities, Closed, Delivery, Gesture, Link, Pace, Provider, ProviderError, SendError,
    SentId, Webhook,
};
use botmesh::store::{GroupStore, Store};
use botmesh::testing::{MemoryHub, ScriptedProvider, ScriptedUser};
use botmesh::types::{ChatKey, Message, NodeId, Prefix};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

const TICK: Duration = Duration::from_millis(10);

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waited = tokio::time::timeout(secs(120), async {
        while !holds() {
            pass(TICK).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting for this: {what}");
}

type Writer = mpsc::UnboundedSender<Result<String>>;

/// A model whose responses the test writes.
#[derive(Clone, Default)]
struct Model(Arc<Mutex<Vec<Option<Writer>>>>);

/// One response. Dropping it ends the stream.
struct Response(Writer);

impl Model {
    async fn open(&self) -> Result<UnboundedReceiverStream<Result<String>>> {
        let (writer, reader) = mpsc::unbounded_channel();
        self.0.lock().push(Some(writer));
        Ok(UnboundedReceiverStream::new(reader))
    }

    fn calls(&self) -> usize {
        self.0.lock().len()
    }

    /// Waits for the first call whose response the test has not taken.
    async fn called(&self) -> Response {
        until("the model is called", || self.0.lock().iter().any(Option::is_some)).await;
        Response(self.0.lock().iter_mut().find_map(Option::take).unwrap())
    }
}

impl Response {
    fn write(&self, text: &str) -> &Self {
        self.0.send(Ok(text.to_owned())).unwrap();
        self
    }

    fn fail(&self, error: impl Into<BoxError>) {
        self.0.send(Err(error.into())).unwrap();
    }
}

/// Streams the model's response to every message.
fn answering(bot: BotBuilder, model: Model) -> BotBuilder {
    bot.on(Route::Any, async move |ctx| {
        ctx.stream("answer", async |_| model.open().await).await?;
        Ok(())
    })
}

#[derive(Default)]
struct Screen {
    messages: BTreeMap<usize, String>,
    sent: usize,
    /// The time of each send, edit and deletion, including failed ones.
    calls: Vec<tokio::time::Instant>,
    typing: usize,
    faults: VecDeque<SendError>,
    /// The time that the next send or edit takes before it has any effect.
    delay: Duration,
}

/// A platform with editable messages of up to 20 characters.
#[derive(Clone)]
struct Board {
    users: ScriptedProvider,
    screen: Arc<Mutex<Screen>>,
    platform: Platform,
    pace: Pace,
}

impl Board {
    /// Applies `change` after the delay, even if the caller no longer waits.
    async fn call<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Screen) -> T + Send + 'static,
    ) -> Result<T, SendError> {
        let delay = {
            let mut screen = self.screen.lock();
            screen.calls.push(tokio::time::Instant::now());
            screen.faults.pop_front().map_or(Ok(()), Err)?;
            std::mem::take(&mut screen.delay)
        };
        let screen = self.screen.clone();
        let request = tokio::spawn(async move {
            pass(delay).await;
            change(&mut screen.lock())
        });
        Ok(request.await.unwrap())
    }
}

#[async_trait]
impl Provider for Board {
    fn id(&self) -> &str {
        self.users.id()
    }

    fn capabilities(&self) -> Capabilities {
        self.users.capabilities()
    }

    fn platform(&self) -> Platform {
        self.platform.clone()
    }

    fn pace(&self, _: &ChatKey) -> Pace {
        self.pace.clone()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.users.run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        let text = delivery.text.clone();
        let add = |screen: &mut Screen| {
            screen.sent += 1;
            screen.messages.insert(screen.sent, text);
            SentId(screen.sent.to_string())
        };
        self.call(add).await
    }

    async fn edit(
        &self,
        _: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let (id, text) = (sent.0.parse().unwrap(), content.map(|content| content.text.clone()));
        let change = move |screen: &mut Screen| {
            screen.messages.remove(&id)?;
            screen.messages.extend(text.map(|text| (id, text)));
            Some(SentId(id.to_string()))
        };
        self.call(change).await
    }

    async fn gesture(&self, _: &Message, _: &Gesture) -> Result<(), SendError> {
        self.screen.lock().typing += 1;
        Ok(())
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

/// A cluster that counts its log entries, except for lease renewals.
struct Counted {
    hub: Arc<dyn Group>,
    entries: AtomicUsize,
    /// The highest protocol version that it reports.
    level_max: u32,
}

#[async_trait]
impl Group for Counted {
    fn node_id(&self) -> NodeId {
        self.hub.node_id()
    }

    fn clock(&self) -> &dyn Clock {
        self.hub.clock()
    }

    async fn execute(&self, command: Command, until: BootInstant) -> Result<Reply, ExecuteError> {
        if !matches!(command, Command::RenewSession { .. }) {
            self.entries.fetch_add(1, SeqCst);
        }
        self.hub.execute(command, until).await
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
        self.level()
    }

    fn namespace_level(&self, prefix: &Prefix) -> u32 {
        self.hub.namespace_level(prefix).min(self.level())
    }
}

impl Counted {
    fn level(&self) -> u32 {
        self.hub.command_level().min(self.level_max)
    }
}

/// Replicas on one hub, whose clock follows tokio's paused clock.
struct World {
    cluster: Arc<Counted>,
    store: GroupStore,
    board: Board,
    model: Model,
    durability: Durability,
    /// Whether the replicas use the scripted provider itself, which has its own previews.
    is_scripted: bool,
}

struct Replica {
    bot: Bot,
    coordinator: GroupCoordinator,
    users: ScriptedProvider,
    ann: ScriptedUser,
}

impl World {
    fn new() -> Self {
        Self::at_version(u32::MAX)
    }

    fn scripted() -> Self {
        Self { is_scripted: true, ..Self::new() }
    }

    fn at_version(level_max: u32) -> Self {
        let clock = ManualClock::new();
        let hub = MemoryHub::with_clock(clock.clone()).as_group();
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(TICK);
            loop {
                ticks.tick().await;
                clock.advance(TICK);
            }
        });
        let cluster = Arc::new(Counted { hub, entries: AtomicUsize::new(0), level_max });
        let store = GroupStore::new(cluster.clone(), MemoryHub::default_prefix());
        let board = Board {
            users: ScriptedProvider::new("x"),
            screen: Arc::default(),
            platform: Platform::text_only("Board").text_max(20, Unit::Characters).edits(),
            pace: Pace::default(),
        };
        let (model, durability) = (Model::default(), Durability::On);
        Self { cluster, store, board, model, durability, is_scripted: false }
    }

    async fn start(&self, make: impl FnOnce(BotBuilder, Model) -> BotBuilder) -> Replica {
        let coordinator = self.store.coordinator(CoordinatorOptions::default());
        let users = self.board.users.replica();
        let bot = make(Bot::builder(), self.model.clone()).store(self.store.clone());
        let bot = match self.is_scripted {
            true => bot.provider(users.clone()),
            false => bot.provider(Board { users: users.clone(), ..self.board.clone() }),
        };
        let coordination = Coordination::new(coordinator.clone()).durability(self.durability);
        let bot = bot.coordination(coordination).build().await.unwrap();
        bot.start().await.unwrap();
        Replica { bot, coordinator, ann: users.user("ann"), users }
    }

    fn screen(&self) -> parking_lot::MutexGuard<'_, Screen> {
        self.board.screen.lock()
    }

    fn shown(&self) -> Vec<String> {
        self.screen().messages.values().cloned().collect()
    }

    /// Waits until the chat consists of these messages.
    async fn shows(&self, texts: &[&str]) {
        let deadline = tokio::time::Instant::now() + secs(120);
        while self.shown() != texts && tokio::time::Instant::now() < deadline {
            pass(TICK).await;
        }
        assert_eq!(self.shown(), texts);
    }

    /// Checks that the chat consists of these messages, and stays that way.
    async fn ends_with(&self, texts: &[&str]) {
        self.shows(texts).await;
        pass(secs(20)).await;
        assert_eq!(self.shown(), texts);
    }

    async fn dead_letters(&self) -> usize {
        self.store.dead_letters().await.unwrap().len()
    }
}
