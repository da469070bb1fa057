//! Counts the work that waits in all namespaces, without reading any record.

use std::collections::BTreeSet;

use super::state::Machine;

/// See the module.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The journaled messages, including those that are being handled.
    pub messages: u64,
    pub dead_letters: u64,
    /// The dead letters that were ever evicted.
    pub evicted: u64,
    /// The deadlines of chats that have not fired yet.
    pub timers: u64,
    /// The earliest due time among those deadlines.
    pub next_timer_ms: Option<u64>,
}

impl Machine {
    #[doc(hidden)]
    pub fn backlog(&self) -> Backlog {
        let channels = || self.index.deadlines.pending.values();
        Backlog {
            messages: self.tables.journal.len(),
            dead_letters: self.tables.dead.len() + self.tables.dead_on_disk.len(),
            evicted: self.tables.evictions.iter().map(|(_, evictions)| evictions.count).sum(),
            timers: channels().map(|deadlines| deadlines.len() as u64).sum(),
            next_timer_ms: channels().filter_map(BTreeSet::first).map(|(due_ms, _)| *due_ms).min(),
        }
    }
}
