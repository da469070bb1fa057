//! Stores and loads files. Each has a row, its [record](crate::group::file_records).
//!
//! The record is written after a majority has the bytes, and before anything refers to them. Storing a file again
//! costs no write if its record is recent and the node has an intact copy.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::group::GroupStore;
use super::{Authority, CommitError, Consistency, Expect, FILES, Feature, Op, Store, StoreError};
use crate::group::file_records::{LIFETIME_MS, RENEW_AFTER_MS, recorded_size, written_ms};
use crate::group::{BLOB_BYTES_MAX, BlobId, Blobs};
use crate::machine::files::FILE_ROWS as ROWS;
use crate::types::{RowKey, Table};

/// What a group says that is being upgraded.
const OLD_MEMBERS: &str = "files until all nodes are upgraded; finish the upgrade";
/// Rows read at once.
const PAGE: usize = 1_024;

/// The memory for files that are read to be kept, sent or shown, in KiB: however many are at once, whoever
/// comes after that waits for one to be done.
const ROOM_KIB: usize = 128 * 1024;
static ROOM: Semaphore = Semaphore::const_new(ROOM_KIB);

/// Memory for one file.
pub(crate) struct FileRoom {
    _kib: Option<SemaphorePermit<'static>>,
}

/// Waits for the memory of a file of so many bytes.
pub(crate) async fn file_room(bytes: u64) -> FileRoom {
    let kib = usize::try_from(bytes / 1024 + 1).unwrap_or(ROOM_KIB).min(ROOM_KIB);
    // The semaphore is never closed.
    FileRoom { _kib: ROOM.acquire_many(u32::try_from(kib).unwrap_or(u32::MAX)).await.ok() }
}

impl FileRoom {
    /// The bytes, which take the room until the last who has them lets go.
    pub(crate) fn hold(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Held { bytes, _room: self })
    }
}

struct Held {
    bytes: Bytes,
    _room: FileRoom,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn row(id: BlobId) -> RowKey {
    super::row_kinds::FILES.row(id)
}

fn blobs(store: &GroupStore) -> Option<&dyn Blobs> {
    store.group().blobs()
}

pub(crate) async fn keep(store: &GroupStore, bytes: Bytes) -> Result<BlobId, CommitError> {
    if bytes.len() > BLOB_BYTES_MAX {
        return Err(CommitError::TooLarge { op: 0, what: "bytes of a file" });
    }
    let unavailable = |why: String| CommitError::Unavailable { why };
    let named = bytes.clone();
    // Some ten milliseconds for a large one.
    let id = tokio::task::spawn_blocking(move || BlobId::of(&named)).await;
    let id = id.map_err(|error| unavailable(error.to_string()))?;
    let known = store.read(&row(id), Consistency::Local).await;
    let known = known.map_err(|error| unavailable(error.to_string()))?;
    let written = known.and_then(|row| written_ms(row.expires_ms));
    let is_recent = written.is_some_and(|at| at + RENEW_AFTER_MS > store.now_ms());
    let blobs = blobs(store).ok_or(CommitError::Unsupported { what: FILES })?;
    if is_recent && blobs.holds(store.prefix(), id).await {
        return Ok(id);
    }
    if !store.supports(Feature::Entering) {
        // Older members know nothing of files.
        return Err(CommitError::Unsupported { what: OLD_MEMBERS });
    }
    let size = bytes.len().to_string().into_bytes();
    let kept = blobs.keep(store.prefix(), id, bytes).await;
    kept.map_err(|error| unavailable(error.to_string()))?;
    let expect = Expect::Any;
    let put = Op::Put { row: row(id), value: size, expect, ttl_ms: Some(LIFETIME_MS) };
    store.commit(Authority::Nobody, vec![put]).await?;
    Ok(id)
}

pub(crate) async fn load(store: &GroupStore, id: BlobId) -> Result<Option<Bytes>, StoreError> {
    let blobs = blobs(store).ok_or(StoreError::Unsupported { what: FILES })?;
    let record = match store.read(&row(id), Consistency::Local).await? {
        // The caller may have the digest from a node that is further ahead.
        None => store.read(&row(id), Consistency::Linearizable).await?,
        found => found,
    };
    let Some(record) = record else { return Ok(None) };
    let room = file_room(recorded_size(&record.value)).await;
    let mut found = blobs.load(store.prefix(), id).await;
    if matches!(found, Ok(None)) {
        // The members may have changed during the search, so a loss is confirmed on an up-to-date node.
        store.read(&row(id), Consistency::Linearizable).await?;
        found = blobs.load(store.prefix(), id).await;
    }
    let found = found.map_err(|error| StoreError::Unavailable { why: error.to_string() })?;
    Ok(found.map(|bytes| room.hold(bytes)))
}

pub(crate) async fn tend(store: &GroupStore) -> Result<(), StoreError> {
    let blobs = blobs(store).ok_or(StoreError::Unsupported { what: FILES })?;
    if blobs.maintain().await.map_err(|error| StoreError::Unavailable { why: error.to_string() })? {
        return Ok(());
    }
    let (mut named, mut after) = (BTreeSet::new(), ROWS.to_owned());
    loop {
        // Linearizable: what was named before this is among them.
        let page = store.scan(Table::Kv, Some(&after), PAGE).await?;
        let ids = page.iter().map_while(|(row, _)| row.key.strip_prefix(ROWS));
        let ids: Vec<&str> = ids.collect();
        named.extend(ids.iter().filter_map(|id| id.parse::<BlobId>().ok()));
        match page.last() {
            Some((row, _)) if ids.len() == PAGE => after.clone_from(&row.key),
            _ => break,
        }
    }
    let tended = blobs.tend(store.prefix(), &named).await;
    tended.map_err(|error| StoreError::Unavailable { why: error.to_string() })
}
