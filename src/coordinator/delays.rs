//! Adapts a replica's takeover wait to the delays that it has measured (permit rule 8).
//!
//! The measurements belong to the coordinator, so they outlive a session that was wrongly taken over.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::BootInstant;

/// How long a delay affects the wait.
const MEMORY: Duration = Duration::from_secs(2 * 3_600);
/// An absence of at least this length, and of at least two waits, is an outage and not a delay.
const OUTAGE_MIN: Duration = Duration::from_secs(3);
/// How long a wait must have been unnecessary before it is lowered. Each change costs a log entry.
const LOWER_AFTER: Duration = Duration::from_secs(60);
/// Delays are rounded to this many ms, which limits their number and the number of distinct waits.
const STEP_MS: u64 = 50;
/// The number of round trips whose minimum is taken for the link's latency.
const ROUND_TRIPS: usize = 16;

#[derive(Clone, Copy, Debug)]
struct Delay {
    ended: BootInstant,
    length: Duration,
    /// Whether the delay is expected to recur even if it has occurred only once.
    recurs: bool,
}

/// The two longest delays among those added.
#[derive(Default)]
struct Longest([Duration; 2]);

impl Longest {
    fn add(&mut self, delay: &Delay) {
        let [first, second] = self.0;
        let counted_twice = if delay.recurs { delay.length } else { first.min(delay.length) };
        self.0 = [first.max(delay.length), second.max(counted_twice)];
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    /// Newest first.
    delays: VecDeque<Delay>,
    round_trips: VecDeque<Duration>,
    /// The time that handlers have blocked their threads since the last permit.
    blocked: Duration,
    wait: Duration,
    needed_at: BootInstant,
}

fn round(time: Duration) -> Duration {
    let steps = (time.as_millis() as u64).saturating_add(STEP_MS / 2) / STEP_MS;
    Duration::from_millis(steps * STEP_MS)
}

impl Delays {
    fn add(&mut self, ended: BootInstant, length: Duration, recurs: bool) {
        let mut new = Delay { ended, length: round(length), recurs };
        // One stall can be measured in several ways, and must count once.
        let began = ended.saturating_sub(length / 2);
        self.delays.retain(|old| {
            let is_same = !recurs && !old.recurs && old.ended > began;
            if is_same {
                new.length = new.length.max(old.length);
            }
            !is_same
        });
        self.delays.push_front(new);
        let mut newer = Longest::default();
        self.delays.retain(|delay| {
            let matters = delay.length > newer.0[1];
            newer.add(delay);
            matters
        });
    }

    fn is_outage(&self, absence: Duration) -> bool {
        absence >= OUTAGE_MIN.max(self.wait * 2) && self.blocked < absence / 2
    }

    /// Records a granted permit, with its round trip and the silence that the leader measured before it.
    ///
    /// `absence` is the age of the previous permit. It reveals an outage in which the leader stopped measuring silence
    /// because it had lost its majority.
    pub(crate) fn granted(
        &mut self,
        now: BootInstant,
        round_trip: Duration,
        silence: Duration,
        absence: Duration,
    ) {
        self.round_trips.truncate(ROUND_TRIPS - 1);
        self.round_trips.push_front(round_trip);
        if !self.is_outage(silence.max(absence)) {
            self.add(now.saturating_sub(round_trip), silence, false);
        }
        self.blocked = Duration::ZERO;
    }

    /// Records that one poll of a handler, step or job took `length`.
    pub(crate) fn blocked(&mut self, now: BootInstant, length: Duration) {
        self.blocked += length;
        // A very long poll may be a frozen host instead.
        self.add(now, length, length < OUTAGE_MIN);
    }

    /// Records a takeover, `absence` after the last permit. Returns `true` if the suspicion was wrong.
    pub(crate) fn taken_over(&mut self, now: BootInstant, absence: Duration) -> bool {
        let is_wrong = !self.is_outage(absence);
        if is_wrong {
            self.add(now, absence, false);
        }
        is_wrong
    }

    /// Returns the wait: twice the second-longest delay, four round trips, or `base`, whichever is longest.
    pub(crate) fn wait(&mut self, now: BootInstant, base: Duration) -> Duration {
        self.delays.retain(|delay| now - delay.ended < MEMORY);
        let mut longest = Longest::default();
        self.delays.iter().for_each(|delay| longest.add(delay));
        let latency =
            self.round_trips.iter().min().filter(|_| self.round_trips.len() == ROUND_TRIPS);
        let needed = base.max(longest.0[1] * 2).max(latency.map_or(base, |one| round(*one * 4)));
        if needed >= self.wait || now - self.needed_at >= LOWER_AFTER {
            (self.wait, self.needed_at) = (needed, now);
        }
        self.wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Duration = Duration::from_millis(400);
    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> BootInstant {
        BootInstant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn tk4_only_a_recurring_delay_lengthens_the_wait_and_only_for_two_hours() {
        let mut delays = Delays::default();
        delays.granted(at(10), Duration::ZERO, SECOND, SECOND);
        assert!(delays.taken_over(at(10), SECOND));
        assert_eq!(delays.wait(at(11), BASE), BASE, "one stall, measured twice");
        assert!(!delays.taken_over(at(30), 5 * SECOND));
        assert_eq!(delays.wait(at(31), BASE), BASE);
        assert!(delays.taken_over(at(100), 2 * SECOND));
        for second in 101..7_200 {
            delays.granted(at(second), Duration::ZERO, SECOND / 10, SECOND / 10);
            assert_eq!(delays.wait(at(second), BASE), 2 * SECOND);
        }
        assert!(delays.delays.len() <= 4, "{delays:?}");
        assert_eq!(delays.wait(at(7_290), BASE), BASE);
    }

    #[test]
    fn tk4_a_long_absence_is_a_wrong_suspicion_if_handlers_caused_it() {
        let mut delays = Delays::default();
        (1..=3).for_each(|nth| delays.blocked(at(2 * nth), 2 * SECOND));
        assert!(delays.taken_over(at(6), 6 * SECOND));
        assert_eq!(delays.wait(at(6), BASE), 4 * SECOND);
    }
}
