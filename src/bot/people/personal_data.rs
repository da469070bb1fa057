//! All that is kept of somebody: the rows of their chat, to show or to delete.

use serde_json::{Map, Value, json};

use super::rows::rows;
use crate::bot::delivery::{tags, undelivered_rows};
use crate::bot::outreach::reminders;
use crate::provider::{full_replies, room};
use crate::store::{Consistency, Expect, Op, Outgoing, RowKey, Store, StoreError, Table};
use crate::types::ChatKey;

/// Replies shown.
const REPLIES_MAX: usize = 1_000;
/// Rows read at once.
const PAGE: usize = 256;

fn shown(value: &[u8]) -> Value {
    let text = || String::from_utf8_lossy(value).into_owned().into();
    serde_json::from_slice(value).unwrap_or_else(|_| text())
}

/// All of it as JSON.
pub(crate) async fn export(store: &dyn Store, chat: &ChatKey) -> Result<Value, StoreError> {
    let mut found = Map::new();
    found.insert("key".to_owned(), chat.to_string().into());
    for (name, row) in rows(chat) {
        if let Some(row) = store.read(&row, Consistency::Linearizable).await? {
            found.insert(name.to_owned(), shown(&row.value));
        }
    }
    let reminders = reminders::of(store, chat).await?;
    let reminders: Vec<Value> = reminders.iter().map(|(_, row)| shown(&row.value)).collect();
    let participant = chat.participant.as_deref();
    let replies = full_replies(store, &chat.channel, &chat.chat, participant, REPLIES_MAX).await?;
    let letters = store.dead_letters().await?.into_iter();
    let letters = letters.filter(|letter| letter.record.chat == chat.to_string());
    let letters: Vec<Value> = letters.map(|letter| shown(&letter.record.body)).collect();
    let undelivered = undelivered_rows::of(store, chat).await?.into_iter();
    let undelivered: Vec<_> = undelivered.map(|(_, kept)| kept).collect();
    for (name, values) in [
        ("reminders", json!(reminders)),
        ("replies", json!(replies)),
        ("undelivered", json!(undelivered)),
        ("dead_letters", json!(letters)),
    ] {
        if values.as_array().is_some_and(|values| !values.is_empty()) {
            found.insert(name.to_owned(), values);
        }
    }
    Ok(found.into())
}

/// The writes that delete it. A block stays: who is blocked is not to come back by this.
pub(crate) async fn deletion(store: &dyn Store, chat: &ChatKey) -> Result<Vec<Op>, StoreError> {
    let named = rows(chat).into_iter().filter(|(name, _)| *name != "access").map(|(_, row)| row);
    let mut rows: Vec<RowKey> = named.collect();
    rows.extend(reminders::of(store, chat).await?.into_iter().flat_map(|(rows, _)| rows));
    rows.extend(tagged(store, chat).await?);
    rows.extend(undelivered_rows::of(store, chat).await?.into_iter().map(|(row, _)| row));
    let delete = |row| Op::Delete { row, expect: Expect::Any };
    let mut ops: Vec<Op> = rows.into_iter().map(delete).collect();
    if chat.participant.is_none() {
        // An entry that is kept nowhere, and after which none is.
        let id = crate::env::uuid().to_string();
        let (in_reply_to, body, turn_seq) = (String::new(), b"{}".to_vec(), 0);
        let send = Outgoing { id, in_reply_to, body, turn_seq, deliver: false, keep: 0 };
        ops.push(Op::Send { chat: room(chat), send });
    }
    Ok(ops)
}

/// The rows of messages that could be changed.
async fn tagged(store: &dyn Store, chat: &ChatKey) -> Result<Vec<RowKey>, StoreError> {
    let first = tags::rows_of(chat);
    let (mut found, mut after) = (Vec::new(), first.clone());
    loop {
        let page = store.scan(Table::Kv, Some(&after), PAGE).await?;
        let last = page.len() < PAGE;
        for (row, _) in page {
            if !row.key.starts_with(&first) {
                return Ok(found);
            }
            after.clone_from(&row.key);
            found.push(row);
        }
        if last {
            return Ok(found);
        }
    }
}
