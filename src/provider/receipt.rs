//! What became of a reply, as its provider tells.
//!
//! Receipts come late, twice and out of order, and to any replica. So how far a reply came is a row of
//! the store, and it only ever advances: what is behind it is dropped. They are no messages: they take
//! no turn, and nothing that becomes of one delays a user's message.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DeliverError;
use crate::store::row_kinds::{OLD_RECEIPTS, RECEIPTS, digest};
use crate::store::{Authority, CommitError, Consistency, Expect, Feature, Op, Row, RowKey, Store};
use crate::types::{ChatKey, KEY_BYTES_MAX};

/// How long it is remembered how far a reply came: later receipts are dropped by nobody any more.
const REMEMBERED_MS: u64 = 7 * 24 * 3_600_000;
/// Tries to advance rows that others advance at the same time.
const TRIES_MAX: u32 = 8;

/// The delivery status of a reply. Later states compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReceiptState {
    /// The platform has sent the reply.
    Sent,
    /// The reply could not be delivered.
    Failed,
    /// The reply has reached the user's device.
    Delivered,
    /// The user has read the reply.
    Read,
    /// The user has played the audio.
    Played,
}

/// A delivery receipt for a reply. A reply's recorded status never goes backward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The chat that the reply was sent to.
    pub chat: ChatKey,
    /// The platform's id for the reply (see [`super::SentId`]). If the receipt covers all replies
    /// up to a point in time, this is the name of the chat's watermark instead.
    pub sent: String,
    /// The delivery status.
    pub state: ReceiptState,
    /// The time of the status change in milliseconds since the Unix epoch, by the platform's clock.
    /// For a watermark, this is the time up to which it applies.
    pub at_ms: u64,
    /// The platform's error message, if delivery failed.
    pub why: Option<String>,
    /// Whether the receipt covers all replies up to `at_ms`. A watermark advances when its time
    /// increases, even if its state stays the same.
    pub watermark: bool,
}

/// As it is stored. A reply advances by its state, a watermark by its instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Reached {
    at_ms: u64,
    state: ReceiptState,
}

impl Receipt {
    fn key(&self) -> RowKey {
        let kind = if self.watermark { format!("{:?}:", self.state) } else { String::new() };
        OLD_RECEIPTS.row(format_args!("{kind}{}:{}", self.chat.channel, self.sent))
    }

    /// Returns the row that replaces [`Self::key`] once all nodes are upgraded. It follows the chat.
    fn key_in_chat(&self) -> RowKey {
        let item = if self.watermark { format!("{:?}", self.state) } else { digest(&self.sent) };
        RECEIPTS.item(&self.chat, item)
    }

    fn reached(&self) -> Reached {
        Reached { at_ms: if self.watermark { self.at_ms } else { 0 }, state: self.state }
    }
}

/// Returns the failed receipts whose reply is not yet known to have failed or arrived.
pub(crate) async fn new_failures(
    store: &dyn Store,
    receipts: &[Receipt],
) -> Result<Vec<Receipt>, DeliverError> {
    let has_failed = |receipt: &Receipt| receipt.state == ReceiptState::Failed;
    if !receipts.iter().any(has_failed) {
        return Ok(Vec::new());
    }
    Ok(draft(store, receipts).await?.0.into_iter().filter(has_failed).collect())
}

/// Advances what the store knows; answers those receipts that advanced something, in order.
pub(crate) async fn advance(
    store: &dyn Store,
    receipts: Vec<Receipt>,
) -> Result<Vec<Receipt>, DeliverError> {
    // A key over the limit is none this bot's replies were ever given.
    let fits = |receipt: &Receipt| receipt.key().key.len() <= KEY_BYTES_MAX;
    let receipts: Vec<Receipt> = receipts.into_iter().filter(fits).collect();
    let mut failed = None;
    for _ in 0..TRIES_MAX {
        let (advanced, ops) = draft(store, &receipts).await?;
        if ops.is_empty() {
            return Ok(Vec::new());
        }
        match store.commit(Authority::Nobody, ops).await {
            Ok(_) => return Ok(advanced),
            // Somebody advanced one of them meanwhile, or did this: look again.
            Err(error) => failed = Some(error),
        }
        if !matches!(failed, Some(CommitError::Superseded { .. })) {
            break;
        }
    }
    let why = failed.map_or_else(String::new, |error| error.to_string());
    Err(DeliverError::Unavailable { why, retry_after: std::time::Duration::from_secs(1) })
}

async fn read(store: &dyn Store, key: &RowKey) -> Result<Option<Row>, DeliverError> {
    store.read(key, Consistency::Local).await.map_err(|error| {
        let retry_after = std::time::Duration::from_secs(1);
        DeliverError::Unavailable { why: error.to_string(), retry_after }
    })
}

/// Which receipts are news, and what has to be written for them.
async fn draft(
    store: &dyn Store,
    receipts: &[Receipt],
) -> Result<(Vec<Receipt>, Vec<Op>), DeliverError> {
    let mut rows: BTreeMap<RowKey, (Expect, Option<Reached>, bool)> = BTreeMap::new();
    let mut advanced = Vec::new();
    let is_upgraded = store.supports(Feature::Version9);
    for receipt in receipts {
        let key = if is_upgraded { receipt.key_in_chat() } else { receipt.key() };
        if !rows.contains_key(&key) {
            let mut found = read(store, &key).await?;
            let expect = found.as_ref().map_or(Expect::Absent, |r| Expect::Revision(r.revision));
            if found.is_none() && is_upgraded {
                found = read(store, &receipt.key()).await?;
            }
            let reached = found.and_then(|row| serde_json::from_slice(&row.value).ok());
            rows.insert(key.clone(), (expect, reached, false));
        }
        let Some((_, reached, changed)) = rows.get_mut(&key) else { continue };
        if reached.is_none_or(|reached| reached < receipt.reached()) {
            *reached = Some(receipt.reached());
            *changed = true;
            advanced.push(receipt.clone());
        }
    }
    let changed = rows.into_iter().filter(|(_, (_, _, changed))| *changed);
    let ops = changed.map(|(row, (expect, reached, _))| {
        // Two plain fields always serialise.
        let value = serde_json::to_vec(&reached).unwrap_or_default();
        Op::Put { row, value, expect, ttl_ms: Some(REMEMBERED_MS) }
    });
    Ok((advanced, ops.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::golden::json;

    #[test]
    fn m5_released_rows_are_found_read_and_written() {
        let states = [
            (ReceiptState::Sent, "Sent", "sent"),
            (ReceiptState::Failed, "Failed", "failed"),
            (ReceiptState::Delivered, "Delivered", "delivered"),
            (ReceiptState::Read, "Read", "read"),
            (ReceiptState::Played, "Played", "played"),
        ];
        for (state, key, value) in states {
            json::<Reached>(&format!(r#"{{"at_ms":7,"state":"{value}"}}"#));
            let chat = ChatKey::new("x", "ann");
            let (sent, why) = ("s1".to_owned(), None);
            let mut receipt = Receipt { chat, sent, state, at_ms: 7, why, watermark: true };
            assert_eq!(receipt.key().key, format!("botmesh.receipt:{key}:x:s1"));
            receipt.watermark = false;
            assert_eq!(receipt.key().key, "botmesh.receipt:x:s1");
        }
        assert!(states.is_sorted_by_key(|(state, ..)| *state), "a later one is greater");
    }
}
