//! `state/pages`: the pages of the tables that grow with the chats ([`crate::machine::paged`]).
//!
//! The file is only appended to. A save point writes the pages that changed, syncs them, and then stores in sled,
//! among its other records, the *directory* of the pages that count. So pages need no recovery: what a crash
//! leaves at the end of the file is in no directory. [`super::rewrite`] gets rid of pages that were replaced.
//!
//! ```text
//!   file        { envelope(body apart) … · envelope(head) · envelope(bodies) } …
//!   directory   0 · table · lower bound of a branch  →  where its pages are
//!               (the empty key)                      →  the hash of those records
//! ```
//!
//! A program without pages takes a record with the empty key for damage, so it never takes such a save point
//! for a state without rows.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::batching::{BYTES_MAX, Waits};
use super::failed::{Change, Failed};
use crate::codec::{self, HEADER_BYTES, Kind};
use crate::machine::paged::{
    Extent, Heads, Location, PageSink, PageSource, apart_in_head, hash_of_head,
};
use crate::machine::stored::{Loading, SavedPages};
use crate::machine::{Frozen, hash_of};
use crate::permissions;
use crate::raft::storage::files::{fatal, sync_dir};

const NAME: &str = "pages";
/// No table of the machine has this tag.
const DIRECTORY_TAG: u8 = 0;
/// Bytes between two syncs. A sync of the log may have to wait for as many.
const SYNC_BYTES: u64 = 2 << 20;

/// The records that say which pages count.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Directory(pub(crate) BTreeMap<Vec<u8>, Vec<u8>>);

impl Directory {
    /// Keeps a record if it is one of these, and hands it back if not.
    pub(crate) fn sift(&mut self, (key, value): (Vec<u8>, Vec<u8>)) -> Option<(Vec<u8>, Vec<u8>)> {
        if key.first().is_some_and(|tag| *tag != DIRECTORY_TAG) {
            return Some((key, value));
        }
        self.0.insert(key, value);
        None
    }

    fn of(saved: &SavedPages) -> Self {
        let mut directory = Self::default();
        for (table, low, pages) in saved.directory() {
            let key = [&[DIRECTORY_TAG, table], low].concat();
            codec::encode_onto(&pages, directory.0.entry(key).or_default());
        }
        directory.0.insert(Vec::new(), directory.hash());
        directory
    }

    fn hash(&self) -> Vec<u8> {
        let branches = self.0.iter().filter(|(key, _)| !key.is_empty());
        hash_of(branches.map(|(key, value)| (key.clone(), value.clone()))).to_le_bytes().to_vec()
    }

    /// Each branch in order, with its table.
    fn branches(&self) -> Result<Vec<(u8, Vec<Location>)>, Failed> {
        if !self.0.is_empty() && self.0.get(&[][..]) != Some(&self.hash()) {
            return Err(Failed::broken("the index of the state pages is corrupt"));
        }
        let branches = self.0.iter().filter_map(|(key, pages)| Some((*key.get(1)?, pages)));
        branches
            .map(|(table, pages)| Ok((table, codec::decode(pages).map_err(Failed::broken)?)))
            .collect()
    }

    /// What makes this one of an earlier one.
    pub(crate) fn changes_since(&self, earlier: &Self) -> Vec<Change> {
        let changed = self.0.iter().filter(|(key, value)| earlier.0.get(*key) != Some(value));
        let changed = changed.map(|(key, value)| (key.clone(), Some(value.clone())));
        let gone = earlier.0.keys().filter(|key| !self.0.contains_key(*key));
        changed.chain(gone.map(|key| (key.clone(), None))).collect()
    }
}

/// The file, as the machine reads it.
#[derive(Debug)]
struct Source {
    file: File,
    /// Its name once it is in use.
    path: PathBuf,
}

impl Source {
    /// The payload of an envelope, which is read into `buffer`.
    fn read<'a>(
        &self,
        kind: Kind,
        (offset, len): (u64, u32),
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], Failed> {
        let damaged = |why: String| {
            Failed::Broken(format!("{} at byte {offset}: {why}", self.path.display()))
        };
        buffer.resize(len as usize, 0);
        self.file.read_exact_at(buffer, offset).map_err(|why| damaged(why.to_string()))?;
        codec::open_raw(kind, buffer).map_err(|why| damaged(why.to_string()))
    }

    fn read_head<'a>(&self, at: Location, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], Failed> {
        self.read(Kind::PageHead, (at.offset, at.head_len), buffer)
    }

    fn read_bodies(&self, at: Location) -> Result<Vec<u8>, Failed> {
        let mut bytes = Vec::new();
        self.read(Kind::PageBodies, bodies_envelope(at), &mut bytes)?;
        bytes.drain(..HEADER_BYTES);
        Ok(bytes)
    }
}

/// The offset and length of the envelope with the bodies at this location.
fn bodies_envelope(at: Location) -> (u64, u32) {
    let header = if at.is_apart() { HEADER_BYTES as u32 } else { 0 };
    (at.offset + u64::from(at.head_len), at.bodies_len + header)
}

impl PageSource for Source {
    fn read_ahead(&self, at: Location) {
        let (offset, len) = bodies_envelope(at);
        crate::platform::current().read_ahead(&self.file, offset, len.into());
    }

    fn bodies(&self, at: Location) -> Vec<u8> {
        self.read_bodies(at).unwrap_or_else(|why| {
            // An opening reads no bodies. Without the file it finds the save point damaged, and sets it aside.
            if let Err(error) = fs::rename(&self.path, self.path.with_extension("damaged")) {
                error!(
                    %error,
                    "failed to rename the corrupt state file, so the next start may fail on it \
                     again"
                );
            }
            fatal(
                "the state on disk is corrupt (check the disk; the next start rebuilds the state \
                 from the snapshot and log)",
                &why,
            )
        })
    }
}

/// The file, as the saver writes it.
#[derive(Debug)]
pub(crate) struct PageFile {
    source: Arc<Source>,
    /// Its length.
    pub(crate) bytes: u64,
    /// Of those, the pages that count.
    pub(crate) live_bytes: u64,
    /// Pages before this byte are written again.
    trusted_from: u64,
    /// As sled has it. Empty before the first save point, and in one of format 1, where sled has all records.
    pub(crate) directory: Directory,
}

impl PageFile {
    /// Opens or creates the file in `dir`, which is `place` or is going to be.
    pub(crate) fn open(dir: &Path, place: &Path) -> std::io::Result<Self> {
        let file = Self::open_as(&dir.join(NAME), place.join(NAME))?;
        sync_dir(dir)?;
        Ok(file)
    }

    /// One without a name, which is gone with the last page that is in it.
    pub(crate) fn temporary(dir: &Path) -> std::io::Result<Self> {
        let path = dir.join(format!("pages-{}.tmp", uuid::Uuid::new_v4()));
        let file = Self::open_as(&path, path.clone())?;
        fs::remove_file(path)?;
        Ok(file)
    }

    fn open_as(now: &Path, path: PathBuf) -> std::io::Result<Self> {
        let mut options = File::options();
        let file = permissions::open(options.read(true).write(true).create(true), now)?;
        let (bytes, source) = (file.metadata()?.len(), Arc::new(Source { file, path }));
        Ok(Self { source, bytes, live_bytes: 0, trusted_from: 0, directory: Directory::default() })
    }

    /// Reads the heads of the pages in the directory.
    pub(crate) fn load(&mut self, into: &mut Loading) -> Result<(), Failed> {
        let (mut heads, mut buffer) = (Heads::default(), Vec::new());
        let mut branches = self.directory.branches()?.into_iter().peekable();
        while let Some((table, pages)) = branches.next() {
            // Otherwise later pages would be written where the directory expects these.
            if pages.iter().any(|at| at.offset + size(at) > self.bytes) {
                return Err(Failed::broken("the state page file is truncated"));
            }
            self.live_bytes += pages.iter().map(size).sum::<u64>();
            for at in pages {
                let head = self.source.read_head(at, &mut buffer)?;
                self.live_bytes += apart_in_head(head).map(|at| size(&at)).sum::<u64>();
                heads.push(head, self.extent(at));
            }
            heads.end_branch();
            if heads.fill_a_slab() || branches.peek().is_none_or(|(next, _)| *next != table) {
                into.take_branches(table, &heads);
                heads.clear();
            }
        }
        Ok(())
    }

    /// Reads all of a directory's pages, and returns the hash of their records. It is incomplete after a `stop`.
    pub(crate) fn hash(&self, directory: &Directory, stop: &AtomicBool) -> Result<u64, Failed> {
        let pages = directory.branches()?.into_iter().flat_map(|(_, pages)| pages);
        pages.take_while(|_| !stop.load(Ordering::Relaxed)).try_fold(0_u64, |sum, at| {
            self.source.read_bodies(at)?;
            let mut buffer = Vec::new();
            let head = self.source.read_head(at, &mut buffer)?;
            apart_in_head(head).try_for_each(|at| self.source.read_bodies(at).map(drop))?;
            let hash = hash_of_head(head);
            Ok(sum.wrapping_add(hash.ok_or_else(|| Failed::broken("a page has no header"))?))
        })
    }

    /// Has the next save point write all pages again.
    pub(crate) fn distrust(&mut self) {
        self.trusted_from = self.bytes;
    }

    /// Writes and syncs the pages that it lacks of a state. Returns them with the directory that makes them count.
    pub(crate) fn write(
        &mut self,
        state: &Frozen,
        waits: &Waits,
    ) -> Result<(SavedPages, Directory), Failed> {
        let mut writer = Writer { synced: self.bytes, file: self, waits, buffer: Vec::new() };
        let saved = state.write_pages(&mut writer)?;
        writer.flush(0)?;
        self.live_bytes = saved.directory().flat_map(|(.., pages)| pages).map(|at| size(&at)).sum();
        self.live_bytes += saved.apart_bytes();
        let directory = Directory::of(&saved);
        Ok((saved, directory))
    }

    fn extent(&self, at: Location) -> Extent {
        Extent { source: self.source.clone(), at }
    }
}

fn size(at: &Location) -> u64 {
    u64::from(at.head_len) + u64::from(at.bodies_len)
}

struct Writer<'a> {
    file: &'a mut PageFile,
    waits: &'a Waits,
    buffer: Vec<u8>,
    synced: u64,
}

impl Writer<'_> {
    /// Where the next envelope begins.
    fn offset(&self) -> u64 {
        self.file.bytes + self.buffer.len() as u64
    }

    /// Appends an envelope and returns its length.
    fn push(&mut self, kind: Kind, bytes: &[u8]) -> Result<u32, Failed> {
        let begin = self.buffer.len();
        codec::begin_onto(kind, &mut self.buffer);
        self.buffer.extend_from_slice(bytes);
        codec::stamp(&mut self.buffer[begin..]);
        let len = self.buffer.len() - begin;
        if self.buffer.len() >= BYTES_MAX {
            self.flush(SYNC_BYTES)?;
        }
        Ok(u32::try_from(len).expect("a record is bounded far below 4 GiB"))
    }

    /// Leaves at most so many bytes unsynced.
    fn flush(&mut self, unsynced_max: u64) -> Result<(), Failed> {
        self.waits.for_batch()?;
        let file = &self.file.source.file;
        file.write_all_at(&self.buffer, self.file.bytes)?;
        self.file.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        if self.file.bytes - self.synced > unsynced_max {
            file.sync_data()?;
            self.synced = self.file.bytes;
        }
        Ok(())
    }
}

impl PageSink for Writer<'_> {
    type Error = Failed;

    fn has(&self, page: &Extent) -> bool {
        std::ptr::addr_eq(Arc::as_ptr(&page.source), Arc::as_ptr(&self.file.source))
            && page.at.offset >= self.file.trusted_from
    }

    fn append(&mut self, head: &[u8], bodies: &[u8]) -> Result<Extent, Failed> {
        let offset = self.offset();
        let head_len = self.push(Kind::PageHead, head)?;
        let bodies_len = self.push(Kind::PageBodies, bodies)?;
        Ok(self.file.extent(Location { offset, head_len, bodies_len }))
    }

    fn append_apart(&mut self, body: &[u8]) -> Result<u64, Failed> {
        let offset = self.offset();
        self.push(Kind::PageBodies, body)?;
        Ok(offset)
    }
}
