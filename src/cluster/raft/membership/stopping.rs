//! A planned stop: the node says so to the others, and waits until the group can do without it.
//!
//! Problem: a group that is made smaller loses one voter after another, each with good reason, and in the
//! end its majority. Idea: whoever stops says so first. The leader looks whether the group would lose its
//! majority with it, and if so takes the votes of those that are gone ([`super::autopilot`]) while the one
//! that stops is still there to agree. In every other case nothing changes and nobody waits: a restart
//! costs no membership change.
//!
//! Invariants:
//! * A stop never hangs because of this: each wait has an end, and where nobody answers there is none.
//! * Where all nodes stop, nothing is changed: all of them are told of every stop, so that a leader that
//!   has just taken over knows as much as the last one.
//! * An older program does not know the question; then the stop goes on as it always did.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use futures_util::future::{join, join_all};
use serde::{Deserialize, Serialize};

use super::autopilot::MEMBERS_FEW;
use super::tolerance;
use crate::raft::member::{Leader, Member};
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::rpc::{RpcRequest, RpcResult, answer};
use crate::types::NodeId;

/// The route.
pub(crate) const PATH: &str = "/raft/stopping";
/// How long one other node may take to note it.
const TELL_WITHIN: Duration = Duration::from_millis(300);
/// How long the leader is asked. A container has ten seconds for its whole stop.
const WITHIN: Duration = Duration::from_secs(3);
/// So often a leader is asked again that gave no answer.
const UNANSWERED_MAX: u32 = 2;
/// Between two questions.
const AGAIN: Duration = Duration::from_millis(50);

/// Says that the sender's process stops.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Stopping;

/// The answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Noted {
    /// Whether the one that is asked leads and is about to change who votes: stay for that.
    wait: bool,
}

/// `POST /raft/stopping`.
pub(crate) async fn stopping(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<Stopping>::open(&inner, &body).await?;
    let member = &asked.member;
    member.peers.liveness.stops(asked.from.from, asked.from.nonce, member.clock.now());
    let wait = member.leader() == Leader::Here && tolerance::is_waited_for(member);
    Ok(answer(member, &asked.from, &Noted { wait }))
}

/// Says that this node stops, and returns once the group can do without it, or cannot be helped.
pub(crate) async fn prepare(member: &Member) {
    let membership = member.membership();
    let others: Vec<NodeId> = membership
        .membership()
        .nodes()
        .map(|(id, _)| *id)
        .filter(|id| *id != member.id())
        .collect();
    if member.prepared_stop.load(Ordering::Acquire) {
        return;
    }
    let own = member.peers.header(member.id());
    member.peers.liveness.stops(member.id(), own.nonce, member.clock.now());
    let told = join_all(others.iter().map(|id| tell(member, *id)));
    if others.len() < MEMBERS_FEW {
        // They only note it: whoever stops as well stays for as long as this one's work needs a majority.
        told.await;
        return member.prepared_stop.store(true, Ordering::Release);
    }
    if tokio::time::timeout(WITHIN, join(told, wait(member, &others))).await.is_err() {
        warn!(
            "timed out waiting for the cluster to prepare for this node's shutdown; stopping \
             anyway"
        );
    }
    member.prepared_stop.store(true, Ordering::Release);
}

/// Tells one node; `None` where it did not take note.
async fn tell(member: &Member, id: NodeId) -> Option<Noted> {
    let address = member.address_of(id)?;
    let to = (id, address.as_str());
    let told = member.peers.call(TrafficClass::Beat, to, PATH, &Stopping, TELL_WITHIN).await;
    told.inspect_err(|error| debug!(id, %error, "failed to notify a node of the shutdown")).ok()
}

/// Waits for as long as the leader is about to change who votes.
async fn wait(member: &Member, others: &[NodeId]) {
    let mut leaderless_since = None;
    let mut unanswered = 0;
    loop {
        match member.leader() {
            Leader::Here if !tolerance::is_waited_for(member) => return,
            Leader::Here => {}
            Leader::At(id, _) => match tell(member, id).await {
                Some(Noted { wait: true }) => unanswered = 0,
                Some(Noted { wait: false }) => return,
                // It is busy, or does not know the question.
                None if unanswered == UNANSWERED_MAX => return,
                None => unanswered += 1,
            },
            Leader::Nobody => {
                // An election is waited for, unless everybody stops.
                let now = member.clock.now();
                let since = *leaderless_since.get_or_insert(now);
                let all = others.iter().all(|id| member.peers.liveness.is_stopping(*id));
                if all || now - since > member.timing.election_max * 2 {
                    return;
                }
            }
        }
        tokio::time::sleep(AGAIN).await;
    }
}
