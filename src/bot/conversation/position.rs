//! Where a conversation stands: in which step, how far in it, and whether it waits.

use std::sync::Arc;

use serde_json::Value;

use super::identity::Changed;
use super::log::OpenWait;
use crate::clock::BootInstant;
use crate::types::Message;

/// Where a conversation stands; what a checkpoint is made of.
#[derive(Clone, Debug)]
pub(crate) struct StepPosition {
    /// The step's name.
    pub(crate) step: &'static str,
    /// Counts the entries into steps of this conversation.
    pub(crate) visit: u32,
    /// The state when the step was entered, or why it does not serialise.
    pub(crate) state: Result<Value, String>,
    /// Things said in this visit.
    pub(crate) sends: u32,
    /// The number of the send that contained the latest question.
    pub(crate) asked: Option<u32>,
    /// Questions begun in this visit.
    pub(crate) questions: u32,
    /// What became of the first of them.
    pub(crate) first: FirstAnswer,
    /// Where it waits.
    pub(crate) waits: Option<Wait>,
    pub(crate) changed: Option<Changed>,
    /// A message with a lower ticket was sent before the latest wait began.
    pub(crate) opened: Option<u64>,
}

impl StepPosition {
    pub(super) fn entered(step: &'static str, visit: u32, state: Result<Value, String>) -> Self {
        Self {
            step,
            visit,
            state,
            sends: 0,
            asked: None,
            questions: 0,
            first: FirstAnswer::Open,
            waits: None,
            changed: None,
            opened: None,
        }
    }

    /// Returns `true` if the conversation is waiting for the answer to this reply.
    pub(crate) fn is_asking(&self, conversation: &str, reply: &str) -> bool {
        let asked = self.asked.filter(|_| self.waits.is_some());
        asked
            .is_some_and(|send| is_part_of_send(reply, conversation, (self.step, self.visit), send))
    }

    /// What is worth a checkpoint of its own in the middle of a turn; `None` while it waits, and
    /// past the answer to a later question, which no checkpoint holds (guarantee C9).
    pub(crate) fn midway(&self) -> Option<MidStep> {
        match (&self.first, self.questions) {
            _ if self.waits.is_some() => None,
            (FirstAnswer::Open, 0) => Some(MidStep::Entered),
            (FirstAnswer::Answered { .. }, 1) => Some(MidStep::Answered),
            _ => None,
        }
    }
}

/// The flow that runs all conversations of an HTTP handler. Its state has the author's `name`.
pub(crate) const HANDLER_FLOW: &str = "handler";

/// Returns the name that the author gave to a conversation.
pub(crate) fn name_of<'a>(flow: &'a str, state: &'a Value) -> &'a str {
    state["name"].as_str().filter(|_| flow == HANDLER_FLOW).unwrap_or(flow)
}

/// Returns the id that a conversation had before the message that began it was retried as a dead letter.
pub(crate) fn first_id(conversation: &str) -> &str {
    let retried = conversation.rsplit_once('~').filter(|(_, ticket)| ticket.parse::<u64>().is_ok());
    retried.map_or(conversation, |(first, _)| first)
}

/// Returns `true` if `reply` is the id of this send of a step's visit, or of one of its parts. The
/// chat's key at the start of the id is ignored, because it may have changed.
pub(crate) fn is_part_of_send(
    reply: &str,
    conversation: &str,
    (step, visit): (&str, u32),
    send: u32,
) -> bool {
    let Some((start, number)) = reply.rsplit_once('/') else { return false };
    start.ends_with(&format!("/{conversation}/{step}.{visit}"))
        && number.split('.').next().and_then(|number| number.parse().ok()) == Some(send)
}

/// See [`StepPosition::midway`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MidStep {
    /// The step was entered and has no answer yet.
    Entered,
    /// Its first question was answered.
    Answered,
    /// It is running after this number of outcomes, which the checkpoint's log holds.
    Logged(usize),
}

/// The first question of a step.
#[derive(Clone, Debug)]
pub(crate) enum FirstAnswer {
    /// Not answered yet.
    Open,
    /// Answered by this message, when so much had been said.
    Answered { message: Arc<Message>, sends: u32, tries: u32 },
    /// Its wait ended without one.
    TimedOut,
}

/// One wait for an answer, a timer or a signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    /// The question, from 0 in its step.
    pub(crate) question: u32,
    /// Answers it refused before.
    pub(crate) tries: u32,
    /// Tells this wait from those before it.
    pub(crate) number: u64,
    /// When it began, by this replica's clock.
    pub(super) since: BootInstant,
    /// Whether it is the wait of the checkpoint that was replayed.
    pub(super) is_restored: bool,
    pub(super) open: OpenWait,
}
