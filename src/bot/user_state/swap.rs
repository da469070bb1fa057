//! Updates a shared value in two steps, a read and a swap, for code that runs in another process.

use std::panic::Location;

use serde_json::Value;

use super::{SharedState, UPDATE_TRIES_MAX};
use crate::bot::error::UserError;
use crate::bot::update_queue::Offer;
use crate::store::row_kinds::digest;

pub(crate) struct Swap {
    pub(crate) expected: Value,
    /// `None` only confirms a tentative read.
    pub(crate) value: Option<Value>,
    pub(crate) is_same: fn(&Value, &Value) -> bool,
    /// The place in the queue that the read has taken.
    pub(crate) offer: Option<Offer>,
    /// Whether the read is recorded only if the swap succeeds.
    pub(crate) is_tentative: bool,
}

impl SharedState<Value> {
    /// Returns the name of the calls that record reads.
    pub(crate) fn read_name(&self) -> &str {
        &self.row.key
    }

    /// Returns the committed value, and makes this replica's other updates wait for the swap.
    pub(crate) async fn reserve(&self) -> Result<(Value, Offer), UserError> {
        let offer = self.queue(None).await?;
        Ok((self.decode(&offer)?, offer))
    }

    /// Like [`Self::reserve`], but the value may not be committed yet. Returns `None` if the read needs its own record.
    pub(crate) async fn read_tentatively(&self) -> Result<Option<(Value, Offer)>, UserError> {
        let name = self.record_name();
        let Some(updating) = self.updating(&name, Location::caller()).await? else {
            return Ok(None);
        };
        if updating.new_read(self.read_name(), &Value::Null).is_none() {
            return Ok(None);
        }
        updating.check_allowed().await;
        let offer = self.queue(Some(&updating)).await?;
        Ok(Some((self.decode(&offer)?, offer)))
    }

    /// Returns whether the value was the expected one. A later run gets the results of its swaps in their order.
    pub(crate) async fn swap(&self, swap: Swap) -> Result<bool, UserError> {
        let Swap { expected, value, is_same, offer, is_tentative } = swap;
        let (name, json) = (self.record_name(), value.map(|value| value.to_string()));
        // A reserved value is too old to prove a mismatch.
        let mut reserved =
            offer.filter(|offer| self.decode(offer).is_ok_and(|old| is_same(&old, &expected)));
        for _ in 0..UPDATE_TRIES_MAX {
            let updating = self.updating(&name, Location::caller()).await?;
            let updating = updating.as_ref();
            if let Some(updating) = updating.filter(|_| !is_tentative) {
                if let Some(earlier) = updating.repeat_next() {
                    let before =
                        earlier.before.and_then(|old| serde_json::from_str::<Value>(&old).ok());
                    let was_stored = json.as_deref().map(digest) == Some(earlier.after);
                    return Ok(before.map_or(was_stored, |old| is_same(&old, &expected)));
                }
                updating.check_allowed().await;
            }
            let offer = match reserved.take() {
                Some(offer) => offer,
                None => self.queue(updating).await?,
            };
            let current = self.decode(&offer)?;
            let (matches, mut records) = (is_same(&current, &expected), Vec::new());
            if is_tentative {
                match updating.and_then(|updating| updating.new_read(self.read_name(), &current)) {
                    Some(read) if matches => records.push(read),
                    _ => return Ok(false),
                }
            }
            let new = json.clone().filter(|_| matches);
            if let Some(updating) = updating.filter(|_| json.is_some()) {
                let before = current.to_string();
                records
                    .extend(updating.record(Some(before.clone()), new.as_ref().unwrap_or(&before)));
            }
            if self.commit(offer, new, updating, &records).await? {
                return Ok(matches);
            }
        }
        Err(self.contended())
    }
}
