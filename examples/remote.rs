//! A remote bot, which runs no node and connects to a cluster over the network. To try it with `botmesh up`:
//!
//! ```sh
//! cargo run -- up    # prints the addresses of the cluster listeners
//! BOTMESH_NODES=127.0.0.1:9101 BOTMESH_SECRET_FILE=.botmesh/secret cargo run -p examples --example remote
//! ```

use std::path::PathBuf;

use botmesh::bot::{Bot, BotBuilder, Coordination, Result, Route};
use botmesh::coordinator::{CoordinatorOptions, Takeover};
use botmesh::provider::webhook::WebhookProvider;
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::RemoteStore;
use botmesh::types::Prefix;
use tokio::net::TcpListener;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder.on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

#[tokio::main]
async fn main() -> Result {
    let nodes = std::env::var("BOTMESH_NODES")?;
    let secret = PathBuf::from(std::env::var("BOTMESH_SECRET_FILE")?);
    let group = RemoteGroup::connect(nodes.split(','), Secret::from_file(&secret)?).await?;

    let store = RemoteStore::new(group.as_group(), Prefix::new("echo")?);
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = handlers(Bot::builder())
        .provider(WebhookProvider::new("web"))
        .store(store)
        .coordination(coordination.takeover(Takeover::DEFAULT_WAIT))
        .build()
        .await?;
    let public = TcpListener::bind("127.0.0.1:0").await?;
    println!("post messages to http://{}/webhooks/web", public.local_addr()?);
    let routes = bot.router();
    tokio::spawn(async move { axum::serve(public, routes).await });
    bot.run_until(async { tokio::signal::ctrl_c().await.unwrap_or_default() }).await?;
    Ok(())
}
