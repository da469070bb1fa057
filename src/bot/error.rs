//! What goes wrong in a bot, typed by what its author can do about it.

mod exception;
mod no_retry;
mod retry_after;
mod runtime;
mod service;
mod signal;
mod stream;

use std::sync::Arc;
use std::time::Duration;

use crate::content::ContentError;
use crate::coordinator::error::{CoordinationError, LostReason};
use crate::provider::SendError;
use crate::store::{CommitError, StoreError};

pub(crate) use exception::Exception;
pub use no_retry::NoRetry;
pub use retry_after::RetryAfter;
pub use runtime::RuntimeError;
pub(crate) use runtime::{CONVERSATION_STEP, during_call, step_place};
pub(crate) use service::ServiceFailure;
pub use service::{ServiceCrashed, ServiceDown};
pub use signal::SignalError;
pub use stream::StreamError;

/// A boxed error. Handlers and steps can fail with any error type.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The result type of handlers and steps. The `?` operator converts any error into it.
pub type Result<T = (), E = BoxError> = std::result::Result<T, E>;

/// The errors of one chain of sources that are searched, because a chain can be a cycle.
const SOURCES_MAX: usize = 32;

/// A reference-counted error that several event listeners can share.
pub type SharedError = Arc<dyn std::error::Error + Send + Sync>;

/// An error from sending a reply.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// This replica lost the chat's turn, and another replica may now be handling the chat.
    #[error("the turn for {chat} was lost ({reason:?}); stop handling this message")]
    LeaseLost {
        /// The chat key.
        chat: String,
        /// The reason that the turn was lost.
        reason: LostReason,
    },
    /// The bot has no provider for the chat's channel.
    #[error("no provider named {channel:?}; add it with Bot::builder().provider(..)")]
    NoProvider {
        /// The channel, which is a provider's id.
        channel: String,
    },
    /// The reply exceeds the size limit for stored values.
    #[error("the reply is {bytes} bytes, but the limit is {max}; split it or send a link")]
    TooLarge {
        /// The reply's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The platform does not support the content.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The provider failed to send the reply. With durability, the outbox sends the reply later, so
    /// this error is returned only by a question that is waiting for an answer.
    #[error(transparent)]
    Provider(#[from] SendError),
    /// The reply or its attachment could not be written to the store.
    #[error(transparent)]
    Store(#[from] CommitError),
    /// A [`before_send`](crate::BotBuilder::before_send) hook failed, so the reply was not sent.
    #[error("the reply was not sent because a before_send hook failed: {why}")]
    Hook {
        /// What the hook did wrong.
        why: String,
    },
}

impl ReplyError {
    /// Returns `true` if the same call may succeed later in this turn.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Provider(SendError::RateLimited { .. } | SendError::Transport { .. }) => true,
            Self::Store(error) => error.is_retryable(),
            _ => false,
        }
    }
}

/// An error from a [`Convo`](crate::Convo) method or a question.
///
/// Once a conversation is interrupted, every later call returns the same error. The runtime records
/// the cause itself, so it does not matter which error the step returns.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConvoError {
    /// This replica lost the chat's turn. The next holder resumes from the checkpoint.
    #[error(
        "the turn for {chat} was lost ({reason:?}); return from the step so that the next \
         holder can resume"
    )]
    LeaseLost {
        /// The chat key.
        chat: String,
        /// The reason that the turn was lost.
        reason: LostReason,
    },
    /// The user canceled the conversation. See [`Flow::cancel_on`](crate::Flow::cancel_on).
    #[error("the user canceled the conversation")]
    Cancelled,
    /// The user did not answer in time.
    #[error("the conversation timed out waiting for an answer")]
    TimedOut,
    /// The user gave too many invalid answers. If the step returns this error, the conversation
    /// ends.
    #[error(
        "no valid answer after {attempts} attempts; handle this error, or return it to end the \
         conversation"
    )]
    AttemptsExhausted {
        /// The number of invalid answers.
        attempts: u32,
    },
    /// The requested sleep is at least as long as the step timeout, so the step could never finish.
    #[error(
        "cannot sleep for {asked:?} because the step timeout is {settle:?}; increase \
             step_timeout, or make the flow persistent and enable durability"
    )]
    SleepTooLong {
        /// The requested sleep duration.
        asked: Duration,
        /// The step timeout.
        settle: Duration,
    },
    /// A message could not be sent. A question also returns this error if the platform rejects it
    /// later, while the step is waiting for the answer.
    #[error(transparent)]
    Send(ReplyError),
    /// The step cannot wait for a signal.
    #[error(transparent)]
    Signal(#[from] SignalError),
    /// The step cannot store another answer, sleep or signal. If the step returns this error, the
    /// conversation ends, and the user is notified.
    #[error(
        "the conversation has reached the limit of {max} answers, sleeps and signals or \
         {bytes_max} bytes in one step; continue with `enter`, or in Rust with `goto`"
    )]
    TooLong {
        /// The maximum number of stored answers, timeouts, sleeps and signals.
        max: usize,
        /// The limit on their total size in bytes.
        bytes_max: usize,
    },
    /// The data passed to [`Ask::about`](crate::bot::Ask::about) cannot be serialized.
    #[error("failed to serialize the question's `about`: {why}; pass data that JSON can represent")]
    InvalidAbout {
        /// The serializer's error.
        why: String,
    },
}

impl ConvoError {
    /// Returns `true` if the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Send(error) if error.is_retryable())
    }
}

impl From<ReplyError> for ConvoError {
    fn from(error: ReplyError) -> Self {
        match error {
            ReplyError::LeaseLost { chat, reason } => Self::LeaseLost { chat, reason },
            error => Self::Send(error),
        }
    }
}

/// An error from starting a flow.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum EnterError {
    /// The flow is not registered with this bot.
    #[error("this bot has no flow {flow:?}; add it with Bot::builder().flow(..)")]
    UnknownFlow {
        /// The flow's name.
        flow: String,
    },
    /// The handler has already entered a flow. A chat can have only one conversation at a time.
    #[error(
        "this handler has already entered the flow {entered:?}; a chat can be in only one flow \
         at a time"
    )]
    AlreadyEntered {
        /// The name of the flow that was entered first.
        entered: String,
    },
    /// A flow with this name is registered with a different state type.
    #[error(
        "the flow {flow:?} is registered with a different state type; give each flow a unique \
         name"
    )]
    OtherState {
        /// The flow's name.
        flow: String,
    },
    /// The flow's state could not be serialized or deserialized.
    #[error("failed to serialize or deserialize the state of flow {flow:?}: {why}")]
    State {
        /// The flow's name.
        flow: String,
        /// The serialization error.
        why: String,
    },
    /// Some nodes run a version that cannot start flows from a [`BotHandle`](super::BotHandle).
    #[error(
        "cannot enter a flow from a BotHandle until all nodes are upgraded; finish the \
             upgrade"
    )]
    OldReplicas,
    /// Starting a flow from a [`BotHandle`](super::BotHandle) requires durability.
    #[error(
        "entering a flow from a BotHandle requires durability; use a store and a \
             coordinator that support Durability::On"
    )]
    NotDurable,
    /// The chat key or the request is invalid.
    #[error("cannot enter a flow in chat {chat}: {why}")]
    Chat {
        /// The chat key that was passed.
        chat: String,
        /// The validation error.
        why: String,
    },
    /// The write to the store failed. Only [`BotHandle::enter`](super::BotHandle::enter) returns
    /// this.
    #[error(transparent)]
    Store(#[from] CommitError),
}

/// An error from reading or updating user state or shared state.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum UserError {
    /// The state could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state could not be written.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The state could not be serialized.
    #[error("failed to serialize the state {user}: {why}")]
    Unserialisable {
        /// The key of the state's row.
        user: String,
        /// The serialization error.
        why: String,
    },
    /// Every attempt to update the state conflicted with another writer.
    #[error("failed to update the state {user} after {tries} write conflicts; retry later")]
    Contended {
        /// The key of the state's row.
        user: String,
        /// The number of attempts.
        tries: u32,
    },
}

/// The error returned by [`BotBuilder::build`](crate::BotBuilder::build). It lists every problem in
/// the bot's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuildError {
    /// The problems that were found.
    pub faults: Vec<Fault>,
}

impl std::fmt::Display for BuildError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "failed to build the bot:")?;
        for fault in &self.faults {
            write!(f, "\n- {fault}")?;
        }
        Ok(())
    }
}

impl std::error::Error for BuildError {}

/// One problem in a bot's configuration. See [`BuildError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The bot has no provider.
    #[error("the bot has no provider; add one with .provider(..)")]
    NoProvider,
    /// Two providers have the same id.
    #[error("two providers have the id {id:?}; give each a unique id")]
    ProviderTwice {
        /// The duplicate id.
        id: String,
    },
    /// A provider's id is invalid.
    #[error("provider {id:?}: {why}")]
    ProviderName {
        /// The invalid id.
        id: String,
        /// The validation error.
        why: String,
    },
    /// Two flows have the same name.
    #[error("two flows are named {flow:?}; give each a unique name")]
    FlowTwice {
        /// The duplicate name.
        flow: String,
    },
    /// A flow has no steps, two steps with the same name, or a step timeout of zero.
    #[error("flow {flow:?}: {why}")]
    FlowSteps {
        /// The flow's name.
        flow: String,
        /// The problem with the steps.
        why: String,
    },
    /// Two handlers have the same route.
    #[error("two handlers are registered for {route}, so the second would never run; remove one")]
    RouteTwice {
        /// A description of the route.
        route: String,
    },
    /// A route is invalid and can never match.
    #[error("route {route}: {why}")]
    Route {
        /// A description of the route.
        route: String,
        /// The validation error.
        why: String,
    },
    /// An option's value is out of range.
    #[error("{option} is {given}; {allowed}")]
    Option {
        /// The option's name.
        option: &'static str,
        /// The invalid value.
        given: String,
        /// A description of the valid values.
        allowed: &'static str,
    },
    /// Durability is enabled, but the store or coordinator does not support it.
    #[error(
        "durability is on, but {lacking} does not support a journal; use a cluster's store \
             and coordinator, or Durability::Off"
    )]
    NotDurable {
        /// `the store` or `the coordinator`.
        lacking: &'static str,
    },
    /// Coordination is enabled, but no store is set.
    #[error("coordination requires a shared store; set one with .store(..)")]
    NoStore,
    /// The coordinator and the store use different namespaces.
    #[error(
        "the coordinator's prefix is {coordinator:?}, but the store's is {store:?}; use the \
         same prefix"
    )]
    PrefixesDiffer {
        /// The coordinator's prefix.
        coordinator: String,
        /// The store's prefix.
        store: String,
    },
    /// A job's id is invalid.
    #[error("invalid job id {id:?}: {why}")]
    JobId {
        /// The invalid id.
        id: String,
        /// The validation error.
        why: String,
    },
    /// Two jobs have the same id.
    #[error("two jobs have the id {id:?}; give each a unique id")]
    JobTwice {
        /// The duplicate id.
        id: String,
    },
    /// A job's period or cron expression is invalid.
    #[error("job {job}: {why}")]
    JobWhen {
        /// A description of the job.
        job: String,
        /// The validation error.
        why: String,
    },
    /// A job's time zone is unknown.
    #[error("job {job}: unknown time zone {zone:?}; use an IANA name such as Europe/Berlin")]
    JobZone {
        /// A description of the job.
        job: String,
        /// The unknown time zone.
        zone: String,
    },
    /// A job's cron expression matches no future time.
    #[error(
        "job {job} would never run because no future time matches; correct the cron expression"
    )]
    JobNever {
        /// A description of the job.
        job: String,
    },
    /// A job is durable, but the store does not support scheduled tasks.
    #[error(
        "job {job} has an id, but the store does not support durable jobs; use a cluster's \
         store, or remove the id"
    )]
    JobNotDurable {
        /// A description of the job.
        job: String,
    },
    /// The scheduler and the store use different namespaces.
    #[error(
        "the scheduler's prefix is {scheduler:?}, but the store's is {store:?}; use the same \
         prefix"
    )]
    SchedulerPrefix {
        /// The scheduler's prefix.
        scheduler: String,
        /// The store's prefix.
        store: String,
    },
    /// A provider lists its replies in the store, but the store has no outbox.
    #[error(
        "provider {id:?} needs an outbox for its reply list, but the store has no outbox; use a \
         store that supports Feature::Durability"
    )]
    NotListed {
        /// The provider's id.
        id: String,
    },
    /// A provider's settings are invalid, for example because a secret is empty.
    #[error("provider {id:?}: {why}")]
    ProviderSettings {
        /// The provider's id.
        id: String,
        /// The problem and its fix.
        why: String,
    },
}

/// An error from starting or stopping a bot.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum BotError {
    /// The bot was already started. A bot can start only once.
    #[error("the bot has already been started; build a new one to start again")]
    Started,
    /// The coordinator failed.
    #[error(transparent)]
    Coordination(#[from] CoordinationError),
}

/// What a panic said.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "panic without a message".into())
}
