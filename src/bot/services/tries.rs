//! Paces and limits the retries of one reply.

use std::time::Duration;

use crate::clock::BootInstant;
use crate::types::Incarnation;

/// Longest wait between two tries of what certainly did not arrive.
const BACK_OFF_MAX: Duration = Duration::from_secs(5);
/// The wait after the first try that may have arrived; each next one is twice as long.
const UNKNOWN_WAIT: Duration = Duration::from_millis(250);
/// Longest wait between two tries that may each have arrived.
const UNKNOWN_WAIT_MAX: Duration = Duration::from_secs(600);
/// Tries of a reply that may each have arrived: so often a user sees it at most. Their waits take two
/// hours, which outlasts most outages of a platform.
const UNKNOWN_TRIES_MAX: u32 = 24;
/// After so long it is not tried again either, however slow each try was.
const UNKNOWN_FOR_MAX: Duration = Duration::from_secs(4 * 3_600);

/// Of the time that a reply has failed for, the part that is waited before its next try; and the longest wait.
const FAILING_SHARE: u32 = 30;
const REFUSED_WAIT: Duration = Duration::from_secs(1);
const FAILING_WAIT_MAX: Duration = Duration::from_secs(60);
/// A platform that does not take a reply for so long keeps the rest of the chat back no longer.
const FAILING_FOR_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How long to wait before the next try.
pub(crate) fn back_off(attempt: u32) -> Duration {
    BACK_OFF_MAX.min(Duration::from_millis(50) * 2_u32.saturating_pow(attempt.min(10)))
}

/// What became of the reply that a room is at, in this process.
#[derive(Debug, Default)]
pub(crate) struct Tries {
    /// The reply's number in its outbox.
    number: u64,
    /// Tries that certainly did not arrive.
    failed: u32,
    /// When the first of those was made.
    failing_since: Option<BootInstant>,
    /// Tries that may have arrived.
    unknown: u32,
    /// When the first of those ended.
    since: Option<BootInstant>,
    /// Whether it was told that a person has to change something.
    told: bool,
    /// The session under which it was told that it came here in doubt.
    doubted: Option<Incarnation>,
}

impl Tries {
    /// The reply of that number is next; of another one nothing counts.
    pub(crate) fn at(&mut self, number: u64) {
        if self.number != number {
            *self = Self { number, ..Self::default() };
        }
    }

    /// It, or a look at the outbox, failed: how long to wait.
    pub(crate) fn failed(&mut self, now: BootInstant) -> Duration {
        let since = *self.failing_since.get_or_insert(now);
        self.failed = self.failed.saturating_add(1);
        // The longer it has failed, the less a moment more matters.
        let long = (now - since) / FAILING_SHARE;
        back_off(self.failed).max(long.min(FAILING_WAIT_MAX))
    }

    /// The platform says to wait. One that says so for ever does not take it.
    pub(crate) fn put_off(&mut self, now: BootInstant) {
        self.failing_since.get_or_insert(now);
    }

    /// It is refused until a person changes something: how long to wait. An account that is asked on and on is
    /// locked.
    pub(crate) fn refused(&mut self, now: BootInstant) -> Duration {
        let wait = self.failed(now);
        let seldom = REFUSED_WAIT * 2_u32.saturating_pow(self.failed.min(8) - 1);
        wait.max(seldom.min(FAILING_WAIT_MAX))
    }

    /// Whether it has failed for so long that others behind it go first.
    pub(crate) fn is_hopeless(&self, now: BootInstant) -> bool {
        self.failing_since.is_some_and(|since| now - since >= FAILING_FOR_MAX)
    }

    /// It may have arrived: how long to wait before it is sent again; `None` = it is not.
    pub(crate) fn unknown(&mut self, now: BootInstant) -> Option<Duration> {
        self.unknown += 1;
        let since = *self.since.get_or_insert(now);
        let wait = UNKNOWN_WAIT * 2_u32.saturating_pow(self.unknown.min(16) - 1);
        let again = self.unknown < UNKNOWN_TRIES_MAX && now - since < UNKNOWN_FOR_MAX;
        again.then_some(wait.min(UNKNOWN_WAIT_MAX))
    }

    /// Returns the time of the first attempt that certainly failed.
    pub(crate) fn failing_since(&self) -> Option<BootInstant> {
        self.failing_since
    }

    /// How many may have arrived.
    pub(crate) fn unknowns(&self) -> u32 {
        self.unknown
    }

    /// It came to this session in doubt. Whether that is still to be told.
    pub(crate) fn doubt(&mut self, me: Incarnation) -> bool {
        self.doubted.replace(me) != Some(me)
    }

    /// Whether what hinders it is to be told: once a reply.
    pub(crate) fn tell(&mut self) -> bool {
        !std::mem::replace(&mut self.told, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn q2_what_may_have_arrived_is_sent_ever_more_seldom_and_not_for_ever() {
        let (mut tries, mut now) = (Tries::default(), BootInstant::from_boot(Duration::ZERO));
        tries.at(7);
        let mut waits = Vec::new();
        while let Some(wait) = tries.unknown(now) {
            assert!(waits.last().is_none_or(|last| *last <= wait), "{waits:?}");
            waits.push(wait);
            now = now + wait;
        }
        assert_eq!(tries.unknowns(), UNKNOWN_TRIES_MAX);
        assert!(waits[0] <= Duration::from_secs(1), "a lost answer costs a moment");
        let all: Duration = waits.iter().sum();
        assert!((3_600..4 * 3_600).contains(&all.as_secs()), "{all:?}");
        // The next reply has all of its tries.
        tries.at(8);
        assert_eq!(tries.unknown(now), Some(waits[0]));
        // One that certainly did not arrive keeps its place for a day.
        assert!(tries.failed(now) > Duration::ZERO && !tries.is_hopeless(now));
        assert!(tries.is_hopeless(now + FAILING_FOR_MAX));
        // Where each takes long, time ends it.
        let later = now + UNKNOWN_FOR_MAX;
        assert_eq!(tries.unknown(later), None);
    }
}
