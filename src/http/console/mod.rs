//! The console: a web page on the cluster listener that shows the cluster's current state.
//!
//! | request | response |
//! |---|---|
//! | `GET /console` | the static page, which contains no data |
//! | `GET /console?code=CODE` | a session cookie and a redirect to the page |
//! | `GET /console/state?after=N` | events after number N, the busiest chats and the last hour's activity |
//! | `POST /console/kill` `{node_id}` | kills a node's process; available only under `botmesh up`, which restarts it |
//!
//! The page also reads the cluster status and the dead letters. It never shows message content.

pub(crate) mod pass;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{RawQuery, Request, State};
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, COOKIE, LOCATION, SET_COOKIE,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{Method, StatusCode};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::operate::{Operated, OperatedBot, Problem};
use crate::bot::{Bot, Event};
use crate::group::look;
use crate::provider::webhook::form_pairs;
use crate::raft::{Node, Secret};
use crate::task;

const PAGE: &str = include_str!("page.html");
/// Where it is.
pub(super) const PAGE_PATH: &str = "/console";
/// What the page may read and change, besides what is open.
const READS: [&str; 3] = ["/cluster/status", "/bot/dead", "/console/state"];
const CHANGES: [&str; 3] = ["/bot/dead", "/cluster/yield-leader", "/console/kill"];
/// A header that no other site can make a browser send.
const OWN: &str = "x-botmesh-console";
/// Events that are remembered.
const EVENTS_MAX: usize = 200;
/// Chats that are shown.
const CHATS_MAX: usize = 12;
/// How long another node may take to be told that it is to end.
const KILL_WITHIN: Duration = Duration::from_secs(2);

/// Something that happened, for people.
#[derive(Clone, Debug, Serialize)]
struct Happened {
    number: u64,
    at_ms: u64,
    what: String,
    chat: Option<String>,
}

/// The state behind the console's routes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Console {
    secret: Secret,
    node: Node,
    operated: Operated,
    used: Arc<pass::Used>,
    happened: Arc<Mutex<VecDeque<Happened>>>,
    may_kill: bool,
}

impl Console {
    /// Creates the console for `node`. `may_kill` lets the console kill node processes. Set it only
    /// if a supervisor restarts them.
    pub fn new(node: Node, operated: Operated, secret: Secret, may_kill: bool) -> Self {
        let (used, happened) = (Arc::new(pass::Used::new(&node.inner.options.dir)), Arc::default());
        Self { secret, node, operated, used, happened, may_kill }
    }

    /// Returns the router for `/console` and its subpaths.
    pub fn router(&self) -> Router {
        Router::new()
            .route("/console", get(page))
            .route("/console/state", get(state))
            .route("/console/kill", post(kill))
            .with_state(self.clone())
    }

    /// Records the bot's events for display until the bot stops.
    pub fn follow(&self, bot: &Bot) {
        let (mut events, happened) = (bot.events(), self.happened.clone());
        task::spawn(async move {
            let mut number = 0;
            while let Some(event) = events.next().await {
                let Some((what, chat)) = in_words(&event) else { continue };
                number += 1;
                let at_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let at_ms = u64::try_from(at_ms.as_millis()).unwrap_or(u64::MAX);
                let mut happened = happened.lock();
                if happened.len() == EVENTS_MAX {
                    happened.pop_front();
                }
                happened.push_back(Happened {
                    number,
                    at_ms,
                    what: crate::types::excerpt(what),
                    chat,
                });
            }
        });
    }
}

/// What an event is to whoever runs the bot; nothing where that is of no interest.
fn in_words(event: &Event) -> Option<(String, Option<String>)> {
    let of = |key: &String| Some(key.clone());
    Some(match event {
        Event::Handover { key, name, outcome } => {
            (format!("conversation {name} moved to another replica: {outcome:?}"), of(key))
        }
        Event::LeaseLost { key, reason } => (format!("lease lost: {reason:?}"), of(key)),
        Event::SendUnknown { key, .. } => {
            ("the delivery status of a reply is unknown".to_owned(), of(key))
        }
        Event::Undelivered { key, why, .. } => {
            (format!("a reply was dead-lettered: {why}"), of(key))
        }
        Event::DeadLetter { key, ticket, .. } => {
            (format!("message {ticket} was dead-lettered"), of(key))
        }
        Event::JobGivenUp { id, .. } => (format!("this run of job {id} was abandoned"), None),
        Event::Error { key, error } => (format!("error: {error}"), key.clone()),
        _ => return None,
    })
}

/// Whether a request comes from the page, and asks for what that may.
pub(super) fn admits(secret: &Secret, request: &Request) -> bool {
    let cookies = request.headers().get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let now = SystemTime::now();
    is_its(request) && cookies.into_iter().any(|cookies| pass::is_known(secret, cookies, now))
}

/// Whether a request is one that the page makes, or for the page itself.
pub(super) fn is_its(request: &Request) -> bool {
    let path = request.uri().path();
    let may = match *request.method() {
        Method::GET => path == PAGE_PATH || READS.contains(&path),
        Method::POST => CHANGES.contains(&path) && request.headers().contains_key(OWN),
        _ => false,
    };
    // It has a cookie, and never the secret.
    may && !request.headers().contains_key(AUTHORIZATION)
}

/// The link that opens the console of the node at this address.
pub(crate) fn link(address: &str, secret: &Secret) -> String {
    format!("http://{address}/console?code={}", pass::code(secret, SystemTime::now()))
}

async fn page(State(console): State<Console>, RawQuery(query): RawQuery) -> Response {
    let asked = form_pairs(query.as_deref().unwrap_or_default());
    let now = SystemTime::now();
    let (used, secret) = (console.used.clone(), console.secret.clone());
    if let Some((_, code)) = asked.into_iter().find(|(name, _)| name == "code")
        && tokio::task::spawn_blocking(move || used.take(&secret, &code, now))
            .await
            .unwrap_or(false)
    {
        let cookie = format!(
            "{}={}; Path=/; HttpOnly; SameSite=Strict; Max-Age={}",
            pass::COOKIE,
            pass::session(&console.secret, now),
            pass::SESSION.as_secs()
        );
        let headers = [(SET_COOKIE, cookie), (LOCATION, "/console".to_owned())];
        return (StatusCode::SEE_OTHER, headers).into_response();
    }
    let policy = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; \
                  img-src data:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                  frame-ancestors 'none'";
    let headers = [
        (CONTENT_SECURITY_POLICY, policy),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, Html(PAGE)).into_response()
}

async fn state(
    State(console): State<Console>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let asked = form_pairs(query.as_deref().unwrap_or_default());
    let after = asked.iter().find(|(name, _)| name == "after");
    let after: u64 = after.and_then(|(_, number)| number.parse().ok()).unwrap_or_default();
    let OperatedBot { bot, group, prefix } = console.operated.bot()?;
    let chats = look(&**group, |machine| machine.busiest_turns(prefix, CHATS_MAX));
    let chats = chats.into_iter().map(
        |(chat, holder, waiting)| json!({ "chat": chat, "holder": holder, "waiting": waiting }),
    );
    let happened: Vec<Happened> = {
        let happened = console.happened.lock();
        happened.iter().filter(|one| one.number > after).cloned().collect()
    };
    Ok(Json(json!({
        "events": happened,
        "chats": chats.collect::<Vec<_>>(),
        "activity": bot.activity(),
        "can_kill": console.may_kill,
    })))
}

#[derive(Deserialize)]
struct Kill {
    node_id: u64,
}

async fn kill(
    State(console): State<Console>,
    Json(Kill { node_id }): Json<Kill>,
) -> Result<Json<Value>, Problem> {
    if !console.may_kill {
        let why =
            "nodes can only be killed in a cluster started with `botmesh up`, which restarts them"
                .to_owned();
        return Err(Problem(StatusCode::FORBIDDEN, "not_under_up", why));
    }
    let status = console.node.status();
    if status.node_id == Some(node_id) {
        tracing::warn!("exiting because this node was killed from the console");
        // As a crash would: nothing is said, nothing is given back.
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
    let unknown = || {
        Problem(
            StatusCode::NOT_FOUND,
            "unknown_node",
            format!("node {node_id} is not a member of the cluster"),
        )
    };
    let node = status.nodes.iter().find(|node| node.id == node_id).ok_or_else(unknown)?;
    // It has no time to answer.
    let kill = json!({ "node_id": node_id });
    console.node.tell(&node.address, "/console/kill", &kill, KILL_WITHIN).await;
    Ok(Json(json!({ "done": true })))
}
