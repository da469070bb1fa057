//! The leader's record of permit requests, from which it decides on takeovers (permit rules 2 to 4, 6 and 7).
//!
//! A record belongs to one term and is never stored. It measures silence on a clock of its own, which advances only while
//! the leader is running and in contact with a majority. That clock is never faster than the boot clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::clock::BootInstant;
use crate::machine::{Command, Machine};
use crate::types::Incarnation;

/// The longest time between two checks for unresponsive sessions.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// If more time passes between two checks, the leader itself was stalled, and the excess does not count as silence.
const STEP_MAX: Duration = Duration::from_millis(75);

/// The response to a permit request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitAnswer {
    /// The session may act until its wait has passed, counted from before the request was sent.
    Granted {
        /// How long the leader had received no request from the session.
        silence: Duration,
        /// Whether the namespace has another replica.
        has_peers: bool,
    },
    /// The session has ended, or its takeover has been proposed.
    Refused,
}

impl PermitAnswer {
    /// Returns the response to a request that [`PermitLedger::note`] has accepted.
    #[doc(hidden)]
    pub fn of(machine: &Machine, session: Incarnation, silence: Duration) -> Self {
        match machine.is_live(session) {
            true => {
                Self::Granted { silence, has_peers: machine.peers_of(session).next().is_some() }
            }
            false => Self::Refused,
        }
    }
}

/// The result of a check for unresponsive sessions.
#[derive(Debug, Default)]
pub struct Due {
    /// The takeovers to propose. Call [`PermitLedger::resolve`] when the outcome of one is known.
    pub takeovers: Vec<(Incarnation, Command)>,
    /// The time until the next check, or `None` if it can wait for the next request.
    pub next_check: Option<Duration>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct PermitLedger {
    pub(crate) term: u64,
    /// The leader's own clock, and when it was last advanced.
    listened: Duration,
    advanced_at: Option<BootInstant>,
    is_cut_off: bool,
    /// When each session's last request arrived.
    heard: BTreeMap<Incarnation, Duration>,
    /// Sessions whose takeover has been proposed with an unknown outcome.
    proposed: BTreeSet<Incarnation>,
}

impl PermitLedger {
    pub(crate) fn new(term: u64) -> Self {
        Self { term, ..Self::default() }
    }

    fn advance(&mut self, now: BootInstant) {
        let before = self.advanced_at.unwrap_or(now);
        self.advanced_at = Some(now.max(before));
        if !self.is_cut_off {
            self.listened += (now - before).min(STEP_MAX);
        }
    }

    /// Records a request, and returns the silence before it. Returns `None` if the request must be refused.
    pub fn note(&mut self, session: Incarnation, now: BootInstant) -> Option<Duration> {
        if self.proposed.contains(&session) {
            return None;
        }
        self.advance(now);
        let before = self.heard.insert(session, self.listened);
        Some(before.map_or(Duration::ZERO, |before| self.listened - before))
    }

    /// Decides on takeovers. `quorum_age` is the time since a majority last responded to the leader.
    pub fn due(&mut self, machine: &Machine, now: BootInstant, quorum_age: Duration) -> Due {
        self.advance(now);
        self.heard.retain(|session, _| machine.is_live(*session));
        let mut waits = Vec::new();
        for (session, _) in machine.takeover_waits() {
            // An earlier leader may have granted a permit just before this one was elected.
            self.heard.entry(session).or_insert(self.listened);
            let wait_ms = machine.takeover_wait_ms(session);
            waits.extend(wait_ms.map(|wait_ms| (session, wait_ms)));
        }
        let shortest = waits.iter().map(|(_, wait_ms)| Duration::from_millis(*wait_ms)).min();
        self.is_cut_off = shortest.is_some_and(|wait| quorum_age > wait / 2);
        let mut due = Due { takeovers: Vec::new(), next_check: shortest.map(|_| CHECK_INTERVAL) };
        for (session, wait_ms) in waits {
            if self.is_cut_off || self.proposed.contains(&session) {
                continue;
            }
            let wait = Duration::from_millis(wait_ms);
            // The tenth allows for clock drift.
            let left = (wait + wait / 10).saturating_sub(self.silence(session).unwrap_or_default());
            if !left.is_zero() {
                due.next_check = due.next_check.min(Some(left));
                continue;
            }
            let (silent, heirs): (Vec<_>, Vec<_>) =
                machine.peers_of(session).partition(|other| match self.silence(*other) {
                    Some(silence) => silence > wait / 2 || self.proposed.contains(other),
                    None => {
                        let process = machine.process_of(*other);
                        process.is_some() && process == machine.process_of(session)
                    }
                });
            if !heirs.is_empty() {
                self.proposed.insert(session);
                let command = Command::TakeOver { session, term: self.term, wait_ms, silent };
                due.takeovers.push((session, command));
            }
        }
        due
    }

    fn silence(&self, session: Incarnation) -> Option<Duration> {
        self.heard.get(&session).map(|heard| self.listened - *heard)
    }

    /// Accepts a session's requests again, after this node has applied the outcome of its takeover.
    pub fn resolve(&mut self, session: Incarnation) {
        self.proposed.remove(&session);
        self.heard.remove(&session);
    }
}
