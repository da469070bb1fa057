//! Opens sled, and turns its panics and errors into findings: full disk, damage, or something else.

use std::fs;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use super::files;
use super::files::OpenError;
use crate::permissions;

/// sled's pages of leaves hold up to some 20 of our values; a quarter of a segment must hold one
/// whole, else sled writes it into a file of its own, which it never syncs.
const SEGMENT_BYTES: usize = 4 << 20;

/// Bytes handed to sled between two syncs of its file.
///
/// sled frees a segment once what replaced its content was written and a further segment begun, but
/// it writes with `sync_file_range`, which is no barrier: cut off from power, the disk may have the
/// new use of the freed segment and not yet the replacement. With a sync well within each segment's
/// worth of writes (sled writes up to three times what it is given), the replacement comes first.
pub(crate) const SYNC_BYTES_MAX: usize = 512 << 10;

/// How long sled's own lock is waited for: it is let go by a task of its, some time after the drop.
const SLED_LOCK_WAIT: Duration = Duration::from_secs(10);

/// Opens a sled database the way both stores need it, with the handle that syncs it. The inner error says
/// what is damaged.
pub(crate) fn open_sled(
    dir: &Path,
    cache_bytes: u64,
) -> Result<Result<(sled::Db, File), String>, OpenError> {
    let prepare = || {
        files::create_dir(dir)?;
        // sled writes its page table there and renames it; a torn one under this name makes every
        // later opening fail, and it is never needed: the rename is the commit.
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "generating") {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    };
    prepare().map_err(OpenError::io(dir, "preparing the directory"))?;

    let config = sled::Config::new()
        .path(dir)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(cache_bytes)
        .mode(sled::Mode::HighThroughput)
        .flush_every_ms(None);
    let began = Instant::now();
    let db = loop {
        match tried(|| config.open()) {
            Ok(db) => break db,
            Err(Trouble::Other(why))
                if why.contains("lock") && began.elapsed() < SLED_LOCK_WAIT =>
            {
                std::thread::sleep(Duration::from_millis(5));
            }
            Err(trouble) => return trouble.at_opening(dir).map(Err),
        }
    };
    // sled creates its files while it opens, with the process's umask. A failure was reported for the data directory.
    let _ = permissions::restrict_tree(dir);
    let sync = || {
        let file = File::options().read(true).write(true).open(dir.join("db"))?;
        file.sync_all()?;
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                files::sync_dir(&path)?;
            } else {
                File::open(&path)?.sync_all()?;
            }
        }
        files::sync_dir(dir)?;
        Ok(file)
    };
    let file = sync().map_err(OpenError::io(dir, "syncing the new database"))?;
    Ok(Ok((db, file)))
}

/// Frees pages and buffers that sled has replaced. It does so only on the side of later calls, a few at a time.
pub(crate) fn free_garbage() {
    const ROUNDS: usize = 64;
    (0..ROUNDS).for_each(|_| sled::pin().flush());
}

/// Makes sled keep to the size of its cache while records are written or read in order.
///
/// Each of the cache's 256 shards evicts only after 64 accesses. A leaf of a log is touched a few times in its life, so
/// gigabytes of them would stay in memory. Looking one key of each leaf up that often has its shard evict at once.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    bytes: usize,
}

impl Evictor {
    /// What a leaf of the log holds.
    const LEAF_BYTES: usize = 24 << 10;
    const ACCESSES: usize = 64;

    /// Counts a record. Whether its key is to be given to [`Evictor::evict`] once sled has it.
    pub(crate) fn is_due_after(&mut self, record: &[u8]) -> bool {
        self.bytes += record.len();
        let is_due = self.bytes >= Self::LEAF_BYTES;
        self.bytes %= Self::LEAF_BYTES;
        is_due
    }

    pub(crate) fn evict(db: &sled::Db, key: &[u8]) -> sled::Result<()> {
        (0..Self::ACCESSES).try_for_each(|_| db.contains_key(key).map(drop))
    }

    /// The records of a range, which do not stay in memory.
    pub(crate) fn range(
        db: &sled::Db,
        range: std::ops::Range<Vec<u8>>,
    ) -> impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>> {
        let mut evictor = Self::default();
        db.range(range).map(move |record| {
            let (key, value) = record?;
            if evictor.is_due_after(&value) {
                Self::evict(db, &key)?;
            }
            Ok((key, value))
        })
    }
}

/// Why sled did not do something.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Trouble {
    /// The disk is full; it may say so later, of a write before this one.
    #[error("sled: {0}")]
    Full(std::io::Error),
    /// The system refused, for a reason that says nothing of what is stored: no descriptors left, no rights.
    #[error("{0}")]
    System(std::io::Error),
    /// Its words.
    #[error("{0}")]
    Other(String),
}

impl Trouble {
    /// What it means while a database is opened: damage, or that there is no room. Where there is next to
    /// none, sled says and panics all kinds of things, and nothing is held against what is stored.
    pub(crate) fn at_opening(self, dir: &Path) -> Result<String, OpenError> {
        let has_room = || files::free_bytes(dir).map_or(true, |free| free > SEGMENT_BYTES as u64);
        match self {
            Self::System(error) => Err(OpenError::io(dir, "opening the database")(error)),
            Self::Other(why) if has_room() => Ok(why),
            trouble => {
                warn!(
                    %trouble, dir = %dir.display(),
                    "failed to open a database, probably because the disk is full; free some disk \
                     space"
                );
                Err(OpenError::full(dir, "opening the database"))
            }
        }
    }
}

/// Whether the system itself said no. What a disk cannot read (EIO) is damage; so is whatever sled finds.
fn is_refused(error: &std::io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| code != rustix::io::Errno::IO.raw_os_error())
}

/// sled answers some damage with an error and some with a panic; both mean the same to us.
pub(crate) fn tried<T>(work: impl FnOnce() -> sled::Result<T>) -> Result<T, Trouble> {
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(error))) if files::is_full(&error) => Err(Trouble::Full(error)),
        Ok(Err(sled::Error::Io(error))) if is_refused(&error) => Err(Trouble::System(error)),
        Ok(Err(error)) => Err(Trouble::Other(format!("sled: {error}"))),
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied());
            Err(Trouble::Other(format!("sled panicked: {}", text.unwrap_or("no message"))))
        }
    }
}

/// The same for who needs the words alone.
pub(crate) fn guarded<T>(work: impl FnOnce() -> sled::Result<T>) -> Result<T, String> {
    tried(work).map_err(|trouble| trouble.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k4_only_damage_is_damage() {
        let dir = tempfile::tempdir().unwrap();
        // The system opens no directory for writing.
        fs::create_dir(dir.path().join("db")).unwrap();
        match open_sled(dir.path(), 1 << 20) {
            Err(OpenError::Io { source, .. }) => assert!(source.raw_os_error().is_some()),
            other => panic!("{other:?}"),
        }
        let refused = |code: rustix::io::Errno| is_refused(&code.into());
        assert!(refused(rustix::io::Errno::MFILE) && refused(rustix::io::Errno::ACCESS));
        assert!(!refused(rustix::io::Errno::IO));
    }
}
