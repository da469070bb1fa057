//! What a turn works with: the message it meets, and the ways it can end.

use std::fmt::Display;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tracing::{Instrument, Span};

use super::run_step::{Driven, drive};
use super::runtime::Runtime;
use super::scope::Scope;
use crate::bot::context::Ctx;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::log::{Log, OpenWait};
use crate::bot::conversation::recorder::Goal;
use crate::bot::conversation::trail::Trail;
use crate::bot::error::RuntimeError;
use crate::bot::events::Event;
use crate::bot::services::live_chats::Live;
use crate::coordinator::error::LostReason;

/// How a turn's work ended.
pub(crate) enum End {
    /// The conversation waits for the next message.
    Waits(Box<Live>),
    /// There is no conversation (any more).
    Over,
    /// The conversation is over, and did not take the message: it is routed.
    Unanswered,
    /// A hook stopped the message; what waits goes on waiting, and what is stored stays.
    Stopped(Option<Box<Live>>),
    /// The code cannot continue the conversation. `dispatch` turns this into a hold.
    Mismatch(Mismatch),
    /// The turn is lost, or the step was cut.
    Lost(LostReason),
    /// It failed; the message has had no effect.
    Failed(RuntimeError),
    /// It failed, and trying again would not find the conversation that failed.
    FailedForGood(RuntimeError),
    /// The store failed before any of the author's code ran, so `retry_if` has no say.
    NotRun(RuntimeError),
    /// A turn that runs none of the author's code has done its work.
    Done,
    /// There is nothing to commit: another replica has the message, or a timer was not due.
    Skipped,
}

/// The way in which the code disagrees with a conversation's history.
pub(crate) enum Mismatch {
    /// It takes another path before a started call or a signal.
    Binding(String),
    /// It takes another path, and could ask again, but this turn forbids that.
    Rewindable(String),
    /// It matches, but then fails with this error on an input of an earlier turn.
    Failure(String),
    /// A deploy check has reached this call.
    Unrecorded(String),
}

impl Mismatch {
    pub(super) fn into_text(self) -> String {
        let (Self::Binding(text)
        | Self::Rewindable(text)
        | Self::Failure(text)
        | Self::Unrecorded(text)) = self;
        text
    }
}

/// The result of a part of a turn. An error ends the turn early.
pub(super) type Exit<T = End> = Result<T, End>;

impl From<RuntimeError> for End {
    fn from(error: RuntimeError) -> Self {
        Self::Failed(error)
    }
}

/// What the message meets.
pub(crate) enum OpenConversation {
    /// No conversation.
    Nothing,
    /// One that waits in this memory.
    Memory(Box<Live>),
    /// One of another replica, or of an earlier life.
    Stored(Box<Checkpoint>),
    /// A row that does not decode.
    Garbage(String),
}

/// Runs the author's code under a turn.
pub(crate) struct TurnRun {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) scope: Arc<Scope>,
    /// Which attempt at this message, from 1.
    pub(crate) attempt: u32,
    /// Whether no earlier turn on this replica can have handled the message.
    pub(super) is_first_run: bool,
}

impl TurnRun {
    pub(crate) fn chat(&self) -> String {
        self.scope.chat().to_string()
    }

    pub(super) fn ctx(&self) -> Ctx {
        Ctx::new(self.scope.clone(), self.runtime.services.clone())
    }

    pub(super) fn requires_mention(&self) -> bool {
        let current = self.scope.overrides().and_then(|current| current.require_mention);
        current.unwrap_or(self.runtime.answers.requires_mention)
    }

    /// Runs a handler, hook or fallback.
    pub(crate) async fn call<T>(
        &self,
        what: &(dyn Display + Sync),
        span: Span,
        mut code: BoxFuture<'_, crate::bot::error::Result<T>>,
    ) -> Exit<T> {
        let driven = drive(&self.runtime, &self.scope, code.as_mut(), || false, self.scope.clone());
        let driven = driven.instrument(span.clone()).await;
        driven.mark(&span, Result::is_err);
        drop((span, code));
        match driven {
            Driven::Done(Ok(value)) => Ok(value),
            Driven::Done(Err(source)) => Err(End::Failed(RuntimeError::Handler {
                chat: self.chat(),
                route: what.to_string(),
                attempt: self.scope.attempt(),
                source: source.into(),
            })),
            Driven::Panicked(panic) => Err(self.panicked(format!("handler {what}"), panic)),
            Driven::Aborted(reason) => {
                self.scope.report_timeout(reason, format!("handler {what}"));
                Err(End::Lost(reason))
            }
            // It has nothing to wait at.
            Driven::Waits => Err(End::Over),
        }
    }

    pub(crate) fn panicked(&self, place: String, what: String) -> End {
        let (chat, attempt) = (self.chat(), self.attempt);
        End::Failed(RuntimeError::Panicked { chat, place, attempt, what })
    }

    /// Reports that neither the conversation nor a route has received this turn's message.
    pub(super) fn report_unhandled(&self, flow: &str) {
        let (key, id) = (self.chat(), self.scope.message().id.clone());
        self.runtime.events.emit(Event::MessageUnhandled { key, flow: flow.to_owned(), id });
    }

    /// Returns `true` if an earlier attempt already gave this message to the conversation.
    pub(super) fn is_retried(&self, found: &OpenConversation) -> bool {
        matches!(found, OpenConversation::Stored(checkpoint) if self.is_its(checkpoint))
    }
}

impl OpenConversation {
    /// Returns `true` if the conversation sleeps or waits for a signal.
    pub(crate) fn is_busy(&self) -> bool {
        match self {
            Self::Memory(live) => live.core.is_busy(),
            Self::Stored(stored) => stored.is_busy(),
            Self::Nothing | Self::Garbage(_) => false,
        }
    }

    /// Returns `true` if the conversation received the signal `id` before that became a dead letter.
    pub(crate) fn has_received(&self, id: &str) -> bool {
        let is_among = |ids: &[String]| ids.iter().any(|received| received == id);
        match self {
            Self::Memory(live) => is_among(&live.core.received()),
            Self::Stored(stored) => stored.log.as_ref().is_some_and(|log| is_among(&log.received)),
            Self::Nothing | Self::Garbage(_) => false,
        }
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self, Self::Stored(stored) if stored.held.is_some())
    }

    /// Returns the open wait, unless it is a stored first question without any options.
    pub(super) fn wait(&self) -> Option<OpenWait> {
        match self {
            Self::Memory(live) => live.core.open_wait(),
            Self::Stored(stored) => stored.wait().cloned(),
            Self::Nothing | Self::Garbage(_) => None,
        }
    }

    /// Returns the ticket before which a message was sent earlier than the latest wait began.
    pub(super) fn opened(&self) -> Option<u64> {
        match self {
            Self::Memory(live) => live.core.opened(),
            Self::Stored(stored) => stored.opened,
            Self::Nothing | Self::Garbage(_) => None,
        }
    }

    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Nothing)
    }

    /// Ends the turn without a change to the conversation.
    pub(super) fn unchanged(&mut self) -> End {
        End::Stopped(self.take().into_live())
    }

    pub(crate) fn into_live(self) -> Option<Box<Live>> {
        match self {
            Self::Memory(live) => Some(live),
            _ => None,
        }
    }
}

/// Where a conversation's ids begin.
pub(crate) struct Fresh {
    /// Its stable name.
    pub(crate) id: String,
    /// Steps entered under that name before.
    pub(crate) visit: u32,
    /// The way it came.
    pub(crate) trail: Trail,
    /// Its pending signals, and the outcomes to replay.
    pub(crate) log: Log,
    /// The end of that replay. Without one, the outcomes are ignored.
    pub(crate) goal: Option<Goal>,
}

impl Fresh {
    /// One that has come no way yet.
    pub(crate) fn new(id: &str, visit: u32) -> Self {
        Self { id: id.to_owned(), visit, trail: Trail::default(), log: Log::default(), goal: None }
    }
}

/// Returns a step's error without the chat and the attempt.
pub(super) fn cause(error: &RuntimeError) -> String {
    match error {
        RuntimeError::Step { source, .. } => source.to_string(),
        RuntimeError::Panicked { what, .. } => what.clone(),
        error => error.to_string(),
    }
}
