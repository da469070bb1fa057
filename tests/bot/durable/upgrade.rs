//! Durable steps are enabled only when every node and replica supports them.

use std::path::Path;
use std::time::Duration;

use botmesh::Bot;
use botmesh::bot::{Coordination, Route};
use botmesh::coordinator::{Coordinator, CoordinatorOptions, GroupCoordinator};
use botmesh::group::{ExecuteError, Group, Unavailable};
use botmesh::machine::{Command, LEVEL, Program, Reply, SessionKind};
use botmesh::raft::{Node, NodeOptions, Role, Secret, Start};
use botmesh::remote::RemoteGroup;
use botmesh::store::{Feature, GroupStore, Store};
use botmesh::testing::{ManualClock, MemoryHub, MemoryStore, ScriptedProvider};
use botmesh::types::Prefix;
use support::cluster::{Arena, Cluster, Options, free_address};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

async fn until(what: &str, condition: impl Fn() -> bool) {
    let waited = tokio::time::timeout(PATIENCE, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting for {what}");
}

/// Opens the coordinator as a bot does.
pub(crate) async fn open_bot(store: &GroupStore) -> GroupCoordinator {
    let coordinator = store.coordinator(CoordinatorOptions::default());
    coordinator.declare_bot();
    coordinator.open().await.unwrap();
    coordinator
}

pub(crate) async fn connect(cluster: &Cluster, prefix: &str) -> GroupStore {
    let nodes = cluster.nodes.iter().map(|node| node.cluster.to_string());
    let group = RemoteGroup::connect(nodes, Secret::new(&cluster.secret).unwrap()).await.unwrap();
    GroupStore::new(group.as_group(), Prefix::new(prefix).unwrap())
}

/// Opens a session with the command that released versions send.
async fn open_undeclared(store: &GroupStore, kind: SessionKind) -> Result<Reply, ExecuteError> {
    let (prefix, replica) = (store.prefix().clone(), String::new());
    let open = Command::OpenSession { prefix, kind, replica, node: 0, lease_ms: 600_000 };
    store.group().execute(open, store.group().clock().now() + PATIENCE).await
}

/// A node in this process.
struct Embedded {
    node: Node,
    address: String,
    server: JoinHandle<()>,
}

impl Embedded {
    async fn start(root: &Path, name: &str, start: Start, command_level: u32) -> Self {
        let listener = TcpListener::bind(free_address()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let secret = Secret::new("the-secret-of-this-test").unwrap();
        let options = NodeOptions::new(name, root.join(name), &address, secret);
        let node = Node::open(NodeOptions { start, command_level, ..options }).await.unwrap();
        let router = node.router::<()>();
        let server = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { node, address, server }
    }

    fn store(&self) -> GroupStore {
        GroupStore::new(self.node.as_group(), MemoryHub::default_prefix())
    }

    async fn stop(self) {
        self.node.shutdown().await;
        self.server.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn du1_a_new_cluster_supports_durable_steps_for_its_first_message() {
    let (_arena, root) = (Arena::enter().await, tempfile::tempdir().unwrap());
    let n1 = Embedded::start(root.path(), "n1", Start::Bootstrap, LEVEL).await;
    let (store, people) = (n1.store(), ScriptedProvider::new("x"));
    let bot = Bot::builder()
        .provider(people.clone())
        .coordination(Coordination::new(store.coordinator(CoordinatorOptions::default())))
        .store(store.clone())
        .on(Route::Any, async |ctx| Ok(ctx.reply("Hello.").await?));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    assert!(store.supports(Feature::DurableSteps) && store.supports(Feature::Version11));
    people.user("ann").says("hi").await.hears("Hello.").await;
    n1.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn du1_an_old_learner_delays_durable_steps_and_a_running_bot_needs_no_restart() {
    let (_arena, root) = (Arena::enter().await, tempfile::tempdir().unwrap());
    let n1 = Embedded::start(root.path(), "n1", Start::Bootstrap, 9).await;
    let n2 = Embedded::start(root.path(), "n2", Start::Join(vec![n1.address.clone()]), 9).await;
    n2.node.joined(PATIENCE).await.unwrap();
    until("protocol version 9", || n2.node.command_level() == 9).await;
    assert_eq!(n2.node.status().role, Role::Learner);
    n1.stop().await;

    let n1 = Embedded::start(root.path(), "n1", Start::Member, LEVEL).await;
    let store = n1.store();
    let bot = open_bot(&store).await;
    let session = bot.incarnation().unwrap();
    match n1.node.execute(Command::FireDeadlines, n1.node.clock().now() + PATIENCE).await {
        Err(ExecuteError::NotExecuted(Unavailable::TooNew { node, .. })) => {
            assert_eq!(node, n2.node.node_id());
        }
        other => panic!("{other:?}"),
    }
    assert!(!store.supports(Feature::DurableSteps));

    // Both nodes restart on new ports, so the learner must store the leader's new address first.
    let has_moved = || n2.node.status().nodes.iter().any(|node| node.address == n1.address);
    until("the leader's new address", has_moved).await;
    n2.node.barrier(n2.node.clock().now() + PATIENCE).await.unwrap();
    n2.stop().await;
    let n2 = Embedded::start(root.path(), "n2", Start::Member, LEVEL).await;
    until("the newest protocol version", || n1.node.command_level() == LEVEL).await;
    until("durable steps", || store.supports(Feature::DurableSteps)).await;
    assert_eq!(bot.incarnation(), Some(session));
    n2.stop().await;
    n1.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn du1_du2_an_old_remote_bot_delays_durable_steps_and_is_rejected_afterwards() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let store = connect(&cluster, "shop").await;
    let Ok(Reply::Session { session, .. }) = open_undeclared(&store, SessionKind::Replica).await
    else {
        panic!("the old bot has no session");
    };
    open_undeclared(&store, SessionKind::Remote).await.unwrap();
    let plain = store.coordinator(CoordinatorOptions::default());
    plain.open().await.unwrap();
    let _bot = open_bot(&store).await;
    assert!(!store.supports(Feature::DurableSteps));

    let deadline = store.group().clock().now() + PATIENCE;
    store.group().execute(Command::CloseSession { session }, deadline).await.unwrap();
    assert!(store.supports(Feature::DurableSteps), "the update precedes the response");
    let rejected = open_undeclared(&store, SessionKind::Replica).await.unwrap_err();
    let ExecuteError::NotExecuted(Unavailable::NotServing { why }) = rejected else {
        panic!("{rejected:?}");
    };
    let needs = format!("protocol version {LEVEL}");
    assert!(why.contains(&needs) && why.contains("rebuild the bot"), "{why}");
    let http = open_undeclared(&store, SessionKind::Remote).await;
    assert!(matches!(http, Ok(Reply::Session { .. })), "{http:?}");

    let later = connect(&cluster, "shop").await;
    let _second = open_bot(&later).await;
    assert!(later.supports(Feature::DurableSteps));

    // A namespace without a bot keeps accepting old programs.
    let locks = connect(&cluster, "locks").await;
    let plain = locks.coordinator(CoordinatorOptions::default());
    plain.open().await.unwrap();
    let old = open_undeclared(&locks, SessionKind::Replica).await;
    assert!(matches!(old, Ok(Reply::Session { .. })), "{old:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn du1_du2_a_bot_of_version_10_delays_version_11_and_is_rejected_afterwards() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let store = connect(&cluster, "shop").await;
    let _first = open_bot(&connect(&cluster, "other").await).await;
    let old = SessionKind::DeclaredReplica(Program { level: 10, is_bot: true });
    let Ok(Reply::Session { session, .. }) = open_undeclared(&store, old).await else {
        panic!("the old bot has no session");
    };
    let _bot = open_bot(&store).await;
    until("durable steps", || store.supports(Feature::DurableSteps)).await;
    assert!(!store.supports(Feature::Version11));

    let deadline = store.group().clock().now() + PATIENCE;
    store.group().execute(Command::CloseSession { session }, deadline).await.unwrap();
    until("protocol version 11", || store.supports(Feature::Version11)).await;
    let rejected = open_undeclared(&store, old).await.unwrap_err().to_string();
    assert!(
        rejected.contains(&format!("protocol version {}", botmesh::machine::LEVEL)),
        "{rejected}"
    );
}

#[test]
fn a_hub_supports_durable_steps_unless_it_waits_for_an_upgrade() {
    assert!(MemoryStore::default().supports(Feature::DurableSteps));
    let hub = MemoryHub::before_upgrade(ManualClock::new());
    let store = hub.store(MemoryHub::default_prefix());
    assert!(store.supports(Feature::Version9) && !store.supports(Feature::DurableSteps));
    hub.upgrade();
    assert!(store.supports(Feature::DurableSteps));
}
