//! Membership: who is taken in, who votes, who leaves.
//!
//! A node is taken in as a learner under an id the log allocates, catches up, and becomes a voter
//! where that keeps the number of voters odd (1, 3, 5): an even number tolerates no more failures
//! than the odd one below it. What is left over stays a learner and fills the next vacancy. Who votes
//! is decided in [`super::autopilot`], by what [`super::liveness`] knows; here it is carried out.
//!
//! Invariants:
//! * Every change is computed on one membership and carries its log id: openraft refuses it where
//!   another came between.
//! * One change at a time on a leader ([`Member::change`]); a joint membership that a dead leader
//!   left behind is flattened first.
//! * An id is the index of a committed blank entry, so it is never given twice (guarantee K3).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition};

use super::autopilot::Presence;
use super::tolerance::Warned;
use super::{autopilot, tolerance};
use crate::machine::LEVEL_LOWEST;
use crate::raft::member::{Leader, Member};
use crate::raft::transport::peers::REACHABLE;
use crate::raft::types::{Peer, StoredMembership};
use crate::types::NodeId;

/// The most members.
const MEMBERS_MAX: usize = 64;
/// A learner this many entries behind counts as caught up.
const LAG_MAX: u64 = 64;
/// How often the leader looks at its members while one is a learner, silent or about to stop …
const TEND_EVERY: Duration = Duration::from_millis(100);
/// … and while all of them vote and answer.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long one change may take.
const CHANGE_WITHIN: Duration = Duration::from_secs(10);

/// Why a membership request was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum MembershipError {
    /// Ask this node.
    #[error("this node is not the leader")]
    NotLeader,
    /// Ids are the group's to give.
    #[error(
        "cannot request node id {id}: the cluster allocates ids and never reuses them; join \
         without an id"
    )]
    IdNotFree {
        /// The id.
        id: NodeId,
    },
    /// No such member.
    #[error("node {id} is not a member of the cluster")]
    UnknownNode {
        /// The id.
        id: NodeId,
    },
    /// It is the last voter.
    #[error("cannot remove node {id} because it is the only voter; stop it instead")]
    LastVoter {
        /// The id.
        id: NodeId,
    },
    /// Those that would be left do not answer.
    #[error(
        "without node {id}, only {reachable} of {voters} voters would be reachable; restore the \
         unreachable voters first"
    )]
    WouldLoseQuorum {
        /// The id.
        id: NodeId,
        /// Voters that would be left and answer.
        reachable: usize,
        /// Voters that would be left.
        voters: usize,
    },
    /// The membership is not the one the request was made for.
    #[error(
        "the membership has changed: it is at log index {found}, but the request expected \
         {expected}; check the status and retry"
    )]
    MembershipChanged {
        /// What the request names.
        expected: u64,
        /// What is there.
        found: u64,
    },
    /// Nobody can take over.
    #[error("no other voter is reachable; node {id} remains the leader")]
    NoSuccessor {
        /// The leader.
        id: NodeId,
    },
    /// Only a dead node is replaced.
    #[error(
        "cannot replace node {id} because it is reachable or was reachable recently; stop it \
         permanently first, or remove it with `botmesh leave {id}`"
    )]
    Alive {
        /// The node.
        id: NodeId,
    },
    /// Nobody is there to take the place.
    #[error("no node is available to replace node {id}; add one with `botmesh join` and retry")]
    NoNewcomer {
        /// The dead node.
        id: NodeId,
    },
    /// It is not known which one is meant.
    #[error("any of the nodes {ids:?} could be the replacement; specify one")]
    SeveralNewcomers {
        /// Those that do not vote.
        ids: Vec<NodeId>,
    },
    /// The new one lacks what a voter needs.
    #[error("node {id} has not caught up yet or is unreachable; retry in a moment")]
    NotCaughtUp {
        /// The new node.
        id: NodeId,
    },
    /// The new node lacks stored files that it can still fetch.
    #[error("node {id} {shortfall}; retry when it has all stored files")]
    FetchingFiles {
        /// The new node.
        id: NodeId,
        /// What it lacks.
        shortfall: String,
    },
    /// Too many members.
    #[error("the cluster already has the maximum of {MEMBERS_MAX} members; remove one first")]
    Full,
    /// It would not understand what the group has decided.
    #[error(
        "the cluster uses protocol version {needs}, but the node supports only versions up to \
         {knows}; upgrade the node so that it can join"
    )]
    ProgramTooOld {
        /// The group's level.
        needs: u32,
        /// The applicant's.
        knows: u32,
    },
    /// It was tried and its outcome is open.
    #[error("the change was not confirmed within {within:?}; check the status and retry")]
    Unconfirmed {
        /// How long was waited.
        within: Duration,
    },
}

/// Somebody who wants in.
#[derive(Clone, Debug)]
pub(crate) struct Applicant {
    pub(crate) peer: Peer,
    /// An id it asks for, which is refused unless it has it already.
    pub(crate) wanted: Option<NodeId>,
    /// The level of its program, where it says so. One that does not is taken in, and halts where it
    /// does not understand what it is given.
    pub(crate) level: Option<u32>,
}

/// Who was handed leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Yielded {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
}

/// What a leave led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Left {
    pub(crate) voters: Vec<NodeId>,
    pub(crate) warning: Option<String>,
}

/// The membership in effect, once it is committed and not joint. A joint one that an earlier
/// leader left behind is flattened: its second step died with that leader. The caller holds
/// [`Member::change`], so no change of this leader is half-way.
pub(super) async fn committed_membership(
    member: &Member,
) -> Result<Arc<StoredMembership>, MembershipError> {
    let mut metrics = member.raft.server_metrics();
    let wait = async {
        loop {
            let (leader, effective, committed) = {
                let now = metrics.borrow_and_update();
                let committed = now.membership_config == now.committed_membership_config;
                (now.current_leader, now.membership_config.clone(), committed)
            };
            if leader != Some(member.id()) {
                return Err(MembershipError::NotLeader);
            }
            if committed {
                if effective.membership().get_joint_config().len() == 1 {
                    return Ok(effective);
                }
                let nothing = ChangeMembers::AddVoterIds(BTreeSet::new());
                // Who has lost its vote may still be a member. One that was leaving is a learner then,
                // and whoever asked for that was not answered.
                change(member, &effective, nothing, true).await?;
            } else if metrics.changed().await.is_err() {
                return Err(MembershipError::NotLeader);
            }
        }
    };
    let within = CHANGE_WITHIN;
    tokio::time::timeout(within, wait).await.unwrap_or(Err(MembershipError::Unconfirmed { within }))
}

/// Makes one change on top of `seen`.
pub(super) async fn change(
    member: &Member,
    seen: &StoredMembership,
    change: ChangeMembers<NodeId, Peer>,
    retain: bool,
) -> Result<(), MembershipError> {
    let on = Precondition::LastMembershipLogId { last_membership_log_id: *seen.log_id() };
    let within = CHANGE_WITHIN;
    let changing = member.raft.change_membership_if(change, retain, [on]);
    match tokio::time::timeout(within, changing).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
            Err(MembershipError::NotLeader)
        }
        Ok(Err(error)) => {
            warn!(
                %error,
                "a membership change failed; check the cluster status before you retry"
            );
            Err(MembershipError::Unconfirmed { within })
        }
        Err(_) => {
            warn!(
                node_id = member.id(),
                "a membership change was not confirmed in time; it may still take effect, so check \
                 the cluster status"
            );
            Err(MembershipError::Unconfirmed { within })
        }
    }
}

pub(super) fn voters(membership: &StoredMembership) -> BTreeSet<NodeId> {
    membership.membership().voter_ids().collect()
}

/// Takes a node in as a learner and answers its id. The same nonce gets the same id, and moves the
/// member to a new address where it has one (guarantees K1, K4).
pub(crate) async fn admit(
    member: &Member,
    applicant: Applicant,
) -> Result<NodeId, MembershipError> {
    let _one_at_a_time = member.change.lock().await;
    let seen = committed_membership(member).await?;
    let mut nodes = seen.membership().nodes();
    // Whoever comes in the place of a member is never answered with that member's id (guarantee K3).
    let same = |(id, known): &(&NodeId, &Peer)| {
        known.nonce == applicant.peer.nonce && Some(**id) != applicant.peer.replaces
    };
    if let Some((&id, known)) = nodes.find(same) {
        if applicant.wanted.is_some_and(|wanted| wanted != id) {
            return Err(MembershipError::IdNotFree { id: applicant.wanted.unwrap_or(id) });
        }
        let peer = Peer { replaces: known.replaces, ..applicant.peer };
        if *known != peer {
            info!(id, %known, now = %peer, "a member has a new name or address");
            let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, peer)]));
            change(member, &seen, moved, true).await?;
        }
        return Ok(id);
    }
    if let Some(id) = applicant.wanted {
        return Err(MembershipError::IdNotFree { id });
    }
    if seen.membership().nodes().count() >= MEMBERS_MAX {
        return Err(MembershipError::Full);
    }
    let needs = member.command_level();
    if let Some(knows) = applicant.level.filter(|knows| *knows < needs) {
        return Err(MembershipError::ProgramTooOld { needs, knows });
    }
    let within = CHANGE_WITHIN;
    let id = match tokio::time::timeout(within, member.raft.write_blank()).await {
        Ok(Ok(written)) => written.log_id.index(),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
            return Err(MembershipError::NotLeader);
        }
        // The index is lost, which costs nothing.
        Ok(Err(_)) | Err(_) => return Err(MembershipError::Unconfirmed { within }),
    };
    info!(id, peer = %applicant.peer, "adding a node to the cluster");
    let added = ChangeMembers::AddNodes(BTreeMap::from([(id, applicant.peer)]));
    change(member, &seen, added, true).await?;
    Ok(id)
}

/// Lets a member go.
pub(crate) async fn leave(
    member: &Member,
    id: NodeId,
    made_for: Option<u64>,
) -> Result<Left, MembershipError> {
    let _one_at_a_time = member.change.lock().await;
    let seen = committed_membership(member).await?;
    let found = seen.log_id().map_or(0, |at| at.index());
    if let Some(expected) = made_for
        && expected != found
    {
        return Err(MembershipError::MembershipChanged { expected, found });
    }
    if seen.membership().get_node(&id).is_none() {
        return Err(MembershipError::UnknownNode { id });
    }
    let mut left = voters(&seen);
    let before = left.len();
    if !left.remove(&id) {
        change(member, &seen, ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await?;
        return Ok(Left { voters: left.into_iter().collect(), warning: None });
    }
    if left.is_empty() {
        return Err(MembershipError::LastVoter { id });
    }
    // A caught-up learner takes the place in the same change.
    let substitute = caught_up(member, &seen).into_iter().find(|learner| *learner != id);
    if left.len().is_multiple_of(2) {
        left.extend(substitute);
    }
    let reachable = left.iter().filter(|id| member.peers.heard_within(**id, REACHABLE)).count();
    if reachable <= left.len() / 2 {
        return Err(MembershipError::WouldLoseQuorum { id, reachable, voters: left.len() });
    }
    change(member, &seen, ChangeMembers::ReplaceAllVoters(left.clone()), false).await?;
    // Four voters are left where five were: the answer names those that stay.
    let seen = committed_membership(member).await;
    if let Ok(seen) = &seen
        && adjust(member, seen).await.is_ok()
    {
        left = voters(&member.membership());
    }
    let stand = |voters: usize| (voters - 1) / 2;
    let (count, stands) = (left.len(), stand(left.len()));
    let warning = (stands < stand(before)).then(|| {
        let failures = if stands == 1 { "failure" } else { "failures" };
        format!("the {count} remaining voters tolerate {stands} {failures}; add another node")
    });
    Ok(Left { voters: left.into_iter().collect(), warning })
}

/// Hands leadership to `to`, or to the voter that is furthest, and waits until somebody else leads.
pub(crate) fn yield_leader(
    member: &Member,
    to: Option<NodeId>,
    within: Duration,
) -> BoxFuture<'_, Result<Yielded, MembershipError>> {
    Box::pin(async move {
        if member.leader() != Leader::Here {
            return Err(MembershipError::NotLeader);
        }
        let from = member.id();
        let seen = member.membership();
        let others = voters(&seen).into_iter().filter(|id| *id != from);
        let fit: Vec<NodeId> =
            others.filter(|id| member.peers.heard_within(*id, REACHABLE)).collect();
        let matched = member.data().replication.unwrap_or_default();
        // Who is about to stop as well would only hand on again.
        let stays = |id| !member.peers.liveness.is_stopping(id);
        let furthest =
            fit.iter().max_by_key(|id| (stays(**id), matched.get(id).copied().flatten()));
        let to = match to {
            Some(to) if !seen.membership().voter_ids().any(|id| id == to) => {
                return Err(MembershipError::UnknownNode { id: to });
            }
            Some(to) if to == from || !fit.contains(&to) => {
                return Err(MembershipError::NoSuccessor { id: from });
            }
            Some(to) => to,
            None => *furthest.ok_or(MembershipError::NoSuccessor { id: from })?,
        };
        info!(from, to, "transferring leadership");
        let began = member.clock.now();
        while member.clock.now() - began < within {
            if member.raft.trigger().transfer_leader(to).await.is_err() {
                return Err(MembershipError::NotLeader);
            }
            // A successor whose disk does not follow in time drops the request. Meanwhile this node takes
            // no writes, so it asks again, and does not leave it to the election timer.
            let again = member.timing.election_min.min(within);
            if let Ok(led) = tokio::time::timeout(again, succeeded(member)).await {
                let to = led.ok_or(MembershipError::Unconfirmed { within })?;
                return Ok(Yielded { from, to });
            }
        }
        Err(MembershipError::Unconfirmed { within })
    })
}

/// Waits until another leads; `None` where Raft stops before that.
async fn succeeded(member: &Member) -> Option<NodeId> {
    let mut metrics = member.raft.server_metrics();
    loop {
        let leader = metrics.borrow_and_update().current_leader;
        if let Some(leader) = leader.filter(|leader| *leader != member.id()) {
            return Some(leader);
        }
        metrics.changed().await.ok()?;
    }
}

/// Learners that are heard and (nearly) as far as the leader, lowest id first.
pub(crate) fn caught_up(member: &Member, seen: &StoredMembership) -> Vec<NodeId> {
    let data = member.data();
    let last = data.last_log.map_or(0, |id| id.index());
    let matched = data.replication.unwrap_or_default();
    let near = |id: &NodeId| {
        let at = matched.get(id).copied().flatten().map(|id| id.index());
        at.is_some_and(|at| last.saturating_sub(at) <= LAG_MAX)
    };
    // A voter has to understand whatever the group may decide, also by a `RaiseLevel` that is on its
    // way: where there is one, every voter has announced its level.
    let levels = &member.peers.levels;
    let announced = |id| if id == member.id() { Some(levels.own) } else { levels.of(id) };
    let least = seen.membership().voter_ids().filter_map(announced).min();
    // Until an upgrade is finalized, a node that was rolled back is as good as any other.
    let least = least.filter(|_| member.survey().manual().is_none());
    let needs = member.command_level().max(least.unwrap_or(LEVEL_LOWEST));
    let understands = |id: &NodeId| levels.of(*id).unwrap_or(LEVEL_LOWEST) >= needs;
    let learners = seen.membership().learner_ids();
    let fit = learners.filter(|id| member.peers.heard_within(*id, REACHABLE) && understands(id));
    fit.filter(near).collect()
}

/// Whether a learner has to wait for another to become a voter.
pub(crate) fn stays_learner(member: &Member, id: NodeId) -> bool {
    let seats = tolerance::seats(member, &member.membership());
    let ready = seats.iter().any(|seat| seat.id == id && seat.presence == Presence::Ready);
    let chosen = autopilot::voters(member.id(), &seats);
    ready && chosen.is_none_or(|voters| !voters.contains(&id))
}

/// While this node leads: finishes what an earlier leader began, gives votes to who answers and takes
/// them from who is gone, removes whom another has replaced, and says what the group stands.
pub(crate) async fn tend(member: Arc<Member>) {
    let mut metrics = member.raft.server_metrics();
    let mut warned = Warned::default();
    loop {
        if member.leader() != Leader::Here {
            tolerance::leads_no_longer(&member);
            warned = Warned::default();
            // Leading may begin without a change that is seen here, so this looks again by itself.
            let changed = tokio::time::timeout(Duration::from_secs(1), metrics.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
            continue;
        }
        tolerance::look(&member, &mut warned);
        let seen = member.membership();
        let seats = tolerance::seats(&member, &seen);
        let busy = seen.membership().get_joint_config().len() > 1
            || seats.iter().any(|seat| !seat.votes || seat.presence != Presence::Ready)
            || autopilot::voters(member.id(), &seats).is_some();
        if busy && let Err(error) = tend_once(&member).await {
            debug!(%error, "failed to adjust the membership; will retry");
        }
        if busy {
            tokio::time::sleep(TEND_EVERY).await;
            continue;
        }
        // A member that is taken in gets its vote without delay.
        let changed = tokio::time::timeout(LOOK_EVERY, metrics.changed()).await;
        if matches!(changed, Ok(Err(_))) {
            return;
        }
    }
}

async fn tend_once(member: &Member) -> Result<(), MembershipError> {
    let one_at_a_time = member.change.lock().await;
    let seen = committed_membership(member).await?;
    if adjust(member, &seen).await? == Adjusted::HandOn {
        drop(one_at_a_time);
        yield_leader(member, None, member.timing.election_max * 3).await?;
    }
    Ok(())
}

/// What came of a look at who votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Adjusted {
    /// It is as it should be, as far as this leader can bring it about.
    Done,
    /// This leader is to lose its own vote; another one has to take it.
    HandOn,
}

/// Makes one change, where one is due. The caller holds [`Member::change`].
pub(super) async fn adjust(
    member: &Member,
    seen: &StoredMembership,
) -> Result<Adjusted, MembershipError> {
    let seats = tolerance::seats(member, seen);
    if autopilot::is_at_stake(&seats) && tolerance::stops_settle(member) {
        return Ok(Adjusted::Done);
    }
    let is_replaced = |id: &NodeId| {
        let replaced = |presence| matches!(presence, Presence::Replaced(_));
        seats.iter().any(|seat| seat.id == *id && replaced(seat.presence))
    };
    let Some(chosen) = autopilot::voters(member.id(), &seats) else {
        let learners = seen.membership().learner_ids();
        let replaced: BTreeSet<NodeId> = learners.filter(is_replaced).collect();
        if !replaced.is_empty() {
            info!(?replaced, "removing members that have been replaced");
            change(member, seen, ChangeMembers::RemoveNodes(replaced), true).await?;
        }
        return Ok(Adjusted::Done);
    };
    if !chosen.contains(&member.id()) {
        return Ok(Adjusted::HandOn);
    }
    let now = voters(seen);
    let lose: Vec<NodeId> = now.difference(&chosen).copied().collect();
    let get: Vec<NodeId> = chosen.difference(&now).copied().collect();
    let names = |ids: &[NodeId]| {
        let names = ids.iter().filter_map(|id| Some(&seen.membership().get_node(id)?.name));
        names.map(String::as_str).collect::<Vec<_>>().join(", ")
    };
    info!(
        ?get,
        ?lose,
        "changing voters to improve failure tolerance: promoting [{}], demoting [{}]",
        names(&get),
        names(&lose)
    );
    // Who has been replaced is a member no longer; anybody else gets its vote back once it answers.
    let stay_members = !lose.iter().all(is_replaced);
    change(member, seen, ChangeMembers::ReplaceAllVoters(chosen), stay_members).await?;
    Ok(Adjusted::Done)
}
