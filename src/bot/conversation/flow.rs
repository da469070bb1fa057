//! A flow: steps over a state, as its author writes it and as the runtime drives it.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::code::{AnyCode, BeginError, Migrate, Running, Scripted, StartPoint, Talk, Typed};
use super::convo::Convo;
use super::core::Core;
use super::fingerprint;
use super::flow_id::{FlowId, State};
use super::script::{Dialogue, Script};
use super::steps::{Next, Steps};
use crate::bot::command::is_typed;
use crate::bot::error::{Result, SignalError, panic_text};
use crate::bot::overrides::{self, FlowOverrides};

/// A multi-step conversation. Register it with
/// [`BotBuilder::flow`](crate::bot::builder::BotBuilder::flow).
///
/// If another replica takes over the chat, it runs the current step again, starting from the state
/// that the step was entered with. With durability, the step's messages are not sent again.
/// External side effects do run again, unless you wrap them in [`Convo::once`].
#[doc(alias("Dialog", "Wizard", "Scene", "FSM"))]
pub struct Flow<S> {
    code: Typed<S>,
    plan: FlowOptions,
    overrides: Option<OverridesFn>,
    state: PhantomData<fn(S)>,
}

impl<S> fmt::Debug for Flow<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flow").field("plan", &self.plan).finish_non_exhaustive()
    }
}

/// Checks the value of the signal with this name.
pub(crate) type SignalCheck = fn(&str, &Value) -> Result<(), SignalError>;

/// Returns the settings for a stored state, or `None` if that state does not deserialize.
type OverridesFn = Arc<dyn Fn(&Value) -> Option<FlowOverrides> + Send + Sync>;

/// What is said about a flow besides its code.
#[derive(Clone, Debug)]
pub(crate) struct FlowOptions {
    pub(crate) name: &'static str,
    pub(crate) persistent: bool,
    /// One function without steps: it continues elsewhere only from a log.
    pub(crate) stackful: bool,
    /// The words that cancel, and what is said then.
    pub(crate) cancel: Vec<(String, String)>,
    /// The words that go back by a step.
    pub(crate) back: Vec<String>,
    /// How long a question waits that says nothing else; the bot's own where `None`.
    pub(crate) timeout: Option<Duration>,
    /// What is said when that time is over.
    pub(crate) timeout_text: Option<String>,
    pub(crate) version: u32,
    /// The reply to a message that arrives during a sleep or a wait for a signal.
    pub(crate) busy_text: Option<String>,
    /// The declared signals.
    pub(crate) signals: Vec<(&'static str, SignalCheck)>,
    /// How long each step may run. `None` selects the bot's limit.
    pub(crate) step_timeout: Option<Duration>,
}

impl FlowOptions {
    pub(crate) fn new(name: &'static str, stackful: bool) -> Self {
        Self {
            name,
            persistent: false,
            stackful,
            cancel: Vec::new(),
            back: Vec::new(),
            timeout: None,
            timeout_text: None,
            version: 1,
            busy_text: None,
            signals: Vec::new(),
            step_timeout: None,
        }
    }

    /// Whether somebody who says this wants to go back.
    pub(crate) fn goes_back(&self, said: &str) -> bool {
        !self.stackful && self.back.iter().any(|word| is_typed(word, said))
    }
}

impl<S: State> Flow<S> {
    /// Creates a flow from an async function or closure that runs one step per call.
    ///
    /// ```
    /// use botmesh::bot::{Convo, Flow, FlowId, Next, Result};
    /// use botmesh::steps;
    ///
    /// steps! { enum At { Name, Greet } }
    /// const HELLO: FlowId<String> = FlowId::new("hello");
    ///
    /// async fn hello(at: At, c: &mut Convo<String>) -> Result<Next<At>> {
    ///     match at {
    ///         At::Name => { c.state = c.ask("Your name?").await?; c.next() }
    ///         At::Greet => { c.say(format!("Hello, {}!", c.state)).await?; c.end() }
    ///     }
    /// }
    /// let flow = Flow::new(HELLO, hello).persistent();
    /// ```
    pub fn new<K, F>(id: FlowId<S>, script: F) -> Self
    where
        K: Steps,
        F: Clone + AsyncFnOnce(K, &mut Convo<S>) -> Result<Next<K>> + for<'a> Script<'a, S, K>,
    {
        let code = Typed::new(Scripted { script, kinds: PhantomData::<fn(S, K)> });
        Self { code, plan: FlowOptions::new(id.name, false), overrides: None, state: PhantomData }
    }

    /// Creates a conversation from a single async function without steps. This is like
    /// [`BotBuilder::conversation`](crate::bot::builder::BotBuilder::conversation), but lets you
    /// set options.
    ///
    /// By default, the conversation exists only in one replica's memory. If another replica takes
    /// over the chat, [`Handover::fallback`](crate::bot::Handover::fallback) applies. Call
    /// [`Flow::persistent`] to store the answers, so that any replica can replay the conversation.
    #[doc(alias = "of_one_piece")]
    pub fn from_fn<F>(id: FlowId<S>, dialogue: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Convo<S>) -> Result + for<'a> Dialogue<'a, S>,
    {
        let code = Typed::new(Talk { dialogue, kinds: PhantomData::<fn(S)> });
        Self { code, plan: FlowOptions::new(id.name, true), overrides: None, state: PhantomData }
    }

    #[doc(hidden)]
    pub fn of_one_piece<F>(id: FlowId<S>, dialogue: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Convo<S>) -> Result + for<'a> Dialogue<'a, S>,
    {
        Self::from_fn(id, dialogue)
    }

    /// Stores the flow's checkpoint until the flow ends, so that any replica can resume it, even
    /// after a restart.
    ///
    /// With durability, the checkpoint holds every answer of the current step, its timers and its
    /// signals. A replica resumes by running the step again with the stored answers.
    ///
    /// A flow created with [`Flow::from_fn`] is a single step, so it is replayed from its start.
    /// Without durability, this method has no effect on such a flow.
    #[doc(alias = "durable")]
    #[must_use]
    pub fn persistent(mut self) -> Self {
        self.plan.persistent = true;
        self
    }

    /// Ends the conversation and sends `reply` if the user sends `word` at any question, or
    /// during a long sleep or a wait for a signal.
    ///
    /// Case, accents and surrounding punctuation are ignored. Call this again to add more words or
    /// languages.
    #[must_use]
    pub fn cancel_on(mut self, word: impl Into<String>, reply: impl Into<String>) -> Self {
        self.plan.cancel.push((word.into(), reply.into()));
        self
    }

    /// Returns to the previous step if the user answers any question with `word`. That step asks
    /// its question again, starting from the state it was entered with.
    ///
    /// Case, accents and surrounding punctuation are ignored. Call this again to add more words.
    /// Has no effect on a flow created with [`Flow::from_fn`].
    #[must_use]
    pub fn back_on(mut self, word: impl Into<String>) -> Self {
        self.plan.back.push(word.into());
        self
    }

    /// Sets how long each question waits for an answer before the conversation ends. Defaults to
    /// the bot's [`conversation_timeout`](crate::bot::builder::BotBuilder::conversation_timeout).
    ///
    /// [`Ask::timeout`](super::ask::Ask::timeout) overrides this for one question.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.timeout = Some(timeout);
        self
    }

    /// Sets the message sent when the conversation times out. By default, nothing is sent.
    #[doc(alias = "say_on_timeout")]
    #[must_use]
    pub fn timeout_message(mut self, text: impl Into<String>) -> Self {
        self.plan.timeout_text = Some(text.into());
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn say_on_timeout(self, text: impl Into<String>) -> Self {
        self.timeout_message(text)
    }

    /// Sets how long each step of this flow may run. Defaults to the bot's
    /// [`step_timeout`](crate::bot::Coordination::step_timeout), and can be longer or shorter.
    ///
    /// The timer restarts after each answer. Time spent waiting for an answer does not count; use
    /// [`Flow::timeout`] to limit that time. A zero duration makes
    /// [`BotBuilder::build`](crate::BotBuilder::build) fail.
    #[must_use]
    pub fn step_timeout(mut self, timeout: Duration) -> Self {
        self.plan.step_timeout = Some(timeout);
        self
    }

    /// Sets the reply to a message that arrives during a long [sleep](Convo::sleep) or a
    /// [wait for a signal](Convo::wait_for). By default, nothing is sent.
    ///
    /// Cancel words and routes still work during such a wait. This reply takes the place of
    /// [`Route::Any`](crate::bot::Route::Any), and is also sent if a handler tries to enter a flow.
    #[must_use]
    pub fn busy_message(mut self, text: impl Into<String>) -> Self {
        self.plan.busy_text = Some(text.into());
        self
    }

    /// Sets a function that returns a conversation's current settings, so that they can depend on its
    /// state and change without a restart. It is called several times in each turn, and must not block.
    ///
    /// The function receives the state with which the current step was entered. The two time limits
    /// are read when a turn starts or resumes the flow, and apply until that turn ends.
    #[doc(alias("reload", "dynamic"))]
    #[must_use]
    pub fn overrides(
        mut self,
        current: impl Fn(&S) -> FlowOverrides + Send + Sync + 'static,
    ) -> Self {
        self.overrides = Some(Arc::new(move |state| Some(current(&S::deserialize(state).ok()?))));
        self
    }

    /// Declares that the signal `name` carries a `T`, so that sending a value of another type fails
    /// with [`SignalError::WrongType`].
    ///
    /// Without a declaration, the value is checked only when a step [waits](Convo::wait_for) for it.
    ///
    /// A flow that declares a signal is stored before its first step runs, which costs one commit.
    /// Any other persistent flow is stored before its first [recorded call](Convo::once) or wait.
    #[must_use]
    pub fn signal<T: DeserializeOwned>(mut self, name: &'static str) -> Self {
        let check: SignalCheck = |name, value| {
            let parsed = T::deserialize(value).map(drop);
            parsed.map_err(|error| SignalError::wrong_type::<T>(name, &error))
        };
        self.plan.signals.push((name, check));
        self
    }

    /// Sets the flow's version. Defaults to 1.
    ///
    /// Increase it when the meaning of a step or of the state changes but the names stay the same.
    /// Conversations stored under another version go through [`Flow::migrate`]. Without a
    /// migration, the [`Fallback`](crate::bot::Fallback) applies.
    #[must_use]
    pub fn version(mut self, version: u32) -> Self {
        self.plan.version = version;
        self
    }

    /// Sets a function that converts stored state from another version of the flow.
    ///
    /// It runs if the state no longer deserializes or was stored under another [`Flow::version`].
    /// If it returns `None`, the [`Fallback`](crate::bot::Fallback) applies.
    ///
    /// ```
    /// # use botmesh::bot::{Convo, Flow, FlowId, Next, Result};
    /// # use serde::{Deserialize, Serialize};
    /// # botmesh::steps! { enum At { Name } }
    /// #[derive(Serialize, Deserialize)]
    /// struct Visit { guests: u32 }
    /// const VISIT: FlowId<Visit> = FlowId::new("visit");
    /// # async fn visit(_: At, c: &mut Convo<Visit>) -> Result<Next<At>> { c.end() }
    /// // An earlier version stored `guests` as a string.
    /// let flow = Flow::new(VISIT, visit).persistent().migrate(|old| {
    ///     Some(Visit { guests: old.get("guests")?.as_str()?.parse().ok()? })
    /// });
    /// ```
    #[must_use]
    pub fn migrate(mut self, migrate: impl Fn(Value) -> Option<S> + Send + Sync + 'static) -> Self {
        let migrate: Migrate<S> = Arc::new(migrate);
        self.code.migrate = Some(migrate);
        self
    }

    pub(crate) fn into_any(self) -> AnyFlow {
        let steps = self.code.steps();
        let parts = [self.plan.version.to_string(), steps.join(","), fingerprint::of::<S>()];
        let fingerprint = fingerprint::hash(&parts.join("\n")).into();
        AnyFlow {
            code: Arc::new(self.code),
            plan: self.plan,
            overrides: self.overrides,
            fingerprint,
        }
    }
}

/// A flow whose state's type is forgotten.
#[derive(Clone)]
pub(crate) struct AnyFlow {
    code: Arc<dyn AnyCode>,
    pub(crate) plan: FlowOptions,
    overrides: Option<OverridesFn>,
    /// Version, step names in order and the state's shape, hashed: texts do not count (guarantee C6).
    pub(crate) fingerprint: Arc<str>,
}

impl AnyFlow {
    /// Returns the current settings of a conversation that is in memory.
    pub(crate) fn options(&self, core: &Core) -> Cow<'_, FlowOptions> {
        match self.overrides.as_ref().and_then(|_| core.stand().state.ok()) {
            Some(state) => self.options_for(&state),
            None => Cow::Borrowed(&self.plan),
        }
    }

    /// Returns the current settings of a conversation with this stored state.
    pub(crate) fn options_for(&self, state: &Value) -> Cow<'_, FlowOptions> {
        let current =
            self.overrides.as_ref().and_then(|current| overrides::read(|| current(state)));
        let Some(mut current) = current.flatten() else { return Cow::Borrowed(&self.plan) };
        let fixed = self.plan.clone();
        current.cancel_on.retain(|(word, _)| !word.trim().is_empty());
        let positive = |limit: Option<Duration>| limit.filter(|limit| !limit.is_zero());
        Cow::Owned(FlowOptions {
            cancel: if current.cancel_on.is_empty() { fixed.cancel } else { current.cancel_on },
            timeout: positive(current.timeout).or(fixed.timeout),
            timeout_text: current.timeout_message.or(fixed.timeout_text),
            busy_text: current.busy_message.or(fixed.busy_text),
            step_timeout: positive(current.step_timeout).or(fixed.step_timeout),
            ..fixed
        })
    }

    pub(crate) fn steps(&self) -> Vec<&'static str> {
        self.code.steps()
    }

    /// Runs the author's code that reads and writes the state: a panic in it is caught here like
    /// one of a step, which nothing outlives that it left half done.
    pub(crate) fn begin(&self, core: Arc<Core>, from: StartPoint) -> Result<Running, BeginError> {
        catch_unwind(AssertUnwindSafe(|| self.code.begin(core, from))).unwrap_or_else(|panic| {
            let why = format!("the flow panicked: {}", panic_text(&*panic));
            Err(BeginError::Undecodable(why))
        })
    }

    /// The state a handler entered it with, as it is stored.
    pub(crate) fn encode(&self, state: &(dyn std::any::Any + Send + Sync)) -> Option<Value> {
        catch_unwind(AssertUnwindSafe(|| self.code.encode(state))).ok().flatten()
    }
}
