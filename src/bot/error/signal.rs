//! The errors of sending and receiving signals.

use crate::store::CommitError;

/// An error from sending a signal, or the reason that a signal was discarded.
///
/// See [`BotHandle::signal`](crate::bot::BotHandle::signal).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum SignalError {
    /// The chat has no persistent conversation, or the signal was for a conversation that has
    /// ended.
    #[error(
        "signal {name:?} has no recipient: its conversation in {chat} has not started, or ended \
         without receiving it; check the chat key, the signal name and the conversation id, and \
         make sure that the flow is persistent"
    )]
    NoConversation {
        /// The signal's name.
        name: String,
        /// The chat key.
        chat: String,
    },
    /// The value does not deserialize as the type that the flow expects.
    #[error("the value of signal {name:?} is not a valid {expected}: {why}")]
    WrongType {
        /// The signal's name.
        name: String,
        /// The name of the expected Rust type.
        expected: &'static str,
        /// The deserialization error.
        why: String,
    },
    /// The value exceeds the size limit.
    #[error(
        "the value of signal {name:?} is {bytes} bytes, but the limit is {max}; send an id \
         instead of the data"
    )]
    TooLarge {
        /// The signal's name.
        name: String,
        /// The size of the value as JSON.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The conversation has too many signals that it has not waited for yet.
    #[error(
        "cannot store signal {name:?} because the conversation has reached its limit of {max} \
         pending signals; retry after it has received some"
    )]
    TooMany {
        /// The signal's name.
        name: String,
        /// The limit.
        max: usize,
    },
    /// The name, chat key or idempotency key is invalid, or the value cannot be serialized.
    #[error("invalid signal {name:?}: {why}")]
    Invalid {
        /// The signal's name.
        name: String,
        /// The problem and its fix.
        why: String,
    },
    /// The bot or the flow cannot use signals, at least until an upgrade has finished.
    #[error(
        "signal {name:?} needs a persistent flow, durability, and a version with signals on all \
         nodes and replicas; add .persistent(), use a cluster's store, or finish the upgrade"
    )]
    Unsupported {
        /// The signal's name.
        name: String,
    },
    /// The store failed. After [`CommitError::OutcomeUnknown`], the signal may have been stored.
    #[error("failed to store signal {name:?}: {source}")]
    Store {
        /// The signal's name.
        name: String,
        /// The store's error.
        source: CommitError,
    },
}

impl SignalError {
    /// Returns `true` if the same signal may be accepted later. Retry with the same
    /// [idempotency key](crate::bot::SendSignal::key).
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Store { source, .. } => !matches!(source, CommitError::Unsupported { .. }),
            Self::TooMany { .. } => true,
            _ => false,
        }
    }

    pub(crate) fn wrong_type<T>(name: &str, error: &serde_json::Error) -> Self {
        let expected = std::any::type_name::<T>();
        Self::WrongType { name: name.to_owned(), expected, why: error.to_string() }
    }
}
