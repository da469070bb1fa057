//! The rows of replies that their platform did not take.

use serde::{Deserialize, Serialize};

use super::tags::digest;
use crate::content::Content;
use crate::store::{RowKey, Store, StoreError, Table};
use crate::types::ChatKey;

/// What their keys begin with; then the time, and a digest of the reply's id.
const ROWS: &str = "botmesh.undelivered/";
/// Rows read at once.
const PAGE: usize = 256;

/// A reply that could not be delivered. See
/// [`BotHandle::undelivered`](crate::bot::BotHandle::undelivered).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Undelivered {
    /// The reply's ID.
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
    pub(super) fn row(&self) -> RowKey {
        RowKey::new(Table::Kv, format!("{ROWS}{:016}/{}", self.at_ms, digest(&self.id)))
    }
}

/// All that are kept, the oldest first.
pub(crate) async fn all(store: &dyn Store) -> Result<Vec<(RowKey, Undelivered)>, StoreError> {
    let (mut found, mut after) = (Vec::new(), ROWS.to_owned());
    loop {
        let page = store.scan(Table::Kv, Some(&after), PAGE).await?;
        let last = page.len() < PAGE;
        for (row, content) in page {
            if !row.key.starts_with(ROWS) {
                return Ok(found);
            }
            after.clone_from(&row.key);
            if let Ok(kept) = serde_json::from_slice(&content.value) {
                found.push((row, kept));
            }
        }
        if last {
            return Ok(found);
        }
    }
}

/// Those of a chat.
pub(crate) async fn of(
    store: &dyn Store,
    chat: &ChatKey,
) -> Result<Vec<(RowKey, Undelivered)>, StoreError> {
    let mut found = all(store).await?;
    found.retain(|(_, kept)| kept.chat == *chat);
    Ok(found)
}
