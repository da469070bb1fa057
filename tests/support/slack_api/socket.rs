//! The fake's Socket Mode. Each envelope goes to one connection, and only events are retried.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{SinkExt, StreamExt};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_tungstenite::tungstenite::Message;

use super::{SlackApi, Workspace};

const ACKNOWLEDGE_WITHIN: Duration = Duration::from_secs(3);
const RETRIES_MAX: u64 = 3;

enum Order {
    Send(String),
    /// Stops reading and writing, without closing the connection.
    Freeze,
    Drop,
}

#[derive(Default)]
pub(super) struct Sockets {
    open: Vec<mpsc::UnboundedSender<Order>>,
    waiting: VecDeque<Value>,
    /// The events that were sent, and when.
    retriable: Vec<(Instant, Value)>,
    envelopes: usize,
    turn: usize,
}

impl Sockets {
    pub(super) fn send(&mut self, payload: Value) -> String {
        self.envelopes += 1;
        let kind = match payload["type"].as_str() {
            _ if payload["command"].is_string() => "slash_commands",
            Some("block_actions") => "interactive",
            _ => "events_api",
        };
        let id = format!("envelope-{}", self.envelopes);
        self.waiting.push_back(json!({
            "envelope_id": id, "type": kind, "payload": payload, "retry_attempt": 0,
            "accepts_response_payload": kind != "events_api",
        }));
        self.flush();
        id
    }

    fn flush(&mut self) {
        self.open.retain(|connection| !connection.is_closed());
        while !self.open.is_empty()
            && let Some(envelope) = self.waiting.pop_front()
        {
            self.turn += 1;
            drop(self.open[self.turn % self.open.len()].send(Order::Send(envelope.to_string())));
            if envelope["type"] == "events_api" && envelope["retry_attempt"] != RETRIES_MAX {
                self.retriable.push((Instant::now(), envelope));
            }
        }
    }
}

impl Workspace {
    fn retry_events(&mut self, older_than: Duration) {
        for (sent_at, mut envelope) in std::mem::take(&mut self.sockets.retriable) {
            if self.acknowledged.contains(envelope["envelope_id"].as_str().unwrap()) {
                continue;
            }
            if sent_at.elapsed() < older_than {
                self.sockets.retriable.push((sent_at, envelope));
            } else {
                envelope["retry_attempt"] = json!(envelope["retry_attempt"].as_u64().unwrap() + 1);
                self.sockets.waiting.push_back(envelope);
            }
        }
        self.sockets.flush();
    }
}

impl SlackApi {
    /// Returns the number of connections to which Slack sends envelopes.
    pub fn connections(&self) -> usize {
        self.workspace().sockets.open.iter().filter(|connection| !connection.is_closed()).count()
    }

    pub fn is_acknowledged(&self, envelope: &str) -> bool {
        self.workspace().acknowledged.contains(envelope)
    }

    /// Retries the unacknowledged events without waiting for their timeout.
    pub fn retry_events(&self) {
        self.workspace().retry_events(Duration::ZERO);
    }

    /// Sends a raw frame over each connection.
    pub fn broadcast(&self, frame: &str) {
        let workspace = self.workspace();
        workspace.sockets.open.iter().for_each(|to| drop(to.send(Order::Send(frame.to_owned()))));
    }

    /// Announces the end of each connection, which stays open.
    pub fn disconnect(&self, reason: &str) {
        self.broadcast(&json!({ "type": "disconnect", "reason": reason }).to_string());
    }

    /// Makes each connection dead without closing it. Slack stops using them.
    pub fn freeze_connections(&self) {
        self.workspace().sockets.open.drain(..).for_each(|to| drop(to.send(Order::Freeze)));
    }

    /// Ends each connection without a close frame.
    pub fn drop_connections(&self) {
        self.workspace().sockets.open.drain(..).for_each(|to| drop(to.send(Order::Drop)));
    }
}

pub(super) async fn serve(listener: TcpListener, workspace: Arc<Mutex<Workspace>>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Ok((stream, _)) = listener.accept() => drop(connections.spawn(connection(stream, workspace.clone()))),
            () = tokio::time::sleep(Duration::from_millis(200)) => workspace.lock().retry_events(ACKNOWLEDGE_WITHIN),
        }
    }
}

async fn connection(stream: TcpStream, workspace: Arc<Mutex<Workspace>>) {
    stream.set_nodelay(true).unwrap();
    let Ok(mut socket) = tokio_tungstenite::accept_async(stream).await else { return };
    let (sender, mut orders) = mpsc::unbounded_channel();
    {
        let mut workspace = workspace.lock();
        let hello = json!({
            "type": "hello", "num_connections": workspace.sockets.open.len() + 1,
            "connection_info": { "app_id": "A1" },
        });
        drop(sender.send(Order::Send(hello.to_string())));
        workspace.opened += 1;
        workspace.sockets.open.push(sender);
        workspace.sockets.flush();
    }
    loop {
        tokio::select! {
            order = orders.recv() => match order {
                Some(Order::Send(text)) => drop(socket.send(Message::text(text)).await),
                Some(Order::Freeze) => return std::future::pending().await,
                Some(Order::Drop) | None => return,
            },
            frame = socket.next() => match frame {
                Some(Ok(Message::Text(text))) => {
                    let acknowledgement: Value = serde_json::from_str(&text).unwrap();
                    let id = acknowledgement["envelope_id"].as_str().unwrap().to_owned();
                    workspace.lock().acknowledged.insert(id);
                }
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                Some(Ok(_)) => {}
            },
        }
    }
}
