//! A fake Telegram and a receiver for `reply_url`, their users, and each node's route to them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::post;
use axum::{Json, Router};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use support::bot_api::{BotApi, TOKEN};
use support::demo::Demo;
use support::ports::free_address;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::ledger::Ledger;

/// The most unanswered messages of one user.
const WINDOW: usize = 4;
/// The receiver's delay before it responds, so that faults strike replies in flight.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Via {
    Telegram,
    /// The webhook of this node, while it accepts messages.
    Node(usize),
    AnyNode,
}

/// Each user's route, and whether a timer sends the user's replies.
const USERS: [(Via, bool); 9] = [
    (Via::Telegram, false),
    (Via::Telegram, false),
    (Via::Telegram, false),
    (Via::Telegram, true),
    (Via::Node(0), false),
    (Via::Node(1), false),
    (Via::Node(2), false),
    (Via::AnyNode, false),
    (Via::AnyNode, true),
];

pub(super) struct Platforms {
    pub(super) ledger: Arc<Mutex<Ledger>>,
    telegram: BotApi,
    /// The addresses of Telegram and the receiver.
    targets: [SocketAddr; 2],
    /// For each node, the addresses and tasks of its proxies to the targets.
    proxies: [([SocketAddr; 2], JoinSet<()>); 3],
}

impl Platforms {
    /// Starts the platforms, which run until the runtime ends.
    pub(super) async fn start() -> Self {
        let (ledger, telegram) = (Arc::<Mutex<Ledger>>::default(), BotApi::start().await);
        let (api, shared) = (telegram.clone(), ledger.clone());
        tokio::spawn(async move {
            let mut seen = 0;
            loop {
                for sent in api.sent_after(seen).await {
                    shared.lock().receive(&sent.chat.to_string(), "", &sent.text);
                    seen += 1;
                }
            }
        });
        let shared = ledger.clone();
        let receive = move |Json(reply): Json<Value>| {
            let [chat, id, text] = ["chat", "id", "text"].map(|key| reply[key].as_str().unwrap());
            shared.lock().receive(chat, id, text);
            sleep(RESPONSE_DELAY)
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = telegram.url.trim_start_matches("http://").parse().unwrap();
        let targets = [address, listener.local_addr().unwrap()];
        tokio::spawn(axum::serve(listener, Router::new().route("/", post(receive))).into_future());
        let proxies = [(); 3].map(|()| ([free_address(), free_address()], JoinSet::new()));
        Self { ledger, telegram, targets, proxies }
    }

    /// Returns a node's configuration file.
    pub(super) fn config(&self, node: usize) -> String {
        let [telegram, receiver] = self.proxies[node].0;
        format!(
            "demo_webhook = true\nreply_url = \"http://{receiver}/\"\n\
             [providers.telegram]\ntoken = {TOKEN:?}\nbase_url = \"http://{telegram}\"\n"
        )
    }

    /// Starts to accept a node's connections.
    pub(super) async fn accept(&mut self, node: usize) {
        let (addresses, tasks) = &mut self.proxies[node];
        for (address, target) in addresses.iter().zip(self.targets) {
            tasks.spawn(forward(TcpListener::bind(*address).await.unwrap(), target));
        }
    }

    /// Closes a node's connections, and refuses new ones.
    pub(super) async fn refuse(&mut self, node: usize) {
        self.proxies[node].1.shutdown().await;
    }

    /// Starts the users, who send about three messages per second in total.
    pub(super) fn users(&self, webhook: &Demo, seed: u64, stop: &CancellationToken) -> JoinSet<()> {
        let mut users = JoinSet::new();
        for ((via, has_timer), user) in USERS.into_iter().zip(1_u8..) {
            let (ledger, telegram) = (self.ledger.clone(), self.telegram.clone());
            let (webhook, stop, chat) = (webhook.clone(), stop.clone(), user.to_string());
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(user.into()));
            ledger.lock().chats.entry(chat.clone()).or_default();
            users.spawn(async move {
                while !stop.is_cancelled() {
                    sleep(Duration::from_millis(random.random_range(0..5_000))).await;
                    // A sleeping conversation accepts no messages.
                    let window = if has_timer { 1 } else { WINDOW };
                    let Some(number) = ledger.lock().send(&chat, window) else { continue };
                    let verb = if has_timer { "timer" } else { ["say", "return"][number % 2] };
                    let text = format!("{verb} {number}");
                    let node = match via {
                        Via::Node(node) => node,
                        Via::AnyNode => random.random_range(0..3),
                        Via::Telegram => {
                            telegram.says(user.into(), &text);
                            continue;
                        }
                    };
                    webhook.post(node, &format!("{chat}-{number}"), &chat, &text).await;
                }
            });
        }
        users
    }
}

async fn forward(listener: TcpListener, target: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        while connections.try_join_next().is_some() {}
        connections.spawn(async move {
            let mut far = TcpStream::connect(target).await?;
            tokio::io::copy_bidirectional(&mut near, &mut far).await
        });
    }
}
