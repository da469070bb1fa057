//! The results of a conversation's operations, with which the node answers when the handler runs it again.
//!
//! The flow's future stays in memory while it waits, but the handler starts from the beginning after each wait. The
//! transcript leads the handler to the point at which the future is. It is never stored: on another replica, the
//! runtime replays the flow, which rebuilds the transcript.
//!
//! The transcript is only a cache, and has no replay rules. If the handler does not repeat exactly the same operations,
//! the runtime replays the flow and decides what the difference means.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::error::OpError;
use super::tokens::OpResult;
use super::wire::op::{Action, Op, Query, Shared, Wait};

const ENTRIES_MAX: usize = 32_768;
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// The part of the transcript that a request contains. With the rest of a request, it fits common proxies' 1 MiB limit.
const SENT_BYTES_MAX: usize = 512 * 1024;

/// The digest of everything that the response to an operation depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Key([u8; 16]);

impl Key {
    /// Returns `None` for an operation that is executed in every run.
    pub(super) fn of(op: &Op) -> Option<Self> {
        let text = match op {
            Op::Action(action) => {
                let name = match &**action {
                    Action::Signal { name, .. } => name,
                    _ => "",
                };
                format!("{:?} {name}", std::mem::discriminant(&**action))
            }
            Op::Shared(shared) => match &**shared {
                Shared::Get { name, .. } => format!("shared_get {name}"),
                Shared::Swap { name, value, .. } => format!("swap {} {name}", value.is_some()),
            },
            Op::Query(Query::History) => "history".to_owned(),
            Op::Query(Query::IsStopped) => "is_stopped".to_owned(),
            Op::OnceBegin(begin) => {
                json!(["once", begin.name, begin.about, begin.lane]).to_string()
            }
            Op::StreamBegin(begin) => json!(["stream", begin.name, begin.about]).to_string(),
            Op::Wait(Wait::Ask(question), _) => format!("{question:?}"),
            Op::Wait(Wait::Sleep(_), _) => "sleep".to_owned(),
            Op::Wait(Wait::Signal { name, within }, _) => {
                format!("wait_for {} {name}", within.is_some())
            }
            Op::Query(_) | Op::OnceEnd(_) | Op::StreamDelta(_) | Op::StreamEnd(_) => return None,
        };
        Sha256::digest(text).first_chunk().copied().map(Self)
    }
}

#[derive(Default)]
pub(super) struct Transcript {
    entries: Vec<(Key, OpResult)>,
    bytes: usize,
    /// The first `sent_count` entries in the form of a request.
    sent: Vec<u8>,
    sent_count: usize,
    /// The number of entries that this run has passed.
    position: usize,
    /// Whether the user has stopped a stream since the last wait. Unlike the turn's stop, this survives a replay.
    pub(super) is_stopped: bool,
}

impl Transcript {
    /// Prepares for another run of the handler. Returns the entries for its request, and whether those are all.
    pub(super) fn rewind(&mut self) -> (&[u8], bool) {
        self.position = 0;
        (&self.sent, self.sent_count == self.entries.len())
    }

    /// Passes the entries that the handler has taken from its request.
    pub(super) fn skip(&mut self, replayed: Option<u32>) {
        let replayed = replayed.map_or(0, |count| count as usize).min(self.sent_count);
        self.position = self.position.max(replayed);
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.position < self.entries.len()
    }

    pub(super) fn has_call_errors(&self) -> bool {
        self.entries
            .iter()
            .any(|(_, result)| matches!(result, Err(OpError::Call(_) | OpError::Failed { .. })))
    }

    /// Returns the next response, if it belongs to this operation.
    pub(super) fn recall(&mut self, key: Key) -> Option<OpResult> {
        let (_, result) = self.entries.get(self.position).filter(|(next, _)| *next == key)?;
        self.position += 1;
        Some(result.clone())
    }

    pub(super) fn check_limits(&self) -> Result<(), OpError> {
        if self.entries.len() < ENTRIES_MAX && self.bytes < BYTES_MAX {
            return Ok(());
        }
        Err(OpError::TooLong(format!(
            "the conversation exceeds the limit of {ENTRIES_MAX} operations or {BYTES_MAX} bytes \
             of results; end it, or continue it with `enter`"
        )))
    }

    pub(super) fn record(&mut self, key: Key, tag: Option<String>, result: OpResult) {
        let body = result.as_ref().map_or_else(
            |error| error.body().to_string(),
            |result| format!(r#"{{"result":{result}}}"#),
        );
        self.bytes += body.len();
        let fits =
            self.sent_count == self.entries.len() && self.sent.len() + body.len() <= SENT_BYTES_MAX;
        if let Some(tag) = tag.filter(|_| fits) {
            let separator = if self.sent.is_empty() { "" } else { "," };
            self.sent.extend(format!("{separator}[{},{body}]", Value::from(tag)).bytes());
            self.sent_count += 1;
        }
        self.entries.push((key, result));
        self.position = self.entries.len();
    }
}
