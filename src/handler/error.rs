//! The errors of the setup, of a request to the handler, and of an operation.

use serde_json::{Value, json};

use super::wire::field::Invalid;
use crate::bot::calls::failure::{Effect, Failure};
use crate::bot::conversation::log::Closure;
use crate::bot::{BoxError, CallError, ConvoError, NoRetry, ReplyError, StreamError};

/// An invalid setting of an [`HttpHandler`](super::HttpHandler).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the error messages describe the fields")]
pub enum HandlerSetupError {
    /// The handler's URL is invalid.
    #[error("invalid handler URL {url:?}: {why}")]
    Url { url: String, why: String },
    /// The turn URL is invalid.
    #[error("invalid turn URL {url:?}: {why}")]
    TurnUrl { url: String, why: String },
    /// The handler is not on a loopback address, and there is no secret.
    #[error(
        "the handler URL {url:?} is not on loopback, so its requests must be signed; set a \
         handler secret"
    )]
    SecretRequired { url: String },
    /// The secret is invalid.
    #[error("invalid handler secret: {why}")]
    Secret { why: &'static str },
}

/// The reason that an attempt at a turn failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandlerError {
    #[error("the handler responded with status {status}: {message}")]
    Status { status: u16, message: String },
    #[error("invalid response from the handler: {0}")]
    Response(Invalid),
    #[error("invalid response from the handler in line {line}: {why}")]
    Line { line: usize, why: String },
    #[error(
        "the handler's response exceeds the limit of {max} bytes; send less, or link to a file"
    )]
    TooLarge { max: usize },
    #[error("the handler's response ended without an `end` line; send {{\"end\":{{}}}} last")]
    NoEnd,
    #[error("the handler responded before it sent `{0}`; end each call and stream first")]
    Unfinished(&'static str),
    #[error("failed to send `say[{index}]` of the handler's response: {source}")]
    Reply { index: usize, source: BoxError },
    #[error("failed to apply a line of the handler's response: {0}")]
    Operation(String),
    #[error(
        "the conversation differs from its previous run, and cannot be replayed without \
         durability; make its questions and calls deterministic"
    )]
    Diverged,
    #[error(
        "the handler has no conversation with this name; register it again under its previous \
         name, or end the conversation"
    )]
    UnknownConversation,
    #[error("the handler cannot use a recorded value: {0}")]
    Mismatch(String),
}

/// The error response to an operation.
#[derive(Clone, Debug)]
pub(super) enum OpError {
    /// The operation violates the protocol.
    Invalid(Invalid),
    /// The token is unknown, or its turn is over.
    Expired,
    /// The conversation has to wait.
    Suspended,
    /// The body exceeds its limit.
    TooLarge,
    /// Too many operations of this turn are in flight.
    Busy,
    /// The Rust API returned an error.
    Failed { message: String, may_retry: bool },
    /// A recorded call has failed in the handler.
    Call(Box<Failure>),
    /// The conversation exceeds a limit.
    TooLong(String),
    /// The conversation is ending, and can only clean up.
    Closed(Closure),
}

impl OpError {
    /// Returns the error for an operation that is not allowed at this point.
    pub(super) fn misplaced(why: impl Into<String>) -> Self {
        Self::Invalid(Invalid { field: "op".to_owned(), why: why.into() })
    }

    pub(super) fn failed(error: impl Into<BoxError>) -> Self {
        let error = match error.into().downcast::<Failure>() {
            Ok(failure) => return Self::Call(failure),
            Err(error) => error,
        };
        if matches!(error.downcast_ref(), Some(ConvoError::TooLong { .. }))
            || matches!(
                error.downcast_ref(),
                Some(CallError::TooMany { .. } | CallError::Full { .. })
            )
        {
            return Self::TooLong(error.to_string());
        }
        if matches!(error.downcast_ref(), Some(ReplyError::LeaseLost { .. }))
            || matches!(error.downcast_ref(), Some(ConvoError::LeaseLost { .. }))
            || matches!(error.downcast_ref(), Some(CallError::LeaseLost { .. }))
        {
            return Self::Expired;
        }
        let is_final = matches!(
            error.downcast_ref(),
            Some(StreamError::TooLong { .. } | StreamError::TimedOut { .. })
        );
        Self::Failed { message: error.to_string(), may_retry: !is_final }
    }

    /// Returns the HTTP status and the error code.
    pub(super) fn code(&self) -> (u16, &'static str) {
        match self {
            Self::Invalid(_) => (400, "invalid"),
            Self::Expired => (401, "expired"),
            Self::Suspended => (409, "suspended"),
            Self::TooLarge => (413, "too_large"),
            Self::Failed { .. } | Self::Call(_) | Self::TooLong(_) => (422, "failed"),
            Self::Closed(Closure::Canceled) => (410, "canceled"),
            Self::Closed(Closure::TimedOut) => (410, "timed_out"),
            Self::Busy => (429, "busy"),
        }
    }

    pub(super) fn message(&self) -> String {
        match self {
            Self::Invalid(invalid) => invalid.to_string(),
            Self::Expired => "the token in the `Authorization` header is missing or has expired; \
                              `turn.token` is valid only at `turn.url`, until the handler responds \
                              or the turn is lost"
                .to_owned(),
            Self::Suspended => "the conversation has to wait; respond to the request now, and the \
                                node sends another one when the wait ends"
                .to_owned(),
            Self::TooLarge => format!(
                "the body exceeds the limit of {} bytes; send less, or link to a file",
                super::wire::BODY_BYTES_MAX
            ),
            Self::Busy => "too many operations of this turn are in flight; wait for each result \
                           before you send the next operation"
                .to_owned(),
            Self::Failed { message, .. } | Self::TooLong(message) => message.clone(),
            Self::Call(failure) => failure.message.clone(),
            Self::Closed(closure) => ConvoError::from(*closure).to_string(),
        }
    }

    /// Returns the body of the response.
    pub(super) fn body(&self) -> Value {
        let mut error = json!({"code": self.code().1, "message": self.message()});
        match self {
            Self::Invalid(Invalid { field, .. }) if !field.is_empty() => {
                error["field"] = json!(field)
            }
            Self::Expired => error["field"] = json!("Authorization"),
            Self::Failed { may_retry: false, .. } => error["retry"] = json!(false),
            Self::TooLong(_) => (error["retry"], error["too_long"]) = (json!(false), json!(true)),
            Self::Call(failure) => {
                (error["error_data"], error["effect"]) =
                    (failure.data.clone(), json!(failure.effect));
                error["retry"] = json!(failure.effect == Effect::Unknown);
            }
            _ => {}
        }
        json!({ "error": error })
    }

    /// Converts the error of a line, which has no response, into the error of its turn.
    pub(super) fn into_turn_error(self) -> BoxError {
        let error = HandlerError::Operation(self.message());
        match self {
            Self::Failed { may_retry: false, .. } => NoRetry::new(error).into(),
            _ => error.into(),
        }
    }
}
