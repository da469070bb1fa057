//! Reads the properties that platforms restrict from a file's header.
//!
//! The details are stored with the file's metadata, because a post or a reminder is adapted to its
//! platform later, without the file's contents. A header that cannot be parsed yields no details,
//! which leaves the decision to the platform.

use serde::{Deserialize, Serialize};

/// The properties of an image or recording, beyond its MIME type and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FileDetails {
    /// An image's width and height.
    pub(crate) pixels: Option<(u32, u32)>,
    /// Whether the file is an animated WebP image.
    pub(crate) animated: bool,
    /// Whether an image is in CMYK or has more than 8 bits per channel.
    pub(crate) unusual_color: bool,
    /// Whether the file is an Ogg stream with a codec other than Opus.
    pub(crate) other_than_opus: bool,
}

impl FileDetails {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let found = png(bytes).or_else(|| jpeg(bytes)).or_else(|| webp(bytes));
        found.or_else(|| ogg(bytes)).unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn image(width: u32, height: u32) -> Self {
        Self { pixels: (width > 0 && height > 0).then_some((width, height)), ..Self::default() }
    }
}

fn has(bytes: &[u8], at: usize, wanted: &[u8]) -> bool {
    bytes.get(at..).is_some_and(|rest| rest.starts_with(wanted))
}

fn big_endian(bytes: &[u8], at: usize, len: usize) -> Option<u32> {
    Some(bytes.get(at..at + len)?.iter().fold(0, |sum, byte| (sum << 8) | u32::from(*byte)))
}

fn little_endian(bytes: &[u8], at: usize, len: usize) -> Option<u32> {
    Some(bytes.get(at..at + len)?.iter().rfold(0, |sum, byte| (sum << 8) | u32::from(*byte)))
}

fn png(bytes: &[u8]) -> Option<FileDetails> {
    if !(has(bytes, 0, b"\x89PNG") && has(bytes, 12, b"IHDR")) {
        return None;
    }
    let image = FileDetails::image(big_endian(bytes, 16, 4)?, big_endian(bytes, 20, 4)?);
    Some(FileDetails { unusual_color: *bytes.get(24)? > 8, ..image })
}

fn jpeg(bytes: &[u8]) -> Option<FileDetails> {
    let mut segment = bytes.strip_prefix(b"\xff\xd8")?;
    while let [0xff, marker, ..] = segment {
        // A frame header has one of the markers C0 to CF, except for three that start tables.
        if matches!(marker, 0xc0..=0xcf) && !matches!(marker, 0xc4 | 0xc8 | 0xcc) {
            let image = FileDetails::image(big_endian(segment, 7, 2)?, big_endian(segment, 5, 2)?);
            let (bits, channels) = (*segment.get(4)?, *segment.get(9)?);
            return Some(FileDetails { unusual_color: bits > 8 || channels == 4, ..image });
        }
        segment = segment.get(2 + usize::try_from(big_endian(segment, 2, 2)?).ok()?..)?;
    }
    None
}

fn webp(bytes: &[u8]) -> Option<FileDetails> {
    const FOURTEEN_BITS: u32 = 0x3fff;
    const ANIMATION_FLAG: u8 = 2;
    let field = |at, len| little_endian(bytes, at, len);
    if has(bytes, 8, b"WEBPVP8X") {
        let image = FileDetails::image(field(24, 3)? + 1, field(27, 3)? + 1);
        Some(FileDetails { animated: bytes.get(20)? & ANIMATION_FLAG != 0, ..image })
    } else if has(bytes, 8, b"WEBPVP8L") && has(bytes, 20, b"\x2f") {
        let size = field(21, 4)?;
        Some(FileDetails::image((size & FOURTEEN_BITS) + 1, ((size >> 14) & FOURTEEN_BITS) + 1))
    } else if has(bytes, 8, b"WEBPVP8 ") && has(bytes, 23, b"\x9d\x01\x2a") {
        Some(FileDetails::image(field(26, 2)? & FOURTEEN_BITS, field(28, 2)? & FOURTEEN_BITS))
    } else {
        None
    }
}

fn ogg(bytes: &[u8]) -> Option<FileDetails> {
    let other_than_opus = !has(bytes, 28, b"OpusHead");
    has(bytes, 0, b"OggS").then(|| FileDetails { other_than_opus, ..FileDetails::default() })
}
