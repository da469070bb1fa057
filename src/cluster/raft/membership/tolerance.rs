//! How many more failures the group stands: judged by the leader, which warns when it is none.

use std::collections::BTreeMap;
use std::time::Duration;

use super::autopilot::{MEMBERS_FEW, Presence, Seat};
use super::condition::{Impairment, Verdict};
use super::liveness::{ANSWERED, Book, PAUSE, Tolerance, in_words, unreachable_for};
use super::{autopilot, change};
use crate::clock::BootInstant;
use crate::raft::member::{Leader, Member};
use crate::raft::transport::peers::REACHABLE;
use crate::raft::types::{Peer, StoredMembership};
use crate::types::NodeId;

/// How long the last word of a stop is waited behind: where all nodes stop, the others say so within a
/// moment, and then nothing is to be changed.
const STOPS_SETTLE: Duration = Duration::from_millis(300);
/// A silence is worth a warning after this long …
const WARN_AFTER: Duration = Duration::from_secs(5);
/// … and again after this long, doubled each time up to the longest.
const WARN_AGAIN: Duration = Duration::from_secs(60);
const WARN_AGAIN_MAX: Duration = Duration::from_secs(3600);
/// A member that is behind and has acknowledged nothing for this long does not count as accepting entries.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// What this node knows of the members, where it leads.
pub(crate) fn seats(member: &Member, seen: &StoredMembership) -> Vec<Seat> {
    let ready = change::caught_up(member, seen);
    let voters: Vec<NodeId> = seen.membership().voter_ids().collect();
    let now = member.clock.now();
    let many = seen.membership().nodes().count() > MEMBERS_FEW;
    let book = member.peers.liveness.book.lock();
    let seat = |(&id, peer): (&NodeId, &Peer)| {
        let votes = voters.contains(&id);
        let answers = member.peers.heard_within(id, REACHABLE);
        let silent = book.silent.get(&id).copied().unwrap_or_default();
        let presence = match heir(seen, (id, peer), &book, now) {
            Some(heir) if !answers || replaces(seen, heir, id) => Presence::Replaced(heir),
            _ if answers && many && book.stops.contains_key(&id) => Presence::Stopping,
            _ if answers && (votes || ready.contains(&id)) => Presence::Ready,
            _ if !answers && member.demote_after.is_some_and(|after| silent >= after) => {
                Presence::Gone
            }
            _ => Presence::Silent,
        };
        Seat { id, votes, presence }
    };
    seen.membership().nodes().map(seat).collect()
}

/// Whether a member came in this one's place by its own word.
fn replaces(seen: &StoredMembership, heir: NodeId, old: NodeId) -> bool {
    seen.membership().get_node(&heir).is_some_and(|peer| peer.replaces == Some(old))
}

/// Who has the place of a member.
fn heir(
    seen: &StoredMembership,
    (id, peer): (NodeId, &Peer),
    book: &Book,
    now: BootInstant,
) -> Option<NodeId> {
    let mut members = seen.membership().nodes();
    if let Some((&heir, _)) = members.find(|(_, other)| other.replaces == Some(id)) {
        return Some(heir);
    }
    let &(other, at) = book.instead.get(&id)?;
    let found = seen.membership().get_node(&other)?;
    let same = (&found.name, &found.address) == (&peer.name, &peer.address);
    (same && other > id && now - at <= ANSWERED).then_some(other)
}

/// Whether a node that said that it stops has to wait: the votes are about to change.
pub(crate) fn is_waited_for(member: &Member) -> bool {
    let seats = seats(member, &member.membership());
    autopilot::is_at_stake(&seats) && autopilot::voters(member.id(), &seats).is_some()
}

/// Whether the last stop was said a moment ago, and others may follow.
pub(crate) fn stops_settle(member: &Member) -> bool {
    let heard = member.peers.liveness.book.lock().stop_heard;
    heard.is_some_and(|at| member.clock.now() - at < STOPS_SETTLE)
}

/// What the group stands, as far as this node knows; `None` without a leader, and under one whose program
/// does not say it.
pub(crate) fn known(member: &Member) -> Option<Tolerance> {
    if member.leader() == Leader::Nobody {
        return None;
    }
    let book = member.peers.liveness.book.lock();
    let (tolerance, at) = book.tolerance.as_ref()?;
    (member.clock.now() - *at <= ANSWERED).then(|| tolerance.clone())
}

/// What the leader remembers between two assessments.
#[derive(Debug, Default)]
pub(crate) struct Warned {
    /// The tolerance and the members that the last warning named.
    said: Option<(u64, Vec<NodeId>)>,
    next: Option<BootInstant>,
    pause: Duration,
    looked: Option<BootInstant>,
    /// For each member that is behind: its last acknowledged entry, and for how long that has not changed.
    behind: BTreeMap<NodeId, (Option<u64>, Duration)>,
    /// For how long each member has been impaired.
    impaired_for: BTreeMap<NodeId, Duration>,
}

/// Assesses the members as the leader, publishes the result, and warns if some are unusable.
pub(crate) fn look(member: &Member, warned: &mut Warned) {
    let seen = member.membership();
    let nodes = || seen.membership().nodes().map(|(id, _)| *id);
    let now = member.clock.now();
    let heard = |id| member.peers.heard_within(id, REACHABLE);
    let liveness = &member.peers.liveness;
    if !liveness.look(now, nodes().map(|id| (id, heard(id)))) {
        return member.peers.conditions.announce(None);
    }
    let reachable: Vec<NodeId> = nodes().filter(|id| heard(*id)).collect();
    let impaired = impairments(member, &reachable, warned, now);
    let spare = |counts: &dyn Fn(Option<&Impairment>) -> bool| {
        let configs = seen.membership().get_joint_config().iter();
        let spare = configs.map(|voters| {
            let usable =
                reachable.iter().filter(|id| voters.contains(*id) && counts(impaired.get(*id)));
            autopilot::tolerance(usable.count(), voters.len())
        });
        spare.min().unwrap_or(0)
    };
    let failures = u64::try_from(spare(&|why| why.is_none())).unwrap_or(0);
    let can_commit = spare(&|why| matches!(why, None | Some(Impairment::MissingFiles))) >= 0;
    let mut book = liveness.book.lock();
    let gone = book.silent.iter().map(|(id, since)| (*id, since.as_secs())).collect();
    let tolerance = Tolerance { failures, gone };
    book.says = Some(tolerance.said());
    book.tolerance = Some((tolerance.clone(), now));
    drop(book);
    member.peers.conditions.announce(Some(Verdict { can_commit, impaired: impaired.clone() }));
    warn(member, warned, tolerance, impaired, now);
}

/// Finds the reachable members that accept no entries or lack stored files.
fn impairments(
    member: &Member,
    reachable: &[NodeId],
    warned: &mut Warned,
    now: BootInstant,
) -> BTreeMap<NodeId, Impairment> {
    // A pause of this process is not held against the others.
    let elapsed = warned.looked.replace(now).map(|before| now - before);
    let elapsed = elapsed.filter(|elapsed| *elapsed <= PAUSE).unwrap_or_default();
    let data = member.data();
    let (last, matched) =
        (data.last_log.map(|id| id.index()), data.replication.unwrap_or_default());
    let behind = reachable.iter().filter(|id| **id != member.id()).filter_map(|id| {
        let at = matched.get(id).copied().flatten().map(|id| id.index());
        let unchanged = warned.behind.get(id).filter(|(before, _)| *before == at);
        let stalled_for = unchanged.map_or(Duration::ZERO, |(_, since)| *since + elapsed);
        (at < last).then_some((*id, (at, stalled_for)))
    });
    warned.behind = behind.collect();

    let conditions = &member.peers.conditions;
    let impaired = reachable.iter().filter_map(|&id| {
        let (is_disk_full, files) = if id == member.id() {
            (member.disk.is_short(), conditions.own_files())
        } else {
            (conditions.is_disk_full(id), conditions.files(id))
        };
        if is_disk_full {
            Some((id, Impairment::DiskFull))
        } else if warned.behind.get(&id).is_some_and(|(_, since)| *since >= STALLED_AFTER) {
            Some((id, Impairment::Stalled))
        } else {
            (!files.is_complete()).then_some((id, Impairment::MissingFiles))
        }
    });
    let impaired: BTreeMap<NodeId, Impairment> = impaired.collect();
    let so_far = |id: &NodeId| {
        warned.impaired_for.get(id).map_or(Duration::ZERO, |so_far| *so_far + elapsed)
    };
    warned.impaired_for = impaired.keys().map(|id| (*id, so_far(id))).collect();
    impaired
}

/// Describes each member that is unreachable or impaired.
pub(crate) fn reasons(
    member: &Member,
    gone: &BTreeMap<NodeId, u64>,
    impaired: &BTreeMap<NodeId, Impairment>,
) -> Vec<String> {
    let name = |id: &NodeId| member.peer(*id).map_or_else(|| id.to_string(), |peer| peer.name);
    let gone = gone.iter().map(|(id, secs)| unreachable_for(&name(id), *secs));
    gone.chain(impaired.iter().map(|(id, why)| why.describe(&name(id)))).collect()
}

fn warn(
    member: &Member,
    warned: &mut Warned,
    Tolerance { failures, mut gone }: Tolerance,
    mut impaired: BTreeMap<NodeId, Impairment>,
    now: BootInstant,
) {
    gone.retain(|_, secs| *secs >= WARN_AFTER.as_secs());
    impaired.retain(|id, _| warned.impaired_for.get(id).is_some_and(|since| *since >= WARN_AFTER));
    let news = (failures, gone.keys().chain(impaired.keys()).copied().collect::<Vec<_>>());
    let tolerates = in_words(failures, [].into_iter());
    if news.1.is_empty() {
        if warned.said.take().is_some() {
            info!("all members are reachable; the cluster {tolerates}");
        }
        return;
    }
    if warned.said.as_ref() != Some(&news) {
        warned.pause = WARN_AGAIN;
    } else if warned.next.is_some_and(|next| now < next) {
        return;
    } else {
        warned.pause = (warned.pause * 2).min(WARN_AGAIN_MAX);
    }
    warned.next = Some(now + warned.pause);
    warned.said = Some(news);
    let advice = if gone.is_empty() {
        "see the logs of those nodes"
    } else {
        "restart the unreachable nodes or remove them with `botmesh leave`"
    };
    let reasons = reasons(member, &gone, &impaired).join(", ");
    warn!("the cluster {tolerates}: {reasons}; {advice}");
}

/// This node does not lead: what it counted is old.
pub(crate) fn leads_no_longer(member: &Member) {
    let mut book = member.peers.liveness.book.lock();
    book.leads = None;
    book.silent.clear();
    book.says = None;
}
