//! The results of a conversation's operations, with which the node answers when the handler runs it again.
//!
//! The flow's future stays in memory while it waits, but the handler starts from the beginning after each wait. The
//! transcript leads the handler to the point at which the future is. It is never stored: on another replica, the
//! runtime replays the flow, which rebuilds the transcript.
//!
//! The rules are those of the runtime's replay. Waits must occur in the same order. Between two waits, a call is found
//! by its name, and a new reply is skipped. Any other difference fails the attempt, and the runtime's replay decides in
//! the next one.

use serde_json::Value;
use sha2::{Digest, Sha256};

use super::error::{HandlerError, OpError};
use super::tokens::OpResult;
use super::wire::op::{Action, Op, Query, Wait};

const ENTRIES_MAX: usize = 4_096;
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The identity of an operation across runs.
#[derive(PartialEq, Eq)]
pub(super) struct Key {
    kind: Kind,
    /// A description for errors, which has no user data.
    name: String,
    digest: [u8; 8],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Has no result other than success or failure.
    Effect,
    Call,
    Wait,
}

impl Key {
    fn new(kind: Kind, name: impl Into<String>, details: &str) -> Self {
        let mut digest = [0; 8];
        digest.copy_from_slice(&Sha256::digest(details)[..8]);
        Self { kind, name: name.into(), digest }
    }

    fn effect(name: &str) -> Self {
        Self::new(Kind::Effect, name, "")
    }

    fn call(op: &str, name: &str, about: Option<&Value>) -> Self {
        let mut about = about.cloned().unwrap_or_default();
        about.sort_all_objects();
        Self::new(Kind::Call, format!("`{op}` {name:?}"), &about.to_string())
    }

    /// Returns `None` for an operation that is executed in every run.
    pub(super) fn of(op: &Op) -> Option<Self> {
        Some(match op {
            Op::Action(action) => Self::of_action(action),
            Op::Query(Query::History) => Self::new(Kind::Call, "`history`", ""),
            Op::OnceBegin(begin) => Self::call("once_begin", &begin.name, begin.about.as_ref()),
            Op::StreamBegin(begin) => Self::call("stream_begin", &begin.name, begin.about.as_ref()),
            Op::Wait(Wait::Ask(question)) => {
                let (content, choices) = (&question.content, &question.choices);
                let identity = question.naming.identify(content, None).unwrap_or_default();
                let wording = identity.id.is_none().then_some((&content.text, &identity));
                // The order of the choices counts here, because the stored result is an index.
                let details = (
                    &identity.id,
                    &identity.subject,
                    wording,
                    content.choices(),
                    choices,
                    question.expect,
                );
                Self::new(Kind::Wait, "`ask`", &format!("{details:?}"))
            }
            Op::Wait(Wait::Sleep(_)) => Self::new(Kind::Wait, "`sleep`", ""),
            Op::Wait(Wait::Signal { name, .. }) => {
                Self::new(Kind::Wait, format!("`wait_for` {name:?}"), "")
            }
            Op::Query(_) | Op::OnceEnd(_) | Op::StreamDelta(_) | Op::StreamEnd(_) => return None,
        })
    }

    fn of_action(action: &Action) -> Self {
        match action {
            Action::Say(_) => Self::effect("say"),
            Action::Post(..) => Self::effect("post"),
            Action::React(_) => Self::effect("react"),
            Action::HandToPerson => Self::effect("hand_to_person"),
            Action::AddToHistory(_) => Self::effect("add_to_history"),
            Action::Remind { .. } => Self::effect("remind"),
            Action::CancelReminder(_) => Self::effect("cancel_reminder"),
            Action::HandBack(_) => Self::new(Kind::Call, "`hand_back`", ""),
            Action::Signal { name, .. } => Self::call("signal", name, None),
            Action::SharedGet(name) => Self::call("shared_get", name, None),
            Action::SharedSwap { name, .. } => Self::call("shared_swap", name, None),
        }
    }
}

struct Entry {
    key: Key,
    result: OpResult,
    is_used: bool,
}

#[derive(Default)]
pub(super) struct Transcript {
    entries: Vec<Entry>,
    bytes: usize,
    /// The index after the last wait that this run has passed. It equals the length once the run has caught up.
    position: usize,
}

impl Transcript {
    /// Prepares for another run of the handler. The last entry is a wait.
    pub(super) fn rewind(&mut self) {
        self.position = 0;
        self.entries.iter_mut().for_each(|entry| entry.is_used = false);
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.position < self.entries.len()
    }

    /// Returns the response to an operation that must not be executed, or `None` if it is new.
    pub(super) fn recall(&mut self, key: &Key) -> Result<Option<OpResult>, HandlerError> {
        if !self.is_replaying() {
            return Ok(self.check_limits().err().map(Err));
        }
        for (index, entry) in self.entries.iter_mut().enumerate().skip(self.position) {
            let is_wait = entry.key.kind == Kind::Wait;
            if !entry.is_used && entry.key == *key {
                entry.is_used = true;
                if is_wait {
                    self.position = index + 1;
                }
                return Ok(Some(entry.result.clone()));
            }
            if is_wait {
                break;
            }
        }
        match key.kind {
            Kind::Effect => Ok(Some(Ok(Value::Null))),
            Kind::Call | Kind::Wait => Err(HandlerError::Diverged { found: key.name.clone() }),
        }
    }

    fn check_limits(&self) -> Result<(), OpError> {
        if self.entries.len() < ENTRIES_MAX && self.bytes < BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "the conversation exceeds the limit of {ENTRIES_MAX} operations or {BYTES_MAX} bytes \
             of results; end it, or continue it with `enter`"
        );
        Err(OpError::Failed { message, may_retry: false })
    }

    pub(super) fn record(&mut self, key: Key, result: OpResult) {
        self.bytes += result.as_ref().map_or_else(OpError::message, Value::to_string).len();
        self.entries.push(Entry { key, result, is_used: true });
        self.position = self.entries.len();
    }
}
