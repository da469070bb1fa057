//! How many more failures the group stands: judged by the leader, which warns when it is none.

use std::collections::BTreeMap;
use std::time::Duration;

use super::autopilot::{MEMBERS_FEW, Presence, Seat};
use super::liveness::{ANSWERED, Book, Tolerance, in_words};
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

/// What was said of it last, and when it is said again.
#[derive(Debug, Default)]
pub(crate) struct Warned {
    said: Option<(u64, Vec<NodeId>)>,
    next: Option<BootInstant>,
    pause: Duration,
}

/// One look of the leader: counts, tells the others, and warns.
pub(crate) fn look(member: &Member, warned: &mut Warned) {
    let seen = member.membership();
    let nodes = || seen.membership().nodes().map(|(id, _)| *id);
    let now = member.clock.now();
    let heard = |id| member.peers.heard_within(id, REACHABLE);
    let liveness = &member.peers.liveness;
    if !liveness.look(now, nodes().map(|id| (id, heard(id)))) {
        return;
    }
    let configs = seen.membership().get_joint_config().iter();
    let stands = configs.map(|voters| {
        autopilot::tolerance(voters.iter().filter(|id| heard(**id)).count(), voters.len())
    });
    let failures = u64::try_from(stands.min().unwrap_or(0)).unwrap_or(0);
    let mut book = liveness.book.lock();
    let silent = book.silent.clone();
    let gone = silent.iter().map(|(id, since)| (*id, since.as_secs())).collect();
    let tolerance = Tolerance { failures, gone };
    book.says = Some(tolerance.said());
    book.tolerance = Some((tolerance, now));
    drop(book);
    warn(member, warned, (failures, &silent), now);
}

fn warn(
    member: &Member,
    warned: &mut Warned,
    (failures, silent): (u64, &BTreeMap<NodeId, Duration>),
    now: BootInstant,
) {
    let gone = || silent.iter().filter(|(_, since)| **since >= WARN_AFTER);
    let news = (failures, gone().map(|(id, _)| *id).collect::<Vec<_>>());
    if news.1.is_empty() {
        if warned.said.take().is_some() {
            tracing::info!(
                "all members are reachable; the cluster {}",
                in_words(failures, [].into_iter())
            );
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
    let name = |id| member.peer(id).map_or_else(|| id.to_string(), |peer| peer.name);
    let names: Vec<(String, u64)> = gone().map(|(id, secs)| (name(*id), secs.as_secs())).collect();
    let words = in_words(failures, names.iter().map(|(name, secs)| (name.as_str(), *secs)));
    tracing::warn!(
        "the cluster {words}; restart the unreachable nodes or remove them with `botmesh leave`"
    );
}

/// This node does not lead: what it counted is old.
pub(crate) fn leads_no_longer(member: &Member) {
    let mut book = member.peers.liveness.book.lock();
    book.leads = None;
    book.silent.clear();
    book.says = None;
}
