//! Keeps the log for members that catch up from a snapshot, and gives up on members that are too slow (T1, T2).
//!
//! Problem: openraft retains no log for a snapshot in flight, so under load the member needs another one as soon as it
//! has installed the first. It also retains all log that a replication stream still needs, however slow that is.
//!
//! Idea: nothing beyond the newest snapshot is purged, so a transfer *holds* the log by deferring the next snapshot.
//! The hold lasts until the member has caught up. [Compaction](crate::raft::node::compaction) reviews the holds; when
//! the log passes its limit, it drops them and ends the streams that stand in the way of a purge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::types::NodeId;

/// What the transport, the snapshot builder and compaction share.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    holds: Mutex<BTreeMap<NodeId, Hold>>,
    /// Snapshots that are being built.
    builds: AtomicUsize,
    /// Whether Raft asked for a snapshot that a hold deferred.
    was_deferred: AtomicBool,
    /// Entries below this index are no longer sent to anyone.
    sent_from: AtomicU64,
}

/// A member that is being sent a snapshot, or the log that follows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    /// The last entry in the snapshot.
    pub(crate) snapshot: u64,
    pub(crate) is_installed: bool,
}

impl Retention {
    /// Holds the log after this snapshot for a member.
    pub(crate) fn begin_transfer(self: &Arc<Self>, to: NodeId, snapshot: u64) -> Transfer {
        self.holds.lock().insert(to, Hold { snapshot, is_installed: false });
        Transfer { retention: self.clone(), to }
    }

    /// Drops the holds for which `keep` returns `false`.
    pub(crate) fn retain(&self, mut keep: impl FnMut(NodeId, Hold) -> bool) {
        self.holds.lock().retain(|to, hold| keep(*to, *hold));
    }

    /// Whether a hold defers the snapshot that Raft asks for. If so, compaction builds it later.
    pub(crate) fn defers_build(&self) -> bool {
        let is_held = !self.holds.lock().is_empty();
        self.was_deferred.fetch_or(is_held, Ordering::Relaxed);
        is_held
    }

    pub(crate) fn was_deferred(&self) -> bool {
        self.was_deferred.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_build(self: &Arc<Self>) -> Build {
        self.builds.fetch_add(1, Ordering::SeqCst);
        self.was_deferred.store(false, Ordering::Relaxed);
        Build(self.clone())
    }

    pub(crate) fn is_building(&self) -> bool {
        self.builds.load(Ordering::SeqCst) > 0
    }

    /// Ends replication of the entries up to `index`, which Raft has been asked to purge.
    pub(crate) fn stop_sending_up_to(&self, index: u64) {
        self.sent_from.fetch_max(index + 1, Ordering::Relaxed);
    }

    pub(crate) fn may_send(&self, index: u64) -> bool {
        index >= self.sent_from.load(Ordering::Relaxed)
    }
}

/// A snapshot in flight. Dropping it ends the hold, unless the snapshot was installed.
#[derive(Debug)]
pub(crate) struct Transfer {
    retention: Arc<Retention>,
    to: NodeId,
}

impl Transfer {
    pub(crate) fn installed(self) {
        if let Some(hold) = self.retention.holds.lock().get_mut(&self.to) {
            hold.is_installed = true;
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.retention.retain(|to, hold| to != self.to || hold.is_installed);
    }
}

/// A snapshot that is being built.
#[derive(Debug)]
pub(crate) struct Build(Arc<Retention>);

impl Drop for Build {
    fn drop(&mut self) {
        self.0.builds.fetch_sub(1, Ordering::SeqCst);
    }
}
