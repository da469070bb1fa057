//! Helpers for locating Telegram message entities in a text.
//!
//! Telegram measures offsets in UTF-16 code units, while Rust uses bytes: a typical emoji is two
//! code units but four bytes. Using an entity's range without conversion selects the wrong text or
//! splits a character.

use std::ops::Range;

use serde_json::Value;

/// Converts a range in UTF-16 code units to a byte range. Returns `None` if the range ends outside
/// the text or inside a character.
pub fn byte_range(text: &str, offset: usize, length: usize) -> Option<Range<usize>> {
    let end = offset.checked_add(length)?;
    let mut units = 0;
    let mut start_at = None;
    for (at, letter) in text.char_indices().map(|(at, c)| (at, c.len_utf16())) {
        if units == offset && start_at.is_none() {
            start_at = Some(at);
        }
        if units == end {
            return Some(start_at?..at);
        }
        units += letter;
    }
    if units == offset && start_at.is_none() {
        start_at = Some(text.len());
    }
    (units == end).then_some(start_at?..text.len())
}

/// Returns the part of `text` that `entity` covers.
pub fn marked<'a>(text: &'a str, entity: &Value) -> Option<&'a str> {
    let number = |field| usize::try_from(entity.get(field)?.as_u64()?).ok();
    text.get(byte_range(text, number("offset")?, number("length")?)?)
}

/// Returns the text and the entity of each mention and command in a message or its caption.
pub(super) fn mentions(message: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let (text, entities) = match message["text"].as_str() {
        Some(text) => (text, &message["entities"]),
        None => (message["caption"].as_str().unwrap_or_default(), &message["caption_entities"]),
    };
    entities.as_array().into_iter().flatten().filter_map(move |entity| {
        matches!(entity["type"].as_str()?, "mention" | "text_mention" | "bot_command")
            .then(|| Some((marked(text, entity)?, entity)))?
    })
}

/// Returns `true` if the bot must know its username to tell whether `message` is meant for it.
pub(super) fn needs_name(message: &Value) -> bool {
    let has_name = || {
        mentions(message).any(|(text, _)| text.contains('@'))
            || message.get("rich_message").is_some()
    };
    super::account::addressee(message).is_some()
        || (message["chat"]["type"] != "private" && has_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn d4_entities_are_counted_in_utf_16() {
        let text = "👍🏽 /order für 🦀!";
        let units: Vec<u16> = text.encode_utf16().collect();
        for start in 0..=units.len() {
            for end in start..=units.len() {
                let wanted = String::from_utf16(&units[start..end]).ok();
                let before = String::from_utf16(&units[..start]).is_ok();
                let found = byte_range(text, start, end - start).map(|range| &text[range]);
                let wanted = wanted.as_deref().filter(|_| before);
                assert_eq!(found, wanted, "{start}..{end}");
            }
        }
        assert_eq!(byte_range(text, units.len(), 1), None);
        assert_eq!(byte_range(text, usize::MAX, 1), None);
        let command = serde_json::json!({ "type": "bot_command", "offset": 5, "length": 6 });
        assert_eq!(marked(text, &command), Some("/order"));
        assert_eq!(marked(text, &serde_json::json!({ "offset": -1, "length": 2 })), None);
    }
}
