//! Counts the calls of one run, and remembers the ones that have not succeeded.

use std::collections::{BTreeMap, BTreeSet};

use super::record::{Outcome, Owner, Record};

/// The progress of a run. A step's tally lasts for as many turns as its visit.
#[derive(Default)]
pub(crate) struct Tally {
    /// The number of calls with each name.
    counts: BTreeMap<String, u32>,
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

impl Tally {
    /// Returns the place of the next call.
    pub(super) fn take_place(&mut self, name: &str, about: Option<String>) -> Place {
        let is_retry = |place: &Place| place.name == name && place.about == about;
        if let Some(at) = self.unfinished.iter().position(is_retry) {
            return self.unfinished.remove(at);
        }
        let count = self.counts.entry(name.to_owned()).or_default();
        *count += 1;
        Place { name: name.to_owned(), nth: *count - 1, about, finished: None }
    }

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
#[derive(Clone)]
pub(super) struct Place {
    pub(super) name: String,
    pub(super) nth: u32,
    pub(super) about: Option<String>,
    /// The result, if its record may not be stored yet. In a run without records, it marks that the call began.
    pub(super) finished: Option<Record>,
}
