//! The recorded calls whose closures are running on this replica (guarantee MT5).
//!
//! A call has no record until it ends, so only the replica that runs it can report that it is stuck.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::bot::work_metrics::{CallMetrics, CallOutcome};
use crate::clock::{BootInstant, Clock};
use crate::types::ChatKey;

/// Further calls run without being listed, so the list always contains the oldest ones.
const LISTED_MAX: usize = 16_384;

/// A [recorded call](super::Once) that is running on this replica. See
/// [`Bot::running_calls`](crate::Bot::running_calls).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunningCall {
    /// The chat key, or `None` if a job makes the call.
    pub chat: Option<String>,
    /// The call's name.
    pub name: String,
    /// How long the call's current attempt has been running.
    pub running_for: Duration,
    /// Whether the call is a streamed answer, which normally runs much longer than other calls.
    pub is_stream: bool,
}

/// See the module.
pub(crate) struct RunningCalls {
    pub(crate) metrics: CallMetrics,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_key: u64,
    /// In the order in which the calls started.
    calls: BTreeMap<u64, (BootInstant, RunningCall)>,
}

impl RunningCalls {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { metrics: CallMetrics::new(), clock, state: Mutex::default() }
    }

    /// Lists a call until the result is dropped.
    pub(super) fn start(&self, chat: Option<&ChatKey>, name: &str, is_stream: bool) -> Started<'_> {
        let (chat, name) = (chat.map(ChatKey::to_string), name.to_owned());
        let call = RunningCall { chat, name, running_for: Duration::ZERO, is_stream };
        let mut state = self.state.lock();
        let (key, since) = (state.next_key, self.clock.now());
        state.next_key += 1;
        if state.calls.len() < LISTED_MAX {
            state.calls.insert(key, (since, call));
        }
        Started { calls: self, key, since, is_stream, outcome: CallOutcome::Canceled }
    }

    /// Returns the name of a chat's oldest running call.
    pub(crate) fn oldest_of(&self, chat: &ChatKey) -> Option<String> {
        let (chat, state) = (Some(chat.to_string()), self.state.lock());
        state.calls.values().find(|(_, call)| call.chat == chat).map(|(_, call)| call.name.clone())
    }

    /// Returns the running calls, oldest first.
    pub(crate) fn list(&self) -> Vec<RunningCall> {
        let state = self.state.lock();
        let now = self.clock.now();
        let with_age = |(since, call): &(BootInstant, RunningCall)| RunningCall {
            running_for: now.saturating_duration_since(*since),
            ..call.clone()
        };
        state.calls.values().map(with_age).collect()
    }
}

/// One call's entry in [`RunningCalls`].
pub(super) struct Started<'a> {
    calls: &'a RunningCalls,
    key: u64,
    since: BootInstant,
    is_stream: bool,
    outcome: CallOutcome,
}

impl Started<'_> {
    /// Ends the call. Without this, the call counts as canceled.
    pub(super) fn end(mut self, is_ok: bool) {
        self.outcome = if is_ok { CallOutcome::Ok } else { CallOutcome::Error };
    }
}

impl Drop for Started<'_> {
    fn drop(&mut self) {
        let RunningCalls { metrics, clock, state } = self.calls;
        state.lock().calls.remove(&self.key);
        metrics.outcomes.inc(self.outcome);
        let seconds = if self.is_stream { &metrics.stream_seconds } else { &metrics.call_seconds };
        seconds.observe(clock.now().saturating_duration_since(self.since).as_secs_f64());
    }
}
