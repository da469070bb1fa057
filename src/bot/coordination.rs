//! How the replicas of a bot share its chats.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::handover::Handover;
use super::options::{Durability, ProviderSession};
use crate::coordinator::{Coordinator, Sticky};

/// See [`Coordination::shutdown_timeout`].
pub(crate) const STOP_WITHIN: Duration = Duration::from_secs(8);

/// How a bot shares its chats with its other replicas (guarantee A2).
#[derive(Clone)]
pub struct Coordination {
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) turn_wait: Duration,
    pub(crate) step_timeout: Duration,
    pub(crate) provider_session: ProviderSession,
    pub(crate) provider_down: Duration,
    pub(crate) durability: Option<Durability>,
    pub(crate) handover: Handover,
    pub(crate) sticky: Option<Sticky>,
    pub(crate) stop_within: Duration,
}

impl fmt::Debug for Coordination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordination")
            .field("replica", self.coordinator.replica())
            .field("turn_wait", &self.turn_wait)
            .field("step_timeout", &self.step_timeout)
            .field("provider_session", &self.provider_session)
            .field("provider_down", &self.provider_down)
            .field("durability", &self.durability)
            .field("handover", &self.handover)
            .field("sticky", &self.sticky)
            .field("shutdown_timeout", &self.stop_within)
            .finish()
    }
}

impl Coordination {
    /// Coordination by this coordinator, everything else as by default.
    pub fn new(coordinator: impl Coordinator) -> Self {
        Self {
            coordinator: Arc::new(coordinator),
            turn_wait: Duration::from_secs(120),
            step_timeout: Duration::from_secs(60),
            provider_session: ProviderSession::Auto,
            provider_down: Duration::from_secs(60),
            durability: None,
            handover: Handover::default(),
            sticky: Some(Sticky::default()),
            stop_within: STOP_WITHIN,
        }
    }

    /// How the turn of a chat that no other replica wants stays with this one (default: it does, see
    /// [`Sticky`]); `None` gives each message a turn of its own. Without durability a message that
    /// finds its turn here costs no commit for it; with durability nothing stays held, and the
    /// chat's messages go on under one fence (guarantee B10).
    #[must_use]
    pub fn sticky(mut self, sticky: impl Into<Option<Sticky>>) -> Self {
        self.sticky = sticky.into();
        self
    }

    /// What becomes of conversations whose chat goes to another replica (default: persistent flows
    /// continue, the others are gone).
    #[must_use]
    pub fn handover(mut self, handover: Handover) -> Self {
        self.handover = handover;
        self
    }

    /// How long a message waits for its chat's turn before an error tells (default 2 min).
    #[must_use]
    pub fn turn_wait(mut self, turn_wait: Duration) -> Self {
        self.turn_wait = turn_wait;
        self
    }

    /// The longest a step may run (default 1 min); a longer one is stopped and its turn released.
    #[must_use]
    pub fn step_timeout(mut self, timeout: Duration) -> Self {
        self.step_timeout = timeout;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn settle(self, timeout: Duration) -> Self {
        self.step_timeout(timeout)
    }

    /// How long a stop waits for what runs (default 8 s: containers are given ten). What is left then is cut,
    /// and another replica goes on with it.
    #[must_use]
    pub fn shutdown_timeout(mut self, timeout: Duration) -> Self {
        self.stop_within = timeout;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn stop_within(self, timeout: Duration) -> Self {
        self.shutdown_timeout(timeout)
    }

    /// Who connects providers that allow one session only (default `Auto`).
    #[must_use]
    pub fn provider_session(mut self, provider_session: ProviderSession) -> Self {
        self.provider_session = provider_session;
        self
    }

    /// How long an elected replica's transport may stay closed before it steps down (1 min).
    #[must_use]
    pub fn provider_down(mut self, provider_down: Duration) -> Self {
        self.provider_down = provider_down;
        self
    }

    /// Whether messages are journaled (default: `On` where store and coordinator can).
    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }
}
