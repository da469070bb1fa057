//! Stores the delay of a [`RetryAfter`](crate::bot::RetryAfter), so that every replica respects it.
//!
//! The failed attempt writes a row with the earliest cluster time of the next attempt, and then ends as usual. The next
//! attempt waits for that time before it starts. A first attempt reads nothing. The row expires by itself.

use std::time::Duration;

use super::Services;
use crate::bot::error::RetryAfter;
use crate::store::row_kinds::{RETRY_DELAYS, digest};
use crate::store::{Consistency, Expect, Op, RowKey};
use crate::types::TicketId;

/// Returns the row of a message. Its ticket stays the same if the chat's key changes.
pub(crate) fn of_message(ticket: TicketId) -> RowKey {
    RETRY_DELAYS.row(ticket)
}

/// Returns the row of an occurrence of a durable job.
pub(crate) fn of_job(id: &str, due_ms: u64) -> RowKey {
    RETRY_DELAYS.row(format_args!("{}/{due_ms}", digest(id)))
}

/// Returns the write that delays the next attempt.
pub(crate) fn put(services: &Services, row: RowKey, delay: Duration) -> Op {
    let delay_ms = delay.min(RetryAfter::MAX).as_millis() as u64 + 1;
    let value = (services.store.now_ms() + delay_ms).to_string().into_bytes();
    Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(delay_ms) }
}

/// Waits until the stored delay has passed. If the row cannot be read, the attempt starts early.
pub(crate) async fn wait(services: &Services, row: &RowKey, how: Consistency<'_>) {
    let stored = services.store.read(row, how).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read a retry delay; retrying without it");
        None
    });
    if let Some(until_ms) = stored.and_then(|row| serde_json::from_slice::<u64>(&row.value).ok()) {
        let left = Duration::from_millis(until_ms.saturating_sub(services.store.now_ms()));
        services.clock.sleep_until(services.clock.now() + left.min(RetryAfter::MAX)).await;
    }
}
