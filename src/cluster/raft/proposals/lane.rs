//! One lane: what waits in it, what it has in flight, and who waits for the answers.
//!
//! Invariant: until it is answered, a caller is either with a command that waits or in the flight. It moves between the
//! two under one lock, so where it is found tells whether its command may have been sent.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{ProposalResult, shutting_down};
use crate::clock::BootInstant;
use crate::group::{ExecuteError, Unavailable};
use crate::machine::{BatchReply, Command, Reply};

/// The most commands of one batch.
pub(super) const BATCH_COMMANDS_MAX: usize = 1024;
/// The most bytes of one batch, except that one command always fits.
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;

/// A command that waits.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) command: Command,
    pub(super) caller: Caller,
}

/// Who waits for the answer to a command, and on what terms.
#[derive(Debug)]
pub(super) struct Caller {
    /// `None` once it was told.
    pub(super) answer: Option<oneshot::Sender<ProposalResult>>,
    pub(super) asked: BootInstant,
    pub(super) deadline: BootInstant,
    /// Set on renewals: not to enter a batch after this.
    pub(super) stale_at: Option<BootInstant>,
    /// Set where it waits so long for others to share its batch.
    pub(super) rides_until: Option<BootInstant>,
    /// About how many bytes its command takes in a batch.
    pub(super) weight: usize,
}

impl Caller {
    fn tell(&mut self, result: ProposalResult) {
        if let Some(answer) = self.answer.take() {
            // Whoever asked may be gone.
            let _ = answer.send(result);
        }
    }

    fn reply(&mut self, reply: Reply) {
        self.tell(match (self.stale_at, reply) {
            // No renewal is answered so: it came too late, and was made nothing of.
            (Some(stale_at), Reply::Done) => Err(ExecuteError::NotExecuted(self.timeout(stale_at))),
            (_, reply) => Ok(reply),
        });
    }

    fn timeout(&self, at: BootInstant) -> Unavailable {
        Unavailable::Timeout { waited: at - self.asked }
    }

    /// A caller that is gone has no deadline: dropping the call does not take its command back.
    fn is_overdue(&self, now: BootInstant) -> bool {
        self.deadline <= now && self.answer.as_ref().is_some_and(|answer| !answer.is_closed())
    }
}

/// The batch a lane has in flight.
#[derive(Debug)]
struct Flight {
    serial: u64,
    /// One for each command.
    callers: Vec<Caller>,
    /// Set where the machine waits for another serial.
    gap: Option<u64>,
}

/// What a batch is made of.
#[derive(Debug, Default)]
pub(super) struct Taken {
    pub(super) commands: Vec<Command>,
    /// The place of each renewal among them, and when it is too old.
    pub(super) renewals: Vec<(usize, BootInstant)>,
    /// When the first renewal was asked for.
    pub(super) renewed: Option<BootInstant>,
}

#[derive(Debug, Default)]
struct State {
    /// In the order they were asked.
    waiting: VecDeque<Pending>,
    /// Taken out by the apply that answers it.
    flight: Option<Flight>,
    is_closed: bool,
}

#[derive(Debug)]
pub(super) struct Lane {
    /// How many commands wait in this lane and those it shares a bound with.
    count: Arc<AtomicUsize>,
    state: Mutex<State>,
    /// Raised when something waits.
    pub(super) filled: Notify,
    /// Raised when the flight has landed.
    landed: Notify,
}

impl Lane {
    pub(super) fn new(count: Arc<AtomicUsize>) -> Self {
        Self { count, state: Mutex::default(), filled: Notify::new(), landed: Notify::new() }
    }

    /// Commands that wait here.
    pub(super) fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }

    /// Commands that wait here and in the lanes that it shares a bound with.
    pub(super) fn shared_len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Has a command wait, unless `waiting_max` do.
    pub(super) fn push(&self, pending: Pending, waiting_max: usize) -> Result<(), Unavailable> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(shutting_down());
        }
        let waiting = self.count.fetch_add(1, Ordering::Relaxed);
        if waiting >= waiting_max {
            self.count.fetch_sub(1, Ordering::Relaxed);
            return Err(Unavailable::Overloaded { waiting });
        }
        state.waiting.push_back(pending);
        drop(state);
        self.filled.notify_one();
        Ok(())
    }

    /// When a batch has to go: `None` = nothing waits, `Some(None)` = now, else at that instant.
    pub(super) fn due(&self) -> Option<Option<BootInstant>> {
        let mut first = None;
        for one in &self.state.lock().waiting {
            // Under load the first that waits is one that does not ride.
            let Some(until) = one.caller.rides_until else { return Some(None) };
            first = Some(first.map_or(until, |first: BootInstant| first.min(until)));
        }
        first.map(Some)
    }

    /// Takes the commands of the next batch, which is in flight from here on.
    pub(super) fn take(&self, serial: u64, now: BootInstant) -> Option<Taken> {
        let mut state = self.state.lock();
        let most = state.waiting.len().min(BATCH_COMMANDS_MAX);
        let mut taken = Taken { commands: Vec::with_capacity(most), ..Taken::default() };
        let (mut callers, mut bytes) = (Vec::with_capacity(most), 0);
        while let Some(next) = state.waiting.front() {
            let is_full = callers.len() >= most || bytes + next.caller.weight > BATCH_BYTES_MAX;
            if is_full && !callers.is_empty() {
                break;
            }
            let Some(Pending { command, mut caller }) = state.waiting.pop_front() else { break };
            self.count.fetch_sub(1, Ordering::Relaxed);
            if caller.is_overdue(now) || caller.stale_at.is_some_and(|stale_at| now > stale_at) {
                caller.tell(Err(ExecuteError::NotExecuted(caller.timeout(now))));
                continue;
            }
            if let Some(stale_at) = caller.stale_at {
                taken.renewals.push((callers.len(), stale_at));
                taken.renewed = Some(taken.renewed.unwrap_or(caller.asked).min(caller.asked));
            }
            bytes += caller.weight;
            taken.commands.push(command);
            callers.push(caller);
        }
        if callers.is_empty() {
            return None;
        }
        state.flight = Some(Flight { serial, callers, gap: None });
        Some(taken)
    }

    /// Has the commands of a batch that no leader took wait again, before all others. `false` if it has landed.
    pub(super) fn put_back(&self, commands: Vec<Command>) -> bool {
        let mut state = self.state.lock();
        let Some(flight) = state.flight.take() else { return false };
        self.count.fetch_add(commands.len(), Ordering::Relaxed);
        for (command, caller) in commands.into_iter().zip(flight.callers).rev() {
            state.waiting.push_front(Pending { command, caller });
        }
        self.filled.notify_one();
        true
    }

    /// Tells the callers whose deadline has passed, with `why` if a reason is known. Returns the next deadline.
    pub(super) fn expire(&self, now: BootInstant, why: Option<&Unavailable>) -> BootInstant {
        let mut next = BootInstant::never();
        let mut expire = |caller: &mut Caller, error: fn(Unavailable) -> ExecuteError| {
            let is_overdue = caller.is_overdue(now);
            if is_overdue {
                caller.tell(Err(error(why.cloned().unwrap_or_else(|| caller.timeout(now)))));
            } else if caller.deadline > now {
                next = next.min(caller.deadline);
            }
            is_overdue
        };
        let mut state = self.state.lock();
        let before = state.waiting.len();
        state.waiting.retain_mut(|one| !expire(&mut one.caller, ExecuteError::NotExecuted));
        self.count.fetch_sub(before - state.waiting.len(), Ordering::Relaxed);
        for caller in state.flight.iter_mut().flat_map(|flight| &mut flight.callers) {
            expire(caller, ExecuteError::OutcomeUnknown);
        }
        next
    }

    /// Tells all callers, and takes no more.
    pub(super) fn close(&self) {
        let closed = State { is_closed: true, ..State::default() };
        let State { waiting, flight, .. } = std::mem::replace(&mut *self.state.lock(), closed);
        self.count.fetch_sub(waiting.len(), Ordering::Relaxed);
        for mut one in waiting {
            one.caller.tell(Err(ExecuteError::NotExecuted(shutting_down())));
        }
        for mut caller in flight.into_iter().flat_map(|flight| flight.callers) {
            caller.tell(Err(ExecuteError::OutcomeUnknown(shutting_down())));
        }
    }

    /// The serial of the batch in flight.
    pub(super) fn in_flight(&self) -> Option<u64> {
        self.state.lock().flight.as_ref().map(|flight| flight.serial)
    }

    /// Answers the callers of a batch.
    pub(super) fn land(&self, serial: u64, reply: BatchReply) {
        let mut state = self.state.lock();
        let Some(flight) = state.flight.as_mut().filter(|flight| flight.serial == serial) else {
            return;
        };
        if let BatchReply::Gap { next } = reply {
            // Nothing ran; the lane sends it again under the serial the machine waits for.
            flight.gap = Some(next);
            flight.serial = next;
            return;
        }
        let Some(Flight { mut callers, .. }) = state.flight.take() else { return };
        drop(state);
        match reply {
            BatchReply::Applied(replies) => {
                callers.iter_mut().zip(replies).for_each(|(caller, reply)| caller.reply(reply));
            }
            BatchReply::Superseded { boot } => {
                let why = format!(
                    "this node's data directory was reopened by another process (boot {boot})"
                );
                for caller in &mut callers {
                    let not = Unavailable::NotServing { why: why.clone() };
                    caller.tell(Err(ExecuteError::NotExecuted(not)));
                }
            }
            BatchReply::Forgotten | BatchReply::Gap { .. } => {
                for caller in &mut callers {
                    let lost = Unavailable::NotServing {
                        why: "the result of the command is no longer available".into(),
                    };
                    caller.tell(Err(ExecuteError::OutcomeUnknown(lost)));
                }
            }
        }
        self.landed.notify_one();
    }

    /// Returns once nothing is in flight.
    pub(super) async fn gone(&self) {
        loop {
            let landed = self.landed.notified();
            if self.in_flight().is_none() {
                return;
            }
            landed.await;
        }
    }

    pub(super) fn gap(&self) -> Option<u64> {
        self.state.lock().flight.as_mut().and_then(|flight| flight.gap.take())
    }
}
