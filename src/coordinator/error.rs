//! What goes wrong in coordination, and what a coordinator reports.

use crate::types::{Fence, Incarnation, TicketId};

/// Why a right was lost (guarantee H1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LostReason {
    /// The session was given up, or expired.
    Expired,
    /// Somebody newer wrote or holds.
    Superseded,
    /// It was stepped down from on purpose.
    SteppedDown,
    /// The step ran longer than `settle`.
    Settled,
}

/// Why the group could not say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UnavailableCause {
    /// It did not come in time.
    Timeout,
    /// A majority does not answer.
    NoQuorum,
}

/// What goes wrong in coordination.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CoordinationError {
    /// A turn or an answer did not come.
    #[error("no turn for {key}: {cause:?} after {age_ms} ms, {}; {advice}", held(*holder, *fence))]
    Unavailable {
        /// Which of the two.
        cause: UnavailableCause,
        /// The chat or lead, where there is one.
        key: String,
        /// Who holds it.
        holder: Option<Incarnation>,
        /// Under which fence.
        fence: Option<Fence>,
        /// How long was waited, in ms.
        age_ms: u64,
        /// What to do.
        advice: String,
    },
    /// The session is gone, and all it held.
    #[error("the lease under which {key} was held is lost ({reason:?}); work under it must stop")]
    LeaseLost {
        /// The chat or lead.
        key: String,
        /// Why.
        reason: LostReason,
    },
    /// It may have been done or not.
    #[error("outcome unknown: {why}")]
    OutcomeUnknown {
        /// Why.
        why: String,
    },
    /// Too much is waiting; nothing was done.
    #[error("overloaded: {why}; try again later")]
    Overloaded {
        /// Which bound.
        why: String,
    },
    /// The coordinator is not open.
    #[error("the coordinator is closed; call open() first")]
    Closed,
}

fn held(holder: Option<Incarnation>, fence: Option<Fence>) -> String {
    match (holder, fence) {
        (Some(holder), Some(fence)) => format!("held by incarnation {holder} under fence {fence}"),
        (Some(first), None) => format!("incarnation {first} is first in line"),
        (None, _) => "nobody holds it".to_owned(),
    }
}

impl CoordinationError {
    /// Whether asking again may help.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Overloaded { .. })
    }
}

/// What a coordinator tells (a part of guarantee H1; the bot adds its own).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum CoordinatorEvent {
    /// A session is open.
    Opened {
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// The session was given up or ended; all its turns and leads are lost.
    Lost {
        /// Its incarnation.
        incarnation: Incarnation,
        /// Why.
        reason: LostReason,
    },
    /// Another live incarnation runs under this replica id (guarantee A3): the older of the two renewed
    /// after the newer had opened. Sessions this very process left behind do not count.
    ReplicaIdShared {
        /// The other.
        other: Incarnation,
    },
    /// A chat's outbox came to this incarnation from one that died or was lost: whether its first
    /// unsent reply went out is unknown. `OutboxReady` follows. It is missed while there is no connection to
    /// a node, or the node catches up by a snapshot; [`crate::store::Store::unsent_replies`] is exact.
    OutboxAdopted {
        /// The chat's canonical string.
        chat: String,
    },
    /// A chat's outbox has something this incarnation is to send.
    OutboxReady {
        /// The chat's canonical string.
        chat: String,
    },
    /// A message was given up after its last attempt.
    DeadLettered {
        /// The chat's canonical string.
        chat: String,
        /// The ticket it had.
        ticket: TicketId,
        /// The message's id.
        id: String,
    },
}
