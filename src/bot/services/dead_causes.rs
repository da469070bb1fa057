//! Stores when and why a message became a dead letter (guarantee CN4).
//!
//! The state machine records neither, so the cause is an ordinary row that is named after the ticket. Older replicas
//! never read it. The last attempt writes the row before it returns the message. If it cannot, for example because its
//! process has exited, the replicas write what they know when they learn of the dead letter.
//!
//! Dead letters are also dropped without a turn, so a replica that has written a cause later deletes the causes that
//! have no dead letter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Phase, Services};
use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::DEAD_CAUSES;
use crate::store::{Authority, Consistency, Expect, Op, RowKey, Store, StoreError};
use crate::types::TicketId;

/// A younger cause may belong to a message that is about to become a dead letter.
const PRUNE_AFTER: Duration = Duration::from_secs(60);
const DELETES_PER_COMMIT: usize = 256;
const WRITE_ATTEMPTS: u32 = 3;
const UNKNOWN: &str = "the last attempt ended without a recorded error; see the logs";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeadCause {
    pub(crate) chat: String,
    pub(crate) ticket: TicketId,
    pub(crate) at_ms: u64,
    /// The attempt that failed with `error`, or 0 if no error is known.
    pub(crate) attempt: u32,
    pub(crate) error: String,
}

impl DeadCause {
    /// Returns the number of attempts. The state machine has not `counted` one that failed with `NoRetry`.
    pub(crate) fn attempts(&self, counted: u32) -> u32 {
        counted.max(self.attempt)
    }
}

pub(crate) fn row(ticket: TicketId) -> RowKey {
    DEAD_CAUSES.row(ticket)
}

/// Stores this replica's last error for a message, unless that of a later attempt is stored. A failure is only logged,
/// because the dead letter matters more than its cause.
pub(crate) async fn record(services: &Services, chat: String, ticket: TicketId) {
    let known = services.events.failures.latest(1, |one| one.ticket == Some(ticket)).pop();
    let (attempt, error) = known.map_or((0, UNKNOWN.to_owned()), |one| (one.attempt, one.error));
    let cause = DeadCause { chat, ticket, at_ms: services.store.now_ms(), attempt, error };
    let written = async {
        let mut result = Ok(());
        for _ in 0..WRITE_ATTEMPTS {
            result = write(&*services.store, &cause).await;
            if result.is_ok() {
                break;
            }
        }
        result
    };
    tokio::select! {
        biased;
        () = services.reached(Phase::Cutting) => {}
        result = written => if let Err(error) = result {
            tracing::warn!(%ticket, %error, "failed to store the time and error of a dead letter");
        },
    }
    services.prune_causes.notify_one();
}

async fn write(store: &dyn Store, cause: &DeadCause) -> Result<(), String> {
    let row = row(cause.ticket);
    let found = store.read(&row, Consistency::Linearizable).await.map_err(|e| e.to_string())?;
    let stored = found.as_ref().and_then(|row| serde_json::from_slice(&row.value).ok());
    if stored.is_some_and(|stored: DeadCause| stored.attempt >= cause.attempt) {
        return Ok(());
    }
    let expect = found.map_or(Expect::Absent, |row| Expect::Revision(row.revision));
    let value = serde_json::to_vec(cause).map_err(|error| error.to_string())?;
    let put = Op::Put { row, value, expect, ttl_ms: None };
    store.commit(Authority::Nobody, vec![put]).await.map(drop).map_err(|error| error.to_string())
}

/// Returns the causes of these dead letters.
pub(crate) async fn read(
    store: &dyn Store,
    tickets: impl IntoIterator<Item = TicketId>,
) -> Result<BTreeMap<TicketId, DeadCause>, StoreError> {
    let mut causes = BTreeMap::new();
    for ticket in tickets {
        let found = store.read(&row(ticket), Consistency::Local).await?;
        let cause = found.and_then(|row| serde_json::from_slice(&row.value).ok());
        causes.extend(cause.map(|cause| (ticket, cause)));
    }
    Ok(causes)
}

/// Deletes obsolete causes some time after each request, until the bot stops.
pub(crate) async fn prune_periodically(services: Arc<Services>) {
    let pruning = async {
        loop {
            services.prune_causes.notified().await;
            services.clock.sleep_until(services.clock.now() + 2 * PRUNE_AFTER).await;
            if let Err(error) = prune(&*services.store).await {
                tracing::debug!(%error, "failed to delete the causes of resolved dead letters");
            }
        }
    };
    tokio::select! {
        biased;
        () = services.reached(Phase::Closing) => {}
        () = pruning => {}
    }
}

async fn prune(store: &dyn Store) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let before_ms = store.now_ms().saturating_sub(PRUNE_AFTER.as_millis() as u64);
    let letters = store.dead_letter_summaries().await?;
    let tickets: BTreeSet<TicketId> = letters.iter().map(|letter| letter.ticket).collect();
    let (mut rows, mut ops) = (RowCursor::default().below(&DEAD_CAUSES.row(""), ""), Vec::new());
    while let Some((row, found)) = rows.next(store).await? {
        let is_obsolete =
            |cause: DeadCause| cause.at_ms < before_ms && !tickets.contains(&cause.ticket);
        if serde_json::from_slice(&found.value).is_ok_and(is_obsolete) {
            ops.push(Op::Delete { row, expect: Expect::Any });
        }
        if ops.len() == DELETES_PER_COMMIT {
            store.commit(Authority::Nobody, std::mem::take(&mut ops)).await?;
        }
    }
    if !ops.is_empty() {
        store.commit(Authority::Nobody, ops).await?;
    }
    Ok(())
}
