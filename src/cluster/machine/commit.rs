//! Commits: several operations under one authority, all or none (guarantees F5, C10).
//!
//! Problem: an operation's condition is judged against what the earlier operations of the same
//! commit leave behind, yet a commit that is refused must have left nothing.
//!
//! Idea: first a [`Draft`] goes through the operations and notes what each would change, only as
//! far as a later condition could see it; then, if none is refused, they are done one by one and
//! none of them can fail any more. Nothing has to be undone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::command::{Admit, Authority, Expect, Op, Outgoing, QueueKey, QueueKind, RowKey};
use super::deadline_rows::deadline_chat;
use super::dedupe::Marks;
use super::digest::Digest;
use super::facts::{ChatName, send_digest};
use super::index::turn_of;
use super::levels::LEVEL_DURABLE_STEPS;
use super::limits::{check_key, check_value};
use super::reply::{Effect, Limit, Refusal, Reply};
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::{Incarnation, Prefix, Revision, TicketId};

/// In whose name the operations are done.
pub(crate) struct Acting {
    /// The ticket that holds the authority's queue.
    holder: Option<TicketKey>,
    /// Its fence; 0 for nobody's.
    pub(crate) fence: u64,
    /// The session the committer named.
    pub(crate) session: Option<Incarnation>,
}

/// What the operations looked at so far would have changed.
pub(crate) struct Draft<'a> {
    machine: &'a Machine,
    acting: &'a Acting,
    /// The revision the next put would take, less one.
    revision: u64,
    /// Rows put (revision) and deleted (`None`).
    rows: BTreeMap<&'a RowKey, Option<Revision>>,
    /// Only the holder's ticket can be.
    acknowledged: Option<TicketKey>,
    released: BTreeSet<TicketKey>,
    /// The operations after the one that is looked at. What none of them can see is not noted, which spares the
    /// usual commit all allocations.
    later: &'a [Op],
    /// Whether messages are posted after the operations.
    pub(crate) posts_follow: bool,
    op_count: u64,
    /// Messages posted, by digest.
    posted: BTreeSet<Digest>,
    /// By how much each queue became longer, or shorter.
    lines: BTreeMap<QueueKey, i64>,
    /// Entries sent, and how many each outbox got.
    sent: BTreeSet<(&'a Prefix, &'a str, &'a str)>,
    unsent: BTreeMap<(&'a Prefix, &'a str), u64>,
    prefixes: BTreeSet<&'a Prefix>,
}

/// Why one operation cannot be done.
enum Rejection {
    Superseded(Option<Revision>),
    Fenced(QueueKey),
    SessionExpired,
    Full(Limit),
}

impl From<Limit> for Rejection {
    fn from(limit: Limit) -> Self {
        Self::Full(limit)
    }
}

impl Machine {
    pub(crate) fn commit(
        &mut self,
        by: &Authority,
        ops: &[Op],
        effects: &mut Vec<Effect>,
    ) -> Reply {
        self.reap_for(by, ops, effects);
        let acting = match self.check_commit(by, ops) {
            Ok(acting) => acting,
            Err(refusal) => return Reply::Refused(refusal),
        };
        Reply::Committed(self.perform(&acting, ops, effects))
    }

    fn check_commit(&self, by: &Authority, ops: &[Op]) -> Result<Acting, Refusal> {
        let acting = self.acting_for(by)?;
        Draft::new(self, &acting).ops(ops)?;
        Ok(acting)
    }

    /// Checks the authority of a commit.
    pub(crate) fn acting_for(&self, by: &Authority) -> Result<Acting, Refusal> {
        let holder = self.check_authority(by)?;
        Ok(match by {
            Authority::Nobody => Acting { holder, fence: 0, session: None },
            Authority::Holder { fence, session, .. } => {
                Acting { holder, fence: fence.0, session: *session }
            }
        })
    }

    /// Does what a draft found possible.
    pub(crate) fn perform(
        &mut self,
        acting: &Acting,
        ops: &[Op],
        effects: &mut Vec<Effect>,
    ) -> Vec<Revision> {
        ops.iter().map(|op| self.perform_one(acting, op, effects)).collect()
    }

    fn perform_one(&mut self, acting: &Acting, op: &Op, effects: &mut Vec<Effect>) -> Revision {
        match op {
            Op::Put { row, value, ttl_ms, .. } => {
                self.intern(&row.prefix).expect("the draft found room");
                return self.put_row(row, value, *ttl_ms, effects);
            }
            Op::Delete { row, .. } => self.delete_row(row, effects),
            Op::Acknowledge { prefix, ticket } => {
                let prefix_id = self.prefix_id(prefix).expect("the draft found its ticket");
                let key = TicketKey { prefix: prefix_id, ticket: *ticket };
                self.remove_from_journal(prefix, key);
                self.forget_interruptions(key);
            }
            Op::Send { prefix, chat, send } => {
                self.intern(prefix).expect("the draft found room");
                self.send(acting, prefix, chat, send, effects);
            }
            Op::Release { prefix, ticket } => {
                let prefix = self.prefix_id(prefix).expect("the draft found its ticket");
                self.release_ticket(TicketKey { prefix, ticket: *ticket }, effects);
            }
            Op::Post { prefix, message, session } => {
                let prefix_id = self.intern(prefix).expect("the draft found room");
                let chosen = session.or_else(|| self.pick_replica(prefix_id, &message.chat));
                self.admit_one(prefix, message, chosen, effects);
            }
            Op::Keep { prefix, ticket, said } => {
                let prefix = self.prefix_id(prefix).expect("the draft found its ticket");
                self.keep_ticket(TicketKey { prefix, ticket: *ticket }, *said, effects);
            }
            Op::Home { prefix, channel, lead } => {
                self.intern(prefix).expect("the draft found room");
                self.set_channel_owner(prefix, channel, lead.as_deref(), effects);
            }
            Op::Begin { prefix, ticket } => {
                let prefix = self.prefix_id(prefix).expect("the draft found its ticket");
                self.set_begun(TicketKey { prefix, ticket: *ticket }, true);
            }
            Op::Reassign { prefix, ticket, to } => {
                let prefix = self.prefix_id(prefix).expect("the draft found its ticket");
                self.reassign(TicketKey { prefix, ticket: *ticket }, *to, effects);
            }
            Op::GiveUp { prefix, ticket } => {
                let prefix = self.prefix_id(prefix).expect("the draft found its ticket");
                self.give_up(TicketKey { prefix, ticket: *ticket }, effects);
            }
            Op::Amend { prefix, ticket, body } => {
                let prefix_id = self.prefix_id(prefix).expect("the draft found its ticket");
                let key = TicketKey { prefix: prefix_id, ticket: *ticket };
                self.amend(prefix, key, body.as_deref(), effects);
            }
        }
        Revision(0)
    }
}

impl<'a> Draft<'a> {
    pub(crate) fn new(machine: &'a Machine, acting: &'a Acting) -> Self {
        Self {
            machine,
            acting,
            revision: machine.tables.meta.revision,
            rows: BTreeMap::new(),
            acknowledged: None,
            later: &[],
            posts_follow: false,
            op_count: 0,
            released: BTreeSet::new(),
            posted: BTreeSet::new(),
            lines: BTreeMap::new(),
            sent: BTreeSet::new(),
            unsent: BTreeMap::new(),
            prefixes: BTreeSet::new(),
        }
    }

    /// Goes through all operations of a commit.
    pub(crate) fn ops(&mut self, ops: &'a [Op]) -> Result<(), Refusal> {
        self.op_count = ops.len() as u64;
        for (place, op) in ops.iter().enumerate() {
            self.later = &ops[place + 1..];
            let place = u32::try_from(place).unwrap_or(u32::MAX);
            self.op(op).map_err(|fault| match fault {
                Rejection::Superseded(found) => Refusal::Superseded { op: place, found },
                Rejection::Fenced(queue) => Refusal::Fenced { holder: self.machine.holder(&queue) },
                Rejection::SessionExpired => Refusal::SessionExpired,
                Rejection::Full(limit) => Refusal::Full { op: place, limit },
            })?;
        }
        Ok(())
    }

    fn op(&mut self, op: &'a Op) -> Result<(), Rejection> {
        match op {
            Op::Put { row, value, expect, ttl_ms } => self.put(row, value, *expect, *ttl_ms),
            Op::Delete { row, expect } => self.delete(row, *expect),
            Op::Acknowledge { prefix, ticket } => self.acknowledge(prefix, *ticket),
            Op::Begin { prefix, ticket } => self.holds(prefix, *ticket).map(drop),
            Op::Send { prefix, chat, send } => self.send(prefix, chat, send),
            Op::Release { prefix, ticket } => self.release(prefix, *ticket),
            Op::Post { prefix, message, session } => {
                if let Some(session) = session
                    && self.machine.acting_replica(*session, prefix).is_none()
                {
                    return Err(Rejection::SessionExpired);
                }
                Ok(self.post(prefix, message)?)
            }
            Op::Keep { prefix, ticket, .. } => self.keep(prefix, *ticket),
            Op::Reassign { prefix, ticket, to } => {
                if self.machine.acting_replica(*to, prefix).is_none() {
                    return Err(Rejection::SessionExpired);
                }
                self.unhandled(prefix, *ticket).map(|key| self.note_release(key, false))
            }
            Op::GiveUp { prefix, ticket } => {
                self.unhandled(prefix, *ticket).map(|key| self.note_release(key, true))
            }
            Op::Amend { prefix, ticket, body } => self.amend(prefix, *ticket, body.as_deref()),
            Op::Home { prefix, channel, lead } => {
                check_key(channel)?;
                check_key(lead.as_deref().unwrap_or_default())?;
                Ok(self.prefix(prefix)?)
            }
        }
    }

    fn note_row(&mut self, row: &'a RowKey, revision: Option<Revision>) {
        if self.later.iter().any(|op| matches!(op, Op::Put { .. } | Op::Delete { .. })) {
            self.rows.insert(row, revision);
        }
    }

    /// Notes that a ticket is given back; with `ends`, that it leaves its queue.
    fn note_release(&mut self, key: TicketKey, ends: bool) {
        if self.later.is_empty() && !self.posts_follow {
            return;
        }
        self.released.insert(key);
        if ends {
            let queue = QueueKey::clone(&self.machine.live_ticket(key).queue);
            *self.lines.entry(queue).or_default() -= 1;
        }
    }

    fn revision_of(&self, row: &RowKey) -> Option<Revision> {
        let stored = || self.machine.live_row(row).map(|row| row.revision);
        self.rows.get(row).copied().unwrap_or_else(stored)
    }

    fn expect(&self, row: &RowKey, expect: Expect) -> Result<(), Rejection> {
        let expected = match expect {
            Expect::Any => return Ok(()),
            Expect::Absent => None,
            Expect::Revision(revision) => Some(revision),
        };
        let found = self.revision_of(row);
        if found == expected { Ok(()) } else { Err(Rejection::Superseded(found)) }
    }

    fn put(
        &mut self,
        row: &'a RowKey,
        value: &[u8],
        expect: Expect,
        ttl_ms: Option<u64>,
    ) -> Result<(), Rejection> {
        // A chat with a key of the maximum length can have a deadline too.
        let chat = deadline_chat(row.table, &row.key);
        check_key(
            chat.filter(|_| self.machine.level() >= LEVEL_DURABLE_STEPS).unwrap_or(&row.key),
        )?;
        check_value(value)?;
        self.prefix(&row.prefix)?;
        self.expect(row, expect)?;
        self.revision += 1;
        // A row without any time to live has ended before the next operation looks.
        let lives = ttl_ms != Some(0);
        self.note_row(row, lives.then_some(Revision(self.revision)));
        Ok(())
    }

    fn delete(&mut self, row: &'a RowKey, expect: Expect) -> Result<(), Rejection> {
        self.expect(row, expect)?;
        self.note_row(row, None);
        Ok(())
    }

    fn ticket_key(&self, prefix: &Prefix, ticket: TicketId) -> Option<TicketKey> {
        Some(TicketKey { prefix: self.machine.prefix_id(prefix)?, ticket })
    }

    /// The queue whose holder a refusal names.
    fn fenced(&self, key: Option<TicketKey>, prefix: &Prefix) -> Rejection {
        let ticket = key.and_then(|key| self.machine.tables.tickets.get(&key));
        Rejection::Fenced(match ticket {
            Some(ticket) => QueueKey::clone(&ticket.queue),
            None => turn_of(prefix, ""),
        })
    }

    fn acknowledge(&mut self, prefix: &Prefix, ticket: TicketId) -> Result<(), Rejection> {
        let key = self.holds(prefix, ticket)?;
        self.acknowledged = Some(key);
        Ok(())
    }

    /// Refuses what only the holder may do with its own ticket.
    fn holds(&self, prefix: &Prefix, ticket: TicketId) -> Result<TicketKey, Rejection> {
        match self.ticket_key(prefix, ticket) {
            Some(key) if self.acting.holder == Some(key) && !self.released.contains(&key) => {
                Ok(key)
            }
            key => Err(self.fenced(key, prefix)),
        }
    }

    /// The holder's own message, which must be journaled and still to be handled.
    fn unhandled(&self, prefix: &Prefix, ticket: TicketId) -> Result<TicketKey, Rejection> {
        let key = self.holds(prefix, ticket)?;
        if self.acknowledged == Some(key) || !self.machine.tables.journal.contains(&key) {
            return Err(self.fenced(Some(key), prefix));
        }
        Ok(key)
    }

    /// The holder can amend the messages of its own queue, and remove those that wait.
    fn amend(
        &mut self,
        prefix: &Prefix,
        ticket: TicketId,
        body: Option<&[u8]>,
    ) -> Result<(), Rejection> {
        let key = self.ticket_key(prefix, ticket);
        let is_allowed = |(key, holder): &(TicketKey, TicketKey)| {
            self.machine.tables.journal.contains(key)
                && self.machine.live_ticket(*key).queue == self.machine.live_ticket(*holder).queue
                && self.acknowledged != Some(*key)
                && !self.released.contains(key)
                && !self.released.contains(holder)
                && (body.is_some() || key != holder)
        };
        let Some((key, _)) = key.zip(self.acting.holder).filter(is_allowed) else {
            return Err(self.fenced(key, prefix));
        };
        match body {
            Some(body) => check_value(body)?,
            None => self.note_release(key, true),
        }
        Ok(())
    }

    /// A release in a commit is the holder's: of its own ticket, or of another of its session.
    fn release(&mut self, prefix: &Prefix, ticket: TicketId) -> Result<(), Rejection> {
        let key = self.ticket_key(prefix, ticket);
        let owner = |key: &TicketKey| self.machine.tables.tickets.get(key).map(|found| found.owner);
        let acting = self.acting.holder.as_ref().and_then(owner);
        let ours = |key: &TicketKey| acting.is_some() && owner(key) == acting;
        let Some(key) = key.filter(ours) else { return Err(self.fenced(key, prefix)) };
        let acknowledged = self.acknowledged == Some(key);
        let may = acknowledged || self.machine.can_release(key);
        if !may || self.released.contains(&key) {
            return Err(self.fenced(Some(key), prefix));
        }
        self.note_release(key, acknowledged || self.machine.is_last_attempt(key));
        Ok(())
    }

    /// Only the holder of a turn ends its own ticket so, and only where the message has had its effect.
    fn keep(&mut self, prefix: &Prefix, ticket: TicketId) -> Result<(), Rejection> {
        let key = self.ticket_key(prefix, ticket);
        let Some(key) = key.filter(|key| self.acting.holder == Some(*key)) else {
            return Err(self.fenced(key, prefix));
        };
        let done = self.acknowledged == Some(key) || !self.machine.tables.journal.contains(&key);
        let queue = &self.machine.live_ticket(key).queue;
        if !done || queue.kind != QueueKind::Turn || self.released.contains(&key) {
            return Err(self.fenced(Some(key), prefix));
        }
        self.note_release(key, true);
        Ok(())
    }

    fn send(
        &mut self,
        prefix: &'a Prefix,
        chat: &'a str,
        send: &'a Outgoing,
    ) -> Result<(), Rejection> {
        [chat, &send.id, &send.in_reply_to].into_iter().try_for_each(check_key)?;
        check_value(&send.body)?;
        self.prefix(prefix)?;
        let unsent_max = u64::from(self.machine.tables.meta.limits.outbox_unsent_max);
        if self.machine.tables.entries.len() + self.op_count <= unsent_max {
            // All outboxes together would fit into this one.
            return Ok(());
        }
        let known = self.machine.prefix_id(prefix);
        let name = known.map(|prefix| ChatName { prefix, chat: chat.into() });
        let outbox = name.as_ref().and_then(|name| self.machine.tables.outboxes.get(name));
        let before = outbox.map_or(0, |outbox| outbox.last - outbox.sent);
        if before + self.op_count <= unsent_max {
            // There is room even if every operation adds an entry here.
            return Ok(());
        }
        let stored = name.map(Arc::new).zip(outbox).is_some_and(|(name, outbox)| {
            self.machine.knows_id(&name, &outbox, &send_digest(&name, &send.id))
        });
        if stored || !self.sent.insert((prefix, chat, &send.id)) {
            return Ok(());
        }
        let unsent = self.unsent.entry((prefix, chat)).or_default();
        if !send.deliver && before + *unsent == 0 {
            return Ok(());
        }
        if before + *unsent >= unsent_max {
            return Err(Limit::OutboxEntries.into());
        }
        *unsent += 1;
        Ok(())
    }

    /// Whether one more message can be journaled; a duplicate always can, it does nothing.
    pub(crate) fn post(&mut self, prefix: &'a Prefix, message: &Admit) -> Result<(), Limit> {
        let marks = self.machine.marks_of(prefix, message);
        if self.is_duplicate(&marks) {
            return Ok(());
        }
        self.machine.check_message(message)?;
        self.prefix(prefix)?;
        let queue = turn_of(prefix, &message.chat);
        let stored = self.machine.line_len(&queue);
        let added = self.lines.entry(queue).or_default();
        self.machine.check_line(stored.saturating_add_signed(*added))?;
        *added += 1;
        self.posted.insert(marks.own);
        Ok(())
    }

    /// Whether a message id is known. Each one posted may push the oldest known out.
    fn is_duplicate(&self, marks: &Marks) -> bool {
        let known = self.machine.tables.seen.len() + self.posted.len() as u64;
        let over = known.saturating_sub(u64::from(self.machine.tables.meta.limits.dedupe_ids_max));
        let over = usize::try_from(over).unwrap_or(usize::MAX).min(self.posted.len());
        let pushed_out = |order: u64| self.machine.index.seen.oldest(over).any(|o| o == order);
        marks.is_among(&self.posted)
            || self.machine.seen(marks, |seen| !pushed_out(seen.order)).is_some()
    }

    /// Whether a prefix is known or can be added, with those the earlier operations add.
    fn prefix(&mut self, prefix: &'a Prefix) -> Result<(), Limit> {
        if self.prefixes.contains(prefix) || self.machine.prefix_id(prefix).is_some() {
            return Ok(());
        }
        let known = self.machine.tables.prefixes.len() + self.prefixes.len() as u64;
        if known >= u64::from(self.machine.tables.meta.limits.prefixes_max) {
            return Err(Limit::Prefixes);
        }
        self.prefixes.insert(prefix);
        Ok(())
    }
}
