//! Writes to sled in portions it bears.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::failed::{Failed, sled, sync};
use crate::raft::storage::disk_space::DiskSpace;
use crate::raft::storage::files::is_full;
use crate::raft::storage::sled_db::SYNC_BYTES_MAX;

/// Keys inserted in one batch.
pub(crate) const INSERTS_MAX: usize = 300;
/// Keys removed in one batch.
pub(crate) const REMOVALS_MAX: usize = 100;
/// Bytes of one batch.
pub(crate) const BYTES_MAX: usize = 256 << 10;
/// What a key weighs beside its value.
const KEY_BYTES: usize = 64;

/// Between two tries on a full disk.
const FULL_AGAIN: Duration = Duration::from_millis(500);

/// What is done where there is no room for the next batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Patience {
    /// It waits until there is.
    #[default]
    Waits,
    /// It gives up.
    None,
    /// It gives up long before the node is short of room.
    Less,
}

/// What a writer of the state waits for: it is in no hurry, and sled must not meet a full disk (
/// guarantee M4).
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits {
    pub(crate) disk: Option<Arc<DiskSpace>>,
    /// Set once nothing is waited for any more.
    pub(crate) closing: Arc<AtomicBool>,
    patience: Patience,
}

impl Waits {
    pub(crate) fn new(disk: Option<Arc<DiskSpace>>, closing: Arc<AtomicBool>) -> Self {
        Self { disk, closing, patience: Patience::Waits }
    }

    /// The same for an opening: the node begins without what there is no room for.
    pub(crate) fn opening(&self) -> Self {
        Self { patience: Patience::None, ..self.clone() }
    }

    /// The same for who can do without, and is not to be what makes the node short.
    pub(crate) fn copying(&self) -> Self {
        Self { patience: Patience::Less, ..self.clone() }
    }

    pub(crate) fn are_over(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    fn for_room(&self) {
        if let Some(disk) = &self.disk {
            disk.wait(|| self.are_over());
        }
    }

    /// Whether the next batch may be written; waits until it may. One that is not is made up for from
    /// memory and log: nobody waits for a save point while the store closes.
    pub(crate) fn for_batch(&self) -> Result<(), Failed> {
        match self.patience {
            Patience::Waits => self.for_room(),
            Patience::None if self.is_short() => return Err(Failed::NoRoom),
            Patience::Less if !self.has_room_for(BYTES_MAX as u64) => return Err(Failed::NoRoom),
            Patience::None | Patience::Less => {}
        }
        if self.are_over() { Err(Failed::Closing) } else { Ok(()) }
    }

    /// Whether so many bytes more leave enough.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        self.disk.as_ref().is_none_or(|disk| disk.is_there_for(bytes))
    }

    /// Does what writes a file, again once there is room where the disk was full: to openraft such an
    /// error would be the end.
    pub(crate) fn write<T>(&self, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.write_large(|| 0, work)
    }

    /// The same for a file of about so many bytes, which is not begun before there is room for them: one
    /// that is too large would fill the disk again and again.
    pub(crate) fn write_large<T>(
        &self,
        bytes: impl Fn() -> u64,
        mut work: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut said = false;
        loop {
            self.for_room();
            let bears = self.disk.as_ref().is_none_or(|disk| disk.bears("a snapshot", bytes()));
            let done = if bears { work() } else { Err(io::ErrorKind::StorageFull.into()) };
            match done {
                Err(error) if is_full(&error) && !self.are_over() => {
                    if bears && !said {
                        warn!(
                            %error,
                            "the disk is full; the snapshot is postponed until space is available"
                        );
                        said = true;
                    }
                    std::thread::sleep(FULL_AGAIN);
                }
                done => return done,
            }
        }
    }

    /// Whether there is no room now.
    pub(crate) fn is_short(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.look())
    }
}

/// Collects changes into batches of bearable size.
pub(crate) struct Batching {
    db: ::sled::Db,
    sync: Arc<File>,
    waits: Waits,
    batch: ::sled::Batch,
    inserts: usize,
    removals: usize,
    bytes: usize,
    unsynced_bytes: usize,
}

impl Batching {
    pub(crate) fn new(db: &::sled::Db, sync: &Arc<File>, waits: &Waits) -> Self {
        Self {
            db: db.clone(),
            sync: sync.clone(),
            waits: waits.clone(),
            batch: ::sled::Batch::default(),
            inserts: 0,
            removals: 0,
            bytes: 0,
            unsynced_bytes: 0,
        }
    }

    pub(crate) fn insert(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), Failed> {
        self.bytes += value.len() + KEY_BYTES;
        self.batch.insert(key, value);
        self.inserts += 1;
        if self.inserts >= INSERTS_MAX || self.bytes >= BYTES_MAX {
            return self.apply();
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) -> Result<(), Failed> {
        self.bytes += KEY_BYTES;
        self.batch.remove(key);
        self.removals += 1;
        if self.removals >= REMOVALS_MAX || self.bytes >= BYTES_MAX {
            return self.apply();
        }
        Ok(())
    }

    /// Removes a key with a value that counts: what it leaves is written anew with its neighbours.
    pub(crate) fn remove_large(&mut self, key: Vec<u8>, len: usize) -> Result<(), Failed> {
        self.bytes += len;
        self.remove(key)
    }

    pub(crate) fn apply(&mut self) -> Result<(), Failed> {
        if self.inserts + self.removals > 0 {
            self.waits.for_batch()?;
            let batch = std::mem::take(&mut self.batch);
            self.unsynced_bytes += self.bytes;
            (self.inserts, self.removals, self.bytes) = (0, 0, 0);
            sled(|| self.db.apply_batch(batch))?;
        }
        if self.unsynced_bytes >= SYNC_BYTES_MAX {
            self.unsynced_bytes = 0;
            return sync(&self.db, &self.sync);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn m4_what_meets_a_full_disk_is_tried_again_until_the_store_closes() {
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let (waits, mut tries) = (Waits::default(), 0);
        let written = waits.write(|| {
            tries += 1;
            if tries < 3 { Err(full()) } else { Ok(7) }
        });
        assert_eq!((written.unwrap(), tries), (7, 3));
        let broken = || io::Error::from(io::ErrorKind::InvalidData);
        let told = waits.write(|| Err::<(), _>(broken())).unwrap_err();
        assert_eq!(told.kind(), io::ErrorKind::InvalidData, "that is no matter of room");
        waits.closing.store(true, Ordering::Relaxed);
        let told = waits.write(|| Err::<(), _>(full())).unwrap_err();
        assert_eq!(told.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn m4_what_is_too_large_for_the_disk_is_not_begun() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(DiskSpace::new(dir.path(), 1 << 20));
        let waits = Waits::new(Some(disk), Arc::default());
        let (asked, begun) = (Cell::new(0), Cell::new(0));
        let write = |needed: [u64; 2]| {
            let bytes = || needed[usize::from(asked.replace(asked.get() + 1) > 0)];
            waits.write_large(bytes, || {
                begun.set(begun.get() + 1);
                Ok(())
            })
        };
        // No disk has as much as it wants at first.
        write([1 << 60, 1]).unwrap();
        assert_eq!((asked.get(), begun.get()), (2, 1));
        waits.closing.store(true, Ordering::Relaxed);
        let told = write([1 << 60; 2]).unwrap_err();
        assert_eq!((told.kind(), begun.get()), (io::ErrorKind::StorageFull, 1));
    }
}
