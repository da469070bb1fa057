//! Identifies the visit of a step that a conversation is in.
//!
//! The checkpoint's `visit` grows whenever a step is resumed, and a conversation's id depends on the ticket that a
//! retried dead letter gets. Records and idempotency keys need names that do neither.

use std::sync::Arc;

use parking_lot::Mutex;

use super::ledger::Host;
use super::record::{Mark, Owner};
use super::run::Run;
use super::tally::{Halt, Tally};
use crate::store::row_kinds::digest;
use crate::types::Message;

/// See the module.
#[derive(Default)]
pub(crate) struct Position(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    mark: Mark,
    is_resumed: bool,
    has_run: bool,
    has_waited: bool,
    /// The answer to this visit's last question.
    answer: Option<Arc<Message>>,
    /// The id of the latest signal that was received after that question.
    signal: Option<Box<str>>,
    /// Created by the visit's first call or update.
    tally: Option<Arc<Mutex<Tally>>>,
}

impl Position {
    /// Starts the visit of the next step.
    pub(crate) fn enter(&self) {
        let mut inner = self.0.lock();
        *inner = Inner { mark: std::mem::take(&mut inner.mark).next(), ..Inner::default() };
    }

    /// Sets the position of a step that has not run yet. `is_resumed` means that this visit began earlier.
    pub(crate) fn set(&self, mark: Mark, is_resumed: bool) {
        *self.0.lock() = Inner { mark, is_resumed, ..Inner::default() };
    }

    /// Returns the mark if a resumed step is about to run for the first time.
    pub(crate) fn start(&self) -> Option<Mark> {
        let mut inner = self.0.lock();
        let has_run = std::mem::replace(&mut inner.has_run, true);
        (inner.is_resumed && !has_run).then(|| inner.mark.clone())
    }

    /// Names the conversation by its own id from now on.
    pub(crate) fn use_own_id(&self) {
        self.0.lock().mark.conversation = None;
    }

    /// Records that a question ended, with or without an answer.
    pub(crate) fn answered(&self, answer: Option<Arc<Message>>) {
        let mut inner = self.0.lock();
        (inner.answer, inner.signal) = (answer, None);
    }

    /// Records that the step received the signal `id`.
    pub(crate) fn signaled(&self, id: &str) {
        self.0.lock().signal = Some(id.into());
    }

    pub(crate) fn mark(&self) -> Mark {
        self.0.lock().mark.clone()
    }

    /// Returns the mark for a checkpoint, or `None` if the checkpoint's own id and `visit` imply it.
    pub(crate) fn stored(&self, visit: u32) -> Option<Mark> {
        Some(self.mark()).filter(|mark| mark.conversation.is_some() || mark.entry != visit)
    }

    pub(crate) fn tally(&self) -> Option<Arc<Mutex<Tally>>> {
        self.0.lock().tally.clone()
    }

    /// Gives access to the visit's tally.
    pub(crate) fn with_tally<T>(&self, access: impl FnOnce(&mut Tally) -> T) -> T {
        let tally = self.0.lock().tally.get_or_insert_default().clone();
        access(&mut tally.lock())
    }

    /// Returns `true` if the visit began in an earlier run of the step.
    pub(crate) fn is_resumed(&self) -> bool {
        self.0.lock().is_resumed
    }

    /// Returns `true` once in a run of a resumed step.
    pub(crate) fn take_first_wait(&self) -> bool {
        let mut inner = self.0.lock();
        inner.is_resumed && !std::mem::replace(&mut inner.has_waited, true)
    }

    pub(crate) fn halt(&self) -> Option<Halt> {
        self.tally()?.lock().halt.clone()
    }

    pub(crate) fn owner(&self, id: &str, step: &str) -> Owner {
        let Mark { conversation, entry } = self.mark();
        let conversation = conversation.map_or_else(|| id.to_owned(), String::from);
        Owner::Visit { conversation, entry, step: step.to_owned() }
    }

    /// Returns the run of `step` in the conversation `id`.
    pub(crate) fn run(&self, host: Arc<dyn Host>, id: &str, step: &str) -> Run {
        let (owner, is_recorded) = (self.owner(id, step), host.repeats_steps());
        let mut inner = self.0.lock();
        let answer = inner.answer.as_ref().map(|answer| answer.id.as_str());
        let answer = inner.signal.as_deref().or(answer).map(digest);
        let tally = inner.tally.get_or_insert_default().clone();
        Run {
            host,
            is_recorded,
            owner,
            tally,
            answer,
            is_resumed: inner.is_resumed,
            after: None,
            is_replaying: false,
            precedes_signal: false,
        }
    }
}
