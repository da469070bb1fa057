//! Lets the replicas take turns at a contended value, so that the one closest to the leader does not win every write.
//!
//! A claim is advisory. It only avoids conflicts, so errors are ignored, and a waiting replica takes it over.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::store::row_kinds::{SHARED_CLAIMS, digest};
use crate::store::{Authority, CommitError, Consistency, Expect, Op, RowKey, Store};
use crate::types::Revision;

/// How long a replica waits before it takes over. The time halves whenever another replica is faster.
const SLICE: Duration = Duration::from_millis(400);
const POLL: Duration = Duration::from_millis(4);
/// Removes the claim of a replica that has crashed.
const TTL_MS: u64 = 10_000;

pub(super) struct Claim {
    row: RowKey,
    held: Option<Revision>,
    /// Whether another replica is known to update the value.
    pub(super) is_needed: bool,
}

impl Claim {
    pub(super) fn of(value: &RowKey) -> Self {
        Self { row: SHARED_CLAIMS.row(digest(&value.key)), held: None, is_needed: false }
    }

    /// Waits until this replica may write the value.
    pub(super) async fn wait(&mut self, store: &dyn Store) {
        let (mut seen, mut until, mut slice) = (None, Instant::now(), SLICE);
        let mut how = Consistency::Local;
        while let Ok(found) = store.read(&self.row, how).await {
            how = Consistency::Local;
            let found = found.map(|row| row.revision);
            if found.map_or(!self.is_needed, |found| Some(found) == self.held) {
                return;
            }
            self.is_needed = true;
            if found.is_some() && found != seen {
                (seen, until, slice) = (found, Instant::now() + slice, slice / 2);
            }
            if found.is_some() && Instant::now() < until {
                sleep(POLL).await;
                continue;
            }
            let expect = found.map_or(Expect::Absent, Expect::Revision);
            let put =
                Op::Put { row: self.row.clone(), value: Vec::new(), expect, ttl_ms: Some(TTL_MS) };
            match store.commit(Authority::Nobody, vec![put]).await {
                Err(CommitError::Superseded { .. }) => how = Consistency::Linearizable,
                written => {
                    self.held = written.ok().and_then(|revisions| revisions.first().copied());
                    return;
                }
            }
        }
    }

    pub(super) async fn release(&mut self, store: &dyn Store) {
        if let Some(revision) = self.held.take() {
            let delete = Op::Delete { row: self.row.clone(), expect: Expect::Revision(revision) };
            let _ = store.commit(Authority::Nobody, vec![delete]).await;
        }
    }
}
