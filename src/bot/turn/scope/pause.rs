//! Pauses a handler or step while the replica's permit has lapsed, and stops the step's timeout meanwhile.

use super::{STEPS_MAX, Scope};
use crate::clock::BootInstant;
use crate::coordinator::error::LostReason;

impl Scope {
    /// A step begins: `settle` counts from here. `false` where this turn has begun too many.
    pub(crate) fn step_started(&self) -> bool {
        let now = self.now();
        let mut clock = self.step_clock.lock();
        (clock.started, clock.paused_at) = (now, None);
        clock.steps += 1;
        clock.steps <= STEPS_MAX
    }

    /// Gives the running step its full time again.
    pub(crate) fn restart_step_timeout(&self) {
        self.step_clock.lock().started = self.now();
    }

    /// Returns the instant from which the step's timeout counts. Pauses move it.
    pub(crate) fn step_started_at(&self) -> BootInstant {
        let clock = self.step_clock.lock();
        clock.paused_at.map_or(clock.started, |at| clock.started + (self.now() - at))
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        let (now, mut clock) = (self.now(), self.step_clock.lock());
        if is_paused {
            clock.paused_at.get_or_insert(now);
        } else if let Some(at) = clock.paused_at.take() {
            clock.started = clock.started + (now - at);
        }
    }

    /// As [`Scope::check`], but also requires a permit, and blocks the thread while the replica is paused.
    pub(crate) fn confirm(&self) -> Result<(), LostReason> {
        let permit = self.turn.permit();
        if permit.is_valid() {
            return self.check();
        }
        self.set_paused(true);
        let is_valid = permit.confirm(|| self.check().is_err());
        self.set_paused(false);
        self.check()?;
        if is_valid { Ok(()) } else { Err(LostReason::Expired) }
    }
}
