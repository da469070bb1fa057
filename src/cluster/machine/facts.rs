//! The records of the paged tables: their keys, and what of them stays in memory.
//!
//! Packed keys and facts are written to disk as they are, so their forms never change.

use std::borrow::Cow;
use std::sync::Arc;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use super::command::{RowKey, Table};
use super::digest::{self, Digest};
use super::encoding::{ShortBytes, decode, decode_borrowed, encode_onto};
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

/// The channel of a chat, as the chat's canonical string has it.
pub(crate) fn channel_of(chat: &str) -> &str {
    chat.split(':').next().unwrap_or(chat)
}

/// A value up to this length is not worth a read from disk.
const INLINE_BYTES_MAX: usize = 16;

/// Stands for a prefix inside the state, so that a ticket's key is two integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PrefixId(pub(crate) u32);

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
    pub(crate) chat: CompactString,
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

    fn split<'a>(key: &RowKey, value: &'a [u8]) -> Result<(Self, Cow<'a, [u8]>), LoadError> {
        // The fields of a `Row`.
        let (value, revision, expires_ms) = decode_borrowed(value)?;
        let (facts, body) = Self::of(key, value, revision, expires_ms);
        Ok((facts, body.into()))
    }

    fn join(facts: &[u8], body: &[u8], onto: &mut Vec<u8>) {
        let Self { revision, expires_ms, inline } = unpack(facts);
        let value = if body.is_empty() { &inline } else { body };
        encode_onto(&(Bytes::new(value), revision, expires_ms), onto);
    }
}

/// Of a listed entry of an outbox. The body is the whole entry as it is once it was sent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EntryFacts {
    /// First, so that it can be compared without decoding.
    pub(crate) id: Digest,
    pub(crate) unsent: bool,
}

/// An [`OutboxEntry`] that borrows its texts. The two are encoded alike.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct EntryRef<'a> {
    pub(crate) number: u64,
    pub(crate) id: &'a str,
    pub(crate) in_reply_to: &'a str,
    #[serde(with = "serde_bytes")]
    pub(crate) body: &'a [u8],
    pub(crate) fence: u64,
    pub(crate) turn_seq: u64,
    pub(crate) unsent: bool,
    pub(crate) keep: u32,
}

impl<'a> From<&'a OutboxEntry> for EntryRef<'a> {
    fn from(entry: &'a OutboxEntry) -> Self {
        let OutboxEntry {
            number,
            ref id,
            ref in_reply_to,
            ref body,
            fence,
            turn_seq,
            unsent,
            keep,
        } = *entry;
        Self { number, id, in_reply_to, body, fence, turn_seq, unsent, keep }
    }
}

impl EntryFacts {
    /// Facts and body of an entry whose id has this digest.
    pub(crate) fn of(id: Digest, entry: EntryRef<'_>) -> (Self, Vec<u8>) {
        const NUMBERS_BYTES_MAX: usize = 48;
        let texts = entry.id.len() + entry.in_reply_to.len() + entry.body.len();
        let mut body = Vec::with_capacity(texts + NUMBERS_BYTES_MAX);
        encode_onto(&EntryRef { unsent: false, ..entry }, &mut body);
        (Self { id, unsent: entry.unsent }, body)
    }

    pub(crate) fn into_entry(self, body: &[u8]) -> OutboxEntry {
        OutboxEntry { unsent: self.unsent, ..decode(body).expect("it was encoded by `of`") }
    }
}

impl Facts for EntryFacts {
    type Key = EntryKey;

    fn split<'a>(key: &EntryKey, value: &'a [u8]) -> Result<(Self, Cow<'a, [u8]>), LoadError> {
        let entry: EntryRef<'_> = decode_borrowed(value)?;
        let (id, unsent) = (send_digest(&key.chat, entry.id), entry.unsent);
        let body = if unsent { Self::of(id, entry).1.into() } else { value.into() };
        Ok((Self { id, unsent }, body))
    }

    fn join(facts: &[u8], body: &[u8], onto: &mut Vec<u8>) {
        match facts.last() {
            // `unsent` is false.
            Some(0) => onto.extend_from_slice(body),
            _ => encode_onto(&unpack::<Self>(facts).into_entry(body), onto),
        }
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

/// The bytes of the text, and what follows it.
fn unpack_bytes(packed: &[u8]) -> (ShortBytes, &[u8]) {
    let end = packed.iter().position(|byte| *byte == 0).expect(PACKED_HERE);
    let mut text = ShortBytes::from_slice(&packed[..end]);
    text.iter_mut().for_each(|byte| *byte -= 1);
    (text, &packed[end + 1..])
}

fn text_of(bytes: &[u8]) -> String {
    str::from_utf8(bytes).expect(PACKED_HERE).to_owned()
}

impl PackedKey for Digest {
    fn pack(&self) -> ShortBytes {
        ShortBytes::from_slice(self)
    }

    fn unpack(packed: &[u8]) -> Self {
        packed.try_into().expect(PACKED_HERE)
    }

    fn encode_packed(packed: &[u8], onto: &mut Vec<u8>) {
        onto.extend_from_slice(packed);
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
        let (prefix, key) = unpack_bytes(&packed[1..]);
        Self { table, prefix: Prefix::new(text_of(&prefix)).expect(PACKED_HERE), key: text_of(key) }
    }

    fn encode_packed(packed: &[u8], onto: &mut Vec<u8>) {
        let (prefix, key) = unpack_bytes(&packed[1..]);
        encode_onto(&(packed[0], Bytes::new(&prefix), Bytes::new(key)), onto);
    }
}

/// The prefix and the bytes of the chat that a packed key begins with, and what follows them.
fn unpack_chat(packed: &[u8]) -> (PrefixId, ShortBytes, &[u8]) {
    let (prefix, rest) = packed.split_first_chunk().expect(PACKED_HERE);
    let (chat, rest) = unpack_bytes(rest);
    (PrefixId(u32::from_be_bytes(*prefix)), chat, rest)
}

/// The packed key of the [`ChatName`] with these fields.
pub(crate) fn pack_chat(prefix: PrefixId, chat: &str) -> ShortBytes {
    let mut packed = ShortBytes::from_slice(&prefix.0.to_be_bytes());
    pack_text(chat, &mut packed);
    packed
}

impl PackedKey for ChatName {
    fn pack(&self) -> ShortBytes {
        pack_chat(self.prefix, &self.chat)
    }

    fn unpack(packed: &[u8]) -> Self {
        let (prefix, chat, _) = unpack_chat(packed);
        Self { prefix, chat: text_of(&chat).into() }
    }

    fn encode_packed(packed: &[u8], onto: &mut Vec<u8>) {
        let (prefix, chat, _) = unpack_chat(packed);
        encode_onto(&(prefix, Bytes::new(&chat)), onto);
    }
}

/// The packed key of a chat's entry: that of the chat, then how many bytes the number has, then those.
pub(crate) fn pack_entry(mut chat: ShortBytes, number: u64) -> ShortBytes {
    let number = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    chat.push(number.len() as u8);
    number.iter().for_each(|byte| chat.push(*byte));
    chat
}

/// The number in the part of an entry's packed key that follows the chat.
pub(crate) fn unpack_number(packed: &[u8]) -> u64 {
    packed[1..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl PackedKey for EntryKey {
    fn pack(&self) -> ShortBytes {
        pack_entry(self.chat.pack(), self.number)
    }

    fn unpack(packed: &[u8]) -> Self {
        let (prefix, chat, number) = unpack_chat(packed);
        Self {
            chat: ChatName { prefix, chat: text_of(&chat).into() }.into(),
            number: unpack_number(number),
        }
    }

    fn encode_packed(packed: &[u8], onto: &mut Vec<u8>) {
        let (prefix, chat, number) = unpack_chat(packed);
        encode_onto(&(prefix, Bytes::new(&chat), unpack_number(number)), onto);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::machine::encoding::encode;

    const TEXT: &str = "[\u{0}\u{1}a\u{10ffff}]{0,3}";

    fn entry_key() -> impl Strategy<Value = EntryKey> {
        let parts = (select(&[1, 256][..]), TEXT, select(&[0, 1, 255, 256, u64::MAX][..]));
        parts.prop_map(|(prefix, chat, number)| EntryKey {
            chat: ChatName { prefix: PrefixId(prefix), chat: chat.into() }.into(),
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

    fn encodes_alike<K: PackedKey>(key: &K) -> bool {
        let mut encoded = Vec::new();
        K::encode_packed(&key.pack(), &mut encoded);
        encoded == encode(key)
    }

    fn joins_again<F: Facts>(key: &F::Key, value: &[u8]) -> bool {
        let ((facts, body), mut joined) = (F::split(key, value).unwrap(), Vec::new());
        F::join(&encode(&facts), &body, &mut joined);
        joined == value
    }

    proptest! {
        #[test]
        fn m5_what_a_page_holds_expands_to_the_record_that_it_was_made_of(
            (entry_key, row_key, id) in (entry_key(), row_key(), any::<Digest>()),
            (text, body) in (TEXT, proptest::collection::vec(any::<u8>(), 0..40)),
            (number, expires_ms, unsent, keep) in any::<(u64, Option<u64>, bool, u32)>(),
        ) {
            prop_assert!(encodes_alike(&entry_key) && encodes_alike(&*entry_key.chat));
            prop_assert!(encodes_alike(&row_key) && encodes_alike(&id));
            let row = Row { value: body.clone(), revision: Revision(number), expires_ms };
            prop_assert!(joins_again::<RowFacts>(&row_key, &encode(&row)));
            let (id, in_reply_to) = (text, "m1".to_owned());
            let entry = OutboxEntry { number, id, in_reply_to, body, fence: 7, turn_seq: 300, unsent, keep };
            let value = encode(&entry);
            prop_assert!(joins_again::<EntryFacts>(&entry_key, &value));
            let (facts, _) = EntryFacts::split(&entry_key, &value).unwrap();
            prop_assert_eq!((facts.id, facts.unsent), (send_digest(&entry_key.chat, &entry.id), unsent));
        }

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
