//! The message ids that a bot without durability remembers, to handle each message once.
//!
//! Many platforms count their messages within a chat, so an id is remembered with its chat. A chat whose
//! key changes is known by its newest one, whichever it is asked for by.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::types::{ChatKey, Message};

/// Ids remembered, and chats whose key changed.
const SEEN_MAX: usize = 100_000;

type Id = (ChatKey, String);

#[derive(Default)]
pub(crate) struct RecentMessages {
    /// With a hash of the text each came with.
    ids: HashMap<Id, u64>,
    order: VecDeque<Id>,
    /// The newest key of chats that had others.
    moved: HashMap<ChatKey, ChatKey>,
}

impl RecentMessages {
    /// Remembers this id; where it was known, whether the text was the same.
    pub(crate) fn known(&mut self, message: &Message) -> Option<bool> {
        let id = self.id(message);
        let mut hasher = DefaultHasher::new();
        message.text.hash(&mut hasher);
        let hash = hasher.finish();
        if let Some(known) = self.ids.get(&id) {
            return Some(*known == hash);
        }
        self.ids.insert(id.clone(), hash);
        self.order.push_back(id);
        if self.order.len() > SEEN_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
        }
        None
    }

    pub(crate) fn forget(&mut self, message: &Message) {
        // It stays in `order`, where a later eviction of it removes nothing.
        self.ids.remove(&self.id(message));
    }

    /// A chat's key changes.
    pub(crate) fn moves(&mut self, from: &ChatKey, to: &ChatKey) {
        if from == to || self.moved.len() >= SEEN_MAX {
            return;
        }
        self.moved.remove(to);
        for newest in self.moved.values_mut().filter(|newest| *newest == from) {
            newest.clone_from(to);
        }
        self.moved.insert(from.clone(), to.clone());
        for id in &mut self.order {
            let newest = newest(&self.moved, &id.0);
            if newest == id.0 {
                continue;
            }
            let old = std::mem::replace(&mut id.0, newest);
            if let Some(hash) = self.ids.remove(&(old, id.1.clone())) {
                self.ids.entry(id.clone()).or_insert(hash);
            }
        }
    }

    fn id(&self, message: &Message) -> Id {
        (newest(&self.moved, &message.chat), message.id.clone())
    }
}

/// The newest key of a chat; its room's may have changed.
fn newest(moved: &HashMap<ChatKey, ChatKey>, chat: &ChatKey) -> ChatKey {
    if moved.is_empty() {
        return chat.clone();
    }
    if let Some(newest) = moved.get(chat) {
        return newest.clone();
    }
    let room = moved.get(&ChatKey { participant: None, ..chat.clone() });
    room.map_or_else(
        || chat.clone(),
        |room| ChatKey { participant: chat.participant.clone(), ..room.clone() },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(id: &str, chat: &ChatKey, text: &str) -> Message {
        Message::text(id, chat.clone(), text)
    }

    #[test]
    fn report_p4_without_durability_too_an_id_is_its_chats_own() {
        let (alice, bob) = (ChatKey::new("demo", "alice"), ChatKey::new("demo", "bob"));
        let mut seen = RecentMessages::default();
        assert_eq!(seen.known(&message("5", &alice, "hello")), None);
        assert_eq!(seen.known(&message("5", &bob, "hi")), None);
        assert_eq!(seen.known(&message("5", &alice, "hello")), Some(true));
        assert_eq!(seen.known(&message("5", &bob, "hello")), Some(false));
        seen.forget(&message("5", &bob, "hi"));
        assert_eq!(seen.known(&message("5", &bob, "hi")), None);
    }

    #[test]
    fn report_p4_a_message_is_known_under_every_key_its_chat_has_had() {
        let key = |chat: &str| ChatKey::new("demo", chat).participant("ann");
        let room = |chat: &str| ChatKey::new("demo", chat);
        let mut seen = RecentMessages::default();
        assert_eq!(seen.known(&message("1", &key("a"), "x")), None);
        seen.moves(&room("a"), &room("b"));
        assert_eq!(seen.known(&message("2", &key("b"), "x")), None);
        seen.moves(&room("b"), &room("c"));
        for chat in ["a", "b", "c"] {
            assert_eq!(seen.known(&message("1", &key(chat), "x")), Some(true), "{chat}");
            assert_eq!(seen.known(&message("2", &key(chat), "x")), Some(true), "{chat}");
        }
        // And back.
        seen.moves(&room("c"), &room("a"));
        assert_eq!(seen.known(&message("2", &key("c"), "x")), Some(true));
        assert_eq!(seen.known(&message("3", &key("a"), "x")), None);
    }
}
