//! The bookkeeping of a running turn. None of it is an effect to commit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bot::conversation::log::Signal;
use crate::bot::overrides::BotOverrides;
use crate::clock::BootInstant;
use crate::types::Message;

pub(super) struct StepClock {
    pub(super) steps: u32,
    pub(super) started: BootInstant,
    /// Since when the step has been waiting for a permit.
    pub(super) paused_at: Option<BootInstant>,
    pub(super) slept: Duration,
}

impl StepClock {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { steps: 0, started: now, paused_at: None, slept: Duration::ZERO }
    }
}

#[derive(Default)]
pub(super) struct RunState {
    pub(super) attempt: u32,
    /// The handler's count of hangs when the turn began.
    pub(super) earlier_hangs: u64,
    /// Set if the handler was blocked when the step timeout expired.
    pub(super) was_blocked: OnceLock<()>,
    /// The step timeout of the running route or flow, if it has one.
    pub(super) step_timeout: Mutex<Option<Duration>>,
    /// The recorded call that was running when the step timeout expired.
    pub(super) timed_out_call: OnceLock<String>,
    pub(super) after_hooks: OnceLock<Arc<Message>>,
    pub(super) overrides: OnceLock<Box<BotOverrides>>,
}

impl RunState {
    pub(super) fn new(attempt: u32, earlier_hangs: u64) -> Self {
        Self { attempt, earlier_hangs, ..Self::default() }
    }
}

#[derive(Default)]
pub(super) struct Streams {
    /// The ids of the streams that may have a preview and have no final reply, from all attempts.
    pub(super) open: Mutex<Vec<String>>,
    /// The number of replies that are queued or being committed.
    pub(super) uncommitted: AtomicUsize,
    pub(super) previews: AtomicU64,
    pub(super) started: Notify,
}

impl Streams {
    pub(super) fn queued(&self) {
        self.uncommitted.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn committed(&self, replies: usize) {
        self.uncommitted.fetch_sub(replies, Ordering::AcqRel);
    }
}

/// Whether a turn shows the typing indicator.
#[derive(Default)]
pub(super) struct Typing {
    pub(super) is_on: AtomicBool,
    pub(super) started: Notify,
}

impl Typing {
    pub(super) fn stop(&self) {
        self.is_on.store(false, Ordering::Release);
    }
}

#[derive(Default)]
pub(crate) struct FoundWaits {
    pub(super) may_have_deadline: bool,
    /// The signals that no wait has taken.
    pub(crate) signals: Vec<Signal>,
    /// The signals that no wait can take, with the reasons.
    pub(crate) discarded: Vec<(Signal, String)>,
    /// The messages that the conversation could not use, by reason.
    pub(crate) unused: BTreeMap<&'static str, Vec<Message>>,
    /// The name and id of the conversation at the start of the turn.
    pub(crate) conversation: Option<(String, String)>,
    pub(crate) held_since_ms: Option<u64>,
    pub(crate) held_answer: Option<Message>,
    /// The answer or signal that this turn gives to the conversation.
    pub(crate) answer: Option<Arc<Message>>,
    pub(crate) signal: Option<Signal>,
    /// The pages that may be stored, and whether each certainly is.
    pub(crate) pages: BTreeMap<String, bool>,
    /// The messages with a lower ticket cannot answer this turn's questions.
    pub(crate) answers_from: u64,
    /// The conversation is being ended or checked, so it must not ask anything again.
    pub(crate) forbids_rewind: bool,
}
