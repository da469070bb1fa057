//! What speeds up finding things: derived from the tables, never stored, rebuilt on load.
//!
//! Invariant: an index built anew from the tables equals the one kept up by applies
//! (`check_invariants` compares them). Nothing here decides anything that the tables do not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::arrivals::Arrivals;
use super::command::{IdempotencyKey, QueueKey, QueueKind, SessionKind};
use super::dead_records::DeadIndex;
use super::deadline_rows::DeadlineIndex;
use super::digest_set::DigestSet;
use super::facts::{ChatName, Outbox, PrefixId, keys_row};
use super::idle::IdleQueues;
use super::paged::PackedKey;
use super::records::LoadError;
use super::table::Hashed;
use super::tables::{Tables, TaskKey, TicketKey};
use crate::types::{Incarnation, Prefix, ProcessToken};

/// What one session has.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Holdings {
    /// Tickets of leads: what a session leaves, it leaves these first.
    pub(crate) leads: BTreeSet<TicketKey>,
    /// Other tickets.
    pub(crate) tickets: BTreeSet<TicketKey>,
    pub(crate) outboxes: BTreeSet<Arc<ChatName>>,
    /// Tasks whose occurrence it claimed.
    pub(crate) claims: BTreeSet<TaskKey>,
}

impl Holdings {
    /// The tickets of this kind.
    pub(crate) fn tickets_of(&mut self, kind: QueueKind) -> &mut BTreeSet<TicketKey> {
        match kind {
            QueueKind::Lead => &mut self.leads,
            QueueKind::Turn | QueueKind::Lock => &mut self.tickets,
        }
    }

    /// All tickets.
    pub(crate) fn all_tickets(&self) -> impl Iterator<Item = &TicketKey> {
        self.leads.iter().chain(&self.tickets)
    }
}

/// All indexes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    /// Every session that lives or still leaves something, with what it has.
    pub(crate) holdings: BTreeMap<Incarnation, Holdings>,
    /// Live replicas of each prefix: who can be given what a dead one leaves.
    pub(crate) replicas: BTreeMap<PrefixId, BTreeSet<Incarnation>>,
    /// Durable tickets without an owner.
    pub(crate) orphans: BTreeSet<TicketKey>,
    /// Outboxes with unsent entries and without an owner.
    pub(crate) orphan_outboxes: BTreeSet<Arc<ChatName>>,
    /// Idle queues by when they became so: the least recently used first.
    pub(crate) idle: IdleQueues,
    /// Leads with tickets.
    pub(crate) leads: BTreeSet<Arc<QueueKey>>,
    /// Turns granted, and tickets in queues of turns, the granted included.
    pub(crate) turns_held: u64,
    pub(crate) turn_tickets: u64,
    /// The packed keys of rows that end, by when.
    pub(crate) row_ends: BTreeSet<(u64, Box<[u8]>)>,
    /// How many rows say which other keys a chat has had. Most groups have none, and no admission looks for them.
    pub(crate) keys_rows: u64,
    /// Deadlines of chats, by when they are due.
    pub(crate) deadlines: DeadlineIndex,
    pub(crate) dead_letters: DeadIndex,
    /// Message ids, oldest first.
    pub(crate) seen: Arrivals,
    /// Ids of the entries that long outboxes know.
    pub(crate) send_ids: DigestSet,
    /// Outboxes with sent replies that wait to be archived.
    pub(crate) archive_backlog: BTreeSet<Arc<ChatName>>,
    /// Tasks by when they are due.
    pub(crate) due: BTreeSet<(PrefixId, u64, TaskKey)>,
    /// Idempotency keys by when they end.
    pub(crate) keyed_ends: BTreeSet<(u64, Arc<IdempotencyKey>)>,
    /// How many of them each prefix has.
    pub(crate) keyed_counts: BTreeMap<PrefixId, u64>,
    /// Live sessions of each process.
    pub(crate) processes: BTreeMap<ProcessToken, BTreeSet<Incarnation>>,
    /// Dead processes in the order they became known, and back.
    pub(crate) deaths: BTreeMap<u64, ProcessToken>,
    pub(crate) dead_processes: BTreeMap<ProcessToken, u64>,
}

/// Up to so many known ids an outbox is searched; those of a longer one are in [`Index::send_ids`].
pub(crate) const SEARCHED_IDS_MAX: u64 = if cfg!(test) { 2 } else { 64 };

fn corrupt<T>(what: &str) -> Result<T, LoadError> {
    Err(LoadError::Corrupt(what.to_owned()))
}

impl Index {
    /// Builds the indexes of tables just loaded, and the queues' lines. Tables that contradict
    /// each other are refused.
    pub(crate) fn build(tables: &mut Tables) -> Result<Self, LoadError> {
        let mut index = Self::default();
        for (incarnation, session) in tables.sessions.iter() {
            index.holdings.insert(*incarnation, Holdings::default());
            if session.kind == SessionKind::Replica {
                index.replicas.entry(session.prefix_id).or_default().insert(*incarnation);
            }
        }
        for (incarnation, _) in tables.ending_sessions.iter() {
            if index.holdings.insert(*incarnation, Holdings::default()).is_some() {
                return corrupt("a session is both live and ended");
            }
        }
        index.build_queues(tables)?;
        index.build_outboxes(tables)?;
        index.archive_backlog = tables.archive_backlog().collect();
        for (key, row) in tables.rows.matching(|row| row.expires_ms.is_some()) {
            if let Some(expires) = row.expires_ms {
                index.row_ends.insert((expires, key.pack()[..].into()));
            }
        }
        for (prefix, _) in tables.prefixes.iter() {
            let first = keys_row(prefix, "");
            index.keys_rows += tables.rows.range_within(&first, first.pack()).count() as u64;
        }
        index.dead_letters = DeadIndex::build(tables);
        index.deadlines = DeadlineIndex::build(tables);
        let seen = tables.seen.iter().map(|(id, seen)| (seen.order, id));
        match Arrivals::of(seen, tables.meta.seen) {
            Some(arrivals) => index.seen = arrivals,
            None => return corrupt("invalid sequence numbers for message ids"),
        }
        for (key, task) in tables.tasks.iter() {
            index.due.insert((key.prefix, task.due_ms, key.clone()));
            // Claims are free with the end, also with one that goes on.
            let live = task.claimed_by.filter(|session| tables.sessions.contains(session));
            match live.and_then(|session| index.holdings.get_mut(&session)) {
                Some(holdings) => drop(holdings.claims.insert(key.clone())),
                None if task.claimed_by.is_some() => {
                    return corrupt("a task is claimed by an ended session");
                }
                None => {}
            }
        }
        for (key, reply) in tables.keyed.iter() {
            let Some(prefix) = tables.prefixes.get(&key.prefix) else {
                return corrupt("an idempotency key has an unknown namespace");
            };
            index.keyed_ends.insert((reply.expires_ms, key.clone()));
            *index.keyed_counts.entry(prefix.id).or_default() += 1;
        }
        index.build_processes(tables)?;
        if tables.interrupted.iter().any(|(key, _)| !tables.journal.contains(key)) {
            return corrupt("an interrupted message is missing from the journal");
        }
        Ok(index)
    }

    fn build_processes(&mut self, tables: &Tables) -> Result<(), LoadError> {
        for (number, process) in tables.dead_processes.iter() {
            self.deaths.insert(*number, *process);
            if self.dead_processes.insert(*process, *number).is_some() {
                return corrupt("a process is recorded as dead twice");
            }
        }
        for (session, process) in tables.processes.iter() {
            if !tables.sessions.contains(session) || self.dead_processes.contains_key(process) {
                return corrupt("a process has an ended session, or a dead process has a session");
            }
            self.processes.entry(*process).or_default().insert(*session);
        }
        Ok(())
    }

    fn build_queues(&mut self, tables: &mut Tables) -> Result<(), LoadError> {
        let mut tickets: Vec<TicketKey> = tables.tickets.iter().map(|(key, _)| *key).collect();
        tickets.sort_unstable();
        for key in tickets {
            let Some(ticket) = tables.tickets.get_mut(&key) else { continue };
            let Some(shared) = tables.queues.get_key(&ticket.queue).cloned() else {
                return corrupt("a ticket has no queue");
            };
            ticket.queue = shared.clone();
            match ticket.owner.map(|owner| self.holdings.get_mut(&owner)) {
                Some(Some(holdings)) => drop(holdings.tickets_of(shared.kind).insert(key)),
                Some(None) => return corrupt("a ticket belongs to an ended session"),
                None => drop(self.orphans.insert(key)),
            }
            if shared.kind == QueueKind::Turn {
                self.turn_tickets += 1;
                self.turns_held += u64::from(ticket.grant.is_some());
            }
            if let Some(queue) = tables.queues.get_mut(&shared) {
                queue.line.insert(key.ticket);
            }
        }
        for (key, queue) in tables.queues.iter() {
            if queue.line.is_empty() != (queue.idle > 0) {
                return corrupt("a queue's idle flag does not match its tickets");
            }
            if queue.idle == 0 && key.kind == QueueKind::Lead {
                self.leads.insert(key.clone());
            }
        }
        let idle = tables.queues.iter().filter(|(_, queue)| queue.idle > 0);
        match IdleQueues::of(idle.map(|(key, queue)| (queue.idle, key.clone())), tables.meta.idle) {
            Some(idle) => self.idle = idle,
            None => return corrupt("invalid sequence numbers for idle queues"),
        }
        match tables.kept.iter().all(|(queue, _)| tables.queues.contains(queue)) {
            true => Ok(()),
            false => corrupt("a retained fencing token has no queue"),
        }
    }

    fn build_outboxes(&mut self, tables: &Tables) -> Result<(), LoadError> {
        let is_indexed = |outbox: &Outbox| {
            outbox.owner.is_some() || outbox.sent < outbox.last || outbox.ids() > SEARCHED_IDS_MAX
        };
        for (chat, outbox) in tables.outboxes.matching(is_indexed) {
            let chat = Arc::new(chat);
            match outbox.owner.map(|owner| self.holdings.get_mut(&owner)) {
                Some(Some(holdings)) => drop(holdings.outboxes.insert(chat.clone())),
                Some(None) => return corrupt("an outbox belongs to an ended session"),
                None if outbox.sent < outbox.last => {
                    self.orphan_outboxes.insert(chat.clone());
                }
                None => {}
            }
            if outbox.ids() > SEARCHED_IDS_MAX {
                self.send_ids.extend(tables.known_ids(&chat, &outbox));
            }
        }
        Ok(())
    }
}

/// What is not part of the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// Every end is one apply, as in a program before these.
    #[cfg(test)]
    pub(crate) never_in_slices: bool,
    /// Tickets may wait elsewhere than with their channel's owner, as below level 5: for a look at the invariants.
    pub(crate) may_be_abroad: bool,
    /// From this number on, message ids are known to be remembered with their chats.
    pub(crate) ids_with_chats_from: Option<u64>,
    /// How much of what the dead left this entry has freed.
    pub(crate) freed: usize,
    /// Bytes that archiving has brought from disk into memory.
    pub(crate) loaded_bytes: usize,
    /// Queues in which the dead have nothing: whoever ended since left nothing either.
    pub(crate) reaped: Hashed<QueueKey, ()>,
    /// During a takeover: the replicas that must inherit nothing.
    pub(crate) silent: Vec<Incarnation>,
}

/// The queue of a chat's turn.
pub(crate) fn turn_of(prefix: &Prefix, chat: &str) -> QueueKey {
    QueueKey { kind: QueueKind::Turn, prefix: prefix.clone(), name: chat.to_owned() }
}
