//! Finds the record of a call, and decides whether a step's code still agrees with its records (guarantee CH2).
//!
//! A step's *position* is the number of its questions and waits for a signal that have ended. The answers before a
//! started call are never replaced, so a record's position identifies the answers that led to it.

use super::record::{Outcome, Record, is_read};
use super::tally::{Place, Tally};

/// Returns `true` unless both values are known and differ.
fn agree<T: PartialEq>(one: &Option<T>, other: &Option<T>) -> bool {
    one.is_none() || other.is_none() || one == other
}

impl Place {
    fn fits(&self, record: &Record) -> bool {
        let has_input = self.about.is_some() && record.about.is_some();
        agree(&self.about, &record.about)
            && agree(&self.after, &record.after)
            && (has_input || agree(&self.lane, &record.lane))
    }

    /// Returns `true` if more than the name and the order show that the record belongs to this call.
    fn is_named_by(&self, record: &Record) -> bool {
        (self.about.is_some() && self.about == record.about)
            || (self.lane.is_some() && self.lane == record.lane)
    }

    /// Returns `true` if the call has the record's input, or a name like `charge_v2` for the record's `charge`.
    fn resembles(&self, record: &Record) -> bool {
        let extends = |long: &str, short: &str| {
            long.strip_prefix(short).is_some_and(|rest| {
                !short.is_empty() && !rest.starts_with(|c: char| c.is_lowercase() || c.is_numeric())
            })
        };
        (self.about.is_some() && self.about == record.about)
            || extends(&self.name, &record.name)
            || extends(&record.name, &self.name)
    }

    fn is_sibling_of(&self, other: &Self) -> bool {
        other.lane.as_ref().is_some_and(|lane| self.siblings.contains(lane))
    }

    pub(super) fn has_input_of(&self, record: &Record) -> bool {
        agree(&self.about, &record.about)
    }

    pub(super) fn has_position_of(&self, record: &Record) -> bool {
        agree(&self.after, &record.after)
            || (self.is_retry && record.is_effect() && record.after < self.after)
    }
}

/// The calls of one run, and the records of their owner.
pub(super) struct History<'a> {
    pub(super) tally: &'a mut Tally,
    pub(super) records: Vec<&'a Record>,
}

impl History<'_> {
    fn is_taken(&self, name: &str, nth: u32) -> bool {
        self.tally.taken.get(name).is_some_and(|taken| taken.contains(&nth))
    }

    /// Returns the records of the calls with this name that the run has not reached.
    fn open(&self, name: &str) -> Vec<&Record> {
        let named = self.records.iter().filter(|old| old.name == name && !old.is_update());
        named.filter(|old| !self.is_taken(name, old.nth)).copied().collect()
    }

    /// Returns the index of the unfinished call that `call` retries.
    fn retried(&self, call: &Place) -> Option<usize> {
        let same = self.tally.unfinished.iter().enumerate();
        let same = same.filter(|(_, old)| old.name == call.name && old.about == call.about);
        // An earlier release recorded no lanes, and its calls must keep their numbers.
        let lacks_lane = |old: &Place| {
            let is_own = |one: &Record| one.name == old.name && one.nth == old.nth;
            self.records.iter().any(|one| is_own(one) && one.lane.is_none())
        };
        let is_concurrent = |old: &Place| {
            old.sequence >= call.sequence || (call.is_sibling_of(old) && !lacks_lane(old))
        };
        let same = same.filter(|(_, old)| {
            call.about.is_some() || old.after != call.after || !is_concurrent(old)
        });
        same.min_by_key(|(_, old)| old.lane != call.lane).map(|(at, _)| at)
    }

    /// Numbers calls in order, unless concurrent ones have started in another order than before.
    fn number(&self, call: &Place) -> u32 {
        let open = self.open(&call.name);
        let is_recorded = |nth: u32| open.iter().any(|old| old.nth == nth);
        let mut free = (0..u32::MAX).filter(|nth| !self.is_taken(&call.name, *nth));
        let fitting = open.iter().filter(|old| call.fits(old));
        if is_read(&call.name) {
            // A read that followed a dropped answer is made again.
            let recorded = fitting.map(|old| old.nth).min();
            return recorded.or_else(|| free.find(|nth| !is_recorded(*nth))).unwrap_or_default();
        }
        let next = free.next().unwrap_or_default();
        let is_elsewhere = |old: &&Record| old.nth == next && !agree(&old.after, &call.after);
        let was_skipped = open.iter().any(is_elsewhere);
        let own = fitting.filter(|old| old.nth == next || was_skipped || call.is_named_by(old));
        own.map(|old| old.nth).min().unwrap_or(next)
    }

    /// Returns the place of the next call.
    pub(super) fn take(&mut self, call: Place) -> Place {
        if let Some(at) = self.retried(&call) {
            let Place { after, is_unordered, .. } = call;
            return Place {
                after,
                is_unordered,
                is_retry: true,
                ..self.tally.unfinished.remove(at)
            };
        }
        let has_failed = |old: &Place| old.key.is_some() && old.after == call.after;
        if call.knows_failures
            && !is_read(&call.name)
            && self.tally.unfinished.iter().any(has_failed)
        {
            self.tally.compensated_at = call.after;
        }
        let nth = self.number(&call);
        self.tally.taken.entry(call.name.clone()).or_default().insert(nth);
        Place { nth, ..call }
    }

    /// Returns `true` if the call conflicts with a record that a concurrent call may be about to claim.
    pub(super) fn is_contested(&self, call: &Place) -> bool {
        if is_read(&call.name) || self.retried(call).is_some() {
            return false;
        }
        let (nth, mut own) = (self.number(call), self.open(&call.name));
        own.retain(|old| old.nth == nth);
        match own.is_empty() {
            true => self.skipped(call, false).or_else(|| self.missing()).is_some(),
            false => !own.iter().any(|old| call.fits(old)),
        }
    }

    /// Returns a started call that the code has not asked for, and that the new `call` may repeat under another name.
    fn skipped(&self, call: &Place, is_replaying: bool) -> Option<&Record> {
        let is_frontier =
            |old: &Record| old.after >= call.after && self.tally.repeated_at != call.after;
        let mut started =
            self.records.iter().filter(|old| call.after.is_some() && old.is_external());
        started
            .find(|old| {
                (is_replaying || is_frontier(old) || call.resembles(old))
                    && !self.is_taken(&old.name, old.nth)
            })
            .copied()
    }

    /// Returns a started call that the code has to ask for before any new call, which could be the same one renamed.
    fn missing(&self) -> Option<&Record> {
        let is_required =
            |old: &Record| old.after.is_some() && old.is_external() && !old.is_optional;
        self.records
            .iter()
            .copied()
            .find(|old| is_required(old) && !self.is_taken(&old.name, old.nth))
    }

    /// Returns the reason that a persistent step must not start this call, which has no record.
    pub(super) fn objection(
        &self,
        call: &Place,
        is_replaying: bool,
        precedes_signal: bool,
    ) -> Option<String> {
        let name = &call.name;
        if is_read(name) || call.is_retry {
            return None;
        }
        if let Some(Record { name: other, .. }) = self.skipped(call, is_replaying) {
            return Some(format!(
                "the code makes the new call {name:?} in place of the started call {other:?}, or \
                 before it; deploy the previous calls"
            ));
        }
        if let Some(record) = self.missing().filter(|_| call.after.is_some()) {
            return Some(describe_missing(record, &format!("the new call {name:?}")));
        }
        if precedes_signal {
            return Some(format!(
                "the code makes the new call {name:?} before a signal that has arrived or is expected; deploy the previous calls"
            ));
        }
        let follows = |old: &Place| {
            let is_concurrent =
                call.is_sibling_of(old) || self.tally.overlaps.are_concurrent(call, old);
            old.after < call.after
                || (call.after.is_some() && call.knows_failures && !is_concurrent)
        };
        let is_in_doubt = |old: &Place| old.name == *name && old.key.is_some() && follows(old);
        self.tally.unfinished.iter().any(is_in_doubt).then(|| {
            format!(
                "call {name:?} failed and may have taken effect, but its retry has a different \
                 `about`; check its key at the service; in the code, retry with the same input, \
                 declare errors such as a declined card as definite, and give each item of a \
                 loop its own call name"
            )
        })
    }
}

fn describe_missing(Record { name, .. }: &Record, next: &str) -> String {
    format!(
        "the code skips the started call {name:?}, which {next} could repeat; restore the skipped \
         call, and put any condition that can change inside it"
    )
}

/// Returns the reason that the step's next new call would hold the conversation.
pub(crate) fn pending_objection(records: &[Record], tally: &mut Tally) -> Option<String> {
    let history = History { tally, records: records.iter().collect() };
    history.missing().map(|record| describe_missing(record, "a later call"))
}

/// Returns a call or update that would be left behind if the step took another path from `position` on.
pub(crate) fn beyond<'a>(
    records: &'a [Record],
    tally: &Tally,
    position: u32,
) -> Option<&'a Record> {
    records.iter().filter(|old| !is_read(&old.name)).find(|old| match old.after {
        Some(after) if after != position => after > position,
        _ => old.is_external() && !tally.used.contains(&old.id),
    })
}

/// Returns a call that an interrupted run has started at `position`, and that this run has not reached.
pub(crate) fn overtaken(records: &[Record], tally: &mut Tally, position: u32) -> Option<String> {
    let here = Place { after: Some(position), ..Place::default() };
    let history = History { tally, records: records.iter().collect() };
    history.skipped(&here, false).map(|record| record.name.clone())
}

/// Returns `true` if one of the calls has started and has no known outcome.
pub(crate) fn has_unfinished(records: &[Record]) -> bool {
    records.iter().any(|record| record.outcome == Outcome::Begun)
}
