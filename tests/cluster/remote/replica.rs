//! The process under test: a bot that embeds no node, and keeps a count in each chat.

use std::net::SocketAddr;

use axum::routing::get;
use botmesh::bot::{Bot, Convo, Coordination, Flow, FlowId, Next, Result, Route};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::steps;
use botmesh::store::RemoteStore;
use botmesh::types::Prefix;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Where the process finds its [`Role`].
pub(crate) const ROLE: &str = "BOTMESH_TEST_REMOTE";

/// What the process is told.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Role {
    pub(crate) nodes: Vec<String>,
    pub(crate) secret: String,
    pub(crate) public: SocketAddr,
}

#[derive(Default, Serialize, Deserialize)]
struct Heard {
    count: u32,
    last: String,
}

steps! { enum At { Next } }

const COUNT: FlowId<Heard> = FlowId::new("count");

/// Says how many messages it has heard and which was the last: a message lost, doubled or out of place
/// shows in every line after it.
async fn count(_: At, c: &mut Convo<Heard>) -> Result<Next<At>> {
    let heard = c.ask(format!("{}:{}", c.state.count, c.state.last)).await?;
    c.state.count += 1;
    c.state.last = heard;
    c.goto(At::Next)
}

/// Runs the process until it is killed.
pub(crate) async fn run(role: Role) -> Result {
    let group = RemoteGroup::connect(role.nodes, Secret::new(&role.secret)?).await?;
    let store = RemoteStore::new(group.as_group(), Prefix::new("remote")?);
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = Bot::builder()
        .provider(WebhookProvider::new("web"))
        .store(store)
        .coordination(coordination)
        .flow(Flow::new(COUNT, count).persistent())
        .on(Route::Any, async |ctx| Ok(ctx.enter(COUNT, Heard::default()).await?))
        .build()
        .await?;
    let leads_to = get(async move || group.connected_to().unwrap_or_default());
    let routes = bot.router().route("/node", leads_to);
    let public = TcpListener::bind(role.public).await?;
    tokio::spawn(async move { axum::serve(public, routes).await });
    bot.run_until(std::future::pending()).await?;
    Ok(())
}
