//! Decides how long a stored file lives (guarantee S3).
//!
//! Each file has a row, its *record*. Nodes store, repair and back up exactly the files that have one. A record does
//! not expire. Instead, once a file has not been stored for [`FILE_DAYS`], [`collect`] searches the whole state for its
//! digest. It renews the record if the digest occurs anywhere, and deletes the record otherwise.
//!
//! Searching was chosen over counting references because any value can hold one: a reply, a reminder, a dead letter
//! or a bot's own state. A false match only keeps a file longer.
//!
//! Earlier versions wrote records that expire after 30 days, and they rewrite a record that has no expiry. So a record
//! expires in [`LIFETIME_MS`], which also encodes when it was written.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use super::Group;
use super::blobs::{BLOB_BYTES_MAX, BlobError, BlobId};
use crate::env;
use crate::machine::files::{FILE_ROWS, FileRows};
use crate::machine::{Authority, Command, Expect, Frozen, Machine, Op, RowKey, Table};
use crate::types::{Prefix, Revision};

/// The minimum number of days that a file is retained after it was last stored.
pub const FILE_DAYS: u64 = 30;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The time to live of a record: a thousand years.
pub const LIFETIME_MS: u64 = 365_000 * DAY_MS;
/// Storing a file again rewrites its record only if the record is older than this.
pub const RENEW_AFTER_MS: u64 = DAY_MS;
/// Records changed in one commit.
const BATCH: usize = 128;
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
const DIGEST_CHARS: usize = 64;

/// Identifies a file in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileKey {
    pub(crate) prefix: Prefix,
    pub(crate) id: BlobId,
}

impl fmt::Display for FileKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.prefix, self.id)
    }
}

impl FileKey {
    pub fn new(prefix: &Prefix, id: BlobId) -> Self {
        Self { prefix: prefix.clone(), id }
    }

    pub(crate) fn row(&self) -> RowKey {
        let key = format!("{FILE_ROWS}{}", self.id);
        RowKey { table: Table::Kv, prefix: self.prefix.clone(), key }
    }

    fn put(&self, bytes: u64) -> Op {
        let value = bytes.to_string().into_bytes();
        Op::Put { row: self.row(), value, expect: Expect::Any, ttl_ms: Some(LIFETIME_MS) }
    }
}

/// The row of a stored file.
#[derive(Clone, Debug)]
pub struct FileRecord {
    pub key: FileKey,
    pub(crate) bytes: u64,
    revision: Revision,
    /// `None` if an earlier version wrote the record, so that it expires.
    pub(crate) written_ms: Option<u64>,
}

/// Returns when a record with this expiry was written, or `None` if an earlier version wrote it.
pub fn written_ms(expires_ms: Option<u64>) -> Option<u64> {
    expires_ms?.checked_sub(LIFETIME_MS)
}

/// Parses the value of a record.
pub fn recorded_size(value: &[u8]) -> u64 {
    let size = std::str::from_utf8(value).ok().and_then(|size| size.parse().ok());
    size.unwrap_or(u64::MAX).min(BLOB_BYTES_MAX as u64)
}

/// Lists the records, sorted by key.
pub fn list(rows: &FileRows) -> Vec<FileRecord> {
    let records = rows.iter().filter_map(|(row, facts)| {
        let id = row.key.strip_prefix(FILE_ROWS)?.parse().ok()?;
        Some(FileRecord {
            key: FileKey { prefix: row.prefix, id },
            bytes: recorded_size(&facts.inline),
            revision: facts.revision,
            written_ms: written_ms(facts.expires_ms),
        })
    });
    records.collect()
}

/// Lists the records that the local machine has applied.
pub async fn current(group: &dyn Group) -> Result<Vec<FileRecord>, BlobError> {
    let rows = super::look(group, Machine::file_rows);
    if rows.iter().next().is_none() {
        return Ok(Vec::new());
    }
    env::off_thread(move || list(&rows)).await.map_err(BlobError::new)
}

/// Deletes the old `records` that nothing refers to, and renews the other old ones.
///
/// `orphans` are local files without a record, with their sizes. Those that the state refers to get a record again.
/// The others are returned, and the caller may remove them. The local machine must be up to date.
pub async fn collect(
    group: &dyn Group,
    records: &[FileRecord],
    orphans: Vec<(FileKey, u64)>,
) -> Result<Vec<FileKey>, BlobError> {
    let expiring = records.iter().filter(|record| record.written_ms.is_none());
    commit(group, expiring.map(|record| record.key.put(record.bytes)).collect()).await?;

    // Rounding makes records fall due together, so the state is searched for them at most once an hour.
    let due_ms =
        (group.time_ms() / HOUR_MS * HOUR_MS).saturating_sub(FILE_DAYS * DAY_MS + RENEW_AFTER_MS);
    let is_due = |record: &&FileRecord| record.written_ms.is_some_and(|at| at < due_ms);
    let due: Vec<&FileRecord> = records.iter().filter(is_due).collect();
    if due.is_empty() && orphans.is_empty() {
        return Ok(Vec::new());
    }
    let keys = due.iter().map(|record| &record.key).chain(orphans.iter().map(|(key, _)| key));
    let digests = keys.map(|key| key.id.to_string().into_bytes()).collect();
    let state = super::look(group, Machine::freeze);
    let unused = env::off_thread(move || unreferenced(&state, digests)).await;
    let unused = unused.map_err(BlobError::new)?.map_err(BlobError::new)?;
    let is_unused = |key: &FileKey| unused.contains(key.id.to_string().as_bytes());

    let (mut ops, mut removable) = (Vec::new(), Vec::new());
    for FileRecord { key, bytes, revision, .. } in due {
        ops.push(if is_unused(key) {
            // The condition fails if the file was stored again since the search.
            Op::Delete { row: key.row(), expect: Expect::Revision(*revision) }
        } else {
            key.put(*bytes)
        });
    }
    for (key, bytes) in orphans {
        if is_unused(&key) {
            removable.push(key);
        } else {
            ops.push(key.put(bytes));
        }
    }
    commit(group, ops).await?;
    Ok(removable)
}

/// Rewrites the records that an earlier version wrote. In a restored state they could expire with the first log entry.
pub(crate) fn extend_expiring(machine: &mut Machine) {
    let records = list(&machine.file_rows());
    for record in records.iter().filter(|record| record.written_ms.is_none()) {
        let size = record.bytes.to_string();
        machine.put_row(&record.key.row(), size.as_bytes(), Some(LIFETIME_MS), &mut Vec::new());
    }
}

/// Commits in batches. A batch whose condition fails is left to the next collection.
async fn commit(group: &dyn Group, ops: Vec<Op>) -> Result<(), BlobError> {
    for ops in ops.chunks(BATCH) {
        let command = Command::Commit { by: Authority::Nobody, ops: ops.to_vec() };
        let deadline = group.clock().now() + COMMIT_WITHIN;
        group.execute(command, deadline).await.map_err(BlobError::new)?;
    }
    Ok(())
}

/// Returns the digests that occur in no value of the state.
fn unreferenced(
    state: &Frozen,
    mut digests: HashSet<Vec<u8>>,
) -> std::io::Result<HashSet<Vec<u8>>> {
    state.visit_values(&mut |value| {
        for run in value.split(|byte| !matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            for candidate in run.windows(DIGEST_CHARS) {
                digests.remove(candidate);
            }
        }
        for id in value.split(|byte| *byte == b'[').skip(1).filter_map(serialized_id) {
            digests.remove(id.to_string().as_bytes());
        }
    })?;
    Ok(digests)
}

/// Parses the JSON form of a [`BlobId`], an array of 32 numbers, from the text after its opening bracket.
fn serialized_id(text: &[u8]) -> Option<BlobId> {
    let numbers = text.split(|byte| *byte == b']').next()?;
    if numbers.len() < DIGEST_CHARS - 1 || !numbers.trim_ascii_start().first()?.is_ascii_digit() {
        return None;
    }
    serde_json::from_slice(&[b"[", numbers, b"]"].concat()).ok()
}

/// Formats the first few of a list of files for a message.
pub fn names<'a>(files: impl ExactSizeIterator<Item = &'a FileKey>) -> String {
    const SHOWN: usize = 10;
    let more = files.len().saturating_sub(SHOWN);
    let shown = files.take(SHOWN).map(FileKey::to_string).collect::<Vec<_>>().join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}
