//! The thread that writes save points.
//!
//! Applying never writes to the disk. Every now and then this thread takes what changed,
//! under the machine's lock but without encoding anything, and writes it at its own pace. Between
//! two save points the log is the truth: a crash costs replaying it from the last save point.
//!
//! It writes in the background also to the scheduler: a save point of a busy node is a second of work, which
//! would be taken from the turns. What holds the machine's lock runs as everything else does.
//!
//! On a disk that is nearly full it waits, between two batches too: a save point can be done without, and the
//! room that is left is for the log. Where the disk fills within one batch, sled is let go, and the
//! records are written anew once there is room ([`super::rewrite`]).
//!
//! Nothing reads those records until a restart, so what a disk does to them meanwhile would be found
//! when they are needed. Hence the *scrub*: now and then they are all read again and compared with
//! the machine they were written from. What differs is written anew from memory. Bodies are not there:
//! if they are damaged, the process ends and the next one begins from snapshot and log. So the snapshot is
//! scrubbed, too, and soon after a start, which has not read it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use tokio::sync::oneshot;

use super::batching::Waits;
use super::disk::{Disk, SavedAt};
use super::failed::Failed;
use super::replica::Replica;
use super::rewrite::Rewrite;
use crate::machine::Frozen;
use crate::machine::stored::SavedPages;
use crate::memory;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::storage::files::fatal;
use crate::raft::storage::sled_db;
use crate::raft::storage::snapshot::Snapshots;
use crate::raft::types::LogId;

/// How much nicer what writes the state is: it gets a tenth of the share of what serves.
const BACKGROUND: i32 = 10;

/// Asks the saver for a save point, now; it may be waited for. With the last sender it ends.
pub(crate) struct Ask(pub(crate) Option<oneshot::Sender<()>>);

/// What scrubs have found.
#[derive(Debug, Default)]
pub(crate) struct Scrubs {
    /// How often all records were read.
    pub(crate) done: AtomicU64,
    /// How often they were not what had been written.
    pub(crate) faults: AtomicU64,
    /// The store is being closed: one that is under way is given up.
    pub(crate) stop: Arc<AtomicBool>,
}

pub(crate) struct Saver {
    pub(crate) replica: Arc<RwLock<Replica>>,
    /// `None` where it could not be opened, and once it has met a full disk: sled writes nothing more then.
    pub(crate) disk: Option<Disk>,
    pub(crate) rewrite: Rewrite,
    pub(crate) waits: Waits,
    /// Where the last save point is.
    pub(crate) flushed: Arc<Mutex<Option<LogId>>>,
    pub(crate) every: Duration,
    pub(crate) scrub_every: Duration,
    pub(crate) scrubs: Arc<Scrubs>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) _dir: DataDir,
}

impl Saver {
    pub(crate) fn run(mut self, asks: &Receiver<Ask>) {
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.serve(asks)));
        if ended.is_err() {
            fatal("the thread that saves the state panicked", &"see above");
        }
    }

    fn serve(&mut self, asks: &Receiver<Ask>) {
        let mut due = Instant::now() + self.every;
        let mut scrub_due = Instant::now() + self.scrub_every;
        let mut has_read_snapshot = false;
        loop {
            match asks.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(Ask(done)) => {
                    drop(self.save(false, done.is_some()));
                    // Whoever asked may have gone.
                    let _ = done.map(|done| done.send(()));
                }
                Err(RecvTimeoutError::Timeout) => drop(self.save(false, false)),
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if Instant::now() >= scrub_due {
                self.scrub();
                (scrub_due, has_read_snapshot) = (Instant::now() + self.scrub_every, false);
            }
            if !std::mem::replace(&mut has_read_snapshot, true) {
                let (snapshots, stop) = (self.snapshots.clone(), self.scrubs.stop.clone());
                self.writing(false, |_| snapshots.scrub(&stop));
            }
            sled_db::free_garbage();
            memory::collect();
            due = Instant::now() + self.every;
        }
    }

    /// Brings the disk up to the machine, at once where somebody waits. To `scrub`, also answers the
    /// machine as it is there now.
    fn save(&mut self, scrub: bool, hurry: bool) -> Option<(SavedAt, Frozen)> {
        if self.waits.are_over() || self.waits.is_short() {
            // What room is left is for the log. A restart replays more of it.
            return None;
        }
        let rewrites = self.rewrite.is_due(self.disk.as_ref(), &self.waits);
        if self.disk.is_none() && !rewrites {
            return None;
        }
        let (at, changes, whole, frozen) = {
            let mut replica = self.replica.write();
            let at = SavedAt {
                last_applied: replica.last_applied,
                membership: replica.membership.clone(),
            };
            if at.last_applied == *self.flushed.lock() && !replica.detached && !rewrites {
                return scrub.then(|| (at, replica.machine.freeze()));
            }
            replica.bytes_since_cut = 0;
            let (changes, frozen) = replica.machine.save_point_in_pages();
            // The records on disk are not what this machine grew from: they are replaced.
            let whole = std::mem::take(&mut replica.detached) || rewrites;
            (at, changes, whole, frozen)
        };
        let last_applied = at.last_applied;
        let (mut places, waits) = (self.rewrite.clone(), self.waits.clone());
        let saved = self.writing(hurry, |disk| match disk {
            disk if rewrites => places.write(disk, &frozen, at.clone(), &waits),
            Some(disk) => disk.save_state(&frozen, (!whole).then_some(&changes), at.clone()),
            // It would be written anew.
            None => Err(Failed::NoRoom),
        });
        self.rewrite = places;
        if rewrites && let Err(why) = &saved {
            // Whatever became of it: memory, log and snapshot have the state, and it is tried again.
            warn!(
                %why,
                "failed to save the state to disk; restarts are slower until a save succeeds"
            );
            // What changed since the last save point is not in records that stay.
            self.replica.write().detached = true;
            return None;
        }
        if !self.is_saved(saved) {
            return None;
        }
        *self.flushed.lock() = last_applied;
        scrub.then_some((at, frozen))
    }

    /// Whether it is. What failed for want of room is written anew once there is some: memory, log and
    /// snapshot have all of it. The rest of what is on the disk is left as it is, for a restart.
    fn is_saved(&mut self, saved: Result<SavedPages, Failed>) -> bool {
        match saved {
            Ok(pages) => {
                self.evict(pages);
                return true;
            }
            Err(_) if self.waits.are_over() => {}
            // sled panics here and there, so its words are not always to be had.
            Err(why @ Failed::Broken(_)) if !self.waits.is_short() => {
                fatal("saving the state failed", &why);
            }
            Err(why) => {
                warn!(
                    %why,
                    "failed to save the state; it will be rewritten when disk space is available"
                );
                self.disk = None;
            }
        }
        false
    }

    /// Takes the bodies that were saved out of memory, with applies in between.
    fn evict(&self, mut pages: SavedPages) {
        let mut replica = self.replica.write();
        while !replica.detached && !self.waits.are_over() && pages.evict_some(&mut replica.machine)
        {
            RwLockWriteGuard::bump(&mut replica);
        }
    }

    /// Works on the disk, behind everything else unless somebody waits for it. A thread of its own,
    /// because who has stepped back may not step forward again without privileges.
    fn writing<T: Send>(
        &mut self,
        hurry: bool,
        work: impl FnOnce(&mut Option<Disk>) -> T + Send,
    ) -> T {
        if hurry {
            return work(&mut self.disk);
        }
        // Where no thread can be had, it stays here to be done.
        let work = Mutex::new(Some(work));
        let disk = Mutex::new(&mut self.disk);
        let run = || work.lock().take().map(|work| work(&mut disk.lock()));
        let written = std::thread::scope(|scope| {
            let builder = std::thread::Builder::new().name("botmesh-save".to_owned());
            let behind = || {
                if let Err(error) = crate::platform::current().lower_thread_priority(BACKGROUND) {
                    debug!(
                        %error,
                        "failed to lower the thread priority; writing the state at normal priority"
                    );
                }
                run()
            };
            match builder.spawn_scoped(scope, behind).map(|thread| thread.join()) {
                Ok(Ok(written)) => written,
                Ok(Err(panic)) => std::panic::resume_unwind(panic),
                Err(error) => {
                    warn!(
                        %error,
                        "failed to start a background thread to write the state; writing it at \
                         normal priority"
                    );
                    run()
                }
            }
        });
        written.expect("the work runs on the background thread or inline")
    }

    /// Reads all records again; what is not as it was written is written anew.
    pub(crate) fn scrub(&mut self) {
        let Some((at, frozen)) = self.save(true, false) else { return };
        let closing = self.scrubs.clone();
        let compared = self.writing(false, |disk| {
            let Some(disk) = disk else { return Ok(None) };
            let found = disk.hash(&closing.stop)?;
            Ok(found.map(|hash| hash == frozen.hash()))
        });
        let why = match compared {
            // Nobody waits for the end of a scrub.
            Ok(None) => return,
            // The next save point finds that out too, and does something about it.
            Err(Failed::NoRoom) => return,
            Ok(Some(true)) => {
                self.scrubs.done.fetch_add(1, Ordering::Relaxed);
                return;
            }
            Ok(_) => "records are missing or out of date".to_owned(),
            Err(Failed::Broken(why)) => why,
            Err(why) => why.to_string(),
        };
        self.scrubs.done.fetch_add(1, Ordering::Relaxed);
        self.scrubs.faults.fetch_add(1, Ordering::Relaxed);
        error!(
            why,
            "the state on disk differs from what this node wrote; rewriting it from memory; check \
             the disk"
        );
        let written = self.writing(false, |disk| match disk {
            Some(disk) => {
                disk.pages.distrust();
                disk.save_state(&frozen, None, at)
            }
            None => Err(Failed::NoRoom),
        });
        self.is_saved(written);
    }
}
