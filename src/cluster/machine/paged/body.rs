//! Bodies: the part of a record that applies seldom need, and that may therefore be on disk.

use std::fmt::Debug;
use std::ops::Range;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Where a page is in its file: first its head, then its bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub(crate) offset: u64,
    pub(crate) head_len: u32,
    pub(crate) bodies_len: u32,
}

impl Location {
    /// The location of a body that is stored apart. It has no head, and `bodies_len` is the body's own length.
    pub(super) fn apart(offset: u64, len: usize) -> Self {
        let bodies_len = u32::try_from(len).expect("a record is bounded far below 4 GiB");
        Self { offset, head_len: 0, bodies_len }
    }

    pub(crate) fn is_apart(self) -> bool {
        self.head_len == 0
    }
}

/// A file of pages. What it holds never changes, so reading it keeps the machine deterministic.
pub trait PageSource: Debug + Send + Sync + RefUnwindSafe {
    /// The bodies of a page as they were written. Blocks, and does not return if they are damaged.
    fn bodies(&self, at: Location) -> Vec<u8>;

    /// Hints that these bodies will be read soon. Does not wait for the disk.
    fn read_ahead(&self, _at: Location) {}
}

/// A file that pages are written to.
pub trait PageSink {
    type Error;
    /// Whether this page is in it already.
    fn has(&self, page: &Extent) -> bool;
    fn append(&mut self, head: &[u8], bodies: &[u8]) -> Result<Extent, Self::Error>;
    /// Appends one body without a page, and returns its offset.
    fn append_apart(&mut self, body: &[u8]) -> Result<u64, Self::Error>;
}

/// A page in a file. It keeps the file open, also after another has taken its name.
#[derive(Clone, Debug)]
pub struct Extent {
    pub(crate) source: Arc<dyn PageSource>,
    pub(crate) at: Location,
}

impl PartialEq for Extent {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.source, &other.source) && self.at == other.at
    }
}

/// One record's body. It stays readable whatever is applied later.
#[derive(Clone, Debug)]
pub enum Body {
    Empty,
    InMemory(Arc<[u8]>),
    OnDisk(Extent, Range<usize>),
}

impl Body {
    pub(crate) fn is_on_disk(&self) -> bool {
        matches!(self, Self::OnDisk(..))
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::InMemory(bytes) => bytes.len(),
            Self::OnDisk(_, range) => range.len(),
        }
    }

    /// See [`PageSource::read_ahead`].
    pub(crate) fn read_ahead(&self) {
        if let Self::OnDisk(page, _) = self {
            page.source.read_ahead(page.at);
        }
    }

    /// Whether both stem from the same write, as far as that shows without reading them.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::InMemory(one), Self::InMemory(other)) => Arc::ptr_eq(one, other),
            (Self::OnDisk(page, range), Self::OnDisk(other_page, other_range)) => {
                page == other_page && range == other_range
            }
            _ => false,
        }
    }
}

/// Reads bodies; neighbours of one page cost one read.
#[derive(Default)]
pub struct BodyReader {
    page: Option<Extent>,
    bodies: Vec<u8>,
}

impl BodyReader {
    pub(crate) fn read<'a>(&'a mut self, body: &'a Body) -> &'a [u8] {
        match body {
            Body::Empty => &[],
            Body::InMemory(bytes) => bytes,
            Body::OnDisk(page, range) => &self.bodies(page)[range.clone()],
        }
    }

    /// All bodies of a page.
    pub(super) fn bodies(&mut self, page: &Extent) -> &[u8] {
        if self.page.as_ref() != Some(page) {
            self.bodies = page.source.bodies(page.at);
            self.page = Some(page.clone());
        }
        &self.bodies
    }
}

/// The result of a read, as of the instant it was asked for. What needs the disk is left for later, so that it can
/// be done without the machine's lock.
pub enum Fetch<T> {
    Ready(T),
    FromDisk(Box<dyn FnOnce() -> T + Send>),
}

impl<T: 'static> Fetch<T> {
    /// Reads at once, unless that needs the disk.
    pub(crate) fn new(needs_disk: bool, read: impl FnOnce() -> T + Send + 'static) -> Self {
        if needs_disk { Self::FromDisk(Box::new(read)) } else { Self::Ready(read()) }
    }

    /// Blocks if it needs the disk.
    pub fn wait(self) -> T {
        match self {
            Self::Ready(found) => found,
            Self::FromDisk(read) => read(),
        }
    }

    pub(crate) fn map<U>(self, then: impl FnOnce(T) -> U + Send + 'static) -> Fetch<U> {
        match self {
            Self::Ready(found) => Fetch::Ready(then(found)),
            Self::FromDisk(read) => Fetch::FromDisk(Box::new(move || then(read()))),
        }
    }
}

impl<T: 'static> Fetch<Vec<T>> {
    /// Joins each of these with its body.
    pub(crate) fn all<F: Send + 'static>(found: Vec<(F, Body)>, join: fn(F, &[u8]) -> T) -> Self {
        let needs_disk = found.iter().any(|(_, body)| body.is_on_disk());
        Self::new(needs_disk, move || {
            let mut reader = BodyReader::default();
            found.into_iter().map(|(facts, body)| join(facts, reader.read(&body))).collect()
        })
    }
}
