//! The recipient lists of running broadcasts, and how a chat is renamed or removed in them.
//!
//! A position in a list is part of a message id, so a removed chat leaves a placeholder. The sender has its list in
//! memory. Each edit therefore also writes a marker row, and each post requires that there is no marker. A post can
//! never be committed from a list that is out of date.

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::{BROADCAST_EDITS, BROADCASTS, RECIPIENTS};
use crate::store::{Expect, Op, Row, RowKey, Store, StoreError};
use crate::types::ChatKey;

/// No provider can have this id, so an old replica that posts to the placeholder reaches no user.
const NO_CHANNEL: &str = "botmesh/removed";

pub(crate) fn chats_of(list: &str, part: u64) -> RowKey {
    RECIPIENTS.row(format_args!("{list}/{part:09}"))
}

pub(crate) fn is_placeholder(chat: &ChatKey) -> bool {
    chat.channel == NO_CHANNEL
}

/// Returns the write that deletes a list's marker. With [`Expect::Absent`], it fails if the list was edited.
pub(crate) fn clear_marker(list: &str, expect: Expect) -> Op {
    Op::Delete { row: BROADCAST_EDITS.row(list), expect }
}

fn list_of(row: &RowKey) -> &str {
    row.key[RECIPIENTS.prefix().len()..].split('/').next().unwrap_or_default()
}

pub(crate) fn read(found: &Row) -> Vec<ChatKey> {
    serde_json::from_slice(&found.value).unwrap_or_default()
}

/// Edits the parts of lists, in the order of their keys.
#[derive(Default)]
pub(crate) struct Editor {
    /// The new keys that each list already has.
    listed: HashSet<(String, ChatKey)>,
}

impl Editor {
    /// Returns the writes that apply `edit` to one part. `edit` returns `None` for an unrelated chat, and otherwise
    /// the chat's key from now on, if it stays. A chat that would be listed twice keeps its first position.
    pub(crate) fn edit(
        &mut self,
        (row, found): (RowKey, &Row),
        ttl_ms: Option<u64>,
        edit: impl Fn(&ChatKey) -> Option<Option<ChatKey>>,
    ) -> Vec<Op> {
        let (list, mut chats, mut is_edited) = (list_of(&row).to_owned(), read(found), false);
        for chat in &mut chats {
            let Some(new) = edit(chat) else { continue };
            let new = new.filter(|new| self.listed.insert((list.clone(), new.clone())));
            let new = new.unwrap_or_else(|| ChatKey::new(NO_CHANNEL, "-"));
            is_edited |= new != *chat;
            *chat = new;
        }
        if !is_edited {
            return Vec::new();
        }
        let (marker, value) = (BROADCAST_EDITS.row(list), json!(chats).to_string().into_bytes());
        vec![
            Op::Put { row, value, expect: Expect::Revision(found.revision), ttl_ms },
            Op::Put { row: marker, value: b"1".to_vec(), expect: Expect::Any, ttl_ms },
        ]
    }
}

/// Returns the key and the content of the broadcast that a part belongs to. The other recipients stay private.
pub(crate) async fn describe(store: &dyn Store, part: &RowKey) -> Result<Value, StoreError> {
    #[derive(Deserialize)]
    struct Broadcast {
        list: String,
        content: Value,
    }
    let mut rows = RowCursor::default().below(&BROADCASTS.row(""), "");
    while let Some((row, found)) = rows.next(store).await? {
        if let Ok(Broadcast { list, content }) = serde_json::from_slice(&found.value)
            && list == list_of(part)
        {
            return Ok(json!({ "key": &row.key[BROADCASTS.prefix().len()..], "content": content }));
        }
    }
    // The broadcast is still being stored.
    Ok(json!({}))
}
