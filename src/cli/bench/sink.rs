//! The far end of the benched bots: takes their replies, and is what their exclusive transport polls.
//!
//! Every node has addresses of its own here, `/reply/{node}` and `/poll/{node}`, so that it is known who
//! acts. The reply to one message may be *held*: it is noted, and answered when it is let go.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::ledger::{Came, Ledger};
use super::net::Network;
use crate::cli::failure::Failure;
use crate::task;

/// How long a poll waits for something to come.
const POLL: Duration = Duration::from_secs(1);

/// A message of the polled transport.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) id: String,
    pub(crate) chat: String,
}

/// What a poll answers: what stands from the offset on.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Updates {
    pub(crate) updates: Vec<Update>,
}

/// What a poll asks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    /// How many updates are taken.
    pub(crate) offset: usize,
    /// Whether to wait for more.
    pub(crate) wait: bool,
}

#[derive(Deserialize)]
struct Body {
    id: String,
    in_reply_to: String,
    chat: String,
    fence: u64,
    turn_seq: u64,
}

struct Shared {
    ledger: Mutex<Ledger>,
    /// Polls since the last blow: by whom, when.
    polls: Mutex<Vec<(usize, Instant)>>,
    /// Told after every change of the two.
    changed: watch::Sender<()>,
    /// The message whose reply is held.
    held: watch::Sender<Option<String>>,
    updates: watch::Sender<Vec<Update>>,
    /// The node whose handler first called, by message.
    workers: Mutex<HashMap<String, usize>>,
    /// The node whose handlers are kept waiting.
    held_worker: watch::Sender<Option<usize>>,
}

/// The far end; it ends with the last clone's drop of what serves it.
#[derive(Clone)]
pub(crate) struct Sink {
    base: String,
    shared: Arc<Shared>,
    _serving: Arc<Serving>,
}

struct Serving(JoinHandle<()>);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Sink {
    pub(crate) async fn open(network: &Network) -> Result<Self, Failure> {
        let fault = |error: std::io::Error| {
            Failure::Other(format!("cannot listen for the bot's replies: {error}"))
        };
        let address = network.far_end().to_string();
        let listener = tokio::net::TcpListener::bind(address).await.map_err(fault)?;
        let base = format!("http://{}", listener.local_addr().map_err(fault)?);
        let shared = Arc::new(Shared {
            ledger: Mutex::default(),
            polls: Mutex::default(),
            changed: watch::Sender::new(()),
            held: watch::Sender::new(None),
            updates: watch::Sender::new(Vec::new()),
            workers: Mutex::default(),
            held_worker: watch::Sender::new(None),
        });
        let app = Router::new()
            .route("/reply/{node}", post(take))
            .route("/reply/{node}/work/{message}", get(work))
            .route("/poll/{node}", get(poll))
            .route("/poll/{node}/{token}/{method}", post(telegram))
            .with_state(shared.clone());
        let limits = crate::http::listen::Limits::default();
        let stop = tokio_util::sync::CancellationToken::new();
        let serving = task::spawn(async move {
            // Ends with the measurement.
            let _ = crate::http::listen::serve(listener, app, limits, stop).await;
        });
        Ok(Self { base, shared, _serving: Arc::new(Serving(serving)) })
    }

    /// Returns its host and port.
    pub(crate) fn address(&self) -> &str {
        self.base.trim_start_matches("http://")
    }

    /// Where a node sends its replies.
    pub(crate) fn reply_url(&self, node: usize) -> String {
        format!("{}/reply/{node}", self.base)
    }

    /// Where a node polls.
    pub(crate) fn poll_url(&self, node: usize) -> String {
        format!("{}/poll/{node}", self.base)
    }

    /// From now on the reply to this message is not answered.
    pub(crate) fn hold(&self, message: &str) {
        self.shared.held.send_replace(Some(message.to_owned()));
    }

    /// What was held is answered, also what waits.
    pub(crate) fn let_go(&self) {
        self.shared.held.send_replace(None);
    }

    /// Keeps the handlers that call from this node waiting, and releases all others.
    pub(crate) fn hold_work(&self, node: Option<usize>) {
        self.shared.held_worker.send_replace(node);
    }

    /// Waits for the call from this message's handler, and returns its node.
    pub(crate) async fn worker(&self, message: &str, within: Duration) -> Option<usize> {
        self.seen(within, || self.shared.workers.lock().get(message).copied()).await
    }

    /// What came, judged.
    pub(crate) fn ledger<T>(&self, look: impl FnOnce(&mut Ledger) -> T) -> T {
        look(&mut self.shared.ledger.lock())
    }

    /// These nodes are struck.
    pub(crate) fn struck(&self, nodes: &[usize], at: Instant) {
        self.shared.polls.lock().clear();
        self.ledger(|ledger| nodes.iter().for_each(|node| ledger.struck(*node, at)));
    }

    /// They are back.
    pub(crate) fn revived(&self, nodes: &[usize]) {
        let now = Instant::now();
        self.ledger(|ledger| nodes.iter().for_each(|node| ledger.revived(*node, now)));
    }

    /// The first reply to this message that is as wanted.
    pub(crate) async fn reply(
        &self,
        message: &str,
        within: Duration,
        wanted: impl Fn(&Came) -> bool,
    ) -> Option<Came> {
        self.seen(within, || self.ledger(|ledger| ledger.reply(message, &wanted))).await
    }

    /// The first poll since the blow by a node that was not struck.
    pub(crate) async fn poll_but(&self, struck: &[usize], within: Duration) -> Option<Instant> {
        let first = || {
            let polls = self.shared.polls.lock();
            polls.iter().find(|(node, _)| !struck.contains(node)).map(|(_, at)| *at)
        };
        self.seen(within, first).await
    }

    /// Waits until every message that was taken is answered.
    pub(crate) async fn drained(&self, within: Duration) {
        let none_open = || (self.ledger(|ledger| ledger.open()) == 0).then_some(());
        // What does not come is counted.
        let _ = self.seen(within, none_open).await;
    }

    async fn seen<T>(&self, within: Duration, look: impl Fn() -> Option<T>) -> Option<T> {
        let mut changed = self.shared.changed.subscribe();
        let until = tokio::time::Instant::now() + within;
        loop {
            changed.mark_unchanged();
            if let Some(found) = look() {
                return Some(found);
            }
            // The sender is this one's own.
            let _ = tokio::time::timeout_at(until, changed.changed()).await.ok()?;
        }
    }

    /// Something for the polled transport.
    pub(crate) fn update(&self, id: &str, chat: &str) {
        let update = Update { id: id.to_owned(), chat: chat.to_owned() };
        self.shared.updates.send_modify(|all| all.push(update));
    }
}

async fn take(
    State(shared): State<Arc<Shared>>,
    Path(node): Path<usize>,
    Json(body): Json<Body>,
) -> StatusCode {
    let at = Instant::now();
    let Body { id, in_reply_to, chat, fence, turn_seq } = body;
    let mut held = shared.held.subscribe();
    let message = in_reply_to.clone();
    shared.ledger.lock().take(Came { id, in_reply_to, chat, fence, turn_seq, node, at });
    shared.changed.send_replace(());
    // Whoever measures may have ended.
    let _ = held.wait_for(|held| held.as_ref() != Some(&message)).await;
    StatusCode::OK
}

async fn work(State(shared): State<Arc<Shared>>, Path((node, message)): Path<(usize, String)>) {
    shared.workers.lock().entry(message).or_insert(node);
    shared.changed.send_replace(());
    // The benchmark may have ended.
    let _ = shared.held_worker.subscribe().wait_for(|held| *held != Some(node)).await;
}

/// Serves the methods of Telegram's Bot API that a polling echo bot calls. Each update is a private chat of its own,
/// and its text is its id.
async fn telegram(
    State(shared): State<Arc<Shared>>,
    Path((node, _token, method)): Path<(usize, String, String)>,
    body: Bytes,
) -> Json<Value> {
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let result = match method.as_str() {
        "getMe" => {
            json!({ "id": 1_000_000_000, "is_bot": true, "first_name": "Bench", "username": "bench_bot" })
        }
        "getUpdates" => {
            // Update ids start at 1.
            let offset = (body["offset"].as_u64().unwrap_or(0) as usize).saturating_sub(1);
            let wait = Duration::from_secs(body["timeout"].as_u64().unwrap_or(0));
            let updates = shared.poll(node, offset, wait).await.into_iter().zip(offset + 1..);
            let update = |(update, id): (Update, usize)| {
                let from = json!({ "id": id, "is_bot": false, "first_name": "User" });
                let (chat, date) =
                    (json!({ "id": id, "type": "private" }), jiff::Timestamp::now().as_second());
                let message = json!({ "message_id": 1, "date": date, "chat": chat, "from": from, "text": update.id });
                json!({ "update_id": id, "message": message })
            };
            updates.map(update).collect()
        }
        "sendMessage" => {
            let (at, text) = (Instant::now(), body["text"].as_str().unwrap_or_default());
            let id = text.rsplit(' ').next().unwrap_or_default().to_owned();
            let (in_reply_to, chat) = (id.clone(), body["chat_id"].to_string());
            shared.ledger.lock().take(Came {
                id,
                in_reply_to,
                chat,
                fence: 0,
                turn_seq: 0,
                node,
                at,
            });
            shared.changed.send_replace(());
            json!({ "message_id": 2 })
        }
        _ => json!(true),
    };
    Json(json!({ "ok": true, "result": result }))
}

async fn poll(
    State(shared): State<Arc<Shared>>,
    Path(node): Path<usize>,
    Query(asked): Query<Poll>,
) -> Json<Updates> {
    let wait = if asked.wait { POLL } else { Duration::ZERO };
    Json(Updates { updates: shared.poll(node, asked.offset, wait).await })
}

impl Shared {
    /// Records a poll, and returns the updates from `offset` on as soon as there are any, or after `wait`.
    async fn poll(&self, node: usize, offset: usize, wait: Duration) -> Vec<Update> {
        let mut updates = self.updates.subscribe();
        self.polls.lock().push((node, Instant::now()));
        self.changed.send_replace(());
        if !wait.is_zero() {
            // After that time there is nothing, which is an answer as well.
            let _ = tokio::time::timeout(wait, updates.wait_for(|all| all.len() > offset)).await;
        }
        updates.borrow().iter().skip(offset).cloned().collect()
    }
}
