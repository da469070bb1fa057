//! Keeps the demo bot out of a cluster in which an HTTP handler has run (guarantee PL9).
//!
//! The node keeps running and voting. If it exited, the first handler in a cluster of demo nodes would end the quorum.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::frame::{Entry, Program};
use super::node_bot::HANDLER_PREFIX;
use crate::bot::{Bot, BotError};
use crate::group::Group;
use crate::machine::LEVEL_LOWEST;
use crate::types::Prefix;

const WHY: &str = "this cluster's bot is an HTTP handler, but this node has none, so it serves no \
                   users; restart it with `handler_url` or a command after `--`. To run the demo \
                   bot, start a new cluster with another `--dir`";
const CHECK_EVERY: Duration = Duration::from_millis(50);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct DemoGuard {
    group: Arc<dyn Group>,
    /// The namespace of handlers, or `None` if this node does not run the demo bot.
    watched: Option<Prefix>,
    is_off: CancellationToken,
    /// Ends the streams of open chat pages, so that they move to another node.
    pub(super) pages: CancellationToken,
}

impl DemoGuard {
    pub(super) fn new(
        group: Arc<dyn Group>,
        program: &Program,
        is_witness: bool,
        stop: &CancellationToken,
    ) -> Self {
        let is_demo = program.entry == Entry::Binary && program.handler.is_none() && !is_witness;
        let watched = Prefix::new(HANDLER_PREFIX).ok().filter(|_| is_demo);
        Self { group, watched, is_off: CancellationToken::new(), pages: stop.child_token() }
    }

    /// A namespace's version rises when its first bot starts, and stays there while all of its replicas are down.
    fn has_handler(&self) -> bool {
        self.watched.as_ref().is_some_and(|one| self.group.namespace_level(one) > LEVEL_LOWEST)
    }

    /// Runs the bot until `stop`. The demo bot runs only while the cluster has no handler.
    pub(super) async fn run(self, bot: Bot, stop: CancellationToken) -> Result<(), BotError> {
        if self.watched.is_none() {
            return bot.run_until(stop.cancelled()).await;
        }
        let caught_up = async {
            while self.group.barrier(self.group.clock().now() + BARRIER_TIMEOUT).await.is_err() {
                tokio::time::sleep(CHECK_EVERY).await;
            }
        };
        let ended = async {
            stop.run_until_cancelled(self.turn_off_for_handler(&bot)).await;
        };
        if stop.run_until_cancelled(caught_up).await.is_none() || self.has_handler() {
            ended.await;
        } else if let Err(error) = bot.run_until(ended).await {
            if !self.is_off.is_cancelled() {
                return Err(error);
            }
            tracing::warn!(%error, "the demo bot did not stop cleanly");
        }
        stop.cancelled().await;
        Ok(())
    }

    async fn turn_off_for_handler(&self, bot: &Bot) {
        while !self.has_handler() {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        bot.handle().services.health.turned_off.get_or_init(|| WHY);
        self.is_off.cancel();
        self.pages.cancel();
        tracing::error!("{WHY}");
    }

    /// Makes every public route respond with 503 once the cluster has a handler.
    pub(super) fn public(&self, app: Router) -> Router {
        if self.watched.is_none() {
            return app;
        }
        let guard = Arc::new(self.clone());
        app.layer(from_fn(move |request: Request, next: Next| {
            let guard = guard.clone();
            async move {
                let response = guard.is_off.run_until_cancelled(next.run(request)).await;
                // A joining node may catch up during the request. A 401 would make a page discard its identity.
                response.filter(|_| !guard.has_handler()).unwrap_or_else(rejection)
            }
        }))
    }

    /// Does the same for readiness, and for the operator's routes that would act on the demo bot's data.
    pub(super) fn cluster(&self, app: Router) -> Router {
        if self.watched.is_none() {
            return app;
        }
        let is_off = self.is_off.clone();
        app.layer(from_fn(move |request: Request, next: Next| {
            let is_off = is_off.is_cancelled();
            async move {
                match request.uri().path() {
                    "/readyz" if is_off => {
                        (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {WHY}\n"))
                            .into_response()
                    }
                    path if is_off && path.starts_with("/bot/") => rejection(),
                    _ => next.run(request).await,
                }
            }
        }))
    }
}

fn rejection() -> Response {
    let body = Json(json!({ "error": "no_handler", "message": WHY }));
    (StatusCode::SERVICE_UNAVAILABLE, [("retry-after", "1")], body).into_response()
}
