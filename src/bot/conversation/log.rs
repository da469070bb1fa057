//! The stored record of the waits in one visit of a step (guarantees DA1, DT1, DS2).
//!
//! The log is a field of the checkpoint, so it changes atomically with the step and its state. It is written only if
//! the store supports `Feature::DurableSteps`, because an earlier release would drop it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::identity::Identity;
use super::timeouts::Timeouts;
use crate::bot::error::ConvoError;
use crate::types::Message;

/// The most outcomes that are stored for one visit of a step.
pub(crate) const OUTCOMES_MAX: usize = 4_000;
/// The total size of those outcomes, as JSON.
pub(crate) const OUTCOME_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The size of one answer, as JSON. A larger one would not fit into a page.
pub(crate) const ANSWER_BYTES_MAX: usize = 512 * 1024;
/// The number of pending signals at which a sender is rejected.
pub(crate) const SIGNALS_MAX: usize = 16;
/// The total size of the pending signals, including those that were accepted while others were still queued.
pub(crate) const PENDING_BYTES_MAX: usize = 320 * 1024;
/// The size of one signal's value, as JSON.
pub(crate) const SIGNAL_BYTES_MAX: usize = 16 * 1024;
/// The start of the id of a signal's journaled message.
pub(crate) const SIGNAL_ID_PREFIX: &str = "signal-";

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Log {
    /// The finished waits of this visit, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) outcomes: Vec<Outcome>,
    /// The open wait. It is absent in the middle of a step, and if the step has to restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<OpenWait>,
    /// In the middle of a step: how far the step was at its last outcome.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mark: Option<Mark>,
    /// The signals that no wait has received yet, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) signals: Vec<Signal>,
    /// The user's language when the step was entered. The text of a question can depend on it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lang: Option<String>,
    /// In the middle of a step: the id of the deadline or signal message that resumed the conversation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// The ids of the signals that a step had received when they became dead letters. A retry must not deliver them again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) received: Vec<String>,
    /// The checkpoint lacks outcomes. They are in its pages, or an earlier release has dropped them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) overflowed: bool,
}

impl Log {
    /// Returns `true` if a replay with this log reaches the position at which it was written.
    pub(crate) fn is_replayable(&self) -> bool {
        !self.overflowed && (self.wait.is_some() || self.mark.is_some())
    }

    /// Returns the part of the log that outlasts a visit.
    pub(crate) fn for_new_visit(self) -> Self {
        Self { signals: self.signals, lang: self.lang, received: self.received, ..Self::default() }
    }

    /// Notes that the message `id` is being handled. If another signal is the `cause`, that one is a dead letter.
    pub(crate) fn note_message(&mut self, id: &str) {
        if let Some(cause) = &self.cause
            && cause != id
            && cause.starts_with(SIGNAL_ID_PREFIX)
            && !self.received.contains(cause)
        {
            self.received.push(cause.clone());
        }
    }

    /// Returns the position that the step reached with its last answer.
    pub(crate) fn answer_position(&self) -> Option<u32> {
        let last = self.outcomes.iter().rposition(Outcome::is_answer)?;
        self.outcomes[..=last]
            .iter()
            .filter(|one| one.awaited != Awaited::Sleep)
            .count()
            .try_into()
            .ok()
    }

    /// Returns the signals that this visit has received, followed by the pending ones.
    pub(crate) fn all_signals(&self) -> impl Iterator<Item = &Signal> {
        self.outcomes.iter().filter_map(Outcome::signal).chain(&self.signals)
    }

    /// Undoes the last answer and all outcomes after it, and returns that answer.
    pub(crate) fn undo_answer(&mut self) -> Option<Outcome> {
        let undone = self.outcomes.split_off(self.outcomes.iter().rposition(Outcome::is_answer)?);
        let answer = undone.first().cloned();
        self.signals.splice(0..0, undone.iter().filter_map(Outcome::signal).cloned());
        answer
    }
}

/// The thing that a step waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Awaited {
    /// The answer to the question with this digest.
    Question(String),
    /// The end of a sleep.
    Sleep,
    /// The signal with this name.
    Signal(String),
}

impl Awaited {
    pub(crate) fn is_question(&self) -> bool {
        matches!(self, Self::Question(_))
    }
}

/// A finished wait.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) awaited: Awaited,
    pub(crate) ending: Ending,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<Arc<Identity>>,
}

impl Outcome {
    pub(crate) fn is_pause(&self) -> bool {
        matches!(self.ending, Ending::Paused(_))
    }

    /// Returns `true` if a message of the user ended the wait.
    pub(crate) fn is_answer(&self) -> bool {
        matches!(self.ending, Ending::Answer(_) | Ending::Exhausted(_))
    }

    pub(crate) fn message(&self) -> Option<&Message> {
        if let Ending::Answer(message) = &self.ending { Some(message) } else { None }
    }

    pub(crate) fn signal(&self) -> Option<&Signal> {
        if let Ending::Signal(signal) = &self.ending { Some(signal) } else { None }
    }
}

/// Returns a part of a log as JSON.
pub(crate) fn json_of(part: &(impl Serialize + ?Sized)) -> Vec<u8> {
    serde_json::to_vec(part).expect("a log has only string keys")
}

/// The reason that a conversation ends while its step waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closure {
    Canceled,
    TimedOut,
}

impl From<Closure> for ConvoError {
    fn from(closure: Closure) -> Self {
        match closure {
            Closure::Canceled => Self::Cancelled,
            Closure::TimedOut => Self::TimedOut,
        }
    }
}

/// How a wait ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    /// The question accepted this message. A typed choice has already been converted into a tap.
    Answer(Box<Message>),
    /// The timeout or the sleep ended.
    Elapsed,
    /// This number of consecutive sleeps ended without releasing the turn.
    Paused(u32),
    /// The question received this number of invalid answers and gave up.
    Exhausted(u32),
    /// The platform did not deliver the question.
    Undelivered { why: String, window_closed: bool },
    /// The wait received this signal.
    Signal(Signal),
    /// The conversation is ending, and runs its cleanup code. No checkpoint follows this outcome.
    #[serde(skip)]
    Closed(Closure),
}

/// A wait that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenWait {
    pub(crate) awaited: Awaited,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeouts: Option<Timeouts>,
    /// The signals that end a question before it is answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) or_signals: Vec<String>,
    /// Whether the step's code runs if the conversation is canceled or times out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cleans_up: bool,
}

impl OpenWait {
    pub(crate) fn new(awaited: Awaited) -> Self {
        Self { awaited, timeouts: None, or_signals: Vec::new(), cleans_up: false }
    }

    /// Returns the names of the signals that end the wait.
    pub(crate) fn signals(&self) -> &[String] {
        match &self.awaited {
            Awaited::Signal(name) => std::slice::from_ref(name),
            _ => &self.or_signals,
        }
    }

    /// Delays the timers by the length of a hold. A sleep still ends at its original time.
    pub(crate) fn delay(&mut self, by_ms: u64) {
        if let Some(timeouts) = self.timeouts.as_mut().filter(|_| self.awaited != Awaited::Sleep) {
            timeouts.since_ms = timeouts.since_ms.saturating_add(by_ms);
        }
    }

    /// Restarts the timers after a handoff. A sleep still ends at its original time.
    pub(crate) fn restart(&mut self, now_ms: u64) {
        if let Some(timeouts) = self.timeouts.as_mut().filter(|_| self.awaited != Awaited::Sleep) {
            timeouts.restart(now_ms);
        }
    }
}

/// The position of a step at its last outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Mark {
    /// The number of replies that the visit had sent.
    pub(crate) sends: u32,
    /// The number of messages that this turn had posted to other chats.
    pub(crate) posts: u32,
    /// Whether this turn's message is the last answer among the outcomes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) answered: bool,
}

/// A signal that was accepted for a conversation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Signal {
    /// The id of its journaled message.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) value: Value,
}
