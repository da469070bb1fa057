//! The last messages of a chat, for handlers that need to know what was said: one row a chat, written in the
//! commit that ends each turn.

use serde::{Deserialize, Serialize};

use crate::content::{Change, Content};
use crate::store::row_kinds::{HISTORY, digest};
use crate::store::{Expect, Op, RowKey};
use crate::types::ChatKey;

/// How long they are kept after the last of them.
const KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// More than this are not remembered: each turn writes them all.
pub(crate) const MESSAGES_MAX: usize = 100;
/// So much text is remembered of a chat: a fraction of what a row may hold, since escapes make it longer.
const BYTES_MAX: usize = 128 * 1024;
/// What a message takes besides its text.
const ROOM: usize = 112;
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

/// A message as it is stored, or a change to one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    #[serde(flatten)]
    message: PastMessage,
    /// The digest of the message's tag. An earlier release ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tag: Option<String>,
    #[serde(skip)]
    change: Option<Change>,
}

impl Note {
    pub(crate) fn new(from: Speaker, text: &str, at_ms: u64) -> Self {
        let text = text.chars().take(CHARACTERS_MAX).collect();
        Self { message: PastMessage { from, text, at_ms }, tag: None, change: None }
    }

    pub(crate) fn of_reply(content: &Content, at_ms: u64) -> Self {
        let (tag, change) = (content.tag.as_deref().map(digest), content.change);
        Self { tag, change, ..Self::new(Speaker::Bot, &content.to_text(), at_ms) }
    }

    pub(crate) fn is_from_user(&self) -> bool {
        self.message.from == Speaker::User
    }

    /// Adds this note to those of a turn. Consecutive drafts take the memory of one.
    pub(crate) fn append_to(self, notes: &mut Vec<Self>) {
        let last = notes.last_mut().filter(|last| last.change != Some(Change::Delete));
        match last.filter(|last| last.tag == self.tag && self.change == Some(Change::Replace)) {
            Some(last) => last.message.text = self.message.text,
            None => notes.push(self),
        }
    }

    /// Adds, replaces or deletes a message of the history.
    fn apply_to(self, history: &mut Vec<Self>) {
        let recent = history.len().saturating_sub(2 * MESSAGES_MAX)..history.len();
        let tagged =
            self.tag.as_ref().and_then(|_| recent.rev().find(|at| history[*at].tag == self.tag));
        match (self.change, tagged) {
            (Some(Change::Replace), Some(at)) => history[at].message.text = self.message.text,
            (Some(Change::Delete), Some(at)) => drop(history.remove(at)),
            (Some(Change::Delete), None) => {}
            (_, tagged) => {
                // A tag refers to the most recent message only.
                if let Some(at) = tagged {
                    history[at].tag = None;
                }
                history.push(self);
            }
        }
    }
}

/// A note of a turn that has not ended, as it is stored until then.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingNote(Note, Option<Change>);

impl PendingNote {
    /// Returns the newest notes that fit into a row.
    pub(crate) fn newest(notes: &[Note]) -> Vec<Self> {
        let mut bytes = 0;
        let fitting = notes.iter().rev().take_while(|note| {
            bytes += note.message.text.len() + ROOM;
            bytes <= BYTES_MAX
        });
        let first = notes.len() - fitting.count();
        notes[first..].iter().map(|note| Self(note.clone(), note.change)).collect()
    }

    pub(crate) fn into_note(self) -> Note {
        Note { change: self.1, ..self.0 }
    }
}

/// Where a chat's are.
pub(crate) fn row(chat: &ChatKey) -> RowKey {
    HISTORY.of(chat)
}

/// What a row holds. One that does not decode is none: nothing depends on it.
pub(crate) fn read(value: &[u8]) -> Vec<PastMessage> {
    serde_json::from_slice(value).unwrap_or_default()
}

/// Returns the write that applies `new` to the row's `stored` value, and retains the newest `max` messages.
pub(crate) fn add(chat: &ChatKey, stored: &[u8], new: Vec<Note>, max: usize) -> Op {
    let mut known: Vec<Note> = serde_json::from_slice(stored).unwrap_or_default();
    new.into_iter().for_each(|note| note.apply_to(&mut known));
    known.drain(..known.len().saturating_sub(max));
    // A row has a bound, and some writing takes four bytes a character.
    let mut bytes: usize = known.iter().map(|one| one.message.text.len() + ROOM).sum();
    let too_many = known.iter().take_while(|one| {
        let over = bytes > BYTES_MAX;
        bytes -= one.message.text.len() + ROOM;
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
        let long = |text: &str| Note::new(Speaker::User, &text.repeat(CHARACTERS_MAX), 7);
        for text in ["\u{1}", "語", "😀", "x"] {
            let chat = ChatKey::new("x", "ann");
            let Op::Put { value, .. } = add(&chat, &[], vec![long(text); 100], MESSAGES_MAX) else {
                panic!("it is written")
            };
            assert!(value.len() < VALUE_BYTES_MAX, "{text:?}: {}", value.len());
            assert!(read(&value).len() >= 8, "{text:?}");
        }
    }
}
