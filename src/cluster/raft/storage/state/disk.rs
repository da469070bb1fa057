//! The machine's records on disk, as of the last save point.
//!
//! The authority is the machine in memory; this is what a restart begins from, so that it need not
//! replay the whole log. A *save point* brings the changed records up to one log index, all or none:
//!
//! ```text
//!   small   one batch: records and "saved = index"
//!   large   stage in batches → sync → "committed = index" → sync → move → "saved = index" → clear
//!   whole   write all records as a new generation beside the old one → sync → switch → remove the
//!           old one            (the first save point, and after a snapshot was installed)
//! ```
//!
//! Tables that grow with the chats are not among the records: their pages' directory is ([`super::pages`]).
//!
//! Opening finishes what had been committed and forgets what had not. Keys:
//!
//! ```text
//!   d · generation u32 · length u16 · key · part u16      a record, or a part of a large one
//!   p · number u32                                        staged changes, packed ([`super::staged`])
//!   m · name                                              the save point, the committed save point
//! ```

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use super::batching::{BYTES_MAX, Batching, INSERTS_MAX, REMOVALS_MAX, Waits};
use super::failed::{Change, Failed, sled, sync};
use super::pages::{Directory, PageFile};
use super::records::Records;
use super::rewrite;
use super::staged::{BLOCKS, Form, Packing, SINGLES, staged};
use crate::codec::Kind;
use crate::machine::stored::{Loading, SavedPages};
use crate::machine::{Frozen, LoadError, Machine, SavePoint};
use crate::raft::storage::files::OpenError;
use crate::raft::storage::sled_db::open_sled;
use crate::raft::types::{LogId, StoredMembership};
use crate::{codec, machine};

/// Bytes of a record in one value: sled's leaves hold up to some 20 of them, and must stay small
/// enough to be written into its log (see [`crate::raft::storage::log`]).
const PART_BYTES: usize = 24 << 10;

pub(crate) const SAVE_POINT: &[u8] = b"mcut";
/// What is staged counts: in blocks ([`Kind::StateCutPacked`]), or each record by itself, as earlier
/// programs staged it ([`Kind::StateCut`]). One name for both, so that only one form ever counts, and
/// an earlier program that finds blocks here takes nothing for whole that is not.
const COMMITTED: &[u8] = b"mcommitted";

/// Up to where the records are, and how the group looked there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedAt {
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredSavePoint {
    generation: u32,
    at: SavedAt,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PackedSavePoint {
    save_point: StoredSavePoint,
    /// How many it takes.
    blocks: u32,
}

/// The open database. One thread writes it.
#[derive(Debug)]
pub(crate) struct Disk {
    db: sled::Db,
    /// A second handle of sled's file: its flush does not reach the disk's own cache.
    sync: Arc<File>,
    pub(crate) waits: Waits,
    known: RecordStats,
    pub(crate) pages: PageFile,
}

/// What is known of the records without a look at them.
#[derive(Debug, Default)]
pub(crate) struct RecordStats {
    generation: u32,
    /// Keys of records that have more than one part, and how many.
    large: HashMap<Vec<u8>, u16>,
    /// Bytes of all of them, as they were last read or written whole.
    live: u64,
    /// Bytes of the file when they were written into one of their own.
    fresh: u64,
}

/// What an opening found.
pub(crate) struct Opened {
    pub(crate) disk: Disk,
    /// The machine as of the save point; `None` before the first one.
    pub(crate) state: Option<(SavedAt, Machine)>,
}

/// Why the records were not taken.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Failed(#[from] Failed),
    /// They are whole, and a newer program's.
    #[error("{0}")]
    Newer(String),
}

impl Disk {
    /// Opens the database in `root/state` and loads the machine. The inner error says what is
    /// damaged, or that there is no room to open it.
    pub(crate) fn open(
        root: &Path,
        cache_bytes: u64,
        waits: &Waits,
    ) -> Result<Result<Opened, Failed>, OpenError> {
        let state = root.join("state");
        let open = || {
            rewrite::finish(root)
                .map_err(OpenError::io(&state, "recovering the last written state"))?;
            open_sled(&state, cache_bytes)
        };
        let (db, sync) = match open() {
            Ok(Ok(opened)) => opened,
            Ok(Err(why)) => return Ok(Err(Failed::Broken(why))),
            Err(why) if why.is_full() => return Ok(Err(Failed::NoRoom)),
            Err(why) => return Err(why),
        };
        let pages = match PageFile::open(&state, &state)
            .map_err(OpenError::io(&state, "opening the state pages"))
        {
            Err(why) if why.is_full() => return Ok(Err(Failed::NoRoom)),
            pages => pages?,
        };
        match Self::of(db, sync, RecordStats::default(), pages, &waits.opening()).recover() {
            Ok(mut opened) => {
                opened.disk.waits = waits.clone();
                Ok(Ok(opened))
            }
            Err(Fault::Failed(why)) => Ok(Err(why)),
            Err(Fault::Newer(why)) => Err(OpenError::Newer { dir: root.to_owned(), why }),
        }
    }

    /// A database that is open.
    pub(crate) fn of(
        db: sled::Db,
        sync: File,
        known: RecordStats,
        pages: PageFile,
        waits: &Waits,
    ) -> Self {
        Self { db, sync: Arc::new(sync), waits: waits.clone(), known, pages }
    }

    /// Lets the database go.
    pub(crate) fn close(self) -> (RecordStats, PageFile) {
        (self.known, self.pages)
    }

    /// The file is new, and has these records and nothing else.
    pub(crate) fn is_fresh(&mut self) {
        self.known.fresh = self.file_bytes();
    }

    /// Bytes that a file with these records may well have.
    pub(crate) fn enough_bytes(&self, bloat: u64) -> u64 {
        (self.known.live * bloat).max(self.known.fresh * 2)
    }

    /// Bytes of sled's file.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.sync.metadata().map_or(0, |found| found.len())
    }

    fn recover(mut self) -> Result<Opened, Fault> {
        let save_point: Option<StoredSavePoint> = self.meta(SAVE_POINT)?;
        self.known.generation = save_point.as_ref().map_or(0, |save_point| save_point.generation);
        let save_point = match self.committed()? {
            Some((committed, form)) => {
                if committed.generation != self.known.generation {
                    return Err(Failed::broken(
                        "the last saved state belongs to a different generation of the state \
                         database",
                    )
                    .into());
                }
                self.move_staged(&committed, form)?;
                Some(committed)
            }
            None => save_point,
        };
        self.clear_staged()?;
        // Another generation: a whole save point that was not switched to, or the one before it.
        let own = [&b"d"[..], &self.known.generation.to_be_bytes()].concat();
        let next = [&b"d"[..], &(self.known.generation + 1).to_be_bytes()].concat();
        self.tidy(b"d", &own)?;
        // What stayed of these would be among the records of the next whole save point.
        self.clear(&next, b"e")?;
        let Some(save_point) = save_point else {
            self.clear(b"d", b"e")?;
            return Ok(Opened { disk: self, state: None });
        };
        let machine = self.load(own, next)?;
        Ok(Opened { disk: self, state: Some((save_point.at, machine)) })
    }

    fn load(&mut self, from: Vec<u8>, to: Vec<u8>) -> Result<Machine, Fault> {
        let RecordStats { large, live, .. } = &mut self.known;
        let stored = self.db.range(from..to);
        let mut records = Records { stored, large, bytes: live, fault: None };
        let mut loading = Loading::new();
        for (key, value) in (&mut records).filter_map(|record| self.pages.directory.sift(record)) {
            loading.take(&key, &value);
        }
        if let Some(fault) = records.fault {
            return Err(fault.into());
        }
        self.pages.load(&mut loading)?;
        loading.finish().map_err(|error| match error {
            LoadError::Newer(why) => Fault::Newer(why),
            error => Failed::broken(error).into(),
        })
    }

    /// Reads all records; their hash is that of the state they are of. An error says what is damaged.
    /// `None` where it was told to stop.
    pub(crate) fn hash(&self, stop: &AtomicBool) -> Result<Option<u64>, Failed> {
        let own = [&b"d"[..], &self.known.generation.to_be_bytes()].concat();
        let next = [&b"d"[..], &(self.known.generation + 1).to_be_bytes()].concat();
        let (mut large, mut bytes) = (HashMap::new(), 0);
        let stored = self.db.range(own..next);
        let mut records = Records { stored, large: &mut large, bytes: &mut bytes, fault: None };
        let going_on = (&mut records).take_while(|_| !stop.load(Ordering::Relaxed));
        let mut directory = Directory::default();
        let hash = machine::hash_of(going_on.filter_map(|record| directory.sift(record)));
        let pages = records.fault.map_or_else(|| self.pages.hash(&directory, stop), Err);
        if stop.load(Ordering::Relaxed) {
            return Ok(None);
        }
        Ok(Some(hash.wrapping_add(pages?)))
    }

    fn meta(&self, name: &[u8]) -> Result<Option<StoredSavePoint>, Failed> {
        let Some(bytes) = sled(|| self.db.get(name))? else { return Ok(None) };
        codec::open(Kind::StateCut, &bytes).map(Some).map_err(Failed::broken)
    }

    /// A save point that counts and is not in its place yet, and how it is staged.
    fn committed(&self) -> Result<Option<(StoredSavePoint, Form)>, Failed> {
        let Some(bytes) = sled(|| self.db.get(COMMITTED))? else { return Ok(None) };
        let packed = codec::open::<PackedSavePoint>(Kind::StateCutPacked, &bytes);
        let found = match packed {
            Ok(PackedSavePoint { save_point, blocks }) => Ok((save_point, Form::Blocks(blocks))),
            Err(_) => {
                codec::open(Kind::StateCut, &bytes).map(|save_point| (save_point, Form::Singles))
            }
        };
        found.map(Some).map_err(Failed::broken)
    }

    /// Saves a state: what `changes` since the last save point, or else all of it.
    pub(crate) fn save_state(
        &mut self,
        state: &Frozen,
        changes: Option<&SavePoint>,
        at: SavedAt,
    ) -> Result<SavedPages, Failed> {
        let (saved, directory) = self.pages.write(state, &self.waits)?;
        // Without a directory, sled may have the records that are in pages from now on.
        match changes.filter(|_| !self.pages.directory.0.is_empty()) {
            Some(changes) => {
                let moved = directory.changes_since(&self.pages.directory);
                self.save(changes.unpaged_records().chain(moved), at)?;
            }
            None => self.save_whole(state.unpaged_records().chain(directory.0.clone()), at)?,
        }
        self.pages.directory = directory;
        Ok(saved)
    }

    /// Brings the records up to a save point. All or none of it survives a crash.
    pub(crate) fn save(
        &mut self,
        changes: impl Iterator<Item = Change>,
        at: SavedAt,
    ) -> Result<(), Failed> {
        let save_point = StoredSavePoint { generation: self.known.generation, at };
        let mut changes = changes.peekable();
        let (mut few, mut removals, mut bytes) = (Vec::new(), 0, 0);
        while few.len() < INSERTS_MAX && removals < REMOVALS_MAX && bytes < BYTES_MAX {
            let Some((key, value)) = changes.next() else { break };
            let mut take = |suffix, value: Option<Vec<u8>>| {
                removals += usize::from(value.is_none());
                bytes += value.as_ref().map_or(0, Vec::len);
                few.push((suffix, value));
            };
            self.split(key, value, &mut take);
        }
        if changes.peek().is_none() && few.len() <= INSERTS_MAX && removals <= REMOVALS_MAX {
            let mut batch = sled::Batch::default();
            for (suffix, value) in few {
                let key = self.data_key(self.known.generation, &suffix);
                match value {
                    Some(value) => batch.insert(key, value),
                    None => batch.remove(key),
                }
            }
            batch.insert(SAVE_POINT, codec::seal(Kind::StateCut, &save_point));
            sled(|| self.db.apply_batch(batch))?;
            return self.flush();
        }
        let blocks = self.stage(few, changes)?;
        let packed = PackedSavePoint { save_point, blocks };
        sled(|| self.db.insert(COMMITTED, codec::seal(Kind::StateCutPacked, &packed)))?;
        self.flush()?;
        self.move_staged(&packed.save_point, Form::Blocks(blocks))?;
        self.clear_staged()
    }

    /// Answers how many blocks it took.
    fn stage(
        &mut self,
        few: Vec<Change>,
        changes: impl Iterator<Item = Change>,
    ) -> Result<u32, Failed> {
        let mut batch = Batching::new(&self.db, &self.sync, &self.waits);
        let mut packing = Packing::new();
        let mut full = Vec::new();
        for change in few {
            full.extend(packing.add(change));
        }
        for (key, value) in changes {
            self.split(key, value, &mut |suffix, value| full.extend(packing.add((suffix, value))));
            for (key, block) in full.drain(..) {
                batch.insert(key, block)?;
            }
        }
        full.push(packing.close());
        for (key, block) in full {
            batch.insert(key, block)?;
        }
        batch.apply()?;
        self.flush()?;
        Ok(packing.blocks())
    }

    /// A large save point that stops before it is moved.
    #[cfg(test)]
    pub(crate) fn stage_for_test(
        &mut self,
        changes: impl Iterator<Item = Change>,
        at: SavedAt,
        committed: bool,
    ) {
        let blocks = self.stage(Vec::new(), changes).unwrap();
        if committed {
            let save_point = StoredSavePoint { generation: self.known.generation, at };
            let save_point =
                codec::seal(Kind::StateCutPacked, &PackedSavePoint { save_point, blocks });
            self.db.insert(COMMITTED, save_point).unwrap();
        }
        self.flush().unwrap();
    }

    /// The same as programs before the blocks staged it: each change under a key of its own.
    #[cfg(test)]
    pub(crate) fn stage_singly_for_test(
        &mut self,
        changes: impl Iterator<Item = Change>,
        at: SavedAt,
        committed: bool,
    ) {
        for (key, value) in changes {
            let mut parts = Vec::new();
            self.split(key, value, &mut |suffix, value| parts.push((suffix, value)));
            for (suffix, value) in parts {
                let key = [SINGLES[0], &suffix].concat();
                self.db.insert(key, value.unwrap_or_default()).unwrap();
            }
        }
        if committed {
            let save_point = StoredSavePoint { generation: self.known.generation, at };
            self.db.insert(COMMITTED, codec::seal(Kind::StateCut, &save_point)).unwrap();
        }
        self.flush().unwrap();
    }

    #[cfg(test)]
    pub(crate) fn lose_block_for_test(&self, number: u32) {
        let key = [BLOCKS[0], &number.to_be_bytes()].concat();
        assert!(self.db.remove(key).unwrap().is_some());
    }

    /// What a disk may do to a stored part that holds these bytes.
    #[cfg(test)]
    pub(crate) fn damage_for_test(&self, bytes: &[u8], how: impl Fn(&mut Vec<u8>) -> bool) {
        let all = self.db.range(&b"d"[..]..&b"e"[..]);
        let holds = |part: &sled::IVec| part.windows(bytes.len()).any(|found| found == bytes);
        let it = |(key, value): &(sled::IVec, sled::IVec)| holds(key) || holds(value);
        let (stored, value) = all.map(Result::unwrap).find(it).unwrap();
        let mut value = value.to_vec();
        match how(&mut value) {
            true => self.db.insert(stored, value).unwrap(),
            false => self.db.remove(stored).unwrap(),
        };
    }

    /// Moves what is staged and states the save point. Done twice, it is the same.
    fn move_staged(&mut self, save_point: &StoredSavePoint, form: Form) -> Result<(), Failed> {
        let mut batch = Batching::new(&self.db, &self.sync, &self.waits);
        for change in staged(&self.db, form) {
            let (suffix, value) = change?;
            let key = self.data_key(save_point.generation, &suffix);
            match value {
                Some(value) => batch.insert(key, value)?,
                None => batch.remove(key)?,
            }
        }
        batch.apply()?;
        // Synced before the statement goes that it is still to be done.
        self.flush()?;
        let mut done = sled::Batch::default();
        done.insert(SAVE_POINT, codec::seal(Kind::StateCut, save_point));
        done.remove(COMMITTED);
        sled(|| self.db.apply_batch(done))?;
        self.flush()
    }

    fn clear_staged(&mut self) -> Result<(), Failed> {
        [BLOCKS, SINGLES].into_iter().try_for_each(|[from, to]| self.clear(from, to))
    }

    /// Writes all records beside the old ones, and switches to them.
    pub(crate) fn save_whole(
        &mut self,
        records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        at: SavedAt,
    ) -> Result<(), Failed> {
        let generation = self.known.generation + 1;
        self.known.large.clear();
        let mut batch = Batching::new(&self.db, &self.sync, &self.waits);
        let mut live = 0;
        for (key, value) in records {
            let mut parts = Vec::new();
            self.split(key, Some(value), &mut |suffix, value| parts.push((suffix, value)));
            for (suffix, value) in parts {
                let (key, value) = (self.data_key(generation, &suffix), value.unwrap_or_default());
                live += (key.len() + value.len()) as u64;
                batch.insert(key, value)?;
            }
        }
        batch.apply()?;
        self.flush()?;
        let save_point = StoredSavePoint { generation, at };
        sled(|| self.db.insert(SAVE_POINT, codec::seal(Kind::StateCut, &save_point)))?;
        self.flush()?;
        self.known.generation = generation;
        self.known.live = live;
        self.tidy(b"d", &[&b"d"[..], &generation.to_be_bytes()].concat())
    }

    /// Removes records of other generations. They are of no use, so where a damaged page keeps them from
    /// being read, they stay.
    fn tidy(&mut self, from: &[u8], to: &[u8]) -> Result<(), Failed> {
        match self.clear(from, to) {
            Err(Failed::Broken(why)) => {
                warn!(
                    why,
                    "failed to remove old state records; they are unused but occupy disk space"
                );
                Ok(())
            }
            done => done,
        }
    }

    /// A record's stored parts, and the removal of parts it no longer has.
    fn split(
        &mut self,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
        out: &mut impl FnMut(Vec<u8>, Option<Vec<u8>>),
    ) {
        let had = self.known.large.get(&key).copied().unwrap_or(1);
        let mut has = 0;
        if let Some(value) = &value {
            let parts = value.len().div_ceil(PART_BYTES).max(1) as u16;
            for (part, body) in (0..parts).zip(value.chunks(PART_BYTES).chain([&[][..]])) {
                let mut bytes = codec::begin(Kind::StateRecord, 2 + body.len());
                bytes.extend_from_slice(&parts.to_le_bytes());
                bytes.extend_from_slice(body);
                out(suffix(&key, part), Some(codec::finish(bytes)));
            }
            has = parts;
        }
        for part in has..had {
            out(suffix(&key, part), None);
        }
        if has > 1 {
            self.known.large.insert(key, has);
        } else {
            self.known.large.remove(&key);
        }
    }

    fn data_key(&self, generation: u32, suffix: &[u8]) -> Vec<u8> {
        [&b"d"[..], &generation.to_be_bytes(), suffix].concat()
    }

    /// Removes a range, in small batches.
    fn clear(&mut self, from: &[u8], to: &[u8]) -> Result<(), Failed> {
        let mut batch = Batching::new(&self.db, &self.sync, &self.waits);
        let mut found = self.db.range(from..to);
        // sled may panic where a page is damaged.
        while let Some((key, value)) = sled(|| found.next().transpose())? {
            batch.remove_large(key.to_vec(), value.len())?;
        }
        batch.apply()
    }

    fn flush(&mut self) -> Result<(), Failed> {
        sync(&self.db, &self.sync)
    }
}

pub(crate) fn suffix(key: &[u8], part: u16) -> Vec<u8> {
    // The machine's keys are bounded far below this (guarantee M3).
    let len = u16::try_from(key.len()).expect("a record's key is shorter than 64 KiB");
    [&len.to_be_bytes(), key, &part.to_be_bytes()].concat()
}
