//! Changes to the journaled messages of a turn's own queue.
//!
//! [`Op`] is exhaustive, so such a change is written as a row operation, which the cluster's store translates.

use super::row_kinds::AMENDMENTS;
use super::{Expect, Op};
use crate::types::TicketId;

impl Op {
    /// Replaces the body of the turn's message, or of a message that waits behind it.
    pub(crate) fn amend(ticket: TicketId, body: Vec<u8>) -> Self {
        Self::Put { row: AMENDMENTS.row(ticket.0), value: body, expect: Expect::Any, ttl_ms: None }
    }

    /// Removes a message that waits behind the turn.
    pub(crate) fn consume(ticket: TicketId) -> Self {
        Self::Delete { row: AMENDMENTS.row(ticket.0), expect: Expect::Any }
    }
}
