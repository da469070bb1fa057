//! Tickets, turns and leads as values: held while they live, given back when they end.
//!
//! Problem: a right that was lost must stop everything done under it, also where the process slept
//! through the news. Idea: every guard shares its session's [`Lease`], and every act asks the
//! lease, which asks the boot clock; timers and channels only wake whoever waits.
//!
//! Invariants:
//! * A lease that was lost, or was once seen past its give-up instant, stays lost: whoever sees it
//!   first makes it so, under the lock that a renewal has to take too (lease rule 8).
//! * A guard's `Drop` neither spawns nor blocks: it tells the session's task, which releases.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::oneshot;

use super::error::{CoordinationError, LostReason};
use super::lease::{Lease, Returned, Revoked, Revoker, revoke};
use super::permit::{Permit, WaitGuard};
use super::queue_position::{Granted, QueuePosition};
use super::session::{LocalTicket, Session};
use super::sticky::StickyHandle;
use crate::clock::BootInstant;
use crate::machine::{Grant, QueueKey};
use crate::types::{ChatKey, Fence, Incarnation, TicketId};
use crate::watch;

macro_rules! guard {
    ($(#[$doc:meta])* $name:ident, $key:ty) => {
        $(#[$doc])*
        #[derive(Debug)]
        #[must_use = "dropping the guard releases the lease"]
        pub struct $name {
            key: $key,
            queue: QueueKey,
            ticket: TicketId,
            fence: Fence,
            previous: Option<Incarnation>,
            lease: Lease,
            // Set by a cut (guarantee C10), and where the group took it back (guarantee B2). Shared with
            // nobody who keeps it alive: that it is gone ends the wait for its loss.
            revoked: Arc<Revoked>,
            released: AtomicBool,
            // Where it may stay when its work is done (guarantee B10).
            home: Option<StickyHandle>,
            // Delays or prevents a takeover of the session while this guard lives.
            wait: OnceLock<WaitGuard>,
        }

        impl $name {
            pub(crate) fn new(
                key: $key,
                queue: QueueKey,
                ticket: TicketId,
                grant: Grant,
                lease: Lease,
            ) -> Self {
                Self {
                    key,
                    queue,
                    ticket,
                    fence: grant.fence,
                    previous: grant.previous,
                    lease,
                    revoked: Arc::new(watch::channel(None).0),
                    released: AtomicBool::new(false),
                    home: None,
                    wait: OnceLock::new(),
                }
            }

            /// Returns the chat key or name that this lease is for.
            pub fn key(&self) -> &$key {
                &self.key
            }

            /// Returns the id of the ticket for which this lease was granted.
            pub fn ticket(&self) -> TicketId {
                self.ticket
            }

            /// Returns the fencing token.
            pub fn fence(&self) -> Fence {
                self.fence
            }

            /// Where it is held.
            pub(crate) fn queue(&self) -> &QueueKey {
                &self.queue
            }

            /// Returns the session that holds this lease.
            pub fn incarnation(&self) -> Incarnation {
                self.lease.incarnation()
            }

            /// Returns the session that previously held this lease. If that is not the current
            /// session, treat any data cached in memory as stale.
            pub fn previous_holder(&self) -> Option<Incarnation> {
                self.previous
            }

            /// Returns an error if the lease is no longer valid. Call this before every action that
            /// depends on it.
            pub fn check(&self) -> Result<(), LostReason> {
                if let Some(reason) = *self.revoked.borrow() {
                    return Err(reason);
                }
                self.lease.check()
            }

            /// Returns the permit that gates work under this lease.
            pub(crate) fn permit(&self) -> Permit {
                self.lease.permit()
            }

            /// Keeps the session's takeover wait at or above `minimum` while this guard lives.
            pub(crate) async fn extend_wait(&self, minimum: Duration) -> Result<(), LostReason> {
                let guard = self.lease.extend_wait(minimum).await?;
                self.wait.get_or_init(|| guard);
                Ok(())
            }

            /// Returns the deadline by which actions under this lease must finish. Each renewal
            /// extends it.
            pub fn valid_until(&self) -> BootInstant {
                self.lease.until()
            }

            /// Invalidates the lease locally and immediately. It is released when the guard is
            /// dropped.
            pub fn revoke(&self, reason: LostReason) {
                revoke(&self.revoked, reason);
            }

            /// Invalidates and releases the lease immediately, without dropping the guard. Use this
            /// if the code that owns the guard is stuck.
            pub fn abandon(&self, reason: LostReason) {
                self.revoke(reason);
                self.give_back(None);
            }

            /// Waits until the lease is lost, which always happens before the cluster grants it to
            /// another replica. Yields [`LostReason::SteppedDown`] if the guard is dropped.
            ///
            /// The future checks the clock on every poll. Put it first in a `biased` `select!`, so
            /// that it cancels the other branches before they can run after a system suspend.
            pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
                let mut revoked = self.revoked.subscribe();
                let lease = self.lease.clone();
                async move {
                    let cut = async {
                        loop {
                            if let Some(reason) = *revoked.borrow_and_update() {
                                return reason;
                            }
                            if revoked.changed().await.is_err() {
                                return LostReason::SteppedDown;
                            }
                        }
                    };
                    tokio::select! {
                        biased;
                        reason = cut => reason,
                        reason = lease.lost() => reason,
                    }
                }
            }

            /// Releases the lease and waits for the cluster to confirm. Dropping the guard also
            /// releases it, but does not wait.
            pub async fn release(self) -> Result<(), CoordinationError> {
                let (answer, answered) = oneshot::channel();
                self.give_back(Some(answer));
                let (lease, key) = (self.lease.clone(), self.queue.name.clone());
                drop(self);
                match answered.await {
                    Ok(answer) => answer,
                    // The session ended first, and this with it.
                    Err(_) => Err(CoordinationError::LeaseLost {
                        key,
                        reason: lease.end(LostReason::Expired),
                    }),
                }
            }

            fn give_back(&self, answer: Option<oneshot::Sender<Result<(), CoordinationError>>>) {
                if self.released.swap(true, Ordering::AcqRel) {
                    if let Some(answer) = answer {
                        // Whoever asked may have stopped waiting.
                        let _ = answer.send(Ok(()));
                    }
                    return;
                }
                if let Some(home) = &self.home {
                    home.ended(&self.queue, self.fence);
                }
                self.lease.give_back(Returned {
                    ticket: self.ticket,
                    granted: Some((self.queue.clone(), self.fence)),
                    answer,
                });
            }
        }

        impl Drop for $name {
            fn drop(&mut self) {
                self.give_back(None);
            }
        }
    };
}

guard! {
    /// An exclusive lease on one chat. Dropping it releases the turn.
    Turn, ChatKey
}

impl Turn {
    /// For whoever hears that the group took it back.
    pub(crate) fn revoker(&self) -> Revoker {
        Revoker(Arc::downgrade(&self.revoked))
    }

    /// A turn whose fence went on from turns that said this much.
    pub(crate) fn after(self, said: u64) -> Self {
        self.at_home(StickyHandle::none(said))
    }

    pub(crate) fn with_wait(mut self, guard: Option<WaitGuard>) -> Self {
        self.wait = guard.map_or_else(OnceLock::new, OnceLock::from);
        self
    }

    pub(crate) fn at_home(mut self, home: StickyHandle) -> Self {
        self.home = Some(home);
        self
    }

    /// Returns the zero-based index of this message among those handled with the same ticket. It is
    /// above zero only for a [sticky](super::Sticky) turn.
    pub fn nth(&self) -> u64 {
        self.home.as_ref().map_or(0, StickyHandle::nth)
    }

    /// Returns the number of replies that this replica has already sent with this fencing token.
    pub fn said_before(&self) -> u64 {
        self.home.as_ref().map_or(0, StickyHandle::said)
    }

    /// A write under it has no answer: nothing else may be done under its fence but by whoever
    /// holds this guard (turn rule 6).
    pub(crate) fn mark_uncertain(&self) {
        if let Some(home) = &self.home {
            home.mark_uncertain();
        }
    }

    pub(crate) fn is_uncertain(&self) -> bool {
        self.home.as_ref().is_none_or(StickyHandle::is_uncertain)
    }

    /// Its release is about to be proposed by other means (a commit that holds it): it is dead here
    /// from now on, though the guard gives it back where that commit is not made.
    pub(crate) fn propose_release(&self) {
        if let Some(home) = &self.home {
            home.ended(&self.queue, self.fence);
        }
    }

    /// Tells that its end is on its way by other means (a commit that holds the release).
    pub(crate) fn mark_released(&self) {
        self.propose_release();
        self.released.store(true, Ordering::Release);
    }

    /// Whether the commit that ends its work should release it: it would not stay, for somebody
    /// else waits for it, or for something is in doubt.
    pub(crate) fn to_release(&self) -> bool {
        let stays = |home: &StickyHandle| !home.to_release(&self.queue, self.fence);
        self.is_uncertain() || !self.home.as_ref().is_some_and(stays)
    }

    /// Finishes the turn successfully and invalidates this guard. `said` is the total number of
    /// replies sent with its fencing token.
    ///
    /// If possible, the replica [retains](super::Sticky) the turn for the chat's next message.
    /// Otherwise, the turn is released.
    pub fn keep(&self, said: u64) {
        if self.check().is_ok()
            && !self.is_uncertain()
            && !self.released.swap(true, Ordering::AcqRel)
        {
            self.revoke(LostReason::SteppedDown);
            let home = self.home.as_ref();
            if home.is_some_and(|home| home.kept(&self.queue, self.fence, said)) {
                return;
            }
            self.released.store(false, Ordering::Release);
        }
        self.give_back(None);
    }
}

guard! {
    /// A named leader lease, which lets one replica run a job or provider. Dropping it releases the
    /// lease.
    Lead, String
}

impl Lead {
    pub(crate) fn at(name: &str, place: &QueuePosition, grant: Grant) -> Self {
        let QueuePosition { queue, lease, .. } = place;
        Self::new(name.to_owned(), queue.clone(), place.ticket(), grant, lease.clone())
    }
}

/// A position in a chat's queue. Dropping the ticket before its turn is granted removes it from the
/// queue.
#[derive(Debug)]
#[must_use = "dropping the ticket removes it from the queue"]
pub struct Ticket {
    key: ChatKey,
    place: QueuePosition,
    /// Whether the work under the turn is gated by the session's permit. If not, the turn prevents a takeover.
    pub(crate) is_gated: bool,
}

impl Ticket {
    pub(crate) fn new(key: ChatKey, place: QueuePosition) -> Self {
        Self { key, place, is_gated: false }
    }

    /// Returns the chat's key.
    pub fn key(&self) -> &ChatKey {
        &self.key
    }

    /// Returns the ticket's id.
    pub fn id(&self) -> TicketId {
        self.place.ticket()
    }

    pub(crate) fn place(&mut self) -> &mut QueuePosition {
        &mut self.place
    }

    /// The turn it was granted.
    pub(crate) fn granted(&self, granted: &Granted) -> Turn {
        let QueuePosition { queue, lease, .. } = &self.place;
        let Granted { ticket, grant, .. } = *granted;
        let turn = Turn::new(self.key.clone(), queue.clone(), ticket, grant, lease.clone());
        match self.place.session() {
            Some(session) => {
                session.acts(&turn);
                turn.at_home(session.home(queue, granted))
            }
            None => turn,
        }
    }
}

impl Session {
    /// Somebody is about to act under this turn; nobody does where it was taken back meanwhile.
    pub(crate) fn acts(&self, turn: &Turn) {
        match self.places.lock().known.get_mut(&turn.ticket()) {
            Some(LocalTicket::Handed(fence, revoker)) if *fence == turn.fence() => {
                *revoker = turn.revoker();
            }
            _ => turn.revoke(LostReason::Superseded),
        }
    }
}
