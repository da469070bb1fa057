//! Chat bots that survive the loss of a server: the replicas of a bot form a Raft group themselves.
//!
//! A whole program, with the verbs `chat`, `up`, `run`, `status` and others ([`cli::run`](fn@cli::run)):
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
//! Begin with [`bot`]; the repository's `docs/` holds a guide for authors of bots and one for operators.
//!
//! | for a bot | holds |
//! |---|---|
//! | [`bot`] | handlers, conversations, jobs, events |
//! | [`content`] | what a bot says and hears besides text |
//! | [`provider`] | chat services, and how to write one |
//! | [`cli`] | a `main` with everything the `botmesh` binary can do |
//! | `testing` (feature `test-util`) | scripted users, a manual clock, a simulated group |
//! | [`types`] | keys, fences, messages |
//!
//! | to embed a node | holds |
//! |---|---|
//! | [`raft`] | the group of nodes: log, snapshots, transport, membership |
//! | [`store`] | rows, checkpoints, locks, journal: the trait and its backends |
//! | [`coordinator`] | sessions, turns, leads: the trait and its backends |
//! | [`http`] | the public and the cluster listener |
//! | [`remote`] | a group in other processes, for a bot without a node |
//! | [`tls`] | encrypted links between nodes |
//! | [`supervise`] | the parent process that reports deaths |

pub mod bot;
pub mod cli;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod config;
pub mod content;
pub mod coordinator;
mod env;
#[doc(hidden)]
pub mod group;
pub mod http;
#[doc(hidden)]
pub mod machine;
mod memory;
mod permissions;
pub mod provider;
pub mod raft;
pub mod remote;
pub mod store;
pub mod supervise;
mod task;
#[cfg(feature = "test-util")]
pub mod testing;
pub mod tls;
pub mod types;
mod watch;

pub use bot::{Bot, BotBuilder, Convo, Ctx, Flow, FlowId, Next, Result, Route};
pub use cli::{main_with, run};
pub use content::Content;

/// The manual's code: `cargo test --doc` compiles and runs it.
#[cfg(doctest)]
mod manual {
    #[doc = include_str!("../README.md")]
    mod readme {}
    #[doc = include_str!("../docs/guide/attachments.md")]
    mod attachments {}
    #[doc = include_str!("../docs/guide/conversations.md")]
    mod conversations {}
    #[doc = include_str!("../docs/guide/embedding.md")]
    mod embedding {}
    #[doc = include_str!("../docs/guide/errors.md")]
    mod errors {}
    #[doc = include_str!("../docs/guide/handlers.md")]
    mod handlers {}
    #[doc = include_str!("../docs/guide/handoff.md")]
    mod handoff {}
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
    #[doc = include_str!("../docs/guide/state.md")]
    mod state {}
    #[doc = include_str!("../docs/guide/testing.md")]
    mod testing {}
    #[doc = include_str!("../docs/guide/writing-a-provider.md")]
    mod writing_a_provider {}
}
