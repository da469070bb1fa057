//! The state machine's part in recorded calls (guarantees DC2, DC5).
//!
//! The bot stores a chat's records in one row, with one line for each record. A line starts with the *first ticket* of
//! the unacknowledged message that wrote it, or with 0 if only the chat's conversation needs it. The bot deletes lines
//! when it commits a turn. This file covers the events that happen without a turn.

use super::command::{RowKey, Table};
use super::levels::LEVEL_DURABLE_STEPS;
use super::reply::Effect;
use super::state::Machine;
use crate::types::{Prefix, TicketId};

/// Follows the chat key in the key of a chat's records. A participant's name is never empty, so this is no chat's key,
/// but `Rekey` moves the row together with the chat's messages.
pub const CALLS_SUFFIX: &str = "::botmesh.calls";

/// The row that makes a namespace's idempotency keys unique: a random line, and the floor of each later restore.
pub const SALT_ROW: &str = "botmesh.call-salt";

/// Starts the last field of a message that was a dead letter.
const FIRST_TICKET: &str = r#","first_ticket":"#;

/// Returns the ticket that a journaled message had at first, if it was a dead letter since.
pub fn first_ticket(body: &[u8]) -> Option<TicketId> {
    let fields = body.strip_suffix(b"}")?;
    let digits = fields.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let (before, number) = fields.split_at(fields.len() - digits);
    before.strip_suffix(FIRST_TICKET.as_bytes())?;
    str::from_utf8(number).ok()?.parse().ok().map(TicketId)
}

impl Machine {
    /// Adds a dead letter's ticket to its JSON body before a retry gives it a new one.
    pub(crate) fn keep_first_ticket(&self, body: &mut Vec<u8>, ticket: TicketId) {
        let is_object = body.starts_with(b"{\"") && body.ends_with(b"}");
        if self.level() >= LEVEL_DURABLE_STEPS && is_object && first_ticket(body).is_none() {
            body.pop();
            body.extend(format!("{FIRST_TICKET}{}}}", ticket.0).bytes());
        }
    }

    /// Deletes the records that are no longer needed after a chat's checkpoint expired, or after its dead letter with
    /// the first ticket `dropped` was deleted. A stored conversation may still need that message's records.
    pub(crate) fn release_calls(
        &mut self,
        prefix: &Prefix,
        chat: &str,
        dropped: Option<TicketId>,
        effects: &mut Vec<Effect>,
    ) {
        let row = |table, key| RowKey { table, prefix: prefix.clone(), key };
        let calls = row(Table::Chat, [chat, CALLS_SUFFIX].concat());
        if self.level() < LEVEL_DURABLE_STEPS {
            return;
        }
        let Some(stored) = self.row(&calls) else { return };
        let has_conversation = self.live_row(&row(Table::Checkpoint, chat.to_owned())).is_some();
        let dropped = format!("{} ", dropped.map_or(0, |ticket| ticket.0));
        let mut kept: Vec<u8> = Vec::new();
        for line in stored.value.split_inclusive(|byte| *byte == b'\n') {
            match line.strip_prefix(dropped.as_bytes()).or_else(|| line.strip_prefix(b"0 ")) {
                Some(record) if has_conversation => kept.extend(b"0 ".iter().chain(record)),
                Some(_) => {}
                None => kept.extend_from_slice(line),
            }
        }
        if kept.is_empty() {
            self.delete_row(&calls, effects);
        } else if kept != stored.value {
            self.put_row(&calls, &kept, None, effects);
        }
    }

    /// Gives the messages that arrive after a restore other idempotency keys than the old cluster could have used.
    pub(crate) fn renew_call_salt(&mut self, prefix: &Prefix, floor: u64) {
        let row = RowKey { table: Table::Kv, prefix: prefix.clone(), key: SALT_ROW.to_owned() };
        if let Some(mut salt) = self.row(&row) {
            salt.value.extend(format!("\n{floor}").bytes());
            self.put_row(&row, &salt.value, None, &mut Vec::new());
        }
    }
}
