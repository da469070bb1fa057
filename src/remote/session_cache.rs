//! What a session opened here reads without waiting.
//!
//! Problem: a session decides at once for whom a grant is and whether a turn may stay. Beside a node it looks at
//! the machine for that. Idea: the node sends what it applied, in that order, and with it everything that the
//! session would have read at that moment. This is where it is kept.
//!
//! Invariants: the cache is never newer than the node, and as old as a slow node's state may be. If it cannot know,
//! it gives the answer that makes a session return a turn instead of keeping it: a turn that another ticket once
//! waited for does not count as alone again.

use std::collections::HashMap;

use super::wire::{GrantDetails, SessionContext, SessionUpdate};
use crate::group::{SessionReads, UnclaimedGrant};
use crate::machine::{Effect, Grant, Holder, Interruptions, LEVEL_LOWEST, QueueKey, QueueKind};
use crate::types::{Fence, Incarnation, Prefix, TicketId};

#[derive(Debug)]
struct CachedTicket {
    queue: QueueKey,
    granted: Option<GrantDetails>,
}

/// The tickets of one session.
#[derive(Debug, Default)]
struct Tickets {
    all: HashMap<TicketId, CachedTicket>,
    /// The granted ones, by queue.
    granted: HashMap<QueueKey, TicketId>,
}

impl Tickets {
    fn put(&mut self, queue: QueueKey, ticket: TicketId, granted: Option<GrantDetails>) {
        if granted.is_some() {
            self.granted.insert(queue.clone(), ticket);
        }
        self.all.insert(ticket, CachedTicket { queue, granted });
    }

    fn remove(&mut self, ticket: TicketId) {
        if let Some(removed) = self.all.remove(&ticket)
            && self.granted.get(&removed.queue) == Some(&ticket)
        {
            self.granted.remove(&removed.queue);
        }
    }

    /// The grant that holds a queue.
    fn holds(&self, queue: &QueueKey) -> Option<&GrantDetails> {
        self.all.get(self.granted.get(queue)?)?.granted.as_ref()
    }
}

#[derive(Debug)]
struct CachedSession {
    prefix: Prefix,
    replica: String,
    context: SessionContext,
    tickets: Tickets,
}

/// All sessions opened here that may be alive.
#[derive(Debug, Default)]
pub(super) struct SessionCache {
    sessions: HashMap<Incarnation, CachedSession>,
    /// Snapshots that are not complete yet.
    loading: HashMap<Incarnation, Tickets>,
    /// The protocol versions of the sessions' namespaces.
    levels: HashMap<Prefix, u32>,
}

impl SessionCache {
    /// The sessions that a new connection has to subscribe to.
    pub(super) fn all(&self) -> Vec<Incarnation> {
        self.sessions.keys().copied().collect()
    }

    /// Returns the protocol version of a namespace in which a session was opened here.
    pub(super) fn namespace_level(&self, prefix: &Prefix) -> u32 {
        self.levels.get(prefix).copied().unwrap_or(LEVEL_LOWEST)
    }

    /// A command was answered with this ticket. Its grant may have come before.
    pub(super) fn ticket_taken(&mut self, session: Incarnation, queue: QueueKey, ticket: TicketId) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.tickets.all.entry(ticket).or_insert(CachedTicket { queue, granted: None });
        }
    }

    /// Applies an update. Returns the effect that the node's apply had.
    pub(super) fn apply(&mut self, update: SessionUpdate) -> Option<Effect> {
        match update {
            SessionUpdate::SnapshotBegin(session) => {
                self.loading.insert(session, Tickets::default());
                None
            }
            SessionUpdate::SnapshotEnd(session, prefix, replica, context) => {
                let tickets = self.loading.remove(&session).unwrap_or_default();
                let cached = CachedSession { prefix, replica, context, tickets };
                self.sessions.insert(session, cached);
                None
            }
            SessionUpdate::Renewed(session, lease_ms, context) => {
                let seq = context.seq;
                self.sessions.get_mut(&session)?.context = context;
                Some(Effect::SessionArmed { session, seq, lease_ms })
            }
            SessionUpdate::Ended(session, reason) => {
                self.loading.remove(&session);
                self.sessions.remove(&session);
                Some(Effect::SessionEnded { session, reason })
            }
            SessionUpdate::Ticket(session, queue, ticket, granted) => {
                if let Some(tickets) = self.loading.get_mut(&session) {
                    tickets.put(queue, ticket, granted);
                    return None;
                }
                self.sessions.get_mut(&session)?.tickets.put(queue.clone(), ticket, granted);
                Some(Effect::Adopted { session, queue, ticket })
            }
            SessionUpdate::Granted(session, queue, ticket, grant, details) => {
                if details.is_some() {
                    self.sessions.get_mut(&session)?.tickets.put(queue.clone(), ticket, details);
                }
                Some(Effect::Granted { session, queue, ticket, grant })
            }
            SessionUpdate::Revoked(session, ticket, fence) => {
                // It may be another replica's now. If it is not, an update with its new grant follows.
                self.sessions.get_mut(&session)?.tickets.remove(ticket);
                Some(Effect::Revoked { session, ticket, fence })
            }
            SessionUpdate::CalledBack(session, queue) => {
                let tickets = &mut self.sessions.get_mut(&session)?.tickets;
                if let Some(ticket) = tickets.granted.get(&queue)
                    && let Some(cached) = tickets.all.get_mut(ticket)
                    && let Some(granted) = &mut cached.granted
                {
                    granted.alone = false;
                }
                Some(Effect::CalledBack { session, queue })
            }
            SessionUpdate::TicketEnded(session, prefix, ticket) => {
                self.sessions.get_mut(&session)?.tickets.remove(ticket);
                Some(Effect::TicketEnded { session: Some(session), prefix, ticket })
            }
            SessionUpdate::OutboxAdopted(session, prefix, chat) => {
                Some(Effect::OutboxAdopted { session, prefix, chat })
            }
            SessionUpdate::OutboxReady(session, prefix, chat) => {
                Some(Effect::OutboxReady { session, prefix, chat })
            }
            SessionUpdate::DeadLettered { prefix, chat, ticket, id } => {
                Some(Effect::DeadLettered { prefix, chat, ticket, id })
            }
            SessionUpdate::NamespaceLevel(prefix, level) => {
                let known = self.levels.entry(prefix).or_default();
                *known = level.max(*known);
                None
            }
        }
    }

    /// The ticket, if it is of a session opened here. Each prefix numbers its own. One that went from one session
    /// to another may still be known under both: the higher fence is the present one.
    fn ticket(&self, prefix: &Prefix, ticket: TicketId) -> Option<&CachedTicket> {
        let sessions = self.sessions.values().filter(|session| session.prefix == *prefix);
        let found = sessions.filter_map(|session| session.tickets.all.get(&ticket));
        found.max_by_key(|cached| cached.granted.as_ref().map(|granted| granted.grant.fence))
    }

    fn grant(&self, queue: &QueueKey, ticket: TicketId, fence: Fence) -> Option<&GrantDetails> {
        let cached = self.ticket(&queue.prefix, ticket).filter(|cached| cached.queue == *queue)?;
        cached.granted.as_ref().filter(|granted| granted.grant.fence == fence)
    }

    /// A lead as of the last renewal.
    fn lead(&self, lead: &QueueKey) -> Option<&(String, Incarnation, Fence, String)> {
        if lead.kind != QueueKind::Lead {
            return None;
        }
        let sessions = self.sessions.values().filter(|session| session.prefix == lead.prefix);
        let mut leads = sessions.flat_map(|session| &session.context.leads);
        leads.find(|(name, ..)| *name == lead.name)
    }
}

impl SessionReads for SessionCache {
    fn last_renewal(&self, session: Incarnation) -> Option<u64> {
        self.sessions.get(&session).map(|session| session.context.seq)
    }

    fn namesakes(&self, session: Incarnation) -> Vec<(Incarnation, u64)> {
        let session = self.sessions.get(&session);
        session.map(|session| session.context.namesakes.clone()).unwrap_or_default()
    }

    fn other_replicas(&self, session: Incarnation) -> Vec<Incarnation> {
        let session = self.sessions.get(&session);
        session.map(|session| session.context.replicas.clone()).unwrap_or_default()
    }

    fn outboxes(&self, session: Incarnation) -> Vec<String> {
        let session = self.sessions.get(&session);
        session.map(|session| session.context.outboxes.clone()).unwrap_or_default()
    }

    fn tickets(&self, session: Incarnation) -> Vec<(TicketId, QueueKey, Option<Grant>)> {
        let Some(session) = self.sessions.get(&session) else { return Vec::new() };
        let one = |(ticket, cached): (&TicketId, &CachedTicket)| {
            (*ticket, cached.queue.clone(), cached.granted.as_ref().map(|granted| granted.grant))
        };
        let mut all: Vec<_> = session.tickets.all.iter().map(one).collect();
        all.sort_unstable_by_key(|(ticket, ..)| *ticket);
        all
    }

    fn unclaimed_grant(
        &self,
        _session: Incarnation,
        queue: &QueueKey,
        ticket: TicketId,
        fence: Fence,
    ) -> UnclaimedGrant {
        match self.grant(queue, ticket, fence) {
            Some(GrantDetails { message: Some((record, said)), .. }) => {
                UnclaimedGrant::Message(record.clone(), *said)
            }
            Some(_) => UnclaimedGrant::Orphan,
            None => UnclaimedGrant::Ended,
        }
    }

    fn is_alone(&self, queue: &QueueKey, ticket: TicketId, fence: Fence) -> bool {
        self.grant(queue, ticket, fence).is_some_and(|granted| granted.alone)
    }

    fn interruptions(&self, prefix: &Prefix, ticket: TicketId) -> Option<Interruptions> {
        self.ticket(prefix, ticket)?.granted.as_ref()?.interruptions
    }

    fn waits_in(&self, prefix: &Prefix, ticket: TicketId) -> Option<QueueKey> {
        let cached = self.ticket(prefix, ticket).filter(|cached| cached.granted.is_none())?;
        Some(cached.queue.clone())
    }

    fn holder(&self, queue: &QueueKey) -> Option<Holder> {
        let own = self.sessions.iter().find_map(|(session, cached)| {
            let fence = cached.tickets.holds(queue)?.grant.fence;
            Some(Holder { session: *session, fence: Some(fence) })
        });
        own.or_else(|| {
            let (_, session, fence, _) = self.lead(queue)?;
            Some(Holder { session: *session, fence: Some(*fence) })
        })
    }

    fn leader(&self, lead: &QueueKey) -> Option<String> {
        let mut own =
            self.sessions.values().filter(|session| session.tickets.holds(lead).is_some());
        let own = own.next().map(|session| &session.replica);
        own.or_else(|| self.lead(lead).map(|(.., replica)| replica)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::EndReason;

    const SESSION: Incarnation = Incarnation(5);
    const TICKET: TicketId = TicketId(3);

    fn prefix() -> Prefix {
        Prefix::new("p").unwrap()
    }

    fn queue(name: &str) -> QueueKey {
        QueueKey { kind: QueueKind::Turn, prefix: prefix(), name: name.to_owned() }
    }

    fn details(fence: u64) -> GrantDetails {
        let grant = Grant { fence: Fence(fence), previous: None };
        GrantDetails { grant, alone: true, message: None, interruptions: None }
    }

    fn opened() -> SessionCache {
        let mut cache = SessionCache::default();
        cache.apply(SessionUpdate::SnapshotBegin(SESSION));
        let context = SessionContext::default();
        cache.apply(SessionUpdate::SnapshotEnd(SESSION, prefix(), "r".to_owned(), context));
        cache
    }

    #[test]
    fn l8_a_turn_that_another_waited_for_is_not_alone_until_it_is_granted_again() {
        let mut cache = opened();
        let granted = |fence: u64| {
            let details = details(fence);
            SessionUpdate::Granted(SESSION, queue("c"), TICKET, details.grant, Some(details))
        };
        assert!(cache.apply(granted(7)).is_some());
        assert!(cache.is_alone(&queue("c"), TICKET, Fence(7)));
        assert!(!cache.is_alone(&queue("c"), TICKET, Fence(6)), "under this fence only");
        cache.apply(SessionUpdate::CalledBack(SESSION, queue("c")));
        assert!(!cache.is_alone(&queue("c"), TICKET, Fence(7)));
        cache.apply(granted(8));
        assert!(cache.is_alone(&queue("c"), TICKET, Fence(8)));
        cache.apply(SessionUpdate::Revoked(SESSION, TICKET, Fence(8)));
        assert_eq!(cache.tickets(SESSION), []);
        assert_eq!(cache.holder(&queue("c")), None);
    }

    #[test]
    fn l8_a_snapshot_replaces_what_was_known_when_it_is_complete() {
        let mut cache = opened();
        cache.ticket_taken(SESSION, queue("old"), TICKET);
        assert_eq!(cache.waits_in(&prefix(), TICKET), Some(queue("old")));
        cache.apply(SessionUpdate::SnapshotBegin(SESSION));
        let new = SessionUpdate::Ticket(SESSION, queue("new"), TicketId(4), Some(details(9)));
        assert_eq!(cache.apply(new), None, "part of the snapshot, and no effect");
        assert_eq!(cache.tickets(SESSION).len(), 1, "the old ticket, until all is there");
        let context = SessionContext { seq: 2, ..SessionContext::default() };
        cache.apply(SessionUpdate::SnapshotEnd(SESSION, prefix(), "r".to_owned(), context));
        let grant = Some(details(9).grant);
        assert_eq!(cache.tickets(SESSION), [(TicketId(4), queue("new"), grant)]);
        assert_eq!(cache.last_renewal(SESSION), Some(2));
        cache.apply(SessionUpdate::Ended(SESSION, EndReason::Expired));
        assert_eq!((cache.last_renewal(SESSION), cache.all()), (None, Vec::new()));
    }
}
