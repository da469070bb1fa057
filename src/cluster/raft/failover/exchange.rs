//! Voters tell each other whom they suspect.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;

use super::suspicion::{Claim, Opinion, Suspicion};
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::rpc::{RpcRequest, RpcResult, answer};
use crate::raft::types::Vote;
use crate::types::NodeId;

/// `POST /raft/suspect`.
pub(crate) async fn suspect(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<Suspicion>::open(&inner, &body).await?;
    let member = &asked.member;
    member.suspicions.heard(asked.from.from, asked.question, member.clock.now());
    let suspects = member.suspicions.claim(asked.question.of) != Claim::Asks;
    let opinion = Opinion { suspects, last_log: member.data().last_log };
    Ok(answer(member, &asked.from, &opinion))
}

/// Asks another voter what it knows of a leader, telling it what is known here.
pub(crate) async fn ask(
    member: &Member,
    peer: NodeId,
    of: Vote,
    within: Duration,
) -> Option<Opinion> {
    let address = member.address_of(peer)?;
    let claim = member.suspicions.claim(of);
    let said = Suspicion { of, claim, last_log: member.data().last_log };
    let to = (peer, address.as_str());
    let asked = member.clock.now();
    let call = member.peers.call(TrafficClass::Beat, to, "/raft/suspect", &said, within);
    match call.await {
        Ok(opinion) => {
            if claim != Claim::Asks {
                member.suspicions.answered_in(of, member.clock.now() - asked);
            }
            let opinion: Opinion = opinion;
            let claim = if opinion.suspects { Claim::Suspects } else { Claim::Asks };
            let said = Suspicion { of, claim, last_log: opinion.last_log };
            member.suspicions.heard(peer, said, member.clock.now());
            Some(opinion)
        }
        Err(error) => {
            debug!(peer, %error, "failed to ask a voter whether it suspects the leader");
            None
        }
    }
}

/// Who else votes: the voters but this node and the leader of this vote.
pub(crate) fn others(member: &Member, of: Vote) -> Vec<NodeId> {
    let membership = member.membership();
    let voters = membership.membership().voter_ids();
    voters.filter(|id| *id != member.id() && *id != of.leader_id.voted_for).collect()
}
