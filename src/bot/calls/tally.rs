//! Counts the calls of one run, and remembers the ones that have not succeeded.

use std::collections::{BTreeMap, BTreeSet};

use super::overlap::Overlaps;
use super::record::{Outcome, Owner, Record};

/// The progress of a run. A step's tally lasts for as many turns as its visit.
#[derive(Default)]
pub(crate) struct Tally {
    /// The numbers that this run's calls have taken, by name.
    pub(super) taken: BTreeMap<String, BTreeSet<u32>>,
    /// The position at which this run has repeated an unfinished call. The code may take another branch after that.
    pub(super) repeated_at: Option<u32>,
    /// The position at which the code has reacted to a failed call with another call.
    pub(super) compensated_at: Option<u32>,
    /// The name and position of the last call whose error was replayed as another type.
    pub(crate) inexact: Option<(String, u32)>,
    /// The reason that the step must not continue.
    pub(crate) halt: Option<Halt>,
    /// A call or a wait has failed because the visit is too long.
    pub(crate) is_full: bool,
    /// A call was rejected because a replay could give it another call's result.
    pub(crate) is_unordered: bool,
    pub(super) overlaps: Overlaps,
    /// The calls that failed or were dropped. The next call with the same name and input continues one.
    pub(super) unfinished: Vec<Place>,
    /// The records that this run has written or replayed.
    pub(super) used: BTreeSet<u64>,
    /// The failures that the step has handled during this turn.
    pub(super) failures: Vec<Record>,
    /// The visit's records as of the last commit. The stored ones expire with a forwarded flow's checkpoint, but the
    /// conversation can continue in memory.
    committed: Vec<Record>,
    /// Replaces the salt in a run without records.
    pub(super) nonce: Option<String>,
}

/// The reason that a step is stopped in the middle of its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// The code does not match the step's history in this way.
    Mismatch(String),
    /// A deploy check has reached this call, which has no result yet.
    Unrecorded(String),
    /// The code may have changed since the step's last wait, so the step has to be replayed.
    Outdated,
}

impl Tally {
    /// Adds to `records` whatever else a replay of the visit `owner` needs.
    pub(super) fn complete(&mut self, owner: &Owner, records: &mut Vec<Record>) {
        if !records.iter().any(|record| self.committed.iter().any(|old| old.id == record.id)) {
            let is_replaced = |old: &Record| {
                let same = |new: &Record| new.is_call(owner, &old.name, old.nth);
                old.outcome == Outcome::Begun && records.iter().any(same)
            };
            self.committed.retain(|old| !is_replaced(old));
            records.append(&mut self.committed);
        }
        self.failures.retain(|new| records.iter().all(|old| old.id != new.id));
        records.extend(self.failures.drain(..).map(|old| Record { owner: owner.clone(), ..old }));
        let own = records.iter().filter(|record| record.by == 0 && record.owner == *owner);
        self.committed = own.cloned().collect();
    }

    /// Forgets the handled failures of a step that cannot be replayed.
    pub(crate) fn discard_failures(&mut self) {
        self.failures.clear();
    }
}

/// A call's place among the calls of its run.
#[derive(Clone, Default)]
pub(super) struct Place {
    pub(super) name: String,
    pub(super) nth: u32,
    pub(super) about: Option<String>,
    pub(super) lane: Option<String>,
    /// The lanes whose failed calls are concurrent with this one.
    pub(super) siblings: Vec<String>,
    /// Whether the code has received all errors so far.
    pub(super) knows_failures: bool,
    /// The number of calls that had begun when this one began or, if it is unfinished, when it ended.
    pub(super) sequence: u64,
    /// Whether only timing orders this call and another one with its name.
    pub(super) is_unordered: bool,
    /// See [`Record::is_optional`].
    pub(super) is_optional: bool,
    /// See [`Record::after`].
    pub(super) after: Option<u32>,
    /// The idempotency key, once the call has started.
    pub(super) key: Option<String>,
    /// Whether this run has made or replayed an earlier attempt at the call.
    pub(super) is_retry: bool,
    /// The result, if its record may not be stored yet. In a run without records, it marks that the call began.
    pub(super) finished: Option<Record>,
}
