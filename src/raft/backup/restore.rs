//! A directory that is the first and only member of a group of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use openraft::Membership;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};

use crate::env;
use crate::machine::{Batch, BatchReply, Effect, Frozen, Machine};
use crate::raft::error::NodeError;
use crate::raft::node::shared::blocking;
use crate::raft::proposals::applied::ApplyHook;
use crate::raft::storage::data_dir::{DataDir, Identity, KnownPeer};
use crate::raft::storage::files::OpenError;
use crate::raft::storage::log::{LogOptions, LogStore};
use crate::raft::storage::snapshot::Snapshots;
use crate::raft::storage::state::{StateOptions, StateStore};
use crate::raft::types::{Peer, SnapshotMeta, StoredMembership, Vote};
use crate::types::NodeId;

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

/// A name beside a directory: what is made there takes its place when it is whole.
fn beside(dir: &Path, what: &str) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!("{name}.{what}"))
}

/// A directory that is being made. Unless it has been given its name, nothing of it stays.
struct Draft(PathBuf);

impl Draft {
    fn new(path: PathBuf) -> Result<Self, NodeError> {
        // One that was killed has left its own.
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).map_err(failed(&path, "creating the directory"))?;
        Ok(Self(path))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Creates a new cluster from a backup, with `dir` as the data directory of its first node. `peer`
/// is that node's name and cluster address.
///
/// # Errors
///
/// Fails if `dir` exists and is not empty, or if the backup cannot be read.
pub async fn restore(backup: &Path, dir: &Path, peer: (&str, &str)) -> Result<Restored, NodeError> {
    let is_empty = fs::read_dir(dir).map_or(true, |mut found| found.next().is_none());
    if !is_empty {
        let why = format!(
            "{} is not empty; choose a new --dir or move the directory away",
            dir.display()
        );
        return Err(NodeError::Options(why));
    }
    let draft = Draft::new(beside(dir, "restoring"))?;
    let (from, to) = (backup.to_owned(), draft.0.clone());
    let (meta, machine) = env::off_thread(move || super::read(&from, Some(&to)))
        .await
        .map_err(|error| NodeError::Raft(error.to_string()))?
        .map_err(failed(backup, "reading the backup"))?;
    let restored = seed(&draft.0, &meta, &machine.freeze(), peer).await?;
    let _ = fs::remove_dir(dir);
    fs::rename(&draft.0, dir).map_err(failed(dir, "renaming the new data directory"))?;
    Ok(restored)
}

/// Creates a new cluster from a surviving node after permanent quorum loss. `peer` is the node's
/// name and cluster address.
///
/// The new cluster includes every entry in the node's log. The old data directory is kept next to
/// the new one.
///
/// # Errors
///
/// Fails if `dir` is in use or does not belong to a cluster member, or if the directory kept by an
/// earlier recovery still exists.
pub async fn recover(dir: &Path, peer: (&str, &str)) -> Result<Restored, NodeError> {
    let before = beside(dir, "before-recover");
    if before.exists() {
        let why =
            format!("{} is left over from an earlier recovery; move it away", before.display());
        return Err(NodeError::Options(why));
    }
    let (opened, peers) = {
        let root = dir.to_owned();
        let open = move || -> Result<_, OpenError> {
            let dir = DataDir::open(&root, "recover")?;
            let Some(identity) = dir.identity() else { return Ok(None) };
            let log = LogStore::open(&dir, LogOptions::default())?;
            let options = StateOptions { saves: true, ..StateOptions::default() };
            let state = StateStore::open(&dir, &log, options, Arc::new(Nobody), None)?;
            Ok(Some((log, state, identity)))
        };
        let opened = blocking(open).await?;
        let Some((log, state, identity)) = opened else {
            let why = format!("{} does not belong to a cluster member", dir.display());
            return Err(NodeError::Options(why));
        };
        ((log, state), identity.peers)
    };
    let (log, state) = opened;
    let (meta, frozen) =
        whole(log.clone(), state.clone()).await.map_err(failed(dir, "reading the log"))?;
    state.close().await;
    log.close().await;
    drop((log, state));
    let draft = Draft::new(beside(dir, "recovering"))?;
    let restored = seed(&draft.0, &meta, &frozen, peer).await?;
    fs::rename(dir, &before).map_err(failed(dir, "renaming the old data directory"))?;
    fs::rename(&draft.0, dir).map_err(failed(dir, "renaming the new data directory"))?;
    if before.join("blobs").exists() {
        fs::rename(before.join("blobs"), dir.join("blobs"))
            .map_err(failed(dir, "moving the stored files"))?;
    }
    Ok(Restored { peers, ..restored })
}

/// The state after the last entry of a log, whoever knows that entry besides.
async fn whole(mut log: LogStore, mut state: StateStore) -> io::Result<(SnapshotMeta, Frozen)> {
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
    Ok(state.snapshot_meta())
}

/// Writes a directory that knows this state and nobody else.
async fn seed(
    root: &Path,
    was: &SnapshotMeta,
    state: &Frozen,
    (name, address): (&str, &str),
) -> Result<Restored, NodeError> {
    let Some(last) = was.last_log_id else {
        return Err(NodeError::Options(
            "there is no data to restore: no log entry has been applied".to_owned(),
        ));
    };
    // Ids grow with the log, so that none is given twice.
    let node_id: NodeId = last.index + 1;
    let (path, state) = (root.to_owned(), state.clone());
    let (name, address) = (name.to_owned(), address.to_owned());
    let opened = blocking(move || -> Result<_, OpenError> {
        let dir = DataDir::open(&path, "restore")?;
        let nonce = dir.boot().join_nonce.as_u128();
        let peer = Peer { name: name.clone(), address, nonce, replaces: None };
        let nodes = BTreeMap::from([(node_id, peer)]);
        let members = Membership::new(vec![BTreeSet::from([node_id])], nodes).map_err(|error| {
            OpenError::io(&path, "setting the membership")(io::Error::other(error))
        })?;
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), members),
        };
        let written = Snapshots::open(&path, None)?.build(&meta, &state);
        written.map_err(OpenError::io(&path, "writing the state"))?;
        let identity = Identity { cluster_id: env::uuid(), node_id, name, peers: Vec::new() };
        let cluster_id = identity.cluster_id;
        dir.stamp(identity)?;
        Ok((LogStore::open(&dir, LogOptions::default())?, cluster_id))
    });
    let (mut log, cluster_id) = opened.await?;
    let term = last.leader_id.term;
    let written = async {
        // As one that was sent a snapshot; and the next term is greater than any there was.
        log.purge(last).await?;
        log.save_vote(&Vote::new(term, node_id)).await
    };
    written.await.map_err(failed(root, "creating the log"))?;
    log.close().await;
    Ok(Restored { cluster_id: cluster_id.to_string(), last: last.index, peers: Vec::new() })
}

/// Returns the other cluster members recorded in a data directory.
///
/// # Errors
///
/// Fails if `dir` is in use or does not belong to a cluster member.
pub fn known_peers(dir: &Path) -> Result<Vec<KnownPeer>, NodeError> {
    if !dir.join("identity").exists() {
        let why = format!(
            "{} does not belong to a cluster member; pass the node's data directory with --dir",
            dir.display()
        );
        return Err(NodeError::Options(why));
    }
    let identity = DataDir::open(dir, "recover")?.identity();
    Ok(identity.map_or_else(Vec::new, |identity| identity.peers))
}

/// Nobody waits for an answer.
#[derive(Debug)]
struct Nobody;

impl ApplyHook for Nobody {
    fn applied(&self, _: u64, _: &Batch, _: BatchReply, _: Vec<Effect>) {}

    fn installed(&self, _: &Machine) {}
}
