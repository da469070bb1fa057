//! What the API answers when it does not do what was asked.
//!
//! Problem: a program that retries must know three things from a refusal: what to change, whether
//! to come again, and whether the thing may have happened all the same. So every refusal is one
//! variant here, with its status and the name programs match on; `not_executed` is said only where
//! it is certain (guarantee K6, *Outcomes*). Messages name the place of a fault, never the content of
//! what was sent (guarantee M1).

use std::time::Duration;

use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use crate::group::{ExecuteError, Unavailable};
use crate::machine::Limit;
use crate::types::{Fence, Incarnation, NameError, Revision};

/// An error response of the HTTP API.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ApiError {
    /// The request body is not valid JSON or has the wrong structure.
    #[error("invalid JSON body: {why} at {at}")]
    Json {
        /// The JSON path of the error, or its line and column.
        at: String,
        /// A description of the error, which never quotes the body.
        why: String,
    },
    /// A namespace, name or key is invalid.
    #[error("{0}")]
    Name(NameError),
    /// A path parameter is invalid.
    #[error("the {what} in the path is not {expected}")]
    Path {
        /// The name of the parameter.
        what: &'static str,
        /// The expected format.
        expected: &'static str,
    },
    /// The query string is invalid.
    #[error("invalid query string: {why}")]
    Query {
        /// A description of the error.
        why: String,
    },
    /// A header is invalid.
    #[error("invalid {name} header: {why}")]
    Header {
        /// The name of the header.
        name: &'static str,
        /// A description of the error and the expected format.
        why: &'static str,
    },
    /// The request body was truncated or timed out.
    #[error("the request body was truncated or timed out; retry the request")]
    BodyBroken,
    /// The body, or a value in it, is too large.
    #[error("the request body exceeds the limit of {max} bytes")]
    TooLarge {
        /// The limit, in bytes.
        max: usize,
    },
    /// The secret is missing or wrong.
    #[error("send the cluster secret as `Authorization: Bearer SECRET`")]
    Unauthorized,
    /// TLS is required, but the connection is not encrypted.
    #[error(
        "this node accepts only TLS connections (`tls` is `require`); use https with the \
         certificates from `botmesh certificates`"
    )]
    TlsRequired,
    /// The client connected over TLS without a client certificate.
    #[error(
        "a client certificate for this cluster is required; create one with `botmesh certificates`"
    )]
    CertificateRequired,
    /// There is no such route.
    #[error("route not found; see /v1/openapi.json on the cluster listener for the API's routes")]
    NoRoute,
    /// The route does not support the request method.
    #[error("method not allowed; the Allow header lists the methods that this route supports")]
    Method,
    /// The session has ended or belongs to another namespace.
    #[error("the session has expired or was closed and cannot be renewed; open a new one")]
    SessionExpired,
    /// The ticket was never issued in this namespace.
    #[error("this ticket was never issued in this namespace")]
    UnknownTicket,
    /// The ticket has ended.
    #[error("this ticket was released, withdrawn or ended with its session")]
    TicketGone,
    /// The ticket belongs to another session.
    #[error("this ticket belongs to another session")]
    NotYours,
    /// Another owner holds the lock or leader lease.
    #[error("the lock or lease is already held by another owner; retry after it is released")]
    Held {
        /// The session that holds the lease. Omitted for locks, because it would reveal the lock
        /// token.
        holder: Option<Incarnation>,
        /// The holder's fencing token.
        fence: Option<Fence>,
    },
    /// The token does not hold the lock.
    #[error("this token does not hold the lock; acquire the lock again")]
    StaleToken,
    /// There is no such checkpoint.
    #[error("no checkpoint exists for this key")]
    NoCheckpoint,
    /// The write has no `If-Match` or `If-None-Match` precondition.
    #[error("send If-Match: \"revision\" to replace, or If-None-Match: * to create")]
    ConditionRequired,
    /// The precondition does not match the current revision.
    #[error("the checkpoint's revision does not match; read it again and retry")]
    RevisionMismatch {
        /// The current revision, or `None` if the checkpoint does not exist.
        found: Option<Revision>,
    },
    /// The fencing token does not hold the chat's turn.
    #[error("this fencing token does not belong to the chat's current turn; nothing was written")]
    StaleFence,
    /// The idempotency key was already used for a different request.
    #[error(
        "this Idempotency-Key was already used for a different request; the request was not \
         executed"
    )]
    KeyReused,
    /// A limit was reached.
    #[error("{} has reached its limit; the request was not executed", limit_words(.0))]
    Full(Limit),
    /// This node has too many requests in flight.
    #[error(
        "this node is overloaded with {in_flight} requests in flight; retry later or use another \
         node"
    )]
    Overloaded {
        /// The number of requests in flight.
        in_flight: usize,
    },
    /// This node has reached a resource limit.
    #[error("this node has reached its limit of {max} {what}; retry later or use another node")]
    Crowded {
        /// The limited resource.
        what: &'static str,
        /// The value of the limit.
        max: usize,
    },
    /// The request was not executed and will not be.
    #[error("{0}")]
    NotExecuted(Unavailable),
    /// The request may have been executed, or may still be executed later.
    #[error("the outcome is unknown ({0}); retry with the same Idempotency-Key")]
    OutcomeUnknown(Unavailable),
    /// The state machine returned a result that does not match the command. This is a bug.
    #[error("the cluster returned an unexpected result for this request; this is a bug in Botmesh")]
    Defect,
}

fn limit_words(limit: &Limit) -> &'static str {
    match limit {
        Limit::TicketsPerQueue => "this key's queue",
        Limit::Sessions => "the number of sessions",
        Limit::IdempotencyKeys => "the number of idempotency keys in this namespace",
        Limit::KeyBytes => "the key size",
        Limit::ValueBytes => "the value size",
        Limit::Prefixes => "the number of namespaces",
        Limit::OutboxEntries => "this chat's outbox",
    }
}

/// When to come again after a bound was met or the group could not be asked: about the time an
/// election takes.
const SOON: Duration = Duration::from_millis(250);
/// When to come again where a table has to empty by itself.
const LATER: Duration = Duration::from_secs(1);

impl ApiError {
    /// Returns the HTTP status code of the response.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Json { .. }
            | Self::Name(_)
            | Self::Path { .. }
            | Self::Query { .. }
            | Self::Header { .. }
            | Self::BodyBroken
            | Self::Full(Limit::KeyBytes) => StatusCode::BAD_REQUEST,
            Self::TooLarge { .. } | Self::Full(Limit::ValueBytes) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::TlsRequired | Self::CertificateRequired => StatusCode::FORBIDDEN,
            Self::NoRoute
            | Self::SessionExpired
            | Self::UnknownTicket
            | Self::TicketGone
            | Self::NoCheckpoint => StatusCode::NOT_FOUND,
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::NotYours | Self::Held { .. } | Self::StaleToken => StatusCode::CONFLICT,
            Self::ConditionRequired => StatusCode::PRECONDITION_REQUIRED,
            Self::RevisionMismatch { .. } | Self::StaleFence => StatusCode::PRECONDITION_FAILED,
            Self::KeyReused => StatusCode::UNPROCESSABLE_ENTITY,
            Self::Full(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::Overloaded { .. }
            | Self::Crowded { .. }
            | Self::NotExecuted(_)
            | Self::OutcomeUnknown(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Defect => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the stable, machine-readable error code.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Json { .. } => "malformed_json",
            Self::Name(_) => "bad_name",
            Self::Path { .. } => "bad_path",
            Self::Query { .. } => "bad_query",
            Self::Header { .. } => "bad_header",
            Self::BodyBroken => "body_broken",
            Self::TooLarge { .. } => "too_large",
            Self::Unauthorized => "unauthorized",
            Self::TlsRequired => "tls_required",
            Self::CertificateRequired => "certificate_required",
            Self::NoRoute => "no_such_route",
            Self::Method => "method_not_allowed",
            Self::SessionExpired => "session_expired",
            Self::UnknownTicket => "unknown_ticket",
            Self::TicketGone => "ticket_gone",
            Self::NotYours => "not_yours",
            Self::Held { .. } => "held",
            Self::StaleToken => "stale_token",
            Self::NoCheckpoint => "no_checkpoint",
            Self::ConditionRequired => "condition_required",
            Self::RevisionMismatch { .. } => "revision_mismatch",
            Self::StaleFence => "stale_fence",
            Self::KeyReused => "key_reused",
            Self::Full(Limit::TicketsPerQueue) => "queue_full",
            Self::Full(Limit::Sessions) => "sessions_full",
            Self::Full(Limit::IdempotencyKeys) => "keys_full",
            Self::Full(Limit::KeyBytes) => "bad_name",
            Self::Full(Limit::ValueBytes) => "too_large",
            Self::Full(Limit::Prefixes) => "prefixes_full",
            Self::Full(Limit::OutboxEntries) => "outbox_full",
            Self::Overloaded { .. }
            | Self::Crowded { .. }
            | Self::NotExecuted(Unavailable::Overloaded { .. }) => "overloaded",
            Self::NotExecuted(Unavailable::NoQuorum { .. }) => "no_quorum",
            Self::NotExecuted(Unavailable::Timeout { .. }) => "timeout",
            Self::NotExecuted(Unavailable::TooNew { .. }) => "upgrade_needed",
            Self::NotExecuted(_) => "not_serving",
            Self::OutcomeUnknown(_) => "outcome_unknown",
            Self::Defect => "defect",
        }
    }

    /// Returns how long to wait before retrying, if a retry may succeed.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Full(Limit::KeyBytes | Limit::ValueBytes) => None,
            Self::Full(_) | Self::Crowded { .. } => Some(LATER),
            Self::Overloaded { .. } | Self::NotExecuted(_) | Self::OutcomeUnknown(_) => Some(SOON),
            _ => None,
        }
    }

    /// Returns `true` if the request is known not to have been executed, in cases that the status
    /// code alone does not make clear.
    pub fn not_executed(&self) -> bool {
        matches!(
            self,
            Self::Full(_) | Self::Overloaded { .. } | Self::Crowded { .. } | Self::NotExecuted(_)
        )
    }

    /// The body.
    fn body(&self) -> Value {
        let mut body = Map::new();
        body.insert("error".into(), json!(self.name()));
        body.insert("message".into(), json!(self.to_string()));
        if let Some(after) = self.retry_after() {
            body.insert("retry_after_ms".into(), json!(after.as_millis() as u64));
        }
        if self.not_executed() {
            body.insert("not_executed".into(), json!(true));
        }
        match self {
            Self::Held { holder, fence } => {
                if let Some(holder) = holder {
                    body.insert("holder".into(), json!(holder));
                }
                body.insert("fence".into(), json!(fence));
            }
            Self::RevisionMismatch { found } => {
                body.insert("revision".into(), json!(found));
            }
            _ => {}
        }
        Value::Object(body)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status(), axum::Json(self.body())).into_response();
        let headers = response.headers_mut();
        if let Some(after) = self.retry_after() {
            // The header counts whole seconds; the body says it exactly.
            let seconds = after.as_millis().div_ceil(1000).max(1);
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds as u64));
        }
        if self == Self::Unauthorized {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        Self::Name(error)
    }
}

impl From<ExecuteError> for ApiError {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::NotExecuted(why) => Self::NotExecuted(why),
            ExecuteError::OutcomeUnknown(why) => Self::OutcomeUnknown(why),
        }
    }
}
