//! Outboxes: what a chat was told, in order, and who has yet to send it (guarantee G3).
//!
//! Entries of a chat are numbered from 1, without gaps except after a [restore](super::restored).
//! `first..=last` are listed; those above `sent`
//! wait to be sent, one after another, by one session: the outbox's *owner*. It stays the same while
//! anything is unsent, so sends of a later turn queue behind those of an earlier one (guarantee E2). An
//! entry that only has to be listed counts as sent once those before it are.
//!
//! The ids of all listed entries and of the newest [`IDS_MAX`] are known, so a step that runs again adds
//! nothing. Sent entries and their ids move on to the [archive](super::archive).

use std::sync::Arc;

use super::command::{Outgoing, SessionKind};
use super::commit::Acting;
use super::digest::Digest;
use super::encoding::ShortBytes;
use super::facts::{ChatName, EntryFacts, EntryRef, Outbox, PrefixId, pack_entry, send_digest};
use super::index::SEARCHED_IDS_MAX;
use super::paged::{BodyReader, Fetch, PackedKey, unpack};
use super::records::OutboxEntry;
use super::reply::{Effect, Reply};
use super::state::Machine;
use super::tables::Tables;
use crate::types::{Incarnation, Prefix};

/// How many ids of a chat's newest entries are known, listed or not.
pub(crate) const IDS_MAX: u64 = 1_000;
// So forgetting ids never makes an outbox short enough to be searched again.
const _: () = assert!(IDS_MAX > SEARCHED_IDS_MAX);

impl Tables {
    /// The ids that an outbox knows.
    pub(crate) fn known_ids(
        &self,
        chat: &Arc<ChatName>,
        outbox: &Outbox,
    ) -> impl Iterator<Item = Digest> + use<'_> {
        let (unlisted, listed) = (outbox.first - outbox.known, outbox.last + 1 - outbox.first);
        // A table is not looked into for nothing.
        let old = (unlisted > 0).then(|| {
            self.sent_ids.encoded_facts(&chat.entry(outbox.known)).take(unlisted as usize)
        });
        let new = (listed > 0)
            .then(|| self.entries.encoded_facts(&chat.entry(outbox.first)).take(listed as usize));
        let all = old.into_iter().flatten().chain(new.into_iter().flatten());
        all.filter_map(|facts| facts.first_chunk().copied())
    }

    /// Whether every outbox has the entries and ids that it counts.
    pub(crate) fn outboxes_are_whole(&self) -> bool {
        let mut unlisted = self.sent_ids.iter_packed().map(|(key, _)| key);
        let mut listed = self.entries.iter_packed().map(|(key, _)| key);
        self.outboxes.iter_packed().all(|(chat, facts)| {
            let Outbox { known, first, last, .. } = unpack(facts);
            let is =
                |key: Option<ShortBytes>, number| key == Some(pack_entry(chat.clone(), number));
            last.checked_add(1).is_some_and(|next| (known..=next).contains(&first))
                && (known..first).all(|number| is(unlisted.next(), number))
                && (first..=last).all(|number| is(listed.next(), number))
        })
    }
}

impl Machine {
    /// Adds an entry the draft found room for. The prefix is interned.
    pub(crate) fn send(
        &mut self,
        acting: &Acting,
        prefix: &Prefix,
        chat: &str,
        send: &Outgoing,
        effects: &mut Vec<Effect>,
    ) {
        let prefix_id = self.prefix_id(prefix).expect("the caller interned it");
        let name = Arc::new(ChatName { prefix: prefix_id, chat: chat.into() });
        let entry = EntryRef {
            number: 0,
            id: &send.id,
            in_reply_to: &send.in_reply_to,
            body: &send.body,
            fence: acting.fence,
            turn_seq: send.turn_seq,
            unsent: send.deliver,
            keep: send.keep,
        };
        let sender = self.sender(acting, prefix_id, prefix, chat);
        self.append(&name, prefix, entry, sender, effects);
    }

    /// Adds an entry at the end of a chat's outbox, unless its id is known there. `sender` is to send
    /// it where nobody is to send yet. Returns its number, if it was added.
    pub(crate) fn append(
        &mut self,
        name: &Arc<ChatName>,
        prefix: &Prefix,
        entry: EntryRef<'_>,
        sender: Option<Incarnation>,
        effects: &mut Vec<Effect>,
    ) -> Option<u64> {
        let EntryRef { unsent: deliver, keep, .. } = entry;
        self.reap_outbox(name, effects);
        let (id, found) = (send_digest(name, entry.id), self.tables.outboxes.get(name));
        if found.is_some_and(|outbox| self.knows_id(name, &outbox, &id)) {
            return None;
        }
        let mut outbox = found.unwrap_or(Outbox { first: 1, known: 1, ..Outbox::default() });
        self.lift_outbox(name, &mut outbox);
        if outbox.ids() == SEARCHED_IDS_MAX {
            self.index.send_ids.extend(self.tables.known_ids(name, &outbox));
        }
        if outbox.ids() >= SEARCHED_IDS_MAX {
            self.index.send_ids.insert(id);
        }
        if keep > outbox.keep && found.is_some() {
            self.cut_unlisted_replies(name, &outbox);
        }
        outbox.last += 1;
        outbox.keep = keep;
        let number = outbox.last;
        let was_idle = outbox.sent + 1 == number;
        if was_idle && !deliver {
            outbox.sent = number;
        }
        let (facts, body) = EntryFacts::of(id, EntryRef { number, ..entry });
        self.tables.entries.set_with_body(&name.entry(number), &facts, &body);
        let owner = outbox.owner;
        outbox.owner = owner.or(sender.filter(|_| deliver));
        self.trim_and_store(name, outbox);
        effects.push(Effect::Replied { prefix: prefix.clone(), chat: name.chat.to_string() });
        match (deliver, owner) {
            (true, None) => {
                self.index.orphan_outboxes.remove(name);
                self.tell_outbox_owner(name, sender, effects);
            }
            (true, Some(session)) => {
                let (prefix, chat) = (prefix.clone(), name.chat.to_string());
                effects.push(Effect::OutboxReady { session, prefix, chat });
            }
            (false, _) => {}
        }
        Some(number)
    }

    pub(crate) fn knows_id(&self, chat: &Arc<ChatName>, outbox: &Outbox, id: &Digest) -> bool {
        let is_recent = if outbox.ids() > SEARCHED_IDS_MAX {
            self.index.send_ids.contains(id)
        } else {
            self.tables.known_ids(chat, outbox).any(|known| known == *id)
        };
        is_recent || self.has_archived_id(chat, outbox, id)
    }

    /// Who is to send: its channel's owner, else the replica that commits, else any.
    fn sender(
        &self,
        acting: &Acting,
        prefix_id: PrefixId,
        prefix: &Prefix,
        chat: &str,
    ) -> Option<Incarnation> {
        if self.owning_lead(prefix_id, chat).is_some() {
            return self.pick_replica(prefix_id, chat);
        }
        let committer = acting.session.filter(|session| {
            let session = self.tables.sessions.get(session);
            session.is_some_and(|s| s.kind == SessionKind::Replica && s.prefix == *prefix)
        });
        committer.or_else(|| self.pick_replica(prefix_id, chat))
    }

    /// Gives an outbox with unsent entries, that has no owner or whose owner has ended, another.
    pub(crate) fn set_outbox_owner(
        &mut self,
        chat: &Arc<ChatName>,
        owner: Option<Incarnation>,
        effects: &mut Vec<Effect>,
    ) {
        let outbox = self.tables.outboxes.get(chat).expect("an owned outbox exists");
        self.tables.outboxes.set(chat, &Outbox { owner, ..outbox });
        self.tell_outbox_owner(chat, owner, effects);
    }

    fn tell_outbox_owner(
        &mut self,
        chat: &Arc<ChatName>,
        owner: Option<Incarnation>,
        effects: &mut Vec<Effect>,
    ) {
        match owner.and_then(|owner| Some((owner, self.index.holdings.get_mut(&owner)?))) {
            Some((session, holdings)) => {
                holdings.outboxes.insert(chat.clone());
                self.outbox_ready(chat, session, effects);
            }
            None => drop(self.index.orphan_outboxes.insert(chat.clone())),
        }
    }

    fn outbox_ready(&self, chat: &ChatName, session: Incarnation, effects: &mut Vec<Effect>) {
        let prefix = self.tables.sessions.get(&session).map(|session| session.prefix.clone());
        let prefix = prefix.expect("outboxes belong to live sessions of their prefix");
        effects.push(Effect::OutboxReady { session, prefix, chat: chat.chat.to_string() });
    }

    pub(crate) fn mark_sent(
        &mut self,
        prefix: &Prefix,
        chat: &str,
        up_to: u64,
        session: Incarnation,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let Some(prefix_id) = self.acting(session, prefix) else { return Reply::SessionExpired };
        let chat = Arc::new(ChatName { prefix: prefix_id, chat: chat.into() });
        self.reap_outbox(&chat, effects);
        let Some(mut outbox) = self.tables.outboxes.get(&chat) else { return Reply::NotYours };
        if outbox.owner != Some(session) {
            return Reply::NotYours;
        }
        let (mut sent, last) = (outbox.sent, outbox.last);
        if outbox.keep == 0 {
            // These are taken out below, so they need no change.
            sent = sent.max(up_to.min(last));
        }
        while sent < last {
            let key = chat.entry(sent + 1);
            let entry = self.tables.entries.get(&key).expect("unsent entries are listed");
            if entry.unsent {
                if sent >= up_to {
                    break;
                }
                self.tables.entries.set(&key, &EntryFacts { unsent: false, ..entry });
            }
            sent += 1;
        }
        if sent > outbox.sent {
            self.settle_doubts(&chat, sent);
        }
        outbox.sent = sent;
        if sent == last {
            outbox.owner = None;
            if let Some(holdings) = self.index.holdings.get_mut(&session) {
                holdings.outboxes.remove(&chat);
            }
        }
        self.trim_and_store(&chat, outbox);
        if sent < last {
            self.outbox_ready(&chat, session, effects);
        }
        Reply::Done
    }

    /// Takes entries that are no longer listed out, and forgets ids that are too old.
    fn trim_and_store(&mut self, chat: &Arc<ChatName>, outbox: Outbox) {
        let Outbox { last, first, known, .. } = outbox;
        let listed = first.max(outbox.listed_from());
        let remembered = known.max((last + 1).saturating_sub(IDS_MAX)).min(listed);
        for number in first..listed {
            let key = chat.entry(number);
            let entry = self.tables.entries.remove(&key).expect("a listed entry exists");
            self.tables.sent_ids.set(&key, &entry.id);
        }
        for number in known..remembered {
            let key = chat.entry(number);
            let digest = self.tables.sent_ids.remove(&key).expect("a known id is stored");
            self.index.send_ids.remove(&digest);
        }
        let mut outbox = Outbox { first: listed, known: remembered, ..outbox };
        self.archive(chat, &mut outbox);
        self.tables.outboxes.set(chat, &outbox);
    }

    /// The session that is to send what a chat's outbox holds.
    pub fn outbox_owner(&self, prefix: &Prefix, chat: &str) -> Option<Incarnation> {
        let name = ChatName { prefix: self.prefix_id(prefix)?, chat: chat.into() };
        self.tables.outboxes.get(&name)?.owner.filter(|owner| !self.left_something(*owner))
    }

    /// A chat's listed outbox entries with a number above `after`, in order. On a node, they may have to be read
    /// from disk.
    pub fn outbox(
        &self,
        prefix: &Prefix,
        chat: &str,
        after: u64,
        limit: usize,
    ) -> Vec<OutboxEntry> {
        self.fetch_outbox(prefix, chat, after, limit).wait()
    }

    #[doc(hidden)]
    pub fn fetch_outbox(
        &self,
        prefix: &Prefix,
        chat: &str,
        after: u64,
        limit: usize,
    ) -> Fetch<Vec<OutboxEntry>> {
        self.fetch_outbox_within(prefix, chat, after, limit, usize::MAX)
    }

    /// As [`Machine::fetch_outbox`], but stops at the entry or segment with which `bytes` are reached.
    #[doc(hidden)]
    pub fn fetch_outbox_within(
        &self,
        prefix: &Prefix,
        chat: &str,
        after: u64,
        limit: usize,
        bytes: usize,
    ) -> Fetch<Vec<OutboxEntry>> {
        let Some(prefix) = self.prefix_id(prefix) else { return Fetch::Ready(Vec::new()) };
        self.fetch_entries(&Arc::new(ChatName { prefix, chat: chat.into() }), after, limit, bytes)
    }

    pub(crate) fn fetch_entries(
        &self,
        chat: &Arc<ChatName>,
        after: u64,
        limit: usize,
        bytes: usize,
    ) -> Fetch<Vec<OutboxEntry>> {
        let Some(outbox) = self.tables.outboxes.get(chat) else { return Fetch::Ready(Vec::new()) };
        let from = after.saturating_add(1).max(self.tables.listed_from(chat, &outbox));
        // Takes `count` entries of `len` bytes if there is room for any.
        let mut room = (limit, bytes.max(1));
        let mut take = |count: u64, len: usize| {
            let has_room = room.0 > 0 && room.1 > 0;
            room = (room.0.saturating_sub(count as usize), room.1.saturating_sub(len));
            has_room
        };
        let mut segments = Vec::new();
        if from < outbox.first {
            for (first, segment, body) in self.tables.archived_replies.segments(chat, from) {
                let skipped = from.saturating_sub(first);
                if !take(segment.count - skipped, body.len()) {
                    break;
                }
                segments.push((skipped, body));
            }
        }
        let recent = self.tables.entries.range_within(&chat.entry(from), chat.pack());
        let recent: Vec<_> = recent.take_while(|(_, body)| take(1, body.len())).collect();
        let needs_disk = segments.iter().any(|(_, body)| body.is_on_disk())
            || recent.iter().any(|(_, body)| body.is_on_disk());
        Fetch::new(needs_disk, move || {
            let (mut entries, mut reader) = (Vec::new(), BodyReader::default());
            for (skipped, body) in &segments {
                let replies = EntryFacts::replies(EntryFacts::skip(reader.read(body), *skipped));
                entries.extend(replies.take(limit - entries.len()));
            }
            entries.extend(recent.iter().map(|(facts, body)| facts.into_entry(reader.read(body))));
            entries
        })
    }
}
