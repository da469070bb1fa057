//! The pages of one table: a B+ tree of fixed height that is copied on write, so a clone holds it still.
//!
//! Invariants:
//! - A page holds the keys from its lower bound to that of the next. The first bound is the empty key.
//! - Only the first page is ever empty.
//! - Pages are split and never merged, so each descends from one page of any earlier version of the tree.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::body::{Body, BodyReader, Extent, Location};
use super::page::{LowerBound, Page};
use crate::machine::digest;
use crate::machine::encoding::ShortBytes;

/// Pages of a branch; few in the machine's own tests.
const PAGES_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A record as snapshots have it: key and value.
pub(super) type Record = (Vec<u8>, Vec<u8>);
/// Makes it of the table's tag and a packed key, facts and body.
pub(super) type ToRecord = fn(u8, &[u8], &[u8], &[u8]) -> Record;
/// Pages with their lower bounds.
type Branch = Vec<(LowerBound, Arc<Page>)>;

/// A file that pages are written to.
pub(crate) trait PageSink {
    type Error;
    /// Whether this page is in it already.
    fn has(&self, page: &Extent) -> bool;
    fn append(&mut self, head: &[u8], bodies: &[u8]) -> Result<Extent, Self::Error>;
}

#[derive(Clone, Debug)]
pub(crate) struct Tree {
    branches: Arc<Vec<Arc<Branch>>>,
    /// Those of each branch's first page, side by side for the search.
    bounds: Arc<Vec<LowerBound>>,
    len: u64,
    to_record: ToRecord,
}

impl Tree {
    pub(super) fn new(to_record: ToRecord) -> Self {
        let first = vec![(LowerBound::new(), Arc::default())];
        let bounds = Arc::new(vec![LowerBound::new()]);
        Self { branches: Arc::new(vec![Arc::new(first)]), bounds, len: 0, to_record }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The branch that a key belongs to, and the page there.
    fn locate(&self, key: &[u8]) -> (usize, usize) {
        let branch = self.bounds.partition_point(|low| **low <= *key) - 1;
        (branch, self.branches[branch].partition_point(|(low, _)| **low <= *key) - 1)
    }

    fn page_of(&self, key: &[u8]) -> &Arc<Page> {
        let (branch, page) = self.locate(key);
        &self.branches[branch][page].1
    }

    fn pages(&self) -> impl Iterator<Item = &(LowerBound, Arc<Page>)> {
        self.branches.iter().flat_map(|branch| branch.iter())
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
        let later = self.branches[at..].iter().flat_map(|branch| branch.iter()).skip(page + 1);
        (&self.branches[at][page].1, later.map(|(_, page)| &**page))
    }

    /// See [`Page::put`].
    pub(super) fn put(
        &mut self,
        key: &[u8],
        facts: &[u8],
        body: Option<&[u8]>,
    ) -> Option<ShortBytes> {
        let (at, mut page) = self.locate(key);
        let branches = Arc::make_mut(&mut self.branches);
        let branch = Arc::make_mut(&mut branches[at]);
        let old = Arc::make_mut(&mut branch[page].1).put(key, facts, body);
        self.len += u64::from(old.is_none());
        // Only the half with this record can still be too large.
        while branch[page].1.is_too_large() {
            let (low, upper) = Arc::make_mut(&mut branch[page].1).split();
            let is_upper = *low <= *key;
            branch.insert(page + 1, (low, Arc::new(upper)));
            page += usize::from(is_upper);
        }
        if branch.len() > PAGES_MAX {
            let upper = branch.split_off(branch.len() / 2);
            branch.shrink_to_fit();
            Arc::make_mut(&mut self.bounds).insert(at + 1, upper[0].0.clone());
            branches.insert(at + 1, Arc::new(upper));
        }
        old
    }

    /// Returns the facts it had.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<ShortBytes> {
        let (at, page) = self.locate(key);
        // Looked up first, so that removing what is absent copies nothing.
        self.branches[at][page].1.get(key)?;
        let branches = Arc::make_mut(&mut self.branches);
        let branch = Arc::make_mut(&mut branches[at]);
        let old = Arc::make_mut(&mut branch[page].1).remove(key);
        self.len -= 1;
        if branch[page].1.len == 0 && (at, page) != (0, 0) {
            branch.remove(page);
            if branch.is_empty() {
                branches.remove(at);
                Arc::make_mut(&mut self.bounds).remove(at);
            } else if page == 0 {
                Arc::make_mut(&mut self.bounds)[at] = branch[0].0.clone();
            }
        }
        old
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

    fn records_of<'a>(&'a self, tag: u8, page: &'a Page) -> impl Iterator<Item = Record> + 'a {
        let (mut cursor, mut reader) = (page.cursor(&[]), BodyReader::default());
        std::iter::from_fn(move || {
            let (facts, body) = cursor.advance()?;
            Some((self.to_record)(tag, &cursor.key, facts, reader.read(&page.body(body))))
        })
    }

    /// Its records in key order.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = Record> + '_ {
        self.pages().flat_map(move |(_, page)| self.records_of(tag, page))
    }

    fn hash_of(&self, tag: u8, page: &Page) -> u64 {
        let term = |(key, value): Record| digest::of_record(&key, &value);
        *page.hash.get_or_init(|| self.records_of(tag, page).map(term).fold(0, u64::wrapping_add))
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

    /// Writes the pages that `sink` lacks. Returns the same tree with all bodies there.
    pub(crate) fn write<S: PageSink>(&self, tag: u8, sink: &mut S) -> Result<Self, S::Error> {
        let mut saved = self.clone();
        for (branch, copy) in self.branches.iter().zip(Arc::make_mut(&mut saved.branches)) {
            for (at, (low, page)) in branch.iter().enumerate() {
                if !page.saved_at().is_some_and(|extent| sink.has(extent)) {
                    let written = page.write(low, self.hash_of(tag, page), |head, bodies| {
                        sink.append(head, bodies)
                    })?;
                    Arc::make_mut(copy)[at].1 = Arc::new(written);
                }
            }
        }
        Ok(saved)
    }

    /// Of a tree that [`Tree::write`] returned: each branch's lower bound, and where its pages are.
    pub(crate) fn directory(&self) -> impl Iterator<Item = (&[u8], Vec<Location>)> {
        let location = |page: &Page| page.saved_at().expect("all pages were just written").at;
        self.branches.iter().map(move |branch| {
            (&*branch[0].0, branch.iter().map(|(_, page)| location(page)).collect())
        })
    }

    /// Takes the next branch of a directory, as the heads of its pages. `None` if they are not that.
    pub(crate) fn load_branch(&mut self, heads: Vec<(Vec<u8>, Extent)>) -> Option<()> {
        let mut branch = Branch::with_capacity(heads.len());
        for (head, extent) in heads {
            let (low, page) = Page::read(&head, extent)?;
            self.len += page.len as u64;
            branch.push((low, Arc::new(page)));
        }
        let (branches, bounds) =
            (Arc::make_mut(&mut self.branches), Arc::make_mut(&mut self.bounds));
        if branch.first()?.0.is_empty() {
            branches.clear();
            bounds.clear();
        }
        bounds.push(branch[0].0.clone());
        branches.push(Arc::new(branch));
        Some(())
    }

    /// Lets go of the bodies that [`Tree::write`] has put on disk when it made `saved` of `before`, an earlier version
    /// of this tree. Applies wait meanwhile, so it does one branch, that of `from`, and returns where to go on.
    pub(crate) fn evict(&mut self, before: &Self, saved: &Self, from: &[u8]) -> Option<Arc<[u8]>> {
        let (at, then) = (self.locate(from).0, saved.locate(from).0);
        if !Arc::ptr_eq(&self.branches[at], &saved.branches[then]) {
            for (low, page) in Arc::make_mut(&mut Arc::make_mut(&mut self.branches)[at]) {
                let (branch, nth) = before.locate(low);
                let (old, new) = (&before.branches[branch][nth].1, &saved.branches[branch][nth].1);
                if Arc::ptr_eq(page, old) {
                    *page = new.clone();
                } else if !Arc::ptr_eq(old, new)
                    && let Some(rebased) = page.rebase(old, new)
                {
                    *page = Arc::new(rebased);
                }
            }
        }
        self.bounds.get(at + 1).map(|next| next[..].into())
    }
}
