//! Limits on the length of text, in the unit that a platform counts.

use std::fmt;

use unicode_segmentation::UnicodeSegmentation;

/// The unit in which a platform measures text length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    /// Unicode code points.
    Characters,
    /// UTF-16 code units.
    Utf16,
    /// UTF-8 bytes.
    Bytes,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Characters => "characters",
            Self::Utf16 => "UTF-16 units",
            Self::Bytes => "bytes",
        })
    }
}

impl Unit {
    /// The length of one character.
    pub(crate) fn of(self, character: char) -> usize {
        match self {
            Self::Characters => 1,
            Self::Utf16 => character.len_utf16(),
            Self::Bytes => character.len_utf8(),
        }
    }

    /// Returns the length of `text` in this unit.
    pub fn len(self, text: &str) -> usize {
        match self {
            Self::Bytes => text.len(),
            _ => text.chars().map(|character| self.of(character)).sum(),
        }
    }
}

/// A limit on the length of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// The maximum length.
    pub max: usize,
    /// The unit of `max`.
    pub unit: Unit,
}

impl Bound {
    /// Creates a limit of `max` units.
    pub const fn new(max: usize, unit: Unit) -> Self {
        Self { max, unit }
    }

    /// Returns `true` if `text` is within the limit.
    pub fn holds(&self, text: &str) -> bool {
        // A character has one unit at least and four bytes at most.
        text.len() <= self.max || self.unit.len(text) <= self.max
    }

    /// Truncates `text` to the limit at a grapheme boundary, ending it with `…`. Text within the
    /// limit is returned unchanged.
    #[doc(alias = "truncate")]
    pub fn cut(&self, text: &str) -> String {
        if self.holds(text) {
            return text.to_owned();
        }
        let (mut cut, mut len) = (String::new(), self.unit.len("…"));
        for grapheme in text.graphemes(true) {
            len += self.unit.len(grapheme);
            if len > self.max {
                break;
            }
            cut.push_str(grapheme);
        }
        cut.push('…');
        cut
    }
}
