//! The last messages of a chat, for handlers that need to know what was said: one row a chat, written in the
//! commit that ends each turn.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::history_entry::{ENTRY_BYTES_MAX, HistoryEntry};
use crate::bot::calls::record::Owner;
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

/// The sender of a [`PastMessage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Speaker {
    /// The user sent the message.
    User,
    /// The bot sent the message, possibly on behalf of a human operator.
    Bot,
}

/// A message in a chat's history, or an [entry](HistoryEntry) that the bot has added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PastMessage {
    /// The message's sender.
    pub from: Speaker,
    /// The message's final text, or a placeholder such as `[photo]` if it has none. For
    /// [Markdown](Content::markdown), this is the source. For an entry, it is empty.
    pub text: String,
    /// The time of the message, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Whether this is a streamed answer that the user stopped before its end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// The entry, if this is not a message. Its sender is [`Speaker::Bot`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<HistoryEntry>,
}

impl PastMessage {
    /// Returns the role as most model APIs name it: `user`, `assistant` for replies and tool calls,
    /// `tool` for tool results, or `system` for notes.
    pub fn role(&self) -> &'static str {
        match (&self.entry, self.from) {
            (None, Speaker::User) => "user",
            (None, Speaker::Bot) | (Some(HistoryEntry::ToolCall { .. }), _) => "assistant",
            (Some(HistoryEntry::ToolResult { .. }), _) => "tool",
            (Some(HistoryEntry::Note { .. }), _) => "system",
        }
    }

    /// Arranges a history's tool calls as model APIs require them.
    ///
    /// Each result directly follows its call. A call is omitted if it has no result, or if no user
    /// message precedes it. Messages without text are omitted too.
    pub fn for_prompt(history: Vec<Self>) -> Vec<Self> {
        let mut pairs: Vec<(Self, Option<Self>)> = Vec::new();
        let (mut unanswered, mut has_user) = (HashMap::new(), false);
        for past in history {
            match &past.entry {
                Some(HistoryEntry::ToolCall { id, .. }) if has_user => {
                    unanswered.insert(id.clone(), pairs.len());
                }
                Some(HistoryEntry::ToolResult { id, .. }) => {
                    if let Some(call) = unanswered.remove(id) {
                        pairs[call].1 = Some(past);
                    }
                    continue;
                }
                None if past.text.is_empty() => continue,
                _ => has_user |= past.from == Speaker::User,
            }
            pairs.push((past, None));
        }
        let is_call = |past: &Self| matches!(past.entry, Some(HistoryEntry::ToolCall { .. }));
        pairs.retain(|(past, result)| result.is_some() || !is_call(past));
        pairs.into_iter().flat_map(|(past, result)| [Some(past), result]).flatten().collect()
    }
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
    /// Until its turn ends: the handler or step that added the entry, and the number of its earlier entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) place: Option<(Owner, u32)>,
}

impl Note {
    pub(crate) fn new(from: Speaker, text: &str, at_ms: u64) -> Self {
        let end = (0..=ENTRY_BYTES_MAX.min(text.len())).rfind(|at| text.is_char_boundary(*at));
        let text = text[..end.unwrap_or(0)].to_owned();
        let message = PastMessage { from, text, at_ms, is_stopped: false, entry: None };
        Self { message, tag: None, change: None, place: None }
    }

    pub(crate) fn of_reply(content: &Content, at_ms: u64) -> Self {
        let (tag, change) = (content.tag.as_deref().map(digest), content.change);
        let note = match content.markdown_source() {
            Some(source) => Self::new(Speaker::Bot, source, at_ms),
            None => Self::new(Speaker::Bot, &content.to_text(), at_ms),
        };
        Self { tag, change, ..note }
    }

    pub(crate) fn of_entry(entry: HistoryEntry, place: (Owner, u32), at_ms: u64) -> Self {
        let mut note = Self::new(Speaker::Bot, "", at_ms);
        (note.message.entry, note.place) = (Some(entry), Some(place));
        note
    }

    /// Marks the newest note of this reply as stopped.
    pub(crate) fn mark_stopped(notes: &mut [Self], content: &Content) {
        let reply = Self::of_reply(content, 0);
        let is_reply = |note: &&mut Self| {
            !note.is_from_user() && !note.is_entry() && note.message.text == reply.message.text
        };
        if let Some(note) = notes.iter_mut().rfind(is_reply) {
            note.message.is_stopped = true;
        }
    }

    pub(crate) fn is_entry(&self) -> bool {
        self.message.entry.is_some()
    }

    pub(crate) fn has_entry_of(&self, other: &Self) -> bool {
        self.message.entry == other.message.entry
    }

    fn bytes(&self) -> usize {
        self.message.text.len() + self.message.entry.as_ref().map_or(0, HistoryEntry::bytes) + ROOM
    }

    fn edit(&mut self, new: Self) {
        (self.message.text, self.message.is_stopped) = (new.message.text, new.message.is_stopped);
    }

    pub(crate) fn is_from_user(&self) -> bool {
        self.message.from == Speaker::User
    }

    /// Adds this note to those of a turn. Consecutive drafts take the memory of one.
    pub(crate) fn append_to(self, notes: &mut Vec<Self>) {
        let last = notes.last_mut().filter(|last| last.change != Some(Change::Delete));
        match last.filter(|last| last.tag == self.tag && self.change == Some(Change::Replace)) {
            Some(last) => last.edit(self),
            None => notes.push(self),
        }
    }

    /// Adds, replaces or deletes a message of the history.
    fn apply_to(self, history: &mut Vec<Self>) {
        let recent = history.len().saturating_sub(2 * MESSAGES_MAX)..history.len();
        let tagged =
            self.tag.as_ref().and_then(|_| recent.rev().find(|at| history[*at].tag == self.tag));
        match (self.change, tagged) {
            (Some(Change::Replace), Some(at)) => history[at].edit(self),
            (Some(Change::Delete), Some(at)) => drop(history.remove(at)),
            (Some(Change::Delete), None) => {}
            (_, tagged) => {
                // A tag refers to the most recent message only.
                if let Some(at) = tagged {
                    history[at].tag = None;
                }
                history.push(Self { place: None, ..self });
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
            bytes += note.bytes();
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
    let mut bytes: usize = known.iter().map(Note::bytes).sum();
    let too_many = known.iter().take_while(|one| {
        let over = bytes > BYTES_MAX;
        bytes -= one.bytes();
        over
    });
    let too_many = too_many.count();
    known.drain(..too_many);
    // Model APIs reject a result without its call.
    let mut calls = HashSet::new();
    known.retain(|note| match &note.message.entry {
        Some(HistoryEntry::ToolCall { id, .. }) => {
            calls.insert(id.clone());
            true
        }
        Some(HistoryEntry::ToolResult { id, .. }) => calls.contains(id),
        _ => true,
    });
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
        let long = |text: &str| Note::new(Speaker::User, &text.repeat(4_000), 7);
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
