//! Botmesh is a framework for chat bots that keep running when a server fails.
//!
//! The replicas of a bot form their own Raft cluster, so there is no database or message broker to
//! operate. Messages, conversations and scheduled jobs are replicated. If a replica fails, another one
//! continues its chats.
//!
//! # Your first bot
//!
//! ```no_run
//! use botmesh::{BotBuilder, Route};
//!
//! fn bot(builder: BotBuilder) -> BotBuilder {
//!     builder.on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     botmesh::run(bot)
//! }
//! ```
//!
//! [`run`](fn@run) gives the program a complete [command line](cli):
//!
//! ```text
//! cargo run -- chat    # chat with the bot in the terminal
//! cargo run -- up      # start a local three-node cluster with a web chat page
//! cargo run -- --help  # list all subcommands and settings
//! ```
//!
//! To connect the bot to a platform such as Telegram, enable its [feature](#feature-flags), then add a
//! [provider] in code or in the configuration file. Use [`App`] instead of `run` to change timeouts or
//! add HTTP routes.
//!
//! # Routes and handlers
//!
//! A handler is an async function that processes one message. It receives a [`Ctx`], which gives access
//! to the message, replies and stored state. A [`Route`] selects the messages for a handler, and each
//! message goes to at most one handler.
//!
//! ```
//! use botmesh::{Bot, Ctx, Result, Route};
//!
//! async fn order(ctx: &mut Ctx) -> Result {
//!     let item = ctx.args().to_owned(); // "tea" in "/order tea"
//!     ctx.reply(format!("One {item} is on its way.")).await?;
//!     Ok(())
//! }
//!
//! let builder = Bot::builder()
//!     .command("order", order)
//!     .on("hello", async |ctx| Ok(ctx.reply("Hello!").await?))
//!     .on(Route::Any, async |ctx| Ok(ctx.reply("Try /order tea.").await?));
//! ```
//!
//! Write closures as `async |ctx| …`, because `|ctx| async move { … }` cannot borrow the context. To
//! send buttons, images or files, pass a [`Content`] instead of a string.
//!
//! # Conversations
//!
//! A conversation asks a series of questions. You define it as a [`Flow`]: a state type, an enum of
//! steps, and a function that runs one step.
//!
//! ```
//! use botmesh::{Bot, Convo, Flow, FlowId, Next, Result};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Order {
//!     item: String,
//! }
//!
//! botmesh::steps! { enum At { Item, Quantity } }
//!
//! const ORDER: FlowId<Order> = FlowId::new("order");
//!
//! async fn order(at: At, c: &mut Convo<Order>) -> Result<Next<At>> {
//!     match at {
//!         At::Item => {
//!             c.state.item = c.ask("What would you like?").await?;
//!             c.next()
//!         }
//!         At::Quantity => {
//!             let count: u32 = c.ask("How many?").parse("A number, please.").await?;
//!             c.say(format!("Ordered {count} × {}.", c.state.item)).await?;
//!             c.end()
//!         }
//!     }
//! }
//!
//! let builder = Bot::builder()
//!     .flow(Flow::new(ORDER, order).persistent())
//!     .on("order", async |ctx| Ok(ctx.enter(ORDER, Order::default()).await?));
//! ```
//!
//! A [persistent](Flow::persistent) flow survives restarts and failovers. The new replica loads the
//! state and replays the current step, without repeating the questions that the user has already seen.
//!
//! # Errors and retries
//!
//! Handlers and steps can return any error with `?`. Botmesh retries the message with backoff, for up
//! to five attempts, and then stores it as a dead letter that an operator can retry or drop.
//!
//! ```
//! use botmesh::Bot;
//!
//! let builder = Bot::builder()
//!     .retry_if(|_error, attempt| attempt < 3)
//!     .failure_message("Sorry, something went wrong. Please try again later.");
//! ```
//!
//! Because of retries and failover, a handler or step runs **at least once**. Wrap external side
//! effects, such as payments, in [`Ctx::once`]. Replies are also delivered at least once by default: if a
//! replica crashes just after sending one, the user can receive it twice. See
//! [`BotBuilder::on_unknown_delivery`] for the alternative.
//!
//! # Middleware
//!
//! A [`before_message`](BotBuilder::before_message) hook sees each message before the handler or
//! conversation does, and can modify or stop it. [`Access`](bot::Access) adds access control and rate
//! limiting.
//!
//! ```
//! use std::time::Duration;
//!
//! use botmesh::bot::{Access, Bot, Pass};
//!
//! let builder = Bot::builder()
//!     .access(Access::everybody().rate_limit(20, Duration::from_secs(60)))
//!     .before_message(async |ctx| {
//!         println!("received a message in {}", ctx.chat());
//!         Ok(Pass::Continue)
//!     });
//! ```
//!
//! # Feature flags
//!
//! The webhook provider and the web chat page are always available.
//!
//! | Feature | Description | Default |
//! |---|---|---|
//! | `telegram` | The Telegram provider | no |
//! | `discord` | The Discord provider | no |
//! | `slack` | The Slack provider | no |
//! | `matrix` | The Matrix provider | no |
//! | `email` | The email provider (IMAP and SMTP) | no |
//! | `meta` | Providers for the WhatsApp Cloud API, Messenger and Instagram | no |
//! | `whatsapp-web` | The WhatsApp Web provider; requires Rust 1.94 | no |
//! | `otlp` | Export of traces to an OpenTelemetry collector | no |
//! | `tls` | Outgoing HTTPS, for example to a webhook's reply URL; enabled by each feature above | no |
//! | `test-util` | The `testing` module: scripted users, a manual clock and a simulated cluster | no |
//! | `mimalloc` | The allocator of the `botmesh` binary; your program chooses its own | yes |
//!
//! # Next steps
//!
//! The `docs/` directory of the repository has a guide, an operations manual and a reference, and
//! `examples/` has complete programs. Most bots need only these modules:
//!
//! - [`bot`]: handlers, conversations, state, scheduled jobs and events.
//! - [`content`]: formatted text, buttons, media and files.
//! - [`provider`]: chat platforms, and the trait for adding one.
//! - [`types`]: chat keys, messages and fencing tokens.
//! - [`cli`]: the command line.
//!
//! The other modules let you embed a node in your own application or replace a backend:
//!
//! - [`raft`]: the cluster, with its log, snapshots, transport and membership.
//! - [`store`]: the storage trait and its backends.
//! - [`coordinator`]: sessions, turns and leader election.
//! - [`handler`]: handlers that run in another program, over HTTP.
//! - [`http`]: the public and cluster listeners.
//! - [`remote`]: the client for a bot that does not embed a node.
//! - [`tls`]: encryption between nodes.
//! - [`supervise`]: the parent process that reports crashes for fast failover.

pub mod bot;
pub mod cli;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod config;
pub mod content;
pub mod coordinator;
#[doc(hidden)]
pub mod group;
pub mod handler;
pub mod http;
pub mod provider;
pub mod remote;
pub mod store;
#[cfg(feature = "test-util")]
pub mod testing;
mod trace;
pub mod types;

/// The version of axum that [`App::routes`] and [`Bot::router`] use.
pub use axum;
pub use bot::{Bot, BotBuilder, Convo, Ctx, Flow, FlowId, Next, Result, Route};
#[doc(hidden)]
pub use botmesh_cluster::{clock, machine};
use botmesh_cluster::{env, json_log, memory, permissions, platform, redact, task, watch};
#[doc(inline)]
pub use botmesh_cluster::{raft, supervise, tls};
pub use cli::{App, main_with, run};
pub use content::Content;
/// The version of jiff whose types [`Ask::date`](bot::Ask::date) and [`Ask::time`](bot::Ask::time) return.
pub use jiff;

/// The manual's code: `cargo test --doc` compiles and runs it.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    mod readme {}
    #[doc = include_str!("../docs/guide/answers.md")]
    mod answers {}
    #[doc = include_str!("../docs/guide/assistants.md")]
    mod assistants {}
    #[doc = include_str!("../docs/guide/attachments.md")]
    mod attachments {}
    #[doc = include_str!("../docs/guide/conversations.md")]
    mod conversations {}
    #[doc = include_str!("../docs/guide/durable-steps.md")]
    mod durable_steps {}
    #[doc = include_str!("../docs/guide/embedding.md")]
    mod embedding {}
    #[doc = include_str!("../docs/guide/errors.md")]
    mod errors {}
    #[doc = include_str!("../docs/guide/groups.md")]
    mod groups {}
    #[doc = include_str!("../docs/guide/handlers.md")]
    mod handlers {}
    #[doc = include_str!("../docs/guide/handoff.md")]
    mod handoff {}
    #[doc = include_str!("../docs/guide/matrix.md")]
    mod matrix {}
    #[doc = include_str!("../docs/guide/messages.md")]
    mod messages {}
    #[doc = include_str!("../docs/guide/platforms.md")]
    mod platforms {}
    #[doc = include_str!("../docs/guide/rate-limits.md")]
    mod rate_limits {}
    #[doc = include_str!("../docs/guide/remote.md")]
    mod remote {}
    #[doc = include_str!("../docs/guide/scheduling.md")]
    mod scheduling {}
    #[doc = include_str!("../docs/guide/slack.md")]
    mod slack {}
    #[doc = include_str!("../docs/guide/state.md")]
    mod state {}
    #[doc = include_str!("../docs/guide/streaming.md")]
    mod streaming {}
    #[doc = include_str!("../docs/guide/testing.md")]
    mod testing {}
    #[doc = include_str!("../docs/guide/writing-a-provider.md")]
    mod writing_a_provider {}
}
