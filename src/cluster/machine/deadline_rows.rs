//! The rows that hold the deadlines of chats, and their index.
//!
//! A deadline is an ordinary row: its key is [`DEADLINE_ROWS`] followed by the chat key, and its value is the due time
//! in decimal milliseconds. It is therefore written in a turn's commit, and is part of every snapshot and backup.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;

use super::command::{RowKey, Table};
use super::facts::{RowFacts, channel_of};
use super::records::JournalRecord;
use super::tables::Tables;
use crate::types::Prefix;

/// The key prefix of deadline rows.
pub const DEADLINE_ROWS: &str = "botmesh.deadline/";

/// The start of a deadline message's JSON. A bot encodes `id` first, so no other message starts with these bytes.
pub(crate) const BODY_START: &str = r#"{"type":"botmesh.deadline","#;

/// The latest due time. With more digits, the row's value would not stay in memory.
pub const DUE_MS_MAX: u64 = 9_999_999_999_999_999;

/// Returns the row that holds a chat's deadline.
pub(crate) fn deadline_row(prefix: &Prefix, chat: &str) -> RowKey {
    RowKey { table: Table::Kv, prefix: prefix.clone(), key: [DEADLINE_ROWS, chat].concat() }
}

/// Returns the chat key in the key of a deadline row.
pub fn deadline_chat(table: Table, key: &str) -> Option<&str> {
    key.strip_prefix(DEADLINE_ROWS).filter(|_| table == Table::Kv)
}

/// Returns a deadline row's due time. A row that expires or holds no number is not a deadline.
pub(crate) fn due_ms(row: &RowFacts) -> Option<u64> {
    str::from_utf8(&row.inline).ok().filter(|_| row.expires_ms.is_none())?.parse().ok()
}

pub(crate) type Channel = (Prefix, CompactString);

/// Finds the next deadline of each channel.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DeadlineIndex {
    /// The due time, and the part of the chat key after the channel.
    pub(crate) pending: BTreeMap<Channel, BTreeSet<(u64, CompactString)>>,
    /// The number of deadline messages in the journal.
    pub(crate) unhandled: BTreeMap<Channel, u32>,
}

impl DeadlineIndex {
    pub(crate) fn build(tables: &Tables) -> Self {
        let mut index = Self::default();
        for (prefix, _) in tables.prefixes.iter() {
            for (key, row) in deadline_rows(tables, prefix, "") {
                index.row_changed(&key, None, Some(&row));
            }
        }
        for (key, record) in tables.journal.iter() {
            if let Some(ticket) = tables.tickets.get(key) {
                index.journaled(&ticket.queue.prefix, record);
            }
        }
        index
    }

    /// Updates the index after any row was written or deleted.
    pub(crate) fn row_changed(
        &mut self,
        key: &RowKey,
        old: Option<&RowFacts>,
        new: Option<&RowFacts>,
    ) {
        let Some(chat) = deadline_chat(key.table, &key.key) else { return };
        let (channel, rest) = chat.split_at(channel_of(chat).len());
        let channel: Channel = (key.prefix.clone(), channel.into());
        let pending = self.pending.entry(channel.clone()).or_default();
        if let Some(due_ms) = old.and_then(due_ms) {
            pending.remove(&(due_ms, rest.into()));
        }
        if let Some(due_ms) = new.and_then(due_ms) {
            pending.insert((due_ms, rest.into()));
        }
        if pending.is_empty() {
            self.pending.remove(&channel);
        }
    }

    /// Updates the index after any message was added to the journal.
    pub(crate) fn journaled(&mut self, prefix: &Prefix, record: &JournalRecord) {
        if let Some(channel) = deadline_channel(prefix, record) {
            *self.unhandled.entry(channel).or_default() += 1;
        }
    }

    /// Updates the index after any message was removed from the journal.
    pub(crate) fn handled(&mut self, prefix: &Prefix, record: &JournalRecord) {
        let Some(channel) = deadline_channel(prefix, record) else { return };
        if let Some(count) = self.unhandled.remove(&channel).filter(|count| *count > 1) {
            self.unhandled.insert(channel, count - 1);
        }
    }
}

/// Returns the channel of a deadline message, or `None` for any other message.
fn deadline_channel(prefix: &Prefix, record: &JournalRecord) -> Option<Channel> {
    let is_deadline = record.body.starts_with(BODY_START.as_bytes());
    is_deadline.then(|| (prefix.clone(), record.channel.as_str().into()))
}

/// Returns the deadline rows of the chats whose keys start with `stem`.
pub(crate) fn deadline_rows<'a>(
    tables: &'a Tables,
    prefix: &Prefix,
    stem: &str,
) -> impl Iterator<Item = (RowKey, RowFacts)> + use<'a> {
    let first = deadline_row(prefix, stem);
    let rows = tables.rows.range(&first).map(|(key, row, _)| (key, row));
    rows.take_while(move |(key, _)| {
        key.table == first.table && key.prefix == first.prefix && key.key.starts_with(&first.key)
    })
}
