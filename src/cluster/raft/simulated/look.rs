//! What a simulation sees of a node.

use crate::raft::node::Node;
use crate::raft::types::Role;

/// What a simulation sees of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Look {
    pub term: u64,
    pub leads: bool,
    pub serves: bool,
    pub applied: u64,
    /// Of the machine.
    pub hash: Option<u64>,
}

/// Looks at a node from outside; at its machine too where `whole`.
pub fn look(node: &Node, whole: bool) -> Option<Look> {
    let member = node.inner.member().ok()?;
    let server = member.server();
    Some(Look {
        term: server.vote.leader_id.term,
        leads: member.role() == Role::Leader,
        serves: member.caught_up() && member.unavailable_reason().is_none(),
        applied: member.data().last_applied.map_or(0, |at| at.index),
        hash: whole.then(|| member.state.read(|machine| machine.freeze().hash())),
    })
}
