//! The row that holds the records of a chat or job, and this replica's copy of it.
//!
//! Every write is a compare-and-set of the whole row. If its outcome is unknown, or its future is dropped, the copy
//! stays marked as stale and is read again before the next use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::record::{self, Mark, Outcome, Owner, Record};
use super::running::RunningCalls;
use super::spill;
use super::tally::Tally;
use crate::coordinator::error::LostReason;
use crate::store::row_kinds::CALLS;
use crate::store::{
    Authority, CommitError, Consistency, Expect, Feature, Op, RowKey, Store, StoreError,
};
use crate::types::{ChatKey, Revision};

/// Removes a job's records if its replica crashed between finishing the last occurrence and deleting them.
const JOB_TTL_MS: u64 = 90 * 24 * 3_600_000;

/// The turn or job occurrence under which calls are made.
#[async_trait]
pub(crate) trait Host: Send + Sync {
    fn ledger(&self) -> &Ledger;

    fn ledger_row(&self) -> RowKey;

    /// Returns this replica's running calls, and the chat under which to list the host's calls.
    fn running_calls(&self) -> (&RunningCalls, Option<&ChatKey>);

    fn store(&self) -> &dyn Store;

    fn writer(&self) -> Authority<'_>;

    /// Returns a consistency level that sees the writes of all earlier attempts.
    fn reader(&self) -> Consistency<'_>;

    /// Returns the reason if this replica may no longer act.
    fn lost_reason(&self) -> Option<LostReason>;

    /// Returns the permit that a call needs before it starts.
    fn permit(&self) -> crate::coordinator::Permit;

    /// Returns the ticket that the turn's message had at first. A job has 0.
    fn first_ticket(&self) -> u64;

    /// Returns the first ticket if the message is journaled, and otherwise 0.
    fn pending_ticket(&self) -> u64;

    /// Returns the owner of all records if the host is a job's occurrence.
    fn occurrence(&self) -> Option<&Owner>;

    /// Returns `true` if a step that runs now can run again.
    fn repeats_steps(&self) -> bool;

    /// Returns `true` if the store is a cluster's, so that an upgrade can add support for records.
    fn can_upgrade(&self) -> bool;

    /// Restarts the step timeout.
    fn restart_timeout(&self);

    async fn pause(&self, time: Duration);
}

/// Returns `true` if records may be written. Until then, none exist.
pub(crate) fn is_supported(store: &dyn Store) -> bool {
    store.supports(Feature::DurableSteps) && store.supports(Feature::AtomicCommit)
}

/// See the module.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(super) copy: Mutex<Copied>,
    /// Held during each write, so that concurrent calls do not conflict with each other.
    pub(super) writing: tokio::sync::Mutex<()>,
    pub(super) salt: OnceLock<String>,
    /// The tally of the handler or job. A step's is in its conversation.
    pub(crate) tally: OnceLock<Arc<Mutex<Tally>>>,
    /// The calls that wait until the step's checkpoint is stored. The turn drops a sender if that fails.
    pub(crate) awaiting_checkpoint: Mutex<Vec<oneshot::Sender<()>>>,
    /// Whether the turn is a deploy check, which makes no call.
    pub(crate) is_check: AtomicBool,
    /// The key of each repeatable call that this host has made, and whether its outcome is recorded.
    pub(crate) made: Mutex<BTreeMap<String, bool>>,
}

#[derive(Default)]
pub(super) struct Copied {
    pub(super) records: Vec<Record>,
    /// The size of the row.
    pub(super) bytes: usize,
    /// The records that were written or asked for under this host.
    pub(super) used: BTreeSet<u64>,
    /// The turn's last commit has been prepared, so nothing would delete another record.
    pub(super) is_closed: bool,
    revision: Option<Revision>,
    is_loaded: bool,
    is_stale: bool,
    /// The reason that the row does not decode.
    damage: Option<String>,
    /// The visit that this turn resumed.
    resumed: Option<Mark>,
    /// The turn resumed a checkpoint from the middle of a turn, and so skipped the code before it.
    skipped: bool,
}

/// What remains of the chat's conversation after a turn.
pub(crate) enum Remains {
    /// No step can be replayed.
    Nothing,
    /// The conversation is unchanged.
    Same,
    /// The conversation waits in the visit `owner`, which later turns know as `renamed`.
    Visit { owner: Owner, renamed: Owner, tally: Option<Arc<Mutex<Tally>>> },
}

/// Reads the row unless the copy is current.
pub(crate) async fn load(host: &dyn Host) -> Result<(), StoreError> {
    let how = match &*host.ledger().copy.lock() {
        copy if copy.is_stale => Consistency::Linearizable,
        copy if copy.is_loaded => return Ok(()),
        _ => host.reader(),
    };
    if !is_supported(host.store()) {
        return Ok(());
    }
    let row = host.store().read(&host.ledger_row(), how).await?;
    let mut copy = host.ledger().copy.lock();
    (copy.is_loaded, copy.is_stale) = (true, false);
    copy.revision = row.as_ref().map(|row| row.revision);
    let value = row.map(|row| row.value).unwrap_or_default();
    (copy.records, copy.damage) = match record::decode(&value) {
        Ok(records) => (records, None),
        Err(why) => (Vec::new(), Some(why)),
    };
    if let Some(occurrence) = host.occurrence() {
        copy.records.retain(|record| record.owner == *occurrence);
    }
    copy.bytes = if copy.records.is_empty() { 0 } else { value.len() };
    Ok(())
}

/// Like [`load`], but fails if the row does not decode. Only calls and updates depend on that.
pub(super) async fn load_intact(host: &dyn Host) -> Result<(), StoreError> {
    load(host).await?;
    let damage = host.ledger().copy.lock().damage.clone();
    damage.map_or(Ok(()), |why| Err(StoreError::Undecodable { key: host.ledger_row().key, why }))
}

/// Commits `record` after the operations `with`. The caller holds [`Ledger::writing`] and has loaded the row.
pub(super) async fn append(
    host: &dyn Host,
    record: &Record,
    with: Vec<Op>,
) -> Result<(), CommitError> {
    let commit = |ops| host.store().commit(host.writer(), ops);
    append_all(host, std::slice::from_ref(record), with, commit).await
}

/// Like [`append`], but for several records, and with a custom way to commit.
pub(super) async fn append_all<F: Future<Output = Result<Vec<Revision>, CommitError>>>(
    host: &dyn Host,
    new: &[Record],
    with: Vec<Op>,
    commit: impl FnOnce(Vec<Op>) -> F,
) -> Result<(), CommitError> {
    let mut records = host.ledger().copy.lock().records.clone();
    for record in new.iter().filter(|record| record.is_effect()) {
        records.retain(|old| {
            old.outcome != Outcome::Begun || !old.is_call(&record.owner, &record.name, record.nth)
        });
    }
    records.extend_from_slice(new);
    replace(host, records, with, commit).await
}

/// Like [`append_all`], but replaces all records.
pub(super) async fn replace<F: Future<Output = Result<Vec<Revision>, CommitError>>>(
    host: &dyn Host,
    records: Vec<Record>,
    with: Vec<Op>,
    commit: impl FnOnce(Vec<Op>) -> F,
) -> Result<(), CommitError> {
    let expect = {
        let mut copy = host.ledger().copy.lock();
        copy.is_stale = true;
        copy.revision.map_or(Expect::Absent, Expect::Revision)
    };
    let value = record::encode(&records);
    let (bytes, ttl_ms) = (value.len(), host.occurrence().map(|_| JOB_TTL_MS));
    let put = Op::Put { row: host.ledger_row(), value, expect, ttl_ms };
    let ops: Vec<Op> = with.into_iter().chain([put]).collect();
    let place = ops.len() - 1;
    let written = commit(ops).await;
    let mut copy = host.ledger().copy.lock();
    copy.is_stale = match &written {
        Err(CommitError::OutcomeUnknown { .. }) => true,
        Err(CommitError::Superseded { op, .. }) => *op == place,
        _ => false,
    };
    copy.revision = written?.get(place).copied();
    (copy.records, copy.bytes) = (records, bytes);
    Ok(())
}

impl Copied {
    /// Returns `true` if the code that ran under this host should have asked for the record.
    fn expects(&self, record: &Record, ticket: u64) -> bool {
        match (&record.owner, &self.resumed) {
            (Owner::Visit { conversation, entry, .. }, Some(mark))
                if mark.conversation.as_deref() == Some(conversation.as_str()) =>
            {
                *entry >= mark.entry
            }
            _ => ticket != 0 && record.by == ticket && !self.skipped,
        }
    }
}

impl Ledger {
    /// Records that the turn runs this visit of the conversation `id` from its start.
    pub(crate) fn resumes(&self, id: &str, mark: Mark) {
        self.copy.lock().resumed.get_or_insert(mark.leaving(id));
    }

    /// Records that the chat's checkpoint is from the middle of a turn.
    pub(crate) fn skips(&self) {
        self.copy.lock().skipped = true;
    }

    /// Returns the records of a message, visit or job occurrence.
    pub(crate) fn records_of(&self, owner: &Owner) -> Vec<Record> {
        self.copy.lock().records.iter().filter(|old| old.owner == *owner).cloned().collect()
    }

    /// Records that the owner's calls have been reported, so that they do not count as unused.
    pub(crate) fn accounts_for(&self, owner: &Owner) {
        let Copied { records, used, .. } = &mut *self.copy.lock();
        used.extend(records.iter().filter(|old| old.owner == *owner).map(|old| old.id));
    }

    /// Returns `true` if a call of a persistent step has started and has no known outcome.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.copy
            .lock()
            .records
            .iter()
            .any(|old| old.outcome == Outcome::Begun && old.after.is_some())
    }

    /// Returns `true` if the row may exist.
    pub(crate) fn has_row(&self) -> bool {
        let copy = self.copy.lock();
        copy.revision.is_some() || copy.is_stale
    }

    /// Stops recording updates, which a task that outlives its handler could still make.
    pub(crate) fn close(&self) {
        self.copy.lock().is_closed = true;
    }

    /// Returns the writes for a turn's last commit, and the deleted calls that no code asked for.
    ///
    /// The records of other messages stay, because these are dead letters that can be retried.
    pub(crate) fn settle(
        &self,
        chat: &ChatKey,
        ticket: u64,
        remains: Remains,
    ) -> (Vec<Op>, Vec<Record>) {
        let (copy, row) = (self.copy.lock(), CALLS.of(chat));
        let (mut kept, mut unused, mut writes) = (Vec::new(), Vec::new(), Vec::new());
        for record in &copy.records {
            if record.by != 0 && record.by != ticket {
                kept.push(record.clone());
                continue;
            }
            let is_unused = record.is_effect()
                && !copy.used.contains(&record.id)
                && (record.unused || copy.expects(record, ticket));
            let owner = match &remains {
                Remains::Same if matches!(record.owner, Owner::Visit { .. }) => Some(&record.owner),
                Remains::Visit { owner, renamed, .. } if record.owner == *owner => Some(renamed),
                _ => None,
            };
            if let Some(owner) = owner.cloned() {
                kept.push(Record { by: 0, owner, unused: is_unused, ..record.clone() });
            } else {
                unused.extend((is_unused && record.is_external()).then(|| record.clone()));
                writes.extend(
                    spill::row(chat, record).map(|row| Op::Delete { row, expect: Expect::Any }),
                );
            }
        }
        if let Remains::Visit { renamed, tally: Some(tally), .. } = &remains {
            tally.lock().complete(renamed, &mut kept);
        }
        if copy.damage.is_some() || (kept == copy.records && !copy.is_stale) {
            return (Vec::new(), unused);
        }
        let expect = match copy.revision {
            _ if copy.is_stale => Expect::Any,
            Some(revision) => Expect::Revision(revision),
            None => Expect::Absent,
        };
        let write = match kept.is_empty() {
            true => Op::Delete { row, expect },
            false => Op::Put { row, value: record::encode(&kept), expect, ttl_ms: None },
        };
        writes.push(write);
        (writes, unused)
    }

    /// Returns the names of a job's calls that this attempt did not ask for.
    pub(crate) fn unused(&self) -> Vec<String> {
        let copy = self.copy.lock();
        let unused = copy.records.iter().filter(|record| !copy.used.contains(&record.id));
        unused.map(|record| record.name.clone()).collect()
    }

    /// Returns the deletion of a job's row, unless the row is absent or belongs to another occurrence.
    pub(crate) fn deletion(&self, row: RowKey) -> Option<Op> {
        let copy = self.copy.lock();
        let revision = copy.revision.filter(|_| !copy.records.is_empty())?;
        Some(Op::Delete { row, expect: Expect::Revision(revision) })
    }
}
