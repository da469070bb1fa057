//! Turns a backup, or a surviving member's directory, into the first node of a new cluster.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};

use super::Contents;
use super::seed::seed;
use crate::group::file_records::FileKey;
use crate::machine::{Batch, BatchReply, Effect, Machine};
use crate::permissions;
use crate::raft::error::NodeError;
use crate::raft::node::shared::blocking;
use crate::raft::proposals::applied::ApplyHook;
use crate::raft::storage::data_dir::{DataDir, KnownPeer, take_lock};
use crate::raft::storage::files::{self, OpenError};
use crate::raft::storage::log::{LogOptions, LogStore};
use crate::raft::storage::replacement::{self, RECOVER_DRAFT, RESTORE_DRAFT};
use crate::raft::storage::state::{StateOptions, StateStore};
use crate::raft::types::LogId;

/// Entries applied at once.
const PAGE: u64 = 1_024;

/// The result of [`restore`] or [`recover`].
#[derive(Clone, Debug)]
pub struct Restored {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// The index of the last log entry that was restored.
    pub last: u64,
    /// The members of the previous cluster, if known.
    pub peers: Vec<KnownPeer>,
}

fn failed(dir: &Path, doing: &'static str) -> impl FnOnce(io::Error) -> NodeError {
    move |error| NodeError::Open(OpenError::io(dir, doing)(error))
}

fn no_data() -> NodeError {
    NodeError::Options("there is no data to restore: the log is empty".to_owned())
}

fn no_member(dir: &Path) -> NodeError {
    let dir = dir.display();
    NodeError::Options(format!("{dir} does not belong to a cluster member; check --dir"))
}

/// Makes a draft private, and gives it to the owner of the data directory.
fn hand_over(dir: &Path, draft: &Path) -> io::Result<()> {
    // A file system without modes is still usable, and the node warns about it.
    let _ = permissions::restrict_tree(draft);
    replacement::give_to_owner(dir, draft)
}

/// A locked directory that a restore writes to. Unless the restore completes, it is left as it was found.
struct Target {
    dir: PathBuf,
    was_created: bool,
    is_complete: bool,
    _lock: File,
}

impl Target {
    fn claim(dir: &Path) -> Result<Self, NodeError> {
        let check_empty = || match replacement::obstacle_to_restore(dir) {
            Ok(None) => Ok(()),
            Ok(Some(name)) => Err(NodeError::Options(format!(
                "{} is not empty: it contains {}; choose a new --dir or move its contents away",
                dir.display(),
                name.display()
            ))),
            Err(error) => Err(failed(dir, "reading the directory")(error)),
        };
        let was_created = !dir.exists();
        let created = permissions::create_dir_all(dir)
            .and_then(|()| if was_created { files::sync_dir(&dir.join("..")) } else { Ok(()) });
        created.map_err(failed(dir, "creating the directory"))?;
        check_empty()?;
        let lock = take_lock(dir, "restore")?;
        // Another process may have had the lock meanwhile.
        check_empty()?;
        let target = Self { dir: dir.to_owned(), was_created, is_complete: false, _lock: lock };
        replacement::give_to_owner(dir, &dir.join("lock"))
            .and_then(|()| replacement::discard_restore(dir))
            .and_then(|()| files::create_dir(&target.draft()))
            .and_then(|()| replacement::give_to_owner(dir, &target.draft()))
            .map_err(failed(dir, "preparing the directory"))?;
        Ok(target)
    }

    fn draft(&self) -> PathBuf {
        self.dir.join(RESTORE_DRAFT)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        // The caller reports why the restore failed, and the next restore removes what is left.
        if !self.is_complete && replacement::discard_restore(&self.dir).is_ok() {
            let _ = fs::remove_file(self.dir.join("lock"));
            if self.was_created {
                let _ = fs::remove_dir(&self.dir);
            }
        }
    }
}

/// A verified backup that is ready to become a data directory.
#[doc(hidden)]
pub struct Unpacked {
    contents: Contents,
    target: Target,
}

impl Unpacked {
    #[inline(never)] // Boxed, so that this crate compiles it.
    pub fn from_file<'a>(
        backup: &'a Path,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<Self, NodeError>> {
        Box::pin(async move {
            let target = Target::claim(dir)?;
            let backup = backup.to_owned();
            blocking(move || {
                let contents = super::read(&backup, Some(&target.draft()));
                let contents = contents.map_err(OpenError::io(&backup, "reading the backup"))?;
                Ok(Self { contents, target })
            })
            .await
        })
    }

    /// Returns the members that the cluster had when the backup was taken.
    pub fn members(&self) -> Vec<KnownPeer> {
        let nodes = self.contents.meta.last_membership.membership().nodes();
        let members = nodes.map(|(&node_id, peer)| KnownPeer {
            node_id,
            name: peer.name.clone(),
            address: peer.address.clone(),
        });
        members.collect()
    }

    /// Returns the stored files that the backup lacks.
    pub fn missing(&self) -> &[FileKey] {
        &self.contents.missing
    }

    #[inline(never)] // Boxed, so that this crate compiles it.
    pub fn install<'a>(
        self,
        peer: (&'a str, &'a str),
    ) -> BoxFuture<'a, Result<Restored, NodeError>> {
        Box::pin(async move {
            let peers = self.members();
            let Self { contents, mut target } = self;
            let last = contents.meta.last_log_id.ok_or_else(no_data)?;
            let cluster_id = seed(&target.draft(), last, contents.machine, peer).await?;
            blocking(move || {
                let (dir, draft) = (target.dir.clone(), target.draft());
                let installed =
                    hand_over(&dir, &draft).and_then(|()| replacement::install(&dir, &draft));
                target.is_complete = installed.is_ok();
                drop(target);
                installed.map_err(OpenError::io(&dir, "installing the restored data"))
            })
            .await?;
            Ok(Restored { cluster_id: cluster_id.to_string(), last: last.index, peers })
        })
    }
}

/// Creates a new cluster from a backup, with `dir` as the data directory of its first node. `peer`
/// is that node's name and cluster address.
///
/// `dir` may be a mount point or a symbolic link, and keeps its owner and mode. Unlike the `restore`
/// subcommand, this function does not check that the old cluster has stopped.
///
/// # Errors
///
/// Fails if `dir` exists and is not empty, or if the backup cannot be read.
pub async fn restore(backup: &Path, dir: &Path, peer: (&str, &str)) -> Result<Restored, NodeError> {
    Unpacked::from_file(backup, dir).await?.install(peer).await
}

/// Creates a new cluster from the data directory of a surviving member. `peer` is the new node's
/// name and cluster address.
///
/// The new cluster includes every entry in the node's log. The old data is kept in
/// `DIR.before-recover`, or inside `dir` if it cannot be moved there.
///
/// # Errors
///
/// Fails if `dir` is in use or does not belong to a cluster member.
pub async fn recover(dir: &Path, peer: (&str, &str)) -> Result<Restored, NodeError> {
    Ok(recover_keeping(dir, peer).await?.0)
}

/// Like [`recover`], and also returns where the old data is.
#[inline(never)] // Boxed, so that this crate compiles it.
#[doc(hidden)]
pub fn recover_keeping<'a>(
    dir: &'a Path,
    peer: (&'a str, &'a str),
) -> BoxFuture<'a, Result<(Restored, Option<PathBuf>), NodeError>> {
    Box::pin(async move {
        let root = dir.to_owned();
        // The outer error is that of the thread.
        let member = blocking(move || Ok(Survivor::open(&root))).await??;
        let peers = member.data.identity().ok_or_else(|| no_member(dir))?.peers;
        let data = member.data.clone();
        let (log, state) = blocking(move || {
            let log = LogStore::open(&data, LogOptions::default())?;
            let options = StateOptions { saves: true, ..StateOptions::default() };
            let state = StateStore::open(&data, &log, options, Arc::new(Nobody), None)?;
            Ok((log, state))
        })
        .await?;
        let replayed = replay(log.clone(), state.clone()).await;
        state.close().await;
        log.close().await;
        drop((log, state));
        let (last, machine) = replayed.map_err(failed(dir, "reading the log"))?;
        let last = last.ok_or_else(no_data)?;

        let draft = dir.join(RECOVER_DRAFT);
        files::create_dir(&draft)
            .and_then(|()| replacement::give_to_owner(dir, &draft))
            .map_err(failed(&draft, "creating the directory"))?;
        let cluster_id = seed(&draft, last, machine, peer).await?;
        let before = blocking(move || {
            let dir = member.data.root();
            let before = replacement::give_member_entries_to_owner(dir)
                .and_then(|()| hand_over(dir, &draft))
                .and_then(|()| replacement::commit_recovery(dir));
            let before = before.map_err(OpenError::io(dir, "installing the recovered data"))?;
            Ok(before.map(|before| move_beside(dir, before)))
        })
        .await?;
        Ok((Restored { cluster_id: cluster_id.to_string(), last: last.index, peers }, before))
    })
}

/// Moves the old data to `DIR.before-recover` if that name is free and on the same file system. Returns where it is.
fn move_beside(dir: &Path, before: PathBuf) -> PathBuf {
    let Some(name) = dir.file_name() else { return before };
    let beside = dir.with_file_name(format!("{}.before-recover", name.display()));
    if !beside.exists() && fs::rename(&before, &beside).is_ok() { beside } else { before }
}

/// The locked directory of a member. Opening it writes files, which are returned to the directory's owner afterwards.
struct Survivor {
    data: DataDir,
}

impl Survivor {
    fn open(dir: &Path) -> Result<Self, NodeError> {
        if !dir.join("identity").exists() && !replacement::is_recovery_pending(dir) {
            return Err(no_member(dir));
        }
        let member = Self { data: DataDir::open(dir, "recover")? };
        replacement::give_member_entries_to_owner(dir)
            .map_err(failed(dir, "restoring the owner"))?;
        Ok(member)
    }
}

impl Drop for Survivor {
    fn drop(&mut self) {
        let dir = self.data.root();
        let removed = replacement::remove(&dir.join(RECOVER_DRAFT));
        if let Err(error) = removed.and(replacement::give_member_entries_to_owner(dir)) {
            warn!(
                %error,
                "failed to remove the recovery's temporary files or restore file ownership in {}",
                dir.display()
            );
        }
    }
}

/// Applies the whole log, committed or not. Returns its last entry and the resulting state.
async fn replay(mut log: LogStore, mut state: StateStore) -> io::Result<(Option<LogId>, Machine)> {
    let last = log.get_log_state().await?.last_log_id.map_or(0, |last| last.index);
    let (applied, _) = state.applied_state().await?;
    let mut next = applied.map_or(0, |applied| applied.index + 1);
    while next <= last {
        let entries = log.try_get_log_entries(next..(next + PAGE).min(last + 1)).await?;
        let Some(end) = entries.last().map(|entry| entry.log_id.index) else { break };
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        state.apply(futures_util::stream::iter(entries)).await?;
        next = end + 1;
    }
    Ok((state.snapshot_meta().0.last_log_id, state.read(Machine::clone)))
}

/// Returns the other cluster members recorded in a data directory.
///
/// # Errors
///
/// Fails if `dir` is in use or does not belong to a cluster member.
pub fn known_peers(dir: &Path) -> Result<Vec<KnownPeer>, NodeError> {
    let identity = Survivor::open(dir)?.data.identity();
    Ok(identity.map_or_else(Vec::new, |identity| identity.peers))
}

/// Discards the replies and effects of replayed entries.
#[derive(Debug)]
struct Nobody;

impl ApplyHook for Nobody {
    fn applied(&self, _: u64, _: &Batch, _: BatchReply, _: Vec<Effect>) {}

    fn installed(&self, _: &Machine) {}
}
