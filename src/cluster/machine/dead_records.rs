//! The stored form of dead letters, and their index.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use super::digest;
use super::encoding::{ShortBytes, decode_borrowed, encode_onto};
use super::facts::PrefixId;
use super::paged::{Facts, PackedKey, unpack};
use super::records::{JournalRecord, LoadError};
use super::tables::{Tables, TicketKey};
use crate::types::TicketId;

/// The dead letters that were deleted because their namespace had too many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evictions {
    /// Their number.
    pub count: u64,
    /// The cluster time of the latest eviction.
    pub last_ms: u64,
}

/// A record whose body is empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope(pub(super) JournalRecord);

impl Facts for Envelope {
    type Key = TicketKey;

    fn split<'a>(_: &TicketKey, value: &'a [u8]) -> Result<(Self, Cow<'a, [u8]>), LoadError> {
        let (envelope, body): (Self, &[u8]) = decode_borrowed(value)?;
        Ok((envelope, body.into()))
    }

    fn join(facts: &[u8], body: &[u8], onto: &mut Vec<u8>) {
        encode_onto(&(unpack::<Self>(facts), Bytes::new(body)), onto);
    }
}

impl PackedKey for TicketKey {
    fn pack(&self) -> ShortBytes {
        self.prefix.0.to_be_bytes().into_iter().chain(self.ticket.0.to_be_bytes()).collect()
    }

    fn unpack(packed: &[u8]) -> Self {
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let (prefix, ticket) = packed.split_at(size_of::<u32>());
        Self { prefix: PrefixId(number(prefix) as u32), ticket: TicketId(number(ticket)) }
    }

    fn encode_packed(packed: &[u8], onto: &mut Vec<u8>) {
        encode_onto(&Self::unpack(packed), onto);
    }
}

/// The tickets of each namespace's dead letters.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DeadIndex(BTreeMap<PrefixId, Tickets>);

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Tickets {
    pub(super) all: BTreeSet<TicketId>,
    /// Each ticket follows the hash of its chat key.
    pub(super) by_chat: BTreeSet<(u64, TicketId)>,
}

impl DeadIndex {
    pub(crate) fn build(tables: &Tables) -> Self {
        let mut index = Self::default();
        tables.dead.iter().for_each(|(key, record)| index.insert(*key, &record.chat));
        tables.dead_on_disk.iter().for_each(|(key, envelope)| index.insert(key, &envelope.0.chat));
        index
    }

    pub(super) fn insert(&mut self, key: TicketKey, chat: &str) {
        let tickets = self.0.entry(key.prefix).or_default();
        tickets.all.insert(key.ticket);
        tickets.by_chat.insert((digest::short(chat.as_bytes()), key.ticket));
    }

    pub(super) fn remove(&mut self, key: TicketKey, chat: &str) {
        let Some(tickets) = self.0.get_mut(&key.prefix) else { return };
        tickets.all.remove(&key.ticket);
        tickets.by_chat.remove(&(digest::short(chat.as_bytes()), key.ticket));
        if tickets.all.is_empty() {
            self.0.remove(&key.prefix);
        }
    }

    pub(super) fn of(&self, prefix: PrefixId) -> &Tickets {
        static NONE: Tickets = Tickets { all: BTreeSet::new(), by_chat: BTreeSet::new() };
        self.0.get(&prefix).unwrap_or(&NONE)
    }
}
