//! How a bot commits its turns. The builder chooses the mode from the abilities of the store and the coordinator.

use crate::coordinator::Turn;
use crate::store::{Authority, Consistency, Op, Outgoing};

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitMode {
    /// One fenced commit acknowledges the message, adds its replies to the outbox and ends the turn.
    Journaled,
    /// One fenced commit stores the turn's rows. The turn then sends its replies itself.
    Direct,
    /// Like `Direct`, on a store that commits one operation at a time and cannot check fencing tokens.
    Unfenced,
}

impl CommitMode {
    pub(crate) fn is_journaled(self) -> bool {
        self == Self::Journaled
    }

    pub(crate) fn is_fenced(self) -> bool {
        self != Self::Unfenced
    }

    pub(crate) fn authority(self, turn: &Turn) -> Authority<'_> {
        if self.is_fenced() { Authority::Turn(turn) } else { Authority::Nobody }
    }

    /// Returns the cheapest kind of read that sees the writes of the chat's earlier turns.
    pub(crate) fn consistency(self, turn: &Turn) -> Consistency<'_> {
        if self.is_fenced() { Consistency::Under(turn) } else { Consistency::Linearizable }
    }

    /// Splits replies into those that a commit stores and those that the turn delivers after that commit.
    pub(crate) fn divide(self, replies: Vec<Outgoing>) -> (Vec<Outgoing>, Vec<Outgoing>) {
        match self {
            Self::Journaled => (replies, Vec::new()),
            Self::Direct => {
                let listed = replies.iter().filter(|reply| reply.keep > 0);
                let listed =
                    listed.map(|reply| Outgoing { deliver: false, ..reply.clone() }).collect();
                (listed, replies.into_iter().map(|reply| Outgoing { keep: 0, ..reply }).collect())
            }
            Self::Unfenced => (Vec::new(), replies),
        }
    }

    /// Returns the operation that ends the turn in its last commit, or `None` if the turn ends afterwards.
    pub(crate) fn ending(self, turn: &Turn, is_sticky: bool, said: u64) -> Option<Op> {
        match self {
            // turn rule 6: a fencing token with a write in doubt is not reused.
            Self::Journaled if is_sticky && !turn.is_uncertain() => {
                Some(Op::Keep { ticket: turn.ticket(), said })
            }
            Self::Direct if is_sticky && !turn.to_release() => None,
            Self::Journaled | Self::Direct => Some(Op::Release(turn.ticket())),
            Self::Unfenced => None,
        }
    }
}
