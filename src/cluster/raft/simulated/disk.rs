//! A disk in memory: a crash takes what was not synced.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

use crate::env::seeded;
use crate::raft::types::{Entry, LogId, Vote};

/// A disk with a log on it.
#[derive(Debug, Default)]
pub struct Disk {
    pub(crate) inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// What a crash leaves.
    pub(crate) synced: Image,
    /// What it may take.
    unsynced: VecDeque<Change>,
    /// What a sync takes longer than usual.
    slow: Duration,
    /// It says that it has synced what it has not.
    lies: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Image {
    pub(crate) entries: BTreeMap<u64, Entry>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) base: Option<LogId>,
}

#[derive(Debug)]
pub(crate) enum Change {
    Entry(Entry),
    Vote(Vote),
    Committed(Option<LogId>),
    Truncate(Option<LogId>),
    Purge(LogId),
}

impl Image {
    fn take(&mut self, change: Change) {
        match change {
            Change::Entry(entry) => drop(self.entries.insert(entry.log_id.index, entry)),
            Change::Vote(vote) => self.vote = Some(vote),
            Change::Committed(committed) => self.committed = committed,
            Change::Truncate(keep) => {
                drop(self.entries.split_off(&keep.map_or(0, |keep| keep.index + 1)));
            }
            Change::Purge(upto) => {
                if self.base.is_none_or(|base| base.index < upto.index) {
                    self.entries = self.entries.split_off(&(upto.index + 1));
                    self.base = Some(upto);
                }
            }
        }
    }
}

impl Disk {
    /// What was not synced is gone, but for a part of its beginning; how many changes were lost.
    pub fn crash(&self) -> usize {
        let mut inner = self.inner.lock();
        let unsynced = std::mem::take(&mut inner.unsynced);
        let all = unsynced.len();
        let kept = seeded::draw(|chance| rand::RngExt::random_range(chance, 0..=all)).unwrap_or(0);
        for change in unsynced.into_iter().take(kept) {
            inner.synced.take(change);
        }
        all - kept
    }

    /// From here on a sync takes so much longer.
    pub fn slow(&self, by: Duration) {
        self.inner.lock().slow = by;
    }

    /// From here on it says that it has synced what it has not: what a test has to notice.
    pub fn lie(&self) {
        self.inner.lock().lies = true;
    }

    pub(crate) fn write(&self, change: Change) {
        self.inner.lock().unsynced.push_back(change);
    }

    pub(crate) fn sync(&self) {
        let inner = &mut *self.inner.lock();
        if inner.lies {
            return;
        }
        for change in inner.unsynced.drain(..) {
            inner.synced.take(change);
        }
    }

    pub(crate) fn sync_takes(&self) -> Duration {
        let slow = self.inner.lock().slow;
        // Mostly fast, now and then a hiccup.
        let ms = seeded::draw(|chance| match rand::RngExt::random_range(chance, 0..100) {
            0..70 => 1,
            70..95 => 2,
            _ => rand::RngExt::random_range(chance, 3..15),
        });
        Duration::from_millis(ms.unwrap_or(1)) + slow
    }
}
