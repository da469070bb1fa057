//! A bot embedded in an axum application. The bot's webhook is nested under `/bot`, and the bot opens no port
//! itself.
//!
//! `cargo run -p examples --example mount_in_axum`

use std::net::SocketAddr;

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use botmesh::bot::{Bot, BotBuilder, Result, Route};
use botmesh::provider::webhook::WebhookProvider;
use serde_json::{Value, json};

/// The state of the application's routes.
#[derive(Clone)]
struct App {
    name: &'static str,
}

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder.on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

async fn serve() -> Result<SocketAddr> {
    let bot = handlers(Bot::builder()).provider(WebhookProvider::new("shop")).build().await?;
    bot.start().await?;
    let app = Router::new()
        .route("/", get(async |State(app): State<App>| format!("this is {}", app.name)))
        .nest("/bot", bot.router())
        .with_state(App { name: "the shop" });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(address)
}

#[tokio::main]
async fn main() -> Result {
    let base = format!("http://{}", serve().await?);
    println!("GET  /                      {}", reqwest::get(&base).await?.text().await?);

    let message = json!({ "id": "m1", "chat": "ann", "text": "hello" });
    let client = reqwest::Client::new();
    let answer = client.post(format!("{base}/bot/webhooks/shop")).json(&message).send().await?;
    println!("POST /bot/webhooks/shop     {}", answer.text().await?);

    let replies = format!("{base}/bot/webhooks/shop/replies?chat=ann");
    loop {
        let list: Vec<Value> = client.get(&replies).send().await?.json().await?;
        if let Some(reply) = list.first() {
            println!("GET  /bot/webhooks/shop/replies  {}", reply["text"]);
            return Ok(());
        }
        tokio::task::yield_now().await;
    }
}
