//! What a node says of itself and its group: the body of `GET /cluster/status` (guarantee N4).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::raft::membership::liveness;
use crate::raft::storage::state::mark::StateMark;
use crate::raft::types::Role;
use crate::types::NodeId;

/// The status of a cluster member, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's cluster address.
    pub address: String,
    /// The node's role.
    pub role: Role,
    /// Whether this node has been in contact with the member recently. In `GET /cluster/status`,
    /// `true` also means that the member accepts log entries, so its disk is not full.
    pub reachable: bool,
    /// The highest protocol version that the member supports, or `None` if it has not reported one
    /// to this node. Followers do not talk to each other, so only the leader knows every member's
    /// version.
    #[serde(default)]
    pub level: Option<u32>,
    /// How many seconds the member has been unreachable from the leader, or `None` if it is
    /// reachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_s: Option<u64>,
}

/// The status of a replica's live session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStatus {
    /// The replica's name.
    pub replica: String,
    /// The incarnation number, which identifies this session of the replica.
    pub incarnation: u64,
    /// The node that the replica runs on.
    pub node_id: NodeId,
    /// The time left on the lease, in milliseconds on this node's clock.
    pub valid_ms: u64,
    /// Another live incarnation with the same replica id, if two processes are known to share it.
    /// Give each replica a unique name. The bot reports this as the `ReplicaIdShared` event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_with: Option<u64>,
}

/// A leader lease and its current holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeadStatus {
    /// The name of the lease, as `namespace/name`.
    pub name: String,
    /// The incarnation that holds the lease.
    pub holder: u64,
    /// The fencing token of the lease.
    pub fence: u64,
}

/// The numbers of running and waiting turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnCounts {
    /// The number of turns currently granted.
    pub held: u64,
    /// The number of tickets waiting for a turn.
    pub waiting: u64,
}

/// The status of a node and its cluster, as returned by `GET /cluster/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The cluster id, or `None` before this node has joined a cluster. It remains set during
    /// shutdown, and while a node whose data was quarantined waits to rejoin.
    pub cluster_id: Option<String>,
    /// This node's id, or `None` before it has joined a cluster.
    pub node_id: Option<NodeId>,
    /// This node's name.
    pub name: String,
    /// This node's role.
    pub role: Role,
    /// The current Raft term.
    pub term: u64,
    /// The current leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// The last log index that this node has applied.
    pub applied: u64,
    /// The last log index that this node knows to be committed.
    pub committed: u64,
    /// The last log index removed by compaction. A follower that is further behind receives a
    /// snapshot.
    #[serde(default)]
    pub purged: u64,
    /// The most recent state hashes, for comparing nodes.
    pub state_marks: Vec<StateMark>,
    /// All members of the cluster.
    pub nodes: Vec<NodeStatus>,
    /// The live sessions, excluding lock sessions.
    pub sessions: Vec<SessionStatus>,
    /// The leader leases that are currently held.
    pub leads: Vec<LeadStatus>,
    /// The numbers of running and waiting turns.
    pub turns: TurnCounts,
    /// The protocol version that the cluster has agreed on, or 0 before this node has joined one.
    #[serde(default)]
    pub command_level: u32,
    /// The log index of the current membership. A leave request that includes this index is
    /// rejected if the membership has changed since.
    #[serde(default)]
    pub membership: Option<u64>,
    /// How many more voters can fail before the cluster loses quorum, according to the leader.
    /// `None` if there is no leader, or the leader's version does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_tolerance: Option<u64>,
}

impl Status {
    /// Describes the failure tolerance and any unreachable members, for example "tolerates 0 more
    /// failures: n3 has been unreachable for 40 s".
    pub fn stands(&self) -> Option<String> {
        let gone = self.nodes.iter().filter_map(|node| Some((node.name.as_str(), node.gone_s?)));
        self.failure_tolerance.map(|failures| liveness::in_words(failures, gone))
    }

    /// Checks whether the cluster would keep its quorum without node `id`.
    ///
    /// # Errors
    ///
    /// Returns an explanation if the cluster would lose its quorum.
    pub fn goes_on_without(&self, id: NodeId) -> Result<(), String> {
        let voters: Vec<_> = self.nodes.iter().filter(|node| node.role != Role::Learner).collect();
        let left: Vec<&str> = voters
            .iter()
            .filter(|node| node.id != id && node.reachable && node.gone_s.is_none())
            .map(|node| node.name.as_str())
            .collect();
        let majority = voters.len() / 2 + 1;
        if self.nodes.len() == 1 {
            return Err("it is the only node, so the cluster would become unavailable".to_owned());
        }
        if voters.iter().all(|node| node.id != id) || left.len() >= majority {
            return Ok(());
        }
        Err(format!(
            "a quorum needs {majority} of {} voters, but only {} would remain: {}",
            voters.len(),
            left.len(),
            left.join(", ")
        ))
    }
}

/// Whether a node is ready to serve requests, as reported by `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node has applied everything that was committed when it first contacted a leader
    /// after starting.
    pub caught_up: bool,
    /// Whether the node is in contact with a leader that has a quorum.
    pub quorum: bool,
}

impl Readiness {
    /// Returns `true` if the node has caught up and has a quorum.
    pub fn ready(self) -> bool {
        self.caught_up && self.quorum
    }
}

/// How long a member is given to answer whether it is there.
pub(crate) const ASK: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn l7_a_node_may_stop_where_a_majority_is_left() {
        let status = |nodes: &[(u64, &str, bool)]| {
            let nodes = nodes.iter().map(|(id, role, reachable)| {
                json!({ "id": id, "name": format!("n{id}"), "address": "a:1", "role": role, "reachable": reachable })
            });
            let nodes: Vec<Value> = nodes.collect();
            let status = json!({
                "cluster_id": "c", "node_id": 1, "name": "n1", "role": "leader", "term": 1, "leader": 1,
                "applied": 1, "committed": 1, "state_marks": [], "nodes": nodes, "sessions": [], "leads": [],
                "turns": { "held": 0, "waiting": 0 },
            });
            Status::deserialize(&status).unwrap()
        };
        let whole = status(&[(1, "leader", true), (2, "follower", true), (3, "follower", true)]);
        assert!((1..=3).all(|id| whole.goes_on_without(id).is_ok()));
        let one_gone =
            status(&[(1, "leader", true), (2, "follower", true), (3, "follower", false)]);
        let why = one_gone.goes_on_without(2).unwrap_err();
        assert!(why.contains("2 of 3") && why.contains("1 would remain: n1"), "{why}");
        assert!(one_gone.goes_on_without(3).is_ok(), "it is gone already");
        assert!(status(&[(1, "leader", true)]).goes_on_without(1).is_err());
        let learner = status(&[(1, "leader", true), (2, "learner", true)]);
        assert!(learner.goes_on_without(2).is_ok() && learner.goes_on_without(1).is_err());
    }
}
