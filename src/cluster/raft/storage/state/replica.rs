//! The applied state in memory.

use crate::machine::Machine;
use crate::raft::types::{LogId, StoredMembership};

/// The machine and where in the log it stands.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) machine: Machine,
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// Log bytes applied since the last save point.
    pub(crate) bytes_since_cut: u64,
    /// The records on disk belong to another state: the next save point writes all of them.
    pub(crate) detached: bool,
}

impl Replica {
    pub(crate) fn empty() -> Self {
        Self {
            machine: Machine::default(),
            last_applied: None,
            membership: StoredMembership::default(),
            bytes_since_cut: 0,
            detached: true,
        }
    }
}
