//! The records on disk, written anew in a database of their own.
//!
//! Problem: sled's file and that of the pages only grow. After many save points they have several times the
//! size of the state; and once sled has met a full disk it writes nothing any more. Idea: the
//! records are a copy of what memory, log and snapshot have, so another copy takes their place.
//!
//! ```text
//!   write state.anew, whole → sync → state is state.old → state.anew is state → remove state.old
//! ```
//!
//! Invariants:
//! - At each instant the disk has the records before or those after, each whole: [`finish`] finishes
//!   what an end in between left.
//! - What is written anew never makes the node short of disk: it is given up first.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use super::batching::Waits;
use super::disk::{Disk, RecordStats, SavedAt};
use super::failed::Failed;
use super::pages::PageFile;
use crate::machine::Frozen;
use crate::machine::stored::SavedPages;
use crate::raft::storage::files;
use crate::raft::storage::sled_db::open_sled;

/// What sled's file may have, as a multiple of the records in it.
const BLOAT: u64 = 6;
/// The same for the file of pages.
const PAGES_BLOAT: u64 = 3;
/// The file of records that were just written, as a multiple of them: rather too much.
const ROOM_PART: u64 = 4;
/// Between two tries where one did not succeed.
const AGAIN: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 600 });

fn place(root: &Path) -> PathBuf {
    root.join("state")
}

fn beside(root: &Path) -> PathBuf {
    root.join("state.anew")
}

fn before(root: &Path) -> PathBuf {
    root.join("state.old")
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Finishes a change of places that was cut off, and removes what is of no use.
pub(crate) fn finish(root: &Path) -> io::Result<()> {
    if !place(root).try_exists()? && beside(root).try_exists()? {
        files::rename(&beside(root), &place(root))?;
    }
    for left in [beside(root), before(root)] {
        if let Err(error) = remove(&left) {
            warn!(
                %error, left = %left.display(),
                "failed to remove leftover state files; they are unused but occupy disk space"
            );
        }
    }
    Ok(())
}

/// Where records are written anew, and when.
#[derive(Clone, Debug)]
pub(crate) struct Rewrite {
    root: PathBuf,
    cache_bytes: u64,
    /// Below so many bytes a file is never too large.
    above: u64,
    /// Where it did not succeed: not again before this.
    not_before: Option<Instant>,
}

impl Rewrite {
    pub(crate) fn new(root: &Path, cache_bytes: u64, above: u64) -> Self {
        Self { root: root.to_owned(), cache_bytes, above, not_before: None }
    }

    /// Whether records are to be written anew: there is no file, or it is far larger than what is in it
    /// and there is room for another.
    pub(crate) fn is_due(&self, disk: Option<&Disk>, waits: &Waits) -> bool {
        if self.not_before.is_some_and(|at| Instant::now() < at) {
            return false;
        }
        disk.is_none_or(|disk| {
            let (bytes, pages) = (disk.file_bytes(), &disk.pages);
            // All pages are copied, which a little waste in sled is not worth.
            let is_bloated = bytes
                > self.above.max(disk.enough_bytes(BLOAT)).max(pages.live_bytes / 4)
                || pages.bytes > self.above.max(pages.live_bytes * PAGES_BLOAT);
            let (copy, waste) = (bytes + pages.live_bytes, pages.bytes - pages.live_bytes);
            // Waste must not take the room that it needs to be got rid of.
            let is_last_chance =
                || waste > self.above.max(copy) / 4 && !waits.has_room_for(copy + pages.live_bytes);
            (is_bloated || is_last_chance()) && waits.has_room_for(copy)
        })
    }

    /// Writes records into a database of their own, which takes the place of the one there is. Where
    /// that does not succeed, the one there is stays.
    pub(crate) fn write(
        &mut self,
        old: &mut Option<Disk>,
        state: &Frozen,
        at: SavedAt,
        waits: &Waits,
    ) -> Result<SavedPages, Failed> {
        self.not_before = Some(Instant::now() + AGAIN);
        // Where there is a file, [`Self::is_due`] has looked for as much room as that takes.
        if old.is_none() {
            let bytes: usize =
                state.unpaged_records().map(|(key, value)| key.len() + value.len()).sum();
            if !waits.has_room_for(bytes as u64 * ROOM_PART + state.page_bytes() * 2) {
                return Err(Failed::NoRoom);
            }
        }
        let written = self.write_beside(state, at, waits);
        if written.is_err()
            && let Err(error) = remove(&beside(&self.root))
        {
            warn!(
                %error,
                "failed to remove an incomplete copy of the state; it is unused but occupies disk \
                 space"
            );
        }
        let (new, saved) = written?;
        *old = Some(self.change_places(old.take(), new, waits)?);
        self.not_before = None;
        Ok(saved)
    }

    fn write_beside(
        &self,
        state: &Frozen,
        at: SavedAt,
        waits: &Waits,
    ) -> Result<(Disk, SavedPages), Failed> {
        let dir = beside(&self.root);
        remove(&dir).map_err(Failed::broken)?;
        let (db, sync) = self.open(&dir)?;
        let pages = PageFile::open(&dir, &place(&self.root))?;
        let mut new = Disk::of(db, sync, RecordStats::default(), pages, &waits.copying());
        let saved = new.save_state(state, None, at)?;
        new.is_fresh();
        Ok((new, saved))
    }

    fn change_places(&self, old: Option<Disk>, new: Disk, waits: &Waits) -> Result<Disk, Failed> {
        let root = &self.root;
        // sled keeps the paths of what is open.
        let (known, pages) = new.close();
        drop(old);
        let renamed = || {
            remove(&before(root))?;
            let was_there = place(root).try_exists()?;
            if was_there {
                files::rename(&place(root), &before(root))?;
            }
            let renamed = files::rename(&beside(root), &place(root));
            if renamed.is_err() && was_there {
                files::rename(&before(root), &place(root))?;
            }
            renamed
        };
        renamed().map_err(Failed::broken)?;
        let (db, sync) = self.open(&place(root))?;
        if let Err(error) = remove(&before(root)) {
            warn!(
                %error,
                "failed to remove old state records; they are unused but occupy disk space"
            );
        }
        Ok(Disk::of(db, sync, known, pages, waits))
    }

    fn open(&self, dir: &Path) -> Result<(sled::Db, fs::File), Failed> {
        open_sled(dir, self.cache_bytes)?.map_err(Failed::Broken)
    }
}
