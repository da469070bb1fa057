//! The record of a bot's calls to external systems.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

/// Records the effects that a bot has on external systems during one run of a
/// [`CrashTest`](crate::testing::CrashTest). Call its methods from your mocks. This type is cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Calls {
    made: Arc<Mutex<Vec<Call>>>,
    /// Set when this handle's replica has crashed. Its tasks may still be polled, but have no effect.
    crashed: Arc<AtomicBool>,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) what: String,
    key: Option<String>,
    /// Whether a crash may prevent the call.
    optional: bool,
}

impl Calls {
    /// Records a call that takes effect every time it is made.
    pub fn record(&self, what: impl Into<String>) {
        self.push(Call { what: what.into(), key: None, optional: false });
    }

    /// Records a call to a system that deduplicates requests by an idempotency key. Repeating the call with the
    /// same `key` and `what` has no effect.
    pub fn record_idempotent(&self, key: &str, what: impl Into<String>) {
        self.push(Call { what: what.into(), key: Some(key.to_owned()), optional: false });
    }

    /// Records a call that a crash may prevent, but must not repeat. Use it inside an `at_most_once` call.
    pub fn record_at_most_once(&self, what: impl Into<String>) {
        self.push(Call { what: what.into(), key: None, optional: true });
    }

    fn push(&self, call: Call) {
        let mut made = self.made.lock();
        let is_repeated =
            call.key.is_some() && made.iter().any(|it| it.key == call.key && it.what == call.what);
        if !is_repeated && !self.crashed.load(Ordering::Relaxed) {
            made.push(call);
        }
    }

    /// Returns a handle to the same record for another replica.
    pub(super) fn replica(&self) -> Self {
        Self { made: self.made.clone(), crashed: Arc::default() }
    }

    pub(super) fn crash(&self) {
        self.crashed.store(true, Ordering::Relaxed);
    }

    pub(super) fn made(&self) -> Vec<Call> {
        self.made.lock().clone()
    }
}

/// Returns whether `found` consists of the expected calls, in order, except for missing optional ones.
pub(super) fn are_equivalent(expected: &[Call], found: &[Call]) -> bool {
    let mut found = found.iter().peekable();
    expected.iter().all(|call| found.next_if(|it| it.what == call.what).is_some() || call.optional)
        && found.next().is_none()
}
