//! Follows each leader, and begins a campaign where a majority suspects that its process is gone.
//!
//! A node that saw its stream to the leader end, and is refused a new one
//! ([`super::leader_stream`]), only *suspects* the leader, and tells the other voters. Only when a
//! majority of the voters, the leader left out, suspect it, the fast election begins
//! ([`super::campaign`]). The parent that waited for the leader's process needs no majority.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::{join_all, join3};
use openraft::async_runtime::WatchReceiver;

use super::exchange::{ask, others};
use super::suspicion::{Claim, FRESH_BEATS};
use super::{campaign, leader_stream};
use crate::raft::member::Member;
use crate::raft::types::Vote;
use crate::types::NodeId;

/// After how many heartbeats a suspicion that stands is told again.
const AGAIN_BEATS: u32 = 5;

/// Follows one leader after another, and elects the next where one is gone, until Raft has stopped.
pub(crate) async fn watch(member: Arc<Member>) {
    while let Some(vote) = next_leader(&member).await {
        tokio::select! {
            biased;
            () = over(&member, vote) => {}
            never = stay(&member, vote) => match never {},
            () = enough(&member, vote) => {
                campaign::run(&member, vote).await;
                // One that may not campaign leaves it to the others, and does not come back to it.
                over(&member, vote).await;
            }
        }
    }
}

/// The vote of a leader other than this node, while this node votes.
async fn next_leader(member: &Member) -> Option<Vote> {
    let mut metrics = member.raft.server_metrics();
    loop {
        let follows = {
            let now = metrics.borrow_and_update();
            let votes = now.membership_config.membership().voter_ids().any(|id| id == member.id());
            votes && now.current_leader.is_some_and(|leader| leader != member.id())
        };
        if follows {
            let vote = member.vote().await?;
            if vote.committed && vote.leader_id.voted_for != member.id() {
                return Some(vote);
            }
        }
        metrics.changed().await.ok()?;
    }
}

/// Returns once the vote is no longer this one.
pub(crate) async fn over(member: &Member, vote: Vote) {
    let mut metrics = member.raft.server_metrics();
    while member.vote().await == Some(vote) {
        // Marked as seen before the vote is looked at again.
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// What a follower does while a leader leads.
async fn stay(member: &Member, vote: Vote) -> Infallible {
    let (never, ..) =
        join3(leader_stream::follow(member, vote), tell(member, vote), greet(member, vote)).await;
    never
}

/// Voters that follow have no business with each other until their leader dies; what the first word
/// between two processes costs, a synced record of the other's boot, is paid here.
async fn greet(member: &Member, vote: Vote) {
    let asked = others(member, vote).into_iter().map(|peer| greet_one(member, peer, vote));
    join_all(asked).await;
}

async fn greet_one(member: &Member, peer: NodeId, vote: Vote) {
    let _ = ask(member, peer, vote, member.timing.append).await;
}

/// Tells the other voters what this node suspects, for as long as it does.
async fn tell(member: &Member, vote: Vote) -> Infallible {
    let mut moved = member.suspicions.moved.subscribe();
    loop {
        let claim = member.suspicions.claim(vote);
        if claim != Claim::Asks {
            let within = member.timing.election_min;
            let told = others(member, vote).into_iter().map(|peer| ask(member, peer, vote, within));
            join_all(told).await;
        }
        let again = tokio::time::sleep(member.timing.heartbeat * AGAIN_BEATS);
        let changed = async {
            while member.suspicions.claim(vote) == claim {
                // The sender lives as long as the member.
                let _ = moved.changed().await;
            }
        };
        tokio::select! {
            biased;
            () = changed => {}
            () = again, if claim != Claim::Asks => {}
        }
    }
}

/// Returns once there is reason enough for an election.
async fn enough(member: &Member, vote: Vote) {
    let mut moved = member.suspicions.moved.subscribe();
    loop {
        let membership = member.membership();
        let voters = membership.membership().get_joint_config();
        let fresh = member.timing.heartbeat * FRESH_BEATS;
        let since = member.clock.now().saturating_sub(fresh);
        if member.suspicions.enough(vote, member.id(), voters, since) {
            return;
        }
        // The sender lives as long as the member.
        let _ = moved.changed().await;
    }
}
