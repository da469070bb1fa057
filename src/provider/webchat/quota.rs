//! Counts uploaded bytes for the whole cluster (guarantee PL3).
//!
//! A visitor has a counter that expires after a day. Each upload has a row with its size, and one counter holds their sum.
//! The rows of deleted files are subtracted only when that sum reaches its limit.

use std::time::Duration;

use tokio::sync::Mutex;

use super::ChatPage;
use crate::provider::WebhookResponse;
use crate::provider::limits::Warning;
use crate::provider::webhook::post::{ErrorBody, retry_after, unavailable};
use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::{FILES, UPLOAD_COUNTS, UPLOADS, digest};
use crate::store::{Authority, BlobId, CommitError, Consistency, Expect, Op, Row, RowKey, Store};
use crate::types::{ChatAccess, ChatKey};

const SIGNED_VISITOR_BYTES: u64 = 200 << 20;
const SIGNED_TOTAL_BYTES: u64 = 2 << 30;
/// A smaller file counts as this large, which limits the number of files.
pub(super) const CHARGE_MIN: u64 = 64 << 10;
/// After this time, an upload either has a file record or is deleted.
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const SWEEP_EVERY_MS: u64 = 60_000;
const SWEEP_BATCH: usize = 100;
const ATTEMPTS: usize = 20;

/// The upload limits of a chat page. Zero means no limit.
pub(crate) struct Quota {
    visitor_bytes: u64,
    total_bytes: u64,
    /// The time of the last sweep. The lock keeps this process's writes from conflicting with each other.
    swept_ms: Mutex<u64>,
    warning: Warning,
}

/// A row that contains a number of bytes and a time.
struct Count {
    row: RowKey,
    expect: Expect,
    bytes: u64,
    at_ms: u64,
}

impl Count {
    fn new(row: RowKey, found: Option<Row>) -> Self {
        let expect = found.as_ref().map_or(Expect::Absent, |one| Expect::Revision(one.revision));
        let value = found.and_then(|one| serde_json::from_slice(&one.value).ok());
        let (bytes, at_ms) = value.unwrap_or_default();
        Self { row, expect, bytes, at_ms }
    }

    async fn read(store: &dyn Store, row: RowKey) -> Result<Self, CommitError> {
        let found = store.read(&row, Consistency::Linearizable).await.map_err(unread)?;
        Ok(Self::new(row, found))
    }

    fn put(self, ttl_ms: Option<u64>) -> Op {
        let value = format!("[{},{}]", self.bytes, self.at_ms).into_bytes();
        Op::Put { row: self.row, value, expect: self.expect, ttl_ms }
    }
}

fn unread(error: impl ToString) -> CommitError {
    CommitError::Unavailable { why: error.to_string() }
}

enum Charged {
    Yes,
    VisitorFull(Duration),
    TotalFull,
}

impl Quota {
    pub(crate) fn new(page: &ChatPage, access: ChatAccess) -> Self {
        let default = |bytes| if access == ChatAccess::Signed { bytes } else { 0 };
        Self {
            visitor_bytes: page.visitor_bytes.unwrap_or(default(SIGNED_VISITOR_BYTES)),
            total_bytes: page.total_bytes.unwrap_or(default(SIGNED_TOTAL_BYTES)),
            swept_ms: Mutex::default(),
            warning: Warning::default(),
        }
    }

    /// Counts a file before it is stored. The error is the response.
    pub(crate) async fn charge(
        &self,
        store: &dyn Store,
        chat: &ChatKey,
        file: (BlobId, u64),
    ) -> Result<(), WebhookResponse> {
        if self.visitor_bytes == 0 && self.total_bytes == 0 {
            return Ok(());
        }
        let mut swept_ms = self.swept_ms.lock().await;
        let retry = |why: String| Err(unavailable(why, Duration::from_secs(1)));
        for _ in 0..ATTEMPTS {
            let attempt = match self.try_charge(store, chat, file).await {
                Ok(Charged::Yes) => return Ok(()),
                Ok(Charged::VisitorFull(wait)) => {
                    let why = "you have reached the daily limit for files";
                    return Err(retry_after(429, ErrorBody::new("too_many_uploads", why), wait));
                }
                Ok(Charged::TotalFull) if store.now_ms() < *swept_ms + SWEEP_EVERY_MS => {
                    return Err(self.full("they have reached `webchat_uploads_total`; raise it"));
                }
                Ok(Charged::TotalFull) => sweep(store).await.map(|()| *swept_ms = store.now_ms()),
                Err(error) => Err(error),
            };
            match attempt {
                Ok(()) | Err(CommitError::Superseded { .. }) => {}
                Err(error) => return retry(error.to_string()),
            }
        }
        retry("too many uploads are in flight; retry later".to_owned())
    }

    /// Logs why there is no space for uploads, and returns the response.
    pub(crate) fn full(&self, cause: &str) -> WebhookResponse {
        if let Some(times) = self.warning.is_due() {
            tracing::warn!(times, "rejected uploads, because {cause}");
        }
        let body = ErrorBody::new("uploads_full", "there is no space for more files at the moment");
        retry_after(429, body, Duration::from_millis(HOUR_MS))
    }

    async fn try_charge(
        &self,
        store: &dyn Store,
        chat: &ChatKey,
        (id, size): (BlobId, u64),
    ) -> Result<Charged, CommitError> {
        let (mut upload, mut visitor, mut total) = tokio::try_join!(
            Count::read(store, UPLOADS.row(id)),
            Count::read(store, UPLOAD_COUNTS.row(digest(&chat.canonical()))),
            Count::read(store, UPLOAD_COUNTS.row("total")),
        )?;
        // A repeated upload needs no more space.
        let more = size.max(CHARGE_MIN).saturating_sub(upload.bytes);
        let (now, mut ops) = (store.now_ms(), Vec::new());
        if self.visitor_bytes > 0 {
            if visitor.bytes == 0 || visitor.at_ms + DAY_MS <= now {
                (visitor.bytes, visitor.at_ms) = (0, now);
            }
            let left_ms = visitor.at_ms + DAY_MS - now;
            visitor.bytes += more;
            if visitor.bytes > self.visitor_bytes {
                return Ok(Charged::VisitorFull(Duration::from_millis(left_ms)));
            }
            ops.push(visitor.put(Some(left_ms)));
        }
        if self.total_bytes > 0 {
            total.bytes += more;
            if total.bytes > self.total_bytes {
                return Ok(Charged::TotalFull);
            }
            (upload.bytes, upload.at_ms) = (upload.bytes + more, now);
            ops.extend([upload.put(None), total.put(None)]);
        }
        store.commit(Authority::Nobody, ops).await.map(|_| Charged::Yes)
    }
}

/// Subtracts the uploads that are no longer stored.
async fn sweep(store: &dyn Store) -> Result<(), CommitError> {
    let (mut rows, mut gone) = (RowCursor::default().below(&UPLOADS.row(""), ""), Vec::new());
    while let Some((row, found)) = rows.next(store).await.map_err(unread)? {
        let record = FILES.row(&row.key[UPLOADS.prefix().len()..]);
        let upload = Count::new(row, Some(found));
        if upload.at_ms + HOUR_MS <= store.now_ms()
            && store.read(&record, Consistency::Local).await.map_err(unread)?.is_none()
        {
            gone.push(upload);
        }
        if gone.len() == SWEEP_BATCH {
            release(store, std::mem::take(&mut gone)).await?;
        }
    }
    if gone.is_empty() { Ok(()) } else { release(store, gone).await }
}

async fn release(store: &dyn Store, uploads: Vec<Count>) -> Result<(), CommitError> {
    let mut total = Count::read(store, UPLOAD_COUNTS.row("total")).await?;
    total.bytes = total.bytes.saturating_sub(uploads.iter().map(|upload| upload.bytes).sum());
    let deletes = uploads.into_iter().map(|Count { row, expect, .. }| Op::Delete { row, expect });
    store.commit(Authority::Nobody, deletes.chain([total.put(None)]).collect()).await.map(drop)
}
