//! How the replicas of a bot share its chats.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::handover::Handover;
use super::options::{Durability, ProviderSession};
use crate::coordinator::{Coordinator, Sticky};

/// See [`Coordination::shutdown_timeout`].
pub(crate) const STOP_WITHIN: Duration = Duration::from_secs(8);

/// Options for running a bot on several replicas. Pass them to
/// [`BotBuilder::coordination`](crate::BotBuilder::coordination).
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
    /// `None` if the program has not chosen, and `Some(None)` if it has turned takeover off.
    pub(crate) takeover: Option<Option<Duration>>,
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
            .field("takeover", &self.takeover.flatten())
            .finish()
    }
}

impl Coordination {
    /// Creates the default options for `coordinator`.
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
            takeover: None,
        }
    }

    /// Sets how long this replica may be unresponsive before another one takes over its chats.
    /// With `None`, the chats fail over only when the replica's lease expires.
    ///
    /// Takeover is on by default under [`run`](fn@crate::run) and [`App`](crate::App), and off for
    /// a `Coordination` that you create. It requires durability and a built-in store.
    ///
    /// The wait is a minimum, which grows if the replica's host or link is slow. It is at least
    /// 100 ms, and at most the lease. While a replica cannot reach the cluster, its handlers, steps,
    /// jobs and sends pause.
    ///
    /// ```
    /// use botmesh::bot::Coordination;
    /// use botmesh::coordinator::{MemoryCoordinator, Takeover};
    /// use botmesh::group::MemoryHub;
    ///
    /// let coordinator = MemoryCoordinator::new(&MemoryHub::new(), "a");
    /// let coordination = Coordination::new(coordinator).takeover(Takeover::DEFAULT_WAIT);
    /// ```
    #[doc(alias("failover", "failure_detector"))]
    #[must_use]
    pub fn takeover(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.takeover = Some(wait.into());
        self
    }

    /// Configures sticky turns, which let a replica retain a chat's turn between messages while no
    /// other replica needs the turn. Defaults to [`Sticky::default`]. With `None`, each message
    /// acquires a new turn.
    ///
    /// Without durability, a retained turn saves a commit per message. With durability, the turn is
    /// released, but consecutive messages of a chat reuse one fencing token.
    #[must_use]
    pub fn sticky(mut self, sticky: impl Into<Option<Sticky>>) -> Self {
        self.sticky = sticky.into();
        self
    }

    /// Sets what happens to a conversation when another replica takes over its chat. By default,
    /// persistent flows resume and all others are dropped.
    #[must_use]
    pub fn handover(mut self, handover: Handover) -> Self {
        self.handover = handover;
        self
    }

    /// Sets how long a message waits for its chat's turn before the bot reports an error. Defaults
    /// to 2 minutes.
    #[must_use]
    pub fn turn_wait(mut self, turn_wait: Duration) -> Self {
        self.turn_wait = turn_wait;
        self
    }

    /// Sets the maximum run time of a step or handler. Defaults to 1 minute.
    ///
    /// If a step exceeds it, the step is canceled and its turn is released. Time spent waiting for
    /// the user's answer does not count.
    #[doc(alias = "settle")]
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

    /// Sets how long a graceful shutdown waits for running work. After that, the work is canceled
    /// and another replica resumes it.
    ///
    /// Defaults to 8 seconds, which fits in the 10 seconds that Docker allows a container to stop.
    #[doc(alias("stop_within", "grace_period"))]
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

    /// Sets which replicas connect to each provider. Defaults to [`ProviderSession::Auto`].
    #[must_use]
    pub fn provider_session(mut self, provider_session: ProviderSession) -> Self {
        self.provider_session = provider_session;
        self
    }

    /// Sets how long a provider's leader can stay disconnected from the platform
    /// before it steps down. Defaults to 1 minute.
    #[must_use]
    pub fn provider_down(mut self, provider_down: Duration) -> Self {
        self.provider_down = provider_down;
        self
    }

    /// Sets whether messages are journaled. Defaults to [`Durability::On`] if both the store and
    /// the coordinator support it.
    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }
}
