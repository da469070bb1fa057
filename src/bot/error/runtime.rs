//! The errors that a running bot reports as events.

use std::time::Duration;

use super::{EnterError, NoRetry, ReplyError, ServiceFailure, SharedError, SignalError};
use crate::coordinator::CoordinationError;
use crate::provider::SendError;
use crate::store::{CommitError, StoreError};

/// What follows a failure while a message is handled.
const AGAIN: &str =
    "if durability is on, the message is retried, and dead-lettered if its last attempt fails";

/// Returns what follows this error of a handler or step.
fn outcome(source: &SharedError) -> &'static str {
    match ServiceFailure::of(&**source) {
        Some(ServiceFailure::Down(_)) => {
            "if durability is on, messages wait for the service and use no attempts"
        }
        Some(ServiceFailure::Crashed) => {
            "if durability is on, the message is retried, and dead-lettered if it also crashes \
             the service in isolation"
        }
        None if NoRetry::is_requested_by(&**source) => {
            "the message is not retried, and is dead-lettered if durability is on"
        }
        None => AGAIN,
    }
}

/// Returns how to raise a step timeout.
fn raise_timeout(is_default: bool) -> &'static str {
    match is_default {
        true => {
            "raise the step_timeout setting (--step-timeout), or override it for the route or flow \
             (in Rust, with Route::step_timeout or Flow::step_timeout)"
        }
        false => {
            "raise the step timeout of the route or flow (in Rust, Route::step_timeout or \
             Flow::step_timeout)"
        }
    }
}

/// The only step of an HTTP handler's conversations.
pub(crate) const CONVERSATION_STEP: &str = "conversation";

/// Names a step as its author knows it.
pub(crate) fn step_place(flow: &str, step: &str) -> String {
    match step {
        CONVERSATION_STEP => format!("the conversation {flow}"),
        _ => format!("step {step} of flow {flow}"),
    }
}

/// Returns the end of a sentence about a timeout, which names the call that was running.
pub(crate) fn during_call(call: Option<&str>) -> String {
    call.map(|name| format!(" during the recorded call {name:?}")).unwrap_or_default()
}

/// An error reported by [`Event::Error`](crate::bot::Event::Error). None of these errors stops the
/// bot.
///
/// The error message includes the text of the variant's `source` field. To inspect or downcast the
/// original error, match on the variant.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// The coordinator failed to provide a turn, session or commit.
    #[error(transparent)]
    Coordination(#[from] CoordinationError),
    /// A handler returned an error. With durability, the message is retried.
    #[error("handler {route} failed for {chat} (attempt {attempt}): {source}; {}", outcome(.source))]
    Handler {
        /// The chat key.
        chat: String,
        /// The handler's route.
        route: String,
        /// The attempt number, starting at 1.
        attempt: u32,
        /// The error that the handler returned.
        source: SharedError,
    },
    /// A step returned an error. With durability, the message is retried.
    #[error(
        "{} failed for {chat} (attempt {attempt}): {source}; {}",
        step_place(.flow, .step),
        outcome(.source)
    )]
    Step {
        /// The chat key.
        chat: String,
        /// The flow's name.
        flow: String,
        /// The step's name.
        step: String,
        /// The attempt number, starting at 1.
        attempt: u32,
        /// The error that the step returned.
        source: SharedError,
    },
    /// A handler or a step panicked.
    #[error("{place} panicked for {chat} (attempt {attempt}): {what}; {AGAIN}")]
    Panicked {
        /// The chat key.
        chat: String,
        /// The code that panicked: `handler …` or `step … of flow …`.
        place: String,
        /// The attempt number, starting at 1.
        attempt: u32,
        /// The panic message.
        what: String,
    },
    /// A handler or a step was canceled because it ran longer than its step timeout. With
    /// durability, the message is retried.
    #[error(
        "{place} was canceled for {chat} (attempt {attempt}) because it exceeded the step timeout \
         of {limit:?}{}; {}; {AGAIN}",
        during_call(.call.as_deref()),
        raise_timeout(*.is_default)
    )]
    #[non_exhaustive]
    TimedOut {
        /// The chat key.
        chat: String,
        /// The code that timed out: `handler …` or `step … of flow …`.
        place: String,
        /// The attempt number, starting at 1.
        attempt: u32,
        /// The step timeout that applied.
        limit: Duration,
        /// Whether the limit is the bot's step timeout rather than a route's or flow's.
        is_default: bool,
        /// The name of the recorded call that was running, if any.
        call: Option<String>,
    },
    /// A journaled message could not be decoded.
    #[error("failed to decode message {id} in {chat}: {why}; it will be dead-lettered")]
    Message {
        /// The chat key.
        chat: String,
        /// The message's id.
        id: String,
        /// The decoding error.
        why: String,
    },
    /// A process exited during every attempt to handle a message.
    #[error(
        "abandoning message {id} in {chat}: {times} processes exited while handling it; it will \
         be dead-lettered"
    )]
    Interrupted {
        /// The chat key.
        chat: String,
        /// The message's id.
        id: String,
        /// The number of interrupted attempts.
        times: u32,
    },
    /// The chat's data could not be read. With durability, the message is retried.
    #[error("failed to load {chat}: {source}; {AGAIN}")]
    Store {
        /// The chat key.
        chat: String,
        /// The read error.
        source: StoreError,
    },
    /// The turn's changes could not be committed. With durability, the message is retried.
    #[error("failed to commit the turn for {chat}: {source}; {AGAIN}")]
    Commit {
        /// The chat key.
        chat: String,
        /// The write error.
        source: CommitError,
    },
    /// A stored conversation could not be resumed, so the [`Fallback`](crate::bot::Fallback) applies.
    #[error(
        "cannot resume the conversation {flow} in {chat}: {why}; applying the handover \
         fallback"
    )]
    Checkpoint {
        /// The chat key.
        chat: String,
        /// The flow's name.
        flow: String,
        /// The reason that the conversation cannot be resumed.
        why: String,
    },
    /// A signal was accepted, but its conversation never received it.
    #[error("discarded a signal for {chat}: {source}")]
    Signal {
        /// The chat key.
        chat: String,
        /// The reason, which names the signal.
        source: SignalError,
    },
    /// One visit of a step has too many answers, timeouts, sleeps and signals to store. This error
    /// is no longer reported: the step receives [`ConvoError::TooLong`](super::ConvoError::TooLong).
    #[error(
        "step {step} of flow {flow} in {chat} exceeds the limit of {max} stored answers, sleeps and \
         signals or {bytes_max} bytes, so a failover would restart it; split the step, or loop \
         with Convo::goto"
    )]
    StepTooLong {
        /// The chat key.
        chat: String,
        /// The flow's name.
        flow: String,
        /// The step's name.
        step: String,
        /// The maximum number of stored answers, timeouts, sleeps and signals.
        max: usize,
        /// The limit on their total size in bytes.
        bytes_max: usize,
    },
    /// A step or handler blocked its thread past the step timeout. Its turn was revoked, so its
    /// later sends and writes are rejected.
    #[error(
        "a handler or step for {chat} blocked its thread past the step timeout of \
         {settle:?}, so its turn was revoked; move blocking work to \
         tokio::task::spawn_blocking"
    )]
    Blocked {
        /// The chat key.
        chat: String,
        /// The step timeout.
        settle: Duration,
    },
    /// A flow could not be entered.
    #[error("flow error in {chat}: {source}; {AGAIN}")]
    Enter {
        /// The chat key.
        chat: String,
        /// The underlying error.
        source: EnterError,
    },
    /// A reply could not be sent and will not be retried.
    #[error(
        "failed to send reply {id} to {chat}: {source}; skipping it and continuing with \
         the next reply"
    )]
    Send {
        /// The chat key.
        chat: String,
        /// The reply's id.
        id: String,
        /// The send error.
        source: ReplyError,
    },
    /// The platform reported a delivery failure for a message that the bot cannot find. The message
    /// was sent by another program, or is too old to be stored as undelivered.
    #[error(
        "the platform failed to deliver message {sent} to {chat}: {source}; the message is not \
         among the bot's recent replies, so it cannot be resent"
    )]
    UnknownReplyFailed {
        /// The chat key.
        chat: String,
        /// The platform's id for the message.
        sent: String,
        /// The platform's error.
        source: SendError,
    },
    /// A conversation ended because its question was not delivered and the step did not recover.
    #[error(
        "the conversation {flow} in {chat} has ended because its question {id} was not delivered: \
         {source}; to continue instead, handle ConvoError::Send in the step"
    )]
    QuestionUndelivered {
        /// The chat key.
        chat: String,
        /// The flow's name.
        flow: String,
        /// The id of the reply that contained the question.
        id: String,
        /// The platform's error.
        source: SendError,
    },
    /// A reply cannot be sent until an operator fixes the provider's configuration.
    #[error(
        "cannot send reply {id} to {chat} yet: {source}; it stays queued and will be \
         retried"
    )]
    Unsent {
        /// The chat key.
        chat: String,
        /// The reply's id.
        id: String,
        /// The send error, which describes the fix.
        source: SendError,
    },
    /// A job failed, panicked or timed out. A durable job is retried, preferably on another
    /// replica.
    #[error(
        "job {job} failed (attempt {attempt}): {source}; it will be retried or run at \
         its next scheduled time"
    )]
    Job {
        /// A description of the job, with its id and schedule.
        job: String,
        /// The attempt number, starting at 1.
        attempt: u32,
        /// The error that the job returned.
        source: SharedError,
    },
    /// One item in an incoming batch was skipped or deferred. The other items were handled.
    #[error("provider {provider} could not process {at}: {why}; other items are unaffected")]
    Item {
        /// The provider's id.
        provider: String,
        /// The item's position in the batch.
        at: String,
        /// The problem with the item.
        why: String,
    },
    /// A provider stopped unexpectedly and will be restarted.
    #[error("provider {provider} stopped: {why}; it will be restarted")]
    Provider {
        /// The provider's id.
        provider: String,
        /// The reason that the provider stopped.
        why: String,
    },
}

impl RuntimeError {
    /// Returns `true` if a handler or step failed with an error that is never retried.
    pub(crate) fn declines_retry(&self) -> bool {
        matches!(self, Self::Handler { source, .. } | Self::Step { source, .. }
            if NoRetry::is_requested_by(&**source))
    }

    /// Returns the failure of a service, if a handler or step has reported one.
    pub(crate) fn service_failure(&self) -> Option<ServiceFailure> {
        match self {
            Self::Handler { source, .. } | Self::Step { source, .. } => {
                ServiceFailure::of(&**source)
            }
            _ => None,
        }
    }
}
