//! How a bot is put together; every fault is found here, at once, and none later.

mod answers;
mod checks;
mod deploy_check;
mod outgoing;
mod overrides;
mod page;
mod signals;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::Bot;
use super::activity::Activity;
use super::answers::AnswerOptions;
use super::calendar::{self, Calendar};
use super::calls::running::RunningCalls;
use super::context::Ctx;
use super::conversation::convo::Convo;
use super::conversation::flow::{AnyFlow, Flow};
use super::conversation::flow_id::{FlowId, State};
use super::conversation::script::Dialogue;
use super::coordination::{Coordination, STOP_WITHIN};
use super::error::{BuildError, Fault, Result, RuntimeError};
use super::events::Emitter;
use super::handler::{AnyHandler, Cloned, Handler};
use super::handover::Handover;
use super::hooks::{AnyHook, ClonedHook, Hook, Pass};
use super::options::{Durability, OnUnknown, ProviderSession};
use super::overrides::BotOverridesFn;
use super::people::access::{Access, Gate};
use super::people::{Switches, history};
use super::route::{Route, Routes};
use super::schedule::job::Job;
use super::schedule::tick::{AnyJobHandler, JobHandler, Tick};
use super::services::commit_mode::CommitMode;
use super::services::drain::Drain;
use super::services::health;
use super::services::intake::Intake;
use super::services::live_chats::LiveChats;
use super::services::outgoing::SendHooks;
use super::services::send_state::Sender;
use super::services::{
    PAUSES_AT_ONCE_MAX, Phase, STREAM_COMMITS_AT_ONCE_MAX, Services, TURNS_AT_ONCE_MAX,
};
use super::turn::interrupted::Apart;
use super::turn::outages::{Outages, Postponed};
use super::turn::runtime::{RetryIf, Runtime};
use super::turn::step_timer::StepTimer;
use super::work_metrics::WorkMetrics;
use crate::content::Content;
use crate::coordinator::{Coordinator, CoordinatorOptions, MemoryCoordinator, Pulse, Sticky};
use crate::group::MemoryHub;
use crate::provider::Provider;
use crate::provider::webchat::ChatPage;
use crate::store::{Feature, Store};
use crate::task::Tasks;
use crate::watch;

/// Configures and builds a [`Bot`]. See the [`bot` module](crate::bot) for a complete example.
#[must_use = "call build() to create the bot"]
#[derive(Default)]
pub struct BotBuilder {
    providers: Vec<Arc<dyn Provider>>,
    store: Option<Arc<dyn Store>>,
    coordination: Option<Coordination>,
    routes: Vec<(Route, Box<dyn AnyHandler>)>,
    hooks: Vec<Box<dyn AnyHook>>,
    send_hooks: SendHooks,
    answers: AnswerOptions,
    flows: Vec<AnyFlow>,
    conversation_timeout: Option<Duration>,
    unload_after: Option<Duration>,
    time_zone: Option<String>,
    jobs: Vec<(Job, Box<dyn AnyJobHandler>)>,
    scheduler: Option<Arc<dyn Coordinator>>,
    on_unknown: OnUnknown,
    say_on_failure: Option<Content>,
    retry_if: Option<RetryIf>,
    overrides: Option<BotOverridesFn>,
    pub(crate) external: Option<Arc<dyn health::external::External>>,
    access: Option<Access>,
    remembered: usize,
    signal_token: Option<String>,
    page: ChatPage,
}

impl fmt::Debug for BotBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BotBuilder")
            .field("routes", &self.routes.iter().map(|(route, _)| route).collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl BotBuilder {
    /// Adds a provider, which connects the bot to a chat platform. Also accepts an `Arc` of a
    /// provider.
    #[doc(alias("platform", "adapter", "transport"))]
    pub fn provider(mut self, provider: impl Provider) -> Self {
        self.providers.push(Arc::new(provider));
        self
    }

    /// Sets the store. Defaults to a private in-memory store.
    pub fn store(mut self, store: impl Store) -> Self {
        self.store = Some(Arc::new(store));
        self
    }

    /// Lets the bot share its chats with other replicas. This also requires a shared
    /// [`store`](Self::store). By default, the bot runs as a single process.
    #[doc(alias("cluster", "replicas"))]
    pub fn coordination(mut self, coordination: Coordination) -> Self {
        self.coordination = Some(coordination);
        self
    }

    /// Registers a flow, so that handlers can start it with [`Ctx::enter`].
    #[doc(alias("dialogue", "wizard"))]
    pub fn flow<S: State>(mut self, flow: Flow<S>) -> Self {
        self.flows.push(flow.into_any());
        self
    }

    /// Registers a conversation written as a single async function.
    ///
    /// You enter it like a flow, but it exists only in the memory of the replica that started it.
    /// If another replica takes over the chat, [`Handover::fallback`] applies. To set options, use
    /// [`Flow::from_fn`].
    ///
    /// ```
    /// use botmesh::bot::{Bot, FlowId, Route};
    ///
    /// const FEEDBACK: FlowId<()> = FlowId::new("feedback");
    ///
    /// let bot = Bot::builder()
    ///     .conversation(FEEDBACK, async |c| {
    ///         let answer = c.ask("How was it?").await?;
    ///         c.say(format!("Noted: {answer}")).await?;
    ///         Ok(())
    ///     })
    ///     .on(Route::Any, async |ctx| Ok(ctx.enter(FEEDBACK, ()).await?));
    /// ```
    pub fn conversation<S, F>(self, id: FlowId<S>, dialogue: F) -> Self
    where
        S: State,
        F: Clone + AsyncFnOnce(&mut Convo<S>) -> Result + for<'a> Dialogue<'a, S>,
    {
        self.flow(Flow::from_fn(id, dialogue))
    }

    /// Sets how long a question waits for an answer before the conversation ends. By default,
    /// questions wait indefinitely.
    ///
    /// [`Flow::timeout`] and [`Ask::timeout`](super::Ask::timeout) override this setting.
    pub fn conversation_timeout(mut self, timeout: Duration) -> Self {
        self.conversation_timeout = Some(timeout);
        self
    }

    /// Sets the time zone of the bot's users to an IANA name, such as `Europe/Berlin`.
    ///
    /// [`Ask::date`](super::Ask::date) needs it to understand weekdays and words such as "tomorrow".
    /// Without a time zone, the bot asks the user for a full date instead. Jobs have
    /// [their own time zone](Job::zone).
    #[doc(alias = "timezone")]
    pub fn time_zone(mut self, zone: impl Into<String>) -> Self {
        self.time_zone = Some(zone.into());
        self
    }

    /// Unloads conversations of [persistent](Flow::persistent) flows from memory after their chat
    /// has been idle for `silence` (at least one second). By default, a conversation stays in
    /// memory until it ends.
    ///
    /// The next message resumes the conversation from its checkpoint: the step is replayed up to
    /// its question, without sending anything again.
    ///
    /// A conversation stays in memory if it has a running timeout, or if it is waiting at the
    /// second or a later question of a step.
    pub fn unload_after(mut self, silence: Duration) -> Self {
        self.unload_after = Some(silence);
        self
    }

    /// Adds a hook (middleware) that runs on every message, before the conversation or handler.
    ///
    /// A hook can modify the message, for example with [`Ctx::set_text`], or stop it by returning
    /// [`Pass::Stop`]. Hooks run during the chat's turn, in the order they were added. A checkpoint
    /// that stores an answer stores the modified message, and hooks do not run on that message
    /// again.
    ///
    /// ```
    /// use botmesh::bot::{Bot, Pass};
    ///
    /// let bot = Bot::builder()
    ///     .before_message(async |ctx| {
    ///         Ok(if ctx.text() == "/mute" { Pass::Stop } else { Pass::Continue })
    ///     });
    /// ```
    #[doc(alias("middleware", "filter", "interceptor"))]
    pub fn before_message<F>(mut self, hook: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Ctx) -> Result<Pass> + for<'a> Hook<'a>,
    {
        self.hooks.push(Box::new(ClonedHook(hook)));
        self
    }

    /// Adds a handler for the messages that match `route`. The handler is an async function or
    /// closure that takes `&mut Ctx`.
    #[doc(alias("route", "handler"))]
    pub fn on<F>(mut self, route: impl Into<Route>, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Ctx) -> Result + for<'a> Handler<'a>,
    {
        self.routes.push((route.into(), Box::new(Cloned(handler))));
        self
    }

    /// Adds a handler for the command `/name`.
    pub fn command<F>(self, name: impl Into<String>, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Ctx) -> Result + for<'a> Handler<'a>,
    {
        self.on(Route::command(name), handler)
    }

    /// Runs `handler` on every replica at a fixed period, such as `30s` or `5m`. This is shorthand
    /// for [`BotBuilder::job`] with [`Job::every`].
    #[doc(alias = "interval")]
    pub fn every<F>(self, period: impl Into<String>, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Tick) -> Result + for<'a> JobHandler<'a>,
    {
        self.job(Job::every(period), handler)
    }

    /// Runs `handler` on every replica on a cron schedule, in UTC. This is shorthand for
    /// [`BotBuilder::job`] with [`Job::cron`].
    #[doc(alias = "cron")]
    pub fn schedule<F>(self, cron: impl Into<String>, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Tick) -> Result + for<'a> JobHandler<'a>,
    {
        self.job(Job::cron(cron), handler)
    }

    /// Adds a scheduled job. The handler is an async function or closure that takes `&mut Tick`.
    ///
    /// A job with an [id](Job::id) is durable, and each occurrence runs on one replica. A job
    /// without an id runs on every replica.
    pub fn job<F>(mut self, job: Job, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Tick) -> Result + for<'a> JobHandler<'a>,
    {
        self.jobs.push((job, Box::new(Cloned(handler))));
        self
    }

    /// Sets whether a reply is sent again if the bot cannot tell whether it was delivered. Defaults
    /// to [`OnUnknown::Resend`].
    #[doc(alias("on_unknown", "at-least-once", "at-most-once"))]
    pub fn on_unknown_delivery(mut self, on_unknown: OnUnknown) -> Self {
        self.on_unknown = on_unknown;
        self
    }

    #[doc(hidden)]
    pub fn on_unknown(self, on_unknown: OnUnknown) -> Self {
        self.on_unknown_delivery(on_unknown)
    }

    /// Sets the message sent to a user whose message becomes a dead letter. By default, nothing is
    /// sent.
    ///
    /// A message becomes a dead letter when its handler fails or crashes the process on every
    /// attempt. The failure message is posted once, by any available replica.
    #[doc(alias = "say_on_failure")]
    pub fn failure_message(mut self, content: impl Into<Content>) -> Self {
        self.say_on_failure = Some(content.into());
        self
    }

    #[doc(hidden)]
    pub fn say_on_failure(self, content: impl Into<Content>) -> Self {
        self.failure_message(content)
    }

    /// Sets which failed messages are retried. By default, every failure is retried, for a total of
    /// five attempts over about 40 seconds.
    ///
    /// The predicate receives the error and the attempt number, starting at 1. If it returns
    /// `false`, the message becomes a dead letter immediately. Retries require durability.
    ///
    /// ```
    /// use std::num::ParseIntError;
    ///
    /// use botmesh::bot::{Bot, RuntimeError};
    ///
    /// let bot = Bot::builder().retry_if(|error, attempt| match error {
    ///     // Parsing the same text again would fail again.
    ///     RuntimeError::Handler { source, .. } | RuntimeError::Step { source, .. }
    ///         if source.is::<ParseIntError>() => false,
    ///     _ => attempt < 3,
    /// });
    /// ```
    #[doc(alias("retry", "backoff"))]
    pub fn retry_if(
        mut self,
        again: impl Fn(&RuntimeError, u32) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.retry_if = Some(Box::new(again));
        self
    }

    /// Sets who can use the bot and how many messages they can send. By default, there are no
    /// restrictions.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use botmesh::bot::{Access, Bot};
    ///
    /// let access = Access::everybody()
    ///     .rate_limit(20, Duration::from_secs(60))
    ///     .rate_limit_message("Please slow down.");
    /// let bot = Bot::builder().access(access);
    /// ```
    #[doc(alias("rate_limit", "allowlist"))]
    pub fn access(mut self, access: Access) -> Self {
        self.access = Some(access);
        self
    }

    /// Stores the most recent `messages` messages of each chat (at most 100), including the bot's
    /// replies. Read them with [`Ctx::history`]. By default, no history is stored.
    #[doc(alias("remember", "transcript"))]
    pub fn keep_history(mut self, messages: usize) -> Self {
        self.remembered = messages.min(history::MESSAGES_MAX);
        self
    }

    #[doc(hidden)]
    pub fn remember(self, messages: usize) -> Self {
        self.keep_history(messages)
    }

    /// Sets a separate coordinator for claiming durable jobs, for example one with a longer lease.
    /// Defaults to the coordinator used for chats.
    ///
    /// The bot opens and closes this coordinator. It must use the same cluster and namespace as the
    /// store.
    pub fn scheduler(mut self, coordinator: impl Coordinator) -> Self {
        self.scheduler = Some(Arc::new(coordinator));
        self
    }

    /// This provider instead of all that were added.
    pub(crate) fn only_provider(mut self, provider: impl Provider) -> Self {
        self.providers = vec![Arc::new(provider)];
        self
    }

    /// Removes and returns the store and the coordination, for a caller that supplies its own.
    pub(crate) fn take_store_and_coordination(
        &mut self,
    ) -> (Option<Arc<dyn Store>>, Option<Coordination>) {
        (self.store.take(), self.coordination.take())
    }

    /// Validates the configuration and builds the bot.
    ///
    /// # Errors
    ///
    /// Returns a [`BuildError`] that lists every problem found.
    pub async fn build(mut self) -> Result<Bot, BuildError> {
        let mut faults = Vec::new();
        let providers = self.check_providers(&mut faults);
        let flows = self.check_flows(&mut faults);
        self.check_routes(&mut faults);
        self.check_page(&mut faults);
        let signals = self.check_signals(&mut faults);
        let zone = self.time_zone.as_deref().map(calendar::time_zone);
        let zone = zone.and_then(|zone| zone.map_err(|fault| faults.push(fault)).ok());
        let carriers = self.carriers(&mut faults);
        let jobs = self.check_jobs(carriers.as_ref(), &mut faults);
        let Some(carriers) = carriers.filter(|_| faults.is_empty()) else {
            return Err(BuildError { faults });
        };
        if !carriers.store.is_shared() && self.coordination.is_some() {
            tracing::warn!(
                "the store is not shared, so each replica sees different data; use a shared store"
            );
        }
        if !carriers.store.supports(Feature::CheckpointCas) {
            tracing::warn!(
                "the store does not support compare-and-set, so it cannot reject a checkpoint from \
                 a replica that has lost its lease"
            );
        }
        if let Some(wait) = self.coordination.as_ref().and_then(|given| given.takeover.flatten()) {
            let is_fenced = carriers.mode.is_journaled() && carriers.store.group_store().is_some();
            match carriers.coordinator.takeover().filter(|_| is_fenced) {
                Some(takeover) => takeover.enable(wait),
                None => tracing::warn!(
                    "takeover has no effect, because it requires durability and a built-in store and \
                     coordinator; this replica's chats fail over when its lease expires"
                ),
            }
        }
        let routes = Routes::new(self.routes);
        let people = Switches {
            access: self.access.is_some(),
            person: routes.with_person().is_some(),
            history: self.remembered,
        };
        let drain = Drain::new(providers.keys());
        let services = Services {
            people,
            flows: flows.iter().map(|(name, flow)| (*name, flow.plan.version)).collect(),
            signals,
            page: self.page,
            send_hooks: self.send_hooks,
            metrics: WorkMetrics::new(providers.keys()),
            health: health::Health::new(providers.keys(), self.external),
            begin_turn: OnceLock::new(),
            platforms: providers.iter().map(|(id, one)| (id.clone(), one.platform())).collect(),
            providers,
            clock: carriers.coordinator.clock(),
            update_queues: Default::default(),
            running_calls: RunningCalls::new(carriers.coordinator.clock()),
            calendar: Calendar { zone, clock: carriers.coordinator.clock() },
            scheduler: self.scheduler.unwrap_or_else(|| carriers.coordinator.clone()),
            store: carriers.store,
            coordinator: carriers.coordinator,
            coordinated: self.coordination.is_some(),
            mode: carriers.mode,
            turn_wait: carriers.turn_wait,
            step_timeout: carriers.step_timeout,
            stop_within: carriers.stop_within,
            sticky: carriers.sticky,
            on_unknown: self.on_unknown,
            leads: watch::channel(BTreeMap::new()).0,
            connected: watch::channel(BTreeMap::new()).0,
            retained_leads: parking_lot::Mutex::default(),
            events: Emitter::new(),
            activity: Activity::default(),
            chats: LiveChats::new(self.unload_after),
            intake: Intake::new(),
            prune_causes: tokio::sync::Notify::new(),
            pulse: Pulse::default(),
            sender: Sender::default(),
            phase: watch::channel(Phase::Open).0,
            drain,
            closing: tokio::sync::watch::channel(false).0,
            turns: Arc::new(Semaphore::new(TURNS_AT_ONCE_MAX)),
            pauses: Semaphore::new(PAUSES_AT_ONCE_MAX),
            stream_commits: Semaphore::new(STREAM_COMMITS_AT_ONCE_MAX),
            tasks: Tasks::default(),
        };
        let runtime = Runtime {
            services: Arc::new(services),
            routes,
            gate: self.access.map(Gate::new),
            hooks: self.hooks,
            answers: self.answers,
            flows,
            conversation_timeout: self.conversation_timeout,
            say_on_failure: self.say_on_failure,
            retry_if: self.retry_if,
            handover: carriers.handover,
            watch: StepTimer::new(carriers.step_timeout),
            apart: Apart::default(),
            overrides: self.overrides,
            outages: Outages::default(),
            postponed: Postponed::default(),
        };
        Ok(Bot::new(runtime, jobs, carriers.provider_session, carriers.provider_down))
    }

    /// Who coordinates and who stores; `None` where a fault says why not.
    fn carriers(&self, faults: &mut Vec<Fault>) -> Option<Carriers> {
        let carriers = match &self.coordination {
            Some(coordination) => self.shared_carriers(coordination, faults)?,
            None => Carriers::private(self.store.clone()),
        };
        let keeps = carriers.store.supports(Feature::Durability);
        for provider in self.providers.iter().filter(|p| p.capabilities().listed > 0 && !keeps) {
            faults.push(Fault::NotListed { id: provider.id().to_owned() });
        }
        Some(carriers)
    }

    fn shared_carriers(
        &self,
        coordination: &Coordination,
        faults: &mut Vec<Fault>,
    ) -> Option<Carriers> {
        let ttl = coordination.handover.ttl.unwrap_or(Duration::MAX);
        let timeout = self.conversation_timeout.unwrap_or(Duration::MAX);
        for (option, given) in [
            ("turn_wait", coordination.turn_wait),
            ("step_timeout", coordination.step_timeout),
            ("shutdown_timeout", coordination.stop_within),
            ("handover.ttl", ttl),
            ("conversation_timeout", timeout),
        ] {
            if given.is_zero() {
                let allowed = "use a duration greater than zero";
                faults.push(Fault::Option { option, given: format!("{given:?}"), allowed });
            }
        }
        let Some(store) = self.store.clone() else {
            faults.push(Fault::NoStore);
            return None;
        };
        let coordinator = coordination.coordinator.clone();
        if coordinator.prefix() != store.prefix() {
            faults.push(Fault::PrefixesDiffer {
                coordinator: coordinator.prefix().to_string(),
                store: store.prefix().to_string(),
            });
        }
        let stores = store.supports(Feature::Durability) && store.supports(Feature::AtomicCommit);
        let can = stores && coordinator.journals();
        if coordination.durability == Some(Durability::On) && !can {
            let lacking = if stores { "the coordinator" } else { "the store" };
            faults.push(Fault::NotDurable { lacking });
        }
        Some(Carriers {
            mode: if can && coordination.durability != Some(Durability::Off) {
                CommitMode::Journaled
            } else if store.supports(Feature::AtomicCommit) {
                CommitMode::Direct
            } else {
                CommitMode::Unfenced
            },
            store,
            coordinator,
            turn_wait: coordination.turn_wait,
            step_timeout: coordination.step_timeout,
            stop_within: coordination.stop_within,
            sticky: coordination.sticky,
            handover: coordination.handover.clone(),
            provider_session: coordination.provider_session,
            provider_down: coordination.provider_down,
        })
    }
}

impl Carriers {
    /// One process (guarantee A1): turns by a hub of its own. It is durable in the sense that one commit
    /// ends a turn, though nothing survives the process. A store of the user's own cannot judge
    /// that hub's fences; it is written under the local check and compare-and-set alone.
    fn private(store: Option<Arc<dyn Store>>) -> Self {
        let hub = MemoryHub::new();
        let prefix = store.as_ref().map_or_else(MemoryHub::default_prefix, |s| s.prefix().clone());
        let own = store.is_none();
        let store = store.unwrap_or_else(|| Arc::new(hub.store(prefix.clone())));
        let options = CoordinatorOptions::default();
        Self {
            coordinator: Arc::new(MemoryCoordinator::with(&hub, prefix, options)),
            store,
            mode: if own { CommitMode::Journaled } else { CommitMode::Unfenced },
            turn_wait: Duration::from_secs(120),
            step_timeout: Duration::from_secs(60),
            stop_within: STOP_WITHIN,
            // Nobody else is there, and a turn costs no commit.
            sticky: None,
            handover: Handover::default(),
            provider_session: ProviderSession::Shared,
            provider_down: Duration::from_secs(60),
        }
    }
}

/// Who carries the bot.
pub(crate) struct Carriers {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) mode: CommitMode,
    pub(crate) turn_wait: Duration,
    pub(crate) step_timeout: Duration,
    pub(crate) stop_within: Duration,
    pub(crate) sticky: Option<Sticky>,
    pub(crate) handover: Handover,
    pub(crate) provider_session: ProviderSession,
    pub(crate) provider_down: Duration,
}
