//! A page on disk without its bodies: all that a restart reads.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::body::{Extent, Location};
use super::cell::{BodyRef, Cell};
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

/// Where the page with this head has bodies apart.
pub(crate) fn apart_in_head(head: &[u8]) -> impl Iterator<Item = Location> {
    let cells =
        Head::read(head).filter(|head| head.body_bytes > 0).map_or(&[][..], |head| head.cells);
    let all = std::iter::successors(Cell::read(cells, 0), |cell| Cell::read(cells, cell.end));
    // A page has all of its bodies apart, or none.
    let bodies = all.map(|cell| cell.value().1).filter(|body| *body != BodyRef::Empty);
    bodies.map_while(|body| match body {
        BodyRef::Apart { position, len } => Some(Location::apart(position, len)),
        _ => None,
    })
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
