//! A group in this process: one machine behind a mutex.
//!
//! Problem: a bot without replicas, and every test of one with replicas, needs the semantics of the
//! group without its disk, network and elections. Idea: run the same machine here and apply each
//! command inline, under one lock, as it is asked. What a Raft group does in an agreed order the
//! hub does in the order of the calls.
//!
//! Invariants:
//! * Effects leave in the order of the applies: they are handed out under the machine's lock.
//! * Sessions end by the hub's own clock, through the same `ExpireSession` a leader would propose;
//!   one task keeps the deadlines, and it ends with the hub.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::file_records::{self, FileKey};
use super::{
    BlobError, BlobId, Blobs, Deadlines, ExecuteError, Group, MemoryBlobs, PermitAnswer,
    PermitLedger, Unavailable, Wakeups,
};
use crate::clock::{BootInstant, Clock, SystemClock};
use crate::machine::{
    Batch, BatchReply, ClientId, Command, Effect, LEVEL, LEVEL_DURABLE_STEPS, Limits, Machine,
    Reply,
};
use crate::task;
use crate::types::{Incarnation, NodeId, Prefix};

/// An in-memory substitute for a cluster, within one process. Clones are handles to the same hub.
///
/// Bots whose coordinators share a hub behave like replicas in a Raft cluster. A bot without
/// coordination has a private hub. All data is lost when the process exits.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use botmesh::coordinator::{Coordinator, MemoryCoordinator};
/// use botmesh::group::MemoryHub;
/// let hub = MemoryHub::new();
/// let coordinator = MemoryCoordinator::new(&hub, "a");
/// coordinator.open().await.unwrap();
/// assert!(coordinator.try_lead("job:report").await.unwrap().is_some());
/// # })
/// ```
#[derive(Clone)]
pub struct MemoryHub {
    inner: Arc<Inner>,
}

struct Inner {
    clock: Arc<dyn Clock>,
    wakeups: Wakeups,
    /// The machine and what moves with it. A plain mutex: applies are short and never wait.
    state: Mutex<State>,
    /// Wakes the keeper when the earliest deadline changed.
    earlier: Arc<Notify>,
    /// The task that ends sessions. Started by the first session, since only then is there surely a
    /// runtime; ended with the hub.
    keeper: Mutex<Option<JoinHandle<()>>>,
    blobs: MemoryBlobs,
    /// The machine's protocol version.
    level: AtomicU32,
}

struct State {
    machine: Machine,
    deadlines: Deadlines,
    permits: PermitLedger,
    /// Index of the last entry applied.
    index: u64,
    effects: Vec<Effect>,
    /// When the next deadline of a chat can fire.
    next_deadline_ms: Option<u64>,
}

/// The hub as the sender of its batches: it has one lane, so a batch's serial follows from its
/// index.
const CLIENT: ClientId = ClientId { node: 0, boot: 1 };

/// How long after an expiry was refused it is tried again. The hub's own are never lost; one is
/// refused only where a renewal came first, which armed the deadline anew.
const EXPIRE_AGAIN: Duration = Duration::from_millis(100);

impl Default for MemoryHub {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for MemoryHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryHub").field("index", &self.inner.state.lock().index).finish()
    }
}

impl MemoryHub {
    /// Creates a hub with the default limits and the system clock.
    pub fn new() -> Self {
        Self::with(Limits::default(), SystemClock::shared())
    }

    /// Creates a hub with custom limits and the system clock.
    pub fn with_limits(limits: Limits) -> Self {
        Self::with(limits, SystemClock::shared())
    }

    /// Creates a hub with a custom clock. Pass a [`ManualClock`](crate::clock::ManualClock) to
    /// control when leases expire.
    pub fn with_clock(clock: impl Clock) -> Self {
        Self::with(Limits::default(), Arc::new(clock))
    }

    /// Creates a hub with custom limits and a custom clock.
    pub fn with(limits: Limits, clock: Arc<dyn Clock>) -> Self {
        // It has no older program to wait for.
        Self::at_level(LEVEL, limits, clock)
    }

    /// Creates a hub that behaves like a cluster in a rolling upgrade: its stores do not support
    /// [`Feature::DurableSteps`](crate::store::Feature::DurableSteps) until you call [`MemoryHub::upgrade`].
    pub fn before_upgrade(clock: impl Clock) -> Self {
        Self::at_level(LEVEL_DURABLE_STEPS - 1, Limits::default(), Arc::new(clock))
    }

    /// Completes the upgrade of a hub that was created with [`MemoryHub::before_upgrade`].
    pub fn upgrade(&self) {
        self.inner.apply(Command::RaiseLevel { level: LEVEL });
        self.inner.level.store(LEVEL, Ordering::Release);
    }

    fn at_level(level: u32, limits: Limits, clock: Arc<dyn Clock>) -> Self {
        let mut machine = Machine::new(limits);
        machine.raise_level(level);
        let state = State {
            machine,
            deadlines: Deadlines::new(),
            permits: PermitLedger::default(),
            index: 0,
            effects: Vec::new(),
            next_deadline_ms: None,
        };
        Self {
            inner: Arc::new(Inner {
                clock,
                wakeups: Wakeups::new(),
                state: Mutex::new(state),
                earlier: Arc::new(Notify::new()),
                keeper: Mutex::new(None),
                blobs: MemoryBlobs::default(),
                level: AtomicU32::new(level),
            }),
        }
    }

    /// Returns the number of entries applied so far. Compare it before and after an operation to
    /// count that operation's commits.
    pub fn applied(&self) -> u64 {
        self.inner.state.lock().index
    }

    /// Returns the hub as the trait object that stores and coordinators are built from.
    pub fn as_group(&self) -> Arc<dyn Group> {
        Arc::new(self.clone())
    }
}

impl Inner {
    /// Applies one command and hands out its effects.
    fn apply(&self, command: Command) -> Reply {
        let mut state = self.state.lock();
        let reply = self.apply_entry(&mut state, command);
        // As a leader does, until all is free that a large session has left.
        while state.machine.is_ending() {
            self.apply_entry(&mut state, Command::Noop);
        }
        reply
    }

    fn apply_entry(&self, state: &mut State, command: Command) -> Reply {
        let batch = Batch {
            client: CLIENT,
            lane: 0,
            serial: state.index,
            stamp_ms: self.clock.wall_ms(),
            commands: vec![command],
        };
        state.index += 1;
        let State { machine, deadlines, index, effects, next_deadline_ms, .. } = state;
        let reply = machine.apply(*index, &batch, effects);
        #[cfg(test)]
        machine.check_invariants();
        let effects = std::mem::take(effects);
        let before = std::mem::replace(next_deadline_ms, machine.next_deadline_ms());
        if deadlines.observe(&effects, self.clock.now()) || before != *next_deadline_ms {
            self.earlier.notify_one();
        }
        // Under the lock: the next apply's effects must not overtake these.
        self.wakeups.dispatch(effects);
        match reply {
            BatchReply::Applied(mut replies) if replies.len() == 1 => replies.remove(0),
            // One lane, serials without a gap, one boot: every batch runs.
            other => unreachable!("the in-memory hub did not apply a batch of commands: {other:?}"),
        }
    }

    /// Ends the sessions whose time has come; answers when to look again.
    fn expire_due(&self) -> Option<BootInstant> {
        let due = self.state.lock().deadlines.take_due(self.clock.now(), EXPIRE_AGAIN);
        for (session, seq) in due {
            self.apply(Command::ExpireSession { session, seq });
        }
        self.state.lock().deadlines.next_due()
    }

    /// Takes over unresponsive sessions, and returns when to check again.
    fn take_over_due(&self) -> Option<BootInstant> {
        let due = {
            let State { machine, permits, .. } = &mut *self.state.lock();
            permits.due(machine, self.clock.now(), Duration::ZERO)
        };
        for (session, command) in due.takeovers {
            self.apply(command);
            self.state.lock().permits.resolve(session);
        }
        due.next_check.map(|after| self.clock.now() + after)
    }

    /// Fires the deadlines of chats that are due, and returns when the next one is.
    fn fire_due(&self) -> Option<BootInstant> {
        loop {
            let due_ms = self.state.lock().next_deadline_ms?;
            // In this order, a clock that jumps in between makes the result early and not late.
            let (now, now_ms) = (self.clock.now(), self.clock.wall_ms());
            if due_ms > now_ms {
                return Some(now + Duration::from_millis(due_ms - now_ms));
            }
            self.apply(Command::FireDeadlines);
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(keeper) = self.keeper.get_mut().take() {
            keeper.abort();
        }
    }
}

/// Ends sessions and fires the deadlines of chats, until the hub is gone.
async fn keep_deadlines(hub: Weak<Inner>, clock: Arc<dyn Clock>, earlier: Arc<Notify>) {
    loop {
        let next = hub.upgrade().map(|hub| [hub.take_over_due(), hub.expire_due(), hub.fire_due()]);
        let Some(next) = next else { return };
        let Some(next) = next.into_iter().flatten().min() else {
            earlier.notified().await;
            continue;
        };
        tokio::select! {
            biased;
            () = clock.sleep_until(next) => {}
            () = earlier.notified() => {}
        }
    }
}

#[async_trait]
impl Group for MemoryHub {
    fn node_id(&self) -> NodeId {
        CLIENT.node
    }

    fn clock(&self) -> &dyn Clock {
        &*self.inner.clock
    }

    async fn execute(
        &self,
        command: Command,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        if self.inner.clock.now() > deadline {
            return Err(ExecuteError::NotExecuted(Unavailable::Timeout { waited: Duration::ZERO }));
        }
        self.start_keeper();
        Ok(self.inner.apply(command))
    }

    async fn barrier(&self, _deadline: BootInstant) -> Result<(), Unavailable> {
        Ok(())
    }

    async fn permit(
        &self,
        session: Incarnation,
        _deadline: BootInstant,
    ) -> Result<PermitAnswer, Unavailable> {
        let State { machine, permits, .. } = &mut *self.inner.state.lock();
        let silence = permits.note(session, self.inner.clock.now());
        self.inner.earlier.notify_one();
        let answer = silence.map(|silence| PermitAnswer::of(machine, session, silence));
        Ok(answer.unwrap_or(PermitAnswer::Refused))
    }

    fn read(&self, look: &mut dyn FnMut(&Machine)) {
        look(&self.inner.state.lock().machine);
    }

    fn wakeups(&self) -> &Wakeups {
        &self.inner.wakeups
    }

    fn is_durable(&self) -> bool {
        false
    }

    fn command_level(&self) -> u32 {
        self.inner.level.load(Ordering::Acquire)
    }

    fn namespace_level(&self, _prefix: &Prefix) -> u32 {
        // Every replica runs in this process, so none is older.
        self.command_level()
    }

    fn blobs(&self) -> Option<&dyn Blobs> {
        Some(self)
    }
}

#[async_trait]
impl Blobs for MemoryHub {
    async fn keep(&self, prefix: &Prefix, id: BlobId, bytes: Bytes) -> Result<(), BlobError> {
        self.inner.blobs.keep(prefix, id, bytes, self.inner.clock.now());
        Ok(())
    }

    async fn load(&self, prefix: &Prefix, id: BlobId) -> Result<Option<Bytes>, BlobError> {
        Ok(self.inner.blobs.load(prefix, id))
    }

    async fn tend(&self, prefix: &Prefix, named: &BTreeSet<BlobId>) -> Result<(), BlobError> {
        let is_needed = |of: &Prefix, id| of != prefix || named.contains(&id);
        self.inner.blobs.retain(is_needed, self.inner.clock.now());
        Ok(())
    }

    async fn holds(&self, prefix: &Prefix, id: BlobId) -> bool {
        self.inner.blobs.load(prefix, id).is_some()
    }

    async fn maintain(&self) -> Result<bool, BlobError> {
        file_records::collect(self, &file_records::current(self).await?, Vec::new()).await?;
        let records = file_records::current(self).await?;
        let needed: BTreeSet<FileKey> = records.into_iter().map(|record| record.key).collect();
        let is_needed = |prefix: &Prefix, id| needed.contains(&FileKey::new(prefix, id));
        self.inner.blobs.retain(is_needed, self.inner.clock.now());
        Ok(true)
    }
}

impl MemoryHub {
    /// Starts the keeper where none runs: at the first command, and again where the runtime that
    /// ran it is gone.
    fn start_keeper(&self) {
        let mut keeper = self.inner.keeper.lock();
        if keeper.as_ref().is_none_or(JoinHandle::is_finished) {
            *keeper = Some(task::spawn(keep_deadlines(
                Arc::downgrade(&self.inner),
                self.inner.clock.clone(),
                self.inner.earlier.clone(),
            )));
        }
    }
}
