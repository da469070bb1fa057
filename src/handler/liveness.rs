//! Detects a handler that accepts connections but no longer responds to anything (guarantee SN5).
//!
//! Only a request that needs no work, the `GET`, starts a silence, and any response or operation ends it. A slow or
//! overloaded handler is therefore never hung. Silence is counted in ticks, so a pause of this process does not count.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::bot::services::health::external::Allowance;

pub(super) const TICK: Duration = Duration::from_millis(250);
/// If turns are in flight and nothing arrives for this long, the handler gets a `GET`.
const QUIET: Duration = Duration::from_secs(2);
/// After this silence, no further turn is sent to the handler.
const DOWN_AFTER: Duration = Duration::from_secs(5);
/// After this silence, the turns in flight are aborted and a managed handler is restarted.
pub(crate) const HUNG_AFTER: Duration = Duration::from_secs(15);
/// The limit for a process that has never responded, because a server may listen before it has loaded its code.
const START_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Liveness {
    /// Whether the current process has ever responded.
    has_responded: bool,
    /// The time since the last sign of life, while turns are in flight.
    quiet: Duration,
    /// The time since the first `GET` that no sign of life has followed.
    silence: Option<Duration>,
    /// The longest allowance during the silence. The turn that had it may have timed out since.
    allowed: Duration,
    is_hung: bool,
    allowances: Vec<Weak<Duration>>,
}

impl Liveness {
    pub(super) fn heard(&mut self) {
        self.exited();
        self.has_responded = true;
    }

    /// Records that the process is gone, which is not a hang.
    pub(super) fn exited(&mut self) {
        *self = Self { allowances: std::mem::take(&mut self.allowances), ..Self::default() };
    }

    pub(super) fn asked(&mut self) {
        self.silence.get_or_insert_default();
    }

    pub(super) fn allow(&mut self, duration: Duration) -> Allowance {
        let allowance = Arc::new(duration);
        self.allowances.push(Arc::downgrade(&allowance));
        allowance
    }

    pub(super) fn wants_request(&self) -> bool {
        self.quiet >= QUIET || self.silence.is_some()
    }

    pub(super) fn is_down(&self) -> bool {
        self.silence.is_some_and(|silence| silence >= DOWN_AFTER)
    }

    /// Advances the time by one tick. Returns the silence if the handler has just exceeded `limit` and all allowances.
    pub(super) fn tick(&mut self, has_turns: bool, limit: Duration) -> Option<Duration> {
        self.quiet = if has_turns { self.quiet + TICK } else { Duration::ZERO };
        self.allowances.retain(|allowance| allowance.strong_count() > 0);
        let silence = self.silence.as_mut()?;
        *silence += TICK;
        let allowances = self.allowances.iter().filter_map(Weak::upgrade);
        self.allowed = allowances.fold(self.allowed, |longest, one| longest.max(*one));
        let least = if self.has_responded { HUNG_AFTER } else { START_TIMEOUT };
        let is_hung = *silence > limit.max(least).max(self.allowed);
        (is_hung && !std::mem::replace(&mut self.is_hung, true)).then_some(*silence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds_until_hung(liveness: &mut Liveness, limit: u64) -> Option<u64> {
        liveness.asked();
        let hung = (0..4_000).find_map(|_| liveness.tick(true, Duration::from_secs(limit)));
        hung.map(|silence| silence.as_secs())
    }

    #[test]
    fn sn5_a_start_and_the_timeouts_of_the_author_extend_the_limit() {
        let mut liveness = Liveness::default();
        assert_eq!(seconds_until_hung(&mut liveness, 0), Some(300));
        assert_eq!(seconds_until_hung(&mut liveness, 0), None, "a hang is reported once");
        for (limit, allowed, expected) in [(3, 0, 15), (40, 0, 40), (0, 90, 90), (0, 0, 15)] {
            liveness.heard();
            let _allowance = liveness.allow(Duration::from_secs(allowed));
            assert_eq!(seconds_until_hung(&mut liveness, limit), Some(expected));
        }
    }
}
