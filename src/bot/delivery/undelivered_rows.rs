//! The rows of replies that their platform did not take.

use serde::{Deserialize, Serialize};

use super::tags::digest;
use crate::bot::recent_failures::without_quotes;
use crate::content::Content;
use crate::store::row_kinds::UNDELIVERED;
use crate::store::{RowKey, Store, StoreError, Table};
use crate::types::ChatKey;

/// What their keys begin with; then the time, and a digest of the reply's id.
const ROWS: &str = UNDELIVERED.prefix();
/// Rows read at once.
const PAGE: usize = 32;

/// A reply that could not be delivered. See
/// [`BotHandle::undelivered`](crate::bot::BotHandle::undelivered).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Undelivered {
    /// The reply's id.
    pub id: String,
    /// The destination chat.
    pub chat: ChatKey,
    /// The reply's content.
    pub content: Content,
    /// The error from the last attempt.
    pub why: String,
    /// The time at which the reply was abandoned, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl Undelivered {
    /// Returns the start of the error, without its quotations of the reply.
    pub(crate) fn reason(&self) -> String {
        without_quotes(&self.why, &self.content.text)
    }

    pub(super) fn row(&self) -> RowKey {
        UNDELIVERED.row(format_args!("{:016}/{}", self.at_ms, digest(&self.id)))
    }
}

/// Passes the kept replies to `take`, the oldest first, until it returns `false`. Starts after the row with this key,
/// if there is one. Their number has no limit, so callers retain only what they need.
pub(crate) async fn visit(
    store: &dyn Store,
    after: Option<&str>,
    mut take: impl FnMut(RowKey, Undelivered) -> bool,
) -> Result<(), StoreError> {
    let mut after = after.filter(|key| key.starts_with(ROWS)).unwrap_or(ROWS).to_owned();
    loop {
        let page = store.scan(Table::Kv, Some(&after), PAGE).await?;
        let last = page.len() < PAGE;
        for (row, content) in page {
            if !row.key.starts_with(ROWS) {
                return Ok(());
            }
            after.clone_from(&row.key);
            if serde_json::from_slice(&content.value).is_ok_and(|kept| !take(row, kept)) {
                return Ok(());
            }
        }
        if last {
            return Ok(());
        }
    }
}

/// Returns the reply with this id.
pub(crate) async fn find(
    store: &dyn Store,
    id: &str,
) -> Result<Option<(RowKey, Undelivered)>, StoreError> {
    let mut found = None;
    visit(store, None, |row, kept| {
        found = (kept.id == id).then_some((row, kept));
        found.is_none()
    })
    .await?;
    Ok(found)
}
