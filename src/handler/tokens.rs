//! Turn tokens, which connect a request at the turn URL to the turn that it belongs to.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use uuid::Uuid;

use super::error::OpError;
use super::wire::op::{Op, Progress};
use crate::bot::Result;

/// The number of operations that can wait for one turn.
const QUEUED_MAX: usize = 64;

/// The result of an operation.
pub(super) type OpResult = Result<Value, OpError>;

/// The body of a successful response to an operation.
pub(super) enum Answer {
    Json(Value),
    File(Bytes),
}

/// An operation that waits for its result.
pub(super) struct Call {
    pub(super) op: Op,
    pub(super) progress: Progress,
    pub(super) caller: Caller,
}

/// The recipient of an operation's result. If it is dropped, the handler receives `expired`.
pub(super) enum Caller {
    Request(oneshot::Sender<Result<Answer, OpError>>),
    /// A line of the response or its `wait`, which cannot receive anything.
    Line,
}

impl Caller {
    pub(super) fn is_line(&self) -> bool {
        matches!(self, Self::Line)
    }

    /// Delivers the result. Returns an error if it is the error of a line, which fails the turn.
    pub(super) fn respond(self, result: OpResult) -> Result {
        self.respond_with(result.map(Answer::Json))
    }

    pub(super) fn respond_with(self, result: Result<Answer, OpError>) -> Result {
        match self {
            Self::Request(sender) => {
                // If the handler has disconnected, the response to the turn shows what happened.
                drop(sender.send(result));
                Ok(())
            }
            Self::Line => result.map(drop).map_err(OpError::into_turn_error),
        }
    }
}

/// The valid tokens of this process.
#[derive(Clone, Default)]
pub(super) struct Tokens(Arc<Mutex<HashMap<Uuid, Turn>>>);

/// The sending end of a turn's operations.
#[derive(Clone)]
pub(super) struct Turn(mpsc::Sender<Box<Call>>);

/// A token, which is valid until this value is dropped.
pub(super) struct Token {
    tokens: Tokens,
    id: Uuid,
    pub(super) calls: mpsc::Receiver<Box<Call>>,
}

impl Tokens {
    pub(super) fn issue(&self) -> Token {
        let (id, (sender, calls)) = (crate::env::uuid(), mpsc::channel(QUEUED_MAX));
        self.0.lock().insert(id, Turn(sender));
        Token { tokens: self.clone(), id, calls }
    }

    pub(super) fn find(&self, token: &str) -> Option<Turn> {
        self.0.lock().get(&Uuid::try_parse(token).ok()?).cloned()
    }
}

impl Turn {
    pub(super) async fn execute(&self, op: Op, progress: Progress) -> Result<Answer, OpError> {
        let (sender, result) = oneshot::channel();
        match self.0.try_send(Box::new(Call { op, progress, caller: Caller::Request(sender) })) {
            Ok(()) => result.await.unwrap_or(Err(OpError::Expired)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(OpError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(OpError::Expired),
        }
    }
}

impl Token {
    pub(super) fn text(&self) -> String {
        self.id.simple().to_string()
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        self.tokens.0.lock().remove(&self.id);
    }
}
