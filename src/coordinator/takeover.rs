//! The handle through which a bot enables takeovers and reads their statistics.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::delays::Delays;
use super::error::CoordinationError;
use super::guards::Lead;
use super::permit::{OFF, Permit};
use super::shared::{CoordinatorState, Phase};
use crate::types::Incarnation;
use crate::watch;

/// A coordinator's support for takeovers, in which other replicas continue the work of an unresponsive replica before
/// its lease expires. Cheap to clone. See [`Coordinator::takeover`](super::Coordinator::takeover).
#[derive(Clone)]
pub struct Takeover(pub(super) Arc<CoordinatorState>);

/// The takeover statistics of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TakeoverStats {
    /// How long this replica can currently be unresponsive before it is taken over, or `None` if only its lease applies.
    pub wait: Option<Duration>,
    /// How often this replica found that it had been taken over before its lease expired.
    pub taken_over: u64,
    /// How many of those takeovers followed a short delay or a blocking handler instead of an outage.
    pub wrong_suspicions: u64,
    /// How often this replica's permit lapsed and was then renewed, for example during an election.
    pub pauses: u64,
}

/// The part of a coordinator's state that outlives its sessions.
pub(crate) struct TakeoverState {
    /// The configured wait, once takeovers are enabled.
    pub(super) base: watch::Sender<Option<Duration>>,
    pub(super) delays: Arc<Mutex<Delays>>,
    pub(super) taken_over: AtomicU64,
    pub(super) wrong_suspicions: AtomicU64,
    pauses: AtomicU64,
}

impl TakeoverState {
    pub(super) fn new() -> Self {
        Self {
            base: watch::channel(None).0,
            delays: Arc::default(),
            taken_over: AtomicU64::new(0),
            wrong_suspicions: AtomicU64::new(0),
            pauses: AtomicU64::new(0),
        }
    }

    pub(super) fn count_pause(&self, has_ended: bool) {
        self.pauses.fetch_add(u64::from(has_ended), Ordering::Relaxed);
    }
}

impl fmt::Debug for Takeover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Takeover").field(&self.stats()).finish()
    }
}

impl Takeover {
    /// The default wait.
    pub const DEFAULT_WAIT: Duration = Duration::from_millis(400);

    /// The shortest wait. A shorter one is raised to this value.
    pub const MIN_WAIT: Duration = Duration::from_millis(100);

    /// Returns this replica's current wait and its counters.
    pub fn stats(&self) -> TakeoverStats {
        let wait = match &*self.0.phase.borrow() {
            Phase::Open(session) => session.lease.permit_state().wait_and_age().0,
            _ => None,
        };
        let state = &self.0.takeover;
        TakeoverStats {
            wait,
            taken_over: state.taken_over.load(Ordering::Relaxed),
            wrong_suspicions: state.wrong_suspicions.load(Ordering::Relaxed),
            pauses: state.pauses.load(Ordering::Relaxed),
        }
    }

    /// Opts this coordinator's sessions in. The caller must gate all work under journaled turns, outboxes and job claims
    /// with the session's permit, so this method is for the bot runtime and its tests.
    #[doc(hidden)]
    pub fn enable(&self, wait: Duration) {
        self.0.takeover.base.send_replace(Some(wait.max(Self::MIN_WAIT).min(self.0.lease)));
    }

    /// Returns the permit of a session.
    pub(crate) fn permit(&self, session: Incarnation) -> Permit {
        match &*self.0.phase.borrow() {
            Phase::Open(open) if open.incarnation() == session => open.lease.permit(),
            _ => Permit::Ended,
        }
    }

    /// Acquires a leader lease that moves with a takeover, so work under it must be gated. While it is held, the session's
    /// wait is at least `wait`.
    pub(crate) async fn campaign(
        &self,
        name: &str,
        wait: Duration,
    ) -> Result<Lead, CoordinationError> {
        self.0.campaign(name, if wait < self.0.lease { wait } else { OFF }).await
    }
}
