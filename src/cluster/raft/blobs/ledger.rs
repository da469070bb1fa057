//! What a node remembers between two checks of its files.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::group::file_records::FileKey;
use crate::types::NodeId;

/// Why a missing file could not be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// No reachable member holds it, and some member is unreachable.
    Unavailable,
    /// No member holds it.
    Lost,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) absent: Mutex<BTreeMap<FileKey, Absence>>,
    /// Held during a check, so that an older result cannot replace a newer one.
    pub(crate) checking: tokio::sync::Mutex<()>,
    /// Held during a repair, so that a file is fetched once.
    pub(crate) repairing: tokio::sync::Mutex<()>,
    /// The files that each member running an earlier version has confirmed. Held during an audit.
    pub(crate) confirmed: tokio::sync::Mutex<BTreeMap<NodeId, HashSet<FileKey>>>,
    /// Starts the next repair early.
    pub(crate) wake: Notify,
    /// Set once this process has fetched every file that it could get.
    pub(crate) has_synced: AtomicBool,
    /// Files that this process fetched from other members.
    pub(crate) repaired: AtomicU64,
}

impl Ledger {
    /// Returns up to `limit` lost files.
    pub(crate) fn lost(&self, limit: usize) -> Vec<FileKey> {
        let absent = self.absent.lock();
        let lost = absent.iter().filter(|(_, absence)| **absence == Absence::Lost);
        lost.take(limit).map(|(key, _)| key.clone()).collect()
    }
}
