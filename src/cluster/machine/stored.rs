//! The stored form: records, the snapshot stream, save points.
//!
//! One encoding for both uses. A record is (tag byte + bincode of the key, bincode of the value). A
//! snapshot is all records in order between a header and a checksum; a save point is the records that
//! changed. So the records of all save points laid over each other are a snapshot (a test holds that).
//!
//! ```text
//! "BOTMESHS"  version u16  count u64  { key_len u32  value_len u32  key  value } × count  crc32c u32
//! ```
//! Integers are little-endian; the checksum covers everything before it.

use std::io::{Read, Write};
use std::sync::Arc;

use super::digest;
use super::encoding::VALUE_LEN_MAX;
use super::index::{Index, Progress};
use super::levels::LEVEL;
use super::paged::{Heads, Location, PageSink, Tree};
use super::records::{Limits, LoadError};
use super::state::Machine;
use super::tables::{FIRST_LATER_PAGED, FrozenTables, Meta, PAGED, SavePointTables, Tables};

const MAGIC: &[u8; 8] = b"BOTMESHS";
const VERSION: u16 = 1;
/// The longest key of a record: a caller's idempotency key with its prefix, and room.
const KEY_LEN_MAX: u32 = 16 * 1024;
/// Records are summed and written in blocks: a checksum of a few bytes at a time is many times slower.
const BLOCK_BYTES: usize = if cfg!(test) { 256 } else { 64 << 10 };

/// A state held still: cheap to take (shared shards), independent of later applies.
#[derive(Debug, Clone)]
pub struct Frozen {
    pub(super) tables: FrozenTables,
}

/// What changed since the last save point, held still.
#[derive(Debug)]
pub struct SavePoint {
    tables: SavePointTables,
}

/// One changed record: its key, and its new value or `None` where it was deleted.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

impl Machine {
    /// Holds the state still (O(shards), no copying of data).
    pub fn freeze(&self) -> Frozen {
        Frozen { tables: self.tables.freeze() }
    }

    /// Takes what changed since the last save point (or since loading). Cheap; encode off the runtime.
    pub fn save_point(&mut self) -> SavePoint {
        SavePoint { tables: self.tables.save_point() }
    }

    /// The same for an owner who saves paged tables by [`Frozen::write_pages`], and of the save point only
    /// [`SavePoint::unpaged_records`].
    pub(crate) fn save_point_in_pages(&mut self) -> (SavePoint, Frozen) {
        let changes = self.save_point();
        self.tables.forget_bases();
        (changes, self.freeze())
    }

    /// The name it was released with.
    #[doc(hidden)]
    pub fn cut(&mut self) -> SavePoint {
        self.save_point()
    }

    /// The state that the records of earlier save points make together.
    pub fn from_records<I>(records: I) -> Result<Self, LoadError>
    where
        I: IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
    {
        let mut loading = Loading::new();
        for (key, value) in records {
            loading.take(&key, &value);
        }
        loading.finish()
    }

    /// Reads what [`Frozen::write`] wrote.
    pub fn read(from: &mut dyn Read) -> Result<Self, LoadError> {
        Self::read_with(from, &mut |_, _| {})
    }

    /// The same; `took` is called after each record, with the length of its value.
    pub(crate) fn read_with(
        from: &mut dyn Read,
        took: &mut dyn FnMut(&mut Loading, usize),
    ) -> Result<Self, LoadError> {
        let mut from = Checked { inner: from, crc: 0 };
        if &from.bytes::<8>()? != MAGIC {
            return Err(LoadError::Corrupt("invalid file signature".into()));
        }
        let version = u16::from_le_bytes(from.bytes()?);
        if version != VERSION {
            let why =
                format!("it has format version {version}, but this program supports {VERSION}");
            return Err(if version > VERSION {
                LoadError::Newer(why)
            } else {
                LoadError::Corrupt(why)
            });
        }
        let count = u64::from_le_bytes(from.bytes()?);
        let mut loading = Loading::new();
        let mut record = Vec::new();
        for _ in 0..count {
            let lengths = u64::from_le_bytes(from.bytes()?);
            let (key_len, value_len) = (lengths as u32, (lengths >> 32) as u32);
            if key_len > KEY_LEN_MAX || value_len > VALUE_LEN_MAX {
                return Err(LoadError::Corrupt("a record exceeds the maximum length".into()));
            }
            from.fill(&mut record, key_len + value_len)?;
            let (key, value) = record.split_at(key_len as usize);
            loading.take(key, value);
            took(&mut loading, value.len());
        }
        let crc = from.crc;
        if u32::from_le_bytes(from.bytes()?) != crc {
            return Err(LoadError::Corrupt("checksum mismatch".into()));
        }
        loading.finish()
    }
}

/// A state being read.
pub(crate) struct Loading {
    tables: Tables,
    meta: Option<Meta>,
    /// The first fault. It is told at the end, for the agreed level may say what it means.
    fault: Option<LoadError>,
    /// Paged tables came as pages, which this node wrote of a state that it had checked.
    is_paged: bool,
}

impl Loading {
    pub(crate) fn new() -> Self {
        Self {
            tables: Tables::new(Meta::new(Limits::default())),
            meta: None,
            fault: None,
            is_paged: false,
        }
    }

    pub(crate) fn take(&mut self, key: &[u8], value: &[u8]) {
        match self.tables.load(key, value) {
            Ok(Some(meta)) => self.meta = Some(meta),
            Ok(None) => {}
            Err(fault) if self.fault.is_none() => self.fault = Some(fault),
            Err(_) => {}
        }
    }

    /// What was taken so far.
    pub(crate) fn freeze(&self) -> Frozen {
        Frozen { tables: self.tables.freeze() }
    }

    /// Goes on with the pages that were written of that. Nothing may have been taken in between.
    pub(crate) fn evict(&mut self, saved: SavedPages) {
        for (tag, _, saved) in saved.trees {
            if let Some(tree) = self.tables.tree_mut(tag) {
                *tree = saved;
            }
        }
    }

    /// Takes the next branches of a paged table.
    pub(crate) fn take_branches(&mut self, tag: u8, heads: &Heads) {
        self.is_paged = true;
        let fault = match self.tables.tree_mut(tag).map(|tree| tree.load_branches(heads)) {
            Some(Some(())) => return,
            Some(None) => LoadError::Corrupt(format!("a page of table {tag} has no header")),
            None => LoadError::Newer(format!("it contains pages of unknown table {tag}")),
        };
        self.fault.get_or_insert(fault);
    }

    pub(crate) fn finish(mut self) -> Result<Machine, LoadError> {
        let level = self.tables.level();
        if level > LEVEL {
            let why = format!(
                "its cluster uses protocol version {level}, but this program supports only {LEVEL}"
            );
            return Err(LoadError::Newer(why));
        }
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        let no_counters = || LoadError::Corrupt("the counters record is missing".into());
        self.tables.meta = self.meta.ok_or_else(no_counters)?;
        if !self.is_paged && !self.tables.outboxes_are_whole() {
            return Err(LoadError::Corrupt("an outbox is missing an entry".into()));
        }
        let index = Index::build(&mut self.tables)?;
        self.tables.mark_clean();
        Ok(Machine { tables: self.tables, index, progress: Progress::default() })
    }
}

impl Frozen {
    /// Writes the whole state in its canonical form: equal states write equal bytes.
    pub fn write(&self, to: &mut dyn Write) -> std::io::Result<()> {
        let mut crc = 0;
        let mut block =
            [&MAGIC[..], &VERSION.to_le_bytes(), &self.tables.len().to_le_bytes()].concat();
        self.tables.visit(&mut |key, value| {
            block.extend_from_slice(&length(key).to_le_bytes());
            block.extend_from_slice(&length(value).to_le_bytes());
            block.extend_from_slice(key);
            block.extend_from_slice(value);
            if block.len() >= BLOCK_BYTES {
                crc = crc32c::crc32c_append(crc, &block);
                to.write_all(&block)?;
                block.clear();
            }
            Ok(())
        })?;
        block.extend(crc32c::crc32c_append(crc, &block).to_le_bytes());
        to.write_all(&block)
    }

    /// All records in order, as [`Machine::from_records`] takes them.
    pub fn records(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + '_> {
        self.tables.records(&[])
    }

    /// The records of the tables that are not paged.
    pub(crate) fn unpaged_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.tables.records(PAGED)
    }

    /// About what the other tables take on disk.
    pub(crate) fn page_bytes(&self) -> u64 {
        self.tables.trees().map(|(_, tree)| tree.bytes()).sum()
    }

    /// Writes the pages that `sink` lacks.
    pub(crate) fn write_pages<S: PageSink>(&self, sink: &mut S) -> Result<SavedPages, S::Error> {
        // Older programs do not know the later tables, so those are left out until they are used.
        let trees =
            self.tables.trees().filter(|(tag, tree)| *tag < FIRST_LATER_PAGED || !tree.is_unused());
        let trees = trees.map(|(tag, tree)| Ok((tag, tree.clone(), tree.write(tag, sink)?)));
        Ok(SavedPages { trees: trees.collect::<Result<_, _>>()?, evicted: 0, from: Arc::default() })
    }

    /// Hash of the logical state: equal states on all nodes have equal hashes.
    pub fn hash(&self) -> u64 {
        self.tables.hash()
    }
}

/// Pages that were written, until the machine has let go of their bodies.
#[derive(Debug)]
pub(crate) struct SavedPages {
    /// Each table's tag, and the table before and after.
    trees: Vec<(u8, Tree, Tree)>,
    /// How many of them are done, and where in the next to go on.
    evicted: usize,
    from: Arc<[u8]>,
}

impl SavedPages {
    /// Each branch: its table, its lower bound, and where its pages are.
    pub(crate) fn directory(&self) -> impl Iterator<Item = (u8, &[u8], Vec<Location>)> {
        self.trees
            .iter()
            .flat_map(|(tag, _, saved)| saved.directory().map(|(low, pages)| (*tag, low, pages)))
    }

    /// Bytes of the bodies that are stored apart from their pages.
    pub(crate) fn apart_bytes(&self) -> u64 {
        self.trees.iter().map(|(_, _, saved)| saved.apart_bytes()).sum()
    }

    /// Takes some bodies out of the machine's memory; whether there is more to do.
    pub(crate) fn evict_some(&mut self, machine: &mut Machine) -> bool {
        let Some((tag, before, saved)) = self.trees.get(self.evicted) else { return false };
        let next =
            machine.tables.tree_mut(*tag).and_then(|tree| tree.evict(before, saved, &self.from));
        self.evicted += usize::from(next.is_none());
        self.from = next.unwrap_or_default();
        true
    }
}

/// The hash of the state that these records are of, in whatever order they come.
pub fn hash_of(records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> u64 {
    records.map(|(key, value)| digest::of_record(&key, &value)).fold(0, u64::wrapping_add)
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a record is bounded far below 4 GiB by its commands")
}

impl SavePoint {
    /// The changed records: key, and the new value or `None` where deleted.
    pub fn records(&self) -> Box<dyn Iterator<Item = Change> + '_> {
        self.tables.records(&[])
    }

    /// Those of the tables that are not paged.
    pub(crate) fn unpaged_records(&self) -> impl Iterator<Item = Change> {
        self.tables.records(PAGED)
    }

    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }
}

/// Counts the checksum of what is read.
struct Checked<'a> {
    inner: &'a mut dyn Read,
    crc: u32,
}

impl Checked<'_> {
    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], LoadError> {
        let mut bytes = [0; N];
        self.inner.read_exact(&mut bytes)?;
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        Ok(bytes)
    }

    /// Fills a buffer without believing the length before the bytes are there.
    fn fill(&mut self, buffer: &mut Vec<u8>, len: u32) -> Result<(), LoadError> {
        buffer.clear();
        for begin in (0..len as usize).step_by(BLOCK_BYTES) {
            buffer.resize((begin + BLOCK_BYTES).min(len as usize), 0);
            self.inner.read_exact(&mut buffer[begin..])?;
        }
        self.crc = crc32c::crc32c_append(self.crc, buffer);
        Ok(())
    }
}
