//! A flow: steps over a state, as its author writes it and as the runtime drives it.

use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::code::{AnyCode, BeginError, Migrate, Running, Scripted, StartPoint, Talk, Typed};
use super::convo::Convo;
use super::core::Core;
use super::fingerprint;
use super::flow_id::{FlowId, State};
use super::script::{Dialogue, Script};
use super::steps::{Next, Steps};
use crate::bot::error::{Result, panic_text};
use crate::content::is_same_word;

/// A flow, before it is given to [`BotBuilder::flow`](crate::bot::builder::BotBuilder::flow).
///
/// The unit of hand-over is the step: one that runs again on another replica starts from the state
/// at its entry. What it *said* is not said again (with durability); what it *did* outside is done
/// again, so do it last in its step, or make it harmless to repeat.
pub struct Flow<S> {
    code: Typed<S>,
    plan: FlowOptions,
    state: PhantomData<fn(S)>,
}

impl<S> fmt::Debug for Flow<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flow").field("plan", &self.plan).finish_non_exhaustive()
    }
}

/// What is said about a flow besides its code.
#[derive(Clone, Debug)]
pub(crate) struct FlowOptions {
    pub(crate) name: &'static str,
    pub(crate) persistent: bool,
    /// One function without steps: it can be left a note about, not continued.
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
}

impl FlowOptions {
    fn new(name: &'static str, stackful: bool) -> Self {
        Self {
            name,
            persistent: false,
            stackful,
            cancel: Vec::new(),
            back: Vec::new(),
            timeout: None,
            timeout_text: None,
            version: 1,
        }
    }

    /// Whether somebody who says this wants to go back.
    pub(crate) fn goes_back(&self, said: &str) -> bool {
        !self.stackful && self.back.iter().any(|word| is_same_word(word, said))
    }
}

impl<S: State> Flow<S> {
    /// The flow of that id, run by an async function or closure.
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
        Self { code, plan: FlowOptions::new(id.name, false), state: PhantomData }
    }

    /// A conversation that is one function from beginning to end, without steps: what
    /// [`BotBuilder::conversation`](crate::bot::builder::BotBuilder::conversation) makes, with options.
    ///
    /// It lives in the memory of one replica, since its stack cannot be stored. Where another
    /// replica takes the chat, the [`Handover`](crate::bot::handover::Handover)'s fallback decides.
    pub fn from_fn<F>(id: FlowId<S>, dialogue: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Convo<S>) -> Result + for<'a> Dialogue<'a, S>,
    {
        let code = Typed::new(Talk { dialogue, kinds: PhantomData::<fn(S)> });
        Self { code, plan: FlowOptions::new(id.name, true), state: PhantomData }
    }

    #[doc(hidden)]
    pub fn of_one_piece<F>(id: FlowId<S>, dialogue: F) -> Self
    where
        F: Clone + AsyncFnOnce(&mut Convo<S>) -> Result + for<'a> Dialogue<'a, S>,
    {
        Self::from_fn(id, dialogue)
    }

    /// Its checkpoint is kept until it ends: any replica continues it, after any restart. Says
    /// nothing to a conversation of one piece.
    #[must_use]
    pub fn persistent(mut self) -> Self {
        self.plan.persistent = !self.plan.stackful;
        self
    }

    /// This word ends it, at any question and however it is typed, with this reply. May be called again,
    /// for other words and languages.
    #[must_use]
    pub fn cancel_on(mut self, word: impl Into<String>, reply: impl Into<String>) -> Self {
        self.plan.cancel.push((word.into(), reply.into()));
        self
    }

    /// This word goes back by a step, at any question and however it is typed: the step before asks again, from
    /// the state that it had. May be called again, for other words. Says nothing to a conversation of one piece.
    #[must_use]
    pub fn back_on(mut self, word: impl Into<String>) -> Self {
        self.plan.back.push(word.into());
        self
    }

    /// How long its questions wait that do not say it themselves ([`within`](super::ask::Ask::within));
    /// then it ends. Without it, the bot's
    /// [`conversation_timeout`](crate::bot::builder::BotBuilder::conversation_timeout) holds.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.plan.timeout = Some(timeout);
        self
    }

    /// What is said when it ends for want of an answer; nothing by default.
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

    /// Raise it where the meaning of a step or of the state changed though their names did not:
    /// stored conversations of another version go through [`Flow::migrate`], or to the fallback.
    #[must_use]
    pub fn version(mut self, version: u32) -> Self {
        self.plan.version = version;
        self
    }

    /// Makes a state of one that an earlier version stored and that does not decode any more, or
    /// was stored under another [`Flow::version`]. `None` = it cannot; the fallback decides.
    ///
    /// ```
    /// # use botmesh::bot::{Convo, Flow, FlowId, Next, Result};
    /// # use serde::{Deserialize, Serialize};
    /// # botmesh::steps! { enum At { Name } }
    /// #[derive(Serialize, Deserialize)]
    /// struct Visit { guests: u32 }
    /// const VISIT: FlowId<Visit> = FlowId::new("visit");
    /// # async fn visit(_: At, c: &mut Convo<Visit>) -> Result<Next<At>> { c.end() }
    /// // Guests were a text once.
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
        AnyFlow { code: Arc::new(self.code), plan: self.plan, fingerprint }
    }
}

/// A flow whose state's type is forgotten.
#[derive(Clone)]
pub(crate) struct AnyFlow {
    code: Arc<dyn AnyCode>,
    pub(crate) plan: FlowOptions,
    /// Version, step names in order and the state's shape, hashed: texts do not count (guarantee C6).
    pub(crate) fingerprint: Arc<str>,
}

impl AnyFlow {
    pub(crate) fn steps(&self) -> Vec<&'static str> {
        self.code.steps()
    }

    /// Runs the author's code that reads and writes the state: a panic in it is caught here like
    /// one of a step, which nothing outlives that it left half done.
    pub(crate) fn begin(&self, core: Arc<Core>, from: StartPoint) -> Result<Running, BeginError> {
        catch_unwind(AssertUnwindSafe(|| self.code.begin(core, from))).unwrap_or_else(|panic| {
            let why = format!("its code panicked: {}", panic_text(&*panic));
            Err(BeginError::Undecodable(why))
        })
    }

    /// The state a handler entered it with, as it is stored.
    pub(crate) fn encode(&self, state: &(dyn std::any::Any + Send + Sync)) -> Option<Value> {
        catch_unwind(AssertUnwindSafe(|| self.code.encode(state))).ok().flatten()
    }
}
