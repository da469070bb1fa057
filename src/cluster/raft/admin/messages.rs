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

/// The body of an error response from the `/cluster/*` API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A stable, machine-readable error code.
    pub error: String,
    /// A human-readable description of the problem and its fix.
    pub message: String,
    /// How long to wait before retrying, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The HTTP status code.
    #[serde(skip)]
    pub status: u16,
}

impl Problem {
    /// The message with which a node that is waiting to join rejects another's request to join.
    pub(crate) const NOT_JOINED: &str = "that node has not joined a cluster yet";
    /// The code for a node whose data directory is a copy of one that is in use.
    pub(crate) const COPIED: &str = "copied_directory";
    /// The code for a node that asks for an id which it does not have.
    pub(crate) const ID_NOT_FREE: &str = "node_id_not_free";

    #[doc(hidden)]
    pub fn new(status: StatusCode, error: &str, message: impl Into<String>) -> Self {
        let status = status.as_u16();
        Self { error: error.to_owned(), message: message.into(), retry_after_ms: None, status }
    }

    #[doc(hidden)]
    pub fn later(mut self, retry_after_ms: u64) -> Self {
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
            MembershipError::NotCaughtUp { .. } | MembershipError::FetchingFiles { .. } => {
                Self::new(StatusCode::CONFLICT, "not_caught_up", message).later(200)
            }
            MembershipError::Full => conflict("group_full"),
            MembershipError::ProgramTooOld { .. } => conflict("program_too_old"),
        }
    }
}

/// The request body of `POST /cluster/join`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The node's name.
    pub name: String,
    /// The `host:port` of the node's cluster listener.
    pub address: String,
    /// A random value stored on the node's disk. Requests with the same nonce refer to the same
    /// node.
    pub nonce: Uuid,
    /// The node's existing id, if any. The cluster allocates ids, so the request is rejected unless
    /// this id already belongs to `nonce`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// The id that the node had before it lost its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
    /// How long to wait, in milliseconds, for the node to catch up and, if eligible, become a
    /// voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// The response to `POST /cluster/join`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The id of the cluster.
    pub cluster_id: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The node's current role.
    pub role: Role,
    /// The ids of the voters.
    pub voters: Vec<NodeId>,
    /// All members of the cluster.
    pub nodes: Vec<NodeStatus>,
    /// Additional information, such as why the node stays a learner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The request body of `POST /cluster/leave`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    /// The node to remove.
    pub node_id: NodeId,
    /// The expected log index of the membership. The request is rejected if the membership has
    /// changed since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<u64>,
}

/// The response to `POST /cluster/leave`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveAnswer {
    /// The node that was removed.
    pub node_id: NodeId,
    /// The ids of the voters after the change.
    pub voters: Vec<NodeId>,
    /// A warning if the remaining cluster has reduced failure tolerance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The request body of `POST /cluster/replace`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceRequest {
    /// The failed node to remove from the cluster.
    pub node_id: NodeId,
    /// The member that replaces it. Defaults to the only learner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<NodeId>,
    /// The expected log index of the membership. The request is rejected if the membership has
    /// changed since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<u64>,
}

/// The response to `POST /cluster/replace`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAnswer {
    /// The node that was removed.
    pub node_id: NodeId,
    /// The node that replaced it.
    pub by: NodeId,
    /// The ids of the voters after the change.
    pub voters: Vec<NodeId>,
}

/// The response to `POST /cluster/snapshot`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// The node that built the snapshot.
    pub node_id: NodeId,
    /// The last log index included in the snapshot.
    pub index: u64,
    /// The size of the snapshot in bytes.
    pub bytes: u64,
}

/// The request body of `POST /cluster/yield-leader`. The body may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct YieldRequest {
    /// The new leader. Defaults to the most up-to-date voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// The response to `POST /cluster/yield-leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct YieldAnswer {
    /// The previous leader.
    pub from: NodeId,
    /// The new leader.
    pub to: NodeId,
}

/// The request body of `POST /cluster/declare-dead`. The sender must have seen the process exit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeathReport {
    /// The process token, in hexadecimal.
    pub process: String,
}

/// The response to `POST /cluster/declare-dead`, sent after the report is committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeathAnswer {
    /// The number of sessions that the process had, as seen by this node.
    pub sessions: usize,
}
