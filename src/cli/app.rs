//! The configurable entry point for a bot's `main` function.

use std::fmt;
use std::process::ExitCode;
use std::sync::Arc;

use super::frame::{Entry, Program};
use super::node_bot::default_options;
use crate::bot::{Bot, BotBuilder, Coordination};

/// A bot program with its own name and version, coordination options and HTTP routes.
///
/// This is the configurable form of [`botmesh::run`](fn@crate::run), with the same subcommands and
/// settings.
///
/// ```no_run
/// use std::time::Duration;
///
/// use botmesh::axum::{Router, routing::get};
/// use botmesh::bot::{Fallback, Handover};
/// use botmesh::{App, BotBuilder, Route};
///
/// fn bot(builder: BotBuilder) -> BotBuilder {
///     builder.on(Route::Any, async |ctx| Ok(ctx.reply("Hello!").await?))
/// }
///
/// fn main() -> std::process::ExitCode {
///     let handover = Handover { fallback: Fallback::Notify, ..Handover::default() };
///     App::new(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"))
///         .about("Takes pizza orders")
///         .coordination(|options| options.handover(handover).step_timeout(Duration::from_secs(30)))
///         .routes(|_bot| Router::new().route("/ping", get(async || "pong")))
///         .run(bot)
/// }
/// ```
#[must_use = "an App does nothing until you call `run`"]
pub struct App(Program);

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App")
            .field("name", &self.0.name)
            .field("version", &self.0.version)
            .finish_non_exhaustive()
    }
}

impl App {
    /// Creates a program with the name and version that `--help`, `--version` and `status` show.
    pub fn new(name: impl Into<String>, version: impl Into<String>) -> Self {
        let (name, version) = (name.into(), Some(version.into()));
        Self(Program { name, version, ..Program::new(Entry::App) })
    }

    /// Sets the description at the top of `--help`.
    pub fn about(mut self, about: impl Into<String>) -> Self {
        self.0.about = Some(about.into());
        self
    }

    /// Changes the [`Coordination`] options, such as handover, its fallback, and timeouts.
    ///
    /// The values that you set for `step_timeout`, `shutdown_timeout`, `turn_wait`, `takeover` and
    /// `sticky` are defaults: the configuration file, the environment and flags override them. The
    /// `chat` subcommand runs without a cluster and does not use these options.
    #[doc(alias("handover", "fallback", "timeout", "failover"))]
    pub fn coordination(mut self, configure: impl FnOnce(Coordination) -> Coordination) -> Self {
        let before = self.0.coordination.take().unwrap_or_else(default_options);
        let after = configure(before.clone());
        self.0.custom_coordinator |= !Arc::ptr_eq(&before.coordinator, &after.coordinator);
        self.0.coordination = Some(after);
        self
    }

    /// Adds HTTP routes to the public listener of every node that runs the bot.
    ///
    /// `routes` is called once, after the bot is built. Clone [`Bot::handle`] into your request
    /// handlers to send messages from them. Botmesh does not authenticate these requests.
    ///
    /// Botmesh itself serves `/webhooks/{provider}` for each provider, and the chat page at `/`,
    /// `/chat` and `/webchat/…`. To use those paths yourself, set `webchat = "off"`.
    #[doc(alias("router", "axum", "http", "endpoint"))]
    pub fn routes(mut self, routes: impl FnOnce(&Bot) -> axum::Router + 'static) -> Self {
        self.0.routes.push(Box::new(routes));
        self
    }

    /// Parses the command line, runs the subcommand, and returns the exit code for `main`.
    ///
    /// `bot` adds your handlers, flows and providers. It is called only by the subcommands that run
    /// the bot.
    ///
    /// A node supplies its own store and coordinator, and always runs with durability. It exits at
    /// startup with code 2 if:
    ///
    /// - `bot` calls [`BotBuilder::store`] or [`BotBuilder::coordination`];
    /// - [`App::coordination`] replaces the coordinator, turns durability off, or sets a timeout to
    ///   zero;
    /// - a route conflicts with another one.
    pub fn run(self, bot: impl FnOnce(BotBuilder) -> BotBuilder) -> ExitCode {
        super::start(self.0, Box::new(bot))
    }
}
