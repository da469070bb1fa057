//! Waiting messages, ordered by priority and then by arrival. A lower priority is never starved.

use std::collections::BTreeSet;

use crate::provider::Priority;

/// How many messages may overtake a lane before the lane goes first.
const OVERTAKEN_MAX: u8 = 9;
const PRIORITIES: [Priority; 3] = [Priority::Reply, Priority::Post, Priority::Bulk];

/// The ids of waiting messages. Ids increase in the order of arrival.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    ids: [BTreeSet<u64>; 3],
    overtaken: [u8; 3],
}

/// The first message of a lane.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) id: u64,
    pub(super) priority: Priority,
    /// Whether the lane has been overtaken so often that it must go next.
    pub(super) is_overdue: bool,
}

impl Lanes {
    pub(super) fn insert(&mut self, priority: Priority, id: u64) {
        self.ids[priority as usize].insert(id);
    }

    pub(super) fn remove(&mut self, priority: Priority, id: u64) {
        self.ids[priority as usize].remove(&id);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.iter().all(BTreeSet::is_empty)
    }

    pub(super) fn heads(&self) -> impl Iterator<Item = Head> {
        PRIORITIES.into_iter().filter_map(|priority| {
            let id = *self.ids[priority as usize].first()?;
            let is_overdue = self.overtaken[priority as usize] >= OVERTAKEN_MAX;
            Some(Head { id, priority, is_overdue })
        })
    }

    /// Returns the message that goes next, among those that `may_go` accepts.
    pub(super) fn next(&self, may_go: impl Fn(&Head) -> bool) -> Option<Head> {
        self.heads().filter(may_go).min_by_key(|head| (!head.is_overdue, head.priority))
    }

    /// Records that a message of this priority went ahead of the lower lanes.
    pub(super) fn served(&mut self, priority: Priority) {
        self.overtaken[priority as usize] = 0;
        for lane in priority as usize + 1..PRIORITIES.len() {
            let waits = !self.ids[lane].is_empty();
            self.overtaken[lane] = if waits { self.overtaken[lane].saturating_add(1) } else { 0 };
        }
    }
}
