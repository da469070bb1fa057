//! Records as snapshots and hashes have them, made of what a page holds.

use crate::machine::digest;

/// Key and value. One of these serves for all records of a table, since a snapshot has tens of millions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

/// Appends to a record's key and value what a packed key, facts and a body stand for.
pub(super) type Expand = fn(&mut Record, &[u8], &[u8], &[u8]);

impl Record {
    /// Empties it for the next record of a table.
    pub(super) fn begin(&mut self, tag: u8) {
        self.key.clear();
        self.key.push(tag);
        self.value.clear();
    }

    pub(super) fn hash(&self) -> u64 {
        digest::of_record(&self.key, &self.value)
    }
}
