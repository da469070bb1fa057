//! Decides when a node knows that it cannot commit, so that requests are rejected instead of waiting for a timeout.
//!
//! One observation is not enough: between two rounds of an election, or after its process was paused, a healthy node has
//! not heard from its peers either. An obstacle therefore counts only after it has lasted for an election timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::shared::NodeState;
use crate::group::Unavailable;
use crate::raft::member::Member;

/// Checks for an obstacle several times per election timeout.
pub(super) async fn watch(node: Arc<NodeState>, member: Arc<Member>) {
    let (mut since, grace) = (None, member.timing.election_max);
    loop {
        let now = member.clock.now();
        since = obstacle(&node, &member).and(since.or(Some(now)));
        member.has_outage.store(since.is_some_and(|since| now - since >= grace), Relaxed);
        tokio::time::sleep(grace / 3).await;
    }
}

/// Returns the reason if an obstacle has lasted and is still there.
pub(super) fn confirmed(node: &NodeState) -> Option<Unavailable> {
    match node.member() {
        Ok(member) if member.has_outage.load(Relaxed) => obstacle(node, &member),
        Ok(_) => None,
        Err(why) => Some(why),
    }
}

fn obstacle(node: &NodeState, member: &Member) -> Option<Unavailable> {
    match member.unavailable_reason() {
        // A reachable majority is about to elect a leader.
        Some(Unavailable::NoQuorum { reachable, voters }) if reachable * 2 > voters => None,
        Some(why) => Some(why),
        None => node.write_obstacle().map(|why| Unavailable::NotServing { why }),
    }
}
