//! An outbox entry as the state holds it: its stored bytes, in one allocation.
//!
//! Listed replies are most of what a chat at rest costs. As a struct with three strings, a short one takes twice
//! the memory.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::encoding::{decode_borrowed, encode};
use super::records::OutboxEntry;

/// See the module. It serialises as the [`OutboxEntry`] it was made of.
#[derive(Clone, Debug)]
pub(crate) struct PackedEntry(Arc<[u8]>);

/// The fields of an [`OutboxEntry`], in its order, borrowed.
#[derive(Serialize, Deserialize)]
pub(crate) struct EntryView<'a> {
    number: u64,
    pub(crate) id: &'a str,
    in_reply_to: &'a str,
    #[serde(with = "serde_bytes")]
    body: &'a [u8],
    fence: u64,
    turn_seq: u64,
    pub(crate) unsent: bool,
    keep: u32,
}

impl PackedEntry {
    pub(crate) fn new(entry: &OutboxEntry) -> Self {
        Self(encode(entry).into())
    }

    pub(crate) fn view(&self) -> EntryView<'_> {
        decode_borrowed(&self.0).expect("it was encoded here")
    }

    pub(crate) fn unpack(&self) -> OutboxEntry {
        decode_borrowed(&self.0).expect("it was encoded here")
    }

    pub(crate) fn mark_sent(&mut self) {
        self.0 = encode(&EntryView { unsent: false, ..self.view() }).into();
    }
}

impl Serialize for PackedEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.view().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PackedEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::new(&OutboxEntry::deserialize(deserializer)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m5_a_packed_entry_is_stored_as_the_entry_is() {
        let entry = OutboxEntry {
            number: 300,
            id: "7-1-0".to_owned(),
            in_reply_to: "é".to_owned(),
            body: vec![0xff; 300],
            fence: 5,
            turn_seq: 6,
            unsent: true,
            keep: 100,
        };
        let mut packed = PackedEntry::new(&entry);
        assert_eq!(encode(&packed), encode(&entry));
        packed.mark_sent();
        assert_eq!(packed.unpack(), OutboxEntry { unsent: false, ..entry });
    }
}
