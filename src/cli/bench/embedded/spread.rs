//! Turns over the HTTP API as an ordinary program takes them: with reqwest, through all three nodes.
//!
//! The nodes are separate processes, and this process only generates the load. Each worker has its own session and one
//! call in flight. A sample is a whole turn, which is two calls. The samples are also reported by the role of the node,
//! because a follower that falls behind delays only its own callers.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use reqwest::{Client, Method};
use serde_json::{Value, json};

use super::Fault;
use super::load::{Chats, Meter, PATIENCE, WARM_UP, Walk, ms};
use crate::cli::bench::group::{Group, Setup};
use crate::cli::bench::net::Network;
use crate::cli::bench::report::Report;
use crate::cli::bench::sink::Sink;
use crate::task;
use crate::tls::Mode;

/// Measures twice: with each worker on one node, and with each worker moving to the next node for every turn.
pub(super) async fn run(
    program: &Path,
    tls: Mode,
    (chats, in_flight): (usize, usize),
    length: Duration,
    report: &mut Report,
) -> Result<(), Fault> {
    let sink = Sink::open(&Network::Loopback).await?;
    let flags = vec![format!("--tls={}", if tls == Mode::Off { "off" } else { "prefer" })];
    let setup = Setup { flags, ..Setup::new(program) };
    let group = Group::start(&setup, &sink, Network::Loopback).await?;
    let leader = group.well().await?.leader;
    let nodes: Vec<String> = group.clusters().iter().map(ToString::to_string).collect();
    for (name, step) in [("reqwest_pinned", 0), ("reqwest_rotating", 1)] {
        // A new client, so that each measurement opens its own connections.
        let http = Client::builder().no_proxy().timeout(PATIENCE * 2).build()?;
        let api = Api { http, nodes: nodes.clone(), bearer: group.secret().bearer() };
        let open =
            |_| api.call(leader, Method::POST, "sessions", Some(json!({ "lease_ms": 60_000 })));
        let sessions = try_join_all((0..in_flight).map(open)).await?;
        let (states, meter) = (Chats::new(chats), Meter::new(length));
        let load = Arc::new(Load { api, chats, states, meter, step });
        let workers = sessions.iter().enumerate().map(|(number, opened)| {
            let worker = load.clone().work(number, opened["session"].clone());
            async { task::spawn(worker).await? }
        });
        let (first, turns): (Vec<Turn>, Vec<Turn>) =
            try_join_all(workers).await?.into_iter().flatten().partition(|turn| turn.is_warm_up);
        let through = |wanted: &dyn Fn(usize) -> bool| -> Vec<f64> {
            turns.iter().filter(|turn| wanted(turn.node)).map(|turn| turn.ms).collect()
        };
        report.add(format!("turns_{name}"), "1/s", load.meter.per_second());
        report.add(format!("whole_turn_{name}"), "ms", through(&|_| true));
        report.add(format!("on_leader_{name}"), "ms", through(&|node| node == leader));
        report.add(format!("on_followers_{name}"), "ms", through(&|node| node != leader));
        report.add(format!("warm_up_{name}"), "ms", first.iter().map(|turn| turn.ms).collect());
        report.checked(load.states.checks());
    }
    group.stop().await;
    Ok(())
}

struct Api {
    http: Client,
    nodes: Vec<String>,
    bearer: String,
}

impl Api {
    /// Returns the JSON of the response, or null if it has no body.
    async fn call(
        &self,
        node: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Fault> {
        let url = format!("http://{}/v1/bench/{path}", self.nodes[node]);
        let mut request = self.http.request(method, url).header("authorization", &self.bearer);
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await?;
        let (status, body) = (response.status(), response.bytes().await?);
        if !status.is_success() {
            return Err(format!("{path}: {status} {}", String::from_utf8_lossy(&body)).into());
        }
        Ok(if body.is_empty() { Value::Null } else { serde_json::from_slice(&body)? })
    }
}

struct Turn {
    node: usize,
    ms: f64,
    /// Whether it ended in the first second, in which the connections are opened.
    is_warm_up: bool,
}

struct Load {
    api: Api,
    chats: usize,
    states: Chats,
    meter: Meter,
    /// The number of nodes that a worker moves on by after each turn.
    step: usize,
}

impl Load {
    /// Takes one turn after another until the time is over.
    async fn work(self: Arc<Self>, number: usize, session: Value) -> Result<Vec<Turn>, Fault> {
        let (mut walk, mut turns, started) = (Walk::of_worker(number), Vec::new(), Instant::now());
        let (mut node, wait_ms) = (number, PATIENCE.as_millis() as u64);
        while self.meter.goes_on() {
            node = (node + self.step) % self.api.nodes.len();
            let chat = walk.next(self.chats);
            let body =
                json!({ "session": session, "key": format!("bench:{chat}"), "wait_ms": wait_ms });
            let began = Instant::now();
            let granted = self.api.call(node, Method::POST, "turns", Some(body)).await?;
            let Some(fence) = granted["fence"].as_u64() else {
                return Err(format!("a turn was not granted within {PATIENCE:?}: {granted}").into());
            };
            self.states.enter(chat, fence);
            self.states.leave(chat);
            let release = format!("turns/{}?session={session}", granted["ticket"]);
            self.api.call(node, Method::DELETE, &release, None).await?;
            self.meter.turn_done();
            turns.push(Turn { node, ms: ms(began), is_warm_up: started.elapsed() < WARM_UP });
        }
        self.api.call(node, Method::DELETE, &format!("sessions/{session}"), None).await?;
        Ok(turns)
    }
}
