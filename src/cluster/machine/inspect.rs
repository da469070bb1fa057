//! Reads for the console. Each has a limit, because applies wait while it runs.

use super::command::{QueueKind, RowKey};
use super::facts::ChatName;
use super::index::turn_of;
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::{Incarnation, Prefix, Revision, TicketId};

/// A ticket in a chat's queue.
#[derive(Clone, Copy, Debug)]
pub struct QueuedTicket {
    pub ticket: TicketId,
    pub owner: Option<Incarnation>,
    pub is_granted: bool,
    /// The failed attempts at its message, or `None` if it has no journaled message.
    pub attempts: Option<u32>,
}

impl Machine {
    /// Returns the keys and revisions of up to `limit` rows that follow `after` and start with `stem`. Rows that have
    /// expired but were not swept yet are included, so that the work is limited.
    #[doc(hidden)]
    pub fn row_keys(&self, after: &RowKey, stem: &str, limit: usize) -> Vec<(String, Revision)> {
        let rows = self.tables.rows.range(after).skip_while(|(key, ..)| key == after);
        let rows = rows.take_while(|(key, ..)| {
            key.table == after.table && key.prefix == after.prefix && key.key.starts_with(stem)
        });
        rows.take(limit).map(|(key, row, _)| (key.key, row.revision)).collect()
    }

    /// Returns up to `limit` rooms that follow `after` and have an outbox.
    #[doc(hidden)]
    pub fn outbox_rooms(&self, prefix: &Prefix, after: &str, limit: usize) -> Vec<String> {
        let Some(prefix) = self.prefix_id(prefix) else { return Vec::new() };
        let first = ChatName { prefix, chat: after.into() };
        let names = self.tables.outboxes.range(&first).map(|(name, ..)| name);
        let names = names.skip_while(|name| *name == first);
        let names = names.take_while(|name| name.prefix == prefix).take(limit);
        names.map(|name| name.chat.to_string()).collect()
    }

    /// Returns the chats among the first `limit` queues, which are in use or were used recently.
    #[doc(hidden)]
    pub fn recent_chats(&self, prefix: &Prefix, limit: usize) -> Vec<String> {
        let queues = self.tables.queues.iter().take(limit).map(|(queue, _)| queue);
        let turns = queues.filter(|queue| queue.kind == QueueKind::Turn && queue.prefix == *prefix);
        turns.map(|queue| queue.name.clone()).collect()
    }

    /// Returns the length of a chat's queue and its first `limit` tickets, or `None` if the queue is not remembered.
    #[doc(hidden)]
    pub fn chat_queue(
        &self,
        prefix: &Prefix,
        chat: &str,
        limit: usize,
    ) -> Option<(usize, Vec<QueuedTicket>)> {
        let line = &self.tables.queues.get(&turn_of(prefix, chat))?.line;
        let prefix = self.prefix_id(prefix)?;
        let tickets = line.iter().take(limit).map(|&ticket| {
            let key = TicketKey { prefix, ticket };
            let live = self.live_ticket(key);
            let attempts = self.tables.journal.get(&key).map(|record| record.attempts);
            QueuedTicket { ticket, owner: live.owner, is_granted: live.grant.is_some(), attempts }
        });
        Some((line.len(), tickets.collect()))
    }

    /// Returns `true` if this ticket's message has not been acknowledged or dead-lettered.
    #[doc(hidden)]
    pub fn is_journaled(&self, prefix: &Prefix, ticket: TicketId) -> bool {
        let key = self.prefix_id(prefix).map(|prefix| TicketKey { prefix, ticket });
        key.is_some_and(|key| self.tables.journal.contains(&key))
    }

    /// Returns the numbers of a room's last sent entry and of its last entry, if it has an outbox.
    #[doc(hidden)]
    pub fn outbox_progress(&self, prefix: &Prefix, room: &str) -> Option<(u64, u64)> {
        let name = ChatName { prefix: self.prefix_id(prefix)?, chat: room.into() };
        self.tables.outboxes.get(&name).map(|outbox| (outbox.sent, outbox.last))
    }
}
