//! Wakes the task that writes to a connection, and ends it with the task that reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// The writing half of one connection.
#[derive(Debug, Default)]
pub(super) struct SendHalf {
    /// Raised when there is something to write.
    pub(super) ready: Notify,
    closed: AtomicBool,
}

/// Ends the request's body when it is dropped.
pub(super) struct CloseOnDrop(pub(super) Arc<SendHalf>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.ready.notify_one();
    }
}

impl SendHalf {
    /// Whether the connection has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}
