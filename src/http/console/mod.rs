//! The console: a web page on the cluster listener that shows the cluster's problems and the state of any chat.
//!
//! | request | response |
//! |---|---|
//! | `GET /console` | the static page, which contains no data |
//! | `GET /console?code=CODE` | a session cookie and a redirect to the page |
//! | `GET /console/overview` | the problems, nodes, activity and events of the cluster |
//! | `GET /console/search?q=TEXT[&after=NEXT]` | the chats whose key contains the text or has this hash |
//! | `GET /console/chat?key=KEY` | a chat's state and a diagnosis |
//! | `GET /console/reminders?key=KEY[&after=NEXT]` | a chat's reminders |
//! | `GET /console/node[?key=KEY]` | what only this node knows; the other nodes request it |
//! | `GET /console/state?after=N` | this node's events after number N, the busiest chats and this node's activity |
//! | `POST /console/cancel` `{chat, ticket?}` | cancels a chat's running turn, whose message becomes a dead letter |
//! | `POST /console/kill` `{node_id}` | kills a node's process; available only under `botmesh up`, which restarts it |
//!
//! The console is most needed when the cluster is unhealthy, so these routes read the node's own copy of the state
//! and need no quorum. They never return message texts.

pub(super) mod access;
pub(super) mod assets;
mod cancel;
pub(crate) mod census;
mod chat;
mod diagnosis;
mod events;
mod overview;
pub(crate) mod pass;
mod problems;
mod reports;
mod search;
mod state;
mod stored;

use std::time::{Duration, SystemTime};

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, LOCATION, SET_COOKIE};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::operate::Problem;
use crate::bot::Bot;
use crate::raft::Secret;
use pass::Access;
pub use state::Console;
pub(crate) use state::Describer;
use state::Params;

/// How long another node may take to be told that it is to end.
const KILL_WITHIN: Duration = Duration::from_secs(2);

impl Console {
    /// Returns the router for `/console` and its subpaths.
    pub fn router(&self) -> Router {
        Router::new()
            .route(assets::PAGE_PATH, get(page))
            .route("/console/overview", get(overview::show))
            .route("/console/search", get(search::chats))
            .route("/console/chat", get(chat::show))
            .route("/console/reminders", get(search::reminders))
            .route(reports::PATH, get(reports::show))
            .route("/console/state", get(overview::show_local))
            .route("/console/cancel", post(cancel::everywhere))
            .route(cancel::NODE_PATH, post(cancel::here))
            .route("/console/kill", post(kill))
            .with_state(self.clone())
            .merge(assets::router())
            .layer(map_response(async |response: Response| {
                ([(CACHE_CONTROL, "no-store")], response)
            }))
    }

    /// Records the bot's events for display until the bot stops.
    pub fn follow(&self, bot: &Bot) {
        self.events.follow(bot);
    }
}

/// The link that opens the console of the node at this address.
pub(crate) fn link(address: &str, secret: &Secret, access: Access) -> String {
    format!("http://{address}/console?code={}", pass::code(secret, access, SystemTime::now()))
}

async fn page(State(console): State<Console>, RawQuery(query): RawQuery) -> Response {
    let now = SystemTime::now();
    let (used, secret) = (console.used.clone(), console.secret.clone());
    if let Some(code) = Params::parse(query).get("code").map(str::to_owned)
        && let Ok(Some(access)) =
            tokio::task::spawn_blocking(move || used.take(&secret, &code, now)).await
    {
        let cookie = format!(
            "{}={}; Path=/; HttpOnly; SameSite=Strict; Max-Age={}",
            pass::COOKIE,
            pass::session(&console.secret, access, now),
            pass::SESSION.as_secs()
        );
        let headers = [(SET_COOKIE, cookie), (LOCATION, assets::PAGE_PATH.to_owned())];
        return (StatusCode::SEE_OTHER, headers).into_response();
    }
    assets::page()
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
