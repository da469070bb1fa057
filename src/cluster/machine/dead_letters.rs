//! Stores, lists and evicts dead letters (guarantee OU3).
//!
//! Before protocol version 12, they are in a table in memory. That version moves them to a paged table, whose bodies
//! stay on disk. At most one of the two tables has records.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::calls::first_ticket;
pub use super::dead_records::Evictions;
use super::dead_records::{Envelope, Tickets};
use super::digest;
use super::facts::PrefixId;
use super::levels::LEVEL_12;
use super::paged::{Body, BodyReader, Fetch};
use super::records::{DeadLetter, JournalRecord, Limits};
use super::reply::Effect;
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::{Prefix, TicketId};

/// Replaces the default of [`Limits::dead_letters_max`]. That default cannot change, because old logs rely on it.
const DEFAULT_MAX_ON_DISK: u64 = 100_000;
const PAGE_LETTERS_MAX: usize = 1_000;
/// A page ends with the letter that exceeds this size.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Selects a page of dead letters. The default is the first page of all chats, without message bodies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterQuery {
    /// Selects only the letters of the chat with this canonical key.
    pub chat: Option<String>,
    /// The last ticket of the previous page.
    pub after: Option<TicketId>,
    /// Whether the message bodies are needed.
    pub with_bodies: bool,
}

impl DeadLetterQuery {
    /// Returns `true` if the letter is on this page or on a later one.
    pub fn matches(&self, letter: &DeadLetter) -> bool {
        Some(letter.ticket) > self.after
            && self.chat.as_ref().is_none_or(|chat| *chat == letter.record.chat)
    }
}

fn joined(mut letter: DeadLetter, body: &[u8]) -> DeadLetter {
    letter.record.body = body.to_vec();
    letter
}

impl Machine {
    /// Returns a letter whose body is empty, and its body if `with_body` is set.
    fn dead_parts(&self, key: TicketKey, with_body: bool) -> Option<(DeadLetter, Body)> {
        let (Envelope(record), body) = match self.tables.dead.get(&key) {
            Some(record) => {
                let JournalRecord { id, channel, chat, body, attempts } = &**record;
                let (id, channel, chat) = (id.clone(), channel.clone(), chat.clone());
                let record =
                    JournalRecord { id, channel, chat, body: Vec::new(), attempts: *attempts };
                (
                    Envelope(record),
                    if with_body { Body::InMemory(body[..].into()) } else { Body::Empty },
                )
            }
            None if with_body => self.tables.dead_on_disk.get_with_body(&key)?,
            None => (self.tables.dead_on_disk.get(&key)?, Body::Empty),
        };
        Some((DeadLetter { ticket: key.ticket, record }, body))
    }

    /// Returns a letter's message. It may read from disk.
    pub(crate) fn dead_record(&self, key: TicketKey) -> Option<JournalRecord> {
        let (letter, body) = self.dead_parts(key, true)?;
        Some(joined(letter, BodyReader::default().read(&body)).record)
    }

    fn put_dead(&mut self, key: TicketKey, mut record: JournalRecord) {
        self.index.dead_letters.insert(key, &record.chat);
        if self.level() < LEVEL_12 {
            self.tables.dead.insert(key, Arc::new(record));
        } else {
            let body = std::mem::take(&mut record.body);
            self.tables.dead_on_disk.set_with_body(&key, &Envelope(record), &body);
        }
    }

    pub(crate) fn remove_dead(&mut self, key: TicketKey, chat: &str) {
        self.index.dead_letters.remove(key, chat);
        if self.tables.dead.remove(&key).is_none() {
            self.tables.dead_on_disk.remove(&key);
        }
    }

    /// Stores a letter, and evicts the oldest ones beyond the limit.
    pub(crate) fn keep_dead(
        &mut self,
        prefix: &Prefix,
        key: TicketKey,
        record: Arc<JournalRecord>,
        effects: &mut Vec<Effect>,
    ) {
        self.put_dead(key, Arc::unwrap_or_clone(record));
        let all = &self.index.dead_letters.of(key.prefix).all;
        let over = all.len().saturating_sub(self.dead_letters_max() as usize);
        for ticket in Vec::from_iter(all.iter().copied().take(over)) {
            self.drop_dead(prefix, TicketKey { ticket, ..key }, effects);
        }
        if over > 0 && self.level() >= LEVEL_12 {
            let count = self.evictions(prefix).count + over as u64;
            self.tables.evictions.insert(key.prefix, Evictions { count, last_ms: self.now_ms() });
        }
    }

    pub(crate) fn drop_dead(&mut self, prefix: &Prefix, key: TicketKey, effects: &mut Vec<Effect>) {
        if let Some(record) = self.dead_record(key) {
            self.remove_dead(key, &record.chat);
            let first = first_ticket(&record.body).unwrap_or(key.ticket);
            self.release_calls(prefix, &record.chat, Some(first), effects);
        }
    }

    /// Moves the letters of the chats that `rename` gives a new key.
    pub(crate) fn move_dead(&mut self, prefix: PrefixId, rename: impl Fn(&str) -> Option<String>) {
        let in_memory = self.tables.dead.iter().map(|(key, record)| (*key, rename(&record.chat)));
        let on_disk = self.tables.dead_on_disk.iter().map(|(key, one)| (key, rename(&one.0.chat)));
        let all = in_memory.chain(on_disk).filter(|(key, _)| key.prefix == prefix);
        for (key, chat) in Vec::from_iter(all.filter_map(|(key, chat)| Some((key, chat?)))) {
            let record = self.dead_record(key).expect("the letter was just listed");
            self.index.dead_letters.remove(key, &record.chat);
            self.put_dead(key, JournalRecord { chat, ..record });
        }
    }

    /// Moves the letters to the paged table, if the protocol version has that table.
    pub(crate) fn move_dead_to_disk(&mut self) {
        if self.level() >= LEVEL_12 {
            for key in Vec::from_iter(self.tables.dead.iter().map(|(key, _)| *key)) {
                let record = self.tables.dead.remove(&key).expect("the letter was just listed");
                self.put_dead(key, Arc::unwrap_or_clone(record));
            }
        }
    }

    /// Returns the number of dead letters that each namespace retains.
    pub fn dead_letters_max(&self) -> u64 {
        let max = self.tables.meta.limits.dead_letters_max;
        let is_default = max == Limits::default().dead_letters_max;
        if is_default && self.level() >= LEVEL_12 { DEFAULT_MAX_ON_DISK } else { max.into() }
    }

    /// Returns the number of a namespace's dead letters.
    pub fn dead_letter_count(&self, prefix: &Prefix) -> u64 {
        self.prefix_id(prefix).map_or(0, |id| self.index.dead_letters.of(id).all.len() as u64)
    }

    /// Returns a namespace's evictions since protocol version 12.
    pub fn evictions(&self, prefix: &Prefix) -> Evictions {
        self.prefix_id(prefix)
            .and_then(|id| self.tables.evictions.get(&id).copied())
            .unwrap_or_default()
    }

    /// Returns all dead letters of a namespace. It may read from disk.
    pub fn dead_letters(&self, prefix: &Prefix) -> Vec<DeadLetter> {
        self.fetch_newest_dead_letters(prefix, usize::MAX, true).wait()
    }

    /// Returns all dead letters of a namespace, with empty bodies.
    #[doc(hidden)]
    pub fn dead_letter_summaries(&self, prefix: &Prefix) -> Vec<DeadLetter> {
        self.fetch_newest_dead_letters(prefix, usize::MAX, false).wait()
    }

    /// Returns the last `limit` dead letters, oldest first. Only bodies need the disk.
    #[doc(hidden)]
    pub fn fetch_newest_dead_letters(
        &self,
        prefix: &Prefix,
        limit: usize,
        with_bodies: bool,
    ) -> Fetch<Vec<DeadLetter>> {
        let Some(prefix) = self.prefix_id(prefix) else { return Fetch::Ready(Vec::new()) };
        let tickets = self.index.dead_letters.of(prefix).all.iter().rev().take(limit);
        let read = |&ticket| self.dead_parts(TicketKey { prefix, ticket }, with_bodies);
        let mut found: Vec<_> = tickets.filter_map(read).collect();
        found.reverse();
        Fetch::all(found, joined)
    }

    /// Returns a page of dead letters, oldest first. Only bodies need the disk.
    #[doc(hidden)]
    pub fn fetch_dead_letters(
        &self,
        prefix: &Prefix,
        query: &DeadLetterQuery,
    ) -> Fetch<Vec<DeadLetter>> {
        let Some(prefix) = self.prefix_id(prefix) else { return Fetch::Ready(Vec::new()) };
        let Tickets { all, by_chat } = self.index.dead_letters.of(prefix);
        let from = query.after.unwrap_or(TicketId(0));
        let tickets: Box<dyn Iterator<Item = &TicketId>> = match &query.chat {
            Some(chat) => {
                let hash = digest::short(chat.as_bytes());
                Box::new(
                    by_chat
                        .range((hash, from)..=(hash, TicketId(u64::MAX)))
                        .map(|(_, ticket)| ticket),
                )
            }
            None => Box::new(all.range(from..)),
        };
        let read = |&ticket| self.dead_parts(TicketKey { prefix, ticket }, query.with_bodies);
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (letter, body) in tickets.filter_map(read).filter(|(letter, _)| query.matches(letter)) {
            bytes += body.len();
            page.push((letter, body));
            if page.len() == PAGE_LETTERS_MAX || bytes > PAGE_BYTES_MAX {
                break;
            }
        }
        Fetch::all(page, joined)
    }
}
