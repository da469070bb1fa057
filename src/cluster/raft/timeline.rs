//! When an entry passes each stage of a commit in this process, for `botmesh bench turns`.
//!
//! The stages lie in threads and tasks that share nothing but openraft, so the recorder belongs to the process.
//! While nobody records, a stage costs one load of an atomic.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use parking_lot::Mutex;

use super::types::LogId;

static IS_RECORDING: AtomicBool = AtomicBool::new(false);
static PASSED: Mutex<Vec<Passed>> = Mutex::new(Vec::new());

/// A stage of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Stage {
    /// Its lane has sealed the batch, which has no index yet.
    Batched,
    /// A follower has decoded the leader's message.
    Received,
    /// Raft has handed it to the log.
    Appended,
    /// It is about to be written to a follower's connection.
    Sent,
    /// It is on this node's disk.
    Synced,
    /// A follower has Raft's answer for the leader.
    Answered,
    /// The leader has read a follower's answer.
    Acknowledged,
    /// The machine has applied it.
    Applied,
}

/// Entries up to `index` have passed a stage.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Passed {
    pub stage: Stage,
    pub index: Option<u64>,
    pub at: Instant,
}

/// Notes a stage, if somebody records.
pub(crate) fn pass(stage: Stage, last: Option<LogId>) {
    if IS_RECORDING.load(Relaxed) {
        let passed = Passed { stage, index: last.map(|id| id.index), at: Instant::now() };
        PASSED.lock().push(passed);
    }
}

/// Records as long as it lives.
#[doc(hidden)]
pub struct Recording(());

impl Recording {
    pub fn start() -> Self {
        IS_RECORDING.store(true, Relaxed);
        Self(())
    }

    /// What was noted since the last call.
    pub fn take(&self) -> Vec<Passed> {
        std::mem::take(&mut PASSED.lock())
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        IS_RECORDING.store(false, Relaxed);
        self.take();
    }
}
