//! A Rust bot's work moves away from a replica that cannot do it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{BotBuilder, OnUnknown, Route, ServiceCrashed, ServiceDown};
use botmesh::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SentId,
};
use botmesh::types::{ChatKey, Message};
use parking_lot::Mutex;

use super::support::{Bots, Replica};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    Raises,
    Panics,
    Hangs,
    Crashes,
    LacksDatabase,
    Refused,
    /// The platform receives the reply, and then nothing reaches this replica.
    Unanswered,
}

#[derive(Default)]
struct Outside {
    faults: [Fault; 3],
    /// The replica of each run of the handler, and of each connection.
    runs: Vec<usize>,
    connections: Vec<usize>,
    /// The sender and text of each reply that arrived.
    replies: Vec<(usize, String)>,
}

struct Platform {
    outside: Arc<Mutex<Outside>>,
    replica: usize,
    options: Options,
}

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    is_exclusive: bool,
    lacks_probe: bool,
    drops_in_doubt: bool,
}

fn refused() -> SendError {
    SendError::Transport { why: "connection refused".to_owned() }
}

#[async_trait]
impl Provider for Platform {
    fn id(&self) -> &str {
        "p"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: self.options.is_exclusive, listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.outside.lock().connections.push(self.replica);
        link.connected("p", true);
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        let fault = self.outside.lock().faults[self.replica];
        if fault == Fault::Refused || delivery.text == "unsendable" {
            return Err(refused());
        }
        self.outside.lock().replies.push((self.replica, delivery.text.clone()));
        if fault == Fault::Unanswered {
            std::future::pending::<()>().await;
        }
        Ok(SentId::default())
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        match self.outside.lock().faults[self.replica] {
            _ if self.options.lacks_probe => None,
            Fault::Refused | Fault::Unanswered => Some(Err(refused())),
            _ => Some(Ok(())),
        }
    }
}

struct Trio {
    bots: Bots,
    replicas: Vec<Replica>,
    outside: Arc<Mutex<Outside>>,
}

fn echo(bot: BotBuilder, platform: Platform) -> BotBuilder {
    let (outside, replica) = (platform.outside.clone(), platform.replica);
    let policy = if platform.options.drops_in_doubt { OnUnknown::Drop } else { OnUnknown::Resend };
    bot.provider(platform).on_unknown_delivery(policy).on(Route::Any, async move |ctx| {
        outside.lock().runs.push(replica);
        let fault = outside.lock().faults[replica];
        match fault {
            Fault::Raises => Err("a local error".into()),
            Fault::Panics => panic!("a local defect"),
            Fault::Hangs => std::future::pending().await,
            Fault::Crashes => Err(ServiceCrashed::new("reset").into()),
            Fault::LacksDatabase => Err(ServiceDown::new("database", "refused").into()),
            _ => Ok(ctx.reply(ctx.text().to_owned()).await?),
        }
    })
}

impl Trio {
    async fn start(options: Options, faults: [Fault; 3]) -> Self {
        let outside = Arc::new(Mutex::new(Outside { faults, ..Outside::default() }));
        let mut trio = Self { bots: Bots::new(), replicas: Vec::new(), outside };
        for replica in 0..3 {
            let platform = Platform { outside: trio.outside.clone(), replica, options };
            trio.replicas.push(trio.bots.start(|bot| echo(bot, platform)).await);
            trio.within(1, |outside| !outside.connections.is_empty()).await;
        }
        trio
    }

    /// Delivers a message to the first replica.
    async fn say(&self, chat: &str, text: &str) {
        let message = Message::text(text, ChatKey::new("p", chat), text);
        self.replicas[0].bot.link().deliver(vec![message]).await.unwrap();
    }

    async fn tick(&self) {
        self.bots.clock.advance(Duration::from_millis(100));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    async fn pass(&self, seconds: u32) {
        for _ in 0..seconds * 10 {
            self.tick().await;
        }
    }

    async fn within(&self, seconds: u32, holds: impl Fn(&Outside) -> bool) {
        for _ in 0..seconds * 10 {
            self.tick().await;
            if holds(&self.outside.lock()) {
                return;
            }
        }
        let Outside { faults, runs, connections, replies } = &*self.outside.lock();
        panic!("{faults:?}: runs {runs:?}, connections {connections:?}, replies {replies:?}");
    }

    async fn hears(&self, seconds: u32, texts: &[&str]) {
        self.within(seconds, |outside| outside.replies.iter().map(|(_, text)| text).eq(texts))
            .await;
    }
}

const EXCLUSIVE: Options =
    Options { is_exclusive: true, lacks_probe: false, drops_in_doubt: false };

#[tokio::test(start_paused = true)]
async fn sn2_a_message_finds_the_only_replica_that_can_handle_it() {
    use Fault::{Crashes, Hangs, LacksDatabase, Panics, Raises};
    for options in [Options::default(), EXCLUSIVE] {
        for (fault, seconds) in
            [(Raises, 5), (Panics, 2), (Crashes, 6), (LacksDatabase, 1), (Hangs, 250)]
        {
            let trio = Trio::start(options, [fault, fault, Fault::None]).await;
            // The two chats prefer different peers.
            trio.say("a", "1").await;
            trio.hears(seconds, &["1"]).await;
            trio.say("b", "2").await;
            trio.hears(seconds, &["1", "2"]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sn1_a_replica_whose_failures_its_peers_handle_gives_up_its_connection() {
    let trio = Trio::start(EXCLUSIVE, [Fault::Raises, Fault::None, Fault::None]).await;
    for text in ["1", "2", "3"] {
        trio.say("ann", text).await;
    }
    trio.within(6, |outside| outside.connections == [0, 1]).await;
    trio.hears(1, &["1", "2", "3"]).await;
    assert!(trio.replicas[0].bot.health().handler.unwrap().contains("other nodes handle"));
    trio.pass(40).await;
    assert!(trio.replicas[0].bot.health().is_working(), "it gets another chance");
    assert_eq!(trio.outside.lock().connections, [0, 1], "the connection does not move back");
}

#[tokio::test(start_paused = true)]
async fn sn6_messages_that_fail_everywhere_are_not_blamed_on_a_replica() {
    let trio = Trio::start(EXCLUSIVE, [Fault::Panics; 3]).await;
    for chat in ["a", "b", "c", "d"] {
        trio.say(chat, "1").await;
    }
    trio.pass(10).await;
    assert_eq!(trio.outside.lock().runs.len(), 20, "moving adds no attempts");
    assert!(trio.replicas.iter().all(|replica| replica.bot.health().is_working()));
}

#[tokio::test(start_paused = true)]
async fn sn4_replies_that_were_certainly_not_sent_move_without_a_doubt() {
    for (is_exclusive, lacks_probe) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let options = Options { is_exclusive, lacks_probe, drops_in_doubt: true };
        let trio = Trio::start(options, [Fault::Refused, Fault::Refused, Fault::None]).await;
        trio.say("ann", "1").await;
        trio.say("ann", "2").await;
        trio.hears(10, &["1", "2"]).await;
        assert_eq!(trio.replicas[0].bot.health().providers["p"], "connection refused");
        trio.say("ann", "3").await;
        trio.hears(1, &["1", "2", "3"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sn4_a_reply_in_flight_moves_in_doubt() {
    for is_exclusive in [false, true] {
        for (drops_in_doubt, heard) in [(true, &["1", "2"][..]), (false, &["1", "1", "2"])] {
            let options = Options { is_exclusive, drops_in_doubt, lacks_probe: false };
            let trio = Trio::start(options, [Fault::Unanswered, Fault::None, Fault::None]).await;
            trio.say("ann", "1").await;
            trio.say("ann", "2").await;
            trio.hears(15, heard).await;
            assert_eq!(trio.outside.lock().replies.last().unwrap().0, 1, "{options:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sn6_an_outage_of_the_platform_moves_the_connection_once_to_each_replica() {
    let trio = Trio::start(EXCLUSIVE, [Fault::Refused; 3]).await;
    trio.say("ann", "1").await;
    trio.pass(180).await;
    assert_eq!(trio.outside.lock().connections, [0, 1, 2]);
    trio.outside.lock().faults[1] = Fault::None;
    trio.hears(8, &["1"]).await;
}

#[tokio::test(start_paused = true)]
async fn sn6_one_unsendable_reply_does_not_move_a_working_connection() {
    let trio = Trio::start(EXCLUSIVE, [Fault::None; 3]).await;
    trio.say("ann", "unsendable").await;
    trio.pass(5).await;
    trio.say("bob", "1").await;
    trio.pass(120).await;
    trio.hears(1, &["1"]).await;
    assert_eq!(trio.outside.lock().connections, [0]);
}

#[tokio::test(start_paused = true)]
async fn sn6_a_message_stays_while_no_replica_reaches_its_service() {
    let trio = Trio::start(Options::default(), [Fault::LacksDatabase; 3]).await;
    trio.say("ann", "1").await;
    trio.pass(25).await;
    let mut visited = trio.outside.lock().runs.clone();
    visited.dedup();
    assert_eq!(visited.len(), 3, "{visited:?}");
    trio.outside.lock().faults[0] = Fault::None;
    trio.hears(10, &["1"]).await;
}

#[tokio::test(start_paused = true)]
async fn sn8_a_drain_moves_waiting_messages_and_replies() {
    let trio = Trio::start(Options::default(), [Fault::Refused, Fault::None, Fault::None]).await;
    trio.say("ann", "1").await;
    trio.within(1, |outside| outside.runs == [0]).await;
    trio.replicas[0].bot.drain(Duration::from_secs(2));
    trio.hears(1, &["1"]).await;
    trio.say("ann", "2").await;
    trio.hears(1, &["1", "2"]).await;
    assert_ne!(trio.outside.lock().runs[1], 0);
    trio.pass(2).await;
    assert!(trio.replicas[0].bot.draining().unwrap().is_done());
}

#[tokio::test(start_paused = true)]
async fn sn3_messages_wait_while_all_replicas_crash_on_everything() {
    let trio = Trio::start(Options::default(), [Fault::Crashes; 3]).await;
    for chat in ["a", "b", "c"] {
        trio.say(chat, "1").await;
    }
    trio.pass(300).await;
    trio.outside.lock().faults = [Fault::None; 3];
    trio.hears(15, &["1"; 3]).await;
}
