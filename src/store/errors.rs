//! Validates a store's input, and converts the cluster's replies to store errors.

use super::{CommitError, Op, RekeyError};
use crate::group::ExecuteError;
use crate::machine::deadline_rows::deadline_chat;
use crate::machine::{Limit, Refusal, Reply};
use crate::types::{ChatKey, KEY_BYTES_MAX, RowKey, VALUE_BYTES_MAX};

pub(super) fn took_effect(reply: Reply) -> Result<bool, CommitError> {
    match reply {
        Reply::Done | Reply::Renewed { .. } => Ok(true),
        Reply::Stale | Reply::UnknownTicket | Reply::NotYours | Reply::SessionExpired => Ok(false),
        other => Err(refused(other)),
    }
}

pub(super) fn failed(fault: ExecuteError) -> CommitError {
    match fault {
        ExecuteError::NotExecuted(why) => CommitError::Unavailable { why: why.to_string() },
        ExecuteError::OutcomeUnknown(why) => CommitError::OutcomeUnknown { why: why.to_string() },
    }
}

/// What an answer that is none of the expected ones means.
pub(super) fn refused(reply: Reply) -> CommitError {
    match reply {
        Reply::Refused(Refusal::Superseded { op, found }) => {
            CommitError::Superseded { op: op as usize, found }
        }
        Reply::Refused(Refusal::Fenced { holder }) => {
            CommitError::Fenced { holder: holder.map(|holder| (holder.session, holder.fence)) }
        }
        Reply::Refused(Refusal::SessionExpired) | Reply::SessionExpired => {
            CommitError::Fenced { holder: None }
        }
        Reply::Refused(Refusal::Full { op, limit }) => {
            CommitError::TooLarge { op: op as usize, what: named(limit) }
        }
        Reply::Full(limit) => CommitError::TooLarge { op: 0, what: named(limit) },
        other => CommitError::OutcomeUnknown {
            why: format!("unexpected response from the cluster: {other:?}"),
        },
    }
}

fn named(limit: Limit) -> &'static str {
    match limit {
        Limit::TicketsPerQueue => "tickets in one queue",
        Limit::Sessions => "live sessions",
        Limit::IdempotencyKeys => "stored idempotency keys",
        Limit::KeyBytes => "bytes of a key",
        Limit::ValueBytes => "bytes of a value",
        Limit::Prefixes => "namespaces",
        Limit::OutboxEntries => "unsent replies of one chat",
    }
}

/// Refuses keys that cannot stand for the same chat.
pub(super) fn check_rekey(from: &ChatKey, to: &ChatKey) -> Result<(), RekeyError> {
    let why = if from.check().is_err() || to.check().is_err() {
        "one of the chat keys is invalid"
    } else if from.channel != to.channel {
        "both keys must have the same channel"
    } else if from.participant.is_some() != to.participant.is_some() {
        "either both keys or neither must have a participant"
    } else {
        return Ok(());
    };
    Err(RekeyError::Keys { from: from.to_string(), to: to.to_string(), why })
}

/// Refuses at the door what the machine would refuse after a round.
pub(super) fn check_sizes(ops: &[Op]) -> Result<(), CommitError> {
    // The limit applies to the chat key in a deadline's row.
    let key_len = |row: &RowKey| deadline_chat(row.table, &row.key).unwrap_or(&row.key).len();
    for (op, step) in ops.iter().enumerate() {
        let (key, value) = match step {
            Op::Put { row, value, .. } => (key_len(row), value.len()),
            Op::Delete { row, .. } => (key_len(row), 0),
            Op::Send { chat, send } => (chat.len().max(send.id.len()), send.body.len()),
            Op::Post(message) => (message.chat.len().max(message.id.len()), message.body.len()),
            Op::Acknowledge(_) | Op::Release(_) | Op::Keep { .. } => continue,
            Op::Home { channel, lead } => {
                (channel.len().max(lead.as_ref().map_or(0, String::len)), 0)
            }
        };
        if key > KEY_BYTES_MAX {
            return Err(CommitError::TooLarge { op, what: named(Limit::KeyBytes) });
        }
        if value > VALUE_BYTES_MAX {
            return Err(CommitError::TooLarge { op, what: named(Limit::ValueBytes) });
        }
    }
    Ok(())
}
