//! The files of one node's scheduled backups, and which of them to retain (guarantee BK5).
//!
//! ```text
//!   botmesh-CLUSTER-NODE-000042-20260131T020000Z.backup       complete and verified
//!                                               .incomplete   verified, but stored files are missing
//!                                               .part         still being written, or left by a crash
//! ```
//!
//! The names are the schedule's only state, so there is no index that could disagree with the directory. Each node has
//! its own series, so nodes that share a directory need no lock and may have different settings. The order comes from
//! the sequence number, because the clock can be set back.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use uuid::Uuid;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Complete,
    Incomplete,
    Partial,
}

impl Kind {
    fn extension(self) -> &'static str {
        match self {
            Self::Complete => "backup",
            Self::Incomplete => "incomplete",
            Self::Partial => "part",
        }
    }
}

/// One file of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) sequence: u64,
    /// When the state was captured.
    pub(super) time: Timestamp,
    pub(super) kind: Kind,
}

/// The backups of one node of one cluster in one directory.
#[derive(Clone, Debug)]
pub(super) struct Series {
    dir: PathBuf,
    prefix: String,
}

impl Series {
    pub(super) fn new(dir: &Path, cluster: Uuid, node: &str) -> Self {
        Self { dir: dir.to_owned(), prefix: format!("botmesh-{cluster}-{node}-") }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn path(&self, entry: Entry) -> PathBuf {
        self.dir.join(self.name(entry))
    }

    fn name(&self, Entry { sequence, time, kind }: Entry) -> String {
        format!("{}{sequence:06}-{}.{}", self.prefix, time.strftime(TIME_FORMAT), kind.extension())
    }

    /// Accepts only the exact names that [`Self::name`] produces.
    fn parse(&self, name: &str) -> Option<Entry> {
        let (sequence, rest) = name.strip_prefix(&self.prefix)?.split_once('-')?;
        let (time, extension) = rest.split_once('.')?;
        let kinds = [Kind::Complete, Kind::Incomplete, Kind::Partial];
        let entry = Entry {
            sequence: sequence.parse().ok()?,
            time: Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?,
            kind: kinds.into_iter().find(|kind| kind.extension() == extension)?,
        };
        (self.name(entry) == name).then_some(entry)
    }

    /// Lists the series' files, oldest first. Blocking.
    pub(super) fn list(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for found in fs::read_dir(&self.dir)? {
            entries.extend(found?.file_name().to_str().and_then(|name| self.parse(name)));
        }
        entries.sort();
        Ok(entries)
    }

    /// Deletes files. Continues after an error and returns the first one. Blocking.
    pub(super) fn delete(&self, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
        let mut result = Ok(());
        for path in entries.into_iter().map(|entry| self.path(entry)) {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                let why = format!("cannot delete {}: {error}", path.display());
                result = result.and(Err(io::Error::new(error.kind(), why)));
            }
        }
        result
    }
}

/// Returns the `older` files, sorted oldest first, that a new backup of this kind replaces.
///
/// An incomplete backup never replaces a complete one, which may hold the only copy of a lost file.
pub(super) fn expired(older: &[Entry], new: Kind, keep: usize) -> Vec<Entry> {
    let newest_first = |kind| older.iter().rev().copied().filter(move |entry| entry.kind == kind);
    let superseded = newest_first(Kind::Incomplete).filter(|_| new == Kind::Complete);
    newest_first(new).skip(keep.saturating_sub(1)).chain(superseded).collect()
}
