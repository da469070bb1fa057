//! How the state store tells its node what an apply did.

use std::sync::Arc;

use super::Proposals;
use crate::group::Wakeups;
use crate::machine::{Batch, BatchReply, Effect, Machine};
use crate::raft::time::session_expiry::SessionClock;

/// A hook that the state store calls in log order, after applying an entry and before any later
/// state becomes readable. Implementations must return quickly, because they block the next entry.
pub trait ApplyHook: Send + Sync + std::fmt::Debug + 'static {
    /// Called after an entry is applied, to deliver its results and effects.
    fn applied(&self, index: u64, batch: &Batch, reply: BatchReply, effects: Vec<Effect>);

    /// Called after the state is loaded at startup or replaced by a snapshot. Any number of entries
    /// may have been skipped, so everything derived from the state must be refreshed.
    fn installed(&self, machine: &Machine);
}

/// What the state store calls.
#[derive(Debug)]
pub(crate) struct Hook {
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) sessions: Arc<SessionClock>,
    pub(crate) wakeups: Wakeups,
    #[cfg(feature = "test-util")]
    pub(crate) simulated: Option<crate::raft::simulated::SimHost>,
}

impl ApplyHook for Hook {
    #[cfg_attr(not(feature = "test-util"), expect(unused_variables))]
    fn applied(&self, index: u64, batch: &Batch, reply: BatchReply, effects: Vec<Effect>) {
        #[cfg(feature = "test-util")]
        if let Some(place) = &self.simulated {
            place.applied(index, batch, &reply, &effects);
        }
        self.sessions.stamped(batch.stamp_ms);
        self.sessions.observe(&effects);
        // Effects first: who is answered may look for them at once.
        self.wakeups.dispatch(effects);
        self.proposals.landed(batch, reply);
    }

    fn installed(&self, machine: &Machine) {
        #[cfg(feature = "test-util")]
        if let Some(place) = &self.simulated {
            place.installed();
        }
        self.sessions.stamped(machine.now_ms());
        self.sessions.rearm(machine);
        self.proposals.installed(machine);
        self.wakeups.raise_all();
    }
}
