//! One timer for the deadlines of all commands.
//!
//! Nearly every command is answered long before its deadline, and a timer of its own would be set and cancelled for
//! nothing. Deadlines mostly come in ascending order, so this one is seldom set anew.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock::{BootInstant, Clock};

#[derive(Debug)]
pub(super) struct Alarm {
    at: Mutex<BootInstant>,
    moved: Notify,
}

impl Alarm {
    pub(super) fn new() -> Self {
        Self { at: Mutex::new(BootInstant::never()), moved: Notify::new() }
    }

    /// Has it ring at this instant, if not before.
    pub(super) fn ring_by(&self, latest: BootInstant) {
        let mut at = self.at.lock();
        if latest < *at {
            *at = latest;
            self.moved.notify_one();
        }
    }

    /// Returns when it rings. It is off then: the one task that waits here looks at all deadlines, and sets it again.
    pub(super) async fn rung(&self, clock: &dyn Clock) {
        loop {
            let at = *self.at.lock();
            tokio::select! {
                biased;
                () = self.moved.notified() => {}
                () = clock.sleep_until(at) => break,
            }
        }
        *self.at.lock() = BootInstant::never();
    }
}
