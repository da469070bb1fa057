//! When a takeover does not happen, and how blocking code meets the permit. These tests use the in-memory hub.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{Bot, BotBuilder, Coordination, Route};
use botmesh::clock::{BootInstant, Clock, ManualClock};
use botmesh::coordinator::{Admit, Coordinator, GroupCoordinator, Takeover};
use botmesh::group::{ExecuteError, Group, PermitAnswer, Unavailable, Wakeups, look};
use botmesh::machine::{Command, Machine, Reply};
use botmesh::testing::{CoordinatorOptions, MemoryHub, ScriptedProvider};
use botmesh::types::{ChatKey, Incarnation, NodeId};
use tokio::sync::mpsc;

const SECOND: Duration = Duration::from_secs(1);

/// A connection to a hub that can lose permit requests or their responses.
struct Lossy {
    hub: MemoryHub,
    loses_requests: AtomicBool,
    loses_responses: AtomicBool,
}

#[async_trait]
impl Group for Lossy {
    fn node_id(&self) -> NodeId {
        self.hub.node_id()
    }

    fn clock(&self) -> &dyn Clock {
        self.hub.clock()
    }

    async fn execute(&self, command: Command, by: BootInstant) -> Result<Reply, ExecuteError> {
        self.hub.execute(command, by).await
    }

    async fn barrier(&self, by: BootInstant) -> Result<(), Unavailable> {
        self.hub.barrier(by).await
    }

    async fn permit(&self, of: Incarnation, by: BootInstant) -> Result<PermitAnswer, Unavailable> {
        let lost = Err(Unavailable::Timeout { waited: Duration::ZERO });
        if self.loses_requests.load(Ordering::SeqCst) {
            return lost;
        }
        let answer = self.hub.permit(of, by).await;
        if self.loses_responses.load(Ordering::SeqCst) { lost } else { answer }
    }

    fn read(&self, look: &mut dyn FnMut(&Machine)) {
        self.hub.read(look);
    }

    fn wakeups(&self) -> &Wakeups {
        self.hub.wakeups()
    }

    fn is_durable(&self) -> bool {
        false
    }

    fn command_level(&self) -> u32 {
        self.hub.command_level()
    }
}

fn connect(hub: &MemoryHub) -> (GroupCoordinator, Arc<Lossy>) {
    let (loses_requests, loses_responses) = (AtomicBool::new(false), AtomicBool::new(false));
    let link = Arc::new(Lossy { hub: hub.clone(), loses_requests, loses_responses });
    let (prefix, options) = (MemoryHub::default_prefix(), CoordinatorOptions::default());
    (GroupCoordinator::new(link.clone(), prefix, options), link)
}

async fn open(hub: &MemoryHub, wait: Duration) -> GroupCoordinator {
    let (coordinator, _) = connect(hub);
    coordinator.takeover().unwrap().enable(wait);
    coordinator.open().await.unwrap();
    coordinator
}

fn wait_of(coordinator: &GroupCoordinator) -> Option<Duration> {
    coordinator.takeover().unwrap().stats().wait
}

fn is_live(hub: &MemoryHub, session: Incarnation) -> bool {
    look(hub, |machine| machine.session(session).is_some())
}

/// Advances a manual clock in small steps. Tokio's clock must be paused.
async fn pass(clock: &ManualClock, time: Duration) {
    for _ in 0..time.as_millis() / 25 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        clock.advance(Duration::from_millis(25));
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
}

fn manual() -> (MemoryHub, ManualClock) {
    let clock = ManualClock::new();
    (MemoryHub::with_clock(clock.clone()), clock)
}

fn message(number: u32) -> Admit {
    let chat = ChatKey::new("x", format!("chat{number}")).to_string();
    Admit { id: format!("m{number}"), channel: "x".to_owned(), chat, body: Vec::new() }
}

#[tokio::test(start_paused = true)]
async fn tk5_a_lease_that_the_program_holds_lasts_until_the_session_expires() {
    let (hub, clock) = manual();
    let (a, b) = (open(&hub, Takeover::DEFAULT_WAIT).await, open(&hub, SECOND).await);
    pass(&clock, SECOND).await;
    let mut ticket = a.take_ticket(&ChatKey::new("x", "ann")).await.unwrap();
    let turn = a.wait_turn(&mut ticket, BootInstant::never()).await.unwrap();
    assert_eq!(wait_of(&a), None);
    drop((turn, ticket));
    pass(&clock, SECOND).await;
    assert_eq!(wait_of(&a), Some(Takeover::DEFAULT_WAIT));

    let lead = a.campaign("report").await.unwrap();
    let left = lead.valid_until() - clock.now();
    a.crash();
    pass(&clock, left).await;
    assert!(b.try_lead("report").await.unwrap().is_none());
    pass(&clock, 3 * SECOND).await;
    assert!(b.try_lead("report").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn tk5_takeovers_begin_when_the_cluster_is_upgraded_and_has_a_second_replica() {
    let clock = ManualClock::new();
    let hub = MemoryHub::before_upgrade(clock.clone());
    let (a, b) = (open(&hub, SECOND).await, open(&hub, SECOND).await);
    pass(&clock, SECOND).await;
    assert_eq!(wait_of(&a), None);
    b.close().await.unwrap();
    hub.upgrade();
    pass(&clock, SECOND).await;
    assert_eq!(wait_of(&a), None);
    b.open().await.unwrap();
    pass(&clock, SECOND).await;
    assert_eq!(wait_of(&a), Some(SECOND));
}

#[tokio::test(start_paused = true)]
async fn tk2_only_responsive_replicas_inherit_and_nothing_is_taken_over_without_one() {
    let (hub, clock) = manual();
    let lost = open(&hub, Takeover::DEFAULT_WAIT).await;
    let neighbor = open(&hub, 10 * SECOND).await;
    pass(&clock, SECOND).await;
    lost.admit((0..20).map(message).collect()).await.unwrap();
    let session = lost.incarnation().unwrap();
    lost.crash();
    neighbor.crash();
    pass(&clock, 2 * SECOND).await;
    assert!(is_live(&hub, session));

    let heir = open(&hub, Takeover::DEFAULT_WAIT).await;
    pass(&clock, SECOND / 4).await;
    assert!(!is_live(&hub, session));
    let heir = heir.incarnation().unwrap();
    assert_eq!(look(&hub, |machine| machine.tickets_of(heir).len()), 20);
}

#[tokio::test(start_paused = true)]
async fn tk7_a_message_that_was_interrupted_twice_is_not_taken_over_again() {
    let (hub, clock) = manual();
    let mut holder = open(&hub, Takeover::DEFAULT_WAIT).await;
    holder.admit(vec![message(0)]).await.unwrap();
    for attempts in 0..3 {
        let next = open(&hub, Takeover::DEFAULT_WAIT).await;
        pass(&clock, SECOND).await;
        let granted = holder.next_journaled().await.unwrap();
        assert_eq!(granted.record.attempts, attempts);
        if attempts > 0 {
            holder.begin(&granted.turn).await.unwrap();
        }
        let session = holder.incarnation().unwrap();
        holder.crash();
        pass(&clock, SECOND).await;
        assert_eq!(is_live(&hub, session), attempts == 2);
        holder = next;
    }
}

/// Starts a bot and an idle second replica, and waits until the bot has opted in.
async fn start(
    bot: impl FnOnce(Arc<Lossy>) -> BotBuilder,
) -> (Bot, ScriptedProvider, GroupCoordinator) {
    let (hub, provider) = (MemoryHub::new(), ScriptedProvider::new("x"));
    let peer = open(&hub, 10 * SECOND).await;
    let (coordinator, link) = connect(&hub);
    let bot = bot(link).provider(provider.clone()).store(hub.store(MemoryHub::default_prefix()));
    let bot = bot.coordination(Coordination::new(coordinator).takeover(SECOND));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    while bot.takeover_stats().unwrap().wait.is_none() {
        tokio::time::sleep(SECOND / 100).await;
    }
    (bot, provider, peer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tk1_check_blocks_during_a_pause_until_the_replica_knows_that_it_may_continue() {
    let (checked, mut results) = mpsc::unbounded_channel();
    let (bot, provider, _peer) = start(|link| {
        Bot::builder().on(Route::Any, async move |ctx| {
            link.loses_responses.store(true, Ordering::SeqCst);
            // The permit lapses within this poll.
            tokio::task::block_in_place(|| std::thread::sleep(SECOND * 11 / 10));
            checked.send(ctx.check().is_ok())?;
            Ok(())
        })
    })
    .await;
    provider.user("ann").says("hello").await;
    assert_eq!(results.recv().await, Some(true));
    // No permit arrived, so the replica could continue only after it had opted out.
    let stats = bot.takeover_stats().unwrap();
    assert_eq!((stats.wait, stats.taken_over), (None, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tk1_check_fails_after_a_takeover_within_one_poll() {
    let (checked, mut results) = mpsc::unbounded_channel();
    let (_bot, provider, _peer) = start(|link| {
        Bot::builder().on(Route::Any, async move |ctx| {
            let sessions = || look(&link.hub, |machine| machine.sessions());
            let own = sessions().iter().map(|view| view.session).max().unwrap();
            link.loses_requests.store(true, Ordering::SeqCst);
            tokio::task::block_in_place(|| {
                while is_live(&link.hub, own) {
                    std::thread::sleep(SECOND / 100);
                }
            });
            checked.send(ctx.check().is_ok())?;
            Ok(())
        })
    })
    .await;
    provider.user("ann").says("hello").await;
    assert_eq!(results.recv().await, Some(false));
}

#[tokio::test]
async fn tk4_a_handler_that_blocks_the_runtime_lengthens_the_wait() {
    let (bot, provider, _peer) = start(|_| {
        Bot::builder().on(Route::Any, async |ctx| {
            std::thread::sleep(2 * SECOND);
            Ok(ctx.reply("done").await?)
        })
    })
    .await;
    provider.user("ann").says("hello").await.hears("done").await;
    while bot.takeover_stats().unwrap().wait < Some(4 * SECOND) {
        tokio::time::sleep(SECOND / 100).await;
    }
    assert_eq!(bot.takeover_stats().unwrap().wrong_suspicions, 0);
}

#[tokio::test(start_paused = true)]
async fn a_paused_exclusive_provider_does_not_delay_the_shutdown() {
    let ((hub, clock), provider) = (manual(), ScriptedProvider::exclusive("x"));
    let _peer = open(&hub, SECOND).await;
    let (coordinator, link) = connect(&hub);
    let bot = Bot::builder().on(Route::Any, async |_| Ok(())).provider(provider.clone());
    let bot = bot.store(hub.store(MemoryHub::default_prefix()));
    let bot = bot.coordination(Coordination::new(coordinator).takeover(SECOND));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    pass(&clock, SECOND).await;
    assert!(provider.is_connected());
    link.loses_responses.store(true, Ordering::SeqCst);
    pass(&clock, 2 * SECOND).await;
    tokio::time::timeout(SECOND, bot.stop()).await.unwrap().unwrap();
}
