//! What a node sends of a session.
//!
//! An effect alone is not enough: beside a node, a session reads the machine as it takes the effect in. So the
//! machine is read here at that same moment, and what the session would have read is sent with the effect.

use crate::group::{Group, SessionReads, UnclaimedGrant, look};
use crate::machine::{Effect, EndReason, Grant, Machine, QueueKey};
use crate::remote::wire::{GrantDetails, SessionContext, SessionUpdate};
use crate::types::{Incarnation, TicketId};

/// Outboxes named with a renewal. If there are more, the next renewals name the others.
const OUTBOXES_MAX: usize = 1_000;
/// Leads named with a renewal.
const LEADS_MAX: usize = 256;

/// One session whose updates are sent.
#[derive(Debug)]
pub(super) struct SessionFeed {
    pub(super) session: Incarnation,
    /// The first outbox that the next renewal names.
    next_outbox: usize,
}

/// Everything that a session reads of a grant; `None` if the grant has ended since.
fn grant_details(
    machine: &Machine,
    session: Incarnation,
    queue: &QueueKey,
    ticket: TicketId,
    grant: Grant,
) -> Option<GrantDetails> {
    let message = match machine.unclaimed_grant(session, queue, ticket, grant.fence) {
        UnclaimedGrant::Message(record, said) => Some((record, said)),
        UnclaimedGrant::Orphan => None,
        UnclaimedGrant::Ended => return None,
    };
    let alone = machine.is_alone(queue, ticket, grant.fence);
    let interruptions = match message {
        Some(_) => machine.interruptions(&queue.prefix, ticket),
        None => None,
    };
    Some(GrantDetails { grant, alone, message, interruptions })
}

impl SessionFeed {
    pub(super) fn new(session: Incarnation) -> Self {
        Self { session, next_outbox: 0 }
    }

    fn context(&mut self, machine: &Machine, outboxes_max: usize) -> SessionContext {
        let Some(view) = machine.session(self.session) else { return SessionContext::default() };
        let all = machine.outboxes(self.session);
        let from = if self.next_outbox < all.len() { self.next_outbox } else { 0 };
        let outboxes: Vec<String> = all.into_iter().skip(from).take(outboxes_max).collect();
        self.next_outbox = from + outboxes.len();
        let leads = machine.leads().into_iter().filter(|(lead, _)| lead.prefix == view.prefix);
        let leads = leads.filter_map(|(lead, holder)| {
            let replica = machine.session(holder.session)?.replica;
            Some((lead.name, holder.session, holder.fence?, replica))
        });
        SessionContext {
            seq: view.seq,
            namesakes: machine.namesakes(self.session),
            replicas: machine.other_replicas(self.session),
            outboxes,
            leads: leads.take(LEADS_MAX).collect(),
        }
    }

    /// Everything that the session has.
    pub(super) fn snapshot(&mut self, group: &dyn Group) -> Vec<SessionUpdate> {
        let session = self.session;
        look(group, |machine| {
            let Some(view) = machine.session(session) else {
                // Everything that was committed before is applied here, the opening of the session too.
                return vec![SessionUpdate::Ended(session, EndReason::Expired)];
            };
            let mut updates = vec![SessionUpdate::SnapshotBegin(session)];
            if machine.program(session).is_some() {
                let level = machine.namespace_level(&view.prefix);
                updates.push(SessionUpdate::NamespaceLevel(view.prefix.clone(), level));
            }
            for (ticket, queue, grant) in machine.tickets_of(session) {
                let details =
                    grant.and_then(|grant| grant_details(machine, session, &queue, ticket, grant));
                updates.push(SessionUpdate::Ticket(session, queue, ticket, details));
            }
            // The session has to know of each that it has inherited.
            self.next_outbox = 0;
            let context = self.context(machine, usize::MAX);
            updates.push(SessionUpdate::SnapshotEnd(session, view.prefix, view.replica, context));
            updates
        })
    }

    /// What this effect means to the session.
    pub(super) fn update(&mut self, machine: &Machine, effect: Effect) -> Option<SessionUpdate> {
        Some(match effect {
            Effect::SessionArmed { session, lease_ms, .. } => {
                SessionUpdate::Renewed(session, lease_ms, self.context(machine, OUTBOXES_MAX))
            }
            Effect::SessionEnded { session, reason } => SessionUpdate::Ended(session, reason),
            Effect::Granted { session, queue, ticket, grant } => {
                let details = grant_details(machine, session, &queue, ticket, grant);
                SessionUpdate::Granted(session, queue, ticket, grant, details)
            }
            Effect::Revoked { session, ticket, fence } => {
                SessionUpdate::Revoked(session, ticket, fence)
            }
            Effect::CalledBack { session, queue } => SessionUpdate::CalledBack(session, queue),
            Effect::TicketEnded { session, prefix, ticket } => {
                SessionUpdate::TicketEnded(session?, prefix, ticket)
            }
            Effect::Adopted { session, queue, ticket } => {
                SessionUpdate::Ticket(session, queue, ticket, None)
            }
            Effect::OutboxAdopted { session, prefix, chat } => {
                SessionUpdate::OutboxAdopted(session, prefix, chat)
            }
            Effect::OutboxReady { session, prefix, chat } => {
                SessionUpdate::OutboxReady(session, prefix, chat)
            }
            Effect::DeadLettered { prefix, chat, ticket, id } => {
                SessionUpdate::DeadLettered { prefix, chat, ticket, id }
            }
            Effect::NamespaceLevel { prefix, level, .. } => {
                SessionUpdate::NamespaceLevel(prefix, level)
            }
            Effect::Replied { .. }
            | Effect::RowChanged(_)
            | Effect::TaskChanged { .. }
            | Effect::BodyDiffers { .. }
            | Effect::Mark => return None,
        })
    }
}
