//! A new node in the place of a dead one, in one change.
//!
//! Without being asked the group does the same only after `demote_after`, and keeps the dead one as a member that may
//! come back. Who asks for this says that it will not.

use std::collections::BTreeSet;

use openraft::ChangeMembers;

use super::change::{MembershipError, adjust, caught_up, change, committed_membership, voters};
use crate::raft::admin::status::ASK;
use crate::raft::member::Member;
use crate::raft::transport::peers::{REACHABLE, TrafficClass};
use crate::raft::transport::wire::{ReadIndex, ReadIndexAnswer};
use crate::types::NodeId;

/// Who has whose place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub(crate) by: NodeId,
    pub(crate) voters: Vec<NodeId>,
}

/// Whether a member answers at its address. One that does not may be cut off, which nobody here can tell.
async fn answers(member: &Member, id: NodeId) -> bool {
    let Some(address) = member.address_of(id) else { return false };
    let to = (id, address.as_str());
    let asked = member.peers.call(TrafficClass::Beat, to, "/raft/read-index", &ReadIndex, ASK);
    let answer: Result<ReadIndexAnswer, _> = asked.await;
    // This node counts as heard.
    answer.is_ok() || member.peers.heard_within(id, REACHABLE)
}

/// Puts `by`, or the only learner there is, into the place of `old`, which leaves the group.
pub(crate) async fn replace(
    member: &Member,
    old: NodeId,
    by: Option<NodeId>,
    made_for: Option<u64>,
) -> Result<Replaced, MembershipError> {
    let _one_at_a_time = member.change.lock().await;
    let seen = committed_membership(member).await?;
    let found = seen.log_id().map_or(0, |at| at.index());
    if let Some(expected) = made_for.filter(|expected| *expected != found) {
        return Err(MembershipError::MembershipChanged { expected, found });
    }
    for id in [Some(old), by].into_iter().flatten() {
        if seen.membership().get_node(&id).is_none() {
            return Err(MembershipError::UnknownNode { id });
        }
    }
    if answers(member, old).await {
        return Err(MembershipError::Alive { id: old });
    }
    let mut votes = voters(&seen);
    let ready = caught_up(member, &seen);
    let by = match by {
        Some(by) if by == old => return Err(MembershipError::NoNewcomer { id: old }),
        Some(by) if votes.contains(&by) || ready.contains(&by) => by,
        Some(by) => return Err(MembershipError::NotCaughtUp { id: by }),
        None => {
            let learners: Vec<NodeId> =
                seen.membership().learner_ids().filter(|id| *id != old).collect();
            match learners[..] {
                [one] if ready.contains(&one) => one,
                [one] => return Err(MembershipError::NotCaughtUp { id: one }),
                // It has the vote already, and the dead one is a member only.
                [] => match votes.last() {
                    Some(&newest) if newest > old && !votes.contains(&old) => newest,
                    _ => return Err(MembershipError::NoNewcomer { id: old }),
                },
                _ => return Err(MembershipError::SeveralNewcomers { ids: learners }),
            }
        }
    };
    // The operator takes success as the signal to replace the next node.
    let conditions = &member.peers.conditions;
    let files = if by == member.id() { conditions.own_files() } else { conditions.files(by) };
    if let Some(shortfall) = files.shortfall().filter(|_| !files.is_synced()) {
        return Err(MembershipError::FetchingFiles { id: by, shortfall });
    }
    if votes.remove(&old) {
        votes.insert(by);
        let reachable =
            votes.iter().filter(|id| member.peers.heard_within(**id, REACHABLE)).count();
        if reachable <= votes.len() / 2 {
            let voters = votes.len();
            return Err(MembershipError::WouldLoseQuorum { id: old, reachable, voters });
        }
        info!(old, by, "replacing a failed node");
        change(member, &seen, ChangeMembers::ReplaceAllVoters(votes), false).await?;
    } else {
        info!(old, by, "removing a failed node whose vote has already been reassigned");
        change(member, &seen, ChangeMembers::RemoveNodes(BTreeSet::from([old])), true).await?;
    }
    // An even number of voters may be left, where the new one had a vote already.
    if let Ok(seen) = committed_membership(member).await {
        let _ = adjust(member, &seen).await;
    }
    let voters = voters(&member.membership()).into_iter().collect();
    Ok(Replaced { by, voters })
}
