//! The machine, fed by the log.
//!
//! Problem: the machine must answer tens of thousands of commands a second, and be there again
//! after a crash. Idea: it lives in memory and is the authority; the log on disk is the truth it
//! can be rebuilt from; and a *save point* of it on disk, written now and then by another thread, and the
//! snapshot file, shorten the rebuilding.
//!
//! ```text
//!   committed entries ──► apply: lock · machine · unlock ──► hook: answers, effects
//!                            │ sometimes                ╲──► applied (watch)
//!                            ▼
//!                  save → state/      freeze → snapshots/ and the hashes of state marks
//! ```
//!
//! Invariants:
//! - While applying, nothing is written to the disk. Only replies and the change of a chat's key read from it.
//! - A save point, a snapshot and a mark are of the state between two entries.
//! - A restart begins from the newer of save point and snapshot; openraft purges the log only up to a
//!   snapshot, which is synced before it is announced, so the log reaches back far enough. Where it
//!   does not, the node is quarantined.
//! - The hook hears of every entry this node applies once, in log order, before the next one is
//!   applied.

pub(crate) mod batching;
pub(crate) mod disk;
pub(crate) mod failed;
pub(crate) mod mark;
pub(crate) mod opening;
pub(crate) mod pages;
pub(crate) mod records;
pub(crate) mod replica;
pub(crate) mod rewrite;
pub(crate) mod saver;
pub(crate) mod spill;
pub(crate) mod staged;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, RwLock};

use super::data_dir::DataDir;
use super::disk_space::DiskSpace;
use super::files::OpenError;
use super::log::LogStore;
use super::retention::Build;
use super::snapshot;
use super::snapshot::{Snapshot, Snapshots};
use crate::codec::Kind;
use crate::machine::{Batch, Effect, Frozen, LEVEL, Machine};
use crate::raft::proposals::applied::ApplyHook;
use crate::raft::timeline::{self, Stage};
use crate::raft::types::{
    Applied, LogId, Proposal, SnapshotFile, SnapshotMeta, StoredMembership, TypeConfig,
};
use crate::{codec, env, watch};
use batching::Waits;
use disk::{Disk, Opened};
use failed::Failed;
use mark::StateMark;
use opening::OpenedRecords;
use replica::Replica;
use rewrite::Rewrite;
use saver::{Ask, Saver, Scrubs};

#[cfg(test)]
use tokio::sync::oneshot;

/// How long a write that is under way may take once the store is being closed.
const CLOSE_WITHIN: Duration = Duration::from_secs(10);
/// State marks kept.
pub(crate) const MARKS_MAX: usize = 8;

/// Settings of a state store.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct StateOptions {
    /// Time between two save points.
    pub cut_every: Duration,
    /// Bytes of log between two save points, where that comes first.
    pub(crate) cut_bytes: u64,
    /// Time between two readings of all that is on disk.
    pub(crate) scrub_every: Duration,
    /// sled's cache.
    pub(crate) cache_bytes: u64,
    /// The level of commands that are understood.
    pub(crate) level: u32,
    /// Below so many bytes the file of the save points is never written anew for being too large.
    pub(crate) rewrite_above: u64,
    /// Whether there are save points at all; without, a restart begins from the last snapshot.
    pub(crate) saves: bool,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            cut_every: Duration::from_secs(30),
            cut_bytes: 64 << 20,
            scrub_every: Duration::from_secs(60 * 60),
            cache_bytes: 1 << 20,
            level: LEVEL,
            rewrite_above: 64 << 20,
            saves: true,
        }
    }
}

/// What a data directory has of the state. Reading it needs no log.
pub(crate) struct StoredState {
    options: StateOptions,
    snapshots: Arc<Snapshots>,
    /// Damage is dealt with once the log is open: a quarantine has to keep both as they were.
    records: Option<Result<Opened, Failed>>,
    scrubs: Arc<Scrubs>,
    waits: Waits,
}

impl StoredState {
    /// Blocking.
    pub(crate) fn read(
        dir: &DataDir,
        options: StateOptions,
        disk: Option<Arc<DiskSpace>>,
    ) -> Result<Self, OpenError> {
        let scrubs = Arc::new(Scrubs::default());
        let waits = Waits::new(disk, scrubs.stop.clone());
        let records = options
            .saves
            .then(|| Disk::open(dir.root(), options.cache_bytes, &waits))
            .transpose()?;
        let saved = records.iter().flatten().find_map(|opened| opened.state.as_ref());
        let snapshots = Snapshots::open(dir.root(), saved.and_then(|(at, _)| at.last_applied))?;
        let snapshots = Arc::new(snapshots);
        Ok(Self { options, snapshots, records, scrubs, waits })
    }
}

/// A state in memory. It outlives the store, and keeps of the directory only the file of its pages open.
#[derive(Clone, Debug)]
pub(crate) struct Memory(Arc<RwLock<Replica>>);

impl Memory {
    /// The state of a node that belongs to no group.
    pub(crate) fn empty() -> Self {
        Self(Arc::new(RwLock::new(Replica::empty())))
    }

    /// Reads the machine.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        look(&self.0.read().machine)
    }
}

/// The state store. Clones share it; the last one closes it.
#[derive(Clone, Debug)]
pub(crate) struct StateStore {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Read by everybody, written by apply (one entry at a time), by save points (for an instant) and by
    /// the installation of a snapshot.
    replica: Arc<RwLock<Replica>>,
    applied: watch::Sender<Option<LogId>>,
    /// Whether a session has ended that still leaves something.
    ending: watch::Sender<bool>,
    hook: Arc<dyn ApplyHook>,
    /// The last ones, oldest first.
    marks: Arc<Mutex<VecDeque<StateMark>>>,
    snapshots: Arc<Snapshots>,
    #[cfg(test)]
    flushed: Arc<Mutex<Option<LogId>>>,
    cut_bytes: u64,
    level: u32,
    /// Set once it met what a newer program wrote: from then on it applies nothing.
    halted: watch::Sender<Option<String>>,
    scrubs: Arc<Scrubs>,
    waits: Waits,
    /// Set to `None` to close.
    asks: Mutex<Option<mpsc::Sender<Ask>>>,
    saver: Mutex<Option<JoinHandle<()>>>,
    _dir: DataDir,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.scrubs.stop.store(true, Ordering::Relaxed);
        self.asks.lock().take();
        if let Some(saver) = self.saver.lock().take() {
            // A panic of the saver has ended the process already.
            let _ = saver.join();
        }
    }
}

impl StateStore {
    /// Opens the state of a data directory whose log is open. Blocking.
    pub(crate) fn open(
        dir: &DataDir,
        log: &LogStore,
        options: StateOptions,
        hook: Arc<dyn ApplyHook>,
        disk: Option<Arc<DiskSpace>>,
    ) -> Result<Self, OpenError> {
        Self::start(dir, log, hook, StoredState::read(dir, options, disk)?)
    }

    /// Begins from what was read, which the log has to reach. Blocking.
    pub(crate) fn start(
        dir: &DataDir,
        log: &LogStore,
        hook: Arc<dyn ApplyHook>,
        stored: StoredState,
    ) -> Result<Self, OpenError> {
        let root = dir.root();
        let StoredState { options, snapshots, records, scrubs, waits } = stored;
        let OpenedRecords { disk, state, passed_over } = match records {
            Some(first) => opening::find(dir, first, options.cache_bytes, &waits)?,
            None => OpenedRecords::default(),
        };
        let flushed = state.as_ref().and_then(|(at, _)| at.last_applied);
        let replica =
            opening::begin(root, state, passed_over, &snapshots, log.last_purged(), &waits)?;

        let (applied, _) = watch::channel(replica.last_applied);
        let (ending, _) = watch::channel(replica.machine.is_ending());
        hook.installed(&replica.machine);
        let replica = Arc::new(RwLock::new(replica));
        let flushed = Arc::new(Mutex::new(flushed));
        let (asks, asked) = mpsc::channel();
        let rewrite = Rewrite::new(root, options.cache_bytes, options.rewrite_above);
        let saver = options.saves.then(|| {
            let saver = Saver {
                replica: replica.clone(),
                disk,
                rewrite,
                waits: waits.clone(),
                flushed: flushed.clone(),
                every: options.cut_every,
                scrub_every: options.scrub_every,
                scrubs: scrubs.clone(),
                snapshots: snapshots.clone(),
                _dir: dir.clone(),
            };
            std::thread::Builder::new()
                .name("botmesh-state".to_owned())
                .spawn(move || saver.run(&asked))
                .map_err(OpenError::io(root, "starting the state thread"))
        });
        let saver = saver.transpose()?;
        let shared = Shared {
            replica,
            applied,
            ending,
            hook,
            marks: Arc::default(),
            snapshots,
            #[cfg(test)]
            flushed,
            cut_bytes: options.cut_bytes,
            level: options.level,
            halted: watch::channel(None).0,
            scrubs,
            waits,
            asks: Mutex::new(saver.is_some().then_some(asks)),
            saver: Mutex::new(saver),
            _dir: dir.clone(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Reads the machine. Short: applies wait meanwhile.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        look(&self.shared.replica.read().machine)
    }

    /// Up to where the newest snapshot goes, and how many bytes it has. A damaged one counts as none.
    pub(crate) fn snapshot(&self) -> Option<(u64, u64)> {
        let current = self.shared.snapshots.whole()?;
        Some((current.meta.last_log_id?.index, current.snapshot.bytes))
    }

    pub(crate) fn snapshots(&self) -> &Arc<Snapshots> {
        &self.shared.snapshots
    }

    /// The state without the store.
    pub(crate) fn memory(&self) -> Memory {
        Memory(self.shared.replica.clone())
    }

    /// The last entry applied.
    #[cfg(test)]
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        *self.shared.applied.borrow()
    }

    /// Tells whenever entries were applied: what a barrier waits on.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<LogId>> {
        self.shared.applied.subscribe()
    }

    /// Tells whether a session has ended that still leaves something, for entries to come to free.
    pub(crate) fn ending(&self) -> watch::Receiver<bool> {
        self.shared.ending.subscribe()
    }

    fn tell_ending(&self, now: bool) {
        self.shared.ending.send_if_modified(|ending| std::mem::replace(ending, now) != now);
    }

    /// Hashes of the state at recent marks (guarantee N4), oldest first.
    pub(crate) fn marks(&self) -> Vec<StateMark> {
        self.shared.marks.lock().iter().copied().collect()
    }

    /// Up to where the state on disk has come.
    #[cfg(test)]
    pub(crate) fn saved_log_id(&self) -> Option<LogId> {
        *self.shared.flushed.lock()
    }

    /// Save points now, and returns when the save point is durable.
    #[cfg(test)]
    pub(crate) async fn save(&self) {
        let (done, saved) = oneshot::channel();
        self.ask(Ask(Some(done)));
        // A closed store save points no more.
        let _ = saved.await;
    }

    /// Closes, without a last save point: writing it would take longer than applying again what came since
    /// the one before, and a node that is stopped and one that is killed begin alike. A save point that is
    /// under way is given up.
    pub(crate) async fn close(&self) {
        self.shared.scrubs.stop.store(true, Ordering::Relaxed);
        self.shared.asks.lock().take();
        let saver = self.shared.saver.lock().take();
        if let Some(saver) = saver {
            let joined = tokio::task::spawn_blocking(move || saver.join());
            match tokio::time::timeout(CLOSE_WITHIN, joined).await {
                Ok(Ok(Ok(()))) => {}
                Ok(_) => error!(
                    "the thread that saves the state did not stop cleanly; the next start replays \
                     unsaved changes from the log"
                ),
                // Nothing needs what it was about to write.
                Err(_) => {
                    error!(
                        "timed out saving the state at shutdown; the next start replays unsaved \
                         changes from the log"
                    )
                }
            }
        }
    }

    fn ask(&self, ask: Ask) {
        if let Some(asks) = &*self.shared.asks.lock() {
            // The receiver lives as long as this sender.
            let _ = asks.send(ask);
        }
    }

    /// Applies one entry that holds commands.
    fn apply_batch(&self, log_id: LogId, proposal: &Proposal) -> io::Result<()> {
        let mut batch = self.understand(log_id, proposal)?;
        batch.void_takeovers_outside(log_id.leader_id.term);
        let mut effects = Vec::new();
        let (reply, marked, ending) = {
            let mut replica = self.shared.replica.write();
            let reply = replica.machine.apply(log_id.index, &batch, &mut effects);
            replica.last_applied = Some(log_id);
            let marked = effects.contains(&Effect::Mark).then(|| replica.machine.freeze());
            self.count(&mut replica, proposal.0.len());
            (reply, marked, replica.machine.is_ending())
        };
        self.tell_ending(ending);
        if let Some(frozen) = marked {
            self.mark(log_id.index, frozen);
        }
        timeline::pass(Stage::Applied, Some(log_id));
        self.shared.hook.applied(log_id.index, &batch, reply, effects);
        Ok(())
    }

    /// Decodes an entry. A committed one that this program does not understand is never passed over,
    /// and nothing here is damaged either: the node halts until it is started as a newer version.
    fn understand(&self, log_id: LogId, proposal: &Proposal) -> io::Result<Batch> {
        let known = self.shared.level;
        let why = match codec::open::<Batch>(Kind::Batch, &proposal.0) {
            Ok(batch) if batch.level() <= known => return Ok(batch),
            Ok(batch) => format!("it requires protocol version {}", batch.level()),
            Err(error) => error.to_string(),
        };
        Err(self.halt(format!(
            "cannot apply committed entry {} (term {}): {why}; this program supports protocol \
             versions up to {known}. Install the newer version that the rest of the cluster runs \
             and start it on the same directory. No entry was skipped, so it resumes from this one",
            log_id.index, log_id.leader_id.term
        )))
    }

    /// Takes part no longer.
    fn halt(&self, why: String) -> io::Error {
        error!("halted: {why}");
        self.shared.halted.send_replace(Some(why.clone()));
        io::Error::new(io::ErrorKind::InvalidData, why)
    }

    /// Why it applies nothing any more, where that is so.
    pub(crate) fn halted(&self) -> Option<String> {
        self.shared.halted.borrow().clone()
    }

    /// How often the records on disk were read again, and how often they were not what had been
    /// written.
    pub(crate) fn scrubbed(&self) -> (u64, u64) {
        let Scrubs { done, faults, .. } = &*self.shared.scrubs;
        (done.load(Ordering::Relaxed), faults.load(Ordering::Relaxed))
    }

    /// Tells when it halts.
    pub(crate) fn watch_halted(&self) -> watch::Receiver<Option<String>> {
        self.shared.halted.subscribe()
    }

    /// Counts what was applied, and asks for a save point when it is enough.
    fn count(&self, replica: &mut Replica, bytes: usize) {
        let (before, bytes) = (replica.bytes_since_cut, bytes as u64 + 64);
        self.shared.snapshots.count(bytes);
        let loaded = replica.machine.take_loaded_bytes() as u64;
        replica.bytes_since_cut = before.saturating_add(bytes + loaded);
        if before < self.shared.cut_bytes && replica.bytes_since_cut >= self.shared.cut_bytes {
            self.ask(Ask(None));
        }
    }

    /// Hashes a state beside the applies that follow.
    fn mark(&self, index: u64, frozen: Frozen) {
        let marks = self.shared.marks.clone();
        // It only writes into memory it shares.
        env::aside(move || {
            let mark = StateMark { index, hash: frozen.hash() };
            let mut marks = marks.lock();
            let at = marks.partition_point(|known| known.index < index);
            marks.insert(at, mark);
            while marks.len() > MARKS_MAX {
                marks.pop_front();
            }
        });
    }

    pub(crate) fn snapshot_meta(&self) -> (SnapshotMeta, Frozen) {
        let replica = self.shared.replica.read();
        let meta = SnapshotMeta {
            last_log_id: replica.last_applied,
            last_membership: replica.membership.clone(),
        };
        (meta, replica.machine.freeze())
    }
}

impl RaftStateMachine<TypeConfig> for StateStore {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let replica = self.shared.replica.read();
        Ok((replica.last_applied, replica.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let log_id = entry.log_id;
            match entry.payload {
                EntryPayload::Normal(proposal) => self.apply_batch(log_id, &proposal)?,
                EntryPayload::Blank => self.shared.replica.write().last_applied = Some(log_id),
                EntryPayload::Membership(membership) => {
                    let mut replica = self.shared.replica.write();
                    replica.last_applied = Some(log_id);
                    replica.membership = StoredMembership::new(Some(log_id), membership);
                }
            }
            self.shared.applied.send_replace(Some(log_id));
            if let Some(responder) = responder {
                responder.send(Applied);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if !self.shared.snapshots.take_turn() && !force {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let (meta, state) = self.snapshot_meta();
        if self.shared.snapshots.is_large() {
            // A start begins from the newer of the two, and takes many times as long from a snapshot.
            self.ask(Ask(None));
        }
        let (snapshots, waits) = (self.shared.snapshots.clone(), self.shared.waits.clone());
        let _build = snapshots.retention.begin_build();
        Builder { snapshots, waits, meta, state, _build }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let (snapshots, waits) = (self.shared.snapshots.clone(), self.shared.waits.clone());
        let installing = meta.clone();
        let install = move || waits.write(|| snapshots.install(&installing, &snapshot, &waits));
        let machine = env::off_thread(install).await.map_err(io::Error::other)?;
        let machine = machine.map_err(|error| match snapshot::is_newer(&error) {
            true => self.halt(format!(
                "cannot read the leader's snapshot: {error}. Install the newer version that the \
                 rest of the cluster runs and start it on the same directory"
            )),
            false => error,
        })?;
        let ending = machine.is_ending();
        let before = {
            let mut replica = self.shared.replica.write();
            replica.last_applied = meta.last_log_id;
            replica.membership = meta.last_membership.clone();
            // Until the whole of it is on disk, a restart begins from the snapshot file.
            replica.detached = true;
            std::mem::replace(&mut replica.machine, machine)
        };
        // Freeing a large state takes a while, and nobody should wait for it.
        env::aside(move || drop(before));
        self.tell_ending(ending);
        self.shared.applied.send_replace(meta.last_log_id);
        self.shared.hook.installed(&self.shared.replica.read().machine);
        self.ask(Ask(None));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.shared.snapshots.current())
    }
}

/// A state held still, on its way into a file.
#[derive(Debug)]
pub(crate) struct Builder {
    snapshots: Arc<Snapshots>,
    waits: Waits,
    meta: SnapshotMeta,
    state: Frozen,
    _build: Build,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (snapshots, waits) = (self.snapshots.clone(), self.waits.clone());
        let (meta, state) = (self.meta.clone(), self.state.clone());
        let build = move || {
            waits.write_large(|| snapshots.bytes_to_build(&meta), || snapshots.build(&meta, &state))
        };
        env::off_thread(build).await.map_err(io::Error::other)?
    }
}
