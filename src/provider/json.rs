//! JSON as other programs really write it: what can be read is taken.
//!
//! A text that was cut ends in half an emoji, an old program writes Latin-1, a Windows one puts a mark before
//! its UTF-8 or writes UTF-16. None of that is JSON to the letter, and refused it would come again for ever.

use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};

/// Reads JSON; the fault is of the bytes as they came.
pub(crate) fn read<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(bytes)
        .or_else(|fault| serde_json::from_slice(&mended(bytes).ok_or(fault)?))
}

/// The same in plain UTF-8, each half of a pair replaced; `None` where there is nothing to mend.
pub(crate) fn mended(bytes: &[u8]) -> Option<Vec<u8>> {
    let marked = Encoding::for_bom(bytes);
    let encoding = match marked {
        Some((encoding, _)) => encoding,
        None if std::str::from_utf8(bytes).is_ok() => UTF_8,
        None => WINDOWS_1252,
    };
    let (text, _) = encoding.decode_with_bom_removal(bytes);
    let whole = without_halves(&text);
    (marked.is_some() || encoding != UTF_8 || whole.len() != text.len() || *whole != *text)
        .then(|| whole.into_bytes())
}

/// Escapes of half a surrogate pair become the sign for what cannot be read.
fn without_halves(text: &str) -> String {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let (mut whole, mut at) = (String::with_capacity(text.len()), 0);
    while let Some(found) = text[at..].find('\\') {
        whole.push_str(&text[at..at + found]);
        at += found;
        let length = match unit(at) {
            Some(0xd800..0xdc00) if matches!(unit(at + 6), Some(0xdc00..0xe000)) => 12,
            Some(0xd800..0xe000) => {
                whole.push_str("\\ufffd");
                at += 6;
                continue;
            }
            // The backslash and what it escapes, which may be another one.
            _ => 1 + text[at + 1..].chars().next().map_or(0, char::len_utf8),
        };
        whole.push_str(&text[at..at + length]);
        at += length;
    }
    whole.push_str(&text[at..]);
    whole
}

/// Returns the part of a serde message that names the missing field or the expected type. The rest of a message
/// such as ``invalid type: string "secret", expected u64 at line 1 column 9`` quotes the input.
pub(crate) fn expected(message: &str) -> String {
    let message = message.rsplit_once(" at line ").map_or(message, |(problem, _)| problem);
    if message.starts_with("missing field `") || message.starts_with("duplicate field `") {
        return message.to_owned();
    }
    match message.rsplit_once(", expected ") {
        Some((_, expected)) if expected.len() <= 120 => format!("expected {expected}"),
        _ => "a value of the wrong type".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn report_p5_what_can_be_read_is_taken() {
        let utf16: Vec<u8> = [0xff, 0xfe]
            .into_iter()
            .chain(r#"{"text":"grün"}"#.encode_utf16().flat_map(u16::to_le_bytes))
            .collect();
        for (sent, wanted) in [
            (br#"{"text":"hello \ud83d"}"#.to_vec(), "hello \u{fffd}"),
            (
                br#"{"text":"\ud83d\ud83d\ude00 \\ud83d \ude00"}"#.to_vec(),
                "\u{fffd}😀 \\ud83d \u{fffd}",
            ),
            ("\u{feff}{\"text\":\"grün\"}".as_bytes().to_vec(), "grün"),
            (b"{\"text\":\"gr\xfcn \x80\"}".to_vec(), "grün €"),
            (utf16, "grün"),
        ] {
            let read: Value = read(&sent).unwrap();
            assert_eq!(read, json!({ "text": wanted }));
        }
        for bad in [&b"{"[..], b"", b"\\", b"\\u", b"{\"a\":\"\\ud83", b"\xff"] {
            assert!(read::<Value>(bad).is_err());
        }
        assert!(
            mended(br#"{"text":"\ud83d\ude00 gr\u00fcn"}"#).is_none(),
            "nothing is wrong with it"
        );
    }

    proptest::proptest! {
        #[test]
        fn m1_whatever_bytes_come_are_mended_or_left(bytes in "[\\\\ud83cef\"{}:0 ü]{0,40}") {
            if let Some(mended) = mended(bytes.as_bytes()) {
                assert!(std::str::from_utf8(&mended).is_ok());
            }
        }
    }
}
