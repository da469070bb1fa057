//! Chats whose key changes (guarantee B2): a group becomes a supergroup, a number another number.
//!
//! Problem: what is kept of a chat stands under its key in half a dozen tables, messages wait and a
//! turn may be at work. Idea: one command moves all of it, or nothing.
//!
//! What holds:
//! * A key takes what lies below it along: with a room, all its participants.
//! * Messages wait in the order of their tickets, whichever key they came under.
//! * Whoever has the old key's turn loses it, and is told: writes under it name a queue that is
//!   gone. Its message has had no effect and is granted again under the new key; that counts as no
//!   attempt. The turn of the new key stays where it is still first in line.
//! * Tickets without a journaled message end: whoever waits by one would act under the old key.
//! * Nothing remembers who held the old key, so no replica's memory of it is fresh (guarantee C2).
//! * What waits, and what is still to be sent, is whose the new key's is, where its channel has an owner (from
//!   [`LEVEL_REKEY_HOME`] on; before, it stayed with whoever had it).
//! * It may read from disk: the bodies of the rows and replies that it moves.
//! * Where both keys have a row, nothing is done, or the new key's stays: the caller says which.

use std::sync::Arc;

use super::command::{QueueKey, QueueKind, RowKey, Table};
use super::facts::{ChatName, PrefixId};
use super::levels::LEVEL_REKEY_HOME;
use super::limits::check_key;
use super::records::OutboxEntry;
use super::reply::{Effect, Grant, Limit, Reply};
use super::state::Machine;
use super::tables::{Doubt, TicketKey};
use crate::types::Prefix;

/// What is below a key, under another.
struct Move<'a> {
    prefix: &'a Prefix,
    from: &'a str,
    to: &'a str,
}

impl Move<'_> {
    /// The new name of what stands under the key or below it.
    fn of(&self, name: &str) -> Option<String> {
        let rest = name.strip_prefix(self.from)?;
        (rest.is_empty() || rest.starts_with(':')).then(|| format!("{}{rest}", self.to))
    }
}

impl Machine {
    pub(crate) fn rekey(
        &mut self,
        prefix: &Prefix,
        (from, to): (&str, &str),
        users: &[(String, String)],
        keep_new: bool,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let Some(prefix_id) = self.prefix_id(prefix) else { return Reply::Done };
        let way = Move { prefix, from, to };
        let back = Move { prefix, from: to, to: from };
        if from == to {
            return Reply::Done;
        }
        // A key and one below it are not two chats.
        if way.of(to).is_some() || back.of(from).is_some() {
            return Reply::Stale;
        }
        self.reap_for_move(prefix_id, &way, effects);
        let rows = self.rows_to_move(&way, users);
        let queues = self.queues_to_move(&way);
        if let Err(limit) = self.check_move(&rows, &queues) {
            return Reply::Full(limit);
        }
        let both = |(old, new): &&(RowKey, RowKey)| {
            self.live_row(old).is_some() && self.live_row(new).is_some()
        };
        if !keep_new && let Some((_, row)) = rows.iter().find(both) {
            return Reply::Taken { row: row.clone() };
        }
        for (old, new) in &rows {
            self.move_row(old, new, effects);
        }
        self.move_deadlines(prefix, from, |chat| way.of(chat), effects);
        for (queue, name) in queues {
            self.move_queue(&queue, name, effects);
        }
        for (chat, name) in self.outboxes_to_move(prefix_id, &way) {
            self.move_outbox(prefix, &chat, name, effects);
        }
        self.move_dead(prefix_id, |chat| way.of(chat));
        self.remember_move(prefix, from, to, effects);
        Reply::Done
    }

    /// What moves is nobody's who has ended, and neither is what it moves to.
    fn reap_for_move(&mut self, prefix: PrefixId, way: &Move<'_>, effects: &mut Vec<Effect>) {
        if !self.is_ending() {
            return;
        }
        for (queue, name) in self.queues_to_move(way) {
            let to = QueueKey { name, ..QueueKey::clone(&queue) };
            self.reap(&queue, effects);
            self.reap(&to, effects);
        }
        for (chat, _) in self.outboxes_to_move(prefix, way) {
            self.reap_outbox(&chat, effects);
        }
    }

    fn check_move(
        &self,
        rows: &[(RowKey, RowKey)],
        queues: &[(Arc<QueueKey>, String)],
    ) -> Result<(), Limit> {
        for (_, new) in rows {
            check_key(&new.key)?;
        }
        let max = u64::from(self.tables.meta.limits.tickets_per_queue_max);
        for (queue, name) in queues {
            check_key(name)?;
            let new = QueueKey { name: name.clone(), ..QueueKey::clone(queue) };
            if self.durable_line(queue).len() as u64 + self.line_len(&new) > max {
                return Err(Limit::TicketsPerQueue);
            }
        }
        Ok(())
    }

    /// Rows under the old key that have not ended, with their new keys.
    fn rows_to_move(&self, way: &Move<'_>, users: &[(String, String)]) -> Vec<(RowKey, RowKey)> {
        let mut moves = Vec::new();
        for table in [Table::Checkpoint, Table::Chat] {
            let key = |key: &str| RowKey { table, prefix: way.prefix.clone(), key: key.to_owned() };
            let found = self.tables.rows.range(&key(way.from));
            let within = |row: &RowKey| {
                row.table == table && row.prefix == *way.prefix && row.key.starts_with(way.from)
            };
            let found = found.map(|(row, ..)| row).take_while(within);
            moves.extend(found.filter_map(|row| Some((row.clone(), key(&way.of(&row.key)?)))));
        }
        let user = |name: &String| RowKey {
            table: Table::User,
            prefix: way.prefix.clone(),
            key: name.clone(),
        };
        moves.extend(users.iter().map(|(old, new)| (user(old), user(new))));
        moves.retain(|(old, new)| old != new && self.live_row(old).is_some());
        moves
    }

    fn queues_to_move(&self, way: &Move<'_>) -> Vec<(Arc<QueueKey>, String)> {
        let queues = self.tables.queues.iter().map(|(queue, _)| queue);
        let turns =
            queues.filter(|queue| queue.kind == QueueKind::Turn && queue.prefix == *way.prefix);
        let mut found: Vec<_> =
            turns.filter_map(|queue| Some((queue.clone(), way.of(&queue.name)?))).collect();
        // Hashed: every node has them in another order.
        found.sort();
        found
    }

    fn outboxes_to_move(&self, prefix: PrefixId, way: &Move<'_>) -> Vec<(Arc<ChatName>, String)> {
        let first = ChatName { prefix, chat: way.from.into() };
        let chats = self.tables.outboxes.range(&first).map(|(chat, ..)| chat);
        let chats =
            chats.take_while(|chat| chat.prefix == prefix && chat.chat.starts_with(way.from));
        chats.filter_map(|chat| way.of(&chat.chat).map(|name| (Arc::new(chat), name))).collect()
    }

    /// Tickets of a queue that have a journaled message.
    fn durable_line(&self, queue: &QueueKey) -> Vec<TicketKey> {
        self.line_of(queue).into_iter().filter(|key| self.tables.journal.contains(key)).collect()
    }

    fn line_of(&self, queue: &QueueKey) -> Vec<TicketKey> {
        let Some(prefix) = self.prefix_id(&queue.prefix) else { return Vec::new() };
        let line = self.tables.queues.get(queue).into_iter().flat_map(|record| record.line.iter());
        line.map(|ticket| TicketKey { prefix, ticket: *ticket }).collect()
    }

    /// Moves a row, with a revision of its own and what is left of its time. The one that is there
    /// stays.
    fn move_row(&mut self, old: &RowKey, new: &RowKey, effects: &mut Vec<Effect>) {
        let Some(row) = self.row(old) else { return };
        self.delete_row(old, effects);
        if self.live_row(new).is_none() {
            let now_ms = self.tables.meta.now_ms;
            let ttl_ms = row.expires_ms.map(|expires| expires.saturating_sub(now_ms));
            self.put_row(new, &row.value, ttl_ms, effects);
        }
    }

    fn move_queue(&mut self, from: &Arc<QueueKey>, name: String, effects: &mut Vec<Effect>) {
        let durable = self.durable_line(from);
        for key in self.line_of(from) {
            self.tell_revoked(key, effects);
            if !durable.contains(&key) {
                self.end_ticket(key, effects);
            }
        }
        let to = QueueKey { name, ..QueueKey::clone(from) };
        let mut shared = None;
        for key in durable {
            self.ungrant(key);
            let to = shared.insert(self.join_line(&to, key.ticket).0);
            self.live_ticket_mut(key).queue = to.clone();
            let message = self.tables.journal.get_mut(&key).expect("it is durable");
            Arc::make_mut(message).chat.clone_from(&to.name);
        }
        if let Some(record) = self.tables.queues.remove(from)
            && record.idle > 0
        {
            self.index.idle.remove(record.idle);
        }
        self.tables.kept.remove(from);
        if let Some(to) = shared {
            self.grant_first(&to, effects);
        }
    }

    /// Tells whoever is at work under a ticket's turn that it is about to lose it.
    fn tell_revoked(&self, key: TicketKey, effects: &mut Vec<Effect>) {
        let found = self.live_ticket(key);
        if let (Some(session), Some(Grant { fence, .. })) = (found.owner, found.grant) {
            effects.push(Effect::Revoked { session, ticket: key.ticket, fence });
        }
    }

    /// Takes the turn from a ticket that is not the first any more, and gives it to the one that is.
    fn grant_first(&mut self, queue: &Arc<QueueKey>, effects: &mut Vec<Effect>) {
        for key in self.line_of(queue).into_iter().skip(1) {
            if self.live_ticket(key).grant.is_none() {
                continue;
            }
            self.tell_revoked(key, effects);
            match self.tables.journal.contains(&key) {
                true => self.ungrant(key),
                false => drop(self.end_ticket(key, effects)),
            }
        }
        if self.level() >= LEVEL_REKEY_HOME {
            let line = self.line_of(queue);
            self.assign_to_channel_owner(line, Vec::new(), effects);
        }
        self.grant_head(queue, effects);
    }

    /// Moves what is listed and what is still to be sent behind what the new chat has. Ids that were
    /// forgotten from the list are forgotten: a reply's id names its chat, so they never come again.
    fn move_outbox(
        &mut self,
        prefix: &Prefix,
        from: &Arc<ChatName>,
        name: String,
        effects: &mut Vec<Effect>,
    ) {
        if self.tables.outboxes.get(from).is_some_and(|outbox| outbox.owner.is_some()) {
            self.doubt_next_reply(from);
        }
        let doubt = self.tables.doubts.remove(from);
        let (entries, owner) = self.take_outbox(from);
        let to = Arc::new(ChatName { prefix: from.prefix, chat: name.into() });
        let unsent = |entry: &OutboxEntry| entry.unsent;
        let waits = self.tables.outboxes.get(&to).is_some_and(|outbox| outbox.sent < outbox.last);
        let is_owned =
            self.level() >= LEVEL_REKEY_HOME && self.owning_lead(to.prefix, &to.chat).is_some();
        let owner = if is_owned { self.pick_replica(to.prefix, &to.chat) } else { owner };
        if entries.iter().any(unsent)
            && !waits
            && let Some(session) = owner
        {
            // The first may be under way already, in the old chat.
            let chat = to.chat.to_string();
            effects.push(Effect::OutboxAdopted { session, prefix: prefix.clone(), chat });
        }
        let sender = owner.or_else(|| self.pick_replica(to.prefix, &to.chat));
        let in_doubt = match doubt {
            Some(Doubt::Replies(numbers)) => numbers,
            Some(Doubt::Unrecorded) => entries
                .iter()
                .filter(|entry| entry.unsent)
                .take(1)
                .map(|entry| entry.number)
                .collect(),
            None => Vec::new(),
        };
        for entry in &entries {
            let added = self.append(&to, prefix, entry.into(), sender, effects);
            if let Some(number) = added.filter(|_| in_doubt.contains(&entry.number)) {
                self.doubt_reply(&to, number);
            }
        }
    }
}

impl Machine {
    /// Takes an outbox out of the tables: its listed entries, and who was to send.
    fn take_outbox(
        &mut self,
        chat: &Arc<ChatName>,
    ) -> (Vec<OutboxEntry>, Option<crate::types::Incarnation>) {
        let entries = self.fetch_entries(chat, 0, usize::MAX, usize::MAX).wait();
        self.remove_archive(chat);
        let outbox = self.tables.outboxes.remove(chat).expect("the caller found it");
        match outbox.owner.and_then(|owner| self.index.holdings.get_mut(&owner)) {
            Some(holdings) => drop(holdings.outboxes.remove(chat)),
            None => drop(self.index.orphan_outboxes.remove(chat)),
        }
        for number in outbox.known..=outbox.last {
            let key = chat.entry(number);
            let digest = if number < outbox.first {
                self.tables.sent_ids.remove(&key).expect("a known id is stored")
            } else {
                self.tables.entries.remove(&key).expect("a listed entry exists").id
            };
            self.index.send_ids.remove(&digest);
        }
        (entries, outbox.owner)
    }
}
