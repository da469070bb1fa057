//! Free space on the disk (guarantee M4).
//!
//! Problem: sled poisons itself at the first ENOSPC, and a node that found out that way can only
//! die. Idea: look at the free space before it is gone. Below a low-water mark the node is *short*:
//! it takes no entries and proposes none, and hands leadership on; when there is room again it goes
//! on where it was, without a restart. A *ballast* file keeps some room back for what is under way
//! when others fill the disk faster than this is looked at: it is removed as soon as the node is
//! short, and made anew when there is room for it and for the mark.
//!
//! A node that is started on a full disk waits for room before it opens anything: opening writes too, and
//! one that ended instead, or took what it cannot open for damaged, would be of no help to anybody.
//!
//! A disk that hangs is the other kind: what the leader wrote is committed by the others, and what it
//! has to answer for itself (a vote, its own part of a majority) never comes. Such a leader hands
//! leadership on too.
//!
//! Invariants: a short node still answers heartbeats and votes, so it costs the group no election;
//! it never leads by choice; what it had taken before is written in the room that the mark left.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};

use super::files;
use super::files::OpenError;
use crate::env;
use crate::group::Unavailable;
use crate::permissions;
use crate::raft::error::NodeError;

/// Between two looks at the disk.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The ballast's part of the mark.
const BALLAST_PART: u64 = 4;
/// What opening log and state writes, at most: the rest of a segment each, and what only the log's tail had.
const OPENING_BYTES: u64 = 16 << 20;
/// Between two tries to open a directory on a full disk.
const OPEN_AGAIN: Duration = Duration::from_secs(1);
/// Between two warnings of that.
const WAITS_AGAIN: u32 = 60;

/// What is known of the disk below a data directory.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    root: PathBuf,
    /// Free bytes below which the node is short; 0 = it never is.
    low_water: u64,
    /// Free bytes at the last look while it is short; `u64::MAX` while it is not.
    short: AtomicU64,
    /// Whether a file was too large for the disk when one was asked about last.
    refused: AtomicBool,
    /// Held while the ballast is made or removed.
    ballast: Mutex<()>,
}

impl DiskSpace {
    /// Looks once: a directory on a full disk is opened short. Blocking.
    pub(crate) fn new(root: &Path, low_water: u64) -> Self {
        let disk = Self {
            root: root.to_owned(),
            low_water,
            short: AtomicU64::new(u64::MAX),
            refused: AtomicBool::new(false),
            ballast: Mutex::new(()),
        };
        disk.look();
        disk
    }

    /// Refuses to open anything where there is no room even with the ballast gone. Blocking, briefly.
    pub(crate) fn to_open(&self) -> Result<(), OpenError> {
        let needed = self.ballast_bytes().min(OPENING_BYTES);
        if self.look() && self.free().is_ok_and(|free| free < needed) {
            return Err(OpenError::full(&self.root, "opening the data directory"));
        }
        Ok(())
    }

    fn ballast_path(&self) -> PathBuf {
        ballast_path(&self.root)
    }

    fn ballast_bytes(&self) -> u64 {
        self.low_water / BALLAST_PART
    }

    /// Free bytes, for one without privileges.
    fn free(&self) -> io::Result<u64> {
        files::free_bytes(&self.root)
    }

    /// What has to be free: out of it again only with some to spare, or a node on the edge would do
    /// nothing else.
    fn enough(&self) -> u64 {
        if self.is_short() { self.low_water / 2 * 3 } else { self.low_water }
    }

    /// Looks at the disk and says whether the node is short. Blocking, briefly.
    pub(crate) fn look(&self) -> bool {
        if self.low_water == 0 {
            return false;
        }
        let free = match self.free() {
            Ok(free) => free,
            Err(error) => {
                warn!(
                    %error,
                    "failed to read the free disk space of {}; using the previous measurement",
                    self.root.display()
                );
                return self.is_short();
            }
        };
        let is_short = free < self.enough();
        let was_short = self.is_short();
        self.short.store(if is_short { free } else { u64::MAX }, Ordering::Release);
        if is_short && !was_short {
            error!(
                free, needed = self.enough(), dir = %self.root.display(),
                "the disk is nearly full, so this node rejects log entries and gives up \
                 leadership; it resumes automatically once you free some disk space"
            );
        } else if was_short && !is_short {
            info!(
                free,
                dir = %self.root.display(),
                "enough disk space is available again"
            );
        }
        self.keep_ballast(is_short, free);
        is_short
    }

    fn keep_ballast(&self, is_short: bool, free: u64) {
        let _one = self.ballast.lock();
        let path = self.ballast_path();
        let is_there = fs::metadata(&path).is_ok_and(|found| found.len() == self.ballast_bytes());
        let kept = if is_short {
            match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            }
        } else if !is_there && free > self.low_water / 2 * 3 + self.ballast_bytes() {
            self.make_ballast(&path)
        } else {
            Ok(())
        };
        if let Err(error) = kept {
            warn!(
                %error,
                "failed to update {}, the file that reserves disk space for emergencies",
                path.display()
            );
        }
    }

    fn make_ballast(&self, path: &Path) -> io::Result<()> {
        let file = permissions::create(path)?;
        let made = fallocate(&file, FallocateFlags::empty(), 0, self.ballast_bytes());
        if made.is_err() {
            // A file system that reserves nothing: a file with holes would keep nothing back.
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Returns once there is room, or `or` says that this no longer matters. For what can wait: each
    /// look is at the disk itself, which others may fill between two of the node's. Blocking.
    pub(crate) fn wait(&self, or: impl Fn() -> bool) {
        while !or() && self.look() {
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Whether the node stays above its low-water mark after writing `bytes`.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        // If the free space is unknown, the write itself finds out.
        self.free().map_or(true, |free| free >= self.low_water.saturating_add(bytes))
    }

    /// Whether writing `bytes` leaves enough for the log entries in flight, even if the node becomes short.
    pub(crate) fn can_write(&self, bytes: u64) -> bool {
        self.free().map_or(true, |free| free >= (self.low_water / 8).saturating_add(bytes))
    }

    /// Whether so many bytes more would leave the node far from short.
    pub(crate) fn is_there_for(&self, bytes: u64) -> bool {
        let kept = self.low_water.saturating_mul(2).saturating_add(self.ballast_bytes());
        self.free().is_ok_and(|free| free > kept.saturating_add(bytes))
    }

    /// Whether a file of about so many bytes leaves the node enough. Where it does not, says so once, until
    /// another does. Blocking, briefly.
    pub(crate) fn bears(&self, what: &str, bytes: u64) -> bool {
        let needed = self.low_water.saturating_add(bytes);
        let bears = bytes == 0 || self.low_water == 0 || self.fits(bytes);
        if !self.refused.swap(!bears, Ordering::Relaxed) && !bears {
            warn!(
                bytes, needed, dir = %self.root.display(),
                "not enough disk space for {what}; free some disk space"
            );
        }
        bears
    }

    /// Whether it takes no entries now.
    pub(crate) fn is_short(&self) -> bool {
        self.short.load(Ordering::Acquire) != u64::MAX
    }

    /// Why this node does not serve, where its disk is the reason.
    pub(crate) fn unavailable_reason(&self) -> Option<Unavailable> {
        let free = self.short.load(Ordering::Acquire);
        (free != u64::MAX).then(|| Unavailable::NotServing {
            why: format!(
                "the disk is nearly full: {} MiB free at {}, {} MiB required; the node resumes \
                 automatically once you free some disk space",
                free >> 20,
                self.root.display(),
                self.enough() >> 20
            ),
        })
    }
}

/// How many bytes the files below a directory have. What cannot be looked at counts for nothing.
pub(crate) fn bytes_below(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

fn ballast_path(root: &Path) -> PathBuf {
    root.join("ballast")
}

/// Does what opens a data directory or something in it, off the runtime. Where only room lacks it waits
/// for some and does it again, for as long as this is polled.
pub(crate) async fn opened<T: Send + 'static>(
    root: &Path,
    open: impl Fn() -> Result<T, OpenError> + Clone + Send + 'static,
) -> Result<T, NodeError> {
    let mut tries = 0u32;
    loop {
        match env::off_thread(open.clone()).await {
            Ok(Err(error)) if error.is_full() => {
                if tries.is_multiple_of(WAITS_AGAIN) {
                    error!(%error, "the node is paused until disk space is available");
                }
                tries += 1;
                // DiskSpace is kept back for this, too. Whoever opens the directory makes it anew.
                let _ = fs::remove_file(ballast_path(root));
                tokio::time::sleep(OPEN_AGAIN).await;
            }
            Ok(done) => return Ok(done?),
            Err(error) => return Err(NodeError::Raft(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m4_a_node_is_short_below_the_mark_and_gives_its_ballast_up() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskSpace::new(dir.path(), 1 << 20);
        assert!(!disk.is_short());
        assert_eq!(disk.unavailable_reason(), None);
        let ballast = fs::metadata(dir.path().join("ballast")).unwrap();
        assert_eq!(ballast.len(), 1 << 18);

        // No disk has as much.
        let disk = DiskSpace::new(dir.path(), 1 << 60);
        assert!(disk.is_short());
        assert!(!dir.path().join("ballast").exists());
        let why = disk.unavailable_reason().unwrap().to_string();
        assert!(why.contains("nearly full") && why.contains("free some disk space"), "{why}");

        let disk = DiskSpace::new(dir.path(), 0);
        assert!(!disk.is_short());
        assert!(!dir.path().join("ballast").exists());
    }

    #[test]
    fn m4_a_file_has_to_leave_the_node_enough() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskSpace::new(dir.path(), 1 << 20);
        assert!(disk.bears("a file", 1));
        assert!(!disk.bears("a file", 1 << 60), "no disk has as much");
        let unwatched = DiskSpace::new(dir.path(), 0);
        assert!(unwatched.bears("a file", 1 << 60));
    }

    #[test]
    fn the_bytes_of_files_count_wherever_they_lie() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("p-a")).unwrap();
        fs::write(dir.path().join("p-a/one"), [0_u8; 5]).unwrap();
        fs::write(dir.path().join("two"), [0_u8; 7]).unwrap();
        assert_eq!(bytes_below(dir.path()), 12);
        assert_eq!(bytes_below(&dir.path().join("none")), 0);
    }
}
