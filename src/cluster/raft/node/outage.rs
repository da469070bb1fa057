//! Decides when a node knows that it cannot commit, so that requests are rejected instead of waiting for a timeout.
//!
//! One observation is not enough: between two rounds of an election, or after its process was paused, a healthy node has
//! not heard from its peers either. An obstacle therefore counts only after it has lasted for an election timeout.
//!
//! A leader that has lost its majority also pauses its heartbeats. They may still reach some voters, which would then never
//! elect a leader that can commit.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::shared::NodeState;
use crate::group::Unavailable;
use crate::raft::member::{Leader, Member};

/// A leader without a majority alternately sends and pauses its heartbeats for this many election timeouts.
const PHASE_TIMEOUTS: u32 = 4;

/// Checks for an obstacle several times per election timeout.
pub(super) async fn watch(node: Arc<NodeState>, member: Arc<Member>) {
    let (mut since, grace) = (None, member.timing.election_max);
    let mut cut_off_since = None;
    loop {
        let now = member.clock.now();
        since = obstacle(&node, &member).and(since.or(Some(now)));
        member.has_outage.store(since.is_some_and(|since| now - since >= grace), Relaxed);

        cut_off_since = leads_without_majority(&member).then(|| cut_off_since.unwrap_or(now));
        let cut_off = cut_off_since.map_or(0, |since| (now - since).as_nanos());
        let phase = cut_off / (grace * PHASE_TIMEOUTS).as_nanos().max(1);
        member.raft.runtime_config().heartbeat(phase.is_multiple_of(2));
        tokio::time::sleep(grace / 3).await;
    }
}

fn leads_without_majority(member: &Member) -> bool {
    let state = member.raft.server_metrics().borrow_watched().state;
    state == ServerState::Leader && member.leader() == Leader::Nobody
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
