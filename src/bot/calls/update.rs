//! Records an update of user state or shared state in the update's own commit.
//!
//! An update has no name, and a second run may skip one because it reads the state that the first run wrote. An update
//! is therefore matched by its location in the source code, or by its effect if a deployment has moved it. Its result
//! need not be serializable, so the record holds the previous state, to which the closure is applied again.

use std::panic::Location;

use tokio::sync::MutexGuard;

use super::ledger;
use super::record::{Outcome, Record, Update};
use super::run::Run;
use crate::store::row_kinds::digest;
use crate::store::{CommitError, Op, StoreError};

/// The number of recorded updates of one message or visit. Further updates are made without a record.
const UPDATES_MAX: usize = 256;
/// The size of the row beyond which a record omits the previous state.
const BEFORE_BYTES_MAX: usize = 256 * 1024;
/// The size of the row beyond which updates are made without a record.
const LEDGER_BYTES_MAX: usize = 768 * 1024;

/// One attempt at an update, during which no other record is written.
pub(crate) struct Updating<'r> {
    run: &'r Run,
    name: &'r str,
    site: String,
    _writing: MutexGuard<'r, ()>,
}

impl Run {
    /// Begins to update the state `name`. Returns `None` if the update cannot be recorded.
    pub(crate) async fn update<'r>(
        &'r self,
        name: &'r str,
        site: &Location<'_>,
    ) -> Result<Option<Updating<'r>>, StoreError> {
        let host = &*self.host;
        if !self.is_recorded || !ledger::is_supported(host.store()) {
            return Ok(None);
        }
        let writing = host.ledger().writing.lock().await;
        if host.lost_reason().is_some() || host.ledger().copy.lock().is_closed {
            return Ok(None);
        }
        ledger::load_intact(host).await?;
        Ok(Some(Updating { run: self, name, site: digest(&site.to_string()), _writing: writing }))
    }
}

impl Updating<'_> {
    /// Returns the earlier updates that this one may repeat, with their ids. One from the same location is certain,
    /// and is returned alone.
    pub(crate) fn candidates(&self) -> Vec<(u64, Update)> {
        let Run { host, owner, tally, answer, is_resumed, .. } = self.run;
        let (copy, tally) = (host.ledger().copy.lock(), tally.lock());
        let is_open = |old: &&Record| {
            // A dead letter may have entered this step with another state.
            (*is_resumed || old.by == host.pending_ticket())
                && (&old.owner, old.name.as_str(), &old.about) == (owner, self.name, answer)
                && !tally.used.contains(&old.id)
        };
        let updates = copy.records.iter().filter(is_open).filter_map(|old| match &old.outcome {
            Outcome::Updated(update) => Some((old.id, update)),
            _ => None,
        });
        let mut updates: Vec<_> = updates.collect();
        if let Some(same) = updates.iter().find(|(_, update)| self.is_here(update)).copied() {
            updates = vec![same];
        }
        updates.into_iter().map(|(id, update)| (id, update.clone())).collect()
    }

    pub(crate) fn is_here(&self, update: &Update) -> bool {
        update.site == self.site
    }

    /// Declares that this update repeats the record `id`.
    pub(crate) fn repeats(&self, id: u64) {
        self.run.mark_used(id);
    }

    /// Commits `put`, which changes the state from `before` to the one with the digest `after`.
    pub(crate) async fn commit(
        &self,
        put: Op,
        before: Option<String>,
        after: String,
    ) -> Result<(), CommitError> {
        let Run { host, owner, answer, .. } = self.run;
        let (updates, bytes) = {
            let copy = host.ledger().copy.lock();
            let own = copy.records.iter().filter(|old| old.is_update() && old.owner == *owner);
            (own.count(), copy.bytes)
        };
        if updates >= UPDATES_MAX || bytes > LEDGER_BYTES_MAX {
            tracing::warn!(
                state = %self.name, max = UPDATES_MAX,
                "too many state updates in one handler or step; this update is repeated if the \
                 code runs again"
            );
            return host.store().commit(host.writer(), vec![put]).await.map(drop);
        }
        let before = before.filter(|before| bytes + before.len() <= BEFORE_BYTES_MAX);
        let update = Update { site: self.site.clone(), before, after };
        let record = self.run.record(self.name, answer.clone(), Outcome::Updated(update));
        ledger::append(&**host, &record, vec![put]).await?;
        self.run.mark_used(record.id);
        Ok(())
    }
}
