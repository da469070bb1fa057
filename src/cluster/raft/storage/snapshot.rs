//! Snapshot files: the machine's whole state at one log index.
//!
//! ```text
//!   length u32 · envelope(SnapshotHead: log id, membership) · the machine's own stream · crc32c u32
//! ```
//!
//! A file that carries its name is whole: it was written (or received) under another one, synced
//! and renamed. A disk may damage it later, and then a leader could never bring a follower up. So its checksum is
//! read before a start relies on it, while it is sent, and by the scrub. One that fails is built again.

use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, io};

use parking_lot::Mutex;

use super::files::OpenError;
use super::retention::Retention;
use super::state::batching::Waits;
use super::state::spill::Spill;
use super::{files, large_file};
use crate::codec;
use crate::codec::Kind;
use crate::machine::{Frozen, LoadError, Machine};
use crate::raft::types::{LogId, SnapshotFile, SnapshotMeta, TypeConfig};

/// A snapshot as openraft passes it around.
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// The longest head: a membership of a few dozen nodes and room.
const HEAD_BYTES_MAX: usize = 1 << 20;

/// Above this, a snapshot is not built for a number of entries alone.
const LARGE_BYTES: u64 = 64 << 20;
/// It takes log of this part of its size, so that the writing stays in proportion to what changed.
const LOG_PART: u64 = 16;

/// The snapshots of a data directory.
#[derive(Debug)]
pub(crate) struct Snapshots {
    dir: PathBuf,
    /// The newest. Its files is kept, and the one before it: a transfer may be about to open it.
    current: Mutex<Option<Snapshot>>,
    /// How many bytes there were of one that could not be written to its end; 0 after one that was.
    half: AtomicU64,
    /// Bytes of log that this process has applied since it last began one.
    log_bytes: AtomicU64,
    /// Whether the next one is to be built whatever it costs.
    is_demanded: AtomicBool,
    /// The newest was found damaged. It stays the newest until it is replaced, since Raft ends if it finds none.
    is_damaged: AtomicBool,
    pub(crate) retention: Arc<Retention>,
}

impl Snapshots {
    /// Finds the newest whole snapshot. What is damaged is set aside under another name.
    ///
    /// A start needs none that is no newer than the save point at `saved`, so of such a one it reads only the head.
    pub(crate) fn open(root: &Path, saved: Option<LogId>) -> Result<Self, OpenError> {
        let dir = root.join("snapshots");
        let list = || {
            files::create_dir(&dir)?;
            let mut whole = Vec::new();
            for entry in fs::read_dir(&dir)? {
                let path = entry?.path();
                match path.extension().and_then(|extension| extension.to_str()) {
                    Some("snap") => whole.push(path),
                    Some("tmp") => fs::remove_file(path)?,
                    _ => {}
                }
            }
            whole.sort();
            Ok(whole)
        };
        let files = list().map_err(OpenError::io(&dir, "listing the snapshots"))?;
        let mut current = None;
        for path in files.into_iter().rev() {
            let found = describe(&path).and_then(|found| {
                if saved.is_none() || found.meta.last_log_id > saved {
                    verify(&found.snapshot, &AtomicBool::new(false))?;
                }
                Ok(found)
            });
            match found {
                Ok(snapshot) => {
                    current = Some(snapshot);
                    break;
                }
                Err(error) => {
                    error!(
                        %error,
                        path = %path.display(),
                        "a snapshot is corrupt; renaming it to *.damaged and continuing without it"
                    );
                    let aside = path.with_extension("damaged");
                    fs::rename(&path, &aside)
                        .map_err(OpenError::io(&path, "moving the data aside"))?;
                }
            }
        }
        let (half, log_bytes, is_demanded, is_damaged, retention) = Default::default();
        Ok(Self {
            dir,
            current: Mutex::new(current),
            half,
            log_bytes,
            is_demanded,
            is_damaged,
            retention,
        })
    }

    /// Reads the newest to its end, or until `stop`. Blocking.
    pub(crate) fn scrub(&self, stop: &AtomicBool) {
        if let Some(Snapshot { snapshot, .. }) = self.whole()
            && let Err(error) = verify(&snapshot, stop)
        {
            self.report(&snapshot, &error);
        }
    }

    /// A file could not be read. If that is its own fault and it is the newest, it counts as lost, and is
    /// built again once the log no longer has what it holds.
    pub(crate) fn report(&self, file: &SnapshotFile, error: &io::Error) {
        let is_damage =
            matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound)
                || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
        let current = self.current.lock();
        if is_damage
            && current.as_ref().is_some_and(|current| current.snapshot.path == file.path)
            && !self.is_damaged.swap(true, Ordering::Relaxed)
        {
            let path = file.path.display();
            error!(
                %error,
                %path,
                "the snapshot is corrupt and will be rebuilt; check the disk"
            );
        }
    }

    /// Whether a start from the newest would take seconds.
    pub(crate) fn is_large(&self) -> bool {
        self.current().is_some_and(|current| current.snapshot.bytes > LARGE_BYTES)
    }

    /// Counts an entry that was applied.
    pub(crate) fn count(&self, bytes: u64) {
        self.log_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The next one is not refused for being large.
    pub(crate) fn demand(&self) {
        self.is_demanded.store(true, Ordering::Relaxed);
    }

    /// Whether one is to be built now that Raft has counted enough entries. If so, the count of bytes begins anew.
    pub(crate) fn take_turn(&self) -> bool {
        let last = self.current().map_or(0, |current| current.snapshot.bytes);
        let is_worth_it =
            last <= LARGE_BYTES || self.log_bytes.load(Ordering::Relaxed) >= last / LOG_PART;
        let is_due = self.is_demanded.swap(false, Ordering::Relaxed)
            || (is_worth_it && !self.retention.defers_build());
        if is_due {
            self.log_bytes.store(0, Ordering::Relaxed);
        }
        is_due
    }

    /// The newest.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.current.lock().clone()
    }

    /// The newest, unless it is known to be damaged.
    pub(crate) fn whole(&self) -> Option<Snapshot> {
        self.current.lock().clone().filter(|_| !self.is_damaged.load(Ordering::Relaxed))
    }

    /// About how many bytes building this one writes: as many as the last one has, and more than there
    /// were of one that did not fit.
    pub(crate) fn bytes_to_build(&self, meta: &SnapshotMeta) -> u64 {
        if self.whole().is_some_and(|current| current.meta.last_log_id == meta.last_log_id) {
            return 0;
        }
        let last = self.current().map_or(0, |current| current.snapshot.bytes);
        last.max(self.half.load(Ordering::Relaxed))
    }

    /// Writes a state as the newest snapshot. Blocking.
    pub(crate) fn build(&self, meta: &SnapshotMeta, state: &Frozen) -> io::Result<Snapshot> {
        if let Some(current) = self.whole()
            && current.meta.last_log_id == meta.last_log_id
        {
            return Ok(current);
        }
        let beside = files::beside(&self.path(meta));
        let written = large_file::write(&beside, |out| stream(out, meta, state))
            .and_then(|()| self.adopt(&beside, meta));
        let mut half = 0;
        if written.is_err() {
            half = fs::metadata(&beside).map_or(0, |found| found.len());
            // Half a snapshot is of no use, and may be what fills the disk.
            let _ = fs::remove_file(&beside);
        }
        self.half.store(half, Ordering::Relaxed);
        written
    }

    /// Reads a received snapshot and makes it the newest; the state in it. Blocking.
    pub(crate) fn install(
        &self,
        meta: &SnapshotMeta,
        received: &SnapshotFile,
        waits: &Waits,
    ) -> io::Result<Machine> {
        let (found, machine) = self.load(&received.path, waits)?;
        if found != *meta {
            return Err(invalid("the snapshot does not match the announced metadata"));
        }
        let beside = files::beside(&self.path(meta));
        if received.path.parent() != Some(&self.dir) {
            let _ = fs::remove_file(&beside);
            if fs::hard_link(&received.path, &beside).is_err() {
                fs::copy(&received.path, &beside)?;
            }
            File::open(&beside)?.sync_all()?;
            self.adopt(&beside, meta)?;
        }
        Ok(machine)
    }

    /// Reads a file and checks it whole.
    pub(crate) fn load(&self, path: &Path, waits: &Waits) -> io::Result<(SnapshotMeta, Machine)> {
        read(BufReader::with_capacity(1 << 18, File::open(path)?), Spill::new(&self.dir, waits))
    }

    /// Gives a synced file its name.
    fn adopt(&self, beside: &Path, meta: &SnapshotMeta) -> io::Result<Snapshot> {
        let path = self.path(meta);
        let bytes = fs::metadata(beside)?.len();
        files::rename(beside, &path)?;
        let snapshot = Snapshot { meta: meta.clone(), snapshot: SnapshotFile { path, bytes } };
        let mut current = self.current.lock();
        if current.as_ref().is_none_or(|current| current.meta.last_log_id <= meta.last_log_id) {
            let was_damaged = self.is_damaged.swap(false, Ordering::Relaxed);
            let before = current.replace(snapshot.clone()).filter(|_| !was_damaged);
            drop(current);
            self.prune(&[Some(&snapshot), before.as_ref()]);
        }
        Ok(snapshot)
    }

    /// Removes all others. What stays by mistake costs space only.
    fn prune(&self, keep: &[Option<&Snapshot>]) {
        let Ok(entries) = fs::read_dir(&self.dir) else { return };
        for path in entries.flatten().map(|entry| entry.path()) {
            let kept = keep.iter().flatten().any(|snapshot| snapshot.snapshot.path == path);
            if path.extension().is_some_and(|extension| extension == "snap") && !kept {
                let _ = fs::remove_file(path);
            }
        }
    }

    /// Names sort as log ids do.
    fn path(&self, meta: &SnapshotMeta) -> PathBuf {
        let name = meta.last_log_id.map_or("-empty.snap".to_owned(), |last| {
            format!("{:020}-{:020}.snap", last.index, last.leader_id.term)
        });
        self.dir.join(name)
    }
}

/// Writes a state as a file of its own has it.
pub(crate) fn stream(to: &mut impl Write, meta: &SnapshotMeta, state: &Frozen) -> io::Result<()> {
    let mut out = Summed { inner: to, crc: 0 };
    let head = codec::seal(Kind::SnapshotHead, meta);
    out.write_all(&(head.len() as u32).to_le_bytes())?;
    out.write_all(&head)?;
    state.write(&mut out)?;
    let crc = out.crc;
    out.inner.write_all(&crc.to_le_bytes())
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Whether a snapshot was not read because a newer program wrote it.
#[doc(hidden)]
pub fn is_newer(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
}

/// The head of an open file.
fn head(from: &mut impl Read) -> io::Result<SnapshotMeta> {
    let mut len = [0; 4];
    from.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    if len > HEAD_BYTES_MAX {
        return Err(invalid("the snapshot header is too long"));
    }
    let mut bytes = vec![0; len];
    from.read_exact(&mut bytes)?;
    codec::open(Kind::SnapshotHead, &bytes).map_err(|error| invalid(error.to_string()))
}

/// Reads a state to the end of what it is in, and checks it whole.
pub(crate) fn read(from: impl Read, mut spill: Spill) -> io::Result<(SnapshotMeta, Machine)> {
    let mut from = Summed { inner: from, crc: 0 };
    let meta = head(&mut from)?;
    let machine = Machine::read_with(&mut from, &mut |loading, bytes| spill.took(loading, bytes));
    let machine = machine.map_err(|error| match error {
        LoadError::Newer(why) => io::Error::new(io::ErrorKind::Unsupported, why),
        error => invalid(error.to_string()),
    })?;
    check_end(from)?;
    Ok((meta, machine))
}

/// What a file says of itself.
fn describe(path: &Path) -> io::Result<Snapshot> {
    let mut file = File::open(path)?;
    let snapshot = SnapshotFile { path: path.to_owned(), bytes: file.metadata()?.len() };
    Ok(Snapshot { meta: head(&mut file)?, snapshot })
}

/// Checks a file without taking the state out of it. What comes after a `stop` is taken to be whole.
fn verify(snapshot: &SnapshotFile, stop: &AtomicBool) -> io::Result<()> {
    let (mut file, mut buffer) = (File::open(&snapshot.path)?, vec![0; 1 << 18]);
    let mut check = Check::of(snapshot);
    while !check.is_done() && !stop.load(Ordering::Relaxed) {
        let read = file.read(&mut buffer)?;
        check.take(&buffer[..read])?;
    }
    Ok(())
}

/// Checks a file as its pieces pass.
#[derive(Debug)]
pub(crate) struct Check {
    left: u64,
    crc: u32,
}

impl Check {
    /// The CRC-32C of any bytes that are followed by their own.
    const WHOLE: u32 = 0x4867_4bc7;

    pub(crate) fn of(file: &SnapshotFile) -> Self {
        Self { left: file.bytes, crc: 0 }
    }

    fn is_done(&self) -> bool {
        self.left == 0
    }

    /// Takes the next piece; an empty one is the end of the file. Of a damaged file it refuses the last.
    pub(crate) fn take(&mut self, piece: &[u8]) -> io::Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, piece);
        let may_be_left =
            |left: &u64| if *left == 0 { self.crc == Self::WHOLE } else { !piece.is_empty() };
        let left = self.left.checked_sub(piece.len() as u64).filter(may_be_left);
        self.left = left.ok_or_else(not_whole)?;
        Ok(())
    }
}

fn not_whole() -> io::Error {
    invalid("the snapshot is truncated or has an invalid checksum")
}

fn check_end(mut from: Summed<impl Read>) -> io::Result<()> {
    let expected = from.crc;
    let mut end = Vec::new();
    // One byte more than the checksum reveals trailing data of any size.
    from.inner.by_ref().take(5).read_to_end(&mut end)?;
    if end != expected.to_le_bytes() {
        return Err(not_whole());
    }
    Ok(())
}

/// Counts the checksum of what passes.
struct Summed<T> {
    inner: T,
    crc: u32,
}

impl<T: Write> Write for Summed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.crc = crc32c::crc32c_append(self.crc, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Summed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.crc = crc32c::crc32c_append(self.crc, &buffer[..read]);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r5_a_large_snapshot_waits_for_log_in_proportion_unless_it_is_demanded() {
        let root = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(root.path(), None).unwrap();
        snapshots.build(&SnapshotMeta::default(), &Machine::default().freeze()).unwrap();
        assert!(snapshots.take_turn(), "a small one goes by entries alone");
        let bytes = 10 * LARGE_BYTES;
        snapshots.current.lock().as_mut().unwrap().snapshot.bytes = bytes;
        snapshots.count(bytes / LOG_PART - 1);
        assert!(!snapshots.take_turn());
        snapshots.count(1);
        assert!(snapshots.take_turn() && !snapshots.take_turn());
        snapshots.demand();
        assert!(snapshots.take_turn() && !snapshots.take_turn());
    }
}
