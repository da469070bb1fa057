//! The last messages of a chat, for handlers that need to know what was said: one row a chat, written in the
//! commit that ends each turn.

use serde::{Deserialize, Serialize};

use crate::bot::delivery::tags::name_of;
use crate::store::{Expect, Op, RowKey, Table};
use crate::types::ChatKey;

/// How long they are kept after the last of them.
const KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// More than this are not remembered: each turn writes them all.
pub(crate) const MESSAGES_MAX: usize = 100;
/// So much text is remembered of a chat: a fraction of what a row may hold, since escapes make it longer.
const BYTES_MAX: usize = 128 * 1024;
/// What a message takes besides its text.
const ROOM: usize = 64;
/// Longer texts are cut.
const CHARACTERS_MAX: usize = 4_000;

/// The sender of a [`PastMessage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Speaker {
    /// The user sent the message.
    User,
    /// The bot sent the message, possibly on behalf of a human operator.
    Bot,
}

/// A message in a chat's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PastMessage {
    /// The message's sender.
    pub from: Speaker,
    /// The message's text, or a placeholder such as `[photo]` if it has none.
    pub text: String,
    /// The time of the message, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl PastMessage {
    pub(crate) fn new(from: Speaker, text: &str, at_ms: u64) -> Self {
        Self { from, text: text.chars().take(CHARACTERS_MAX).collect(), at_ms }
    }
}

/// Where a chat's are.
pub(crate) fn row(chat: &ChatKey) -> RowKey {
    RowKey::new(Table::Kv, format!("botmesh.history/{}", name_of(chat)))
}

/// What a row holds. One that does not decode is none: nothing depends on it.
pub(crate) fn read(value: &[u8]) -> Vec<PastMessage> {
    serde_json::from_slice(value).unwrap_or_default()
}

/// The write that adds these, and forgets the oldest past `max`.
pub(crate) fn add(
    chat: &ChatKey,
    mut known: Vec<PastMessage>,
    new: Vec<PastMessage>,
    max: usize,
) -> Op {
    known.extend(new);
    known.drain(..known.len().saturating_sub(max));
    // A row has a bound, and some writing takes four bytes a character.
    let mut bytes: usize = known.iter().map(|one| one.text.len() + ROOM).sum();
    let too_many = known.iter().take_while(|one| {
        let over = bytes > BYTES_MAX;
        bytes -= one.text.len() + ROOM;
        over
    });
    let too_many = too_many.count();
    known.drain(..too_many);
    // Texts and numbers always serialise.
    let value = serde_json::to_vec(&known).unwrap_or_default();
    Op::Put { row: row(chat), value, expect: Expect::Any, ttl_ms: Some(KEPT_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::VALUE_BYTES_MAX;

    #[test]
    fn o9_whatever_was_said_fits_into_its_row() {
        let long = |text: &str| PastMessage::new(Speaker::User, &text.repeat(CHARACTERS_MAX), 7);
        for text in ["\u{1}", "語", "😀", "x"] {
            let chat = ChatKey::new("x", "ann");
            let Op::Put { value, .. } =
                add(&chat, vec![long(text); 99], vec![long(text)], MESSAGES_MAX)
            else {
                panic!("it is written")
            };
            assert!(value.len() < VALUE_BYTES_MAX, "{text:?}: {}", value.len());
            assert!(read(&value).len() >= 8, "{text:?}");
        }
    }
}
