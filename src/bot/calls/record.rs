//! The stored form of records: one line each, with a ticket number followed by JSON.
//!
//! The state machine reads only the ticket number. See [`crate::machine::calls`].

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::failure::Failure;

/// The result type of a call that failed and must not run again. An earlier release rejects the unknown type, and so
/// does not repeat the call either.
pub(crate) const FINAL_FAILURE: &str = "botmesh.failure";
/// Precedes the result type of a call whose result is in another row.
pub(crate) const SPILLED: &str = "botmesh.spilled ";

/// The work that a record belongs to. It is the same on every attempt and every replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Owner {
    /// The hooks and the handler of the message with this first ticket.
    Message(u64),
    /// One visit of a step. See [`Mark`].
    Visit { conversation: String, entry: u32, step: String },
    /// One occurrence of a job.
    Job { id: String, due_ms: u64 },
}

/// The part of a visit's identity that a checkpoint stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// Replaces the conversation's id if the conversation was begun by a retried dead letter or by a switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) conversation: Option<Box<str>>,
    /// The number of steps entered. Resuming a step does not count.
    pub(crate) entry: u32,
}

impl Mark {
    /// Returns the mark of the next step that the conversation enters.
    pub(crate) fn next(self) -> Self {
        Self { entry: self.entry.saturating_add(1), ..self }
    }

    /// Returns the same mark for use in a conversation whose id is no longer `id`.
    pub(crate) fn leaving(self, id: &str) -> Self {
        Self { conversation: self.conversation.or_else(|| Some(id.into())), ..self }
    }
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// The call may have been made.
    Begun,
    /// A call returned this JSON. It is stored as text so that every run decodes the same bytes.
    Done { result_type: String, result: String },
    /// A call failed, and its step continued to a later wait.
    Failed { why: String },
    /// A state was updated.
    Updated(Update),
}

/// An update of user state or shared state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Update {
    /// The digest of the update's location in the source code.
    pub(crate) site: String,
    /// The state before the update, unless it was too large.
    pub(crate) before: Option<String>,
    /// The digest of the state after the update.
    pub(crate) after: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The first ticket of the unacknowledged message that wrote the record, or 0.
    #[serde(skip)]
    pub(crate) by: u64,
    /// A random number, by which a writer recognizes its record after a commit with an unknown outcome.
    pub(crate) id: u64,
    pub(crate) owner: Owner,
    /// The name of the call, or of the updated state.
    pub(crate) name: String,
    /// The number of earlier calls with this name.
    pub(crate) nth: u32,
    /// The digest of a call's input, or of the id of the answer that preceded an update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) about: Option<String>,
    pub(crate) outcome: Outcome,
    /// The step was replayed and has not asked for this record since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) unused: bool,
    /// Unchanged code can skip this call, because it depends on a race or on a failure that was withdrawn.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_optional: bool,
    /// In a persistent step: the number of questions and waits for a signal that had ended before the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) after: Option<u32>,
    /// Identifies the concurrent task that made the call, or the answer that preceded a [read](is_read).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lane: Option<String>,
    /// The idempotency key, if the call's start was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<Box<Failure>>,
}

/// Returns `true` for the calls without an external effect that record an SDK's check or a shared value.
pub(crate) fn is_read(name: &str) -> bool {
    let is_digest =
        |rest: &str| rest.len() == 16 && rest.bytes().all(|one| one.is_ascii_hexdigit());
    name.starts_with("botmesh.shared/") || name.strip_prefix("check-").is_some_and(is_digest)
}

impl Record {
    /// Returns `true` if this records the start, the result or the failure of an external call.
    pub(crate) fn is_external(&self) -> bool {
        !self.is_update() && !is_read(&self.name)
    }

    pub(crate) fn is_update(&self) -> bool {
        matches!(self.outcome, Outcome::Updated(_))
    }

    /// Returns `true` if this records a call that was or may have been successful.
    pub(crate) fn is_effect(&self) -> bool {
        matches!(self.outcome, Outcome::Begun | Outcome::Done { .. })
    }

    pub(crate) fn is_call(&self, owner: &Owner, name: &str, nth: u32) -> bool {
        self.nth == nth && self.name == name && self.owner == *owner && !self.is_update()
    }
}

pub(crate) fn encode(records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records {
        bytes.extend(format!("{} ", record.by).bytes());
        serde_json::to_writer(&mut bytes, record).expect("strings and numbers always serialize");
        bytes.push(b'\n');
    }
    bytes
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<Record>, String> {
    let record = |line: &str| {
        let (by, json) = line.split_once(' ').unwrap_or_default();
        let by = by.parse().map_err(|_| "a line does not start with a ticket".to_owned())?;
        let record: Record = serde_json::from_str(json).map_err(|error| error.to_string())?;
        Ok(Record { by, ..record })
    };
    str::from_utf8(bytes).map_err(|error| error.to_string())?.lines().map(record).collect()
}

/// Returns the records for a chat's export. It omits the values of updates, because shared state belongs to other
/// users too.
pub(crate) fn export(bytes: &[u8]) -> Value {
    let shown = |record: Record| match record.outcome {
        Outcome::Begun => json!({ "call": record.name }),
        Outcome::Done { .. } if record.error.is_some() => {
            json!({ "call": record.name, "error": record.error })
        }
        Outcome::Done { result, .. } => {
            let result = serde_json::from_str::<Value>(&result).unwrap_or_default();
            json!({ "call": record.name, "result": result })
        }
        Outcome::Failed { why } => json!({ "call": record.name, "error": why }),
        Outcome::Updated(_) => json!({ "update": record.name }),
    };
    decode(bytes).unwrap_or_default().into_iter().map(shown).collect()
}
