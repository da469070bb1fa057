//! Fills in the status that a node gives of itself and its group.

use std::sync::atomic::Ordering;

use super::report::StatusReport;
use super::status::{ASK, LeadStatus, NodeStatus, SessionStatus, Status, TurnCounts};
use crate::machine::{Machine, SessionKind};
use crate::raft::member::{Leader, Member};
use crate::raft::membership::tolerance;
use crate::raft::node::Node;
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::{CallError, REACHABLE, TrafficClass};
use crate::raft::transport::wire::{ReadIndex, ReadIndexAnswer};
use crate::raft::types::{LogId, Peer, Role, StoredMembership};
use crate::types::NodeId;

impl NodeState {
    /// See [`Status`].
    pub(crate) fn status(&self) -> Status {
        let Ok(member) = self.member() else {
            return Status {
                cluster_id: self.cluster_id.lock().as_ref().map(|id| id.to_string()),
                node_id: None,
                name: self.options.name.clone(),
                role: Role::Learner,
                term: 0,
                leader: None,
                applied: 0,
                committed: 0,
                purged: 0,
                state_marks: Vec::new(),
                nodes: Vec::new(),
                sessions: Vec::new(),
                leads: Vec::new(),
                turns: TurnCounts::default(),
                command_level: 0,
                membership: None,
                failure_tolerance: None,
            };
        };
        let server = member.server();
        let data = member.data();
        let leader = match member.leader() {
            Leader::Here => Some(member.id()),
            Leader::At(id, _) => Some(id),
            Leader::Nobody => None,
        };
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index());
        let (sessions, leads, turns) = member.state.read(|machine| status_of(machine, &member));
        let tolerance = tolerance::known(&member);
        let mut nodes = nodes_of(&member, leader);
        for node in &mut nodes {
            node.gone_s = tolerance.as_ref().and_then(|known| known.gone.get(&node.id).copied());
        }
        Status {
            cluster_id: Some(member.peers.cluster.to_string()),
            node_id: Some(member.id()),
            name: self.options.name.clone(),
            role: role_of(&member),
            term: server.vote.leader_id.term,
            leader,
            applied: index(&data.last_applied),
            committed: index(&data.local_committed),
            purged: index(&member.log.last_purged()),
            state_marks: member.state.marks(),
            nodes,
            sessions,
            leads,
            turns,
            command_level: member.command_level(),
            membership: member.membership().log_id().map(|at| at.index()),
            failure_tolerance: tolerance.map(|known| known.failures),
        }
    }

    /// As [`NodeState::status`], with a question to every other member: two followers do not talk to each
    /// other, and what was heard a moment ago may be past. An open port is no answer either: another
    /// member may have come to that address.
    pub(crate) async fn status_probed(&self) -> Status {
        let mut status = self.status();
        let Ok(member) = self.member() else { return status };
        if let Some(own) = status.nodes.iter_mut().find(|node| node.id == member.id()) {
            // What it would answer the others.
            own.reachable = member.role() == Role::Leader || !member.disk.is_short();
        }
        let others = status.nodes.iter_mut().filter(|node| node.id != member.id());
        let ask = others.map(|node| async {
            let Some(address) = member.address_of(node.id) else { return };
            let to = (node.id, address.as_str());
            let asked =
                member.peers.call(TrafficClass::Beat, to, "/raft/read-index", &ReadIndex, ASK);
            let answer: Result<ReadIndexAnswer, CallError> = asked.await;
            match answer {
                Ok(_) => node.reachable = true,
                // Nobody is there, or somebody else, or its disk is full.
                Err(error) if error.not_executed() => node.reachable = false,
                // It may be busy; then it counts when it was heard.
                Err(_) => {}
            }
        });
        futures_util::future::join_all(ask).await;
        status
    }
}

impl Node {
    /// Returns the status with the fields that only its JSON form has.
    #[doc(hidden)]
    pub fn report(&self) -> StatusReport {
        self.inner.report(self.status())
    }

    /// Explains why the node is not ready, or returns `None` if it is.
    #[doc(hidden)]
    pub fn unready_reason(&self) -> Option<String> {
        let member = self.inner.member().ok();
        let Some(member) = member.filter(|member| {
            member.leader() != Leader::Nobody || member.lasting_reason().is_some()
        }) else {
            return Some("no contact with a leader that has a quorum".to_owned());
        };
        if let Some(why) =
            self.inner.write_obstacle().or_else(|| member.peers.doubt().map(str::to_owned))
        {
            return Some(why);
        }
        if !member.caught_up() {
            return Some("the node is catching up with the cluster".to_owned());
        }
        self.inner.file_obstacle()
    }

    /// Checks that the other voters hold the stored files, according to their last reports.
    #[doc(hidden)]
    pub fn files_allow_stop(&self, status: &Status, id: NodeId) -> Result<(), String> {
        self.inner.known_files(status).allows_stop(status, id)
    }

    /// Returns `true` if the node rejects log entries because its disk is nearly full.
    #[doc(hidden)]
    pub fn is_disk_full(&self) -> bool {
        self.inner.member().is_ok_and(|member| member.disk.is_short())
    }

    /// Returns how many stored files this process has fetched from other nodes, and how many it found corrupt.
    #[doc(hidden)]
    pub fn file_repairs(&self) -> (u64, u64) {
        (self.inner.file_ledger.repaired.load(Ordering::Relaxed), self.inner.blobs.damaged())
    }

    /// As [`Node::status`], with a question to every other member.
    #[doc(hidden)]
    pub async fn status_probed(&self) -> Status {
        self.inner.status_probed().await
    }

    /// Whether it leads the group.
    #[doc(hidden)]
    pub fn leads(&self) -> bool {
        self.inner.member().is_ok_and(|member| member.leader() == Leader::Here)
    }

    /// Returns how many hourly integrity checks of the state on disk this process has run, and how
    /// many of them found corruption. Corrupt state is rewritten from memory.
    pub fn scrubbed(&self) -> (u64, u64) {
        self.inner.member().map_or((0, 0), |member| member.state.scrubbed())
    }
}

/// Whether a node votes in all of these memberships, in each of their configurations. In the middle of
/// a change the old voters still have to agree: whoever votes only in the new ones cannot take their
/// place yet. To call it a voter would call a group safe that the death of its founder ends.
fn votes(memberships: [&StoredMembership; 2], id: NodeId) -> bool {
    let mut configs =
        memberships.into_iter().flat_map(|one| one.membership().get_joint_config().iter());
    configs.all(|voters| voters.contains(&id))
}

/// What this node does in the group; a learner until its vote is committed.
fn role_of(member: &Member) -> Role {
    let server = member.server();
    let memberships = [&*server.membership_config, &*server.committed_membership_config];
    match member.role() {
        Role::Follower if !votes(memberships, member.id()) => Role::Learner,
        role => role,
    }
}

/// The members, as one of them sees them.
fn nodes_of(member: &Member, leader: Option<NodeId>) -> Vec<NodeStatus> {
    let server = member.server();
    let memberships = [&*server.membership_config, &*server.committed_membership_config];
    let nodes = server.membership_config.membership().nodes();
    let one = |(&id, peer): (&NodeId, &Peer)| NodeStatus {
        id,
        name: peer.name.clone(),
        address: peer.address.clone(),
        role: match leader {
            _ if id == member.id() => role_of(member),
            Some(leader) if leader == id => Role::Leader,
            _ if votes(memberships, id) => Role::Follower,
            _ => Role::Learner,
        },
        reachable: member.peers.heard_within(id, REACHABLE),
        level: match id == member.id() {
            true => Some(member.peers.levels.own),
            false => member.peers.levels.of(id),
        },
        gone_s: None,
    };
    nodes.map(one).collect()
}

/// What the machine adds to the status.
fn status_of(
    machine: &Machine,
    member: &Member,
) -> (Vec<SessionStatus>, Vec<LeadStatus>, TurnCounts) {
    let sessions = machine
        .sessions()
        .into_iter()
        .filter(|view| view.kind != SessionKind::Lock)
        .map(|view| SessionStatus {
            shared_with: match view.kind {
                SessionKind::Replica => {
                    let namesakes = machine.namesakes(view.session);
                    member.sessions.shared_with(view.session, &namesakes).map(|other| other.0)
                }
                _ => None,
            },
            valid_ms: member.sessions.left(view.session).as_millis() as u64,
            replica: view.replica,
            incarnation: view.session.0,
            node_id: view.node,
        })
        .collect();
    let leads = machine
        .leads()
        .into_iter()
        .map(|(queue, holder)| LeadStatus {
            name: format!("{}/{}", queue.prefix, queue.name),
            holder: holder.session.0,
            fence: holder.fence.map_or(0, |fence| fence.0),
        })
        .collect();
    let (held, waiting) = machine.turn_counts();
    (sessions, leads, TurnCounts { held, waiting })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::collections::BTreeSet;

    use openraft::Membership;

    use super::*;

    fn membership(configs: &[&[NodeId]]) -> StoredMembership {
        let configs = configs.iter().map(|ids| BTreeSet::from_iter(ids.iter().copied()));
        let nodes = BTreeMap::from([1, 2, 3].map(|id| (id, Peer::default())));
        StoredMembership::new(None, Membership::new(configs.collect(), nodes).unwrap())
    }

    #[test]
    fn k1_who_votes_in_one_half_of_a_change_only_is_no_voter_yet() {
        let (alone, both) = (membership(&[&[1]]), membership(&[&[1], &[1, 2, 3]]));
        let three = membership(&[&[1, 2, 3]]);
        for (effective, committed) in [(&both, &alone), (&both, &both), (&three, &both)] {
            assert!(votes([effective, committed], 1));
            assert!(!votes([effective, committed], 2), "without node 1 it decides nothing");
        }
        assert!(votes([&three, &three], 2));
    }
}
