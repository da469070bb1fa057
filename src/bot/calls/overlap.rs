//! Distinguishes concurrent Rust calls from a call and its retry (guarantees CH8, CH18).
//!
//! Futures have no identity, so each call yields once before it runs or is replayed. All calls of a `join` have then
//! begun before one of them ends, even in a replay.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::tally::{Place, Tally};

/// The calls of a run that are in flight, and those that have overlapped.
#[derive(Default)]
pub(super) struct Overlaps {
    /// The number of calls that have begun.
    pub(super) count: u64,
    flights: BTreeMap<u64, Flight>,
    /// The group of each name and input. Overlapping calls with one name share a group.
    groups: BTreeMap<(String, Option<String>), u64>,
}

struct Flight {
    name: String,
    has_input: bool,
    group: u64,
    has_yielded: bool,
}

impl Overlaps {
    pub(super) fn are_concurrent(&self, one: &Place, other: &Place) -> bool {
        let group = |call: &Place| self.groups.get(&(call.name.clone(), call.about.clone()));
        group(one).is_some() && group(one) == group(other)
    }
}

/// Lists a call as in flight until it is dropped.
pub(super) struct InFlight<'a>(&'a Mutex<Tally>, u64);

impl<'a> InFlight<'a> {
    /// Stores in `call` how it overlaps with the other calls.
    pub(super) fn begin(tally: &'a Mutex<Tally>, call: &mut Place) -> Self {
        let Overlaps { count, flights, groups } = &mut tally.lock().overlaps;
        *count += 1;
        let (name, has_input) = (call.name.clone(), call.about.is_some());
        let mut earlier = flights.values().filter(|one| one.has_yielded).peekable();
        call.sequence = *count;
        call.is_optional = earlier.peek().is_some();
        call.is_unordered = !has_input && earlier.any(|one| one.name == name && !one.has_input);
        let mut group = *count;
        if call.after.is_some() {
            let own = groups.entry((name.clone(), call.about.clone())).or_insert(group);
            *own = flights.values().find(|one| one.name == name).map_or(*own, |one| one.group);
            group = *own;
        }
        flights.insert(*count, Flight { name, has_input, group, has_yielded: false });
        Self(tally, *count)
    }

    pub(super) async fn let_others_begin(&self) {
        tokio::task::yield_now().await;
        self.0.lock().overlaps.flights.entry(self.1).and_modify(|own| own.has_yielded = true);
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.lock().overlaps.flights.remove(&self.1);
    }
}
