//! Changes to the journaled messages of a turn's own queue.
//!
//! [`Op`] is exhaustive, so such a change is written as a row operation, which the cluster's store translates.

use super::row_kinds::AMENDMENTS;
use super::{Expect, Op};
use crate::types::{RowKey, TicketId};

pub(super) const WHAT: &str = "reading a chat's queue";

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

/// Returns the ticket if `row` stands for a journaled message.
pub(super) fn amended(row: &RowKey) -> Option<TicketId> {
    let number: u64 = row.key.strip_prefix(AMENDMENTS.prefix())?.parse().ok()?;
    (*row == AMENDMENTS.row(number)).then_some(TicketId(number))
}
