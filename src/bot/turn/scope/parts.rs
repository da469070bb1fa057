//! The bookkeeping of a running turn. None of it is an effect to commit.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bot::overrides::BotOverrides;
use crate::clock::BootInstant;
use crate::types::Message;

pub(super) struct StepClock {
    pub(super) steps: u32,
    pub(super) started: BootInstant,
    /// Since when the step has been waiting for a permit.
    pub(super) paused_at: Option<BootInstant>,
}

impl StepClock {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { steps: 0, started: now, paused_at: None }
    }
}

#[derive(Default)]
pub(super) struct RunState {
    pub(super) attempt: u32,
    /// The step timeout of the running route or flow, if it has one.
    pub(super) step_timeout: Mutex<Option<Duration>>,
    /// The recorded call that was running when the step timeout expired.
    pub(super) timed_out_call: OnceLock<String>,
    pub(super) after_hooks: OnceLock<Arc<Message>>,
    pub(super) overrides: OnceLock<Box<BotOverrides>>,
}

impl RunState {
    pub(super) fn new(attempt: u32) -> Self {
        Self { attempt, ..Self::default() }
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
pub(super) struct FoundWaits {
    pub(super) may_have_deadline: bool,
    /// The id and name of each signal that no wait has taken.
    pub(super) signals: Vec<(String, String)>,
}
