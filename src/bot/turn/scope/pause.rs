//! Pauses a handler or step while the replica's permit has lapsed, and stops the step's timeout meanwhile.

use super::Scope;
use crate::coordinator::error::LostReason;

impl Scope {
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let (now, mut said) = (self.now(), self.said.lock());
        if is_paused {
            said.paused_at.get_or_insert(now);
        } else if let Some(at) = said.paused_at.take() {
            said.step_started = said.step_started + (now - at);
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
