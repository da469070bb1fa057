//! Opens a message from another node, and puts the answer into its envelope.

use std::sync::Arc;

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::wire;
use super::wire::{Header, Refusal};
use crate::codec::Kind;
use crate::group::Unavailable;
use crate::raft::member::Member;
use crate::raft::membership::{claim, condition, levels};
use crate::raft::node::shared::NodeState;
use crate::raft::time::renewal_age;

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match &self {
            Self::Failed { .. } => StatusCode::INTERNAL_SERVER_ERROR,
            Self::NotServing { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::Malformed { .. } => StatusCode::BAD_REQUEST,
            _ => StatusCode::CONFLICT,
        };
        debug!(refusal = %self, "rejected a request from another node");
        (status, axum::Json(self)).into_response()
    }
}

/// A question that has passed every check.
pub(crate) struct RpcRequest<Q> {
    pub(crate) member: Arc<Member>,
    pub(crate) from: Header,
    pub(crate) question: Q,
}

impl<Q: DeserializeOwned> RpcRequest<Q> {
    pub(crate) async fn open(inner: &NodeState, body: &[u8]) -> Result<Self, Refusal> {
        let member = inner.member().map_err(not_serving)?;
        let (from, payload) = wire::open(Kind::Request, body)?;
        match member.peers.check(&from) {
            Ok(true) => {}
            Ok(false) => {
                claim::check(inner, &member, &from).await?;
                member.peers.record(&from).await?;
            }
            Err(refusal) => return Err(claim::tell_copy(inner, &member, &from, refusal).await),
        }
        member.peers.heard(&from);
        Ok(Self { question: wire::message(payload)?, member, from })
    }
}

/// Puts an answer into its envelope.
pub(crate) fn answer<A: Serialize>(member: &Member, to: &Header, answer: &A) -> Response {
    let body = wire::seal(Kind::Response, &member.peers.header(to.from), answer);
    let kind = HeaderValue::from_static("application/octet-stream");
    let level = (HeaderName::from_static(levels::HEADER), member.peers.levels.announcement());
    let clock = (HeaderName::from_static(renewal_age::HEADER), member.peers.clocks.now());
    let condition = member.peers.conditions.header(member.disk.is_short());
    let condition = (HeaderName::from_static(condition::HEADER), condition);
    ([(header::CONTENT_TYPE, kind), level, clock, condition], body).into_response()
}

pub(crate) fn not_serving(why: Unavailable) -> Refusal {
    let why = match why {
        Unavailable::NotServing { why } => why,
        other => other.to_string(),
    };
    Refusal::NotServing { why }
}

/// Refuses what would fill a disk that is nearly full.
pub(crate) fn has_room(member: &Member) -> Result<(), Refusal> {
    member.disk.unavailable_reason().map_or(Ok(()), |why| Err(not_serving(why)))
}

pub(crate) fn failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::Failed { why: error.to_string() }
}

pub(crate) type RpcResult = Result<Response, Refusal>;
