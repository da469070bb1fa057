//! Verifies a backup without restoring it (guarantees BK1 and BK3).

use std::fs;
use std::io::{self, BufRead, Seek};
use std::path::Path;

use super::{Contents, damaged, decode, invalid, open, read_files};
use crate::raft::storage::snapshot::{self, Check};
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::spill::Spill;
use crate::raft::types::SnapshotFile;

/// A running node decodes a state of at most this size. A second copy of a larger one could exhaust its memory.
const DECODED_BYTES_MAX: u64 = 64 << 20;

/// The names and counts that `backup verify` reports.
#[doc(hidden)]
pub struct Inventory {
    pub members: Vec<String>,
    pub namespaces: Vec<String>,
    pub rows: u64,
    pub queued: u64,
    pub dead: u64,
}

impl Inventory {
    pub fn of(contents: &Contents) -> Self {
        let members = contents.meta.last_membership.membership().nodes();
        let members = members.map(|(_, peer)| peer.name.clone()).collect();
        let tables = &contents.machine.tables;
        let mut namespaces: Vec<String> =
            tables.prefixes.iter().map(|(prefix, _)| prefix.to_string()).collect();
        namespaces.sort();
        let (rows, queued, dead) =
            (tables.rows.len(), tables.journal.len(), contents.machine.backlog().dead_letters);
        Self { members, namespaces, rows, queued, dead }
    }
}

/// Runs every check of a restore. Writes nothing next to the backup, which may be on read-only storage.
#[doc(hidden)]
pub fn verify_all(path: &Path) -> io::Result<Contents> {
    let spill = Spill::new(&std::env::temp_dir(), &Waits::default());
    let contents = decode(open(path)?, None, spill).map_err(|error| {
        // A flipped bit in a version number looks like a newer version. A pipe cannot be read twice.
        let is_doubtful = snapshot::is_newer(&error) && path.is_file();
        is_doubtful.then(|| verify_checksums(path).err()).flatten().unwrap_or(error)
    })?;
    if contents.meta.last_log_id.is_none() {
        return Err(invalid("the backup contains no data; take a new backup"));
    }
    Ok(contents)
}

/// Verifies a backup that this node has just written, in a limited amount of memory.
pub(super) fn read_back(path: &Path) -> io::Result<()> {
    if verify_checksums(path)? <= DECODED_BYTES_MAX {
        decode(open(path)?, None, Spill::disabled())?;
    }
    Ok(())
}

/// Verifies the digest of each stored file and the checksum of the state. Returns the size of the state.
fn verify_checksums(path: &Path) -> io::Result<u64> {
    let mut from = open(path)?;
    read_files(&mut from, None).map_err(damaged)?;
    let bytes = fs::metadata(path)?.len().saturating_sub(from.stream_position()?);
    let mut check = Check::of(&SnapshotFile { path: path.to_owned(), bytes });
    loop {
        let piece = from.fill_buf()?;
        check.take(piece).map_err(damaged)?;
        match piece.len() {
            0 => return Ok(bytes),
            length => from.consume(length),
        }
    }
}
