//! Deadlines of chats, which become journaled messages when they are due (guarantees DU3, DU4).
//!
//! A deadline is an ordinary row: its key is [`DEADLINE_ROWS`] followed by the chat key, and its value is the due time
//! in decimal milliseconds. It is therefore written in a turn's commit, and is part of every snapshot and backup.
//! [`DeadlineIndex`] sorts these rows by due time.
//!
//! [`Command::FireDeadlines`](super::Command::FireDeadlines) replaces due rows with messages. A message uses much more
//! memory than a row, so a due row stays while its channel has no replica or has too many unhandled deadline messages.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;

use super::channel_owners::channel_of;
use super::command::{RowKey, Table};
use super::digest;
use super::facts::RowFacts;
use super::index::turn_of;
use super::levels::LEVEL_DURABLE_STEPS;
use super::records::JournalRecord;
use super::reply::{Effect, Reply};
use super::state::Machine;
use super::tables::Tables;
use crate::types::{Incarnation, Prefix};

/// The key prefix of deadline rows.
pub(crate) const DEADLINE_ROWS: &str = "botmesh.deadline/";

/// The [kind](crate::types::Message::kind) of the message that a chat receives when its deadline is due.
pub const KIND_DEADLINE: &str = "botmesh.deadline";

/// The start of such a message's JSON. A bot encodes `id` first, so no other message starts with these bytes.
const BODY_START: &str = r#"{"type":"botmesh.deadline","#;

/// The latest due time. With more digits, the row's value would not stay in memory.
pub(crate) const DUE_MS_MAX: u64 = 9_999_999_999_999_999;

/// The number of deadlines that one command fires. Changing it needs a new protocol version.
pub(crate) const FIRED_PER_COMMAND_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// The number of unhandled deadline messages in one channel. Changing it needs a new protocol version.
pub(crate) const UNHANDLED_MAX: u32 = if cfg!(test) { 3 } else { 10_000 };

/// Returns the row that holds a chat's deadline.
pub(crate) fn deadline_row(prefix: &Prefix, chat: &str) -> RowKey {
    RowKey { table: Table::Kv, prefix: prefix.clone(), key: [DEADLINE_ROWS, chat].concat() }
}

/// Returns the chat key in the key of a deadline row.
pub(crate) fn deadline_chat(table: Table, key: &str) -> Option<&str> {
    key.strip_prefix(DEADLINE_ROWS).filter(|_| table == Table::Kv)
}

/// Returns a deadline row's due time. A row that expires or holds no number is not a deadline.
fn due_ms(row: &RowFacts) -> Option<u64> {
    str::from_utf8(&row.inline).ok().filter(|_| row.expires_ms.is_none())?.parse().ok()
}

type Channel = (Prefix, CompactString);

/// Finds the next deadline of each channel.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DeadlineIndex {
    /// The due time, and the part of the chat key after the channel.
    pending: BTreeMap<Channel, BTreeSet<(u64, CompactString)>>,
    /// The number of deadline messages in the journal.
    unhandled: BTreeMap<Channel, u32>,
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
fn deadline_rows<'a>(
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

/// Returns the message for a deadline. Its bytes are replicated state, so they must not depend on `Message`.
pub(crate) fn deadline_message(chat: &str, due_ms: u64, revision: u64) -> JournalRecord {
    let (id, quoted) = (format!("deadline-{due_ms}-{revision}"), serde_json::Value::from(chat));
    let body = format!(
        r#"{BODY_START}"id":"{id}","chat":{quoted},"text":"","extra":{{"due_ms":{due_ms}}}}}"#
    );
    let (channel, chat) = (channel_of(chat).to_owned(), chat.to_owned());
    JournalRecord { id, channel, chat, body: body.into_bytes(), attempts: 0 }
}

impl Machine {
    /// Returns the earliest due time among the deadlines that can fire.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.next_deadlines().map(|(_, (due_ms, _))| *due_ms).min()
    }

    /// Returns the first deadline of each channel that can accept a deadline message.
    fn next_deadlines(&self) -> impl Iterator<Item = (&Channel, &(u64, CompactString))> {
        let DeadlineIndex { pending, unhandled } = &self.index.deadlines;
        let ready = pending.iter().filter(move |(channel, _)| {
            self.level() >= LEVEL_DURABLE_STEPS
                && unhandled.get(*channel).is_none_or(|count| *count < UNHANDLED_MAX)
                && self.deadline_owner(&channel.0, &channel.1).is_some()
        });
        ready.filter_map(|(channel, pending)| Some((channel, pending.first()?)))
    }

    /// Fires due deadlines. The channels take turns, so that a backlog in one does not delay the others.
    pub(crate) fn fire_deadlines(&mut self, effects: &mut Vec<Effect>) -> Reply {
        let mut left = FIRED_PER_COMMAND_MAX;
        loop {
            let due = self.next_deadlines().filter(|(_, (due_ms, _))| *due_ms <= self.now_ms());
            let due = due.take(left).map(|((prefix, channel), (due_ms, rest))| {
                (prefix.clone(), format!("{channel}{rest}"), *due_ms)
            });
            let due: Vec<_> = due.collect();
            if due.is_empty() {
                return Reply::Done;
            }
            left -= due.len();
            for (prefix, chat, due_ms) in due {
                self.fire(&prefix, &chat, due_ms, effects);
            }
        }
    }

    /// Replaces a deadline with its message. A full queue accepts it too, because nothing would redeliver it.
    fn fire(&mut self, prefix: &Prefix, chat: &str, due_ms: u64, effects: &mut Vec<Effect>) {
        let (row, queue) = (deadline_row(prefix, chat), turn_of(prefix, chat));
        let revision = self.live_row(&row).expect("an indexed deadline has a row").revision;
        self.delete_row(&row, effects);
        self.reap(&queue, effects);
        let key = self.enqueue(&queue, self.deadline_owner(prefix, chat), effects);
        self.add_to_journal(prefix, key, deadline_message(chat, due_ms, revision.0));
    }

    /// Returns the replica that receives a chat's deadline message.
    fn deadline_owner(&self, prefix: &Prefix, chat: &str) -> Option<Incarnation> {
        let prefix_id = self.prefix_id(prefix)?;
        if let Some(lead) = self.owning_lead(prefix_id, chat) {
            return self.leader_of(lead);
        }
        let mut replicas = Vec::from_iter(self.index.replicas.get(&prefix_id)?.iter().copied());
        if self.level_of(prefix_id) >= LEVEL_DURABLE_STEPS {
            // A coordinator that is not a bot would never handle the message.
            replicas.retain(|session| self.program(*session).is_some_and(|own| own.is_bot));
        }
        // The last holder may still have the conversation in memory.
        let last = self.last_holder(&turn_of(prefix, chat)).filter(|last| replicas.contains(last));
        let nth = digest::short(chat.as_bytes()).checked_rem(replicas.len() as u64)?;
        last.or(Some(replicas[nth as usize]))
    }

    /// Moves the deadlines of the chats that `rename` gives a new key. Their keys start with `from`.
    ///
    /// If both keys have a deadline, the earlier one stays: the bot sets the right one when that fires.
    pub(crate) fn move_deadlines(
        &mut self,
        prefix: &Prefix,
        from: &str,
        rename: impl Fn(&str) -> Option<String>,
        effects: &mut Vec<Effect>,
    ) {
        if self.level() < LEVEL_DURABLE_STEPS {
            return;
        }
        for (old, row) in Vec::from_iter(deadline_rows(&self.tables, prefix, from)) {
            let chat = deadline_chat(old.table, &old.key).and_then(&rename);
            let Some((chat, due)) = chat.zip(due_ms(&row)) else { continue };
            let new = deadline_row(prefix, &chat);
            self.delete_row(&old, effects);
            if self.live_row(&new).as_ref().and_then(due_ms).is_none_or(|other| due < other) {
                self.put_row(&new, &row.inline, None, effects);
            }
        }
    }
}
