//! A log in memory, for simulations: what was not synced is lost in a crash.
//!
//! It stands where the writer's thread and sled stand otherwise, below everything that openraft sees
//! of the log. A [`Disk`] outlives the node that writes to it, as a disk does. What it was given and
//! has not synced is a queue; a crash keeps as much of its beginning as the seed says, for what
//! survives a crash of the real log is a prefix of what was submitted.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::stall::Stall;
use super::view::View;
use super::writer::Op;
use super::{LogOptions, LogStore, SharedLog};
use crate::raft::simulated::disk::{Change, Disk, Image};
use crate::raft::storage::data_dir::DataDir;
use crate::raft::types::Entry;

pub(crate) type Queue = mpsc::UnboundedSender<Op>;

/// Writes to a disk what it is told, in order, and tells who waits once it is synced.
async fn write(mut ops: mpsc::UnboundedReceiver<Op>, disk: Arc<Disk>) {
    while let Some(first) = ops.recv().await {
        let mut told: Vec<Box<dyn FnOnce() + Send>> = Vec::new();
        let mut next = Some(first);
        while let Some(op) = next {
            match op {
                Op::Append(entries, callback) => {
                    entries.into_iter().for_each(|entry| disk.write(Change::Entry(entry)));
                    told.push(Box::new(move || callback.io_completed(Ok(()))));
                }
                Op::Vote(vote, durable) => {
                    disk.write(Change::Vote(vote));
                    // Whoever saved the vote may have been cancelled.
                    told.push(Box::new(move || {
                        let _ = durable.send(());
                    }));
                }
                Op::Committed(committed) => disk.write(Change::Committed(committed)),
                Op::Truncate(keep) => disk.write(Change::Truncate(keep)),
                Op::Purge(upto) => disk.write(Change::Purge(upto)),
            }
            next = ops.try_recv().ok();
        }
        if !told.is_empty() {
            tokio::time::sleep(disk.sync_takes()).await;
            disk.sync();
        }
        told.into_iter().for_each(|tell| tell());
    }
}

impl LogStore {
    /// Opens the log of a simulated disk.
    pub(crate) fn simulated(dir: &DataDir, disk: Arc<Disk>) -> Self {
        let view = {
            let inner = disk.inner.lock();
            let Image { entries, vote, committed, base } = &inner.synced;
            let first = base.map_or(0, |base| base.index + 1);
            let mut view = View::new((*base, first, *base), (*vote, *committed), usize::MAX);
            let entries: Vec<Entry> = entries.values().cloned().collect();
            view.append(&entries).expect("a log without holes");
            view
        };
        let (queue, ops) = mpsc::unbounded_channel();
        // It ends with the queue, or with the runtime of the simulated process.
        tokio::spawn(write(ops, disk));
        let shared = SharedLog {
            stall: Stall::default(),
            view: Arc::new(Mutex::new(view)),
            queue: Mutex::new(Some(super::Queue::Simulated(queue))),
            writer: Mutex::new(None),
            db: None,
            options: LogOptions::default(),
            _dir: dir.clone(),
        };
        Self { shared: Arc::new(shared) }
    }
}
