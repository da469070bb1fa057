//! Messages whose handling was interrupted by the end of a process.
//!
//! Problem: a message whose handling ends its process (an abort, a stack overflow, no memory left)
//! comes to the next replica and ends that too. But a process that ends was handling others as well, and
//! nothing tells which of them ended it.
//! Idea: the first interruption of a message says little, and is never its last attempt. It is noted, and
//! from then on only an interruption counts that came after a replica had said that it begins with the
//! message ([`super::Op::Begin`]). Replicas begin with few of the interrupted at once, and in the end
//! with one, so that the one to blame is soon alone.
//!
//! What holds:
//! * A process ended where it was declared dead, and where a lease ran out: a machine that dies whole
//!   tells nobody. A session that was closed or given up counts nothing, nor does a turn taken back.
//! * A message that no replica has begun with again counts nothing, however many end that hold its turn.
//! * How often it was interrupted is forgotten with its place in the journal.
//! * A group does so from [`LEVEL_INTERRUPTIONS`] on.

use std::sync::Arc;

use super::levels::LEVEL_INTERRUPTIONS;
use super::reply::EndReason;
use super::state::{Interruptions, Machine};
use super::tables::{Interrupted, TicketKey};
use crate::types::{Prefix, TicketId};

impl Machine {
    /// A session ended that owned this ticket, before anything becomes of the ticket.
    pub(crate) fn count_interruption(&mut self, key: TicketKey, reason: EndReason) {
        let died = matches!(reason, EndReason::Dead | EndReason::Expired);
        if !died || self.level() < LEVEL_INTERRUPTIONS {
            return;
        }
        if self.live_ticket(key).grant.is_none() {
            return;
        }
        let known = self.tables.interrupted.get(&key).copied();
        if known.is_some_and(|known| !known.begun) {
            return;
        }
        let max = self.tables.meta.limits.attempts_max;
        let Some(record) = self.tables.journal.get_mut(&key) else { return };
        if record.attempts < max {
            Arc::make_mut(record).attempts += 1;
        }
        let times = known.map_or(0, |known| known.times).saturating_add(1);
        self.tables.interrupted.insert(key, Interrupted { times, begun: false });
    }

    /// A replica begins with a message, or has its turn no more. Only of one that was interrupted before is
    /// that noted.
    pub(crate) fn set_begun(&mut self, key: TicketKey, begun: bool) {
        if self.tables.interrupted.get(&key).is_some_and(|known| known.begun != begun)
            && let Some(known) = self.tables.interrupted.get_mut(&key)
        {
            known.begun = begun;
        }
    }

    /// A message is in the journal no more.
    pub(crate) fn forget_interruptions(&mut self, key: TicketKey) {
        if self.tables.interrupted.contains(&key) {
            self.tables.interrupted.remove(&key);
        }
    }

    /// How often the message of a ticket was interrupted, where it was.
    pub fn interruptions(&self, prefix: &Prefix, ticket: TicketId) -> Option<Interruptions> {
        let key = TicketKey { prefix: self.prefix_id(prefix)?, ticket };
        let times = self.tables.interrupted.get(&key)?.times;
        let attempts = self.tables.journal.get(&key)?.attempts;
        let left = self.tables.meta.limits.attempts_max.saturating_sub(attempts);
        // Others may have been to blame for the first.
        let left = if times == 1 { left.max(1) } else { left };
        Some(Interruptions { times, left })
    }

    /// What must hold of them.
    pub(crate) fn check_interruptions(&self) {
        for (key, known) in self.tables.interrupted.iter() {
            assert!(
                self.tables.journal.contains(key),
                "an interrupted message must be in the journal"
            );
            assert!(known.times > 0, "the interruption count must be positive");
            let granted = self.live_ticket(*key).grant.is_some();
            assert!(granted || !known.begun, "a message in progress must have a granted turn");
        }
    }
}
