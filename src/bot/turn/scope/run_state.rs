//! What the running handler or step knows about its run: the attempt, the settings and the message after the hooks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, MutexGuard};

use super::Scope;
use crate::bot::calendar::{self, Calendar};
use crate::bot::chat_state::{StagedState, StateHost};
use crate::bot::error::RuntimeError;
use crate::bot::overrides::BotOverrides;
use crate::bot::people::history;
use crate::bot::recent_failures::FailedAttempt;
use crate::coordinator::error::LostReason;
use crate::store::RowKey;
use crate::store::row_kinds::CHAT_STATE;
use crate::types::{Message, excerpt};

impl StateHost for Scope {
    fn staged(&self) -> MappedMutexGuard<'_, StagedState> {
        MutexGuard::map(self.effects.lock(), |effects| &mut effects.state)
    }

    fn state_row(&self) -> RowKey {
        CHAT_STATE.of(self.chat())
    }
}

impl Scope {
    pub(crate) fn set_overrides(&self, current: BotOverrides) {
        self.run.overrides.get_or_init(|| Box::new(current));
    }

    pub(crate) fn overrides(&self) -> Option<&BotOverrides> {
        self.run.overrides.get().map(|current| &**current)
    }

    /// Returns the number of messages in the chat's history.
    pub(crate) fn history_max(&self) -> usize {
        let current = self.run.overrides.get().and_then(|current| current.keep_history);
        current.map_or(self.services.people.history, |max| max.min(history::MESSAGES_MAX))
    }

    pub(super) fn current_calendar(&self) -> Calendar {
        let mut current = self.services.calendar.clone();
        let name = self.run.overrides.get().and_then(|current| current.time_zone.as_deref());
        match name.map(calendar::time_zone) {
            Some(Ok(zone)) => current.zone = Some(zone),
            Some(Err(fault)) => tracing::warn!(%fault, "ignoring the time zone of the overrides"),
            None => {}
        }
        current
    }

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

    /// Returns `true` if the HTTP handler has hung during this turn.
    pub(crate) fn has_hung(&self) -> bool {
        self.run.was_blocked.get().is_some()
            || self.services.health.hangs() > self.run.earlier_hangs
    }

    pub(crate) fn set_hung(&self) {
        self.run.was_blocked.get_or_init(|| ());
    }

    /// Returns `true` if an operator has canceled the message.
    pub(crate) fn is_canceled(&self) -> bool {
        self.journaled().is_some_and(|ticket| self.services.health.is_canceled(ticket))
    }

    /// Returns `true` if the running code has to be dropped before its timeout.
    pub(crate) fn is_aborted(&self) -> bool {
        self.has_hung() || self.is_canceled()
    }

    /// Remembers the running call for [`Scope::report_timeout`]. Call this before dropping the run, which ends the call.
    pub(crate) fn note_timeout(&self) {
        if let Some(name) = self.services.running_calls.oldest_of(self.chat()) {
            self.run.timed_out_call.get_or_init(|| excerpt(name));
        }
    }

    /// Reports a run that was aborted by its time limit, and ignores all other reasons.
    pub(crate) fn report_timeout(&self, reason: LostReason, place: String) {
        // A step that blocked its thread has lost its turn, and is reported as `Blocked`.
        if reason != LostReason::Settled || self.check().is_err() || self.is_aborted() {
            return;
        }
        let is_default = self.run.step_timeout.lock().is_none();
        let (chat, attempt, limit) = (self.chat().to_string(), self.attempt(), self.step_timeout());
        let call = self.run.timed_out_call.get().cloned();
        let error = RuntimeError::TimedOut { chat, place, attempt, limit, is_default, call };
        self.report_failure(error);
    }

    /// Reports the error that ends this attempt.
    pub(crate) fn report_failure(&self, error: RuntimeError) {
        let text = Some(self.message().text.as_str());
        let attempt = FailedAttempt { ticket: self.journaled(), number: self.attempt(), text };
        self.services.events.error_during(Some(self.chat().to_string()), error, attempt);
    }
}
