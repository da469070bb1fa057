//! A session's permit, and the gate that pauses work while the permit has lapsed (permit rules 1 and 5).
//!
//! Unlike the loss of a lease, a lapse is not final. The gate never reports that the session has ended: the gated future
//! stays paused, and its caller drops it when the lease is lost.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;

use super::delays::Delays;
use crate::clock::{BootInstant, Clock};

/// The wait of a session that cannot be taken over. Its permit never lapses.
pub(crate) const OFF: Duration = Duration::MAX;

/// A poll that takes this long has blocked its thread.
const BLOCKING_MIN: Duration = Duration::from_millis(100);

/// How often a blocked thread checks its permit.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(2);

thread_local! {
    /// The time that this thread has spent in [`Permit::confirm`], for which a handler is not to blame.
    static CONFIRMING: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The gate of one session. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) enum Permit {
    /// The work is not subject to takeovers.
    #[default]
    Unneeded,
    /// The session has ended.
    Ended,
    Of(Arc<PermitState>),
}

/// The permit of one session.
#[derive(Debug)]
pub(crate) struct PermitState {
    clock: Arc<dyn Clock>,
    delays: Arc<Mutex<Delays>>,
    terms: Mutex<Terms>,
    /// Raised when the wait may have to change.
    pub(crate) review: Notify,
}

#[derive(Debug)]
struct Terms {
    /// Just before the last granted request was sent.
    sent: BootInstant,
    /// No longer than any wait that the cluster may have recorded.
    wait: Duration,
    /// The minimum wait of each [`WaitGuard`].
    minimums: Vec<Duration>,
    waiting: Vec<Waker>,
}

impl Terms {
    fn wake_later(&mut self, cx: &Context<'_>) {
        if !self.waiting.last().is_some_and(|last| last.will_wake(cx.waker())) {
            self.waiting.push(cx.waker().clone());
        }
    }
}

/// Keeps a session's wait at or above a minimum until it is dropped.
#[derive(Debug)]
pub(crate) struct WaitGuard {
    permit: Arc<PermitState>,
    minimum: Duration,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut terms = self.permit.terms.lock();
        if let Some(at) = terms.minimums.iter().position(|one| *one == self.minimum) {
            terms.minimums.swap_remove(at);
        }
    }
}

impl PermitState {
    pub(crate) fn new(clock: Arc<dyn Clock>, delays: Arc<Mutex<Delays>>) -> Arc<Self> {
        let terms =
            Terms { sent: clock.now(), wait: OFF, minimums: Vec::new(), waiting: Vec::new() };
        Arc::new(Self { clock, delays, terms: Mutex::new(terms), review: Notify::new() })
    }

    fn is_valid(&self, terms: &Terms) -> bool {
        terms.wait == OFF || self.clock.now() < terms.sent + terms.wait
    }

    /// Returns the wait in effect, if any, and the time since the last granted request was sent.
    pub(crate) fn wait_and_age(&self) -> (Option<Duration>, Duration) {
        let terms = self.terms.lock();
        ((terms.wait != OFF).then_some(terms.wait), self.clock.now() - terms.sent)
    }

    /// Changes the terms and wakes all waiting tasks. Returns `true` if that ended a pause.
    fn update(&self, change: impl FnOnce(&mut Terms)) -> bool {
        let mut terms = self.terms.lock();
        let was_valid = self.is_valid(&terms);
        change(&mut terms);
        let resumes = !was_valid && self.is_valid(&terms);
        let waiting = std::mem::take(&mut terms.waiting);
        drop(terms);
        waiting.into_iter().for_each(Waker::wake);
        resumes
    }

    /// Records that the request sent at `sent` was granted. Returns `true` if that ended a pause.
    pub(crate) fn granted(&self, sent: BootInstant) -> bool {
        self.update(|terms| terms.sent = terms.sent.max(sent))
    }

    /// Returns the wait to record: `wanted`, unless a guard needs more. A shorter wait takes effect at once.
    pub(crate) fn plan(&self, wanted: Duration) -> Duration {
        let mut terms = self.terms.lock();
        let planned = terms.minimums.iter().copied().fold(wanted, Duration::max);
        terms.wait = terms.wait.min(planned);
        planned
    }

    /// Records that the cluster has applied the most recently planned wait. Returns `true` if that ended a pause.
    pub(crate) fn recorded(&self, wait: Duration) -> bool {
        self.update(|terms| terms.wait = wait)
    }

    /// Returns once the session cannot be taken over sooner than `minimum` after its last permit request.
    pub(crate) async fn extend_wait(self: &Arc<Self>, minimum: Duration) -> WaitGuard {
        self.terms.lock().minimums.push(minimum);
        let guard = WaitGuard { permit: self.clone(), minimum };
        self.review.notify_one();
        poll_fn(|cx| {
            let mut terms = self.terms.lock();
            if terms.wait >= minimum {
                return Poll::Ready(());
            }
            terms.wake_later(cx);
            Poll::Pending
        })
        .await;
        guard
    }
}

impl Permit {
    /// Returns `true` if work may continue now.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Unneeded => true,
            Self::Ended => false,
            Self::Of(state) => state.is_valid(&state.terms.lock()),
        }
    }

    /// As [`Permit::is_valid`]. If the permit has lapsed, the task is woken when it may be valid again.
    pub(crate) fn admits(&self, cx: &Context<'_>) -> bool {
        let Self::Of(state) = self else { return self.is_valid() };
        let mut terms = state.terms.lock();
        let is_valid = state.is_valid(&terms);
        if !is_valid {
            terms.wake_later(cx);
        }
        is_valid
    }

    /// Waits until the permit is valid.
    pub(crate) async fn valid(&self) {
        poll_fn(|cx| if self.admits(cx) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Polls `work` only while the permit is valid.
    pub(crate) async fn gate<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        poll_fn(|cx| if self.admits(cx) { work.as_mut().poll(cx) } else { Poll::Pending }).await
    }

    /// As [`Permit::gate`], but returns `None` after `limit`. Pauses do not count toward the limit.
    pub(crate) async fn gate_within<F: Future + Unpin>(
        &self,
        clock: &dyn Clock,
        limit: Duration,
        mut work: F,
    ) -> Option<F::Output> {
        let mut deadline = clock.now() + limit;
        let (mut timer, mut paused_at) = (None, None);
        poll_fn(|cx| {
            if !self.admits(cx) {
                paused_at.get_or_insert_with(|| clock.now());
                return Poll::Pending;
            }
            if let Some(paused_at) = paused_at.take() {
                (deadline, timer) = (deadline + (clock.now() - paused_at), None);
            }
            if let Poll::Ready(output) = std::pin::Pin::new(&mut work).poll(cx) {
                return Poll::Ready(Some(output));
            }
            timer
                .get_or_insert_with(|| clock.sleep_until(deadline))
                .as_mut()
                .poll(cx)
                .map(|()| None)
        })
        .await
    }

    /// Runs one poll of the bot author's code, and lengthens the wait if that code blocks its thread.
    pub(crate) fn measure<T>(&self, poll: impl FnOnce() -> T) -> T {
        let Self::Of(state) = self else { return poll() };
        let (began, confirming) = (state.clock.now(), CONFIRMING.get());
        let polled = poll();
        let now = state.clock.now();
        let length = (now - began).saturating_sub(CONFIRMING.get() - confirming);
        if length >= BLOCKING_MIN {
            state.delays.lock().blocked(now, length);
        }
        polled
    }

    /// Blocks the thread until the permit is valid or `is_lost` returns `true`. Returns whether the permit is valid.
    ///
    /// A single-threaded runtime cannot renew a permit while its thread is blocked, so there the method returns at once.
    pub(crate) fn confirm(&self, is_lost: impl Fn() -> bool) -> bool {
        if self.is_valid() {
            return true;
        }
        let Self::Of(state) = self else { return false };
        let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
        if flavor.is_ok_and(|flavor| flavor != RuntimeFlavor::MultiThread) {
            return false;
        }
        let began = state.clock.now();
        let is_valid = tokio::task::block_in_place(|| {
            while !is_lost() {
                if self.is_valid() {
                    return true;
                }
                std::thread::sleep(CONFIRM_INTERVAL);
            }
            false
        });
        CONFIRMING.set(CONFIRMING.get() + (state.clock.now() - began));
        is_valid
    }
}
