//! Fields of a webhook body as other programs write them: a number in place of a string, or `null` for "none".

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, Unexpected, Visitor};

/// A string, or a number as a string.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor).map(Self)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a number")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }
}

/// Reads a string or a number.
pub(super) fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Text::deserialize(from).map(|text| text.0)
}

/// Reads a string, a number or `null`.
pub(super) fn optional<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<Text>::deserialize(from)?.map(|text| text.0))
}

/// Like [`optional`], with an empty string for `null`. If `T` is an `Option`, only a missing field is `None`.
pub(super) fn or_empty<'de, D: Deserializer<'de>, T: From<String>>(from: D) -> Result<T, D::Error> {
    optional(from).map(|text| text.unwrap_or_default().into())
}

/// Reads a coordinate from a number or a string.
pub(super) fn degrees<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
    let degrees = text(from)?.trim().parse().ok().filter(|degrees: &f64| degrees.is_finite());
    degrees.ok_or_else(|| Error::invalid_value(Unexpected::Other("text"), &"a number"))
}

/// Puts quotes around the integers that do not fit into 64 bits.
///
/// serde_json rounds them to floats, so two different ids would become equal, and one message would be dropped as a
/// duplicate.
pub(super) fn with_exact_integers(json: &[u8]) -> Cow<'_, [u8]> {
    let (mut quoted, mut copied, mut at) = (Vec::new(), 0, 0);
    let mut is_in_string = false;
    while let Some(byte) = json.get(at) {
        let mut length = 1;
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => length = 2,
            b'-' | b'0'..=b'9' if !is_in_string => {
                length =
                    json[at..].iter().take_while(|byte| b"0123456789+-.eE".contains(byte)).count();
                let number = &json[at..at + length];
                if is_large_integer(number) {
                    quoted.extend([&json[copied..at], b"\"", number, b"\""].concat());
                    copied = at + length;
                }
            }
            _ => {}
        }
        at += length;
    }
    if quoted.is_empty() {
        return Cow::Borrowed(json);
    }
    quoted.extend(&json[copied..]);
    Cow::Owned(quoted)
}

fn is_large_integer(number: &[u8]) -> bool {
    let Ok(number) = str::from_utf8(number) else { return false };
    let digits = number.strip_prefix('-').unwrap_or(number);
    digits.starts_with(|first| matches!(first, '1'..='9'))
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && number.parse::<u64>().is_err()
        && number.parse::<i64>().is_err()
}
