//! The stored data through which operators see and control conversations (guarantees CH3, CH4).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::log::Signal;
use crate::bot::calls::failure::Effect;
use crate::bot::calls::record::{Outcome, Record};
use crate::store::KIND_DEADLINE;
use crate::types::{ChatKey, Message, excerpt};

/// Starts the id of a [`Command`]'s message.
pub(crate) const COMMAND_ID_PREFIX: &str = "conversation-command-";

/// The value of a `HOLDS` row. The checkpoint is authoritative, because an earlier release does not delete this row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HeldEntry {
    pub(crate) chat: ChatKey,
    pub(crate) name: String,
    pub(crate) why: String,
    pub(crate) since_ms: u64,
}

/// The value of a `LEFTOVERS` row: the things that a conversation has started or received, but could not use.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Leftover {
    pub(crate) chat: String,
    /// The name and id of the conversation that the chat was in. Both are empty if there was none.
    pub(crate) name: String,
    pub(crate) conversation: String,
    pub(crate) at_ms: u64,
    pub(crate) why: String,
    pub(crate) calls: Vec<StartedCall>,
    pub(crate) signals: Vec<Signal>,
    pub(crate) messages: Vec<Message>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartedCall {
    pub(crate) name: String,
    pub(crate) key: Option<String>,
    pub(crate) status: CallStatus,
    /// The start of the result or of the error.
    pub(crate) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CallStatus {
    /// The call was interrupted or failed, and may have taken effect.
    Unknown,
    Succeeded,
    /// The call failed definitely.
    Failed,
}

impl StartedCall {
    /// Returns the external calls among these records, each with its result or else its last error.
    pub(crate) fn list(records: &[Record]) -> Vec<Self> {
        let describe = |record: &Record| {
            let (status, detail) = match (&record.outcome, record.error.as_deref()) {
                (Outcome::Failed { why }, _) => (CallStatus::Unknown, why.as_str()),
                (_, Some(error)) if error.effect == Effect::Nothing => {
                    (CallStatus::Failed, &*error.message)
                }
                (_, Some(error)) => (CallStatus::Succeeded, &*error.message),
                (Outcome::Done { result, .. }, _) => (CallStatus::Succeeded, result.as_str()),
                (Outcome::Begun | Outcome::Updated(_), _) => (CallStatus::Unknown, ""),
            };
            Self {
                name: record.name.clone(),
                key: record.key.clone(),
                status,
                detail: excerpt(detail.to_owned()),
            }
        };
        let rank = |record: &Record| (record.outcome != Outcome::Begun, record.is_effect());
        let mut calls = BTreeMap::new();
        for (at, record) in records.iter().filter(|record| record.is_external()).enumerate() {
            let (_, best) =
                calls.entry((&record.name, record.nth, &record.key)).or_insert((at, record));
            if rank(record) >= rank(best) {
                *best = record;
            }
        }
        calls.into_values().collect::<BTreeMap<_, _>>().into_values().map(describe).collect()
    }
}

/// A request that runs under the chat's turn. Its [`CommandResult`] is stored under the id of its message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    /// The id of the conversation, so that the command cannot affect a later one.
    pub(crate) conversation: String,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    End,
    /// Runs the current step from its start, under a new id and with new idempotency keys.
    Restart {
        is_confirmed: bool,
    },
    /// Replays the conversation without making a call. This may change the store, so use it only on a copy.
    Check,
}

impl Command {
    /// Returns the message to journal. An earlier release takes it for a stale deadline, and stores no result.
    pub(crate) fn message(&self, chat: ChatKey) -> Message {
        let mut message =
            Message::text(format!("{COMMAND_ID_PREFIX}{}", crate::env::uuid()), chat, "");
        (message.kind, message.extra) = (KIND_DEADLINE.to_owned(), json!(self));
        message
    }
}

/// The value of a `COMMAND_RESULTS` row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CommandResult {
    /// The conversation was ended or restarted, or would continue.
    Done,
    /// The chat is no longer in this conversation.
    Gone,
    /// A restart would leave started calls or received signals behind.
    NeedsConfirmation,
    /// The conversation would continue with this call, which the check did not make.
    WouldCall(String),
    WouldAskAgain(String),
    WouldBeHeld(String),
    Failed(String),
}
