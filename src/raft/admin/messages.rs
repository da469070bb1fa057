//! Bodies of the requests to `/cluster/*`, and their answers.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::status::NodeStatus;
use crate::group::Unavailable;
use crate::raft::membership::change::MembershipError;
use crate::raft::types::Role;
use crate::types::NodeId;

/// The body of an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A code programs rely on.
    pub error: String,
    /// What is wrong and what to do, for people.
    pub message: String,
    /// When to ask again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Its HTTP status.
    #[serde(skip)]
    pub status: u16,
}

impl Problem {
    /// The code for a node whose data directory is a copy of one that is in use.
    pub(crate) const COPIED: &str = "copied_directory";
    /// The code for a node that asks for an id which it does not have.
    pub(crate) const ID_NOT_FREE: &str = "node_id_not_free";

    pub(crate) fn new(status: StatusCode, error: &str, message: impl Into<String>) -> Self {
        let status = status.as_u16();
        Self { error: error.to_owned(), message: message.into(), retry_after_ms: None, status }
    }

    pub(crate) fn later(mut self, retry_after_ms: u64) -> Self {
        self.retry_after_ms = Some(retry_after_ms);
        self
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, Json(&self)).into_response();
        if let Some(after) = self.retry_after_ms
            && let Ok(value) = after.div_ceil(1000).to_string().parse()
        {
            response.headers_mut().insert(axum::http::header::RETRY_AFTER, value);
        }
        response
    }
}

impl From<Unavailable> for Problem {
    fn from(why: Unavailable) -> Self {
        let error = match &why {
            Unavailable::NoQuorum { .. } => "no_quorum",
            Unavailable::Timeout { .. } => "timeout",
            Unavailable::Overloaded { .. } => "overloaded",
            Unavailable::NotServing { .. } => "not_serving",
            Unavailable::TooNew { .. } => "upgrade_needed",
        };
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error, why.to_string()).later(500)
    }
}

impl From<MembershipError> for Problem {
    fn from(error: MembershipError) -> Self {
        let message = error.to_string();
        let conflict = |code| Self::new(StatusCode::CONFLICT, code, message.clone());
        match error {
            MembershipError::NotLeader => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "not_leader", message).later(200)
            }
            MembershipError::UnknownNode { .. } => {
                Self::new(StatusCode::NOT_FOUND, "unknown_node", message)
            }
            MembershipError::Unconfirmed { .. } => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "unconfirmed", message).later(1000)
            }
            MembershipError::IdNotFree { .. } => conflict(Self::ID_NOT_FREE),
            MembershipError::LastVoter { .. } => conflict("last_voter"),
            MembershipError::WouldLoseQuorum { .. } => conflict("would_lose_quorum"),
            MembershipError::MembershipChanged { .. } => conflict("membership_changed"),
            MembershipError::NoSuccessor { .. } => conflict("no_successor"),
            MembershipError::Alive { .. } => conflict("node_alive"),
            MembershipError::NoNewcomer { .. } => conflict("no_newcomer"),
            MembershipError::SeveralNewcomers { .. } => conflict("several_newcomers"),
            MembershipError::NotCaughtUp { .. } => {
                Self::new(StatusCode::CONFLICT, "not_caught_up", message).later(200)
            }
            MembershipError::Full => conflict("group_full"),
            MembershipError::ProgramTooOld { .. } => conflict("program_too_old"),
        }
    }
}

/// `POST /cluster/join`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The node's name.
    pub name: String,
    /// `host:port` of its cluster listener.
    pub address: String,
    /// Made once and kept on its disk: the same nonce is the same node.
    pub nonce: Uuid,
    /// Refused unless it is the id this nonce has: ids are never asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// The member it was before its data was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
    /// Waits so long for it to catch up and become a voter, where it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// The answer to a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The group.
    pub cluster_id: String,
    /// The node's id.
    pub node_id: NodeId,
    /// What it is now.
    pub role: Role,
    /// Who votes.
    pub voters: Vec<NodeId>,
    /// All members.
    pub nodes: Vec<NodeStatus>,
    /// What else there is to say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// `POST /cluster/leave`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    /// Who leaves.
    pub node_id: NodeId,
    /// Log index of the membership the request was made for: refused where another came since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<u64>,
}

/// The answer to a leave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveAnswer {
    /// Who left.
    pub node_id: NodeId,
    /// Who votes now.
    pub voters: Vec<NodeId>,
    /// Set where the group is weaker than it should be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// `POST /cluster/replace`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceRequest {
    /// The dead node. It leaves the group.
    pub node_id: NodeId,
    /// Who takes its place: a member; the only one without a vote where nobody is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<NodeId>,
    /// Log index of the membership the request was made for: refused where another came since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<u64>,
}

/// The answer to a replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAnswer {
    /// Who left.
    pub node_id: NodeId,
    /// Who has its place.
    pub by: NodeId,
    /// Who votes now.
    pub voters: Vec<NodeId>,
}

/// The answer to `POST /cluster/snapshot`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// Whose it is.
    pub node_id: NodeId,
    /// The last log index that is in it.
    pub index: u64,
    /// Its size.
    pub bytes: u64,
}

/// `POST /cluster/yield-leader`; the body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct YieldRequest {
    /// Who is to lead; the voter that is furthest where nobody is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// The answer to a yield.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct YieldAnswer {
    /// Who led.
    pub from: NodeId,
    /// Who leads.
    pub to: NodeId,
}

/// `POST /cluster/declare-dead`: whoever sends it has waited for the process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeathReport {
    /// The token of the process, in hexadecimal digits.
    pub process: String,
}

/// The answer to a report, once the group has committed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeathAnswer {
    /// How many sessions it had, as this node saw it.
    pub sessions: usize,
}
