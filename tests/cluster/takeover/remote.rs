//! Takeovers between bots that embed no node.

use std::time::Duration;

use botmesh::bot::{Bot, Coordination, Route};
use botmesh::coordinator::{Coordinator, CoordinatorOptions, GroupCoordinator};
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::GroupStore;
use botmesh::testing::ScriptedProvider;
use botmesh::types::Prefix;
use rustix::process::Signal;
use support::cluster::{Cluster, Options};

use crate::takeover::processes::until;

/// Long enough for a busy machine, and shorter than the 2 s after which an idle connection times out by itself.
const WAIT: Duration = Duration::from_millis(1_500);

struct Replica {
    group: RemoteGroup,
    coordinator: GroupCoordinator,
    bot: Bot,
    people: ScriptedProvider,
}

async fn start(cluster: &Cluster, people: &ScriptedProvider, name: &'static str) -> Replica {
    let nodes = cluster.nodes.iter().map(|node| node.cluster.to_string());
    let group = RemoteGroup::connect(nodes, Secret::new(&cluster.secret).unwrap()).await.unwrap();
    let store = GroupStore::new(group.as_group(), Prefix::new("shop").unwrap());
    let lease = Duration::from_secs(600);
    let coordinator = store.coordinator(CoordinatorOptions { lease, replica_id: None });
    let people = people.replica();
    let bot = Bot::builder()
        .provider(people.clone())
        .store(store)
        .coordination(Coordination::new(coordinator.clone()).takeover(WAIT))
        .on(Route::Any, async move |ctx| Ok(ctx.reply(name).await?));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    Replica { group, coordinator, bot, people }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tw5_a_remote_bot_outlives_its_frozen_node_and_is_taken_over_when_it_stops_responding() {
    let mut options = Options::nodes(3);
    options.args.push("--witness".to_owned());
    let cluster = Cluster::start(options).await;
    let people = ScriptedProvider::exclusive("x");
    let first = start(&cluster, &people, "first").await;
    first.bot.ready().await;
    let second = start(&cluster, &people, "second").await;
    let stats = |replica: &Replica| replica.bot.takeover_stats().unwrap();
    until("both bots to opt in", async || stats(&first).wait.and(stats(&second).wait).is_some())
        .await;

    let session = first.coordinator.incarnation();
    let address = first.group.connected_to().unwrap();
    let frozen = cluster.nodes.iter().find(|node| node.cluster.to_string() == address).unwrap();
    frozen.signal(Signal::STOP);
    // The node stays frozen for longer than the wait.
    tokio::time::sleep(WAIT * 2).await;
    until("a connection to another node", async || {
        first.group.connected_to().is_some_and(|now| now != address)
    })
    .await;
    first.people.user("ann").says("hello").await.hears("first").await;
    assert_eq!((first.coordinator.incarnation(), stats(&first).taken_over), (session, 0));

    until("takeover to be in effect", async || stats(&first).wait.is_some()).await;
    first.coordinator.crash();
    let taken_over =
        tokio::time::timeout(crate::takeover::processes::PATIENCE, second.bot.ready()).await;
    taken_over.expect("the second bot connects long before the lease expires");
    second.people.user("bob").says("hello").await.hears("second").await;
}
