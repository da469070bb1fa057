//! Handlers, conversations, scheduled jobs and the bot that runs them.
//!
//! A *handler* responds to one message. A *flow* is a conversation that spans several messages and
//! is divided into *steps*. Both are async functions. A *hook* is middleware that runs before
//! either of them.
//!
//! # Example
//!
//! This bot books a table. It has a hook, two handlers and a flow with two questions.
//!
//! ```
//! use botmesh::bot::{Bot, Convo, Flow, FlowId, Next, Pass, Result, Route};
//! use botmesh::provider::webchat::Webchat;
//! use botmesh::steps;
//! use serde::{Deserialize, Serialize};
//!
//! // The flow's state. It is stored between steps, so it must be serializable.
//! #[derive(Default, Serialize, Deserialize)]
//! struct Booking { name: String, guests: u32 }
//!
//! // The flow's steps, in order. Omitting one from the `match` below is a compile error.
//! steps! { enum At { Name, Guests, Confirm } }
//!
//! // The flow's name and state type.
//! const BOOKING: FlowId<Booking> = FlowId::new("booking");
//!
//! // Each call runs one step and returns the transition to the next.
//! async fn booking(at: At, c: &mut Convo<Booking>) -> Result<Next<At>> {
//!     match at {
//!         At::Name => {
//!             c.state.name = c.ask("What is your name?").await?;
//!             c.next()
//!         }
//!         At::Guests => {
//!             // The question repeats until the answer parses as a `u32`.
//!             c.state.guests = c.ask("How many guests?").parse("Please enter a number.").await?;
//!             c.next()
//!         }
//!         At::Confirm => {
//!             let text = format!("Booked for {}, {} guests.", c.state.name, c.state.guests);
//!             c.say(text).await?;
//!             c.end()
//!         }
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result {
//! let bot = Bot::builder()
//!     .provider(Webchat)
//!     // Ignore very long messages.
//!     .before_message(async |ctx| {
//!         Ok(if ctx.text().len() > 1_000 { Pass::Stop } else { Pass::Continue })
//!     })
//!     // A persistent flow survives the loss of the replica that runs it.
//!     .flow(Flow::new(BOOKING, booking).persistent().cancel_on("cancel", "Canceled."))
//!     .on("book", async |ctx| Ok(ctx.enter(BOOKING, Booking::default()).await?))
//!     .on(Route::Any, async |ctx| Ok(ctx.reply("Type `book` to book a table.").await?))
//!     .build()
//!     .await?;
//!
//! let shutdown = async {}; // for example, wait for Ctrl-C
//! bot.run_until(shutdown).await?;
//! # Ok(()) }
//! ```
//!
//! This bot runs in one process and stores its data in memory. To run it on a cluster, pass the
//! builder function to [`botmesh::run`](fn@crate::run), or set [`BotBuilder::store`] and
//! [`BotBuilder::coordination`] yourself.
//!
//! # Turns
//!
//! A replica handles a message only while it holds the chat's *turn*, an exclusive lease on that
//! chat. Handlers and steps borrow their [`Ctx`] or [`Convo`] for the duration of the turn, so they
//! cannot reply after another replica has taken over. To send messages from a background task, use
//! a [`BotHandle`].
//!
//! # Guarantees
//!
//! With [`Durability::On`], which is the default in a cluster:
//!
//! - Each chat's messages are handled in order, by one replica at a time, and take effect once.
//! - A step is a transaction. Its replies, its new state and the acknowledgement of the message are
//!   committed together. If the commit fails, the message is redelivered. A step that runs for
//!   more than 100 ms commits its replies early.
//! - A step that runs again does not repeat its replies, because each reply has a deterministic id.
//!   Delivery to the platform is at-least-once by default; see [`OnUnknown`].
//! - If a replica fails, another one resumes each [persistent](Flow::persistent) or
//!   [forwarded](Flows::Forward) flow at its current step. The [`Fallback`] applies to all other
//!   conversations.
//! - A persistent flow also retains every answer of its current step, its timers and its signals.
//!
//! Wrap external side effects, such as payments, in [`Ctx::once`] or [`Convo::once`]. Otherwise,
//! they are repeated when a handler or step runs again.

pub(crate) mod activity;
pub(crate) mod admin;
pub(crate) mod answers;
pub(crate) mod arrival_times;
pub(crate) mod builder;
pub(crate) mod calendar;
pub(crate) mod calls;
pub(crate) mod chat_state;
pub(crate) mod command;
pub(crate) mod context;
pub(crate) mod conversation;
pub(crate) mod coordination;
pub(crate) mod delivery;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod handle;
pub(crate) mod handler;
pub(crate) mod handover;
pub(crate) mod hooks;
pub(crate) mod metrics;
pub(crate) mod options;
pub(crate) mod outreach;
pub(crate) mod overrides;
pub(crate) mod people;
pub(crate) mod recent_failures;
pub(crate) mod route;
pub(crate) mod runtime;
pub(crate) mod schedule;
pub(crate) mod services;
pub(crate) mod turn;
pub(crate) mod update_queue;
pub(crate) mod user_state;
pub(crate) mod work_metrics;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::coordinator::TakeoverStats;
use crate::provider::webchat::ChatPage;
use crate::provider::{Link, Webhook};
use crate::store::Store;
use runtime::lifecycle::Lifecycle;
use schedule::Scheduled;
use turn::runtime::Runtime;

pub use activity::ActivitySlot;
pub use admin::PeopleError;
pub use admin::chat_status::{CallSummary, ChatStatus, ConversationStatus, HoldStatus};
pub use admin::health::ReplicaHealth;
pub use admin::signal::SendSignal;
pub use builder::BotBuilder;
pub use calls::{AtMostOnce, Call, CallError, Once, RunningCall};
pub use chat_state::ChatState;
pub use context::{Ctx, WaitingConversation};
pub use conversation::{
    Ask, Convo, Dialogue, First, Flow, FlowId, Idle, Next, OrSignal, Script, State, Steps, Verify,
    WaitFor, WaitWithin, Within,
};
pub use coordination::Coordination;
pub use delivery::undelivered::Undelivered;
pub use error::{
    BotError, BoxError, BuildError, ConvoError, EnterError, Fault, NoRetry, ReplyError, Result,
    RetryAfter, RuntimeError, ServiceCrashed, ServiceDown, SharedError, SignalError, StreamError,
    UserError,
};
pub use events::{Event, Events, FollowReason, HandoverOutcome, Interruption};
pub use handle::{BotHandle, PostError};
pub use handler::Handler;
pub use handover::{Fallback, FallbackFn, Flows, Handover, Interrupted, Migration};
pub use hooks::{Hook, Pass};
pub use metrics::Metric;
#[doc(hidden)]
pub use metrics::Metric as Figure;
pub use options::{Durability, OnUnknown, ProviderSession};
pub use outreach::broadcast::{Broadcast, Progress};
pub use overrides::{BotOverrides, FlowOverrides, RouteOverrides, RouteOverridesFn};
pub use people::access::Access;
pub use people::history::{PastMessage, Speaker};
pub use people::history_entry::HistoryEntry;
pub use route::{Predicate, Route};
pub use schedule::{Job, JobHandler, Missed, Tick};
pub use services::backlog::ReplyBacklog;
pub use services::drain::Draining;
pub use services::outgoing::OutgoingMessage;
pub use turn::stream::{Streamed, Streaming};
pub use user_state::{SharedState, UserState};

/// A chat bot. Cheap to clone; all clones refer to the same bot.
///
/// See the [module documentation](self) for a complete example.
#[derive(Clone)]
pub struct Bot {
    life: Arc<Lifecycle>,
}

impl fmt::Debug for Bot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bot")
            .field("replica", self.life.runtime.coordinator.replica())
            .finish_non_exhaustive()
    }
}

impl Bot {
    /// Returns a builder for configuring a bot.
    pub fn builder() -> BotBuilder {
        BotBuilder::default()
    }

    fn new(
        runtime: Runtime,
        jobs: Vec<Arc<Scheduled>>,
        session: ProviderSession,
        provider_down: Duration,
    ) -> Self {
        Self { life: Arc::new(Lifecycle::new(runtime, jobs, session, provider_down)) }
    }

    /// Opens the replica's session and starts the providers and jobs.
    ///
    /// # Errors
    ///
    /// Fails if the bot was already started or the session cannot be opened.
    pub async fn start(&self) -> Result<(), BotError> {
        self.life.start().await
    }

    /// Shuts the bot down gracefully.
    ///
    /// The bot stops accepting messages and waits for running work, for at most the
    /// [`shutdown_timeout`](Coordination::shutdown_timeout). It then releases its leases and closes
    /// its session, so that other replicas take over immediately.
    #[doc(alias = "shutdown")]
    pub async fn stop(&self) -> Result<(), BotError> {
        self.life.stop().await
    }

    /// Starts the bot, runs it until `signal` resolves, and then stops it.
    pub async fn run_until(&self, signal: impl Future<Output = ()>) -> Result<(), BotError> {
        tokio::pin!(signal);
        tokio::select! {
            biased;
            started = self.start() => started?,
            () = &mut signal => return self.stop().await,
        }
        signal.await;
        self.stop().await
    }

    /// Prepares for shutdown by transferring work to other replicas. Call this only if other
    /// replicas are running.
    ///
    /// The bot steps down as leader of its providers and stops claiming jobs. After `notice`, which
    /// gives load balancers time to react, it rejects new messages. It finishes its running turns,
    /// and hands its waiting messages and replies to healthy replicas.
    pub fn drain(&self, notice: Duration) {
        self.life.runtime.drain(notice);
    }

    /// Cancels [`Bot::drain`] and resumes normal operation.
    pub fn end_drain(&self) {
        self.life.runtime.end_drain();
    }

    /// Returns the work that remains during a drain, or `None` if the bot is not draining.
    pub fn draining(&self) -> Option<Draining> {
        self.life.runtime.draining()
    }

    /// Returns this replica's current problems. The affected work moves to other replicas by itself.
    pub fn health(&self) -> ReplicaHealth {
        ReplicaHealth::of(&self.life.runtime)
    }

    /// Probes all providers, and updates [`Bot::health`].
    pub(crate) async fn probe_providers(&self) {
        let runtime = &self.life.runtime;
        let probes: Vec<_> = runtime.providers.keys().map(|id| runtime.probe(id)).collect();
        futures_util::future::join_all(probes).await;
    }

    /// Makes a message a dead letter, if it is running on this replica or starts here later.
    pub(crate) fn cancel_turn(&self, ticket: crate::types::TicketId) {
        self.life.runtime.health.cancel(ticket);
    }

    /// Waits until the bot has started and opened its session, whether it is active or on standby.
    /// Use this for health checks. See also [`Bot::ready`].
    pub async fn started(&self) {
        self.life.started().await;
    }

    /// Waits until the bot has started and is the connected leader of every provider that allows
    /// only one connection. On a standby replica, the future stays pending.
    pub async fn ready(&self) {
        self.life.ready().await;
    }

    /// Subscribes to the events that occur after this call.
    pub fn events(&self) -> Events {
        self.life.runtime.events.subscribe()
    }

    /// Returns the bot's event counters, by kind and reason.
    #[doc(alias = "metrics")]
    pub fn figures(&self) -> Vec<Metric> {
        self.life.runtime.events.counts.figures()
    }

    /// Returns this replica's current [takeover](Coordination::takeover) wait and counters, or
    /// `None` if its coordinator does not support takeover.
    pub fn takeover_stats(&self) -> Option<TakeoverStats> {
        Some(self.life.runtime.coordinator.takeover()?.stats())
    }

    /// Returns, for each provider, how many replies this replica has yet to send and how long they have waited.
    pub fn reply_backlog(&self) -> Vec<ReplyBacklog> {
        let runtime = &self.life.runtime;
        runtime.sender.backlog.totals(runtime.providers.keys(), runtime.clock.now())
    }

    /// Returns the [recorded calls](Once) that are running on this replica, oldest first. The list has at
    /// most 16,384 entries.
    pub fn running_calls(&self) -> Vec<RunningCall> {
        self.life.runtime.running_calls.list()
    }

    /// Returns this replica's message statistics for the last hour, oldest first. Idle intervals
    /// are omitted.
    pub fn activity(&self) -> Vec<ActivitySlot> {
        self.life.runtime.activity.slots(self.life.runtime.clock.now())
    }

    /// Returns a handle for posting messages and managing chats from outside a handler.
    pub fn handle(&self) -> BotHandle {
        BotHandle { services: self.life.runtime.services.clone() }
    }

    /// Returns the link through which webhooks deliver messages to the bot.
    pub fn link(&self) -> Link {
        self.life.link.clone()
    }

    /// Returns the bot's store.
    pub fn store(&self) -> Arc<dyn Store> {
        self.life.runtime.store.clone()
    }

    /// Returns the providers' webhooks, each paired with its provider's id.
    pub fn webhooks(&self) -> Vec<(String, Arc<dyn Webhook>)> {
        let providers = &self.life.runtime.providers;
        providers.iter().filter_map(|(id, p)| p.webhook().map(|hook| (id.clone(), hook))).collect()
    }

    pub(crate) fn chat_page(&self) -> &ChatPage {
        &self.life.runtime.page
    }

    /// Returns `true` if every conversation leaves at least a stub in the store.
    pub(crate) fn stores_conversations(&self) -> bool {
        self.life.runtime.coordinated
    }

    /// Returns `true` if the bot has a provider with this id.
    pub fn has_provider(&self, id: &str) -> bool {
        self.life.runtime.providers.contains_key(id)
    }

    /// Returns the number of chats that have a conversation in this process's memory or a turn in
    /// progress.
    pub fn chats_in_memory(&self) -> usize {
        self.life.runtime.chats.len()
    }
}
