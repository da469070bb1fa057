//! What goes wrong in coordination, and what a coordinator reports.

use crate::types::{Fence, Incarnation, TicketId};

/// The reason that a turn, leader lease or session was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LostReason {
    /// The session expired or was abandoned.
    Expired,
    /// A newer holder took over, or wrote newer data.
    Superseded,
    /// The holder released the lease voluntarily.
    SteppedDown,
    /// A step exceeded the [step timeout](crate::bot::Coordination::step_timeout).
    Settled,
}

/// The cause of a [`CoordinationError::Unavailable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UnavailableCause {
    /// The wait timed out.
    Timeout,
    /// A majority of the voters is unreachable.
    NoQuorum,
}

/// An error from a [`Coordinator`](super::Coordinator).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CoordinationError {
    /// A turn or a response from the cluster did not arrive in time.
    #[error("failed to acquire {key}: {cause:?} after {age_ms} ms, {}; {advice}", held(*holder, *fence))]
    Unavailable {
        /// Whether the wait timed out or the cluster lost its quorum.
        cause: UnavailableCause,
        /// The chat key or the name of the leader lease, if any.
        key: String,
        /// The session that holds the lease or is first in its queue, if known.
        holder: Option<Incarnation>,
        /// The holder's fencing token, if known.
        fence: Option<Fence>,
        /// The time spent waiting, in milliseconds.
        age_ms: u64,
        /// A suggested fix.
        advice: String,
    },
    /// The session ended, so all its turns and leader leases are lost.
    #[error("the lease for {key} was lost ({reason:?}); stop the work that depends on it")]
    LeaseLost {
        /// The chat key or the name of the leader lease.
        key: String,
        /// The reason that the lease was lost.
        reason: LostReason,
    },
    /// The operation may or may not have been applied.
    #[error("the outcome of the operation is unknown: {why}")]
    OutcomeUnknown {
        /// The reason that no confirmation arrived.
        why: String,
    },
    /// A queue or limit is full. The operation was not applied.
    #[error("overloaded: {why}; retry later")]
    Overloaded {
        /// The limit that was reached.
        why: String,
    },
    /// The coordinator is not open.
    #[error("the coordinator is closed; call open() first")]
    Closed,
}

fn held(holder: Option<Incarnation>, fence: Option<Fence>) -> String {
    match (holder, fence) {
        (Some(holder), Some(fence)) => {
            format!("held by session {holder} with fencing token {fence}")
        }
        (Some(first), None) => format!("session {first} is first in the queue"),
        (None, _) => "no known holder".to_owned(),
    }
}

impl CoordinationError {
    /// Returns `true` if retrying the operation may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Overloaded { .. })
    }
}

/// An event reported by [`Coordinator::events`](super::Coordinator::events).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum CoordinatorEvent {
    /// A session was opened.
    Opened {
        /// The session's id.
        incarnation: Incarnation,
    },
    /// The session ended, so all its turns and leader leases are lost.
    Lost {
        /// The session's id.
        incarnation: Incarnation,
        /// The reason that the session ended.
        reason: LostReason,
    },
    /// Another live process uses this replica's id.
    ///
    /// This is detected when the older of two sessions is renewed after the newer one has opened.
    /// Sessions left behind by this process do not count.
    ReplicaIdShared {
        /// The other process's session.
        other: Incarnation,
    },
    /// This session took over a chat's outbox from a session that ended. The first unsent reply may
    /// already have been delivered. An `OutboxReady` event follows.
    ///
    /// This event can be missed while no node is connected, or while the node catches up from a
    /// snapshot. [`Store::unsent_replies`](crate::store::Store::unsent_replies) is always accurate.
    OutboxAdopted {
        /// The chat key, as a string.
        chat: String,
    },
    /// A chat's outbox has replies that this session must send.
    OutboxReady {
        /// The chat key, as a string.
        chat: String,
    },
    /// A message was dead-lettered after its last attempt.
    DeadLettered {
        /// The chat key, as a string.
        chat: String,
        /// The message's ticket.
        ticket: TicketId,
        /// The message's id.
        id: String,
    },
}
