//! The coordination API: sessions, turns, leader leases, locks and checkpoints as JSON over HTTP,
//! for programs in any language.
//!
//! The API is linearizable through any node. Each write is one command that the cluster executes
//! exactly once, and the response is sent after the receiving node has applied it. Each read first
//! confirms with the leader that the node is up to date (Raft's ReadIndex), unless it specifies
//! `?consistency=local`.
//!
//! - Long polls are event-driven: a request sleeps until its ticket is granted or ends.
//! - Tickets, leader leases and locks belong to sessions and tokens, not to connections. A dropped
//!   connection releases nothing.
//! - An error includes `not_executed` only if the request is known to have had no effect.
//!
//! | resource | operations |
//! |---|---|
//! | `sessions` | open, renew, close |
//! | `turns` | request a ticket, wait for its turn, release it |
//! | `leads` | acquire and release a leader lease |
//! | `locks` | acquire, renew, release |
//! | `checkpoints` | read; write and delete with compare-and-set |
//!
//! [`OPENAPI`] describes every route.

pub(crate) mod api;
pub(crate) mod call;
pub(crate) mod checkpoints;
pub(crate) mod leads;
pub(crate) mod locks;
pub(crate) mod sessions;
#[cfg(test)]
mod tests;
pub(crate) mod turns;

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::{MethodRouter, delete, get, post};

use super::error::ApiError;
use super::gate::Gate;
use crate::group::Group;
use api::Api;

pub use api::Options;

/// The OpenAPI 3.1 document.
pub const OPENAPI: &str = include_str!("openapi.json");

/// Returns the router for the API under `/v1`. The router does not authenticate requests; the
/// cluster listener does.
pub fn router<S: Clone + Send + Sync + 'static>(group: Arc<dyn Group>) -> Router<S> {
    router_with(group, Options::default())
}

/// Returns the same router as [`router`], with custom timeouts.
pub fn router_with<S: Clone + Send + Sync + 'static>(
    group: Arc<dyn Group>,
    options: Options,
) -> Router<S> {
    router_behind(Gate::new(usize::MAX), group, options)
}

/// [`router_with`], whose calls each need a place of this gate.
pub(super) fn router_behind<S: Clone + Send + Sync + 'static>(
    gate: Gate,
    group: Arc<dyn Group>,
    options: Options,
) -> Router<S> {
    let api = Api { group, options: Arc::new(options), gate };
    let below = routes()
        .into_iter()
        .fold(Router::new(), |router, (path, methods)| router.route(path, methods))
        .fallback(async || ApiError::NoRoute)
        .method_not_allowed_fallback(async || ApiError::Method)
        .with_state(api);
    Router::new().nest("/v1", below)
}

/// Every route, below `/v1`. A table, so that a test can hold it against the OpenAPI document.
pub(crate) fn routes() -> Vec<(&'static str, MethodRouter<Api>)> {
    vec![
        ("/openapi.json", get(openapi)),
        ("/{prefix}/sessions", post(sessions::open)),
        ("/{prefix}/sessions/{session}", delete(sessions::close)),
        ("/{prefix}/sessions/{session}/renew", post(sessions::renew)),
        ("/{prefix}/turns", post(turns::take)),
        ("/{prefix}/turns/{ticket}", get(turns::wait).delete(turns::end)),
        ("/{prefix}/leads/{name}", post(leads::take).delete(leads::end)),
        ("/{prefix}/locks/{key}", post(locks::acquire).delete(locks::release)),
        ("/{prefix}/locks/{key}/renew", post(locks::renew)),
        (
            "/{prefix}/checkpoints/{key}",
            get(checkpoints::read).put(checkpoints::write).delete(checkpoints::delete),
        ),
    ]
}

async fn openapi(State(api): State<Api>) -> Result<impl IntoResponse, ApiError> {
    let _place = api.gate.place()?;
    Ok(([(CONTENT_TYPE, "application/json")], OPENAPI))
}
