//! The rows of reminders, and the *slot* that scopes an author's key to a chat.
//!
//! A reminder has two rows, which are written and deleted in one commit: `TIME/SLOT` holds the reminder, and `SLOT`
//! holds its time. Version 0.1.0 uses the author's key as the slot. A scoped slot is made of the key and the chat, and
//! an old replica sends it like any other. However, an old replica cannot move or cancel it. Until the upgrade is
//! complete, a reminder therefore gets the plain slot, unless another chat already has it.

use serde::Deserialize;
use serde_json::Value;

use super::bell;
use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::{REMINDER_KEYS, REMINDERS, digest, name_of};
use crate::store::{Consistency, Expect, Op, Row, RowKey, Store, StoreError};
use crate::types::{ChatKey, check_key};

/// A longer key would not fit into the id of the reminder's message.
const PLAIN_KEY_BYTES_MAX: usize = 480;

pub(crate) fn by_key(slot: &str) -> RowKey {
    REMINDER_KEYS.row(slot)
}

pub(crate) fn by_time(due: &str, slot: &str) -> RowKey {
    REMINDERS.row(format_args!("{due}/{slot}"))
}

/// The key comes first, so that the reminders of all chats are found by the key alone.
fn scoped_prefix(key: &str) -> String {
    format!("botmesh.chat/{}/", digest(key))
}

pub(crate) fn scoped_slot(key: &str, chat: &ChatKey) -> String {
    scoped_prefix(key) + &name_of(chat)
}

/// Returns the `SLOT` rows of a key in all chats.
pub(crate) fn in_all_chats(key: &str) -> RowCursor {
    RowCursor::default().row(by_key(key)).below(&by_key(&scoped_prefix(key)), "")
}

/// Returns the writes that delete the reminder with this `SLOT` row, unless it changes first.
pub(crate) fn cancellation(row: RowKey, found: &Row) -> [Op; 2] {
    let slot = &row.key[REMINDER_KEYS.prefix().len()..];
    let twin = by_time(&String::from_utf8_lossy(&found.value), slot);
    [
        Op::Delete { row: twin, expect: Expect::Any },
        Op::Delete { row, expect: Expect::Revision(found.revision) },
    ]
}

/// Returns the writes that fill an empty slot.
pub(crate) fn creation(due: &str, slot: &str, value: Vec<u8>) -> [Op; 3] {
    let (time, ttl_ms) = (due.as_bytes().to_vec(), None);
    [
        Op::Put { row: by_time(due, slot), value, expect: Expect::Any, ttl_ms },
        Op::Put { row: by_key(slot), value: time, expect: Expect::Absent, ttl_ms },
        bell::ring(),
    ]
}

/// What a chat has stored under a key.
pub(crate) struct Pending {
    /// The writes that delete it. Empty if there is no reminder.
    pub(crate) cancellation: Vec<Op>,
    /// Whether this chat may use the key itself as the slot.
    pub(crate) has_plain_slot: bool,
}

pub(crate) async fn pending(
    store: &dyn Store,
    key: &str,
    chat: &ChatKey,
) -> Result<Pending, StoreError> {
    #[derive(Deserialize)]
    struct Addressed {
        chat: ChatKey,
    }
    let scoped = by_key(&scoped_slot(key, chat));
    let found = store.read(&scoped, Consistency::Linearizable).await?;
    let mut ops = found.map(|found| cancellation(scoped, &found).to_vec()).unwrap_or_default();
    // The first read has brought this node up to date.
    let Some(plain) = store.read(&by_key(key), Consistency::Local).await? else {
        let fits = key.len() <= PLAIN_KEY_BYTES_MAX && check_key("key", key).is_ok();
        return Ok(Pending { cancellation: ops, has_plain_slot: fits });
    };
    let twin = by_time(&String::from_utf8_lossy(&plain.value), key);
    let twin = store.read(&twin, Consistency::Local).await?;
    let twin = twin.and_then(|row| serde_json::from_slice::<Addressed>(&row.value).ok());
    let is_ours = twin.is_some_and(|twin| twin.chat == *chat);
    if is_ours {
        ops.extend(cancellation(by_key(key), &plain));
    }
    Ok(Pending { cancellation: ops, has_plain_slot: is_ours })
}

/// Returns the time and the slot of a `TIME/SLOT` row.
fn parts(row: &RowKey) -> (&str, &str) {
    row.key[REMINDERS.prefix().len()..].split_once('/').unwrap_or_default()
}

/// Returns the writes that delete the reminder with this `TIME/SLOT` row, unless it changes first.
pub(crate) fn deletion(row: &RowKey, found: &Row) -> Vec<Op> {
    vec![
        Op::Delete { row: row.clone(), expect: Expect::Revision(found.revision) },
        Op::Delete { row: by_key(parts(row).1), expect: Expect::Any },
    ]
}

/// Returns the writes that give a reminder to the chat `to`. If that chat has a reminder with the same key, it wins.
pub(crate) async fn transfer(
    store: &dyn Store,
    row: &RowKey,
    found: &Row,
    to: &ChatKey,
) -> Result<Vec<Op>, StoreError> {
    let mut ops = deletion(row, found);
    let (due, slot) = parts(row);
    let Ok(Value::Object(mut reminder)) = serde_json::from_slice(&found.value) else {
        return Ok(ops);
    };
    reminder.insert("chat".to_owned(), to.to_string().into());
    let key = reminder.get("key").and_then(Value::as_str);
    if pending(store, key.unwrap_or(slot), to).await?.cancellation.is_empty() {
        let slot = key.map_or_else(|| slot.to_owned(), |key| scoped_slot(key, to));
        ops.extend(creation(due, &slot, Value::Object(reminder).to_string().into_bytes()));
    }
    Ok(ops)
}
