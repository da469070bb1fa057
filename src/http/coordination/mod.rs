//! The coordination API (guarantee K6): sessions, turns, leads, locks and checkpoints as JSON over
//! HTTP, for programs in any language.
//!
//! Problem: outside programs act on what they are told here, so an answer must never be older than
//! its question, and a question asked twice must act once. Idea: every write is one command that
//! the group executes exactly once and that is answered after *this* node applied it; what is then
//! read from this node's machine is at least as new as the write. Every read but
//! `?consistency=local` first passes the group's barrier (ReadIndex). So every answer is true at
//! some instant between question and answer: the API is linearizable, through any node.
//!
//! Invariants:
//! - Nothing polls. A long poll registers with [`Wakeups`](crate::group::Wakeups), looks at the
//!   machine, and sleeps until its ticket is granted or ends (guarantee B7).
//! - A connection owns nothing: tickets, leads and locks belong to sessions and tokens, and a
//!   dropped connection changes nothing.
//! - A refusal says `not_executed` only where that is certain.
//!
//! | file | resource |
//! |---|---|
//! | `sessions` | open, renew, close |
//! | `turns` | take a ticket, wait for it, end it |
//! | `leads` | take a lead, end it |
//! | `locks` | acquire, renew, release |
//! | `checkpoints` | read, write and delete by compare-and-set |
//! | `call` | one request, taken apart and checked |
//! | `openapi.json` | the whole of it, described |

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

/// The API over a group, under `/v1`. Carries no authentication: the cluster listener adds it.
pub fn router<S: Clone + Send + Sync + 'static>(group: Arc<dyn Group>) -> Router<S> {
    router_with(group, Options::default())
}

/// [`router`], with bounds of one's own.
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
