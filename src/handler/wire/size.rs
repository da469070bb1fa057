//! Measures a document before it is parsed, because its tree can take a hundred times its size (guarantee OU7).
//!
//! The scan copies nothing and tolerates invalid JSON, which the parser reports afterwards. Its sizes are lower bounds,
//! so the readers of the fields still apply the exact limits.

use super::field::{Invalid, Read, child, too_large};
use super::{REPLIES_MAX, STATE_BYTES_MAX, VALUE_BYTES_MAX};
use crate::types::VALUE_BYTES_MAX as REPLY_BYTES_MAX;

/// The number of JSON values in one document.
const VALUES_MAX: usize = 250_000;
/// The parser stops at this depth too.
const DEPTH_MAX: usize = 128;
const KEY_BYTES_SHOWN: usize = 256;

enum Step<'a> {
    Key(&'a [u8]),
    Index(usize),
}

#[derive(Default)]
struct Scan<'a> {
    rest: &'a [u8],
    path: Vec<Step<'a>>,
    /// The size of the scanned part as compact JSON.
    bytes: usize,
    values: usize,
}

/// Fails if the document certainly exceeds a limit.
pub(super) fn check(document: &[u8]) -> Read<()> {
    if document.len() <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let rest = document.strip_prefix("\u{feff}".as_bytes()).unwrap_or(document);
    Scan { rest, ..Scan::default() }.value()
}

impl<'a> Scan<'a> {
    /// Skips whitespace, and then consumes the next byte if it is one of `wanted`.
    fn take(&mut self, wanted: &[u8]) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        let (&first, rest) = self.rest.split_first().filter(|(first, _)| wanted.contains(first))?;
        (self.rest, self.bytes) = (rest, self.bytes + 1);
        Some(first)
    }

    /// Consumes a string after its opening quote.
    fn string(&mut self) -> &'a [u8] {
        let (text, mut length) = (self.rest, 0);
        loop {
            length += match text.get(length..) {
                None | Some([] | [b'"', ..]) => break,
                Some([b'\\', b'u', ..]) => 6,
                Some([b'\\', ..]) => 2,
                Some(_) => 1,
            };
            self.bytes += 1;
        }
        self.rest = text.get(length + 1..).unwrap_or_default();
        text.get(..length).unwrap_or(text)
    }

    /// Consumes an array or object after its opening bracket, and returns the number of its items.
    fn items(&mut self, has_keys: bool) -> Read<usize> {
        let mut count = 0;
        while self.take(b"]}").is_none() && (count == 0 || self.take(b",").is_some()) {
            let has_key = has_keys && self.take(b"\"").is_some();
            let step = if has_key { Step::Key(self.string()) } else { Step::Index(count) };
            self.take(b":");
            self.path.push(step);
            self.value()?;
            self.path.pop();
            count += 1;
        }
        Ok(count)
    }

    fn value(&mut self) -> Read<()> {
        use Step::Key;
        let (length, bytes, values) = (self.rest.trim_ascii_start().len(), self.bytes, self.values);
        let (start, mut items) = (self.take(b"\"[{"), 0);
        self.values += 1;
        match start {
            Some(b'"') => _ = self.string(),
            Some(_) if self.path.len() == DEPTH_MAX => self.rest = &[],
            Some(bracket) => items = self.items(bracket == b'{')?,
            None => {
                let end = self.rest.iter().position(|byte| matches!(byte, b',' | b']' | b'}'));
                self.rest = &self.rest[end.unwrap_or(self.rest.len())..];
                self.bytes += 1;
            }
        }
        let (sent, bytes) = (length - self.rest.len(), self.bytes - bytes);
        let ([Key(b"end"), path @ ..] | path) = &self.path[..];
        let why = match path {
            [Key(b"state")] if bytes > STATE_BYTES_MAX => too_large(sent, STATE_BYTES_MAX),
            [Key(b"enter"), Key(b"input")] if bytes > VALUE_BYTES_MAX => {
                too_large(sent, VALUE_BYTES_MAX)
            }
            [Key(b"say"), .., Key(b"json")] if bytes > REPLY_BYTES_MAX => {
                too_large(sent, REPLY_BYTES_MAX)
            }
            [Key(b"say"), .., Key(b"base64")] => return Ok(()),
            [Key(b"say"), ..] if start == Some(b'"') && bytes > REPLY_BYTES_MAX + 1 => format!(
                "the text is {} bytes, but the limit is {REPLY_BYTES_MAX}; split it or send a file",
                sent - 2
            ),
            [Key(b"say")] if start == Some(b'[') && items > REPLIES_MAX => {
                format!("it has {items} replies, but the limit is {REPLIES_MAX}")
            }
            // A call's input is only hashed, so it has no limit.
            [Key(b"about")] => {
                self.values = values;
                return Ok(());
            }
            [] | [_] if self.values > VALUES_MAX => {
                format!("the body exceeds the limit of {VALUES_MAX} JSON values; send less")
            }
            _ => return Ok(()),
        };
        Err(Invalid { field: self.field(), why })
    }

    fn field(&self) -> String {
        self.path.iter().fold(String::new(), |path, step| match step {
            Step::Key(key) => {
                child(&path, &String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_SHOWN)]))
            }
            Step::Index(index) => format!("{path}[{index}]"),
        })
    }
}
