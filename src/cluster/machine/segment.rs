//! The stored form of a segment of the [archive](super::archive): consecutive ids or replies of one chat.
//!
//! A segment's key has the number of its last item. Its body is the items, concatenated: 16-byte digests, or replies
//! in the form of [`EntryFacts`] bodies.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use super::digest::{self, Digest};
use super::encoding::{decode_borrowed, decode_first, encode_onto, record_key};
use super::facts::{EntryFacts, EntryKey, EntryRef};
use super::paged::{Facts, unpack};
use super::records::{LoadError, OutboxEntry};

/// The tags of the two tables of segments.
pub(crate) const IDS: u8 = 26;
pub(crate) const REPLIES: u8 = 27;

const VALIDATED: &str = "a segment is validated when it is loaded";

/// The part of a segment that stays in memory.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Segment<const TAG: u8> {
    /// The hash of the whole record; see [`Facts::BODIES_APART`].
    hash: [u8; 8],
    /// Its number of items, at least 1.
    pub(crate) count: u64,
}

impl<const TAG: u8> Segment<TAG> {
    pub(crate) fn of(key: &EntryKey, count: u64, items: &[u8]) -> Self {
        let mut value = Vec::with_capacity(items.len() + 16);
        encode_onto(&(count, Bytes::new(items)), &mut value);
        Self { hash: digest::of_record(&record_key(TAG, key), &value).to_le_bytes(), count }
    }
}

impl<const TAG: u8> Facts for Segment<TAG> {
    type Key = EntryKey;

    const BODIES_APART: bool = true;

    fn split<'a>(key: &EntryKey, value: &'a [u8]) -> Result<(Self, Cow<'a, [u8]>), LoadError> {
        let (count, items): (u64, &[u8]) = decode_borrowed(value)?;
        let is_valid = (1..=key.number).contains(&count)
            && key.number < u64::MAX
            && if TAG == IDS {
                count.checked_mul(size_of::<Digest>() as u64) == Some(items.len() as u64)
            } else {
                has_replies(items, key.number + 1 - count..=key.number)
            };
        if !is_valid {
            return Err(LoadError::Corrupt("a reply segment does not match its key".into()));
        }
        Ok((Self::of(key, count, items), items.into()))
    }

    fn join(facts: &[u8], body: &[u8], onto: &mut Vec<u8>) {
        encode_onto(&(unpack::<Self>(facts).count, Bytes::new(body)), onto);
    }
}

fn has_replies(items: &[u8], mut numbers: impl Iterator<Item = u64>) -> bool {
    let rest = numbers.try_fold(items, |items, number| {
        let (entry, rest) = decode_first::<EntryRef<'_>>(items).ok()?;
        (entry.number == number && !entry.unsent).then_some(rest)
    });
    rest.is_some_and(<[u8]>::is_empty)
}

impl EntryFacts {
    /// Returns a segment's replies without the first `count`.
    pub(crate) fn skip(items: &[u8], count: u64) -> &[u8] {
        (0..count).fold(items, |items, _| decode_first::<EntryRef<'_>>(items).expect(VALIDATED).1)
    }

    /// Decodes a segment's replies.
    pub(crate) fn replies(mut items: &[u8]) -> impl Iterator<Item = OutboxEntry> {
        std::iter::from_fn(move || {
            if items.is_empty() {
                return None;
            }
            let entry;
            (entry, items) = decode_first(items).expect(VALIDATED);
            Some(entry)
        })
    }
}
