//! Adds one scheduled backup to its directory (guarantees BK3 and BK6).
//!
//! The order is: write under a temporary name, sync, read back and verify, rename, sync the directory, and only then
//! delete older backups. The directory is never created: if its disk is not mounted, the backups would silently fill
//! the disk below the mount point.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use super::capture::Capture;
use super::series::{self, Entry, Kind, Series};
use super::verification;
use crate::group::file_records::FileKey;
use crate::raft::node::shared::NodeState;
use crate::raft::storage::files;

/// The space that a backup leaves on the data disk, beyond the node's own reserve and its next snapshot.
const MARGIN_BYTES: u64 = 32 << 20;
/// Two directories whose free space differs by less than this are treated as being on the same disk.
const SAME_FREE_BYTES: u64 = 4 << 20;

/// A backup that is verified and has its final name.
pub(super) struct Stored {
    pub(super) path: PathBuf,
    pub(super) missing: Vec<FileKey>,
    /// The outcome of deleting older backups.
    pub(super) pruned: io::Result<()>,
}

/// Lists a series and deletes its partial files. The result still includes them. Blocking.
pub(super) fn clean_up(series: &Series) -> io::Result<Vec<Entry>> {
    let entries = series.list()?;
    series.delete(entries.iter().copied().filter(|entry| entry.kind == Kind::Partial))?;
    Ok(entries)
}

/// Stores the state that was captured at `time` as the newest of at most `keep` backups. Blocking.
pub(super) fn store(
    inner: &NodeState,
    series: &Series,
    (capture, time): (Capture, Timestamp),
    keep: usize,
) -> io::Result<Stored> {
    let older = clean_up(series)?;
    let sequence = older.last().map_or(0, |last| last.sequence).saturating_add(1);
    let partial = Entry { sequence, time, kind: Kind::Partial };
    let draft = series.path(partial);
    let written = write(inner, capture, series.dir(), &draft).and_then(|missing| {
        // Otherwise the verification would read the page cache instead of the disk.
        files::forget_cached(&File::open(&draft)?)?;
        verification::read_back(&draft)?;
        let kind = if missing.is_empty() { Kind::Complete } else { Kind::Incomplete };
        let path = series.path(Entry { kind, ..partial });
        files::rename(&draft, &path)?;
        Ok(Stored { path, missing, pruned: series.delete(series::expired(&older, kind, keep)) })
    });
    if written.is_err() {
        // If this fails too, the next attempt deletes the file or reports the error.
        let _ = fs::remove_file(&draft);
    }
    written
}

/// Writes the backup. Stops if the node shuts down, or before the backup takes disk space that the node needs.
fn write(inner: &NodeState, capture: Capture, dir: &Path, to: &Path) -> io::Result<Vec<FileKey>> {
    let check = |bytes: u64| {
        if inner.stop.is_cancelled() {
            return Err(io::Error::other("the node is shutting down"));
        }
        let needed = bytes + capture.snapshot_bytes() + MARGIN_BYTES;
        if !capture.member.disk.is_there_for(needed) && is_same_disk(dir, &inner.options.dir)? {
            let why = "the backup would leave too little space for the node's data, which is on \
                       the same disk";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        Ok(())
    };
    check(capture.estimate_bytes())?;
    let missing = capture.write(to, &|| check(0))?;
    // A shutdown makes files appear to be missing.
    check(0)?;
    Ok(missing)
}

/// Subvolumes, datasets and overlays have different device numbers, although they share their free space.
fn is_same_disk(a: &Path, b: &Path) -> io::Result<bool> {
    Ok(fs::metadata(a)?.dev() == fs::metadata(b)?.dev()
        || files::free_bytes(a)?.abs_diff(files::free_bytes(b)?) < SAME_FREE_BYTES)
}
