//! The operations that set and clear a chat's deadline.

use super::row_kinds::DEADLINES;
use super::{Expect, Op};
use crate::machine::deadline_rows::DUE_MS_MAX;
use crate::types::ChatKey;

impl Op {
    /// Returns the operation that sets or replaces a chat's deadline. `due_ms` is [cluster time](super::Store::now_ms).
    ///
    /// When the deadline is due, the store removes it and adds a message of the kind
    /// [`KIND_DEADLINE`](super::KIND_DEADLINE) to the end of the chat's queue. Use this operation only if the store
    /// supports [`Feature::DurableSteps`](super::Feature::DurableSteps). A bot manages the deadlines of its own chats.
    pub fn set_deadline(chat: &ChatKey, due_ms: u64) -> Self {
        let value = due_ms.min(DUE_MS_MAX).to_string().into_bytes();
        Self::Put { row: DEADLINES.of(chat), value, expect: Expect::Any, ttl_ms: None }
    }

    /// Returns the operation that removes a chat's deadline, if it has one.
    pub fn clear_deadline(chat: &ChatKey) -> Self {
        Self::Delete { row: DEADLINES.of(chat), expect: Expect::Any }
    }
}
