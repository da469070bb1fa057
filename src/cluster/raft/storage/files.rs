//! Small files that survive a power cut, and the errors of the disk.
//!
//! A file appears under its name complete or not at all: written beside it, synced, renamed over
//! it, and the directory synced, because a rename too lives in a page of its own.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::statvfs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;
use crate::codec::Kind;
use crate::permissions;

/// An error returned when a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A file system operation failed.
    #[error("{}: {doing} failed: {source}", path.display())]
    Io {
        /// The path of the file or directory.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process, or another node in this process, has the directory open.
    #[error(
        "{} is in use by process {pid} ({holder}); stop that process or use a different data \
         directory",
        dir.display()
    )]
    InUse {
        /// The path of the data directory.
        dir: PathBuf,
        /// The id of the process that holds the lock, or 0 if unknown.
        pid: u32,
        /// A description of the process that holds the lock.
        holder: String,
    },
    /// The data is corrupt or lacks entries that this node acknowledged. The node must not vote or
    /// serve requests from it.
    #[error(
        "{} is quarantined: {why}; its data is kept for inspection, and the node can rejoin under a new id \
         if the rest of its cluster is running; otherwise, restore a backup",
        dir.display()
    )]
    Quarantined {
        /// The path of the data directory.
        dir: PathBuf,
        /// The problem that was detected.
        why: String,
    },
    /// The data is intact but was written by a newer version.
    #[error(
        "{} was written by a newer version: {why}; install that version and start it on this \
         directory to resume",
        dir.display()
    )]
    Newer {
        /// The path of the data directory.
        dir: PathBuf,
        /// A description of the data that requires a newer version.
        why: String,
    },
    /// The directory is a copy of one that was in use elsewhere. The original is unaffected.
    #[error("{}: {why}", dir.display())]
    Copied {
        /// The path of the data directory.
        dir: PathBuf,
        /// The address of the original, and the fix.
        why: String,
    },
    /// A file that identifies this node is missing or corrupt.
    #[error(
        "{}: {why}; restore the file, or move the directory away and join as a new node",
        path.display()
    )]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// The problem with the file.
        why: String,
    },
    /// The directory belongs to another node or cluster.
    #[error("{} belongs to {found}, not to {expected}; use the directory of {expected}", dir.display())]
    Foreign {
        /// The path of the data directory.
        dir: PathBuf,
        /// The node that the directory belongs to.
        found: String,
        /// The node that it was expected to belong to.
        expected: String,
    },
}

impl OpenError {
    /// For `map_err`: names the path and what was tried.
    pub(crate) fn io(path: &Path, doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, doing, source }
    }

    /// There is no room for what opening it writes. That is no damage, and waits for whoever makes some.
    pub(crate) fn full(path: &Path, doing: &'static str) -> Self {
        let why = "not enough disk space; free some disk space (no data is damaged)";
        Self::io(path, doing)(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Whether room on the disk is all it lacks.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_full(source))
    }
}

/// Whether it failed for want of room on the disk, or of quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Has the next reads come from the disk. After a sync that failed, the system may hold for written what is
/// not; the process ended over it, and the one after it would believe that.
pub(crate) fn forget_cached(file: &File) -> io::Result<()> {
    // Only what is written can be let go of.
    file.sync_data()?;
    crate::platform::current().evict_cached(file)
}

/// Free bytes where a directory is, for one without privileges.
pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Ends the process: what this node holds in memory and what is on its disk may differ from here
/// on, and a failed sync must not be tried again (the kernel has dropped the pages).
pub(crate) fn fatal(what: &str, error: &dyn std::fmt::Display) -> ! {
    error!(%error, "{what}; exiting to avoid acknowledging writes that may be lost");
    let last = format!("botmesh: {what}: {error}; exiting; no later write was acknowledged");
    crate::json_log::print(tracing::Level::ERROR, &last);
    std::process::abort()
}

/// Makes names in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates a directory and makes its name durable.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    match permissions::create_dir(dir) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => return Ok(()),
        Err(error) => return Err(error),
    }
    sync_dir(dir)?;
    dir.parent().map_or(Ok(()), |parent| {
        sync_dir(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })
    })
}

/// Replaces a file's whole content, durably.
#[doc(hidden)]
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let beside = beside(path);
    let mut file = permissions::create(&beside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&beside, path)
}

/// Moves a synced file to its name, durably.
#[doc(hidden)]
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(to.parent().unwrap_or(Path::new(".")))
}

/// The name a file has while it is written.
pub(crate) fn beside(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    PathBuf::from(name)
}

/// Reads a file; `None` where there is none.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn load<T: DeserializeOwned>(path: &Path, kind: Kind) -> Result<Option<T>, OpenError> {
    let bytes = read(path).map_err(OpenError::io(path, "reading"))?;
    bytes
        .map(|bytes| codec::open(kind, &bytes))
        .transpose()
        .map_err(|error| OpenError::Damaged { path: path.to_owned(), why: error.to_string() })
}

pub(crate) fn store<T: Serialize + ?Sized>(
    path: &Path,
    kind: Kind,
    value: &T,
) -> Result<(), OpenError> {
    replace(path, &codec::seal(kind, value)).map_err(OpenError::io(path, "writing"))
}
