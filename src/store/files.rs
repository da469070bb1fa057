//! Files beside the rows: each has a row that says until when it is kept.
//!
//! The row is written after a majority has the bytes, and before anything names them. A file that is said
//! again while its row has long to live costs no write at all.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::group::GroupStore;
use super::{
    Authority, CommitError, Consistency, Expect, FILE_DAYS, FILES, Feature, Op, Store, StoreError,
};
use crate::group::{BLOB_BYTES_MAX, BlobId, Blobs};
use crate::types::{RowKey, Table};

/// How long a file is kept.
const KEPT_MS: u64 = FILE_DAYS * 24 * 3_600_000;
/// What the keys of their rows begin with.
const ROWS: &str = "botmesh.file/";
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
    RowKey::new(Table::Kv, format!("{ROWS}{id}"))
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
    let ends = known.and_then(|row| row.expires_ms).unwrap_or_default();
    if ends > store.now_ms() + KEPT_MS / 2 {
        return Ok(id);
    }
    let blobs = blobs(store).ok_or(CommitError::Unsupported { what: FILES })?;
    if !store.supports(Feature::Entering) {
        // Older members know nothing of files.
        return Err(CommitError::Unsupported { what: OLD_MEMBERS });
    }
    let size = bytes.len().to_string().into_bytes();
    let kept = blobs.keep(store.prefix(), id, bytes).await;
    kept.map_err(|error| unavailable(error.to_string()))?;
    let expect = Expect::Any;
    let put = Op::Put { row: row(id), value: size, expect, ttl_ms: Some(KEPT_MS) };
    store.commit(Authority::Nobody, vec![put]).await?;
    Ok(id)
}

pub(crate) async fn load(store: &GroupStore, id: BlobId) -> Result<Option<Bytes>, StoreError> {
    let blobs = blobs(store).ok_or(StoreError::Unsupported { what: FILES })?;
    // Whoever has a file's name has applied the row that was written before.
    let Some(row) = store.read(&row(id), Consistency::Local).await? else { return Ok(None) };
    let size = std::str::from_utf8(&row.value).ok().and_then(|size| size.parse().ok());
    let room = file_room(size.unwrap_or(BLOB_BYTES_MAX as u64)).await;
    let found = blobs.load(store.prefix(), id).await;
    let found = found.map_err(|error| StoreError::Unavailable { why: error.to_string() })?;
    Ok(found.map(|bytes| room.hold(bytes)))
}

pub(crate) async fn tend(store: &GroupStore) -> Result<(), StoreError> {
    let blobs = blobs(store).ok_or(StoreError::Unsupported { what: FILES })?;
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
