//! Judges the author's code on this replica by the outcomes of its turns.
//!
//! A failure alone says nothing about the replica, because the message may be the cause. It counts only once another
//! replica has handled that message. A replica that is avoided gets no turns that could clear it, so verdicts expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::clock::BootInstant;
use crate::types::TicketId;

/// The number of crashes or rescued messages, without a success in between, that make a replica unreliable.
const STRIKES: u32 = 3;
/// How long a verdict lasts. It doubles with each repetition, up to four times.
const VERDICT_LASTS: Duration = Duration::from_secs(30);
/// All turns in flight report the same crash within this time.
const SAME_CRASH: Duration = Duration::from_millis(250);
/// A later success elsewhere may only mean that an outage has ended.
const RESCUE_WITHIN: Duration = Duration::from_secs(10);
const FOLLOWED_MAX: usize = 16;

/// Returns the duration of a verdict that follows `earlier` ones.
pub(super) fn verdict_lasts(earlier: u32) -> Duration {
    VERDICT_LASTS * 2_u32.pow(earlier.min(4))
}

#[derive(Default)]
pub(crate) struct Outcomes {
    streak: Streak,
    /// The services that are down, each with the time and cause of its last failure.
    services: BTreeMap<&'static str, (BootInstant, String)>,
}

/// The evidence since the last successful turn.
#[derive(Default)]
struct Streak {
    strikes: u32,
    verdicts: u32,
    verdict: Option<(BootInstant, &'static str)>,
    crashed_at: Option<BootInstant>,
    /// Some of the messages that were in flight during a crash.
    in_crash: BTreeSet<TicketId>,
    /// The messages that failed here and moved to a peer: when, and whether they have left the journal.
    followed: BTreeMap<TicketId, (BootInstant, bool)>,
}

impl Outcomes {
    pub(crate) fn succeeded(&mut self) {
        self.streak = Streak::default();
    }

    /// Records a crash during a turn. Only a message's first crash counts against the replica.
    pub(crate) fn crashed(&mut self, ticket: TicketId, is_first: bool, now: BootInstant) {
        if self.streak.in_crash.len() < FOLLOWED_MAX {
            self.streak.in_crash.insert(ticket);
        }
        if is_first && self.streak.crashed_at.is_none_or(|at| now >= at + SAME_CRASH) {
            self.streak.crashed_at = Some(now);
            self.strike("it keeps crashing while it handles messages", now);
        }
    }

    pub(crate) fn in_crash(&self) -> BTreeSet<TicketId> {
        self.streak.in_crash.clone()
    }

    pub(crate) fn follow(&mut self, ticket: TicketId, now: BootInstant) {
        if self.streak.followed.len() < FOLLOWED_MAX {
            self.streak.followed.insert(ticket, (now, false));
        }
    }

    pub(crate) fn dead_lettered(&mut self, ticket: TicketId) {
        self.streak.followed.remove(&ticket);
    }

    pub(super) fn followed(&mut self, now: BootInstant) -> Vec<TicketId> {
        self.streak.followed.retain(|_, (at, _)| now < *at + RESCUE_WITHIN);
        self.streak.followed.keys().copied().collect()
    }

    /// Records that a followed message has left the journal. Only the second call counts, because the news of a dead
    /// letter may still be on its way.
    pub(super) fn finished(&mut self, ticket: TicketId, now: BootInstant) {
        let Some((_, is_gone)) = self.streak.followed.get_mut(&ticket) else { return };
        if std::mem::replace(is_gone, true) {
            self.streak.followed.remove(&ticket);
            self.strike("it fails on messages that other nodes handle; see its log", now);
        }
    }

    fn strike(&mut self, why: &'static str, now: BootInstant) {
        self.streak.strikes = self.streak.strikes.saturating_add(1);
        if self.streak.strikes >= STRIKES && self.verdict(now).is_none() {
            self.streak.verdict = Some((now + verdict_lasts(self.streak.verdicts), why));
            self.streak.verdicts += 1;
        }
    }

    /// Returns the reason that this replica is unreliable, if it is.
    pub(super) fn verdict(&self, now: BootInstant) -> Option<&'static str> {
        self.streak.verdict.filter(|(until, _)| now < *until).map(|(_, why)| why)
    }

    pub(crate) fn service_failed(&mut self, name: &'static str, cause: String, now: BootInstant) {
        self.services.insert(name, (now, cause));
    }

    pub(crate) fn service_recovered(&mut self, name: &str) {
        self.services.remove(name);
    }

    pub(crate) fn services_down(&self, now: BootInstant) -> BTreeMap<String, String> {
        let down = self.services.iter().filter(|(_, (at, _))| now < *at + VERDICT_LASTS);
        down.map(|(name, (_, cause))| ((*name).to_owned(), cause.clone())).collect()
    }
}
