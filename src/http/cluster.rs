//! The cluster listener, which serves Raft, the administration API, the coordination API, health
//! checks and metrics.
//!
//! Every route requires the cluster secret, even on loopback, because other local processes are not
//! trusted. The exceptions are the health checks, `/metrics` and the console's static files.
//! The console's credentials open some routes; see `console/access.rs`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::coordination::api;
use super::error::ApiError;
use super::gate::Gate;
use super::metrics::{Requests, Text};
use super::{console, coordination, metrics, remote};
use crate::group::{Group, look};
use crate::machine::Machine;
use crate::raft::{Secret, serve_until_revoked};

/// Supplies the process's readiness and metrics to `/readyz` and `/metrics`.
pub trait Probe: Send + Sync + 'static {
    /// Checks whether the process is ready to serve requests.
    ///
    /// # Errors
    ///
    /// Returns the reason if it is not ready.
    fn ready(&self) -> Result<(), String>;

    /// Returns one line of additional information for the `/readyz` response. Defaults to `None`.
    fn remark(&self) -> Option<String> {
        None
    }

    /// Adds the process's metrics to a scrape.
    fn measure(&self, text: &mut Text);
}

/// The components of the cluster listener, passed to [`router`].
pub struct Parts {
    /// The cluster that backs the coordination API.
    pub group: Arc<dyn Group>,
    /// Additional routes that require the secret, such as those of the node.
    pub routes: Router,
    /// The source of readiness and metrics.
    pub probe: Arc<dyn Probe>,
    /// The cluster secret.
    pub secret: Secret,
    /// The timeouts of the coordination API.
    pub options: api::Options,
    /// The maximum number of coordination API calls in flight, including long polls. Further calls
    /// are rejected.
    pub calls_max: usize,
}

/// The default for [`Parts::calls_max`], equal to the default connection limit.
pub const CALLS_MAX: usize = 8_192;

/// Builds the router for the cluster listener.
pub fn router(parts: Parts) -> Router {
    let Parts { group, routes, probe, secret, options, calls_max } = parts;
    let gate = Gate::new(calls_max);
    let requests = Requests::default();
    let remote = remote::router(group.clone(), options.stop.clone());
    let api = coordination::router_behind(gate.clone(), group.clone(), options);
    let watched = Watched { group, probe, gate, requests: requests.clone() };
    let open = Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape))
        .with_state(watched);
    Router::new()
        .merge(api)
        .merge(routes)
        .merge(remote)
        .merge(open)
        .fallback(async || ApiError::NoRoute)
        .layer(from_fn_with_state(Arc::new((secret, requests)), guard))
}

/// One layer for both jobs: for each request, a layer copies all those inside of it.
async fn guard(
    State(state): State<Arc<(Secret, Requests)>>,
    request: Request,
    next: Next,
) -> Response {
    let (secret, requests) = &*state;
    requests.counted(request, |request| demand_secret(secret, request, next)).await
}

/// What the process says of itself to everybody.
pub(super) const HEALTH: [&str; 4] = ["/livez", "/readyz", "/deployz", "/metrics"];

/// Whether a path answers without the secret.
fn is_open(path: &str) -> bool {
    HEALTH.contains(&path) || console::assets::is_asset(path)
}

async fn demand_secret(secret: &Secret, mut request: Request, next: Next) -> Response {
    let given = request.headers().get(AUTHORIZATION).map(|value| value.as_bytes());
    if is_open(request.uri().path()) {
        return next.run(request).await;
    }
    if secret.admits(given) {
        return serve_until_revoked(secret, request, next).await;
    }
    match console::access::check(secret, &request) {
        Ok(access) => request.extensions_mut().insert(access),
        Err(rejection) => return rejection.into_response(),
    };
    // The node's own routes ask for the secret themselves.
    if let Ok(bearer) = secret.bearer().parse() {
        request.headers_mut().insert(AUTHORIZATION, bearer);
    }
    serve_until_revoked(secret, request, next).await
}

#[derive(Clone)]
struct Watched {
    group: Arc<dyn Group>,
    probe: Arc<dyn Probe>,
    gate: Gate,
    requests: Requests,
}

async fn ready(State(watched): State<Watched>) -> Response {
    match watched.probe.ready() {
        Ok(()) => match watched.probe.remark() {
            Some(remark) => format!("ready\n{remark}\n").into_response(),
            None => "ready\n".into_response(),
        },
        Err(why) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")).into_response()
        }
    }
}

async fn scrape(State(watched): State<Watched>) -> Response {
    let mut text = Text::default();
    watched.probe.measure(&mut text);
    let (sessions, (held, waiting), leads) = look(&*watched.group, |machine| {
        (machine.sessions().len() as u64, machine.turn_counts(), machine.leads().len() as u64)
    });
    let window = look(&*watched.group, Machine::dedupe_window_ms);
    let help = "Period for which message ids are guaranteed to be deduplicated, in milliseconds";
    text.gauge("botmesh_dedupe_window_ms", help, window);
    let is_shrunk = window < look(&*watched.group, |machine| machine.limits().dedupe_ms);
    let help = "1 if dedupe_ids has shortened the deduplication window below dedupe_window";
    text.gauge("botmesh_dedupe_window_shrunk", help, u64::from(is_shrunk));
    text.gauge("botmesh_sessions", "Live sessions, including lock sessions", sessions);
    text.gauge("botmesh_leads_held", "Leader leases currently held", leads);
    text.gauge("botmesh_turns_held", "Turns currently held", held);
    text.gauge("botmesh_tickets_waiting", "Tickets waiting for a turn", waiting);
    let in_flight = watched.gate.in_flight() as u64;
    text.gauge("botmesh_api_calls_in_flight", "Coordination API calls in flight", in_flight);
    watched.requests.write(&mut text);
    ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text.finish()).into_response()
}
