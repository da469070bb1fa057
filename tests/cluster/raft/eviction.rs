//! What replicas on three nodes keep in memory of conversations whose chats are silent.

use std::time::Duration;

use botmesh::bot::{Bot, Convo, Coordination, Flow, FlowId, Next, Result, Route};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::steps;
use botmesh::store::GroupStore;
use botmesh::testing::ScriptedProvider;

use super::cluster::*;

const CHATS: usize = 100;

steps! { enum At { Again } }

const COUNT: FlowId<u32> = FlowId::new("count");

async fn count(_at: At, c: &mut Convo<u32>) -> Result<Next<At>> {
    c.ask(c.state.to_string()).await?;
    c.state += 1;
    c.goto(At::Again)
}

async fn replica(on: &Running, provider: &ScriptedProvider) -> (Bot, ScriptedProvider) {
    let store = GroupStore::new(on.node.as_group(), prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let provider = provider.replica();
    let bot = Bot::builder()
        .flow(Flow::new(COUNT, count).persistent())
        .on(Route::Any, async |ctx| Ok(ctx.enter(COUNT, 0).await?))
        .unload_after(Duration::from_secs(1))
        .provider(provider.clone())
        .store(store)
        .coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    (bot, provider)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn r5_conversations_leave_the_memory_of_every_node_and_go_on_at_any() {
    let lab = Lab::new();
    let nodes = lab.three().await;
    let (people, mut replicas) = (ScriptedProvider::new("x"), Vec::new());
    for node in &nodes {
        replicas.push(replica(node, &people).await);
    }
    let mut said = 0;
    for _ in 0..2 {
        // Behind a load balancer: each replica is left with a copy, and two of those are outdated.
        for (_, provider) in &replicas {
            let chats = (0..CHATS).map(async |chat| {
                let user = provider.user(&chat.to_string());
                user.says("on").await.hears(&said.to_string()).await;
            });
            futures_util::future::join_all(chats).await;
            said += 1;
        }
        let is_empty = || replicas.iter().all(|(bot, _)| bot.chats_in_memory() == 0);
        until("no replica keeps a conversation", is_empty).await;
    }
    for chat in 0..CHATS {
        assert_eq!(people.user(&chat.to_string()).heard_texts(), ["0", "1", "2", "3", "4", "5"]);
    }
    for (bot, _) in replicas {
        bot.stop().await.unwrap();
    }
}
