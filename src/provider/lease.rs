//! The lease that a reply is sent under, for providers whose sending goes on by itself.
//!
//! The bot drops the future of a send the moment the lease is lost. That stops whatever lives in the
//! future, and neither a thread nor a program that was handed the reply: those ask here.

use std::fmt;
use std::sync::{Arc, Weak};

use crate::clock::BootInstant;

/// Until when a reply may be sent, as far as is known at that moment; `None` once it may not.
pub(crate) type Until = dyn Fn() -> Option<BootInstant> + Send + Sync;

/// The lease under which one reply is sent. The bot renews it during the send, and it ends
/// permanently when the bot stops waiting for the result. Cheap to clone.
#[derive(Clone)]
pub struct SendLease {
    // Of the bot, which drops it with the send: then it is over, for whatever reason.
    until: Weak<Until>,
}

impl fmt::Debug for SendLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SendLease").field(&self.until()).finish()
    }
}

impl SendLease {
    pub(crate) fn new(until: &Arc<Until>) -> Self {
        Self { until: Arc::downgrade(until) }
    }

    /// Returns the instant until which the reply may be sent, or `None` if the lease has ended and
    /// another replica may be sending to the chat.
    ///
    /// Renewals extend the lease, so call this method again before each external action.
    ///
    /// If the replica is paused because it cannot confirm that no other replica has taken over, the method blocks until
    /// that is known. On a single-threaded runtime, it returns `None` instead.
    pub fn until(&self) -> Option<BootInstant> {
        self.until.upgrade()?()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn q2_a_lease_is_followed_while_it_is_renewed_and_ends_with_its_send() {
        let known = Arc::new(Mutex::new(Some(BootInstant::from_boot(Duration::from_secs(1)))));
        let (shared, later) = (known.clone(), BootInstant::from_boot(Duration::from_secs(2)));
        let until: Arc<Until> = Arc::new(move || *shared.lock());
        let lease = SendLease::new(&until);
        assert_eq!(lease.until(), *known.lock());
        *known.lock() = Some(later);
        assert_eq!(lease.until(), Some(later));
        let elsewhere = lease.clone();
        drop(until);
        assert_eq!((lease.until(), elsewhere.until()), (None, None));
    }
}
