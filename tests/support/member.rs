//! One process of several that tests kill: a node of the group with a bot on it. On stderr it says `complete`
//! once the group has three voters, `leads` when it is elected to connect, `stands by` when it is not, and
//! `in doubt` where a reply may have arrived and is sent again.

use std::path::PathBuf;
use std::time::Duration;

use botmesh::bot::{BotBuilder, Coordination, Event, Result};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::raft::{Node, NodeOptions, Role, Secret, Start};
use botmesh::store::GroupStore;
use botmesh::types::Prefix;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Which process it is.
#[derive(Deserialize, Serialize)]
pub struct Member {
    pub name: String,
    pub dir: PathBuf,
    pub address: String,
    /// The address of a member; nobody's, where it founds the group.
    pub join: Option<String>,
}

/// The group's secret.
const SECRET: &str = "a-secret-of-more-than-thirty-two-letters";

impl Member {
    /// Runs until it is told to end.
    pub async fn run(&self, bot: BotBuilder) -> Result {
        let start = match &self.join {
            None => Start::Bootstrap,
            Some(member) => Start::Join(vec![member.clone()]),
        };
        let listener = TcpListener::bind(&self.address).await?;
        let (address, secret) = (self.address.clone(), Secret::new(SECRET)?);
        let options = NodeOptions::new(&self.name, &self.dir, address, secret);
        let node = Node::open(NodeOptions { start, ..options }).await?;
        let peers = node.router();
        let peers = tokio::spawn(async move { axum::serve(listener, peers).await });
        node.joined(Duration::from_secs(30)).await?;
        let whole = node.clone();
        tokio::spawn(async move {
            // Three voters: any one of them may go.
            while whole.status().nodes.iter().filter(|n| n.role != Role::Learner).count() < 3 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            eprintln!("complete");
        });
        let store = GroupStore::new(node.as_group(), Prefix::new("bot")?);
        // A lease that tests need not wait for.
        let lease = CoordinatorOptions { lease: Duration::from_secs(1), ..Default::default() };
        let coordination = Coordination::new(store.coordinator(lease));
        let bot = bot.store(store).coordination(coordination).build().await?;
        let mut events = bot.events();
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                match event {
                    Event::Leader { .. } => eprintln!("leads"),
                    Event::Follower { .. } => eprintln!("stands by"),
                    Event::SendUnknown { .. } => eprintln!("in doubt"),
                    _ => {}
                }
            }
        });
        let mut end = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        let ended = async move {
            end.recv().await;
        };
        bot.run_until(ended).await?;
        node.shutdown().await;
        peers.abort();
        Ok(())
    }
}
