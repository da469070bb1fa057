//! All that is kept of somebody: the rows of their chat, to show or to delete.

use std::collections::VecDeque;

use serde::Serialize;
use serde_json::{Map, Value};

use super::rows::rows;
use crate::bot::delivery::{tags, undelivered_rows};
use crate::bot::outreach::reminders;
use crate::provider::{ReplyList, room};
use crate::store::{
    Consistency, DeadLetter, Expect, Op, Outgoing, RowKey, Store, StoreError, Table,
};
use crate::types::ChatKey;

/// Replies shown.
const REPLIES_MAX: usize = 1_000;
/// Rows read at once.
const PAGE: usize = 256;

fn shown(value: &[u8]) -> Value {
    let text = || String::from_utf8_lossy(value).into_owned().into();
    serde_json::from_slice(value).unwrap_or_else(|_| text())
}

/// The newest items of a list that fit into `room` bytes of JSON.
#[derive(Default)]
struct Newest {
    room: usize,
    items: VecDeque<Vec<u8>>,
    bytes: usize,
    omitted: u64,
}

impl Newest {
    fn push(&mut self, item: &impl Serialize) {
        // Strings, numbers and JSON values always serialize.
        let item = serde_json::to_vec(item).unwrap_or_default();
        self.bytes += item.len();
        self.items.push_back(item);
        while self.bytes > self.room
            && let Some(oldest) = self.items.pop_front()
        {
            self.bytes -= oldest.len();
            self.omitted += 1;
        }
    }
}

/// All of it as JSON, with at most `bytes` of each list.
pub(crate) async fn export(
    store: &dyn Store,
    chat: &ChatKey,
    bytes: usize,
) -> Result<Value, StoreError> {
    let mut found = Map::new();
    found.insert("key".to_owned(), chat.to_string().into());
    for (name, row) in rows(chat) {
        if let Some(row) = store.read(&row, Consistency::Linearizable).await? {
            found.insert(name.to_owned(), shown(&row.value));
        }
    }
    let [mut reminders, mut replies, mut undelivered, mut letters] =
        [(); 4].map(|()| Newest { room: bytes, ..Newest::default() });
    for (_, row) in reminders::of(store, chat).await? {
        reminders.push(&shown(&row.value));
    }
    let participant = chat.participant.as_deref();
    let mut list =
        ReplyList::open(store, &chat.channel, &chat.chat, participant, REPLIES_MAX).await?;
    while let Some(page) = list.next_page(store).await? {
        page.iter().for_each(|reply| replies.push(reply));
    }
    undelivered_rows::visit_chat(store, chat, |_, kept| undelivered.push(&kept)).await?;
    let is_ours = |letter: &DeadLetter| letter.record.chat == chat.to_string();
    if store.dead_letter_summaries().await?.iter().any(is_ours) {
        for letter in store.dead_letters().await?.into_iter().filter(is_ours) {
            letters.push(&shown(&letter.record.body));
        }
    }
    let mut omitted = Map::new();
    for (name, list) in [
        ("reminders", reminders),
        ("replies", replies),
        ("undelivered", undelivered),
        ("dead_letters", letters),
    ] {
        if !list.items.is_empty() {
            found.insert(name.to_owned(), list.items.iter().map(|item| shown(item)).collect());
        }
        if list.omitted > 0 {
            omitted.insert(name.to_owned(), list.omitted.into());
        }
    }
    if !omitted.is_empty() {
        found.insert("omitted".to_owned(), omitted.into());
    }
    Ok(found.into())
}

/// The writes that delete it. A block stays: who is blocked is not to come back by this.
pub(crate) async fn deletion(store: &dyn Store, chat: &ChatKey) -> Result<Vec<Op>, StoreError> {
    let named = rows(chat).into_iter().filter(|(name, _)| *name != "access").map(|(_, row)| row);
    let mut rows: Vec<RowKey> = named.collect();
    rows.extend(reminders::of(store, chat).await?.into_iter().flat_map(|(rows, _)| rows));
    rows.extend(tagged(store, chat).await?);
    undelivered_rows::visit_chat(store, chat, |row, _| rows.push(row)).await?;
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
