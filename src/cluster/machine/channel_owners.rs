//! Channel owners: channels whose messages and replies belong to whoever leads their transport.
//!
//! Problem: some transports take one connection, so one elected replica has it (guarantee D1). A message of
//! such a channel that another replica handles is answered by nobody: its replies cannot go out there.
//! Idea: a channel may name a lead as its *owner*. Its journaled tickets and its outboxes belong to the
//! session that holds that lead; they move with it, and wait while nobody does (guarantee D6).
//!
//! Invariants:
//! * A ticket of such a channel that is not granted belongs to the leader, or to nobody while there is none.
//! * So does an outbox with something unsent, unless a leader that is stepping down has left it to the next one.
//! * A granted turn is not moved: it ends where it runs, and goes to the owner if it comes back.

use std::sync::Arc;

use super::command::{QueueKey, QueueKind, SessionKind};
use super::facts::{ChatName, PrefixId, channel_of};
use super::reply::{Effect, EndReason};
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::{Incarnation, Prefix};

impl Machine {
    /// The lead a chat's channel belongs to, where it does.
    pub(crate) fn owning_lead(&self, prefix: PrefixId, chat: &str) -> Option<&Arc<QueueKey>> {
        if self.tables.channel_owners.len() == 0 {
            return None;
        }
        self.tables.channel_owners.get(&(prefix, channel_of(chat).to_owned()))
    }

    /// The live replica that holds a lead.
    pub(crate) fn leader_of(&self, lead: &QueueKey) -> Option<Incarnation> {
        let head = self.live_ticket(self.head(lead)?);
        let owner = head.grant.and(head.owner)?;
        let session = self.tables.sessions.get(&owner)?;
        (session.kind == SessionKind::Replica).then_some(owner)
    }

    /// Whom a chat's next message belongs to: its channel's owner, else whoever was meant.
    pub(crate) fn channel_owner(
        &self,
        prefix: PrefixId,
        chat: &str,
        meant: Option<Incarnation>,
    ) -> Option<Incarnation> {
        match self.owning_lead(prefix, chat) {
            Some(lead) => self.leader_of(lead),
            None => meant,
        }
    }

    /// Gives a channel an owner, another, or none, and moves what it has there.
    pub(crate) fn set_channel_owner(
        &mut self,
        prefix: &Prefix,
        channel: &str,
        lead: Option<&str>,
        effects: &mut Vec<Effect>,
    ) {
        let prefix_id = self.prefix_id(prefix).expect("the draft found room, and it was interned");
        let key = (prefix_id, channel.to_owned());
        let lead = lead.map(|name| {
            let (prefix, name) = (prefix.clone(), name.to_owned());
            Arc::new(QueueKey { kind: QueueKind::Lead, prefix, name })
        });
        if self.tables.channel_owners.get(&key) == lead.as_ref() {
            return;
        }
        match lead {
            Some(lead) => drop(self.tables.channel_owners.insert(key, lead)),
            None => drop(self.tables.channel_owners.remove(&key)),
        }
        let is = |prefix: PrefixId, chat: &str| prefix == prefix_id && channel_of(chat) == channel;
        let journaled = self.tables.journal.iter();
        let mut tickets: Vec<TicketKey> = journaled
            .filter(|(key, record)| is(key.prefix, &record.chat))
            .map(|(k, _)| *k)
            .collect();
        tickets.sort_unstable();
        // An outbox with something unsent is a session's, or an orphan.
        let owned = self.index.holdings.values().flat_map(|held| &held.outboxes);
        let unsent =
            owned.chain(&self.index.orphan_outboxes).filter(|chat| is(chat.prefix, &chat.chat));
        let mut outboxes: Vec<Arc<ChatName>> = unsent.cloned().collect();
        outboxes.sort_unstable();
        self.assign_to_channel_owner(tickets, outboxes, effects);
    }

    /// A lead was granted: what waited for its holder is the holder's.
    pub(crate) fn lead_granted(&mut self, lead: &Arc<QueueKey>, effects: &mut Vec<Effect>) {
        let is_owned =
            |machine: &Self, prefix, chat: &str| machine.owning_lead(prefix, chat) == Some(lead);
        if self.tables.channel_owners.len() == 0 {
            return;
        }
        let orphans = self.index.orphans.iter().filter(|key| {
            let queue = &self.live_ticket(**key).queue;
            is_owned(self, key.prefix, &queue.name)
        });
        let tickets: Vec<TicketKey> = orphans.copied().collect();
        let orphans = self.index.orphan_outboxes.iter();
        let outboxes = orphans.filter(|chat| is_owned(self, chat.prefix, &chat.chat)).cloned();
        let outboxes = outboxes.collect();
        self.assign_to_channel_owner(tickets, outboxes, effects);
    }

    /// A lead ended, and its holder lives on: what it had by it is the next leader's, or nobody's.
    pub(crate) fn lead_left(
        &mut self,
        lead: &Arc<QueueKey>,
        session: Incarnation,
        effects: &mut Vec<Effect>,
    ) {
        if self.tables.channel_owners.len() == 0 {
            return;
        }
        let Some(held) = self.index.holdings.get(&session) else { return };
        let tickets = held.tickets.iter().filter(|key| {
            let queue = &self.live_ticket(**key).queue;
            queue.kind == QueueKind::Turn && self.owning_lead(key.prefix, &queue.name) == Some(lead)
        });
        let tickets = tickets.copied().collect();
        let outboxes = held.outboxes.iter();
        let outboxes =
            outboxes.filter(|chat| self.owning_lead(chat.prefix, &chat.chat) == Some(lead));
        let outboxes = outboxes.cloned().collect();
        self.assign_to_channel_owner(tickets, outboxes, effects);
    }

    /// A message that comes back goes to where it belongs now.
    pub(crate) fn return_to_channel_owner(&mut self, key: TicketKey, effects: &mut Vec<Effect>) {
        let is_owned = self.owning_lead(key.prefix, &self.live_ticket(key).queue.name).is_some();
        if is_owned {
            self.assign_to_channel_owner(vec![key], Vec::new(), effects);
        }
    }

    /// Gives tickets that are journaled and not granted, and outboxes with something unsent, to whom
    /// they belong.
    pub(crate) fn assign_to_channel_owner(
        &mut self,
        tickets: Vec<TicketKey>,
        outboxes: Vec<Arc<ChatName>>,
        effects: &mut Vec<Effect>,
    ) {
        for key in tickets {
            let ticket = self.live_ticket(key);
            let queue = ticket.queue.clone();
            let owner = self.pick_replica(key.prefix, &queue.name);
            let journaled = self.tables.journal.contains(&key);
            // Without an owner, whoever has it keeps it.
            let kept =
                ticket.owner.is_some() && self.owning_lead(key.prefix, &queue.name).is_none();
            if ticket.grant.is_some() || ticket.owner == owner || kept || !journaled {
                continue;
            }
            match ticket.owner.and_then(|owner| self.index.holdings.get_mut(&owner)) {
                Some(holdings) => drop(holdings.tickets.remove(&key)),
                None => drop(self.index.orphans.remove(&key)),
            }
            self.own(key, owner, effects);
            self.grant_head(&queue, effects);
        }
        for chat in outboxes {
            let had = self.tables.outboxes.get(&chat).and_then(|outbox| outbox.owner);
            let owner = self.pick_replica(chat.prefix, &chat.chat);
            let kept = had.is_some() && self.owning_lead(chat.prefix, &chat.chat).is_none();
            if had == owner || kept {
                continue;
            }
            match had.and_then(|had| self.index.holdings.get_mut(&had)) {
                Some(holdings) => drop(holdings.outboxes.remove(&chat)),
                None => drop(self.index.orphan_outboxes.remove(&chat)),
            }
            // Whoever had it may have been at a send. One that ends within this entry passes it on with its reason.
            let may_have_sent =
                had.is_some_and(|had| match self.tables.ending_sessions.get(&had) {
                    Some(reason) => *reason != EndReason::Closed,
                    None => self.tables.sessions.contains(&had),
                });
            if may_have_sent {
                self.doubt_next_reply(&chat);
            }
            let adopter = owner.and_then(|owner| Some((owner, self.tables.sessions.get(&owner)?)));
            if let Some((session, record)) = adopter {
                let (prefix, chat) = (record.prefix.clone(), chat.chat.to_string());
                effects.push(Effect::OutboxAdopted { session, prefix, chat });
            }
            self.set_outbox_owner(&chat, owner, effects);
        }
    }
}
