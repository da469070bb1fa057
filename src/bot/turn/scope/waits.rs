//! The deadline and the pending signals that a turn has found, so that its commit can account for them.

use super::Scope;
use crate::bot::conversation::core::Core;
use crate::bot::conversation::log::Signal;
use crate::bot::error::{RuntimeError, SignalError};
use crate::bot::turn::kind::Kind;
use crate::store::Op;

impl Scope {
    pub(crate) fn found_waits(&self, may_have_deadline: bool, signals: &[Signal]) {
        let mut found = self.waits.lock();
        found.may_have_deadline |= may_have_deadline;
        found.signals.extend(signals.iter().map(|one| (one.id.clone(), one.name.clone())));
    }

    /// Returns the id of this turn's message if it is a deadline or a signal.
    pub(crate) fn wait_message_id(&self) -> Option<&str> {
        matches!(self.kind, Kind::Deadline | Kind::Signal).then_some(self.message.id.as_str())
    }

    /// Returns the write that makes `due_ms` the chat's deadline. A paused conversation has none.
    pub(crate) fn deadline_write(&self, due_ms: Option<u64>) -> Option<Op> {
        match due_ms.filter(|_| !self.handoff().pauses()) {
            Some(due_ms) => Some(Op::set_deadline(self.chat(), due_ms)),
            None => (self.waits.lock().may_have_deadline && self.services.has_durable_steps())
                .then(|| Op::clear_deadline(self.chat())),
        }
    }

    pub(crate) fn signal_taken(&self, id: &str, error: Option<SignalError>) {
        self.waits.lock().signals.retain(|(pending, _)| pending != id);
        if let Some(error) = error {
            self.discard_signal(error);
        }
    }

    pub(crate) fn discard_signal(&self, source: SignalError) {
        self.report(RuntimeError::Signal { chat: self.chat().to_string(), source });
    }

    /// Reports the signals that were neither received nor are still pending in `conversation`.
    pub(crate) fn report_unclaimed_signals(&self, conversation: Option<&Core>) {
        let signals = std::mem::take(&mut self.waits.lock().signals);
        for (id, name) in signals {
            let has_it = |core: &Core| core.with_signals(|all| all.iter().any(|one| one.id == id));
            if !conversation.is_some_and(has_it) {
                let chat = self.chat().to_string();
                self.discard_signal(SignalError::NoConversation { name, chat });
            }
        }
    }
}
