//! Runs a bot whose handlers are an HTTP server, written in any language.
//!
//! [`HttpHandler`] posts each turn to that server and commits its response. The `botmesh` binary
//! uses it for `--handler-url`. The protocol is described in `docs/reference/handler-protocol.md`
//! and in [`OPENAPI`].
//!
//! ```no_run
//! use botmesh::handler::HttpHandler;
//! use botmesh::provider::webchat::Webchat;
//!
//! # async fn run() -> botmesh::Result {
//! let handler = HttpHandler::new("http://127.0.0.1:3000/", None)?;
//! handler.set_turn_url("http://127.0.0.1:8080/turn")?;
//! let bot = handler.install(botmesh::Bot::builder().provider(Webchat)).build().await?;
//! bot.start().await?;
//!
//! let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
//! tokio::select! {
//!     served = botmesh::axum::serve(listener, handler.router()) => served?,
//!     () = handler.watch() => {}
//! }
//! # Ok(()) }
//! ```

// This module acts through `Ctx` and `Convo`, so a remote handler has the guarantees of a Rust handler.
//
// `message` and `conversation` start an `exchange`. `serve` takes its operations, which come from `routes` or from the
// lines of the `response`, and executes them through `host`, `calls` and `waits`.

mod calls;
mod conversation;
mod endpoint;
mod error;
mod exchange;
mod host;
mod liveness;
mod message;
mod monitor;
mod response;
mod routes;
mod serve;
mod service_names;
mod shared;
mod tokens;
mod transcript;
mod waits;
mod wire;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::conversation::{At, FLOW};
use self::endpoint::Endpoint;
use self::exchange::Client;
use self::host::Start;
use self::monitor::Monitor;
use crate::bot::services::health::external::{Allowance, External};
use crate::bot::{BotBuilder, BotOverrides, Flow, FlowOverrides, Route, RouteOverrides};
use crate::redact::redact;

pub use error::HandlerSetupError;
pub(crate) use liveness::HUNG_AFTER;
pub use routes::OPENAPI;

/// A connection to a program that handles turns over HTTP. Cheap to clone.
///
/// See the [module documentation](self) for an example.
#[derive(Clone)]
pub struct HttpHandler {
    client: Arc<Client>,
}

impl fmt::Debug for HttpHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = &self.client.monitor.endpoint.shown;
        f.debug_struct("HttpHandler").field("url", url).finish_non_exhaustive()
    }
}

impl HttpHandler {
    /// The path at which [`HttpHandler::router`] accepts operations.
    pub const TURN_PATH: &'static str = routes::TURN_PATH;

    /// Creates a handler that posts turns to `url`, and signs them with `secret` according to
    /// Standard Webhooks. It does not connect yet.
    ///
    /// # Errors
    ///
    /// Fails if the URL or the secret is invalid, or if the URL is not on loopback and there is no
    /// secret.
    pub fn new(url: &str, secret: Option<&str>) -> Result<Self, HandlerSetupError> {
        let monitor = Monitor::new(Endpoint::new(url, secret)?);
        Ok(Self { client: Arc::new(Client::new(monitor)) })
    }

    /// Replaces the secret. During a rotation, pass the old and the new secret on two lines, so
    /// that each request is signed with both.
    ///
    /// # Errors
    ///
    /// Fails if a secret is invalid. The previous secret then stays in use.
    pub fn set_secret(&self, secret: &str) -> Result<(), HandlerSetupError> {
        self.client.monitor.endpoint.set_secret(secret)
    }

    /// Sets the URL at which the program reaches the [router](Self::router) of this process,
    /// including [`TURN_PATH`](Self::TURN_PATH). Turns wait until it is set.
    ///
    /// A turn token is valid only in the process that issued it, so the URL must not lead to a load
    /// balancer.
    ///
    /// # Errors
    ///
    /// Fails if `url` is not an HTTP URL, or if it has a query or a fragment.
    pub fn set_turn_url(&self, url: &str) -> Result<(), HandlerSetupError> {
        let invalid = |why| HandlerSetupError::TurnUrl { url: redact(url), why };
        let url = endpoint::parse_url(url).map_err(invalid)?;
        if url.query().is_some() || url.fragment().is_some() {
            return Err(invalid("a query or fragment is not supported; remove it".to_owned()));
        }
        *self.client.turn_url.lock() = Some(url.as_str().trim_end_matches('/').into());
        Ok(())
    }

    /// Adds the routes and the flow that lead to the program.
    ///
    /// The handler takes [`Route::Any`], [`Route::WithPerson`], the flow name `handler`, the
    /// [chat state](crate::Ctx::chat_state) and the builder's [overrides](BotBuilder::overrides).
    pub fn install(&self, mut builder: BotBuilder) -> BotBuilder {
        let monitor = || self.client.monitor.clone();
        builder.external = Some(monitor());
        let listed = monitor();
        let not_gathered = Route::when(move |message| listed.manifest().lists(&message.text));
        let builder = self.route(builder, not_gathered, Target::Alone);
        let builder = self.route(builder, Route::Any, Target::Gathered);
        let builder = self.route(builder, Route::WithPerson, Target::WithPerson);
        let (client, for_flow, for_bot) = (self.client.clone(), monitor(), monitor());
        let flow =
            Flow::new(FLOW, async move |_: At, convo| conversation::converse(&client, convo).await);
        builder
            .flow(flow.persistent().overrides(move |start| flow_overrides(&for_flow, start)))
            .overrides(move || {
                let manifest = for_bot.current()?;
                Ok(BotOverrides {
                    keep_history: manifest.keep_history,
                    failure_message: manifest.failure_message.clone(),
                    time_zone: manifest.time_zone.clone(),
                    require_mention: manifest.require_mention,
                    held_message: manifest.held_message.clone(),
                })
            })
    }

    fn route(&self, builder: BotBuilder, route: Route, target: Target) -> BotBuilder {
        let (client, monitor) = (self.client.clone(), self.client.monitor.clone());
        let with_person = target == Target::WithPerson;
        let route = route.overrides(move || {
            let manifest = monitor.manifest();
            RouteOverrides {
                gather: manifest.gather.filter(|_| target == Target::Gathered),
                stop_on: if with_person { Vec::new() } else { manifest.stop_on.clone() },
                step_timeout: manifest.timeout,
            }
        });
        builder.on(route, async move |ctx| message::handle(&client, ctx, with_person).await)
    }

    /// Returns the routes at the turn URL. Serve them until the bot has stopped.
    ///
    /// The routes authenticate each request by its turn token, and limit its body.
    pub fn router(&self) -> axum::Router {
        routes::router(self.client.tokens.clone())
    }

    /// Fetches the program's manifest and keeps it current. The future never resolves.
    ///
    /// Run it for as long as the bot runs, because turns wait for the manifest at the start and
    /// after each outage of the program.
    pub async fn watch(&self) {
        self.client.monitor.run(|| self.client.has_requests()).await;
    }

    /// Returns `true` if the program accepted the most recent request, and has not stopped responding.
    pub fn is_reachable(&self) -> bool {
        self.client.monitor.is_reachable()
    }

    /// Resolves when the program is next found hung.
    pub(crate) async fn hung(&self) {
        // `self` holds the sender.
        let _ = self.client.monitor.hangs.subscribe().changed().await;
    }

    /// Lets the program be silent for `duration` without counting as hung, until the result is dropped.
    pub(crate) fn allow_silence(&self, duration: Duration) -> Allowance {
        self.client.monitor.allow_silence(duration)
    }

    /// Records that the program's process has exited.
    pub(crate) fn report_exit(&self, why: String) {
        self.client.monitor.report_exit(why);
    }

    pub(crate) fn set_crash_looping(&self, is_looping: bool) {
        self.client.monitor.set_crash_looping(is_looping);
    }
}

/// Which of the manifest's options apply to a route.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Gathered,
    Alone,
    WithPerson,
}

fn flow_overrides(monitor: &Monitor, start: &Start) -> FlowOverrides {
    let manifest = monitor.manifest();
    let options = manifest.conversations.get(&start.name).cloned().unwrap_or_default();
    FlowOverrides {
        cancel_on: options.cancel_on,
        timeout: options.timeout,
        timeout_message: options.timeout_message,
        busy_message: options.busy_message,
        step_timeout: manifest.timeout,
    }
}
