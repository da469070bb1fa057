//! The deadline and the pending signals that a turn has found, so that its commit can account for them.

use super::Scope;
use crate::bot::conversation::core::Core;
use crate::bot::conversation::log::Signal;
use crate::bot::error::{RuntimeError, SignalError};
use crate::bot::turn::kind::Kind;
use crate::store::Op;
use crate::types::Message;

impl Scope {
    pub(crate) fn found_waits(&self, may_have_deadline: bool, signals: &[Signal]) {
        let mut found = self.waits.lock();
        found.may_have_deadline |= may_have_deadline;
        found.signals.extend_from_slice(signals);
    }

    /// Returns the id of this turn's message if it is a deadline, a signal or an operator's command.
    pub(crate) fn wait_message_id(&self) -> Option<&str> {
        matches!(self.kind, Kind::Deadline | Kind::Signal | Kind::Command)
            .then_some(self.message.id.as_str())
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
        let taken = self.waits.lock().signals.extract_if(.., |pending| pending.id == id).last();
        if let Some((signal, error)) = taken.zip(error) {
            self.discard_signal(signal, error);
        }
    }

    /// Reports a signal that no wait can receive. The turn's next commit stores it as a leftover.
    pub(crate) fn discard_signal(&self, signal: Signal, source: SignalError) {
        let why = match &source {
            SignalError::NoConversation { .. } => {
                "the conversation ended without waiting for this signal".to_owned()
            }
            source => source.to_string(),
        };
        self.waits.lock().discarded.push((signal, why));
        self.report(RuntimeError::Signal { chat: self.chat().to_string(), source });
    }

    /// Has the turn's next commit store a message as a leftover.
    pub(crate) fn keep_message(&self, message: &Message, why: &'static str) {
        let mut found = self.waits.lock();
        if found.unused.values().flatten().all(|kept| kept.id != message.id) {
            found.unused.entry(why).or_default().push(message.clone());
        }
    }

    /// Discards the signals that were neither received nor are still pending in `conversation`.
    pub(crate) fn discard_unclaimed_signals(&self, conversation: Option<&Core>) {
        let signals = self.waits.lock().signals.clone();
        for Signal { id, name, .. } in signals {
            let has_it = |core: &Core| core.with_signals(|all| all.iter().any(|one| one.id == id));
            if !conversation.is_some_and(has_it) {
                let chat = self.chat().to_string();
                self.signal_taken(&id, Some(SignalError::NoConversation { name, chat }));
            }
        }
    }

    /// Returns the name and id of the conversation that the chat was in when the turn began.
    pub(crate) fn found_conversation(&self) -> Option<(String, String)> {
        self.waits.lock().conversation.clone()
    }
}
