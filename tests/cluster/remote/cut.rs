//! Connections that end at the worst moment: a command is executed, and its answer is lost.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use botmesh::bot::{Bot, Coordination, OnUnknown, Route};
use botmesh::clock::{Clock, SystemClock};
use botmesh::coordinator::{Admission, Admit, Coordinator, CoordinatorOptions};
use botmesh::machine::{Command, LEVEL};
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{
    Authority, CommitError, Consistency, Expect, Op, Outgoing, RemoteStore, Store,
};
use botmesh::testing::ScriptedProvider;
use botmesh::types::{ChatKey, RowKey, Table};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::remote::{PATIENCE, fresh, put};
use support::cluster::{Cluster, Options};

/// What passes between a bot and a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    Open,
    /// What the bot says still passes, and no answer comes.
    NoAnswers,
    /// What the bot says does not pass either.
    Silent,
    /// Connections end, and none is accepted.
    Closed,
}

/// A proxy in front of a node, which ends with the runtime.
struct Proxy {
    address: SocketAddr,
    line: watch::Sender<Line>,
}

impl Proxy {
    async fn start(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let line = watch::Sender::new(Line::Open);
        let state = line.subscribe();
        tokio::spawn(async move {
            loop {
                let Ok((bot, _)) = listener.accept().await else { continue };
                if *state.borrow() != Line::Closed {
                    tokio::spawn(pass(bot, node, state.clone()));
                }
            }
        });
        Self { address, line }
    }

    fn set(&self, line: Line) {
        self.line.send_replace(line);
    }
}

async fn pass(bot: TcpStream, node: SocketAddr, mut line: watch::Receiver<Line>) {
    let Ok(node) = TcpStream::connect(node).await else { return };
    let (mut from_bot, mut to_bot) = bot.into_split();
    let (mut from_node, mut to_node) = node.into_split();
    let mut asks = line.clone();
    let questions = async {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(len @ 1..) = from_bot.read(&mut bytes).await {
            let passes = |line: &Line| matches!(line, Line::Open | Line::NoAnswers);
            if asks.wait_for(passes).await.is_err()
                || to_node.write_all(&bytes[..len]).await.is_err()
            {
                return;
            }
        }
    };
    let mut answers_pass = line.clone();
    let answers = async {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(len @ 1..) = from_node.read(&mut bytes).await {
            if answers_pass.wait_for(|line| *line == Line::Open).await.is_err()
                || to_bot.write_all(&bytes[..len]).await.is_err()
            {
                return;
            }
        }
    };
    tokio::select! {
        () = questions => {}
        () = answers => {}
        _ = line.wait_for(|line| *line == Line::Closed) => {}
    }
}

/// A group, a bot's connection to it through proxies, and one that nothing happens to.
struct Scene {
    cluster: Cluster,
    proxies: Vec<Proxy>,
    group: RemoteGroup,
    witness: RemoteGroup,
}

impl Scene {
    async fn start() -> Self {
        let cluster = Cluster::start(Options::nodes(3)).await;
        let secret = Secret::new(&cluster.secret).unwrap();
        let mut proxies = Vec::new();
        for node in &cluster.nodes {
            proxies.push(Proxy::start(node.cluster).await);
        }
        let through = proxies.iter().map(|proxy| proxy.address.to_string());
        let group = RemoteGroup::connect(through, secret.clone()).await.unwrap();
        let straight = cluster.nodes.iter().map(|node| node.cluster.to_string());
        let witness = RemoteGroup::connect(straight, secret).await.unwrap();
        Self { cluster, proxies, group, witness }
    }

    /// The proxy that the bot's connection goes through.
    fn proxy(&self) -> &Proxy {
        let address = self.group.connected_to().unwrap();
        self.proxies.iter().find(|proxy| proxy.address.to_string() == address).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_a_commit_whose_answer_is_lost_is_called_unknown_and_is_not_repeated() {
    let scene = Scene::start().await;
    let prefix = fresh("cut");
    let store = RemoteStore::new(scene.group.as_group(), prefix.clone());
    let witness = RemoteStore::new(scene.witness.as_group(), prefix);
    let row = RowKey::new(Table::Kv, "count");

    // Phase 1: the node executes it, and the connection ends before the answer.
    let proxy = scene.proxy();
    proxy.set(Line::NoAnswers);
    let commit = store.commit(Authority::Nobody, put(&row, Expect::Absent));
    let cut = async {
        let is_written =
            async || witness.read(&row, Consistency::Linearizable).await.unwrap().is_some();
        until("the node has the commit", is_written).await;
        proxy.set(Line::Closed);
    };
    let (committed, ()) = tokio::join!(commit, cut);
    assert!(matches!(committed, Err(CommitError::OutcomeUnknown { .. })), "{committed:?}");

    // Phase 2: through the next node the bot sees what became of it.
    let found = store.read(&row, Consistency::Linearizable).await.unwrap().unwrap();
    assert_eq!(found.value, b"7");
    let again = store.commit(Authority::Nobody, put(&row, Expect::Absent)).await;
    assert!(matches!(again, Err(CommitError::Superseded { .. })), "{again:?}");
    proxy.set(Line::Open);

    // Phase 3: a command that never reached a node has an unknown outcome too, and was not done.
    let proxy = scene.proxy();
    proxy.set(Line::Silent);
    let other = RowKey::new(Table::Kv, "other");
    let commit = store.commit(Authority::Nobody, put(&other, Expect::Any));
    let cut = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        proxy.set(Line::Closed);
    };
    let (committed, ()) = tokio::join!(commit, cut);
    assert!(matches!(committed, Err(CommitError::OutcomeUnknown { .. })), "{committed:?}");
    assert_eq!(store.read(&other, Consistency::Linearizable).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_an_admission_whose_answer_is_lost_is_repeated_and_handled_once() {
    let scene = Scene::start().await;
    let prefix = fresh("admit");
    let store = RemoteStore::new(scene.group.as_group(), prefix);
    let replica = store.coordinator(CoordinatorOptions::default());
    replica.open().await.unwrap();
    let session = replica.incarnation();
    let chat = ChatKey::new("web", "ann");
    let message = |id: &str| Admit {
        id: id.to_owned(),
        channel: "web".to_owned(),
        chat: chat.to_string(),
        body: b"{}".to_vec(),
    };

    // The answer is lost, and so are the grants that come with it.
    let proxy = scene.proxy();
    proxy.set(Line::NoAnswers);
    let admitted = replica.admit(vec![message("1"), message("2")]);
    let cut = async {
        let witness = scene.witness.as_group();
        // Two messages: one turn is held, one waits.
        until("the node has the messages", async || is_held(&*witness, &store, &chat).await).await;
        proxy.set(Line::Closed);
    };
    let (admitted, ()) = tokio::join!(admitted, cut);
    assert_eq!(admitted.unwrap(), vec![Admission::Duplicate { same_body: true }; 2]);

    // Both come once and in order, under the session that the bot had.
    for id in ["1", "2"] {
        let next = tokio::time::timeout(PATIENCE, replica.next_journaled()).await.unwrap().unwrap();
        assert_eq!((next.record.id.as_str(), next.record.attempts), (id, 0));
        let ticket = next.turn.ticket();
        let done = vec![Op::Acknowledge(ticket), Op::Release(ticket)];
        store.commit(Authority::Turn(&next.turn), done).await.unwrap();
    }
    assert_eq!(replica.incarnation(), session);
    let mut after = replica.take_ticket(&chat).await.unwrap();
    let until = SystemClock.now() + PATIENCE;
    replica.wait_turn(&mut after, until).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_a_reply_that_is_inherited_without_a_connection_follows_on_unknown() {
    let scene = Scene::start().await;
    let prefix = fresh("heir");
    let witness = RemoteStore::new(scene.witness.as_group(), prefix.clone());
    let is_agreed = async || scene.group.as_group().command_level() == LEVEL;
    until("the group has its level", is_agreed).await;
    let dying = witness.coordinator(CoordinatorOptions::default());
    dying.open().await.unwrap();
    let reply = |text: &str| {
        let (id, body) = (text.to_owned(), format!(r#"{{"text":"{text}"}}"#).into_bytes());
        let send =
            Outgoing { id, in_reply_to: String::new(), body, turn_seq: 1, deliver: true, keep: 0 };
        Op::Send { chat: "x:ann".to_owned(), send }
    };
    witness.commit(Authority::Nobody, vec![reply("under way"), reply("untried")]).await.unwrap();

    let (store, provider) =
        (RemoteStore::new(scene.group.as_group(), prefix), ScriptedProvider::new("x"));
    let lease = Duration::from_secs(60);
    let heir = store.coordinator(CoordinatorOptions { lease, ..CoordinatorOptions::default() });
    let bot =
        Bot::builder().provider(provider.clone()).store(store).on_unknown_delivery(OnUnknown::Drop);
    let bot = bot.on(Route::Any, async |_| Ok(())).coordination(Coordination::new(heir.clone()));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();

    scene.proxies.iter().for_each(|proxy| proxy.set(Line::Closed));
    until("the bot is cut off", async || scene.group.connected_to().is_none()).await;
    let session = dying.incarnation().unwrap();
    dying.crash();
    let give_up = Command::GiveUpSession { session };
    scene.witness.as_group().execute(give_up, SystemClock.now() + PATIENCE).await.unwrap();
    assert_eq!(witness.outbox_owner("x:ann").await.unwrap(), heir.incarnation());
    // Whichever node the bot finds has applied that, and so sends no update of it.
    for node in crate::remote::each_node(&scene.cluster).await {
        node.as_group().barrier(SystemClock.now() + PATIENCE).await.unwrap();
    }
    scene.proxies.iter().for_each(|proxy| proxy.set(Line::Open));

    let ann = provider.user("ann");
    until("the bot goes on", async || ann.heard_texts().contains(&"untried".to_owned())).await;
    assert_eq!(ann.heard_texts(), ["untried"]);
    bot.stop().await.unwrap();
}

async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !is_so().await {
        assert!(Instant::now() < until, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether somebody holds the chat's turn, as another connection sees it.
async fn is_held(witness: &dyn botmesh::group::Group, store: &RemoteStore, chat: &ChatKey) -> bool {
    use botmesh::group::{Query, QueryResult};
    use botmesh::machine::{QueueKey, QueueKind};
    let queue =
        QueueKey { kind: QueueKind::Turn, prefix: store.prefix().clone(), name: chat.to_string() };
    let machine = witness.remote_machine().unwrap();
    let held = machine.query(Query::Holder(queue), SystemClock.now() + PATIENCE).await.unwrap();
    matches!(held, QueryResult::Holder(Some(_)))
}
