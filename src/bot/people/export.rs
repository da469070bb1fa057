//! Exports a chat's data as JSON.

use std::collections::VecDeque;

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::chat_rows::{ChatData, Reach};
use super::recipients;
use crate::bot::calls::record;
use crate::provider::ReplyList;
use crate::store::StoreError;
use crate::store::dead_letters::Letters;
use crate::store::row_kinds::{ALL, CALLS, Owner, RowKind};

/// Replies shown.
const REPLIES_MAX: usize = 1_000;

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

impl ChatData<'_> {
    /// Returns all data, with at most `bytes` of each list.
    pub(crate) async fn export(self, bytes: usize) -> Result<Value, StoreError> {
        let (mut found, mut omitted) = (Map::new(), Map::new());
        found.insert("key".to_owned(), self.chat.to_string().into());
        for kind in ALL {
            let name = kind.name().to_owned();
            if matches!(kind.owner(), Owner::User | Owner::Chat | Owner::Table(_)) {
                let row = self.rows(*kind, Reach::Key).next().await?;
                let show = if *kind == CALLS { record::export } else { shown };
                found.extend(row.map(|(_, row)| (name, show(&row.value))));
                continue;
            }
            let mut list = Newest { room: bytes, ..Newest::default() };
            self.list(*kind, &mut list).await?;
            if !list.items.is_empty() {
                found.insert(name.clone(), list.items.iter().map(|item| shown(item)).collect());
            }
            if list.omitted > 0 {
                omitted.insert(name, list.omitted.into());
            }
        }
        if !omitted.is_empty() {
            found.insert("omitted".to_owned(), omitted.into());
        }
        Ok(found.into())
    }

    async fn list(self, kind: RowKind, list: &mut Newest) -> Result<(), StoreError> {
        let Self { store, chat, .. } = self;
        let mut rows = self.rows(kind, Reach::Key);
        match kind.owner() {
            Owner::Bot | Owner::User | Owner::Chat | Owner::Table(_) => {}
            Owner::ChatItems | Owner::ChatDigest | Owner::Field | Owner::Reminder => {
                while let Some((_, row)) = rows.next().await? {
                    list.push(&shown(&row.value));
                }
            }
            Owner::Recipients => {
                while let Some((part, _)) = rows.next().await? {
                    list.push(&recipients::describe(store, &part).await?);
                }
            }
            Owner::Provider => {
                let before_name = kind.prefix().len() + chat.channel.len() + 1;
                for declared in self.declared_by_provider() {
                    let mut rows = self.provider_rows(declared);
                    while let Some((row, found)) = rows.next().await? {
                        let (name, value) = (&row.key[before_name..], shown(&found.value));
                        list.push(&json!({ "name": name, "value": value }));
                    }
                }
            }
            Owner::Outbox => {
                let participant = chat.participant.as_deref();
                let mut replies =
                    ReplyList::open(store, &chat.channel, &chat.chat, participant, REPLIES_MAX)
                        .await?;
                while let Some(page) = replies.next_page(store).await? {
                    page.iter().for_each(|reply| list.push(reply));
                }
            }
            Owner::List => {
                let Some(key) = self.list_key(kind).await? else { return Ok(()) };
                let mut page = store.outbox_page(&key.room(), 0).await?;
                while let Some(after) = page.last().map(|entry| entry.number) {
                    page.iter().for_each(|entry| list.push(&shown(&entry.body)));
                    page = store.outbox_page(&key.room(), after).await?;
                }
            }
            Owner::DeadLetters => {
                let mut letters = Letters::new(Some(chat), true);
                while let Some(page) = letters.next_page(store).await? {
                    page.iter().for_each(|letter| list.push(&shown(&letter.record.body)));
                }
            }
        }
        Ok(())
    }
}
