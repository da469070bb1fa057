//! Message ids seen: what makes a message a duplicate.
//!
//! What was seen is remembered by digest for a time and up to a number; a message that was not
//! taken because a bound was met is not remembered, so that it may come again.
//!
//! Problem: many platforms count their messages within a chat, so an id names a message only together
//! with its chat; but a chat's key may change (see [`super::rekey`]), and below [`LEVEL_CHAT_IDS`] the
//! chat was left out. Idea: an id is remembered with its chat's key, and looked for under every key that
//! the chat has had lately. One that was remembered without a chat is this message where the body is
//! the same, for the body names the chat.

use super::command::Admit;
use super::digest;
use super::digest::Digest;
use super::encoding::{decode, encode};
use super::facts::{SeenMessage, keys_row};
use super::levels::LEVEL_CHAT_IDS;
use super::limits::SWEEP_MAX;
use super::reply::Effect;
use super::state::Machine;
use crate::types::Prefix;

/// Keys of one chat under which its messages are looked for. Part of what an entry means.
const KEYS_MAX: usize = 8;

/// What a message is recognised by.
pub(crate) struct Marks {
    /// The digest it is remembered under.
    pub(crate) own: Digest,
    /// Those of the other keys its chat has had.
    others: Vec<Digest>,
    /// The one without a chat, where such may be remembered.
    without_chat: Option<Digest>,
    /// Hash of the body.
    pub(crate) body: u64,
}

impl Marks {
    /// Whether it is one of these, all of them remembered under this level.
    pub(crate) fn is_among(&self, digests: &std::collections::BTreeSet<Digest>) -> bool {
        std::iter::once(&self.own).chain(&self.others).any(|digest| digests.contains(digest))
    }
}

/// The digest of a message's id in the chat with this key.
pub(crate) fn digest_with_chat(prefix: &Prefix, message: &Admit, chat: &str) -> Digest {
    digest::of_parts(&[prefix.as_str(), &message.channel, &message.id, chat].map(str::as_bytes))
}

impl Machine {
    pub(crate) fn marks_of(&self, prefix: &Prefix, message: &Admit) -> Marks {
        let parts = [prefix.as_str(), &message.channel, &message.id].map(str::as_bytes);
        let body = digest::short(&message.body);
        let without_chat = || digest::of_parts(&parts);
        if self.level() < LEVEL_CHAT_IDS {
            return Marks { own: without_chat(), others: Vec::new(), without_chat: None, body };
        }
        let of = |chat: &str| digest_with_chat(prefix, message, chat);
        let others = self.other_keys(prefix, &message.chat);
        Marks {
            own: of(&message.chat),
            others: others.iter().map(|chat| of(chat)).collect(),
            without_chat: self.may_know_ids_without_chats().then(without_chat),
            body,
        }
    }

    /// It spares a lookup that would find nothing, so nodes need not agree on it.
    fn may_know_ids_without_chats(&self) -> bool {
        let from = self.progress.ids_with_chats_from;
        self.index.seen.first().is_some_and(|(oldest, _)| from.is_none_or(|from| oldest < from))
    }

    /// Whether a message was seen, and then whether its body was the same, as far as one can tell.
    /// `is_kept` may leave out what is about to be forgotten.
    pub(crate) fn seen(
        &self,
        marks: &Marks,
        is_kept: impl Fn(&SeenMessage) -> bool,
    ) -> Option<bool> {
        let find = |digest: &Digest| {
            let seen = self.tables.seen.get(digest);
            seen.filter(|seen| !self.is_forgotten(seen.seen_ms) && is_kept(seen))
        };
        if let Some(seen) = find(&marks.own) {
            return Some(seen.body == marks.body);
        }
        // The body names the other key, so it has to be another one.
        if marks.others.iter().any(|digest| find(digest).is_some()) {
            return Some(true);
        }
        let without_chat = marks.without_chat.as_ref().and_then(find)?;
        (without_chat.body == marks.body).then_some(true)
    }

    fn is_forgotten(&self, seen_ms: u64) -> bool {
        let meta = &self.tables.meta;
        seen_ms.saturating_add(meta.limits.dedupe_ms) <= meta.now_ms
    }

    pub(crate) fn remember(&mut self, marks: &Marks) {
        self.tables.meta.seen += 1;
        let order = self.tables.meta.seen;
        if self.level() >= LEVEL_CHAT_IDS {
            self.progress.ids_with_chats_from.get_or_insert(order);
        }
        let seen = SeenMessage { body: marks.body, seen_ms: self.tables.meta.now_ms, order };
        if let Some(old) = self.tables.seen.set_with_body(&marks.own, &seen, &[]) {
            self.index.seen.remove(old.order);
        }
        self.index.seen.push(order, marks.own);
        // One comes, one goes. Where the bound became smaller, the rest goes by and by.
        if self.seen_too_many()
            && let Some((digest, _)) = self.oldest_seen()
        {
            self.forget(&digest);
        }
    }

    fn seen_too_many(&self) -> bool {
        self.tables.seen.len() > u64::from(self.tables.meta.limits.dedupe_ids_max)
    }

    pub(crate) fn oldest_seen(&self) -> Option<(Digest, SeenMessage)> {
        let (order, stem) = self.index.seen.first()?;
        let mut from = Digest::default();
        from[..stem.len()].copy_from_slice(&stem);
        let mut found = self.tables.seen.range(&from).map(|(digest, seen, _)| (digest, seen));
        found.find(|(_, seen)| seen.order == order)
    }

    fn forget(&mut self, digest: &Digest) {
        if let Some(seen) = self.tables.seen.remove(digest) {
            self.index.seen.remove(seen.order);
        }
    }

    pub(crate) fn sweep_seen(&mut self) {
        for _ in 0..SWEEP_MAX {
            let Some((digest, seen)) = self.oldest_seen() else { return };
            if !self.is_forgotten(seen.seen_ms) && !self.seen_too_many() {
                return;
            }
            self.forget(&digest);
        }
    }

    /// A chat's key changes: its messages stay known under both keys, as long as their ids are.
    pub(crate) fn remember_move(
        &mut self,
        prefix: &Prefix,
        from: &str,
        to: &str,
        effects: &mut Vec<Effect>,
    ) {
        if self.level() < LEVEL_CHAT_IDS {
            return;
        }
        let mut keys: Vec<String> = Vec::new();
        for key in [to, from] {
            let all = std::iter::once(key.to_owned()).chain(self.keys_with(prefix, key));
            for key in all {
                if !keys.contains(&key) {
                    keys.push(key);
                }
            }
        }
        keys.truncate(KEYS_MAX);
        let (value, time) = (encode(&keys), self.tables.meta.limits.dedupe_ms);
        for key in &keys {
            let row = keys_row(prefix, key);
            let lasts = self.tables.meta.now_ms.saturating_add(time / 2);
            let known = self.live_row(&row).is_some_and(|row| {
                row.inline == value && row.expires_ms.is_some_and(|ends| ends > lasts)
            });
            if !known {
                self.put_row(&row, &value, Some(time), effects);
            }
        }
    }

    /// All keys that are known to be the same chat's as this very one.
    fn keys_with(&self, prefix: &Prefix, key: &str) -> Vec<String> {
        let row = self.live_row(&keys_row(prefix, key));
        row.and_then(|row| decode(&row.inline).ok()).unwrap_or_default()
    }

    /// The other keys a chat has had, by itself or with its room.
    fn other_keys(&self, prefix: &Prefix, chat: &str) -> Vec<String> {
        if self.index.keys_rows == 0 {
            return Vec::new();
        }
        let rooms = chat.rmatch_indices(':').map(|(at, _)| at);
        // A channel as such has one key.
        let rooms = rooms.filter(|at| chat[..*at].contains(':'));
        let mut others = Vec::new();
        for at in std::iter::once(chat.len()).chain(rooms) {
            let (room, rest) = chat.split_at(at);
            let keys = self.keys_with(prefix, room).into_iter().take(KEYS_MAX);
            others.extend(keys.filter(|key| key != room).map(|key| key + rest));
        }
        others
    }
}
