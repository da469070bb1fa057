//! Remembers the latest events of this node's bot, in words.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::bot::admin::reasons;
use crate::bot::recent_failures::{describe, wall_ms};
use crate::bot::{Bot, Event, HandoverOutcome};
use crate::coordinator::error::LostReason;
use crate::task;
use crate::types::excerpt;

const EVENTS_MAX: usize = 200;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LoggedEvent {
    pub(super) number: u64,
    pub(super) at_ms: u64,
    pub(super) what: String,
    pub(super) chat: Option<String>,
    /// The replica's report has a fuller description of such an event.
    #[serde(skip)]
    pub(super) is_error: bool,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct EventLog(Arc<Mutex<VecDeque<LoggedEvent>>>);

impl EventLog {
    pub(super) fn follow(&self, bot: &Bot) {
        let (mut events, log) = (bot.events(), self.0.clone());
        task::spawn(async move {
            let mut number = 0;
            while let Some(event) = events.next().await {
                let Some((what, chat)) = in_words(&event) else { continue };
                number += 1;
                let (what, is_error) = (excerpt(what), matches!(event, Event::Error { .. }));
                let mut log = log.lock();
                if log.len() == EVENTS_MAX {
                    log.pop_front();
                }
                log.push_back(LoggedEvent { number, at_ms: wall_ms(), what, chat, is_error });
            }
        });
    }

    /// Returns the matching events, oldest first.
    pub(super) fn matching(&self, is_wanted: impl Fn(&LoggedEvent) -> bool) -> Vec<LoggedEvent> {
        self.0.lock().iter().filter(|event| is_wanted(event)).cloned().collect()
    }
}

/// Describes an event and names its chat, or returns `None` if the event is of no interest to an operator.
fn in_words(event: &Event) -> Option<(String, Option<String>)> {
    let of = |key: &String| Some(key.clone());
    Some(match event {
        Event::Handover { key, name, outcome } => {
            let outcome = match outcome {
                HandoverOutcome::Continued => "continued",
                HandoverOutcome::Restarted => "ran its current step again",
                HandoverOutcome::Reentered(_) => "started again",
                HandoverOutcome::Dropped(_) | HandoverOutcome::Handled(_) => "ended",
                HandoverOutcome::Notified(_) => "ended with a notice to the user",
            };
            (format!("conversation {name} moved to this replica and {outcome}"), of(key))
        }
        Event::LeaseLost { key, reason } => {
            let why = match reason {
                LostReason::Expired => "the replica's session expired",
                LostReason::Superseded => "another replica took over",
                LostReason::SteppedDown => "the replica released it",
                LostReason::Settled => "the step timeout was exceeded",
            };
            let leases = ["session", "provider:", "job:", "broadcast:"];
            if leases.iter().any(|name| key.starts_with(name)) {
                (format!("the lease {key} ended because {why}"), None)
            } else {
                (format!("the turn ended because {why}"), of(key))
            }
        }
        Event::SendUnknown { key, .. } => {
            ("the delivery status of a reply is unknown".to_owned(), of(key))
        }
        // The reason may quote the reply.
        Event::Undelivered { key, .. } => ("a reply was dead-lettered".to_owned(), of(key)),
        Event::DeadLetter { key, ticket, .. } => {
            (format!("message {ticket} was dead-lettered"), of(key))
        }
        Event::MessageUnhandled { key, flow, .. } => {
            (format!("a message was ignored because the flow {flow} had no open question"), of(key))
        }
        Event::ConversationHeld { key, name, why, .. } => {
            (format!("conversation {name} is held: {}", reasons::without_error(why)), of(key))
        }
        Event::JobGivenUp { id, .. } => (format!("this run of job {id} was abandoned"), None),
        Event::Error { key, error } => (format!("error: {}", describe(error, None)), key.clone()),
        _ => return None,
    })
}
