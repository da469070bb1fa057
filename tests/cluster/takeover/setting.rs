//! Which values the `takeover` setting accepts, and which bots use takeovers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{Bot, Coordination, Durability};
use botmesh::config::{Layers, Settings};
use botmesh::coordinator::{CoordinatorOptions, Takeover};
use botmesh::group::Group;
use botmesh::machine::LEVEL;
use botmesh::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SentId, Webhook,
};
use botmesh::raft::{Node, NodeOptions, Secret, Start};
use botmesh::store::GroupStore;
use botmesh::testing::{MemoryHub, ScriptedProvider};
use support::cluster::{Arena, free_address};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::takeover::custom_store::Custom;
use crate::takeover::processes::{PATIENCE, until};

fn parse(text: &str) -> Result<Settings, String> {
    let mut layers = Layers::default();
    layers.text(Path::new("botmesh.toml"), text).map_err(|error| error.to_string())?;
    Settings::from_layers(&layers).map_err(|error| error.to_string())
}

#[test]
fn tw3_the_setting_accepts_common_spellings_and_explains_the_rest() {
    for value in ["'off'", "'OFF'", "false", "'no'", "'on'", "true", "'1s'", "'0.5s'", "' 250 ms '"]
    {
        parse(&format!("takeover = {value}")).unwrap();
    }
    for value in ["0", "400", "'0s'", "'50ms'", "'-1s'", "'soon'", "''", "'2h'"] {
        let error = parse(&format!("takeover = {value}")).unwrap_err();
        assert!(error.contains("takeover") && error.contains("\"off\""), "{value}: {error}");
    }
    let error = parse("takeover = '30s'").unwrap_err();
    assert!(error.contains("the lease of 15s would expire first"), "{error}");
    parse("takeover = '30s'\nlease = '1m'").unwrap();
}

/// A provider whose reconnect is costly.
struct Costly;

#[async_trait]
impl Provider for Costly {
    fn id(&self) -> &str {
        "costly"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: true, listed: 0, sends: false }
    }

    fn takeover_wait(&self) -> Duration {
        Duration::from_secs(14)
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.connected(self.id(), true);
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, _: &Delivery) -> Result<SentId, SendError> {
        Ok(SentId::default())
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

async fn start_bot(
    store: &GroupStore,
    provider: impl Provider,
    configure: impl FnOnce(Coordination) -> Coordination,
) -> Bot {
    let coordination =
        configure(Coordination::new(store.coordinator(CoordinatorOptions::default())));
    let bot = Bot::builder().provider(provider).store(store.clone()).coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

fn opted_in(options: Coordination) -> Coordination {
    options.takeover(Takeover::DEFAULT_WAIT)
}

fn wait(bot: &Bot) -> Option<Duration> {
    bot.takeover_stats().unwrap().wait
}

#[tokio::test]
async fn tw3_an_embedded_bot_needs_to_opt_in_and_needs_durability_and_a_built_in_store() {
    let store = GroupStore::new(MemoryHub::new().as_group(), MemoryHub::default_prefix());
    let people = || ScriptedProvider::new("x");
    let default = start_bot(&store, people(), |options| options).await;
    let off = start_bot(&store, people(), |options| opted_in(options).takeover(None)).await;
    let volatile =
        start_bot(&store, people(), |options| opted_in(options).durability(Durability::Off)).await;
    let options = opted_in(Coordination::new(store.coordinator(CoordinatorOptions::default())));
    let custom = Bot::builder().provider(people()).store(Custom(store.clone()));
    let custom = custom.coordination(options.durability(Durability::On)).build().await.unwrap();
    custom.start().await.unwrap();
    let on = start_bot(&store, people(), opted_in).await;
    until("the last bot to opt in", async || wait(&on) >= Some(Takeover::DEFAULT_WAIT)).await;
    assert_eq!([&default, &off, &volatile, &custom].map(wait), [None; 4]);
}

#[tokio::test]
async fn tw4_only_the_replica_that_holds_a_costly_connection_gets_its_longer_wait() {
    let store = GroupStore::new(MemoryHub::new().as_group(), MemoryHub::default_prefix());
    let holder = start_bot(&store, Arc::new(Costly), opted_in).await;
    holder.ready().await;
    let standby = start_bot(&store, Costly, opted_in).await;
    let long = Some(Costly.takeover_wait());
    until("both to opt in", async || wait(&holder).is_some() && wait(&standby).is_some()).await;
    assert!(wait(&holder) == long && wait(&standby) < long);
    holder.stop().await.unwrap();
    standby.ready().await;
    assert!(
        wait(&standby).is_none_or(|wait| Some(wait) == long),
        "the wait precedes the connection"
    );
}

async fn start_node(
    root: &Path,
    name: &str,
    start: Start,
    level: u32,
) -> (Node, String, JoinHandle<()>) {
    let listener = TcpListener::bind(free_address()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let secret = Secret::new("the-secret-of-this-test").unwrap();
    let options = NodeOptions::new(name, root.join(name), &address, secret);
    let node = Node::open(NodeOptions { start, command_level: level, ..options }).await.unwrap();
    let router = node.router::<()>();
    (node, address, tokio::spawn(async move { axum::serve(listener, router).await.unwrap() }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tw3_takeover_starts_when_the_last_node_is_upgraded() {
    let (_arena, root) = (Arena::enter().await, tempfile::tempdir().unwrap());
    let stop = async |(node, _, server): (Node, String, JoinHandle<()>)| {
        node.shutdown().await;
        server.abort();
    };
    let n1 = start_node(root.path(), "n1", Start::Bootstrap, 10).await;
    let n2 = start_node(root.path(), "n2", Start::Join(vec![n1.1.clone()]), 10).await;
    n2.0.joined(PATIENCE).await.unwrap();
    until("protocol version 10", async || n2.0.command_level() == 10).await;
    stop(n1).await;

    let n1 = start_node(root.path(), "n1", Start::Member, LEVEL).await;
    let store = GroupStore::new(n1.0.as_group(), MemoryHub::default_prefix());
    let people = ScriptedProvider::new("x");
    let first = start_bot(&store, people.replica(), opted_in).await;
    let second = start_bot(&store, people.replica(), opted_in).await;
    // Long enough for several permit requests.
    tokio::time::sleep(Takeover::DEFAULT_WAIT).await;
    assert_eq!([&first, &second].map(wait), [None; 2]);

    // Both nodes restart on new ports, so the learner must store the leader's new address first.
    let has_moved = async || n2.0.status().nodes.iter().any(|node| node.address == n1.1);
    until("the leader's new address", has_moved).await;
    n2.0.barrier(n2.0.clock().now() + PATIENCE).await.unwrap();
    stop(n2).await;
    let n2 = start_node(root.path(), "n2", Start::Member, LEVEL).await;
    until("both bots to opt in", async || wait(&first).is_some() && wait(&second).is_some()).await;
    stop(n2).await;
    stop(n1).await;
}

#[test]
fn tw3_a_node_warns_if_its_lease_expires_before_the_default_wait() {
    let dir = tempfile::tempdir().unwrap();
    // The invalid origin ends the node after it has read both settings.
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_botmesh"))
        .args(["run", "--bootstrap", "--heartbeat-interval=2s", "--webchat-embed=*", "--dir"])
        .arg(dir.path())
        .args(["--public", &free_address().to_string(), "--cluster", &free_address().to_string()])
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(log.contains("the lease of 15s expires before the wait of 16s"), "{log}");
    assert!(log.contains("without a path, \"any\" or \"off\""), "{log}");
}
