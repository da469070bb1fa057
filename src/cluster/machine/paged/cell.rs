//! The bytes of one record within a page.
//!
//! ```text
//!   cell    shared · length of suffix · length of value · suffix · value
//!   value   length of body · (if that is not 0) offset × 2, or slot × 2 + 1, or (APART + position) × 2 · facts
//! ```
//!
//! Numbers are LEB128. A key is the first `shared` bytes of the key before it, then its suffix. The two keys may have
//! more in common than that, so a cell stays valid when another is put before it.

use crate::machine::encoding::{SHORT_BYTES, ShortBytes};

/// Above any offset among a page's bodies, since a page with several has only some kilobytes of them.
const APART: u64 = 1 << 24;

/// Where a record's body is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyRef {
    Empty,
    /// In this slot of the page.
    Slot {
        slot: usize,
        len: usize,
    },
    /// Among the page's bodies on disk.
    Disk {
        offset: usize,
        len: usize,
    },
    /// By itself, at this position in the page's file.
    Apart {
        position: u64,
        len: usize,
    },
}

impl BodyRef {
    pub(super) fn len(self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Slot { len, .. } | Self::Disk { len, .. } | Self::Apart { len, .. } => len,
        }
    }
}

/// A cell that was read.
#[derive(Clone, Copy)]
pub(super) struct Cell<'a> {
    pub(super) shared: usize,
    pub(super) suffix: &'a [u8],
    value: &'a [u8],
    /// Where the next one begins.
    pub(super) end: usize,
}

impl<'a> Cell<'a> {
    /// The cell that begins at this byte; `None` at the end.
    #[inline(always)]
    pub(super) fn read(cells: &'a [u8], mut at: usize) -> Option<Self> {
        let [shared, suffix_len, value_len] = match cells[at..] {
            [] => return None,
            // Nearly always, and a lookup passes dozens of cells.
            [a, b, c, ..] if a | b | c < 0x80 => {
                at += 3;
                [a as usize, b as usize, c as usize]
            }
            _ => [(); 3].map(|()| read_number(cells, &mut at) as usize),
        };
        let (value, end) = (at + suffix_len, at + suffix_len + value_len);
        Some(Self { shared, suffix: &cells[at..value], value: &cells[value..end], end })
    }

    /// Its facts, and where its body is.
    #[inline]
    pub(super) fn value(&self) -> (&'a [u8], BodyRef) {
        let mut at = 0;
        let body = match read_number(self.value, &mut at) as usize {
            0 => BodyRef::Empty,
            len => match read_number(self.value, &mut at) {
                place if place % 2 == 1 => BodyRef::Slot { slot: place as usize / 2, len },
                place if place / 2 < APART => BodyRef::Disk { offset: place as usize / 2, len },
                place => BodyRef::Apart { position: place / 2 - APART, len },
            },
        };
        (&self.value[at..], body)
    }
}

/// Passes short cells that share more than so many bytes with the key before them.
#[inline(always)]
pub(super) fn skip_sharing_more(cells: &[u8], mut at: usize, than: usize) -> usize {
    while let Some(&[shared, suffix_len, value_len]) = cells.get(at..at + 3)
        && shared | suffix_len | value_len < 0x80
        && usize::from(shared) > than
    {
        at += 3 + usize::from(suffix_len) + usize::from(value_len);
    }
    at
}

/// The bytes of a cell.
pub(super) fn encode(shared: usize, suffix: &[u8], facts: &[u8], body: BodyRef) -> ShortBytes {
    let place = match body {
        BodyRef::Empty => None,
        BodyRef::Slot { slot, .. } => Some(slot as u64 * 2 + 1),
        BodyRef::Disk { offset, .. } => Some(offset as u64 * 2),
        BodyRef::Apart { position, .. } => Some((APART + position) * 2),
    };
    let value_len = number_len(body.len() as u64) + place.map_or(0, number_len) + facts.len();
    let head = [shared, suffix.len(), value_len].map(|number| number as u64);
    // Sized once and then filled: appending to a small vector costs several calls each time.
    let len = head.map(number_len).iter().sum::<usize>() + suffix.len() + value_len;
    let mut cell = match len <= SHORT_BYTES {
        true => ShortBytes::from_buf_and_len([0; SHORT_BYTES], len),
        false => vec![0; len].into(),
    };
    let (bytes, mut at) = (&mut cell[..], 0);
    head.into_iter().for_each(|number| write_number(bytes, &mut at, number));
    bytes[at..][..suffix.len()].copy_from_slice(suffix);
    at += suffix.len();
    write_number(bytes, &mut at, body.len() as u64);
    if let Some(place) = place {
        write_number(bytes, &mut at, place);
    }
    bytes[at..].copy_from_slice(facts);
    cell
}

/// How many bytes two keys begin with alike.
#[inline]
pub(super) fn common_len(one: &[u8], other: &[u8]) -> usize {
    let mut len = 0;
    while len < one.len() && len < other.len() && one[len] == other[len] {
        len += 1;
    }
    len
}

#[inline]
fn read_number(bytes: &[u8], at: &mut usize) -> u64 {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = bytes[*at];
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

#[inline]
fn write_number(bytes: &mut [u8], at: &mut usize, mut number: u64) {
    while number >= 0x80 {
        bytes[*at] = number as u8 | 0x80;
        *at += 1;
        number >>= 7;
    }
    bytes[*at] = number as u8;
    *at += 1;
}

fn number_len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}
