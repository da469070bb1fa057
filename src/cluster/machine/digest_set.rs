//! A set of digests that may hold millions.
//!
//! A sorted tree would wait for memory at each of its levels, and one hash table would stall an apply whenever it
//! doubles. So it is many hash tables, picked by a digest's first byte.

use foldhash::HashSet;

use super::digest::Digest;
use super::table::Hashed;

/// No part is empty, so that equal sets are equal values.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DigestSet(Hashed<u8, HashSet<Digest>>);

impl DigestSet {
    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.0.get(&digest[0]).is_some_and(|part| part.contains(digest))
    }

    pub(crate) fn insert(&mut self, digest: Digest) {
        self.0.entry(digest[0]).or_default().insert(digest);
    }

    pub(crate) fn extend(&mut self, digests: impl Iterator<Item = Digest>) {
        digests.for_each(|digest| self.insert(digest));
    }

    pub(crate) fn remove(&mut self, digest: &Digest) {
        let Some(part) = self.0.get_mut(&digest[0]) else { return };
        part.remove(digest);
        if part.is_empty() {
            self.0.remove(&digest[0]);
        }
    }
}
