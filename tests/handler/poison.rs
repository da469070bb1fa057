//! Messages that block or end handlers which nothing restarts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Json, Router};
use botmesh::bot::{Bot, Coordination, Event};
use botmesh::handler::HttpHandler;
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::rig::until;

/// The texts that all handlers have started to handle.
type Started = Arc<Mutex<Vec<String>>>;

/// Serves on a single thread, like an event loop, until it receives "exit".
fn start_handler(address: SocketAddr, started: Started) {
    let (listener, exit) =
        (std::net::TcpListener::bind(address).unwrap(), CancellationToken::new());
    listener.set_nonblocking(true).unwrap();
    let exited = exit.clone();
    let turn = move |Json(request): Json<Value>| async move {
        let text = request["messages"][0]["text"].as_str().unwrap().to_owned();
        started.lock().push(text.clone());
        match text.as_str() {
            "block" => std::thread::sleep(Duration::from_secs(6)),
            "exit" => {
                exit.cancel();
                std::future::pending().await
            }
            _ => {}
        }
        Json(json!({ "say": text }))
    };
    let manifest = async || Json(json!({ "botmesh": 1, "timeout_ms": 1_500 }));
    let router = Router::new().route("/", get(manifest).post(turn));
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let serve = async { axum::serve(TcpListener::from_std(listener).unwrap(), router).await };
        drop(runtime.block_on(exited.run_until_cancelled(serve)));
    });
}

async fn start_node(
    hub: &MemoryHub,
    provider: ScriptedProvider,
    started: &Started,
) -> (Bot, SocketAddr) {
    let address = support::ports::free_address();
    start_handler(address, started.clone());
    let handler = HttpHandler::new(&format!("http://{address}/"), None).unwrap();
    // These handlers send no operations.
    handler.set_turn_url(&format!("http://{address}/turn")).unwrap();
    let builder = Bot::builder()
        .provider(provider)
        .store(hub.store(MemoryHub::default_prefix()))
        .coordination(Coordination::new(MemoryCoordinator::new(hub, address.to_string())));
    let (bot, watched) = (handler.install(builder).build().await.unwrap(), handler.clone());
    tokio::spawn(async move { watched.watch().await });
    until("the first fetch", || handler.is_reachable()).await;
    bot.start().await.unwrap();
    (bot, address)
}

#[tokio::test]
async fn sn3_only_the_message_that_blocks_the_handler_becomes_a_dead_letter() {
    let (provider, started) = (ScriptedProvider::new("x"), Started::default());
    let (bot, _) = start_node(&MemoryHub::new(), provider.clone(), &started).await;
    let mut events = bot.events();
    provider.user("eve").says("block").await;
    until("the handler to block", || !started.lock().is_empty()).await;
    let others = ["ann", "bob", "cy"].map(|name| provider.user(name));
    for user in &others {
        user.says("hi").await;
    }
    loop {
        if let Event::DeadLetter { key, .. } = events.next().await.unwrap() {
            break assert_eq!(key, "x:eve");
        }
    }
    for user in &others {
        until("the answer", || user.heard_texts() == ["hi"]).await;
    }
    assert_eq!(started.lock().iter().filter(|text| *text == "block").count(), 3);
}

#[tokio::test]
async fn sn7_a_poison_message_leaves_the_last_handler_running() {
    let (hub, provider, started) =
        (MemoryHub::new(), ScriptedProvider::new("x"), Started::default());
    let mut nodes = vec![start_node(&hub, provider.clone(), &started).await];
    for _ in 0..2 {
        nodes.push(start_node(&hub, provider.replica(), &started).await);
    }
    let exits = || started.lock().iter().filter(|text| *text == "exit").count();
    provider.user("eve").says("exit").await;
    until("two handlers to exit", || exits() == 2).await;
    // This outlasts the pause before the third attempt.
    for _ in 0..10 {
        provider.user("ann").says("hi").await.hears("hi").await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(exits(), 2);
    start_handler(nodes[0].1, started.clone());
    until("the next attempt", || exits() == 3).await;
    provider.user("ann").says("still there?").await.hears("still there?").await;
}
