//! The lower bounds of the pages of a branch, or of the branches of a tree, and the search among them.
//!
//! Neighbouring keys begin alike. The eight bytes after that common stem, as a number, nearly always tell them apart,
//! so a search compares numbers that lie side by side, and whole keys only where those are equal.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::cell::common_len;

/// Pages of a branch; few in the machine's own tests.
pub(super) const PAGES_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The least key that a page may hold.
pub(super) type LowerBound = SmallVec<[u8; 31]>;

/// Ascending. The first takes no part in a search, since whoever searches here has a key that is not below it.
///
/// Those of a branch are inline. They live long, and in allocations as large as pages' they would each keep a block of
/// the allocator that pages have left.
#[derive(Clone, Debug)]
pub(super) struct Bounds {
    lows: SmallVec<[LowerBound; PAGES_MAX]>,
    /// What all but the first begin with.
    stem: LowerBound,
    /// Of all but the first: what follows the stem.
    hints: SmallVec<[u64; PAGES_MAX]>,
}

/// Sorts as the bytes do, or is equal.
fn hint(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => bytes
            .iter()
            .zip(1..)
            .fold(0, |all, (byte, nth)| all | u64::from(*byte) << (64 - 8 * nth)),
    }
}

impl Bounds {
    pub(super) fn new(lows: Vec<LowerBound>) -> Self {
        let lows = lows.into_iter().collect();
        let mut bounds = Self { lows, stem: LowerBound::new(), hints: SmallVec::new() };
        bounds.index();
        bounds
    }

    fn index(&mut self) {
        let searched = self.lows.get(1..).unwrap_or_default();
        let ends = searched.first().zip(searched.last());
        self.stem = ends.map_or(&[][..], |(low, high)| &low[..common_len(low, high)]).into();
        self.hints = searched.iter().map(|low| hint(&low[self.stem.len()..])).collect();
    }

    pub(super) fn lows(&self) -> &[LowerBound] {
        &self.lows
    }

    /// Reads a word of each cache line that a search may need.
    pub(super) fn touch(&self) -> usize {
        self.hints.iter().step_by(8).fold(self.stem.len(), |all, hint| all | *hint as usize)
    }

    /// The place of the last bound that is not above `key`.
    pub(super) fn locate(&self, key: &[u8]) -> usize {
        let (stem, rest) = key.split_at(self.stem.len().min(key.len()));
        match stem.cmp(&self.stem) {
            Ordering::Less => return 0,
            Ordering::Greater => return self.hints.len(),
            Ordering::Equal => {}
        }
        let wanted = hint(rest);
        let below = self.hints.partition_point(|hint| *hint < wanted);
        if self.hints.get(below) != Some(&wanted) {
            return below;
        }
        let equal = self.hints[below..].partition_point(|hint| *hint == wanted);
        below + self.lows[1 + below..][..equal].partition_point(|low| **low <= *key)
    }

    pub(super) fn insert(&mut self, at: usize, low: LowerBound) {
        let hint =
            low.strip_prefix(&self.stem[..]).filter(|_| at > 0 && self.lows.len() > 1).map(hint);
        self.lows.insert(at, low);
        match hint {
            Some(hint) => self.hints.insert(at - 1, hint),
            None => self.index(),
        }
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.lows.remove(at);
        self.index();
    }

    pub(super) fn set(&mut self, at: usize, low: LowerBound) {
        self.lows[at] = low;
        self.index();
    }

    pub(super) fn split_at(&self, at: usize) -> [Self; 2] {
        [&self.lows[..at], &self.lows[at..]].map(|lows| Self::new(lows.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Keys that differ early, only after more than a hint's bytes, or only in how many zeros they end with.
    fn key() -> impl Strategy<Value = LowerBound> {
        (vec(0..2_u8, 0..3), 0..12_usize, vec(0..2_u8, 0..3))
            .prop_map(|(head, zeros, tail)| [head, vec![0; zeros], tail].concat().into())
    }

    proptest! {
        #[test]
        fn a_search_by_hints_finds_what_one_by_keys_does(keys in vec((key(), key()), 0..40)) {
            let mut bounds = Bounds::new(vec![LowerBound::new()]);
            for (toggled, other) in keys {
                match bounds.lows().binary_search(&toggled) {
                    Ok(0) => {}
                    Ok(at) => bounds.remove(at),
                    Err(at) => bounds.insert(at, toggled),
                }
                for key in bounds.lows().iter().chain([&other]) {
                    let expected = bounds.lows().partition_point(|low| low <= key) - 1;
                    prop_assert_eq!(bounds.locate(key), expected);
                }
            }
        }
    }
}
