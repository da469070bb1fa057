//! Gets a file from whichever member holds it, and tells a lost file from one that is out of reach.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;

use super::exchange::{self, PeerError};
use super::files::on_disk;
use crate::group::BlobError;
use crate::group::file_records::FileKey;
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::REACHABLE;
use crate::types::NodeId;

/// Returns the other members, those that responded recently first.
pub(super) fn others(member: &Member) -> Vec<NodeId> {
    let membership = member.membership();
    let all = membership.membership().nodes().map(|(id, _)| *id);
    let mut others: Vec<NodeId> = all.filter(|id| *id != member.id()).collect();
    others.sort_by_cached_key(|id| !member.peers.heard_within(*id, REACHABLE));
    others
}

/// Fetches a series of files. A member that is unreachable delays only the first of them.
pub(crate) struct Fetcher<'a> {
    inner: &'a NodeState,
    member: &'a Member,
    unreachable: Mutex<BTreeSet<NodeId>>,
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(inner: &'a NodeState, member: &'a Member) -> Self {
        Self { inner, member, unreachable: Mutex::default() }
    }

    /// Downloads a file. Returns `None` if every other member responds that it has no intact copy.
    pub(super) async fn download(&self, key: &FileKey) -> Result<Option<Bytes>, PeerError> {
        // A joining node has a state before it knows the current members. Asking too few would declare the file lost.
        let knows_members = self.member.caught_up() && self.member.peer(self.member.id()).is_some();
        let joining = || BlobError::new("this node is still joining the cluster; retry shortly");
        let (mut failed, mut unreachable) = (None, (!knows_members).then(joining));
        for peer in others(self.member) {
            if self.unreachable.lock().contains(&peer) {
                unreachable.get_or_insert(BlobError::new(format!("node {peer} is unreachable")));
                continue;
            }
            match exchange::fetch(self.member, peer, key).await {
                Ok(Some(bytes)) => return Ok(Some(bytes.into())),
                Ok(None) => {}
                Err(PeerError::Failed(error)) => failed = Some(error),
                Err(PeerError::Unreachable(error)) => {
                    self.unreachable.lock().insert(peer);
                    unreachable = Some(error);
                }
            }
        }
        failed
            .map(PeerError::Failed)
            .or(unreachable.map(PeerError::Unreachable))
            .map_or(Ok(None), Err)
    }

    /// Fails if a copy of this size would leave the node short of disk space.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), BlobError> {
        if self.member.disk.fits(bytes) {
            return Ok(());
        }
        Err(BlobError::new("this node does not have enough disk space for the file; free up space"))
    }

    /// Stores a downloaded file.
    pub(super) async fn store(&self, key: &FileKey, bytes: Bytes) -> Result<(), BlobError> {
        self.check_space(bytes.len() as u64)?;
        let (files, key) = (self.inner.blobs.clone(), key.clone());
        on_disk(move || files.keep(&key, &bytes)).await?;
        self.inner.file_ledger.repaired.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reads a file from this node's disk, or else from another member.
    pub(crate) async fn load(&self, key: &FileKey) -> Result<Option<Bytes>, BlobError> {
        let local = match self.inner.blobs.load(key).await {
            Ok(Some(found)) => return Ok(Some(found.into())),
            absent => absent,
        };
        let Some(bytes) = self.download(key).await? else { return local.map(|_| None) };
        // The reader does not depend on the local copy. The repair task retries and reports the failure.
        let _ = self.store(key, bytes.clone()).await;
        Ok(Some(bytes))
    }
}
