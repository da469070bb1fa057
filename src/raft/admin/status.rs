//! What a node says of itself and its group: the body of `GET /cluster/status` (guarantee N4).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::raft::membership::liveness;
use crate::raft::storage::state::mark::StateMark;
use crate::raft::types::Role;
use crate::types::NodeId;

/// A member, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its cluster address.
    pub address: String,
    /// What it does.
    pub role: Role,
    /// Whether this node spoke with it lately. Where `GET /cluster/status` says so, it also takes entries:
    /// its disk is not full.
    pub reachable: bool,
    /// The level of commands its program knows, as it told this node; `None` where it has not. Two
    /// followers do not talk to each other, so the leader's view is the whole one.
    #[serde(default)]
    pub level: Option<u32>,
    /// For how many seconds the leader has not heard it, where it has not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_s: Option<u64>,
}

/// A live session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStatus {
    /// The replica's own name.
    pub replica: String,
    /// Its incarnation.
    pub incarnation: u64,
    /// The node it runs on.
    pub node_id: NodeId,
    /// What is left of its lease on this node's clock.
    pub valid_ms: u64,
    /// Another incarnation that lives under the same replica id, where two processes certainly do:
    /// give each a name of its own (guarantee A3, `ReplicaIdShared`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_with: Option<u64>,
}

/// A held lead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeadStatus {
    /// `prefix/name`.
    pub name: String,
    /// The incarnation that holds it.
    pub holder: u64,
    /// Its fence.
    pub fence: u64,
}

/// How many turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnCounts {
    /// Granted.
    pub held: u64,
    /// Tickets waiting.
    pub waiting: u64,
}

/// The whole picture.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The group's id; `None` before this node belongs to one. It stays while the node shuts down, and
    /// while one whose data was set aside waits to be taken in again.
    pub cluster_id: Option<String>,
    /// This node's id; `None` as above.
    pub node_id: Option<NodeId>,
    /// This node's name.
    pub name: String,
    /// What it does.
    pub role: Role,
    /// The term it is in.
    pub term: u64,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// The last log index it applied.
    pub applied: u64,
    /// The last log index it knows committed.
    pub committed: u64,
    /// The last log index that is in a snapshot only: who is behind it is sent that.
    #[serde(default)]
    pub purged: u64,
    /// The last few marks.
    pub state_marks: Vec<StateMark>,
    /// All members.
    pub nodes: Vec<NodeStatus>,
    /// Live sessions, locks left out.
    pub sessions: Vec<SessionStatus>,
    /// Held leads.
    pub leads: Vec<LeadStatus>,
    /// Turns.
    pub turns: TurnCounts,
    /// The level of commands the group has agreed on; 0 before this node belongs to one.
    #[serde(default)]
    pub command_level: u32,
    /// Log index of the membership it sees. A leave that names it is refused once there is another one.
    #[serde(default)]
    pub membership: Option<u64>,
    /// How many more voters may fail before the group can decide nothing any more, as its leader sees
    /// it; `None` where there is no leader, or one whose program does not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_tolerance: Option<u64>,
}

impl Status {
    /// The failure tolerance in words, with the members that are gone: "stands 0 more failures: n3 has
    /// been gone for 40 s".
    pub fn stands(&self) -> Option<String> {
        let gone = self.nodes.iter().filter_map(|node| Some((node.name.as_str(), node.gone_s?)));
        self.failure_tolerance.map(|failures| liveness::in_words(failures, gone))
    }

    /// Whether the group goes on without a node; if not, why.
    pub fn goes_on_without(&self, id: NodeId) -> Result<(), String> {
        let voters: Vec<_> = self.nodes.iter().filter(|node| node.role != Role::Learner).collect();
        let left: Vec<&str> = voters
            .iter()
            .filter(|node| node.id != id && node.reachable && node.gone_s.is_none())
            .map(|node| node.name.as_str())
            .collect();
        let majority = voters.len() / 2 + 1;
        if self.nodes.len() == 1 {
            return Err("it is the only node, and nobody would serve".to_owned());
        }
        if voters.iter().all(|node| node.id != id) || left.len() >= majority {
            return Ok(());
        }
        Err(format!(
            "{majority} of {} voters have to be there, and {} would be: {}",
            voters.len(),
            left.len(),
            left.join(", ")
        ))
    }
}

/// Whether a node serves, for `/readyz` (guarantee K7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// It has applied what was committed when it first heard of a leader after its start.
    pub caught_up: bool,
    /// It hears a leader that has a majority.
    pub quorum: bool,
}

impl Readiness {
    /// Both.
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
        assert!(why.contains("2 of 3") && why.contains("1 would be: n1"), "{why}");
        assert!(one_gone.goes_on_without(3).is_ok(), "it is gone already");
        assert!(status(&[(1, "leader", true)]).goes_on_without(1).is_err());
        let learner = status(&[(1, "leader", true), (2, "learner", true)]);
        assert!(learner.goes_on_without(2).is_ok() && learner.goes_on_without(1).is_err());
    }
}
