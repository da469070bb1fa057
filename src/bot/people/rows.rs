//! The rows that are somebody's, each under a key made of the chat's.

use super::{access, first_contact, history, taken_over};
use crate::bot::conversation::checkpoint;
use crate::store::{
    Authority, CommitError, Consistency, Expect, Op, Row, RowKey, Store, StoreError, Table,
    user_key,
};
use crate::types::ChatKey;

/// Rows read at once.
const PAGE: usize = 256;

/// The rows of a chat that have one key, with what they are called.
pub(super) fn rows(chat: &ChatKey) -> [(&'static str, RowKey); 9] {
    [
        ("user", RowKey::new(Table::User, user_key(chat))),
        ("conversation", checkpoint::row(chat)),
        ("chat", RowKey::new(Table::Chat, chat.to_string())),
        ("history", history::row(chat)),
        ("first_message", first_contact(chat)),
        ("with_a_person", taken_over(chat)),
        ("recent_input", super::recent_input(chat)),
        ("button_titles", super::button_titles(chat)),
        ("access", access::row(chat)),
    ]
}

/// A chat goes on under another key: what is kept of it under the old one moves along, and with a group what is
/// kept of its participants.
pub(crate) async fn moved(
    store: &dyn Store,
    from: &ChatKey,
    to: &ChatKey,
) -> Result<(), StoreError> {
    for ((name, old), (_, new)) in rows(from).into_iter().zip(rows(to)) {
        // The group itself moves the others, in one commit.
        if matches!(name, "user" | "conversation" | "chat") || old == new {
            continue;
        }
        if let Some(row) = store.read(&old, Consistency::Linearizable).await? {
            put_under(store, &old, row, new.clone()).await?;
        }
        if from.participant.is_none() && name != "access" {
            participants_moved(store, &old, &new).await?;
        }
    }
    Ok(())
}

/// The keys of a group's participants begin with the group's own.
async fn participants_moved(
    store: &dyn Store,
    old: &RowKey,
    new: &RowKey,
) -> Result<(), StoreError> {
    let first = format!("{}/", old.key);
    let mut after = first.clone();
    loop {
        let page = store.scan(old.table, Some(&after), PAGE).await?;
        let last = page.len() < PAGE;
        for (row, found) in page {
            let Some(participant) = row.key.strip_prefix(&first) else { return Ok(()) };
            let moved = RowKey::new(new.table, format!("{}/{participant}", new.key));
            after.clone_from(&row.key);
            put_under(store, &row, found, moved).await?;
        }
        if last {
            return Ok(());
        }
    }
}

async fn put_under(
    store: &dyn Store,
    old: &RowKey,
    row: Row,
    new: RowKey,
) -> Result<(), StoreError> {
    let ttl_ms = row.expires_ms.map(|end| end.saturating_sub(store.now_ms()).max(1));
    let ops = vec![
        Op::Put { row: new, value: row.value, expect: Expect::Absent, ttl_ms },
        Op::Delete { row: old.clone(), expect: Expect::Revision(row.revision) },
    ];
    match store.commit(Authority::Nobody, ops).await {
        // The new key has one of its own.
        Ok(_) | Err(CommitError::Superseded { .. }) => Ok(()),
        Err(error) => Err(StoreError::Unavailable { why: error.to_string() }),
    }
}
