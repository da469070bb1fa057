//! One lane: what waits in it, what it has in flight, and who waits for the answers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::ProposalResult;
use crate::clock::BootInstant;
use crate::group::{ExecuteError, Unavailable};
use crate::machine::{BatchReply, Command, Reply};

/// A command's way: waiting → sent, or waiting → taken back. One atomic, so that lane and caller
/// agree on which came first.
pub(crate) const WAITING: u8 = 0;
pub(crate) const SENT: u8 = 1;
pub(crate) const TAKEN_BACK: u8 = 2;

#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) command: Command,
    /// About how many bytes it takes in a batch.
    pub(crate) weight: usize,
    /// Set on renewals: not to enter a batch after this.
    pub(crate) stale_at: Option<BootInstant>,
    /// Set where it waits so long for others to share its batch.
    pub(crate) rides_until: Option<BootInstant>,
    pub(crate) asked: BootInstant,
    pub(crate) state: Arc<AtomicU8>,
    pub(crate) caller: oneshot::Sender<ProposalResult>,
}

impl Pending {
    /// Moves it from waiting to sent; `false` where the caller took it back.
    pub(crate) fn claim(&self) -> bool {
        let claimed =
            self.state.compare_exchange(WAITING, SENT, Ordering::AcqRel, Ordering::Acquire);
        claimed.is_ok()
    }
}

/// What a batch does not carry of its commands, for when they go back.
pub(crate) struct Extra {
    pub(crate) weight: usize,
    pub(crate) stale_at: Option<BootInstant>,
    pub(crate) rides_until: Option<BootInstant>,
    pub(crate) asked: BootInstant,
}

/// Who waits for the answer to a command in flight.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) answer: oneshot::Sender<ProposalResult>,
    pub(crate) state: Arc<AtomicU8>,
    /// How long a renewal may wait.
    pub(crate) renews_within: Option<Duration>,
}

impl Caller {
    pub(crate) fn tell(self, reply: Reply) {
        let answer = match (self.renews_within, reply) {
            // No renewal is answered so: it came too late, and was made nothing of.
            (Some(waited), Reply::Done) => {
                Err(ExecuteError::NotExecuted(Unavailable::Timeout { waited }))
            }
            (_, reply) => Ok(reply),
        };
        // Whoever asked may be gone.
        let _ = self.answer.send(answer);
    }
}

/// The batch a lane has in flight.
#[derive(Debug)]
pub(crate) struct Flight {
    pub(crate) serial: u64,
    pub(crate) callers: Vec<Caller>,
    /// Set where the machine waits for another serial.
    pub(crate) gap: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Lane {
    /// How many commands wait in this lane and those it shares a bound with.
    pub(crate) count: Arc<AtomicUsize>,
    /// In the order they were asked. A plain mutex: held for a push or a drain.
    pub(crate) waiting: Mutex<VecDeque<Pending>>,
    /// Raised when something waits.
    pub(crate) filled: Notify,
    /// Taken out by the apply that answers it.
    pub(crate) flight: Mutex<Option<Flight>>,
    /// Raised when the flight has landed.
    pub(crate) landed: Notify,
}

impl Lane {
    pub(crate) fn new(count: Arc<AtomicUsize>) -> Self {
        let (waiting, filled) = (Mutex::default(), Notify::new());
        Self { count, waiting, filled, flight: Mutex::default(), landed: Notify::new() }
    }

    /// When a batch has to go: `None` = nothing waits, `Some(None)` = now, else at that instant.
    pub(crate) fn due(&self) -> Option<Option<BootInstant>> {
        let waiting = self.waiting.lock();
        let mut first = None;
        for one in waiting.iter() {
            // Under load the first that waits is one that does not ride.
            let Some(until) = one.rides_until else { return Some(None) };
            first = Some(first.map_or(until, |first: BootInstant| first.min(until)));
        }
        first.map(Some)
    }

    /// Answers the callers of a batch.
    pub(crate) fn land(&self, serial: u64, reply: BatchReply) {
        let mut slot = self.flight.lock();
        let Some(flight) = slot.as_mut().filter(|flight| flight.serial == serial) else { return };
        if let BatchReply::Gap { next } = reply {
            // Nothing ran; the lane sends it again under the serial the machine waits for.
            flight.gap = Some(next);
            flight.serial = next;
            return;
        }
        let Some(flight) = slot.take() else { return };
        drop(slot);
        match reply {
            BatchReply::Applied(replies) => {
                for (caller, reply) in flight.callers.into_iter().zip(replies) {
                    caller.tell(reply);
                }
            }
            BatchReply::Superseded { boot } => {
                let why = format!("its data directory was opened again (boot {boot})");
                for caller in flight.callers {
                    let not = Unavailable::NotServing { why: why.clone() };
                    let _ = caller.answer.send(Err(ExecuteError::NotExecuted(not)));
                }
            }
            BatchReply::Forgotten | BatchReply::Gap { .. } => {
                for caller in flight.callers {
                    let lost = Unavailable::NotServing { why: "the answer was forgotten".into() };
                    let _ = caller.answer.send(Err(ExecuteError::OutcomeUnknown(lost)));
                }
            }
        }
        self.landed.notify_one();
    }

    /// Returns once nothing is in flight.
    pub(crate) async fn gone(&self) {
        loop {
            let landed = self.landed.notified();
            if self.flight.lock().is_none() {
                return;
            }
            landed.await;
        }
    }

    pub(crate) fn gap(&self) -> Option<u64> {
        self.flight.lock().as_mut().and_then(|flight| flight.gap.take())
    }
}
