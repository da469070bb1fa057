//! How long syncs take, and whether one hangs.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::raft::types::LogId;

/// Syncs whose length is remembered.
const SYNCS_MAX: usize = 16;

/// When the writer began to write what it is writing, how long that took lately, and how far it is; for
/// whoever watches the disk. Plain mutexes: held for a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stall(pub(crate) Arc<Mutex<Syncs>>);

#[derive(Debug, Default)]
pub(crate) struct Syncs {
    pub(crate) began: Option<Instant>,
    took: VecDeque<Duration>,
    /// The last entry that was made durable since the log was opened.
    pub(crate) upto: u64,
    /// Truncations that are asked for and not begun: what was durable may be replaced by then.
    pub(crate) truncations: u32,
}

impl Stall {
    pub(crate) fn begin(&self) {
        self.0.lock().began = Some(Instant::now());
    }

    pub(crate) fn end(&self, last: Option<LogId>) {
        let mut syncs = self.0.lock();
        syncs.upto = last.map_or(0, |last| last.index);
        if let Some(began) = syncs.began.take() {
            syncs.took.push_back(began.elapsed());
            if syncs.took.len() > SYNCS_MAX {
                syncs.took.pop_front();
            }
        }
    }

    /// A truncation is asked for.
    pub(crate) fn will_truncate(&self) {
        self.0.lock().truncations += 1;
    }

    /// It begins: entries behind this one go.
    pub(crate) fn truncate(&self, keep: Option<LogId>) {
        let mut syncs = self.0.lock();
        syncs.truncations -= 1;
        syncs.upto = syncs.upto.min(keep.map_or(0, |keep| keep.index));
    }

    /// The median, once there are enough to tell a slow disk from a slow moment.
    pub(crate) fn typical(&self) -> Option<Duration> {
        let mut took: Vec<Duration> = self.0.lock().took.iter().copied().collect();
        took.sort_unstable();
        (took.len() >= SYNCS_MAX / 2).then(|| took[took.len() / 2])
    }
}
