//! What a turn works with: the message it meets, and the ways it can end.

use std::sync::Arc;

use super::postpone::Rerun;
use super::runtime::Runtime;
use super::scope::Scope;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::log::Log;
use crate::bot::conversation::recorder::Goal;
use crate::bot::conversation::trail::Trail;
use crate::bot::delivery::gathered::Gathered;
use crate::bot::error::RuntimeError;
use crate::bot::services::live_chats::Live;
use crate::clock::BootInstant;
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
    /// The turn is lost, or the step was cut.
    Lost(LostReason),
    /// It failed; the message has had no effect.
    Failed(RuntimeError),
    /// It failed, and trying again would not find the conversation that failed.
    FailedForGood(RuntimeError),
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

/// See the module.
pub(crate) struct TurnRun {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) scope: Arc<Scope>,
    /// Which attempt at this message, from 1.
    pub(crate) attempt: u32,
    pub(crate) began: BootInstant,
    /// Present if the message is being retried.
    pub(crate) rerun: Option<Box<Rerun>>,
    /// Its places among the turns that run; given back where it only waits.
    pub(crate) places: Places,
    /// The messages that this turn's message carries, until a handler or the next message takes them.
    pub(crate) gathered: parking_lot::Mutex<Option<Box<Gathered>>>,
}

/// Permits of one turn.
pub(crate) type Places = parking_lot::Mutex<Vec<tokio::sync::OwnedSemaphorePermit>>;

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
