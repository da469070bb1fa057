//! Makes a restored state count on above every number that its old cluster issued (guarantee S5).
//!
//! The old cluster kept running after the backup, and clients still hold its fencing tokens, revisions, sessions,
//! tickets and reply numbers. So the restored state gets a *floor*. Counters jump to it, and namespaces and outboxes
//! that are created later start at it, because the old cluster may have had them.
//!
//! Sent replies keep their numbers, so a client that resumes after one neither misses nor repeats any. They move to the
//! archive, which allows a gap. An idle outbox jumps with its next reply, so a restore does not rewrite every chat.

use std::sync::Arc;

use super::facts::{ChatName, EntryFacts, EntryRef, Outbox};
use super::levels::LEVEL_RESTORED;
use super::paged::BodyReader;
use super::state::Machine;
use super::tables::Doubt;
use crate::types::Incarnation;

impl Machine {
    /// Returns the number above which this state counts, or 0 if it was never restored.
    pub(crate) fn floor(&self) -> u64 {
        self.tables.floors.get(&()).copied().unwrap_or(0)
    }

    /// Whether a session or lock may be renewed. One from before the restore may have ended in the old cluster, which
    /// then issued higher fencing tokens. It is left to expire, because its holder may still be within its lease.
    pub(crate) fn is_renewable(&self, session: Incarnation) -> bool {
        session.0 > self.floor()
    }

    /// Raises the floor to at least `floor`. This is no command: it is applied before the new cluster's log begins.
    #[doc(hidden)]
    pub fn continue_above(&mut self, floor: u64) {
        // An earlier version would ignore the floor, so it must not join.
        self.raise_level(LEVEL_RESTORED);
        let meta = self.tables.meta;
        let tickets = self.tables.prefixes.iter().map(|(_, record)| record.tickets);
        let counters = tickets.chain([meta.fence, meta.revision, meta.incarnation]);
        let floor = counters.fold(floor, u64::max);
        self.tables.floors.insert((), floor);
        let meta = &mut self.tables.meta;
        (meta.fence, meta.revision, meta.incarnation) = (floor, floor, floor);
        let prefixes: Vec<_> = self.tables.prefixes.iter().map(|(name, _)| name.clone()).collect();
        for prefix in prefixes {
            if let Some(record) = self.tables.prefixes.get_mut(&prefix) {
                record.tickets = floor;
            }
            self.renew_call_salt(&prefix, floor);
        }
        // Otherwise a chat's next turn could continue under its old fencing token.
        let kept: Vec<_> = self.tables.kept.iter().map(|(queue, _)| queue.clone()).collect();
        for queue in kept {
            self.tables.kept.remove(&queue);
        }
        // These cannot jump later, because their senders would have read the old numbers.
        let waiting = self.tables.outboxes.matching(|outbox| outbox.sent < outbox.last);
        for (chat, mut outbox) in waiting.collect::<Vec<_>>() {
            let chat = Arc::new(chat);
            self.lift_outbox(&chat, &mut outbox);
            self.tables.outboxes.set(&chat, &outbox);
        }
    }

    /// Renumbers an outbox's unsent and future replies to lie above the floor. The caller stores `outbox`.
    pub(crate) fn lift_outbox(&mut self, chat: &Arc<ChatName>, outbox: &mut Outbox) {
        let floor = self.floor();
        if outbox.sent >= floor {
            return;
        }
        while outbox.known <= outbox.sent {
            self.archive_replies(chat, outbox);
        }
        self.index.archive_backlog.remove(chat);
        let (offset, mut reader) = (floor - outbox.sent, BodyReader::default());
        for number in (outbox.sent + 1..=outbox.last).rev() {
            let key = chat.entry(number);
            let (facts, body) = self.tables.entries.get_with_body(&key).expect("it is listed");
            let entry = facts.into_entry(reader.read(&body));
            let lifted = EntryRef { number: number + offset, ..EntryRef::from(&entry) };
            let (facts, body) = EntryFacts::of(facts.id, lifted);
            self.tables.entries.remove(&key);
            self.tables.entries.set_with_body(&chat.entry(lifted.number), &facts, &body);
        }
        if let Some(Doubt::Replies(numbers)) = self.tables.doubts.get_mut(chat) {
            numbers.iter_mut().for_each(|number| *number += offset);
        }
        let (first, last) = (floor + 1, outbox.last + offset);
        *outbox = Outbox { known: first, first, sent: floor, last, ..*outbox };
    }
}
