//! Where the cells of a page are in memory.
//!
//! Problem: pages have all sizes and are replaced at each save point that changed them. As allocations of their own
//! they leave holes among the others, and a node would keep over half as much memory again as its pages have. Idea: pages at
//! rest lie side by side in *slabs*, each large enough for an allocator to return it to the system as a whole. A page
//! that changes gets a copy of its own, and a save point moves the rest out of slabs that have lost many.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::ops::{Deref, Range};
use std::sync::Arc;

/// Bytes of a slab, at least.
pub(super) const SLAB_BYTES: usize = if cfg!(test) { 64 } else { 1 << 20 };
/// A slab is worth emptying once this part of it is unused.
const WASTED_PART: usize = 8;
/// Room to grow that a page gets when it changes, and gives up at the next save point.
pub(super) const SPARE_BYTES: usize = 256;

/// The cells of a page.
#[derive(Debug)]
pub(super) enum Cells {
    Own(Vec<u8>),
    InSlab(Arc<Vec<u8>>, Range<u32>),
}

impl Default for Cells {
    fn default() -> Self {
        Self::Own(Vec::new())
    }
}

impl Clone for Cells {
    /// A page is copied in order to be changed.
    fn clone(&self) -> Self {
        match self {
            Self::Own(cells) => Self::Own(with_room(&[cells])),
            Self::InSlab(slab, range) => Self::InSlab(slab.clone(), range.clone()),
        }
    }
}

impl Deref for Cells {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(cells) => cells,
            Self::InSlab(slab, range) => &slab[range.start as usize..range.end as usize],
        }
    }
}

fn with_room(parts: &[&[u8]]) -> Vec<u8> {
    let mut cells =
        Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + SPARE_BYTES);
    parts.iter().for_each(|part| cells.extend_from_slice(part));
    cells
}

impl Cells {
    /// Replaces some of its bytes.
    pub(super) fn splice(&mut self, range: Range<usize>, new: &[u8]) {
        let len = self.len() - range.len() + new.len();
        match self {
            Self::Own(cells) if range.len() == new.len() => cells[range].copy_from_slice(new),
            Self::Own(cells) if len <= cells.capacity() => {
                let rest = range.end..cells.len();
                cells.resize(len.max(rest.end), 0);
                cells.copy_within(rest, range.start + new.len());
                cells[range.start..][..new.len()].copy_from_slice(new);
                cells.truncate(len);
            }
            _ => *self = Self::Own(with_room(&[&self[..range.start], new, &self[range.end..]])),
        }
    }

    /// Names its slab, for as long as that lives.
    pub(super) fn slab(&self) -> Option<SlabId> {
        match self {
            Self::Own(_) => None,
            Self::InSlab(slab, _) => Some(Arc::as_ptr(slab)),
        }
    }
}

pub(super) type SlabId = *const Vec<u8>;

/// The same cells in one new slab.
pub(super) fn pack(all: &[&[u8]]) -> Vec<Cells> {
    let slab = Arc::new(all.concat());
    let mut end = 0;
    let part = |cells: &&[u8]| {
        let start = end;
        end += u32::try_from(cells.len()).expect("a page's size fits in a u32");
        Cells::InSlab(slab.clone(), start..end)
    };
    all.iter().map(part).collect()
}

/// The slabs that are worth emptying, given all cells of a table and how many bytes of them were changed.
///
/// Old and new slabs are both in memory until the save point is done, so no more is moved than it takes to make up for
/// those changes. The emptiest go first.
pub(super) fn wasteful<'a>(
    all: impl Iterator<Item = &'a Cells>,
    changed: usize,
) -> HashSet<SlabId> {
    let mut slabs = HashMap::<SlabId, (usize, usize)>::new();
    for cells in all {
        if let Cells::InSlab(slab, range) = cells {
            slabs.entry(Arc::as_ptr(slab)).or_insert((0, slab.len())).0 += range.len();
        }
    }
    let is_wasteful = |(_, (used, size)): &(_, (usize, usize))| size - used > size / WASTED_PART;
    let slabs = slabs.into_iter().filter(is_wasteful);
    let mut slabs: BinaryHeap<_> = slabs.map(|(slab, (used, _))| Reverse((used, slab))).collect();
    let mut left = changed * WASTED_PART + 16 * SLAB_BYTES;
    let chosen = std::iter::from_fn(|| {
        let Reverse((used, slab)) = slabs.pop()?;
        left = left.checked_sub(used)?;
        Some(slab)
    });
    chosen.collect()
}

#[cfg(test)]
impl Cells {
    /// Bytes of its slab.
    pub(super) fn slab_bytes(&self) -> usize {
        match self {
            Self::Own(_) => 0,
            Self::InSlab(slab, _) => slab.len(),
        }
    }
}
