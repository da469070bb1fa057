//! Replies that wait to be sent, and which of them may have gone out already (guarantee G3).
//!
//! Problem: a reply is *in doubt* if it was taken from a session that may have been sending it. Its next sender has
//! to know that, or it doubles the reply; and must not assume it, or `botmesh::bot::OnUnknown::Drop` loses one that
//! nobody tried. An effect tells only who is listening at that moment. Idea: the doubt is part of the state, and is
//! read together with the replies.
//!
//! Invariants:
//! * A doubt names a reply that is not recorded as sent. It follows that reply through any number of owners and to a
//!   new key, and ends with that record.
//! * A session that was closed leaves no new doubt.
//! * A group does so from [`LEVEL_DOUBTS`] on. Of what waited when it got there, it says that it cannot tell.

use std::sync::Arc;

use super::facts::{ChatName, EntryFacts};
use super::levels::LEVEL_DOUBTS;
use super::paged::{Fetch, PackedKey};
use super::records::UnsentReplies;
use super::state::Machine;
use super::tables::Doubt;
use crate::types::{Incarnation, Prefix};

impl Machine {
    /// The outbox is taken from a session that may have been sending its next reply.
    pub(crate) fn doubt_next_reply(&mut self, chat: &Arc<ChatName>) {
        self.doubt_reply(chat, self.next_reply(chat));
    }

    fn next_reply(&self, chat: &ChatName) -> u64 {
        self.tables.outboxes.get(chat).map_or(0, |outbox| outbox.sent) + 1
    }

    /// This unsent reply may have gone out.
    pub(crate) fn doubt_reply(&mut self, chat: &Arc<ChatName>, number: u64) {
        if self.level() < LEVEL_DOUBTS {
            return;
        }
        let mut numbers = match self.tables.doubts.get(chat) {
            None => Vec::new(),
            Some(Doubt::Replies(numbers)) => numbers.clone(),
            // Events are not asked any more, so the reply that only they knew of counts as in doubt.
            Some(Doubt::Unrecorded) => vec![self.next_reply(chat)],
        };
        if let Err(place) = numbers.binary_search(&number) {
            numbers.insert(place, number);
        }
        self.tables.doubts.insert(chat.clone(), Doubt::Replies(numbers));
    }

    /// More of the outbox is recorded as sent, now up to this number.
    pub(crate) fn settle_doubts(&mut self, chat: &Arc<ChatName>, sent: u64) {
        if self.tables.doubts.len() == 0 {
            return;
        }
        if let Some(Doubt::Replies(mut numbers)) = self.tables.doubts.remove(chat) {
            numbers.retain(|number| *number > sent);
            if !numbers.is_empty() {
                self.tables.doubts.insert(chat.clone(), Doubt::Replies(numbers));
            }
        }
    }

    /// The group reaches [`LEVEL_DOUBTS`]. Nobody has recorded who had the outboxes that wait now.
    pub(crate) fn begin_doubts(&mut self) {
        let owned = self.index.holdings.values().flat_map(|held| &held.outboxes);
        for chat in owned.chain(&self.index.orphan_outboxes) {
            self.tables.doubts.insert(chat.clone(), Doubt::Unrecorded);
        }
    }

    /// As `botmesh::store::Store::unsent_replies`.
    #[doc(hidden)]
    pub fn fetch_unsent(
        &self,
        prefix: &Prefix,
        chat: &str,
        sender: Incarnation,
        after: u64,
        limit: usize,
    ) -> Fetch<Option<UnsentReplies>> {
        if self.level() < LEVEL_DOUBTS {
            return Fetch::Ready(None);
        }
        let nothing = || Fetch::Ready(Some(UnsentReplies::default()));
        let Some(prefix) = self.prefix_id(prefix) else { return nothing() };
        let name = ChatName { prefix, chat: chat.into() };
        let Some(outbox) = self.tables.outboxes.get(&name) else { return nothing() };
        if outbox.owner != Some(sender) || self.left_something(sender) {
            return nothing();
        }
        let in_doubt = match self.tables.doubts.get(&name) {
            None => Vec::new(),
            Some(Doubt::Replies(numbers)) => numbers.clone(),
            Some(Doubt::Unrecorded) => return Fetch::Ready(None),
        };
        let after = after.max(outbox.sent);
        if after >= outbox.last {
            return nothing();
        }
        let name = Arc::new(name);
        let listed = self.tables.entries.range_within(&name.entry(after + 1), name.pack());
        let waiting = listed.take((outbox.last - after) as usize).filter(|(entry, _)| entry.unsent);
        Fetch::all(waiting.take(limit).collect(), EntryFacts::into_entry)
            .map(|entries| Some(UnsentReplies { entries, in_doubt }))
    }

    /// What must hold of doubts.
    pub(crate) fn check_doubts(&self) {
        for (chat, doubt) in self.tables.doubts.iter() {
            let outbox = self.tables.outboxes.get(chat);
            assert!(
                outbox.is_some_and(|outbox| outbox.sent < outbox.last),
                "{chat:?} has no unsent reply"
            );
            let Doubt::Replies(numbers) = doubt else { continue };
            assert!(!numbers.is_empty() && numbers.is_sorted_by(|a, b| a < b), "{chat:?}");
            for number in numbers {
                let entry = self.tables.entries.get(&chat.entry(*number));
                assert!(
                    entry.is_some_and(|entry| entry.unsent),
                    "{chat:?}: reply {number} must be unsent"
                );
            }
        }
    }
}
