//! Whether the leader's process is gone: what this node saw, what the others say.
//!
//! Problem: followers wait out a leader's lease and an election timeout before they elect another,
//! about half a second, although the kernel told them of a killed process within a millisecond: it
//! closed its sockets. But a socket that closed proves little. One link with a reject rule looks the
//! same, and an election that passes the lease of a *live* leader would then be fought over again and
//! again. Idea: a node that saw its stream to the leader end, and is refused a new one
//! ([`super::leader_stream`]), only *suspects* the leader, and tells the other voters. Only when a majority of
//! the voters, the leader left out, suspect it, the fast election begins ([`super::campaign`]). A link
//! has two ends; a majority sees the death of a process.
//!
//! The parent that waited for the leader's process needs no majority: its report names the token of
//! that process, which the leader gave with its stream's hello.
//!
//! Invariants:
//! * A suspicion is of one committed vote, one leader in one term. It says nothing of the next.
//! * Silence is no suspicion: a frozen leader, and one whose packets are dropped, is left to the
//!   election timer.
//! * A suspicion that is not repeated for a second is forgotten; one that ends is not repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::clock::BootInstant;
use crate::raft::types::{LogId, Vote};
use crate::types::{NodeId, ProcessToken};
use crate::watch;

/// For how many heartbeats a suspicion of another counts.
pub(crate) const FRESH_BEATS: u32 = 20;

/// What a node says of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Claim {
    /// Nothing: it asks.
    Asks,
    /// It suspects that the leader's process is gone.
    Suspects,
    /// It was told so by the parent of that process, whose token this is.
    Dead(ProcessToken),
}

/// One voter to another, of the leader that has this vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspicion {
    /// The committed vote of the leader.
    pub(crate) of: Vote,
    /// What is said of it.
    pub(crate) claim: Claim,
    /// How far the log of whoever says it goes.
    pub(crate) last_log: Option<LogId>,
}

/// The answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opinion {
    /// Whether the asked node suspects the same leader.
    pub(crate) suspects: bool,
    /// How far its log goes.
    pub(crate) last_log: Option<LogId>,
}

/// What is known of the death of leaders. Each fact carries the vote it is about.
#[derive(Debug, Default)]
struct Book {
    /// The process that has the vote, by its own word.
    process: Option<(Vote, ProcessToken)>,
    /// Whom this node suspects.
    own: Option<Vote>,
    /// Whose process is dead by its parent's word.
    certain: Option<Vote>,
    /// Whom the others suspect, and when they last said so.
    others: BTreeMap<NodeId, (Vote, BootInstant)>,
    /// How far the others' logs went while this vote was in effect, by their own word.
    logs: BTreeMap<NodeId, (Vote, Option<LogId>)>,
    /// The longest that another voter took for an answer since this one is suspected.
    slowest: Option<(Vote, Duration)>,
}

/// The suspicions of one node.
#[derive(Debug)]
pub(crate) struct Suspicions {
    // A plain mutex: held for a look or an insertion.
    book: Mutex<Book>,
    pub(crate) moved: watch::Sender<()>,
}

impl Default for Suspicions {
    fn default() -> Self {
        Self { book: Mutex::default(), moved: watch::channel(()).0 }
    }
}

impl Suspicions {
    fn change(&self, change: impl FnOnce(&mut Book)) {
        change(&mut self.book.lock());
        self.moved.send_replace(());
    }

    /// The leader has said which process it is. It is there: an earlier suspicion was none.
    pub(crate) fn attended(&self, vote: Vote, process: ProcessToken) {
        self.change(|book| {
            book.process = Some((vote, process));
            book.own = None;
        });
    }

    /// This node saw what a death looks like; `true` where it had not before.
    pub(crate) fn suspect(&self, vote: Vote) -> bool {
        let mut news = false;
        self.change(|book| news = book.own.replace(vote) != Some(vote));
        news
    }

    /// It does not look like a death any more.
    pub(crate) fn withdraw(&self) {
        if self.book.lock().own.is_some() {
            self.change(|book| book.own = None);
        }
    }

    /// A parent has waited for this process. Where it led, nothing else has to be known.
    pub(crate) fn dead(&self, process: ProcessToken) {
        let led = match self.book.lock().process {
            Some((vote, token)) if token == process => vote,
            _ => return,
        };
        self.change(|book| book.certain = Some(led));
    }

    /// What this node says of a leader now.
    pub(crate) fn claim(&self, of: Vote) -> Claim {
        let book = self.book.lock();
        match book.process {
            Some((vote, process)) if vote == of && book.certain == Some(of) => Claim::Dead(process),
            _ if book.own == Some(of) => Claim::Suspects,
            _ => Claim::Asks,
        }
    }

    /// Takes note of what another voter says.
    pub(crate) fn heard(&self, from: NodeId, said: Suspicion, now: BootInstant) {
        self.book.lock().logs.insert(from, (said.of, said.last_log));
        match said.claim {
            Claim::Asks => {
                self.book.lock().others.remove(&from);
                return;
            }
            Claim::Suspects => {}
            Claim::Dead(process) => self.dead(process),
        }
        self.change(|book| {
            book.others.insert(from, (said.of, now));
        });
    }

    /// What another voter that suspects this leader last said of its log.
    pub(crate) fn log_of(&self, peer: NodeId, of: Vote) -> Option<Option<LogId>> {
        let book = self.book.lock();
        let suspects = book.others.get(&peer).is_some_and(|(vote, _)| *vote == of);
        let said = book.logs.get(&peer).filter(|(vote, _)| suspects && *vote == of);
        said.map(|(_, log)| *log)
    }

    /// The longest that another voter took for an answer since this leader is suspected.
    pub(crate) fn slowest(&self, of: Vote) -> Duration {
        let slowest = self.book.lock().slowest;
        slowest.filter(|(vote, _)| *vote == of).map_or(Duration::ZERO, |(_, took)| took)
    }

    pub(crate) fn answered_in(&self, of: Vote, took: Duration) {
        let before = self.slowest(of);
        self.book.lock().slowest = Some((of, before.max(took)));
    }

    /// Whether enough is known to elect another in the leader's place: that it is dead, or that a
    /// majority of the voters, itself left out, suspect it. `voters` are those of each
    /// configuration in effect.
    pub(crate) fn enough(
        &self,
        of: Vote,
        own: NodeId,
        voters: &[BTreeSet<NodeId>],
        since: BootInstant,
    ) -> bool {
        let book = self.book.lock();
        let suspects = |id: &NodeId| {
            *id != of.leader_id.voted_for
                && if *id == own {
                    book.own == Some(of)
                } else {
                    book.others.get(id).is_some_and(|(vote, at)| *vote == of && *at >= since)
                }
        };
        let most = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|id| suspects(id)).count() > voters.len() / 2
        };
        book.certain == Some(of) || (!voters.is_empty() && voters.iter().all(most))
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::*;

    fn vote(term: u64, leader: NodeId) -> Vote {
        Vote { leader_id: RaftLeaderId::new(term, leader), committed: true }
    }

    fn at(ms: u64) -> BootInstant {
        BootInstant::from_boot(Duration::from_millis(ms))
    }

    fn said(of: Vote, claim: Claim) -> Suspicion {
        Suspicion { of, claim, last_log: None }
    }

    const SUSPECTS: Claim = Claim::Suspects;

    #[test]
    fn e6_only_a_majority_without_the_leader_is_enough() {
        let (of, five) = (vote(7, 1), [BTreeSet::from([1, 2, 3, 4, 5])]);
        let all = Suspicions::default();
        let enough = |all: &Suspicions| all.enough(of, 2, &five, at(0));
        assert!(all.suspect(of) && !all.suspect(of), "news once");
        all.heard(3, said(of, SUSPECTS), at(10));
        // The leader's own word counts for nothing, nor does what is said of another term.
        all.heard(1, said(of, SUSPECTS), at(10));
        all.heard(4, said(vote(6, 1), SUSPECTS), at(10));
        assert!(!enough(&all), "two of five");
        all.heard(4, said(of, SUSPECTS), at(10));
        assert!(enough(&all));
        assert!(!all.enough(of, 2, &five, at(11)), "what is not repeated is forgotten");
        // In a change of the membership it takes a majority of both.
        let joint = [five[0].clone(), BTreeSet::from([1, 5, 6])];
        assert!(!all.enough(of, 2, &joint, at(0)));
        all.heard(3, said(of, Claim::Asks), at(12));
        assert!(!enough(&all), "it was taken back");
        all.heard(5, said(of, SUSPECTS), at(12));
        assert!(enough(&all));
        all.withdraw();
        assert!(!enough(&all) && all.claim(of) == Claim::Asks);
        assert!(!Suspicions::default().enough(of, 2, &[], at(0)));
    }

    #[test]
    fn e6_a_report_counts_alone_where_it_names_the_process_that_leads() {
        let (of, three) = (vote(3, 1), [BTreeSet::from([1, 2, 3])]);
        let (leads, other) = (ProcessToken(1), ProcessToken(2));
        let all = Suspicions::default();
        all.dead(leads);
        assert!(!all.enough(of, 2, &three, at(0)), "nobody has said that it leads");
        all.attended(of, leads);
        all.dead(other);
        assert!(!all.enough(of, 2, &three, at(0)));
        all.dead(leads);
        assert!(all.enough(of, 2, &three, at(0)));
        assert_eq!(all.claim(of), Claim::Dead(leads));
        assert!(!all.enough(vote(4, 1), 2, &three, at(0)), "it led that term and no other");

        // Passed on, it counts for whom the same process attends.
        let told = Suspicions::default();
        told.attended(of, leads);
        told.heard(2, said(of, Claim::Dead(other)), at(1));
        assert!(!told.enough(of, 3, &three, at(0)));
        told.heard(2, said(of, Claim::Dead(leads)), at(1));
        assert!(told.enough(of, 3, &three, at(0)));
    }
}
