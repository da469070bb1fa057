//! The kinds of turn.

use crate::bot::conversation::operator::COMMAND_ID_PREFIX;
use crate::bot::delivery::failures::KIND_FAILURE;
use crate::bot::delivery::record;
use crate::store::KIND_DEADLINE;
use crate::types::{KIND_STOP, Message};

/// The reason for a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A user's message.
    Message,
    /// The in-memory timer of the wait with this number.
    Timer(u64),
    Deadline,
    /// An operator's command to the conversation.
    Command,
    Signal,
    Post,
    Enter,
    Forget,
    Handoff,
    FailedReply,
    /// A press of a stop button that found nothing to stop.
    Stop,
}

impl Kind {
    pub(super) fn of(message: &Message) -> Self {
        match message.kind.as_str() {
            KIND_DEADLINE if message.id.starts_with(COMMAND_ID_PREFIX) => Self::Command,
            KIND_DEADLINE => Self::Deadline,
            record::KIND_SIGNAL => Self::Signal,
            record::KIND_POST => Self::Post,
            record::KIND_ENTER => Self::Enter,
            record::KIND_FORGET => Self::Forget,
            record::KIND_HANDOFF => Self::Handoff,
            KIND_FAILURE => Self::FailedReply,
            KIND_STOP => Self::Stop,
            _ => Self::Message,
        }
    }
}
