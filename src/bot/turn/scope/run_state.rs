//! What the running handler or step knows about its run: the attempt, the time limit and the message after the hooks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::Scope;
use crate::bot::error::RuntimeError;
use crate::coordinator::error::LostReason;
use crate::types::Message;

pub(super) struct RunState {
    attempt: u32,
    /// The step timeout of the running route or flow, if it has one.
    step_timeout: Mutex<Option<Duration>>,
    after_hooks: OnceLock<Arc<Message>>,
}

impl RunState {
    pub(super) fn new(attempt: u32) -> Self {
        Self { attempt, step_timeout: Mutex::new(None), after_hooks: OnceLock::new() }
    }
}

impl Scope {
    pub(crate) fn attempt(&self) -> u32 {
        self.run.attempt
    }

    pub(crate) fn after_hooks(&self) -> Option<Arc<Message>> {
        self.run.after_hooks.get().cloned()
    }

    pub(crate) fn set_after_hooks(&self, message: Arc<Message>) {
        self.run.after_hooks.get_or_init(|| message);
    }

    /// Returns the time limit of the code that is running.
    pub(crate) fn step_timeout(&self) -> Duration {
        self.run.step_timeout.lock().unwrap_or(self.services.step_timeout)
    }

    /// Sets the time limit of the code that runs next. `None` selects the bot's.
    pub(crate) fn set_step_timeout(&self, timeout: Option<Duration>) {
        *self.run.step_timeout.lock() = timeout;
    }

    /// Reports a run that was aborted by its time limit, and ignores all other reasons.
    pub(crate) fn report_timeout(&self, reason: LostReason, place: String) {
        // A step that blocked its thread has lost its turn, and is reported as `Blocked`.
        if reason != LostReason::Settled || self.check().is_err() {
            return;
        }
        let is_default = self.run.step_timeout.lock().is_none();
        let (chat, attempt, limit) = (self.chat().to_string(), self.attempt(), self.step_timeout());
        let error =
            RuntimeError::TimedOut { chat: chat.clone(), place, attempt, limit, is_default };
        self.services.events.error(Some(chat), error);
    }
}
