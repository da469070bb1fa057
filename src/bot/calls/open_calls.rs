//! The recorded calls that a message's failed attempts have left unfinished (guarantee OU5).
//!
//! A retry repeats these calls, which is safe only while their services remember the idempotency keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::store::row_kinds::RETRY_DELAYS;
use crate::store::{Consistency, Expect, Op, RowKey, Store, StoreError};

const TTL_MS: u64 = 30 * 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCalls {
    /// When each idempotency key was first used.
    pub(crate) since_ms: BTreeMap<String, u64>,
    /// The ticket of the dead letter, if all of its attempts were able to report their calls.
    pub(crate) complete_for: Option<u64>,
}

pub(crate) fn row(first_ticket: u64) -> RowKey {
    RETRY_DELAYS.row(format_args!("open/{first_ticket}"))
}

impl OpenCalls {
    pub(crate) async fn read(store: &dyn Store, first_ticket: u64) -> Result<Self, StoreError> {
        let found = store.read(&row(first_ticket), Consistency::Local).await?;
        Ok(found.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or_default())
    }

    pub(crate) fn put(&self, first_ticket: u64) -> Op {
        let value = serde_json::to_vec(self).expect("strings and numbers always serialize");
        Op::Put { row: row(first_ticket), value, expect: Expect::Any, ttl_ms: Some(TTL_MS) }
    }
}
