//! A page: neighbouring records, their keys and facts packed into one allocation.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::body::{Body, BodyReader, Extent, Location, PageSink};
use super::bounds::LowerBound;
use super::cell::{self, BodyRef, Cell, common_len};
use super::head::Head;
use super::slab::{Cells, SPARE_BYTES};
use crate::machine::encoding::{ShortBytes, encode};

/// Records of a page: a lookup passes half of them. Few in the machine's own tests, so that they split pages.
const RECORDS_MAX: u32 = if cfg!(test) { 4 } else { 64 };
/// Bytes of its cells: a write copies them.
const CELL_BYTES_MAX: usize = 4 << 10;
/// Bytes of its bodies: they are read and written together.
const BODY_BYTES_MAX: usize = 16 << 10;
const CACHE_LINE_BYTES: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    pub(super) cells: Cells,
    /// Bodies that came after the last save point.
    slots: Vec<Option<Arc<[u8]>>>,
    /// Where the other bodies are. For bodies that are apart, only its file matters.
    extent: Option<Extent>,
    /// Whether the extent is this very page, and not an earlier version.
    is_saved: bool,
    pub(super) len: u32,
    pub(super) body_bytes: usize,
    /// The hash of its records, until they change.
    pub(super) hash: OnceLock<u64>,
}

/// Where a key is, or belongs.
struct Position<'a> {
    at: usize,
    /// What it has in common with the key before.
    shared: usize,
    found: Option<Cell<'a>>,
}

/// Brings the counters of these into the cache. A copy raises them, and atomic writes wait for memory one after the
/// other, whereas these reads overlap.
pub(super) fn prefetch_counts<'a, T: ?Sized + 'a>(shared: impl Iterator<Item = &'a Arc<T>>) {
    std::hint::black_box(shared.fold(0, |all, one| all | Arc::strong_count(one)));
}

impl Page {
    /// The page to change; copied first where somebody holds it still.
    pub(super) fn make_mut(page: &mut Arc<Self>) -> &mut Self {
        if Arc::strong_count(page) > 1 {
            prefetch_counts(page.slots.iter().flatten());
        }
        Arc::make_mut(page)
    }

    /// Reads a byte of each cache line of its cells.
    pub(super) fn touch(&self) -> u8 {
        self.cells.iter().step_by(CACHE_LINE_BYTES).fold(0, |all, byte| all | byte)
    }

    fn seek(&self, key: &[u8]) -> Position<'_> {
        let (cells, mut at, mut shared) = (&self.cells[..], 0, 0);
        // A cell says where the next begins, so a cold page would arrive line by line. These loads overlap.
        std::hint::black_box(self.touch());
        loop {
            // One that shares more with the key before is below `key` for the same reason as that one.
            at = cell::skip_sharing_more(cells, at, shared);
            let Some(cell) = Cell::read(cells, at) else { break };
            if cell.shared <= shared {
                let rest = &key[cell.shared..];
                let same = common_len(cell.suffix, rest);
                if same == rest.len() {
                    return Position {
                        at,
                        shared,
                        found: (same == cell.suffix.len()).then_some(cell),
                    };
                }
                if same < cell.suffix.len() && cell.suffix[same] > rest[same] {
                    break;
                }
                shared = cell.shared + same;
            }
            at = cell.end;
        }
        Position { at, shared, found: None }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<(&[u8], BodyRef)> {
        self.seek(key).found.map(|cell| cell.value())
    }

    pub(super) fn body(&self, body: BodyRef) -> Body {
        match body {
            BodyRef::Empty => Body::Empty,
            BodyRef::Slot { slot, .. } => {
                Body::InMemory(self.slots[slot].clone().expect("a cell names it"))
            }
            BodyRef::Disk { offset, len } => {
                Body::OnDisk(self.extent.clone().expect("a cell names it"), offset..offset + len)
            }
            BodyRef::Apart { position, len } => Body::OnDisk(self.apart(position, len), 0..len),
        }
    }

    fn apart(&self, position: u64, len: usize) -> Extent {
        let source = self.extent.as_ref().expect("a cell names it").source.clone();
        Extent { source, at: Location::apart(position, len) }
    }

    /// Whether it refers to no file.
    pub(super) fn is_in_no_file(&self) -> bool {
        self.extent.is_none()
    }

    /// The bytes of a body. Blocks if it is on disk.
    pub(super) fn read_body<'a>(&'a self, body: BodyRef, reader: &'a mut BodyReader) -> &'a [u8] {
        match body {
            BodyRef::Empty => &[],
            BodyRef::Slot { slot, .. } => self.slots[slot].as_ref().expect("a cell names it"),
            BodyRef::Disk { offset, len } => {
                &reader.bodies(self.extent.as_ref().expect("a cell names it"))[offset..][..len]
            }
            BodyRef::Apart { position, len } => reader.bodies(&self.apart(position, len)),
        }
    }

    /// Whether a record of this size leaves a quarter of it free, for what comes between its keys later.
    pub(super) fn has_room_for(&self, cell_bytes: usize, body_bytes: usize, apart: bool) -> bool {
        self.len == 0
            || (self.len < RECORDS_MAX * 3 / 4
                && self.cells.len() + cell_bytes <= CELL_BYTES_MAX * 3 / 4
                && (apart || self.body_bytes + body_bytes <= BODY_BYTES_MAX * 3 / 4))
    }

    /// Adds a record at its end. `last_key` is the one there now, unless it is empty.
    pub(super) fn push(&mut self, last_key: &[u8], key: &[u8], facts: &[u8], body: &[u8]) {
        let shared = if self.len == 0 { 0 } else { common_len(last_key, key) };
        let (place, end) = (self.hold_copy(body), self.cells.len());
        self.splice(end..end, &cell::encode(shared, &key[shared..], facts, place));
        self.len += 1;
    }

    /// Writes a record; without a body, it keeps the one it has. Returns the facts it had.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        facts: &[u8],
        body: Option<&[u8]>,
    ) -> Option<ShortBytes> {
        let Position { at, shared, found } = self.seek(key);
        let end = found.map_or(at, |cell| cell.end);
        let old_facts = found.map(|cell| ShortBytes::from_slice(cell.value().0));
        let mut place = found.map_or(BodyRef::Empty, |cell| cell.value().1);
        if let Some(body) = body {
            self.free(place);
            place = self.hold_copy(body);
        }
        self.splice(at..end, &cell::encode(shared, &key[shared..], facts, place));
        self.len += u32::from(old_facts.is_none());
        old_facts
    }

    /// Where the cell of a record begins, here and in a copy of this page.
    pub(super) fn position_of(&self, key: &[u8]) -> Option<usize> {
        let Position { at, found, .. } = self.seek(key);
        found.map(|_| at)
    }

    /// Takes out the record with this key, which is at this position. Returns the facts it had.
    pub(super) fn remove(&mut self, key: &[u8], at: usize) -> ShortBytes {
        let gone = Cell::read(&self.cells, at).expect("the caller found it there");
        let (facts, body) = gone.value();
        let (facts, mut end, mut new) =
            (ShortBytes::from_slice(facts), gone.end, ShortBytes::new());
        // The next key may lean on bytes that only this one has.
        if let Some(next) = Cell::read(&self.cells, end).filter(|next| next.shared > gone.shared) {
            let mut suffix = ShortBytes::from_slice(&key[gone.shared..next.shared]);
            suffix.extend_from_slice(next.suffix);
            let (facts, body) = next.value();
            new = cell::encode(gone.shared, &suffix, facts, body);
            end = next.end;
        }
        self.free(body);
        self.splice(at..end, &new);
        self.len -= 1;
        facts
    }

    fn splice(&mut self, range: Range<usize>, new: &[u8]) {
        self.cells.splice(range, new);
        self.is_saved = false;
        self.hash.take();
    }

    fn hold_copy(&mut self, body: &[u8]) -> BodyRef {
        self.body_bytes += body.len();
        if body.is_empty() { BodyRef::Empty } else { self.hold(body.into()) }
    }

    fn hold(&mut self, body: Arc<[u8]>) -> BodyRef {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        BodyRef::Slot { slot, len: self.slots[slot].insert(body).len() }
    }

    fn free(&mut self, body: BodyRef) {
        self.body_bytes -= body.len();
        if let BodyRef::Slot { slot, .. } = body {
            self.slots[slot] = None;
        }
    }

    /// Its records from this key on.
    pub(super) fn cursor(&self, from: &[u8]) -> Cursor<'_> {
        // The first of them shares with its predecessor only what every key between the two has.
        Cursor { page: self, at: self.seek(from).at, key: ShortBytes::from_slice(from) }
    }

    /// Their facts alone, which spares putting the keys together.
    pub(super) fn facts_from(&self, from: &[u8]) -> impl Iterator<Item = &[u8]> + use<'_> {
        let cells = &self.cells[..];
        std::iter::successors(Cell::read(cells, self.seek(from).at), |cell| {
            Cell::read(cells, cell.end)
        })
        .map(|cell| cell.value().0)
    }

    pub(super) fn is_too_large(&self, apart: bool) -> bool {
        let is_heavy =
            self.cells.len() > CELL_BYTES_MAX || (!apart && self.body_bytes > BODY_BYTES_MAX);
        self.len > RECORDS_MAX || (self.len > 1 && is_heavy)
    }

    /// Keeps the lower half. Returns the upper one with its first key.
    pub(super) fn split(&mut self) -> (LowerBound, Self) {
        if self.body_bytes == 0 {
            return self.split_cells();
        }
        let (mut lower, mut upper) = (Builder::like(self), Builder::like(self));
        let (mut cursor, mut low) = (self.cursor(&[]), None);
        while let Some((facts, body)) = cursor.advance() {
            if lower.page.len < self.len / 2 {
                lower.push(&cursor.key, facts, self.body(body));
            } else {
                low.get_or_insert_with(|| cursor.key[..].into());
                upper.push(&cursor.key, facts, self.body(body));
            }
        }
        *self = lower.finish();
        (low.expect("a page that is split has two records"), upper.finish())
    }

    /// Without bodies no cell names a place, so only the first of the upper half changes: it gets its whole key.
    fn split_cells(&mut self) -> (LowerBound, Self) {
        let (mut cursor, half) = (self.cursor(&[]), self.len / 2);
        (0..half).for_each(|_| _ = cursor.advance());
        let lower = self.cells[..cursor.at].to_vec();
        let (facts, body) = cursor.advance().expect("a page that is split has two records");
        let upper = [&cell::encode(0, &cursor.key, facts, body), &self.cells[cursor.at..]].concat();
        let page = |cells, len| Self { cells: Cells::Own(cells), len, ..Self::default() };
        let upper = (cursor.key[..].into(), page(upper, self.len - half));
        *self = page(lower, half);
        upper
    }

    /// Where it is on disk, if it has not changed since.
    pub(super) fn saved_at(&self) -> Option<&Extent> {
        self.extent.as_ref().filter(|_| self.is_saved)
    }

    /// The same page, whose cells are elsewhere in memory.
    pub(super) fn with_cells(&self, cells: Cells) -> Self {
        let (slots, extent, hash) = (self.slots.clone(), self.extent.clone(), self.hash.clone());
        Self { cells, slots, extent, hash, ..*self }
    }

    /// About what it takes on disk.
    pub(super) fn bytes(&self) -> usize {
        self.cells.len() + self.body_bytes
    }

    /// Appends its head and its bodies to `sink`. Returns the same page with all bodies on disk.
    pub(super) fn write<S: PageSink>(
        &self,
        low: &[u8],
        hash: u64,
        apart: bool,
        sink: &mut S,
    ) -> Result<Self, S::Error> {
        let mut bodies = Vec::with_capacity(if apart { 0 } else { self.body_bytes });
        let (mut cursor, mut reader) = (self.cursor(&[]), BodyReader::default());
        let mut builder = Builder::like(self);
        while let Some((facts, body)) = cursor.advance() {
            let len = body.len();
            let place = match body {
                BodyRef::Empty => body,
                BodyRef::Apart { position, .. } if sink.has(&self.apart(position, len)) => body,
                _ if apart => {
                    let position = sink.append_apart(self.read_body(body, &mut reader))?;
                    BodyRef::Apart { position, len }
                }
                _ => {
                    bodies.extend_from_slice(self.read_body(body, &mut reader));
                    BodyRef::Disk { offset: bodies.len() - len, len }
                }
            };
            builder.push_cell(&cursor.key, facts, place);
        }
        let page = builder.finish();
        let cells = if self.cells.slab().is_some() && *page.cells == *self.cells {
            self.cells.clone()
        } else {
            page.cells
        };
        let head = Head { hash, len: self.len, body_bytes: self.body_bytes, low, cells: &cells };
        let extent = Some(sink.append(&encode(&head), &bodies)?);
        Ok(Self { cells, extent, is_saved: true, hash: hash.into(), ..page })
    }

    /// What [`Page::write`] wrote. `cells` are those of the head.
    pub(super) fn saved(head: &Head<'_>, cells: Cells, extent: Extent) -> Self {
        let Head { hash, len, body_bytes, .. } = *head;
        let (extent, hash) = (Some(extent), hash.into());
        Self { cells, slots: Vec::new(), extent, is_saved: true, len, body_bytes, hash }
    }

    /// This page has changed since it was `before`, which is now `saved`. Returns it with the bodies that have not
    /// changed on disk, so that a busy page leaves memory, too. `None` if it has other bodies on disk than those.
    pub(super) fn rebase(&self, before: &Self, saved: &Self) -> Option<Self> {
        if self.body_bytes == 0 {
            return Some(Self { extent: None, is_saved: false, ..self.clone() });
        }
        let (mut own, mut old, mut new) = (self.cursor(&[]), before.cursor(&[]), saved.cursor(&[]));
        let mut pair = old.advance().zip(new.advance());
        let mut builder = Builder::like(self);
        while let Some((facts, body)) = own.advance() {
            while pair.is_some() && old.key < own.key {
                pair = old.advance().zip(new.advance());
            }
            let body = self.body(body);
            let body = match pair {
                Some(((_, was), (_, is))) if before.body(was).is_same(&body) => saved.body(is),
                _ if body.is_on_disk() => return None,
                _ => body,
            };
            builder.push(&own.key, facts, body);
        }
        Some(Self { hash: self.hash.clone(), ..builder.finish() })
    }
}

/// Walks the records of a page.
pub(super) struct Cursor<'a> {
    pub(super) page: &'a Page,
    at: usize,
    /// Of the record that was returned last.
    pub(super) key: ShortBytes,
}

impl<'a> Cursor<'a> {
    pub(super) fn advance(&mut self) -> Option<(&'a [u8], BodyRef)> {
        let cell = Cell::read(&self.page.cells, self.at)?;
        self.at = cell.end;
        self.key.truncate(cell.shared);
        self.key.extend_from_slice(cell.suffix);
        Some(cell.value())
    }
}

/// Makes a page of records that come in order. Those of their bodies that are on disk share one extent.
#[derive(Default)]
struct Builder {
    page: Page,
    cells: Vec<u8>,
    last_key: Vec<u8>,
}

impl Builder {
    fn like(page: &Page) -> Self {
        Self { cells: Vec::with_capacity(page.cells.len() + SPARE_BYTES), ..Self::default() }
    }

    fn push(&mut self, key: &[u8], facts: &[u8], body: Body) {
        let place = match body {
            Body::Empty => BodyRef::Empty,
            Body::InMemory(bytes) => self.page.hold(bytes),
            Body::OnDisk(extent, range) => {
                let (at, len) = (self.page.extent.insert(extent).at, range.len());
                if at.is_apart() {
                    BodyRef::Apart { position: at.offset, len }
                } else {
                    BodyRef::Disk { offset: range.start, len }
                }
            }
        };
        self.push_cell(key, facts, place);
    }

    fn push_cell(&mut self, key: &[u8], facts: &[u8], body: BodyRef) {
        let shared = common_len(&self.last_key, key);
        self.cells.extend_from_slice(&cell::encode(shared, &key[shared..], facts, body));
        key.clone_into(&mut self.last_key);
        self.page.len += 1;
        self.page.body_bytes += body.len();
    }

    fn finish(self) -> Page {
        // A copy, since an allocator need not give back what is merely shrunk.
        Page { cells: Cells::Own(self.cells[..].to_vec()), ..self.page }
    }
}
