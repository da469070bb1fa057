//! What must hold after every apply.

use std::collections::BTreeSet;

use super::command::{QueueKind, SessionKind};
use super::facts::PrefixId;
use super::index::Index;
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::Prefix;

impl Machine {
    /// Panics where the state contradicts itself. Walks everything: for tests.
    pub fn check_invariants(&self) {
        self.check_sessions();
        self.check_processes();
        self.check_programs();
        self.check_takeovers();
        self.check_conditions();
        self.check_endings();
        self.check_queues();
        self.check_journal();
        self.check_interruptions();
        self.check_outboxes();
        self.check_archive();
        self.check_doubts();
        self.check_rest();
        self.check_index();
    }

    fn prefix_of(&self, id: PrefixId) -> &Prefix {
        let mut prefixes = self.tables.prefixes.iter();
        let found = prefixes.find(|(_, record)| record.id == id);
        found.unwrap_or_else(|| panic!("unknown namespace {id:?}")).0
    }

    fn check_sessions(&self) {
        for (incarnation, session) in self.tables.sessions.iter() {
            assert!(incarnation.0 > 0, "incarnation 0 is reserved");
            assert!(
                incarnation.0 <= self.tables.meta.incarnation,
                "session {incarnation} was never allocated"
            );
            assert_eq!(self.prefix_id(&session.prefix), Some(session.prefix_id));
            assert_eq!(session.lock.is_some(), session.kind == SessionKind::Lock);
            if let Some(lock) = &session.lock {
                let held = self.index.holdings[incarnation].all_tickets();
                let mut queues = held.map(|key| &self.live_ticket(*key).queue);
                assert!(
                    queues.any(|queue| queue == lock),
                    "a lock's session must hold the lock's ticket"
                );
            }
        }
    }

    fn check_endings(&self) {
        for (session, _) in self.tables.ending_sessions.iter() {
            assert!(
                session.0 <= self.tables.meta.incarnation,
                "session {session} was never allocated"
            );
            assert!(
                !self.tables.sessions.contains(session),
                "session {session} has ended but is still listed as live"
            );
            assert!(
                self.index.holdings.contains_key(session),
                "ended session {session} has nothing left to release"
            );
        }
    }

    fn check_queues(&self) {
        let mut fences = BTreeSet::new();
        let mut standing = 0;
        for (queue, record) in self.tables.queues.iter() {
            let prefix = self.prefix_id(&queue.prefix).expect("a queue's prefix is known");
            assert_eq!(
                record.line.is_empty(),
                record.idle > 0,
                "{queue:?} must either be idle or have tickets"
            );
            assert!(
                !record.line.is_empty() || record.last.is_some(),
                "{queue:?} is empty and has no last holder"
            );
            assert!(!record.line.is_empty() || queue.kind != QueueKind::Lock, "{queue:?}");
            assert!(record.line.iter().is_sorted(), "{queue:?} has tickets out of order");
            standing += record.line.len() as u64;
            for (place, ticket) in record.line.iter().enumerate() {
                let key = TicketKey { prefix, ticket: *ticket };
                let found = self.live_ticket(key);
                assert_eq!(found.queue, *queue, "{ticket} must be in its own queue");
                assert!(
                    self.was_allocated(&queue.prefix, *ticket),
                    "ticket {ticket} was never allocated"
                );
                let holds = place == 0 && found.owner.is_some();
                assert_eq!(
                    found.grant.is_some(),
                    holds,
                    "only the first ticket is granted, and only if it has an owner"
                );
                if let Some(grant) = found.grant {
                    assert!(
                        grant.fence.0 <= self.tables.meta.fence,
                        "token {} was never issued",
                        grant.fence
                    );
                    assert!(fences.insert(grant.fence), "token {} was issued twice", grant.fence);
                    assert_eq!(record.last, found.owner, "the holder must have the latest grant");
                }
                match found.owner {
                    // Its end goes on, and this goes with it.
                    Some(session) if self.left_something(session) => {}
                    Some(session) => {
                        let waits = found.grant.is_none() && self.tables.journal.contains(&key);
                        if waits && !self.progress.may_be_abroad {
                            let owner = self.channel_owner(prefix, &queue.name, Some(session));
                            assert_eq!(
                                owner,
                                Some(session),
                                "ticket {ticket} must belong to its channel's owner"
                            );
                        }
                        let owner = self.tables.sessions.get(&session);
                        let owner = owner.expect("a ticket's owner must be a live session");
                        assert_eq!(
                            owner.prefix, queue.prefix,
                            "{ticket} is in the wrong namespace"
                        );
                    }
                    None => {
                        assert!(
                            self.tables.journal.contains(&key),
                            "an ownerless ticket must be journaled"
                        );
                        let heir = self.pick_replica(prefix, &queue.name);
                        assert_eq!(heir, None, "{ticket} has no owner although one is available");
                    }
                }
            }
        }
        assert_eq!(standing, self.tables.tickets.len(), "every ticket must be in a queue");
        for (queue, kept) in self.tables.kept.iter() {
            let record =
                self.tables.queues.get(queue).expect("a retained fencing token must have a queue");
            assert_eq!(queue.kind, QueueKind::Turn, "only a turn can retain its fencing token");
            assert!(record.last.is_some(), "{queue:?} retains a token without a holder");
            assert!(
                kept.fence.0 <= self.tables.meta.fence,
                "token {} was never issued",
                kept.fence
            );
            let head = self.head(queue).and_then(|key| self.live_ticket(key).grant);
            assert!(
                head.is_none_or(|grant| grant.fence == kept.fence),
                "{queue:?} has an invalid retained token"
            );
        }
        assert!(self.index.idle.len() as u64 <= u64::from(self.tables.meta.limits.idle_keys_max));
        for task in self.tables.tasks.iter().filter(|(_, task)| task.claimed_by.is_some()) {
            assert!(fences.insert(task.1.fence), "token {} was issued twice", task.1.fence);
        }
    }

    fn check_journal(&self) {
        for (key, record) in self.tables.journal.iter() {
            let ticket = self.live_ticket(*key);
            assert_eq!(ticket.queue.kind, QueueKind::Turn, "a message must be in a turn queue");
            assert_eq!(ticket.queue.name, record.chat, "a message must be in its own chat's queue");
            assert!(self.dead_record(*key).is_none(), "a queued message must not be a dead letter");
        }
    }

    fn check_outboxes(&self) {
        let (mut listed, mut known) = (0, 0);
        for (chat, outbox) in self.tables.outboxes.iter() {
            let prefix = self.prefix_of(chat.prefix);
            assert!(outbox.sent <= outbox.last, "{chat:?}");
            assert!(outbox.first <= outbox.sent + 1, "{chat:?} must list every unsent reply");
            assert!(outbox.known <= outbox.first, "{chat:?} must retain every listed reply's id");
            let kept = outbox.sent + 1 - outbox.first;
            assert!(kept <= u64::from(outbox.keep), "{chat:?} lists more replies than its limit");
            listed += outbox.last + 1 - outbox.first;
            known += outbox.first - outbox.known;
            let ids: BTreeSet<_> = self.tables.known_ids(&chat.clone().into(), &outbox).collect();
            assert_eq!(
                ids.len() as u64,
                outbox.ids(),
                "{chat:?} has missing or duplicate reply ids"
            );
            let entries = self.outbox(prefix, &chat.chat, 0, usize::MAX);
            let numbers = entries.iter().map(|entry| entry.number);
            let first = entries.first().map_or(outbox.first, |entry| entry.number);
            let listed_from = self.tables.listed_from(&chat.clone().into(), &outbox);
            assert!((listed_from..=outbox.first).contains(&first), "{chat:?}");
            // A restore leaves a gap among the archived replies.
            let gapless = if self.floor() == 0 { first } else { outbox.first };
            let numbers = numbers.skip_while(|number| *number < gapless);
            assert!(numbers.eq(gapless..=outbox.last), "{chat:?} has a gap in its reply numbers");
            let next = entries.iter().find(|entry| entry.number > outbox.sent);
            assert!(
                next.is_none_or(|entry| entry.unsent),
                "the next reply of {chat:?} must be unsent"
            );
            match outbox.owner {
                Some(owner) if self.left_something(owner) => {}
                Some(owner) => {
                    let owner = self.tables.sessions.get(&owner);
                    let owner = owner.expect("an outbox's owner must be a live session");
                    assert_eq!(owner.prefix_id, chat.prefix);
                    assert!(next.is_some(), "{chat:?} has an owner but no unsent reply");
                }
                // A leader that is stepping down leaves its outboxes without an owner.
                None if self.owning_lead(chat.prefix, &chat.chat).is_some() => {}
                None if next.is_some() => {
                    let heir = self.pick_replica(chat.prefix, &chat.chat);
                    assert_eq!(heir, None, "{chat:?} has no owner although one is available");
                }
                None => {}
            }
        }
        assert_eq!(listed, self.tables.entries.len(), "every entry must belong to an outbox");
        assert_eq!(known, self.tables.sent_ids.len(), "every reply id must belong to an outbox");
        assert!(self.tables.outboxes_are_whole(), "an outbox is missing an entry");
    }

    fn check_rest(&self) {
        let meta = &self.tables.meta;
        for (key, row) in self.tables.rows.iter() {
            assert!(
                row.revision.0 <= meta.revision,
                "{key:?} has a revision that was never issued"
            );
            assert!(self.prefix_id(&key.prefix).is_some(), "{key:?} has an unknown namespace");
        }
        for (key, lane) in self.tables.lanes.iter() {
            assert!(self.tables.clients.contains(&key.0), "command stream {key:?} has no client");
            assert!(lane.next > 0, "command stream {key:?} has never applied a batch");
        }
        assert!(meta.mark_ms <= meta.now_ms, "the last state hash is dated in the future");
    }

    fn check_index(&self) {
        let mut tables = self.tables.clone();
        for queue in self.tables.queues.iter().map(|(queue, _)| queue.clone()) {
            if let Some(queue) = tables.queues.get_mut(&queue) {
                queue.line = Default::default();
            }
        }
        let rebuilt = Index::build(&mut tables).expect("the tables must be consistent");
        assert_eq!(rebuilt, self.index, "the index must match the tables");
    }
}
