//! Opening the log: everything in it is read and checked before anything is believed.
//!
//! What a crash may leave, and is put right: a truncation that had begun (its intent is stored
//! first), chunks below the base (purged, not yet removed), and, beyond what had been
//! acknowledged, a large entry some of whose parts are missing. Everything else is damage, and the
//! log is quarantined; a bad record is never cut off.
//!
//! Opening writes: sled fills up its last segment and lists its pages anew. That it has no room to do so
//! says nothing of what is there, so a full disk is an error of its own and never damage.

use std::fs::File;
use std::path::Path;

use super::chunk::{Base, Chunk, ChunkError, key};
use super::replay::Replay;
use super::{chunk, replay, tail};
use crate::codec;
use crate::codec::Kind;
use crate::raft::storage::files;
use crate::raft::storage::files::OpenError;
use crate::raft::storage::marker::{Durable, Marker};
use crate::raft::storage::sled_db::{Evictor, open_sled, tried};
use crate::raft::types::{LogId, Vote};

/// A log that was read whole; but for `replay`, as sled has it.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) base: Option<Base>,
    /// Index of the first entry.
    pub(crate) first: u64,
    pub(crate) last: Option<LogId>,
    /// The chain at `last`.
    pub(crate) hash: u64,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// Bytes of the entries.
    pub(crate) bytes: u64,
    /// What the tail has beyond it.
    pub(crate) replay: Replay,
    pub(crate) marker: Marker,
    pub(crate) db: sled::Db,
    pub(crate) sync: File,
}

/// Opens and checks the log of a data directory.
pub(crate) fn recover(root: &Path, cache_bytes: u64) -> Result<Recovered, OpenError> {
    let quarantined = |why: String| OpenError::Quarantined { dir: root.to_owned(), why };
    let dir = root.join("log");
    let marker = match Marker::open(root)? {
        Some(Ok(marker)) => marker,
        Some(Err(why)) => return Err(quarantined(why)),
        None => {
            return Err(quarantined(
                "log.marker is missing, so the log cannot be verified as complete".to_owned(),
            ));
        }
    };
    let is_new = marker.tail().is_none() && *marker.durable() == Durable::default();
    if !dir.join("db").exists() && !is_new {
        return Err(quarantined(format!(
            "log/ is missing or empty, though entries up to {} were acknowledged",
            marker.durable().last.map_or(0, |last| last.index)
        )));
    }
    if let Ok(file) = File::options().read(true).write(true).open(dir.join("db")) {
        files::forget_cached(&file).map_err(OpenError::io(&dir, "syncing"))?;
    }
    let (db, sync) = open_sled(&dir, cache_bytes)?.map_err(quarantined)?;
    // It may finish a truncation, which writes.
    let read = tried(|| read(&db, &sync, marker.durable()));
    let read = read.or_else(|trouble| trouble.at_opening(&dir).map(Err))?;
    let Read { base, first, last, hash, vote, committed, bytes } = read.map_err(quarantined)?;
    let replay = match marker.tail() {
        None => Replay::default(),
        Some(from) => {
            let found = tail::read(root, from.half_bytes as usize)?.map_err(quarantined)?;
            replay::join(&Durable { last, hash, vote }, from, found).map_err(quarantined)?
        }
    };
    let first = if last.is_none() { replay.first.unwrap_or(first) } else { first };
    Ok(Recovered { base, first, last, hash, vote, committed, bytes, replay, marker, db, sync })
}

struct Read {
    base: Option<Base>,
    first: u64,
    last: Option<LogId>,
    hash: u64,
    vote: Option<Vote>,
    committed: Option<LogId>,
    bytes: u64,
}

fn meta<T: serde::de::DeserializeOwned>(
    db: &sled::Db,
    key: &[u8],
    kind: Kind,
) -> sled::Result<Result<Option<T>, String>> {
    let Some(bytes) = db.get(key)? else { return Ok(Ok(None)) };
    Ok(codec::open(kind, &bytes).map(Some).map_err(|error| format!("{kind:?}: {error}")))
}

/// Gives up with a finding: the outer error is sled's, the inner one ours.
macro_rules! found {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(why) => return Ok(Err(why)),
        }
    };
}

/// Returns the records of a range, and looks up each of their keys. A scan follows the links between leaves, so it would
/// miss damage in the index, which a later write or removal has to use.
fn reachable(
    db: &sled::Db,
    range: std::ops::Range<Vec<u8>>,
) -> impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>> {
    Evictor::range(db, range).map(|record| {
        let (key, value) = record?;
        db.contains_key(&key).map(|_| (key, value))
    })
}

fn read(db: &sled::Db, sync: &File, durable: &Durable) -> sled::Result<Result<Read, String>> {
    let vote: Option<Vote> = found!(meta(db, key::VOTE, Kind::Vote)?);
    let committed = found!(meta(db, key::COMMITTED, Kind::Committed)?);
    let base: Option<Base> = found!(meta(db, key::BASE, Kind::LogBase)?);
    let truncation: Option<Option<LogId>> = found!(meta(db, key::TRUNCATION, Kind::LogTruncation)?);
    if let Some(keep) = truncation {
        found!(redo_truncation(db, keep, sync)?);
    }

    let mut walk = Walk {
        base,
        first: base.map_or(0, |base| base.log_id.index + 1),
        last: base.map(|base| base.log_id),
        hash: base.map_or(chunk::SEED, |base| base.hash),
        marked: None,
        bytes: 0,
    };
    // Whatever lies before the chunk with the first entry is purged, and perhaps half removed.
    let from = match base {
        Some(_) => found!(chunk_at(db, walk.first)?).map_or(walk.first, |chunk| chunk.first),
        None => 0,
    };
    // It is not believed, but it will be removed, and must not turn out damaged then.
    for left in reachable(db, key::chunk(0, 0).to_vec()..key::chunk(from, 0).to_vec()) {
        left?;
    }
    let mut records = reachable(db, key::chunk(from, 0).to_vec()..key::CHUNKS_END.to_vec());
    while let Some((stored_key, value)) = records.next().transpose()? {
        let Some(first) = first_of(&stored_key) else {
            return Ok(Err(format!("unexpected record with key {stored_key:02x?}")));
        };
        match chunk::assemble(first, &value, || records.next().transpose())? {
            Ok(chunk) => found!(walk.take(&chunk, durable)),
            Err(ChunkError::Incomplete) if durable.last.is_none_or(|last| last.index < first) => {
                // The end of a batch that was cut off; nobody was told it was there.
                info!(entry = first, "removing a partially written log entry");
                for part in db.range(key::chunk(first, 0).to_vec()..key::CHUNKS_END.to_vec()) {
                    db.remove(part?.0)?;
                }
            }
            Err(ChunkError::Incomplete) => return Ok(Err(format!("entry {first} is truncated"))),
            Err(ChunkError::Damaged(why)) => return Ok(Err(why)),
        }
    }
    found!(walk.compare(durable, vote.as_ref()));
    let Walk { first, last, hash, bytes, .. } = walk;
    Ok(Ok(Read { base, first, last, hash, vote, committed, bytes }))
}

/// The index a chunk's first record is stored under.
fn first_of(stored_key: &[u8]) -> Option<u64> {
    let bytes: [u8; 11] = stored_key.try_into().ok()?;
    let first = u64::from_be_bytes(std::array::from_fn(|i| bytes[i + 1]));
    (bytes == key::chunk(first, 0)).then_some(first)
}

/// The check, chunk by chunk.
struct Walk {
    base: Option<Base>,
    first: u64,
    last: Option<LogId>,
    hash: u64,
    /// The log id and the chain at the marker's index, once passed.
    marked: Option<(LogId, u64)>,
    /// Bytes of what was passed.
    bytes: u64,
}

impl Walk {
    fn take(&mut self, chunk: &Chunk, durable: &Durable) -> Result<(), String> {
        let first = chunk.first;
        let base_index = self.base.map(|base| base.log_id.index);
        match (self.last, base_index) {
            // The base lies inside this chunk: its entries below it are purged.
            (Some(last), Some(base)) if last.index == base && first <= base => {
                let hash = chunk.at(base).map(|(_, hash)| *hash);
                if hash != Some(self.hash) {
                    return Err(format!("the log does not match its base at entry {base}"));
                }
            }
            (Some(last), _) if first != last.index + 1 => {
                return Err(format!("entries {} to {} are missing", last.index + 1, first - 1));
            }
            _ if chunk.before != self.hash => {
                return Err(format!("entry {first} does not follow the entry before it"));
            }
            _ => {}
        }
        for (entry, hash) in &chunk.entries {
            if self.last.is_some_and(|last| last.index >= entry.log_id.index) {
                continue;
            }
            if self.last.is_none() {
                self.first = entry.log_id.index;
            }
            if self.last.is_some_and(|last| last > entry.log_id) {
                return Err(format!(
                    "entry {} has an older term than the entry before it",
                    entry.log_id.index
                ));
            }
            self.last = Some(entry.log_id);
            self.bytes += super::view::size(entry) as u64;
            self.hash = *hash;
            if durable.last.is_some_and(|last| last.index == entry.log_id.index) {
                self.marked = Some((entry.log_id, *hash));
            }
        }
        Ok(())
    }

    /// Log ≥ marker, in its entries and its vote.
    fn compare(&self, durable: &Durable, vote: Option<&Vote>) -> Result<(), String> {
        if !replay::is_as_new(vote, durable.vote.as_ref()) {
            let text = |vote: Option<&Vote>| vote.map_or("none".to_owned(), ToString::to_string);
            return Err(format!(
                "the stored vote {} is older than vote {}, which this node had cast",
                text(vote),
                text(durable.vote.as_ref())
            ));
        }
        let Some(marked) = durable.last else { return Ok(()) };
        if let Some(base) = &self.base {
            if base.log_id.index > marked.index {
                return Ok(()); // Purged beyond it since.
            }
            if base.log_id.index == marked.index {
                let fits = base.log_id == marked && base.hash == durable.hash;
                return fits.then_some(()).ok_or_else(|| {
                    format!(
                        "the log starts after entry {}, which differs from the acknowledged entry",
                        base.log_id
                    )
                });
            }
        }
        match self.marked {
            None => Err(format!(
                "the log ends at entry {}, but entries up to {} were acknowledged",
                self.last.map_or("none".to_owned(), |last| last.index.to_string()),
                marked.index
            )),
            Some(found) if found != (marked, durable.hash) => {
                Err(format!("entry {} differs from the acknowledged entry", marked.index))
            }
            Some(_) => Ok(()),
        }
    }
}

/// Finishes a truncation whose intent was stored.
fn redo_truncation(
    db: &sled::Db,
    keep: Option<LogId>,
    sync: &File,
) -> sled::Result<Result<(), String>> {
    info!("finishing an interrupted log truncation");
    let plan = found!(plan_truncation(db, keep.map(|keep| keep.index))?);
    run_truncation(db, &plan, keep, true, sync)?;
    db.flush()?;
    sync.sync_data()?;
    Ok(Ok(()))
}

/// What a truncation removes and rewrites.
#[derive(Debug)]
pub(crate) struct Truncation {
    /// Keys to remove, last first.
    remove: Vec<sled::IVec>,
    /// The chunk that is cut: its records, new.
    rewrite: Vec<chunk::Stored>,
    /// The entry kept last and the chain there; `None` where no chunk holds it.
    pub(crate) last: Option<(LogId, u64)>,
}

/// Keys removed in one batch.
const REMOVALS_MAX: usize = 100;

/// Looks up what keeping the entries up to `keep` takes.
pub(crate) fn plan_truncation(
    db: &sled::Db,
    keep: Option<u64>,
) -> sled::Result<Result<Truncation, String>> {
    let after = keep.map_or(0, |keep| keep + 1);
    let remove: sled::Result<Vec<_>> =
        db.range(key::chunk(after, 0).to_vec()..key::CHUNKS_END.to_vec()).keys().rev().collect();
    let mut plan = Truncation { remove: remove?, rewrite: Vec::new(), last: None };
    let Some(keep) = keep else { return Ok(Ok(plan)) };
    let Some(chunk) = found!(chunk_at(db, keep)?) else { return Ok(Ok(plan)) };
    let Some((entry, hash)) = chunk.at(keep) else { return Ok(Ok(plan)) };
    plan.last = Some((entry.log_id, *hash));
    if chunk.last() > keep {
        let mut builder = chunk::Builder::new(chunk.before);
        let mut out = |stored| plan.rewrite.push(stored);
        for (index, (entry, _)) in (chunk.first..=keep).zip(&chunk.entries) {
            builder.push(index, &chunk::encode(entry), &mut out);
        }
        builder.finish(&mut out);
    }
    Ok(Ok(plan))
}

/// Index of the first stored entry.
pub(crate) fn first_index(db: &sled::Db) -> sled::Result<Option<u64>> {
    let first = db.range(key::chunk(0, 0).to_vec()..key::CHUNKS_END.to_vec()).next().transpose()?;
    let index =
        |key: &[u8]| u64::from_be_bytes(std::array::from_fn(|i| *key.get(i + 1).unwrap_or(&0)));
    Ok(first.map(|(key, _)| index(&key)))
}

/// The chunk that holds an entry, if one does.
pub(crate) fn chunk_at(db: &sled::Db, index: u64) -> sled::Result<Result<Option<Chunk>, String>> {
    let end = key::chunk(index, u16::MAX).to_vec();
    let Some((last_key, _)) = db.range(key::chunk(0, 0).to_vec()..=end).next_back().transpose()?
    else {
        return Ok(Ok(None));
    };
    let first = u64::from_be_bytes(std::array::from_fn(|i| *last_key.get(i + 1).unwrap_or(&0)));
    let mut records = db.range(key::chunk(first, 0).to_vec()..key::CHUNKS_END.to_vec());
    let Some((found, value)) = records.next().transpose()? else { return Ok(Ok(None)) };
    if found != key::chunk(first, 0) {
        return Ok(Ok(None)); // What a sweep that was cut off has left of a purged entry.
    }
    match chunk::assemble(first, &value, || records.next().transpose())? {
        Ok(chunk) if chunk.last() < index => Ok(Ok(None)),
        Ok(chunk) => Ok(Ok(Some(chunk))),
        Err(fault) => Ok(Err(format!("entry {first}: {fault:?}"))),
    }
}

/// Does it. A truncation of more than one batch states its intent first, because one that was cut
/// off in between would look like damage.
pub(crate) fn run_truncation(
    db: &sled::Db,
    plan: &Truncation,
    keep: Option<LogId>,
    stated: bool,
    sync: &File,
) -> sled::Result<()> {
    let one_batch = plan.remove.len() <= REMOVALS_MAX;
    if !one_batch && !stated {
        db.insert(key::TRUNCATION, codec::seal(Kind::LogTruncation, &keep))?;
        db.flush()?;
        sync.sync_data()?;
    }
    let mut batches = plan.remove.chunks(REMOVALS_MAX).peekable();
    loop {
        let mut batch = sled::Batch::default();
        for key in batches.next().unwrap_or_default() {
            batch.remove(key);
        }
        let is_last = batches.peek().is_none();
        if is_last {
            for (key, value) in &plan.rewrite {
                batch.insert(&key[..], &value[..]);
            }
            if stated || !one_batch {
                batch.remove(key::TRUNCATION);
            }
        }
        db.apply_batch(batch)?;
        if is_last {
            return Ok(());
        }
        db.flush()?;
        sync.sync_data()?;
    }
}
