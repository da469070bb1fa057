//! The node's end of a [remote group](crate::remote): each bot that embeds no node keeps one connection here.
//!
//! | file | holds |
//! |---|---|
//! | `connection` | requests and their answers |
//! | `session_updates` | what happens to a session, with everything that its bot reads of it |
//! | `files` | files, one request each |
//! | `previews` | the previews of streamed answers, on a second connection |
//!
//! Permit requests are also separate requests, which this file relays to the leader.
//!
//! Invariants: a connection is one long HTTP request. So it takes one of the listener's slots and ends with it, and
//! nothing of it runs in a task of its own. It owns nothing in the group: a session lives on, and its bot comes
//! back through any node.

mod connection;
mod files;
mod previews;
mod session_updates;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::error::ApiError;
use crate::codec;
use crate::group::Group;
use crate::remote::wire;
use crate::types::Incarnation;

/// How long a node may take to apply what was committed before it accepts a bot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time that a permit request may wait for the leader.
const PERMIT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Served {
    group: Arc<dyn Group>,
    stop: CancellationToken,
}

/// The routes. They carry no authentication: the cluster listener adds it.
pub(super) fn router(group: Arc<dyn Group>, stop: CancellationToken) -> Router {
    let one = format!("{}/files/{{prefix}}/{{id}}", wire::PATH);
    let all = format!("{}/files/{{prefix}}", wire::PATH);
    Router::new()
        .route(wire::PATH, post(connect))
        .route(crate::remote::previews::PATH, post(previews::exchange))
        .route(&one, get(files::load).put(files::keep))
        .route(&all, post(files::tend))
        .route(&format!("{}/permits/{{session}}/{{timeout_ms}}", wire::PATH), post(permit))
        .with_state(Served { group, stop })
}

async fn connect(State(served): State<Served>, request: Request) -> Result<Response, ApiError> {
    let theirs = request.headers().get(wire::VERSION_HEADER).and_then(|value| value.to_str().ok());
    let known = theirs.and_then(|theirs| theirs.parse().ok()).filter(|theirs| {
        // The node speaks as the older side does.
        (1..=wire::VERSION).contains(theirs)
    });
    let Some(version) = known else { return Ok(other_version(theirs.unwrap_or("none"))) };
    let group = served.group;
    // What a bot reads here is not older than what it has read through another node.
    let deadline = group.clock().now() + CATCH_UP_TIMEOUT;
    group.barrier(deadline).await.map_err(ApiError::NotExecuted)?;
    let answers = connection::serve(group, request.into_body(), served.stop);
    let kind = (header::CONTENT_TYPE, "application/octet-stream".to_owned());
    let version = (HeaderName::from_static(wire::VERSION_HEADER), version.to_string());
    Ok(([kind, version], Body::from_stream(answers)).into_response())
}

async fn permit(
    State(Served { group, .. }): State<Served>,
    Path((session, timeout_ms)): Path<(u64, u64)>,
) -> Result<Vec<u8>, ApiError> {
    let deadline = group.clock().now() + Duration::from_millis(timeout_ms).min(PERMIT_TIMEOUT_MAX);
    let answer =
        group.permit(Incarnation(session), deadline).await.map_err(ApiError::NotExecuted)?;
    let mut body = Vec::new();
    codec::encode_onto(&answer, &mut body);
    Ok(body)
}

fn other_version(theirs: &str) -> Response {
    let theirs: String = theirs.chars().take(16).collect();
    let message = format!(
        "this node uses version {} of the remote protocol, but the bot uses version {theirs}; run \
         the same Botmesh version on both, and upgrade the nodes first",
        wire::VERSION
    );
    let body = json!({ "error": "other_version", "message": message });
    (StatusCode::UPGRADE_REQUIRED, Json(body)).into_response()
}
