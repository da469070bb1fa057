//! Records an update of user state or shared state in the update's own commit.
//!
//! An update has no name, and a second run may skip one because it reads the state that the first run wrote. An update
//! is therefore matched by its location in the source code, or by its effect if a deployment has moved it. Its result
//! need not be serializable, so the record holds the previous state, to which the closure is applied again.

use std::panic::Location;
use std::sync::atomic::Ordering;

use serde_json::Value;
use tokio::sync::MutexGuard;

use super::failure::type_name;
use super::ledger;
use super::record::{Outcome, Owner, Record, Update};
use super::run::Run;
use super::tally::Halt;
use crate::bot::update_queue::Offer;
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
        self.open(|mut updates| {
            if let Some(same) = updates.iter().find(|(_, update)| self.is_here(update)).copied() {
                updates = vec![same];
            }
            updates.into_iter().map(|(id, update)| (id, update.clone())).collect()
        })
    }

    /// Accesses the earlier updates of this state that the run has not repeated.
    fn open<T>(&self, access: impl FnOnce(Vec<(u64, &Update)>) -> T) -> T {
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
        access(updates.collect())
    }

    pub(crate) fn is_here(&self, update: &Update) -> bool {
        update.site == self.site
    }

    /// Declares that this update repeats the record `id`.
    pub(crate) fn repeats(&self, id: u64) {
        self.run.mark_used(id);
    }

    /// Returns the earliest update that this run has not repeated, regardless of its location, and repeats it.
    pub(crate) fn repeat_next(&self) -> Option<Update> {
        let (id, update) = self.open(|open| open.first().map(|(id, old)| (*id, (*old).clone())))?;
        self.repeats(id);
        Some(update)
    }

    /// Stops a step that must make no new update, such as the step of a deploy check.
    pub(crate) async fn check_allowed(&self) {
        let is_halted = self.run.tally.lock().halt.is_some();
        if is_halted || self.run.host.ledger().is_check.load(Ordering::Acquire) {
            self.run.halt::<()>(Halt::Unrecorded(self.name.to_owned())).await;
        }
    }

    /// Returns `true` if another update can be recorded in a row of at most `bytes_max` bytes.
    fn has_space(&self, bytes_max: usize) -> bool {
        let copy = self.run.host.ledger().copy.lock();
        let own = copy.records.iter().filter(|old| old.is_update() && old.owner == self.run.owner);
        own.count() < UPDATES_MAX && copy.bytes <= bytes_max
    }

    /// Returns `true` if the update may join a batch.
    ///
    /// A batch spans chats, so it cannot name the turn's lease. The revision of the chat's records fences it instead.
    /// The row must therefore hold a record of this message, which makes the turn that ends the message change the row.
    pub(crate) async fn prepare_batch(&self) -> Result<bool, CommitError> {
        let (host, ticket) = (&*self.run.host, self.run.host.pending_ticket());
        if ticket == 0 || !self.has_space(BEFORE_BYTES_MAX) {
            return Ok(false);
        }
        if host.ledger().copy.lock().records.iter().any(|old| old.by == ticket) {
            return Ok(true);
        }
        let empty = Update { site: String::new(), before: None, after: String::new() };
        let record = self.run.record("queue", None, Outcome::Updated(empty));
        let record = Record { owner: Owner::Message(ticket), after: None, ..record };
        match ledger::append(host, &record, Vec::new()).await {
            Err(CommitError::Superseded { .. }) => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Returns the record of a call `name` that has read `value`, to be committed with this update. Returns `None` if
    /// the read has to be an ordinary call, for example because an earlier run may have made it.
    pub(crate) fn new_read(&self, name: &str, value: &Value) -> Option<Record> {
        if !self.has_space(BEFORE_BYTES_MAX) || self.open(|open| !open.is_empty()) {
            return None;
        }
        let nth = {
            let (copy, tally) = (self.run.host.ledger().copy.lock(), self.run.tally.lock());
            let is_free = |nth: &u32| !tally.taken.get(name).is_some_and(|all| all.contains(nth));
            let is_open =
                |old: &Record| old.is_call(&self.run.owner, name, old.nth) && is_free(&old.nth);
            if copy.records.iter().any(is_open)
                || tally.unfinished.iter().any(|old| old.name == name)
            {
                return None;
            }
            (0..u32::MAX).find(is_free)?
        };
        let done = Outcome::Done { result_type: type_name::<Value>(), result: value.to_string() };
        Some(Record { nth, lane: self.run.read_lane(), ..self.run.record(name, None, done) })
    }

    /// Returns the record of a change from the JSON `before` to the JSON `after`, unless there are too many records.
    pub(crate) fn record(&self, before: Option<String>, after: &str) -> Option<Record> {
        if !self.has_space(LEDGER_BYTES_MAX) {
            tracing::warn!(
                state = %self.name, max = UPDATES_MAX,
                "too many state updates in one handler or step; this update is repeated if the \
                 code runs again"
            );
            return None;
        }
        let bytes = self.run.host.ledger().copy.lock().bytes;
        let before = before.filter(|before| bytes + before.len() <= BEFORE_BYTES_MAX);
        let update = Update { site: self.site.clone(), before, after: digest(after) };
        Some(self.run.record(self.name, self.run.answer.clone(), Outcome::Updated(update)))
    }

    /// Commits the write of the state, if any, together with `records`.
    pub(crate) async fn commit(
        &self,
        offer: Offer,
        put: Vec<Op>,
        records: &[Record],
    ) -> Result<(), CommitError> {
        let host = &*self.run.host;
        if host.lost_reason().is_some() {
            return Err(CommitError::Fenced { holder: None });
        }
        let commit = |ops| offer.commit(host.store(), host.writer(), ops);
        ledger::append_all(host, records, put, commit).await?;
        for record in records {
            self.run.mark_used(record.id);
            if !record.is_update() {
                self.run
                    .tally
                    .lock()
                    .taken
                    .entry(record.name.clone())
                    .or_default()
                    .insert(record.nth);
            }
        }
        Ok(())
    }
}
