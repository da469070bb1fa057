//! Tests that nobody gets access by accident and that failures are visible, on real processes and sockets.

mod demo;
mod exposure;
mod failures;
mod limits;
mod permissions;
mod reply_list;
mod revocation;
mod secrets;
mod tokens;
mod uploads;
mod webchat;

use std::time::{Duration, Instant};

use botmesh::bot::{Bot, BotBuilder, Route};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use support::cluster::Options;
use tokio::net::TcpListener;

/// How long anything may take on a machine that runs other tests too.
const DEADLINE: Duration = Duration::from_secs(90);

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

/// Options for a cluster whose nodes get these arguments.
fn with_args(nodes: usize, args: &[&str]) -> Options {
    Options { args: args.iter().map(ToString::to_string).collect(), ..Options::nodes(nodes) }
}

/// Polls until `check` returns a value.
async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let until = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(Instant::now() < until, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Sends a request, retrying while the response is 503. Returns the status and the JSON body.
async fn call(request: RequestBuilder) -> (u16, Value) {
    eventually("a response other than 503", async || {
        let response = request.try_clone().unwrap().timeout(DEADLINE).send().await.unwrap();
        let status = response.status().as_u16();
        let body = response.json().await.unwrap_or_default();
        (status != 503).then_some((status, body))
    })
    .await
}

fn message(id: &str, chat: &str, text: &str) -> Value {
    json!({ "id": id, "chat": chat, "text": text })
}

/// Starts an echo bot below `/bot` of an axum application. Returns the bot and its base URL.
async fn mount(builder: BotBuilder) -> (Bot, String) {
    let echo =
        builder.on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?));
    let bot = echo.build().await.unwrap();
    bot.start().await.unwrap();
    let url = serve(axum::Router::new().nest("/bot", bot.router())).await;
    (bot, format!("{url}/bot"))
}

/// Serves an application on loopback until the test ends. Returns its URL.
async fn serve(app: axum::Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, app).await });
    url
}
