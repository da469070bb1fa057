//! A page on disk without its bodies: all that a restart reads.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::body::Extent;
use super::slab::SLAB_BYTES;
use crate::machine::encoding::decode_borrowed;

#[derive(Serialize, Deserialize)]
pub(super) struct Head<'a> {
    pub(super) hash: u64,
    pub(super) len: u32,
    pub(super) body_bytes: usize,
    #[serde(with = "serde_bytes")]
    pub(super) low: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub(super) cells: &'a [u8],
}

impl<'a> Head<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        decode_borrowed(bytes).ok()
    }
}

/// The hash of the records of the page with this head.
pub(crate) fn hash_of_head(head: &[u8]) -> Option<u64> {
    Head::read(head).map(|head| head.hash)
}

/// The heads of some whole branches of one table, in order. A restart uses one of these again and again.
#[derive(Debug, Default)]
pub(crate) struct Heads {
    bytes: Vec<u8>,
    pages: Vec<(Range<usize>, Extent)>,
    /// Where in `pages` each branch ends.
    ends: Vec<usize>,
    cell_bytes: usize,
}

impl Heads {
    pub(crate) fn push(&mut self, head: &[u8], extent: Extent) {
        self.cell_bytes += Head::read(head).map_or(0, |head| head.cells.len());
        self.pages.push((self.bytes.len()..self.bytes.len() + head.len(), extent));
        self.bytes.extend_from_slice(head);
    }

    pub(crate) fn end_branch(&mut self) {
        self.ends.push(self.pages.len());
    }

    pub(crate) fn fill_a_slab(&self) -> bool {
        self.cell_bytes >= SLAB_BYTES
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.pages.clear();
        self.ends.clear();
        self.cell_bytes = 0;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Extent)> {
        self.pages.iter().map(|(head, extent)| (&self.bytes[head.clone()], extent))
    }

    /// How many pages each branch has.
    pub(super) fn branches(&self) -> impl Iterator<Item = usize> {
        self.ends.iter().scan(0, |begin, end| Some(end - std::mem::replace(begin, *end)))
    }
}
