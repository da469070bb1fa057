//! How a bot is put together; every fault is found here, at once, and none later.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::Bot;
use super::activity::Activity;
use super::context::Ctx;
use super::conversation::convo::Convo;
use super::conversation::flow::{AnyFlow, Flow};
use super::conversation::flow_id::{FlowId, State};
use super::conversation::script::Dialogue;
use super::coordination::{Coordination, STOP_WITHIN};
use super::delivery::intake::Intake;
use super::delivery::send_state::Sender;
use super::error::{BuildError, Fault, Result, RuntimeError};
use super::events::Emitter;
use super::handler::{AnyHandler, Cloned, Handler};
use super::handover::Handover;
use super::hooks::{AnyHook, ClonedHook, Hook, Pass};
use super::options::{Durability, OnUnknown, ProviderSession};
use super::people::access::{Access, Gate};
use super::people::{Switches, history};
use super::route::{Route, Routes};
use super::runtime::drain::Drain;
use super::runtime::interrupted::Apart;
use super::runtime::live_chats::LiveChats;
use super::runtime::services::Services;
use super::runtime::services::{PAUSES_AT_ONCE_MAX, Phase, TURNS_AT_ONCE_MAX};
use super::runtime::step_timer::StepTimer;
use super::runtime::{RetryIf, Runtime};
use super::schedule::Scheduled;
use super::schedule::job::Job;
use super::schedule::tick::{AnyJobHandler, JobHandler, Tick};
use crate::clock::SystemClock;
use crate::content::Content;
use crate::coordinator::{Coordinator, CoordinatorOptions, MemoryCoordinator, Pulse, Sticky};
use crate::group::MemoryHub;
use crate::provider::Provider;
use crate::store::{Feature, Store};
use crate::task::Tasks;
use crate::watch;

/// Collects what a bot is made of. See [`Bot`] for a whole example.
#[must_use = "a bot is made by build()"]
#[derive(Default)]
pub struct BotBuilder {
    providers: Vec<Arc<dyn Provider>>,
    store: Option<Arc<dyn Store>>,
    coordination: Option<Coordination>,
    routes: Vec<(Route, Box<dyn AnyHandler>)>,
    hooks: Vec<Box<dyn AnyHook>>,
    flows: Vec<AnyFlow>,
    conversation_timeout: Option<Duration>,
    unload_after: Option<Duration>,
    jobs: Vec<(Job, Box<dyn AnyJobHandler>)>,
    scheduler: Option<Arc<dyn Coordinator>>,
    on_unknown: OnUnknown,
    say_on_failure: Option<Content>,
    retry_if: Option<RetryIf>,
    access: Option<Access>,
    remembered: usize,
}

impl fmt::Debug for BotBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BotBuilder")
            .field("routes", &self.routes.iter().map(|(route, _)| route).collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl BotBuilder {
    /// Adds a transport. An `Arc` of one is one too.
    pub fn provider(mut self, provider: impl Provider) -> Self {
        self.providers.push(Arc::new(provider));
        self
    }

    /// What it keeps its data in; a private one in memory where none is given.
    pub fn store(mut self, store: impl Store) -> Self {
        self.store = Some(Arc::new(store));
        self
    }

    /// Shares its chats with other replicas (guarantee A2). Without it the bot is one process.
    pub fn coordination(mut self, coordination: Coordination) -> Self {
        self.coordination = Some(coordination);
        self
    }

    /// Adds a flow.
    pub fn flow<S: State>(mut self, flow: Flow<S>) -> Self {
        self.flows.push(flow.into_any());
        self
    }

    /// Adds a conversation that is one async function from beginning to end. It is entered like a
    /// flow and lives in the memory of the replica that entered it: where another one takes the
    /// chat, the [`Handover`]'s fallback decides. See [`Flow::of_one_piece`] for its options.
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

    /// How long a question waits for its answer where neither it nor its flow says anything else;
    /// then the conversation ends. Without it, for ever.
    pub fn conversation_timeout(mut self, timeout: Duration) -> Self {
        self.conversation_timeout = Some(timeout);
        self
    }

    /// A conversation of a [persistent](Flow::persistent) flow leaves memory once its chat has been silent for so
    /// long, a second at least. The next message continues it from its checkpoint, as on another replica: the step
    /// runs again up to its question, silently. Without this, each conversation takes memory until it ends.
    ///
    /// One that has a timeout running, or waits at a later question of its step, stays.
    pub fn unload_after(mut self, silence: Duration) -> Self {
        self.unload_after = Some(silence);
        self
    }

    /// Adds a hook: it sees every message under its turn, before the conversation or the handler,
    /// may change what they see ([`Ctx::set_text`] and others), and may stop it. Hooks run in the
    /// order they were added; what they made of an answer that a checkpoint keeps travels with it,
    /// and they do not run for it again.
    ///
    /// ```
    /// use botmesh::bot::{Bot, Pass};
    ///
    /// let bot = Bot::builder()
    ///     .before_message(async |ctx| Ok(if ctx.text() == "/mute" { Pass::Stop } else { Pass::On }));
    /// ```
    pub fn before_message<F>(mut self, hook: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Ctx) -> Result<Pass> + for<'a> Hook<'a>,
    {
        self.hooks.push(Box::new(ClonedHook(hook)));
        self
    }

    /// Adds a handler: an async function or closure of `&mut Ctx`.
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

    /// Runs this on every replica at multiples of a period: `30s`, `5m`. Shorthand for
    /// [`BotBuilder::job`] with [`Job::every`].
    pub fn every<F>(self, period: impl Into<String>, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Tick) -> Result + for<'a> JobHandler<'a>,
    {
        self.job(Job::every(period), handler)
    }

    /// Runs this on every replica at the times of a cron expression in UTC. Shorthand for
    /// [`BotBuilder::job`] with [`Job::cron`].
    pub fn schedule<F>(self, cron: impl Into<String>, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Tick) -> Result + for<'a> JobHandler<'a>,
    {
        self.job(Job::cron(cron), handler)
    }

    /// Adds a job: an async function or closure of `&mut Tick`. One with an id is durable: each
    /// occurrence runs on one replica (guarantee G4). See [`Job`].
    pub fn job<F>(mut self, job: Job, handler: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Tick) -> Result + for<'a> JobHandler<'a>,
    {
        self.jobs.push((job, Box::new(Cloned(handler))));
        self
    }

    /// What becomes of replies that may have arrived (default [`OnUnknown::Resend`]).
    pub fn on_unknown_delivery(mut self, on_unknown: OnUnknown) -> Self {
        self.on_unknown = on_unknown;
        self
    }

    #[doc(hidden)]
    pub fn on_unknown(self, on_unknown: OnUnknown) -> Self {
        self.on_unknown_delivery(on_unknown)
    }

    /// What the user is told when their message is given up: its handler failed at each attempt, or ended
    /// the process. Said once, by whichever replica is there. Without it they are told nothing.
    pub fn failure_message(mut self, content: impl Into<Content>) -> Self {
        self.say_on_failure = Some(content.into());
        self
    }

    #[doc(hidden)]
    pub fn say_on_failure(self, content: impl Into<Content>) -> Self {
        self.failure_message(content)
    }

    /// Which messages are handled again after their handler or step failed, by the error and the number of the
    /// attempt, from 1 (default: all, five times in 40 s). One that is not is given up at once, as one whose
    /// attempts are over: it becomes a dead letter.
    ///
    /// ```
    /// use botmesh::bot::{Bot, RuntimeError};
    ///
    /// // What does not parse now will not parse in a minute.
    /// let hopeless = |error: &RuntimeError| error.to_string().contains("not a number");
    /// let bot = Bot::builder().retry_if(move |error, attempt| attempt < 3 && !hopeless(error));
    /// ```
    pub fn retry_if(
        mut self,
        again: impl Fn(&RuntimeError, u32) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.retry_if = Some(Box::new(again));
        self
    }

    /// Who may talk to the bot, and how much. Without it, everybody.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use botmesh::bot::{Access, Bot};
    ///
    /// let access = Access::everybody().limit(20, Duration::from_secs(60)).say_on_limit("Slowly, please.");
    /// let bot = Bot::builder().access(access);
    /// ```
    pub fn access(mut self, access: Access) -> Self {
        self.access = Some(access);
        self
    }

    /// Remembers the last so many messages of each chat, the bot's own among them, 100 at most:
    /// [`Ctx::history`] has them.
    pub fn keep_history(mut self, messages: usize) -> Self {
        self.remembered = messages.min(history::MESSAGES_MAX);
        self
    }

    #[doc(hidden)]
    pub fn remember(self, messages: usize) -> Self {
        self.keep_history(messages)
    }

    /// By whose sessions durable jobs are claimed, where it is not the coordinator of the chats: one
    /// with a longer lease, say, for a replica that may freeze. It is opened and closed with the
    /// bot, and belongs to the store's group and prefix.
    pub fn scheduler(mut self, coordinator: impl Coordinator) -> Self {
        self.scheduler = Some(Arc::new(coordinator));
        self
    }

    /// This provider instead of all that were added.
    pub(crate) fn only_provider(mut self, provider: impl Provider) -> Self {
        self.providers = vec![Arc::new(provider)];
        self
    }

    /// Makes the bot, or says everything that is wrong with it.
    pub async fn build(mut self) -> Result<Bot, BuildError> {
        let mut faults = Vec::new();
        let providers = self.check_providers(&mut faults);
        let flows = self.check_flows(&mut faults);
        self.check_routes(&mut faults);
        let carriers = self.carriers(&mut faults);
        let jobs = self.check_jobs(carriers.as_ref(), &mut faults);
        let Some(carriers) = carriers.filter(|_| faults.is_empty()) else {
            return Err(BuildError { faults });
        };
        if !carriers.store.is_shared() && self.coordination.is_some() {
            tracing::warn!("the store is not shared: each replica sees data of its own");
        }
        if !carriers.store.supports(Feature::CheckpointCas) {
            tracing::warn!(
                "the store has no compare-and-set checkpoints: they are fenced locally only"
            );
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
            begin_turn: OnceLock::new(),
            platforms: providers.iter().map(|(id, one)| (id.clone(), one.platform())).collect(),
            providers,
            clock: carriers.coordinator.clock(),
            scheduler: self.scheduler.unwrap_or_else(|| carriers.coordinator.clone()),
            store: carriers.store,
            coordinator: carriers.coordinator,
            coordinated: self.coordination.is_some(),
            durable: carriers.durable,
            fenced_store: carriers.fenced_store,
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
            pulse: Pulse::default(),
            sender: Sender::default(),
            phase: watch::channel(Phase::Open).0,
            drain,
            closing: tokio::sync::watch::channel(false).0,
            turns: Arc::new(Semaphore::new(TURNS_AT_ONCE_MAX)),
            pauses: Semaphore::new(PAUSES_AT_ONCE_MAX),
            tasks: Tasks::default(),
        };
        let runtime = Runtime {
            services: Arc::new(services),
            jobs,
            routes,
            gate: self.access.map(Gate::new),
            hooks: self.hooks,
            flows,
            conversation_timeout: self.conversation_timeout,
            say_on_failure: self.say_on_failure,
            retry_if: self.retry_if,
            handover: carriers.handover,
            watch: StepTimer::new(carriers.step_timeout),
            apart: Apart::default(),
        };
        Ok(Bot::new(runtime, carriers.provider_session, carriers.provider_down))
    }

    fn check_providers(&self, faults: &mut Vec<Fault>) -> BTreeMap<String, Arc<dyn Provider>> {
        let mut providers: BTreeMap<String, Arc<dyn Provider>> = BTreeMap::new();
        for provider in &self.providers {
            let id = provider.id().to_owned();
            if let Err(error) = crate::types::check_name("a provider's id", &id) {
                faults.push(Fault::ProviderName { id, why: error.to_string() });
            } else if providers.insert(id.clone(), provider.clone()).is_some() {
                faults.push(Fault::ProviderTwice { id });
            }
        }
        if self.providers.is_empty() {
            faults.push(Fault::NoProvider);
        }
        providers
    }

    fn check_flows(&self, faults: &mut Vec<Fault>) -> HashMap<&'static str, AnyFlow> {
        let mut flows = HashMap::new();
        for flow in &self.flows {
            let name = flow.plan.name;
            let steps = flow.steps();
            let mut seen = HashSet::new();
            if let Some(twice) = steps.iter().find(|step| !seen.insert(**step)) {
                let why = format!("two steps are named {twice:?}");
                faults.push(Fault::FlowSteps { flow: name.to_owned(), why });
            }
            if steps.is_empty() {
                let why = "it has no steps".to_owned();
                faults.push(Fault::FlowSteps { flow: name.to_owned(), why });
            }
            if flows.insert(name, flow.clone()).is_some() {
                faults.push(Fault::FlowTwice { flow: name.to_owned() });
            }
        }
        flows
    }

    fn check_routes(&self, faults: &mut Vec<Fault>) {
        let mut seen = HashSet::new();
        for (route, _) in &self.routes {
            if !seen.insert(route) {
                faults.push(Fault::RouteTwice { route: route.to_string() });
            }
            if let Some(why) = route.fault() {
                faults.push(Fault::Route { route: route.to_string(), why });
            }
        }
    }

    fn check_jobs(
        &mut self,
        carriers: Option<&Carriers>,
        faults: &mut Vec<Fault>,
    ) -> Vec<Arc<Scheduled>> {
        let clock = carriers.map_or_else(SystemClock::shared, |found| found.coordinator.clock());
        if let (Some(scheduler), Some(carriers)) = (&self.scheduler, carriers)
            && scheduler.prefix() != carriers.store.prefix()
        {
            let (scheduler, store) = (scheduler.prefix(), carriers.store.prefix());
            let (scheduler, store) = (scheduler.to_string(), store.to_string());
            faults.push(Fault::SchedulerPrefix { scheduler, store });
        }
        let keeps = carriers.is_none_or(|carriers| carriers.store.supports(Feature::Tasks));
        let (mut jobs, mut ids) = (Vec::new(), HashSet::new());
        for (job, handler) in std::mem::take(&mut self.jobs) {
            if let Some(id) = job.durable_id().map(str::to_owned) {
                if !keeps {
                    faults.push(Fault::JobNotDurable { job: job.to_string() });
                }
                if !ids.insert(id.clone()) {
                    faults.push(Fault::JobTwice { id });
                }
            }
            if let Some(schedule) = job.check(clock.wall_ms(), faults) {
                jobs.push(Arc::new(Scheduled { job, schedule, handler }));
            }
        }
        jobs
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
            ("settle", coordination.step_timeout),
            ("stop_within", coordination.stop_within),
            ("handover.ttl", ttl),
            ("conversation_timeout", timeout),
        ] {
            if given.is_zero() {
                let allowed = "give it a time above zero";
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
            durable: can && coordination.durability != Some(Durability::Off),
            fenced_store: store.supports(Feature::AtomicCommit),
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
            durable: own,
            fenced_store: own,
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
    pub(crate) durable: bool,
    pub(crate) fenced_store: bool,
    pub(crate) turn_wait: Duration,
    pub(crate) step_timeout: Duration,
    pub(crate) stop_within: Duration,
    pub(crate) sticky: Option<Sticky>,
    pub(crate) handover: Handover,
    pub(crate) provider_session: ProviderSession,
    pub(crate) provider_down: Duration,
}
