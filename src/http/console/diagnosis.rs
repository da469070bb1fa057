//! Answers in one sentence why a chat has no reply (guarantee CN1).
//!
//! The checks run from what blocks the chat now to what went wrong earlier, and the first that applies is the answer.

use serde::Serialize;

use super::problems::{self, Finding, count, duration};
use super::reports::{Call, Reports};
use super::stored::{DeadMessage, DeadReply};
use crate::bot::HoldStatus;
use crate::types::{ChatKey, TicketId};

/// The stored state of a chat.
#[derive(Serialize)]
pub(super) struct ChatFacts {
    /// The cluster's time at the last log entry.
    #[serde(skip)]
    pub(super) now_ms: u64,
    pub(super) is_known: bool,
    pub(super) conversation: Option<Conversation>,
    /// When the conversation's next durable timer is due.
    pub(super) timer_ms: Option<u64>,
    pub(super) is_handed_off: bool,
    pub(super) queue_length: usize,
    pub(super) queue: Vec<Queued>,
    pub(super) unsent_count: u64,
    pub(super) dead_letters: Vec<DeadMessage>,
    pub(super) undelivered: Vec<DeadReply>,
    pub(super) has_all_undelivered: bool,
}

#[derive(Default, Serialize)]
pub(super) struct Conversation {
    pub(super) name: String,
    pub(super) flow: String,
    /// `None` if only the replica that runs the conversation knows it.
    pub(super) step: Option<String>,
    pub(super) waits_for: Option<String>,
    pub(super) held: Option<HoldStatus>,
    pub(super) signals: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Queued {
    pub(super) ticket: TicketId,
    pub(super) is_running: bool,
    pub(super) failed_attempts: u32,
    pub(super) replica: Option<String>,
}

pub(super) fn diagnose(chat: &ChatKey, facts: &ChatFacts, reports: &Reports) -> Finding {
    let provider_down = || problems::providers_down(reports).remove(chat.channel.as_str());
    problems::outage(reports)
        .or_else(|| blocked_message(facts, reports))
        .or_else(|| held_reply(facts, reports))
        .or_else(provider_down)
        .or_else(|| held_conversation(facts))
        .or_else(|| in_progress(facts))
        .or_else(|| handoff(facts))
        .or_else(|| abandoned(facts))
        .or_else(|| problems::full_disks(reports).into_iter().next())
        .unwrap_or_else(|| at_rest(facts))
}

fn blocked_message(facts: &ChatFacts, reports: &Reports) -> Option<Finding> {
    let head = facts.queue.first()?;
    let first = |findings: Vec<Finding>| findings.into_iter().next();
    first(problems::running_calls(reports, Call::is_stuck))
        .or_else(|| first(problems::failing_messages(reports, |ticket| ticket == head.ticket)))
        .or_else(|| problems::blocking_fault(reports, head.replica.as_deref()))
        .or_else(|| first(problems::running_calls(reports, |_| true)))
}

fn held_reply(facts: &ChatFacts, reports: &Reports) -> Option<Finding> {
    let held = problems::held_replies(reports).into_iter().next()?;
    let replies = count(facts.unsent_count.max(1), "reply has", "replies have");
    let ((code, cause), waited) = (problems::hold_cause(&held), duration(held.waited_ms));
    Some(Finding::new(code, format!("{replies} been waiting for {waited} because {cause}")))
}

fn held_conversation(facts: &ChatFacts) -> Option<Finding> {
    let Conversation { name, held, .. } = facts.conversation.as_ref()?;
    let text = format!("Conversation {name} is held: {}", held.as_ref()?.why);
    Some(Finding::new("conversation_held", text))
}

fn in_progress(facts: &ChatFacts) -> Option<Finding> {
    let Some(head) = facts.queue.first() else {
        let replies = count(facts.unsent_count, "reply is", "replies are");
        let text = format!("{replies} waiting to be sent, and no node has reported an error");
        return (facts.unsent_count > 0).then(|| Finding::new("sending", text));
    };
    let Some(replica) = &head.replica else {
        let text = "A message is waiting because no replica is available to handle it";
        return Some(Finding::new("no_replica", text));
    };
    let attempt = head.failed_attempts + 1;
    let behind = count(facts.queue_length.saturating_sub(1) as u64, "message", "messages");
    let text =
        format!("{replica} is handling a message (attempt {attempt}), with {behind} behind it");
    Some(Finding::new("handling", text))
}

fn handoff(facts: &ChatFacts) -> Option<Finding> {
    let text = "The chat is handed off to a human, so the bot does not answer";
    facts.is_handed_off.then(|| Finding::new("handed_off", text))
}

/// Describes the chat's latest dead letter or undelivered reply.
fn abandoned(facts: &ChatFacts) -> Option<Finding> {
    let ago = |at_ms: u64| format!(" {} ago", duration(facts.now_ms.saturating_sub(at_ms)));
    let message = facts.dead_letters.last().map(|letter| {
        let when = letter.at_ms.map(ago).unwrap_or_default();
        let why = letter.error.as_deref().unwrap_or("its error was not recorded");
        let text = format!("A message became a dead letter{when} and was not answered: {why}");
        (letter.at_ms, Finding::new("dead_letter", text))
    });
    let reply = facts.undelivered.last().map(|reply| {
        let text = format!("A reply was abandoned{}: {}", ago(reply.at_ms), reply.why);
        (Some(reply.at_ms), Finding::new("undelivered", text))
    });
    message.into_iter().chain(reply).max_by_key(|(at_ms, _)| *at_ms).map(|(_, finding)| finding)
}

fn at_rest(facts: &ChatFacts) -> Finding {
    match &facts.conversation {
        Some(Conversation { name, flow, waits_for: Some(awaited), .. }) if name != flow => {
            Finding::new("waiting", format!("Conversation {name} is waiting for {awaited}"))
        }
        Some(Conversation { flow, step: Some(step), waits_for: Some(awaited), .. }) => {
            Finding::new("waiting", format!("Step {step} of flow {flow} is waiting for {awaited}"))
        }
        _ if facts.is_known => Finding::new(
            "idle",
            "Every message that reached the bot was handled, and no reply is waiting",
        ),
        _ => Finding::new(
            "unknown_chat",
            "Nothing is stored about this chat, so check the key and whether the platform delivers \
             its messages",
        ),
    }
}
