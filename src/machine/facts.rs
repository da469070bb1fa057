//! The records of the paged tables: their keys, and what of them stays in memory.
//!
//! Packed keys and facts are written to disk as they are, so their forms never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::command::{RowKey, Table};
use super::digest::{self, Digest};
use super::encoding::{ShortBytes, decode, encode};
use super::paged::{Facts, PackedKey, unpack};
use super::records::{LoadError, OutboxEntry, Row};
use crate::types::{Incarnation, Prefix, Revision};

/// The rows that say which other keys a chat has had. Applies read them.
const KEYS_ROW: &str = "botmesh.moved:";

pub(crate) fn keys_row(prefix: &Prefix, chat: &str) -> RowKey {
    RowKey { table: Table::Kv, prefix: prefix.clone(), key: [KEYS_ROW, chat].concat() }
}

pub(crate) fn is_keys_row(key: &RowKey) -> bool {
    key.table == Table::Kv && key.key.starts_with(KEYS_ROW)
}

/// A value up to this length is not worth a read from disk.
const INLINE_BYTES_MAX: usize = 16;

/// Stands for a prefix inside the state, so that a ticket's key is two integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct PrefixId(pub(crate) u32);

/// A message id seen.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SeenMessage {
    /// Hash of the body it came with.
    pub(crate) body: u64,
    pub(crate) seen_ms: u64,
    /// Its number among all ids seen.
    pub(crate) order: u64,
}

/// Names a chat's outbox.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ChatName {
    pub(crate) prefix: PrefixId,
    pub(crate) chat: String,
}

/// Names one entry of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct EntryKey {
    pub(crate) chat: Arc<ChatName>,
    pub(crate) number: u64,
}

/// A chat's outbox: entries `first..=last` are listed, those above `sent` have to be sent yet.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    /// Number of the newest entry; 0 before the first.
    pub(crate) last: u64,
    /// Everything up to here was sent or needed no sending.
    pub(crate) sent: u64,
    /// The oldest entry listed.
    pub(crate) first: u64,
    /// The oldest number whose id is still known.
    pub(crate) known: u64,
    /// How many sent entries stay listed: the newest entry's wish.
    pub(crate) keep: u32,
    /// Who sends; set only while something is unsent.
    pub(crate) owner: Option<Incarnation>,
}

impl Outbox {
    /// How many ids it knows.
    pub(crate) fn ids(&self) -> u64 {
        self.last + 1 - self.known
    }
}

impl ChatName {
    pub(crate) fn entry(self: &Arc<Self>, number: u64) -> EntryKey {
        EntryKey { chat: self.clone(), number }
    }
}

impl Facts for SeenMessage {
    type Key = Digest;
}

impl Facts for Outbox {
    type Key = ChatName;
}

/// The id of an entry that is no longer listed.
impl Facts for Digest {
    type Key = EntryKey;
}

/// Of a row. Its value is the body.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RowFacts {
    pub(crate) revision: Revision,
    pub(crate) expires_ms: Option<u64>,
    /// The value, if it stays in memory. The body is empty then.
    #[serde(with = "serde_bytes")]
    pub(crate) inline: Vec<u8>,
}

impl RowFacts {
    /// Facts and body of a row.
    pub(crate) fn of<'a>(
        key: &RowKey,
        value: &'a [u8],
        revision: Revision,
        expires_ms: Option<u64>,
    ) -> (Self, &'a [u8]) {
        let stays = value.len() <= INLINE_BYTES_MAX || key.key.starts_with(KEYS_ROW);
        let (inline, body) = value.split_at(if stays { value.len() } else { 0 });
        (Self { revision, expires_ms, inline: inline.to_vec() }, body)
    }

    pub(crate) fn into_row(self, body: &[u8]) -> Row {
        let value = if body.is_empty() { self.inline } else { body.to_vec() };
        Row { value, revision: self.revision, expires_ms: self.expires_ms }
    }
}

impl Facts for RowFacts {
    type Key = RowKey;

    fn split(key: &RowKey, value: &[u8]) -> Result<(Self, Vec<u8>), LoadError> {
        let row: Row = decode(value)?;
        let (facts, body) = Self::of(key, &row.value, row.revision, row.expires_ms);
        Ok((facts, body.to_vec()))
    }

    fn join(facts: &[u8], body: &[u8]) -> Vec<u8> {
        encode(&unpack::<Self>(facts).into_row(body))
    }
}

/// Of a listed entry of an outbox. The body is the whole entry as it is once it was sent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EntryFacts {
    /// First, so that it can be compared without decoding.
    pub(crate) id: Digest,
    pub(crate) unsent: bool,
}

impl EntryFacts {
    /// Facts and body of an entry whose id has this digest.
    pub(crate) fn of(id: Digest, entry: OutboxEntry) -> (Self, Vec<u8>) {
        (Self { id, unsent: entry.unsent }, encode(&OutboxEntry { unsent: false, ..entry }))
    }

    pub(crate) fn into_entry(self, body: &[u8]) -> OutboxEntry {
        OutboxEntry { unsent: self.unsent, ..decode(body).expect("it was encoded by `of`") }
    }
}

impl Facts for EntryFacts {
    type Key = EntryKey;

    fn split(key: &EntryKey, value: &[u8]) -> Result<(Self, Vec<u8>), LoadError> {
        let entry: OutboxEntry = decode(value)?;
        Ok(Self::of(send_digest(&key.chat, &entry.id), entry))
    }

    fn join(facts: &[u8], body: &[u8]) -> Vec<u8> {
        let facts: Self = unpack(facts);
        if facts.unsent { encode(&facts.into_entry(body)) } else { body.to_vec() }
    }
}

/// The digest under which an outbox knows an entry.
pub(crate) fn send_digest(chat: &ChatName, id: &str) -> Digest {
    digest::of_parts(&[&chat.prefix.0.to_le_bytes(), chat.chat.as_bytes(), id.as_bytes()])
}

const PACKED_HERE: &str = "the key was packed by `pack`";

/// A text may hold zeros, but UTF-8 has no byte 255. So each byte is raised by one, and a zero ends them.
fn pack_text(text: &str, packed: &mut ShortBytes) {
    let begin = packed.len();
    packed.extend_from_slice(text.as_bytes());
    packed[begin..].iter_mut().for_each(|byte| *byte += 1);
    packed.push(0);
}

/// The text, and what follows it.
fn unpack_text(packed: &[u8]) -> (String, &[u8]) {
    let end = packed.iter().position(|byte| *byte == 0).expect(PACKED_HERE);
    let text = String::from_utf8(packed[..end].iter().map(|byte| byte - 1).collect());
    (text.expect(PACKED_HERE), &packed[end + 1..])
}

impl PackedKey for Digest {
    fn pack(&self) -> ShortBytes {
        ShortBytes::from_slice(self)
    }

    fn unpack(packed: &[u8]) -> Self {
        packed.try_into().expect(PACKED_HERE)
    }
}

impl PackedKey for RowKey {
    fn pack(&self) -> ShortBytes {
        let mut packed = ShortBytes::new();
        packed.push(self.table as u8);
        pack_text(self.prefix.as_str(), &mut packed);
        packed.extend_from_slice(self.key.as_bytes());
        packed
    }

    fn unpack(packed: &[u8]) -> Self {
        let table: Table = decode(&packed[..1]).expect(PACKED_HERE);
        let (prefix, key) = unpack_text(&packed[1..]);
        let key = String::from_utf8(key.to_vec()).expect(PACKED_HERE);
        Self { table, prefix: Prefix::new(prefix).expect(PACKED_HERE), key }
    }
}

impl PackedKey for ChatName {
    fn pack(&self) -> ShortBytes {
        let mut packed = ShortBytes::from_slice(&self.prefix.0.to_be_bytes());
        pack_text(&self.chat, &mut packed);
        packed
    }

    fn unpack(packed: &[u8]) -> Self {
        let (prefix, chat) = packed.split_first_chunk().expect(PACKED_HERE);
        Self { prefix: PrefixId(u32::from_be_bytes(*prefix)), chat: unpack_text(chat).0 }
    }
}

/// The chat, then how many bytes the number has, then those.
impl PackedKey for EntryKey {
    fn pack(&self) -> ShortBytes {
        let number = &self.number.to_be_bytes()[self.number.leading_zeros() as usize / 8..];
        let mut packed = self.chat.pack();
        packed.push(number.len() as u8);
        packed.extend_from_slice(number);
        packed
    }

    fn unpack(packed: &[u8]) -> Self {
        let chat = ChatName::unpack(packed);
        let number = packed[size_of::<PrefixId>() + chat.chat.len() + 2..].iter();
        Self {
            number: number.fold(0, |number, byte| number << 8 | u64::from(*byte)),
            chat: chat.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const TEXT: &str = "[\u{0}\u{1}a\u{10ffff}]{0,3}";

    fn entry_key() -> impl Strategy<Value = EntryKey> {
        let parts = (select(&[1, 256][..]), TEXT, select(&[0, 1, 255, 256, u64::MAX][..]));
        parts.prop_map(|(prefix, chat, number)| EntryKey {
            chat: ChatName { prefix: PrefixId(prefix), chat }.into(),
            number,
        })
    }

    fn row_key() -> impl Strategy<Value = RowKey> {
        let table = select(&[Table::Checkpoint, Table::User, Table::Chat, Table::Kv][..]);
        (table, "a[ab]?", TEXT).prop_map(|(table, prefix, key)| RowKey {
            table,
            prefix: Prefix::new(prefix).unwrap(),
            key,
        })
    }

    fn sorts_alike<K: PackedKey + Ord>(mut keys: Vec<K>) -> bool {
        let mut packed: Vec<_> = keys.iter().map(K::pack).collect();
        packed.sort();
        keys.sort();
        packed.iter().map(|key| K::unpack(key)).eq(keys)
    }

    proptest! {
        /// Snapshots have their records in the order of the keys.
        #[test]
        fn m5_packed_keys_sort_as_keys_do(
            entries in proptest::collection::vec(entry_key(), 30),
            rows in proptest::collection::vec(row_key(), 30),
        ) {
            prop_assert!(sorts_alike(entries) && sorts_alike(rows));
        }
    }
}
