//! The lease that every right depends on: until when it holds, and how its loss is told.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::error::{CoordinationError, LostReason};
use super::permit::{Permit, PermitState, WaitGuard};
use crate::clock::{BootInstant, Clock, ended};
use crate::machine::QueueKey;
use crate::types::{Fence, Incarnation, TicketId};
use crate::watch;

/// A ticket that its holder gave back, for the session's task to end in the group.
#[derive(Debug)]
pub(crate) struct Returned {
    /// Which.
    pub(crate) ticket: TicketId,
    /// Where and under which fence it was granted; `None` where it still waited.
    pub(crate) granted: Option<(QueueKey, Fence)>,
    /// Who wants to know.
    pub(crate) answer: Option<oneshot::Sender<Result<(), CoordinationError>>>,
}

/// One incarnation's right to act, as far as this process knows: shared by all its guards.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    incarnation: Incarnation,
    /// Judged by this clock.
    clock: Arc<dyn Clock>,
    /// A mutex and not two channels: that a lease is past its end and that it is extended must
    /// not both be found true.
    standing: Mutex<LeaseState>,
    /// Repeats `standing.lost` for those who wait for it.
    lost: watch::Sender<Option<LostReason>>,
    /// Where dropped guards go.
    returns: mpsc::UnboundedSender<Returned>,
    permit: Arc<PermitState>,
}

#[derive(Debug)]
struct LeaseState {
    /// The give-up instant: sent instant of the last accepted renewal + lease − margin.
    until: BootInstant,
    /// Set once. Final.
    lost: Option<LostReason>,
}

impl Lease {
    pub(crate) fn new(
        incarnation: Incarnation,
        clock: Arc<dyn Clock>,
        until: BootInstant,
        permit: Arc<PermitState>,
    ) -> (Self, mpsc::UnboundedReceiver<Returned>) {
        let (returns, returned) = mpsc::unbounded_channel();
        let shared = Shared {
            incarnation,
            clock,
            standing: Mutex::new(LeaseState { until, lost: None }),
            lost: watch::channel(None).0,
            returns,
            permit,
        };
        (Self { shared: Arc::new(shared) }, returned)
    }

    /// Its clock's now.
    pub(crate) fn now(&self) -> BootInstant {
        self.shared.clock.now()
    }

    /// Whose it is.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    pub(crate) fn permit(&self) -> Permit {
        Permit::Of(self.shared.permit.clone())
    }

    pub(crate) fn permit_state(&self) -> &PermitState {
        &self.shared.permit
    }

    /// Returns once the session's takeover wait is at least `minimum`.
    pub(crate) async fn extend_wait(&self, minimum: Duration) -> Result<WaitGuard, LostReason> {
        tokio::select! {
            biased;
            guard = self.shared.permit.extend_wait(minimum) => Ok(guard),
            reason = self.lost() => Err(reason),
        }
    }

    /// The give-up instant.
    pub(crate) fn until(&self) -> BootInstant {
        self.shared.standing.lock().until
    }

    /// Whether the session may still act, asked of the clock now (lease rule 4).
    pub(crate) fn check(&self) -> Result<(), LostReason> {
        let reason = {
            let mut standing = self.shared.standing.lock();
            match standing.lost {
                Some(reason) => return Err(reason),
                None if self.shared.clock.now() < standing.until => return Ok(()),
                None => *standing.lost.insert(LostReason::Expired),
            }
        };
        self.shared.lost.send_replace(Some(reason));
        Err(reason)
    }

    /// A renewal was accepted: the lease lasts until then, unless it is lost already.
    pub(crate) fn extend(&self, until: BootInstant) -> Result<(), LostReason> {
        {
            let mut standing = self.shared.standing.lock();
            if standing.lost.is_none() && self.shared.clock.now() < standing.until {
                standing.until = standing.until.max(until);
                return Ok(());
            }
        }
        self.check()
    }

    /// Ends it. The first reason stays.
    pub(crate) fn end(&self, reason: LostReason) -> LostReason {
        let reason = *self.shared.standing.lock().lost.get_or_insert(reason);
        self.shared.lost.send_replace(Some(reason));
        reason
    }

    /// Resolves when it is lost. The session's task is what wakes at the give-up instant; whatever
    /// else has this polled finds out by the clock.
    pub(crate) async fn lost(&self) -> LostReason {
        let mut lost = self.shared.lost.subscribe();
        let told = async {
            loop {
                if let Some(reason) = *lost.borrow_and_update() {
                    return reason;
                }
                // `self` keeps the sender.
                let _ = lost.changed().await;
            }
        };
        ended(|| self.check().err(), told).await
    }

    pub(crate) fn give_back(&self, returned: Returned) {
        // The session's task is gone only when the session is, and then nothing is held.
        let _ = self.shared.returns.send(returned);
    }
}

/// Set once where a guard no longer acts, though its session may.
pub(crate) type Revoked = watch::Sender<Option<LostReason>>;

pub(crate) fn revoke(revoked: &Revoked, reason: LostReason) {
    revoked.send_if_modified(|revoked| {
        let first = revoked.is_none();
        revoked.get_or_insert(reason);
        first
    });
}

/// Takes the right to act from a guard that somebody else has, while there is one.
#[derive(Debug, Default)]
pub(crate) struct Revoker(pub(crate) Weak<Revoked>);

impl Revoker {
    /// The group gave the right to another.
    pub(crate) fn supersede(&self) {
        if let Some(revoked) = self.0.upgrade() {
            revoke(&revoked, LostReason::Superseded);
        }
    }
}
