//! The pages of one table: a B+ tree of fixed height that is copied on write, so a clone holds it still.
//!
//! Invariants:
//! - A page holds the keys from its lower bound to that of the next. The first bound is the empty key.
//! - Only the first page is ever empty.
//! - Pages are split and never merged, so each descends from one page of any earlier version of the tree.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hint::black_box;
use std::sync::Arc;

use super::body::{Body, BodyReader, Location, PageSink};
use super::bounds::{Bounds, LowerBound, PAGES_MAX};
use super::head::{Head, Heads};
use super::page::{Page, prefetch_counts};
use super::record::{Expand, Record};
use super::slab::{self, Cells, SLAB_BYTES};
use crate::machine::encoding::ShortBytes;

/// So many records are found in the processor's cache anyway.
const CACHED_RECORDS: u64 = if cfg!(test) { 2 } else { 1 << 15 };

/// Neighbouring pages. Their bounds are apart, since those change far more seldom and are then not copied.
#[derive(Clone, Debug)]
struct Branch {
    bounds: Arc<Bounds>,
    pages: Arc<Vec<Arc<Page>>>,
}

impl Branch {
    fn new(bounds: Bounds, pages: Vec<Arc<Page>>) -> Self {
        Self { bounds: Arc::new(bounds), pages: Arc::new(pages) }
    }

    fn low(&self) -> &LowerBound {
        &self.bounds.lows()[0]
    }

    fn iter(&self) -> impl Iterator<Item = (&LowerBound, &Arc<Page>)> {
        self.bounds.lows().iter().zip(self.pages.iter())
    }

    /// The list to change; copied first where somebody holds it still.
    fn pages_mut(&mut self) -> &mut Vec<Arc<Page>> {
        if Arc::strong_count(&self.pages) > 1 {
            prefetch_counts(self.pages.iter());
        }
        Arc::make_mut(&mut self.pages)
    }

    /// Keeps the lower half, and returns the upper one.
    fn split(&mut self) -> Self {
        let half = self.pages.len() / 2;
        let [lower, upper] = self.bounds.split_at(half);
        let upper = Self::new(upper, self.pages[half..].to_vec());
        *self = Self::new(lower, self.pages[..half].to_vec());
        upper
    }
}

/// The number of a branch, and of a page there.
type Place = (usize, usize);

/// Pages that wait for a slab.
#[derive(Default)]
struct Loose {
    pages: Vec<Place>,
    bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Tree {
    branches: Arc<Vec<Branch>>,
    /// Those of each branch's first page.
    bounds: Arc<Bounds>,
    len: u64,
    /// See [`super::Facts::BODIES_APART`].
    pub(super) apart: bool,
    expand: Expand,
}

impl Tree {
    pub(super) fn new(apart: bool, expand: Expand) -> Self {
        let first = Branch::new(Bounds::new(vec![LowerBound::new()]), vec![Arc::default()]);
        Self {
            bounds: first.bounds.clone(),
            branches: Arc::new(vec![first]),
            len: 0,
            apart,
            expand,
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The branch that a key belongs to, and the page there.
    fn locate(&self, key: &[u8]) -> Place {
        let branch = self.bounds.locate(key);
        (branch, self.branches[branch].bounds.locate(key))
    }

    fn page_of(&self, key: &[u8]) -> &Arc<Page> {
        let (branch, page) = self.locate(key);
        &self.branches[branch].pages[page]
    }

    fn pages(&self) -> impl Iterator<Item = (&LowerBound, &Arc<Page>)> {
        self.branches.iter().flat_map(|branch| branch.iter())
    }

    /// Brings the pages of these keys into the processor's cache.
    ///
    /// A lookup follows half a dozen pointers and waits for memory at each. Taken a step at a time for all keys, those
    /// waits overlap.
    pub(crate) fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortBytes>) {
        if self.len < CACHED_RECORDS {
            return;
        }
        let keys: Vec<_> =
            keys.map(|key| (&self.branches[self.bounds.locate(&key)], key)).collect();
        black_box(
            keys.iter()
                .fold(0, |all, (branch, _)| all | branch.bounds.touch() | branch.pages.len()),
        );
        let pages: Vec<_> =
            keys.iter().map(|(branch, key)| &branch.pages[branch.bounds.locate(key)]).collect();
        black_box(pages.iter().fold(0, |all, page| all | Arc::strong_count(page) | page.bytes()));
        black_box(pages.iter().fold(0, |all, page| all | page.touch()));
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<(&[u8], Body)> {
        let page = self.page_of(key);
        page.get(key).map(|(facts, body)| (facts, page.body(body)))
    }

    pub(super) fn facts(&self, key: &[u8]) -> Option<&[u8]> {
        self.page_of(key).get(key).map(|(facts, _)| facts)
    }

    /// The facts of each record from this key on.
    pub(super) fn facts_from(&self, from: &[u8]) -> impl Iterator<Item = &[u8]> + use<'_> {
        let (first, later) = self.pages_from(from);
        first.facts_from(from).chain(later.flat_map(|page| page.facts_from(&[])))
    }

    /// The page of a key, and those after it.
    fn pages_from(&self, key: &[u8]) -> (&Page, impl Iterator<Item = &Page> + use<'_>) {
        let (at, page) = self.locate(key);
        let later =
            self.branches[at..].iter().flat_map(|branch| branch.pages.iter()).skip(page + 1);
        (&self.branches[at].pages[page], later.map(|page| &**page))
    }

    /// See [`Page::put`].
    pub(super) fn put(
        &mut self,
        key: &[u8],
        facts: &[u8],
        body: Option<&[u8]>,
    ) -> Option<ShortBytes> {
        let (at, mut page) = self.locate(key);
        let branch = &mut Arc::make_mut(&mut self.branches)[at];
        let old = Page::make_mut(&mut branch.pages_mut()[page]).put(key, facts, body);
        self.len += u64::from(old.is_none());
        // Only the half with this record can still be too large.
        while branch.pages[page].is_too_large(self.apart) {
            let (low, upper) = Page::make_mut(&mut branch.pages_mut()[page]).split();
            let is_upper = *low <= *key;
            Arc::make_mut(&mut branch.bounds).insert(page + 1, low);
            branch.pages_mut().insert(page + 1, Arc::new(upper));
            page += usize::from(is_upper);
        }
        self.split_if_full(at);
        old
    }

    /// Adds a record whose key is above `last_key`, the greatest that the tree has. Pages are filled and never split.
    pub(super) fn push(&mut self, last_key: &[u8], key: &[u8], facts: &[u8], body: &[u8]) {
        let at = self.branches.len() - 1;
        let branch = &mut Arc::make_mut(&mut self.branches)[at];
        let mut last = branch.pages.len() - 1;
        if !branch.pages[last].has_room_for(key.len() + facts.len(), body.len(), self.apart) {
            last += 1;
            Arc::make_mut(&mut branch.bounds).insert(last, key.into());
            branch.pages_mut().push(Arc::default());
        }
        Page::make_mut(&mut branch.pages_mut()[last]).push(last_key, key, facts, body);
        self.len += 1;
        self.split_if_full(at);
    }

    fn split_if_full(&mut self, at: usize) {
        if self.branches[at].pages.len() > PAGES_MAX {
            let branches = Arc::make_mut(&mut self.branches);
            let upper = branches[at].split();
            Arc::make_mut(&mut self.bounds).insert(at + 1, upper.low().clone());
            branches.insert(at + 1, upper);
        }
    }

    /// Returns the facts it had.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<ShortBytes> {
        let (at, page) = self.locate(key);
        // Looked up first, so that removing what is absent copies nothing.
        let position = self.branches[at].pages[page].position_of(key)?;
        let branches = Arc::make_mut(&mut self.branches);
        let branch = &mut branches[at];
        let old = Page::make_mut(&mut branch.pages_mut()[page]).remove(key, position);
        self.len -= 1;
        if branch.pages[page].len == 0 && (at, page) != (0, 0) {
            branch.pages_mut().remove(page);
            Arc::make_mut(&mut branch.bounds).remove(page);
            if branch.pages.is_empty() {
                branches.remove(at);
                Arc::make_mut(&mut self.bounds).remove(at);
            } else if page == 0 {
                Arc::make_mut(&mut self.bounds).set(at, branch.low().clone());
            }
        }
        Some(old)
    }

    /// What `make` makes of key, facts and body of each record from this key on.
    pub(super) fn walk<'a, T, M>(
        &'a self,
        from: &[u8],
        mut make: M,
    ) -> impl Iterator<Item = T> + use<'a, T, M>
    where
        M: FnMut(&[u8], &'a [u8], &dyn Fn() -> Body) -> T,
    {
        let (first, mut later) = self.pages_from(from);
        let mut cursor = first.cursor(from);
        std::iter::from_fn(move || {
            loop {
                match cursor.advance() {
                    Some((facts, body)) => {
                        return Some(make(&cursor.key, facts, &|| cursor.page.body(body)));
                    }
                    None => cursor = later.next()?.cursor(&[]),
                }
            }
        })
    }

    /// Keys and facts of the records with such facts. In a page without any, no key is put together.
    pub(super) fn matching<'a>(
        &'a self,
        is_wanted: impl Fn(&[u8]) -> bool + Copy + 'a,
    ) -> impl Iterator<Item = (ShortBytes, &'a [u8])> + 'a {
        let pages = self.pages().filter(move |(_, page)| page.facts_from(&[]).any(is_wanted));
        let records = pages.flat_map(|(_, page)| {
            let mut cursor = page.cursor(&[]);
            std::iter::from_fn(move || {
                cursor.advance().map(|(facts, _)| (cursor.key.clone(), facts))
            })
        });
        records.filter(move |(_, facts)| is_wanted(facts))
    }

    /// Hands the records of a page to `take`, each in `record`.
    fn visit_page<E>(
        &self,
        (tag, page): (u8, &Page),
        record: &mut Record,
        mut take: impl FnMut(&Record) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut cursor, mut reader) = (page.cursor(&[]), BodyReader::default());
        while let Some((facts, body)) = cursor.advance() {
            record.begin(tag);
            (self.expand)(record, &cursor.key, facts, page.read_body(body, &mut reader));
            take(record)?;
        }
        Ok(())
    }

    /// Hands its records to `take`, in key order.
    pub(crate) fn visit<E>(
        &self,
        tag: u8,
        mut take: impl FnMut(&Record) -> Result<(), E>,
    ) -> Result<(), E> {
        let record = &mut Record::default();
        self.pages().try_for_each(|(_, page)| self.visit_page((tag, page), record, &mut take))
    }

    fn records_of(&self, tag: u8, page: &Page) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = Vec::new();
        let Ok(()) = self.visit_page((tag, page), &mut Record::default(), |record| {
            records.push((record.key.clone(), record.value.clone()));
            Ok::<_, Infallible>(())
        });
        records
    }

    /// Copies of its records, in key order.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.pages().flat_map(move |(_, page)| self.records_of(tag, page))
    }

    fn hash_of(&self, tag: u8, page: &Page) -> u64 {
        *page.hash.get_or_init(|| {
            if self.apart {
                let hashes = page.facts_from(&[]).filter_map(|facts| facts.first_chunk().copied());
                return hashes.map(u64::from_le_bytes).fold(0, u64::wrapping_add);
            }
            let mut sum = 0_u64;
            let Ok(()) = self.visit_page((tag, page), &mut Record::default(), |record| {
                sum = sum.wrapping_add(record.hash());
                Ok::<_, Infallible>(())
            });
            sum
        })
    }

    /// The hash of its records.
    pub(crate) fn hash(&self, tag: u8) -> u64 {
        self.pages().map(|(_, page)| self.hash_of(tag, page)).fold(0, u64::wrapping_add)
    }

    /// The records of those pages that another version of this tree does not share.
    pub(super) fn records_apart_from(&self, tag: u8, other: &Self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let apart = self.pages().filter(|(low, page)| !Arc::ptr_eq(page, other.page_of(low)));
        apart.flat_map(|(_, page)| self.records_of(tag, page)).collect()
    }

    /// About what it takes on disk.
    pub(crate) fn bytes(&self) -> u64 {
        self.pages().map(|(_, page)| page.bytes() as u64).sum()
    }

    /// Bytes of its bodies, if they are stored apart.
    pub(crate) fn apart_bytes(&self) -> u64 {
        if self.apart { self.pages().map(|(_, page)| page.body_bytes as u64).sum() } else { 0 }
    }

    /// Whether it is empty and keeps no file open.
    pub(crate) fn is_unused(&self) -> bool {
        self.len == 0 && self.page_of(&[]).is_in_no_file()
    }

    /// Writes the pages that `sink` lacks. Returns the same tree with all bodies there, and its cells in slabs.
    pub(crate) fn write<S: PageSink>(&self, tag: u8, sink: &mut S) -> Result<Self, S::Error> {
        let cells = || self.pages().map(|(_, page)| &page.cells);
        let changed = cells().filter(|cells| cells.slab().is_none()).map(|cells| cells.len()).sum();
        let wasteful = slab::wasteful(cells(), changed);
        let (mut saved, mut loose) = (self.clone(), Loose::default());
        for (at, branch) in self.branches.iter().enumerate() {
            for (nth, (low, page)) in branch.iter().enumerate() {
                if !page.saved_at().is_some_and(|extent| sink.has(extent)) {
                    let written = page.write(low, self.hash_of(tag, page), self.apart, sink)?;
                    saved.set_page((at, nth), written);
                }
                let slab = saved.branches[at].pages[nth].cells.slab();
                if slab.is_none_or(|slab| wasteful.contains(&slab)) {
                    saved.gather((at, nth), &mut loose);
                }
            }
        }
        // Too few for a slab, and they must not keep those that they are in.
        for (at, nth) in loose.pages {
            let page = &saved.branches[at].pages[nth];
            if page.cells.slab().is_some() {
                saved.set_page((at, nth), page.with_cells(Cells::Own(page.cells.to_vec())));
            }
        }
        Ok(saved)
    }

    fn set_page(&mut self, (at, nth): Place, page: Page) {
        Arc::make_mut(&mut self.branches)[at].pages_mut()[nth] = Arc::new(page);
    }

    /// Adds a page to those that wait for a slab, and makes one of them once they are enough.
    fn gather(&mut self, (at, nth): Place, loose: &mut Loose) {
        loose.pages.push((at, nth));
        loose.bytes += self.branches[at].pages[nth].cells.len();
        if loose.bytes < SLAB_BYTES {
            return;
        }
        let places = std::mem::take(loose).pages;
        let cells: Vec<_> =
            places.iter().map(|(at, nth)| &self.branches[*at].pages[*nth].cells[..]).collect();
        for (cells, (at, nth)) in slab::pack(&cells).into_iter().zip(places) {
            self.set_page((at, nth), self.branches[at].pages[nth].with_cells(cells));
        }
    }

    /// Bytes of its cells, and of the slabs that they keep.
    #[cfg(test)]
    pub(super) fn cell_and_slab_bytes(&self) -> (usize, usize) {
        let cells = || self.pages().map(|(_, page)| &page.cells);
        let slabs: BTreeMap<_, _> =
            cells().map(|cells| (cells.slab(), cells.slab_bytes())).collect();
        (cells().map(|cells| cells.len()).sum(), slabs.values().sum())
    }

    /// Of a tree that [`Tree::write`] returned: each branch's lower bound, and where its pages are.
    pub(crate) fn directory(&self) -> impl Iterator<Item = (&[u8], Vec<Location>)> {
        let location = |page: &Page| page.saved_at().expect("all pages were just written").at;
        self.branches.iter().map(move |branch| {
            (&**branch.low(), branch.pages.iter().map(|page| location(page)).collect())
        })
    }

    /// Takes the next branches of a directory, as the heads of their pages. `None` if they are not that.
    ///
    /// Their cells become one slab, if they are enough for that.
    pub(crate) fn load_branches(&mut self, heads: &Heads) -> Option<()> {
        let pages = heads.iter().map(|(head, _)| Head::read(head)).collect::<Option<Vec<_>>>()?;
        let cells: Vec<_> = pages.iter().map(|head| head.cells).collect();
        let cells = match cells.iter().map(|cells| cells.len()).sum::<usize>() >= SLAB_BYTES {
            true => slab::pack(&cells),
            false => cells.iter().map(|cells| Cells::Own(cells.to_vec())).collect(),
        };
        let mut pages = pages.iter().zip(cells).zip(heads.iter());
        for count in heads.branches() {
            let (mut lows, mut branch) = (Vec::with_capacity(count), Vec::with_capacity(count));
            for ((head, cells), (_, extent)) in pages.by_ref().take(count) {
                let page = Page::saved(head, cells, extent.clone());
                self.len += u64::from(page.len);
                lows.push(LowerBound::from_slice(head.low));
                branch.push(Arc::new(page));
            }
            let (low, branches) = (lows.first()?.clone(), Arc::make_mut(&mut self.branches));
            match low.is_empty() {
                true => {
                    branches.clear();
                    self.bounds = Arc::new(Bounds::new(vec![low]));
                }
                false => Arc::make_mut(&mut self.bounds).insert(branches.len(), low),
            }
            branches.push(Branch::new(Bounds::new(lows), branch));
        }
        Some(())
    }

    /// Lets go of the bodies that [`Tree::write`] has put on disk when it made `saved` of `before`, an earlier version
    /// of this tree. Applies wait meanwhile, so it does one branch, that of `from`, and returns where to go on.
    pub(crate) fn evict(&mut self, before: &Self, saved: &Self, from: &[u8]) -> Option<Arc<[u8]>> {
        let (at, then) = (self.locate(from).0, saved.locate(from).0);
        if !Arc::ptr_eq(&self.branches[at].pages, &saved.branches[then].pages) {
            let Branch { bounds, pages } = &mut Arc::make_mut(&mut self.branches)[at];
            for (low, page) in bounds.lows().iter().zip(Arc::make_mut(pages)) {
                let (branch, nth) = before.locate(low);
                let [old, new] = [before, saved].map(|tree| &tree.branches[branch].pages[nth]);
                if Arc::ptr_eq(page, old) {
                    *page = new.clone();
                } else if !Arc::ptr_eq(old, new)
                    && let Some(rebased) = page.rebase(old, new)
                {
                    *page = Arc::new(rebased);
                }
            }
        }
        self.bounds.lows().get(at + 1).map(|next| next[..].into())
    }
}
