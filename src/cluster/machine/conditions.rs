//! Lets the bots of a namespace see each other's health, and hand unsent replies to each other (guarantees SN1, SN4).
//!
//! A *condition* is opaque here. The bots decide where work goes, so that policy can change without a protocol version.

use std::sync::Arc;

use super::command::{Heir, SessionKind};
use super::facts::ChatName;
use super::limits::check_value;
use super::reply::{Effect, Reply};
use super::state::Machine;
use crate::types::{Incarnation, Prefix};

impl Machine {
    /// Returns the conditions that the other live replicas of a session's namespace have published, oldest replica first.
    #[doc(hidden)]
    pub fn peer_conditions(&self, session: Incarnation) -> Vec<(Incarnation, String)> {
        let published = |peer| Some((peer, self.tables.conditions.get(&peer)?.1.clone()));
        self.peers_of(session).filter_map(published).collect()
    }

    pub(crate) fn set_condition(&mut self, session: Incarnation, seq: u64, text: &str) -> Reply {
        if self.tables.sessions.get(&session).is_none_or(|own| own.kind != SessionKind::Replica) {
            return Reply::SessionExpired;
        }
        if let Err(limit) = check_value(text.as_bytes()) {
            return Reply::Full(limit);
        }
        if self.tables.conditions.get(&session).is_some_and(|(last, _)| seq <= *last) {
            return Reply::Stale;
        }
        self.tables.conditions.insert(session, (seq, text.to_owned()));
        Reply::Done
    }

    pub(crate) fn transfer_outbox(
        &mut self,
        (prefix, chat): (&Prefix, &str),
        session: Incarnation,
        to: Heir,
        in_doubt: bool,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let Some(prefix_id) = self.acting_replica(session, prefix) else {
            return Reply::SessionExpired;
        };
        let name = Arc::new(ChatName { prefix: prefix_id, chat: chat.into() });
        self.reap_outbox(&name, effects);
        if self.outbox_owner(prefix, chat) != Some(session) {
            return Reply::NotYours;
        }
        let lease = self.owning_lead(prefix_id, chat).map(|lead| self.holder(lead));
        let owner = match (to, lease) {
            (Heir::Replica(to), None) if self.acting_replica(to, prefix).is_some() => Some(to),
            (Heir::NextLeader(fence), Some(Some(holder))) if holder.fence == Some(fence) => None,
            _ => return Reply::Stale,
        };
        if let Some(held) = self.index.holdings.get_mut(&session) {
            held.outboxes.remove(&name);
        }
        if in_doubt {
            self.doubt_next_reply(&name);
        }
        self.set_outbox_owner(&name, owner, effects);
        Reply::Done
    }

    pub(crate) fn check_conditions(&self) {
        for (session, _) in self.tables.conditions.iter() {
            assert!(self.is_live(*session), "only a live replica has a condition");
        }
    }
}
