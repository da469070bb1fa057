//! Lets the holder of a turn read and amend the journaled messages of its own queue (guarantees AG2, AG6).
//!
//! A bot gathers messages by moving one into the body of the next, and consumes a stop by removing it. Both happen in
//! the commit that ends a turn, so no message is ever in two places or in none.

use super::command::QueueKey;
use super::records::JournalRecord;
use super::reply::Effect;
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::{Prefix, RowKey, Table, TicketId};

/// The start of the row keys that stand for journaled messages in a store's commit. A ticket number follows.
pub const AMEND_ROWS: &str = "botmesh.amend/";

/// Returns the ticket if `row` stands for a journaled message.
pub fn amended(row: &RowKey) -> Option<TicketId> {
    let number = row.key.strip_prefix(AMEND_ROWS).filter(|_| row.table == Table::Kv)?;
    number.parse().ok().map(TicketId)
}

/// The size of the bodies after which a page of waiting messages ends.
const PAGE_BYTES: usize = 256 * 1024;

impl Machine {
    /// Returns up to `limit` journaled messages that follow the ticket `after` in a queue.
    pub fn waiting(
        &self,
        queue: &QueueKey,
        after: TicketId,
        limit: usize,
    ) -> Vec<(TicketId, JournalRecord)> {
        let found = self.prefix_id(&queue.prefix).zip(self.tables.queues.get(queue));
        let Some((prefix, record)) = found else { return Vec::new() };
        let (mut page, mut bytes) = (Vec::new(), 0);
        for ticket in record.line.iter().copied().filter(|ticket| *ticket > after) {
            if page.len() >= limit || bytes >= PAGE_BYTES {
                break;
            }
            if let Some(message) = self.tables.journal.get(&TicketKey { prefix, ticket }) {
                bytes += message.body.len();
                page.push((ticket, JournalRecord::clone(message)));
            }
        }
        page
    }

    /// Replaces the body of a journaled message, or removes a waiting message together with its ticket.
    pub(crate) fn amend(
        &mut self,
        prefix: &Prefix,
        key: TicketKey,
        body: Option<&[u8]>,
        effects: &mut Vec<Effect>,
    ) {
        let old = self.remove_from_journal(prefix, key).expect("the draft found its record");
        match body {
            Some(body) => {
                let record = JournalRecord { body: body.to_vec(), ..JournalRecord::clone(&old) };
                self.add_to_journal(prefix, key, record);
            }
            None => {
                self.forget_interruptions(key);
                self.end_ticket(key, effects);
            }
        }
    }
}
