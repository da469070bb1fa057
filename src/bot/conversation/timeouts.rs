//! The timers of one wait: its timeout and its idle reminder.
//!
//! They are offsets from the start of the wait, so the same value serves a replicated deadline and a timer in memory.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::idle::Idle;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeouts {
    /// The cluster time at which the wait began.
    pub(crate) since_ms: u64,
    /// How long the wait lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lasts_ms: Option<u64>,
    /// Whether the step continues after that time. Otherwise, the conversation ends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) resumes: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    idle: Option<Reminder>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Reminder {
    after_ms: u64,
    text: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ends: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    sent: bool,
}

/// The action that a timer has to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// No timer is due.
    Nothing,
    /// Send this reminder and keep waiting.
    Idle(String),
    /// Send this text and end the conversation.
    IdleEnd(String),
    /// Continue the step without an answer or signal.
    Resume,
    /// End the conversation.
    Over,
}

/// Converts to milliseconds, rounding up so that no timer fires early.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl Timeouts {
    /// Returns the timers of a wait, or `None` if it has none. The wait's `own` timeout overrides the flow's.
    pub(crate) fn new(
        own: Option<Duration>,
        flow: Option<Duration>,
        idle: Option<&(Duration, Idle)>,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<Self> {
        let lasts_ms = own.or(flow).map(millis);
        let idle = idle.map(|(after, Idle { text, ends })| Reminder {
            after_ms: millis(*after),
            text: text.clone(),
            ends: *ends,
            sent: false,
        });
        let is_timed = lasts_ms.is_some() || idle.is_some();
        is_timed.then(|| Self { since_ms: now_ms(), lasts_ms, resumes: own.is_some(), idle })
    }

    pub(crate) fn restart(&mut self, now_ms: u64) {
        self.since_ms = now_ms;
        if let Some(idle) = &mut self.idle {
            idle.sent = false;
        }
    }

    /// Returns the time from the start of the wait until the next timer is due.
    pub(crate) fn next_after_ms(&self) -> Option<u64> {
        let idle = self.idle.as_ref().filter(|idle| !idle.sent).map(|idle| idle.after_ms);
        self.lasts_ms.into_iter().chain(idle).min()
    }

    /// Returns the cluster time at which the next timer is due.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.next_after_ms().map(|after| self.since_ms.saturating_add(after))
    }

    /// Returns the action that is due at this cluster time. A reminder is returned only once.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Due {
        let elapsed = now_ms.saturating_sub(self.since_ms);
        let lasts_ms = self.lasts_ms.unwrap_or(u64::MAX);
        let idle = self.idle.as_mut().filter(|idle| !idle.sent && idle.after_ms <= elapsed);
        match idle {
            // After an outage both timers can be due. The one that was due first decides how the wait ends.
            Some(idle) if idle.ends && idle.after_ms < lasts_ms => Due::IdleEnd(idle.text.clone()),
            _ if lasts_ms <= elapsed && self.resumes => Due::Resume,
            _ if lasts_ms <= elapsed => Due::Over,
            Some(idle) => {
                idle.sent = true;
                Due::Idle(idle.text.clone())
            }
            None => Due::Nothing,
        }
    }
}
