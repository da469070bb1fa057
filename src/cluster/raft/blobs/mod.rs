//! The cluster's stored files. A file is synced on a majority before anything in the log refers to it.
//!
//! | file | job |
//! |---|---|
//! | `files` | the files on this node's disk |
//! | `exchange`, `fetch` | transfers between members |
//! | `repair`, `ledger` | the task that verifies, repairs and collects this node's files |
//! | `audit` | the same on behalf of members that run an earlier version |
//! | `counts`, `census`, `report` | which members hold the files, for `can-stop` and the failure tolerance |
//!
//! [`crate::group::file_records`] decides which files the cluster needs.

mod audit;
pub(crate) mod census;
pub(crate) mod counts;
pub(crate) mod exchange;
pub(crate) mod fetch;
pub(crate) mod files;
pub(crate) mod ledger;
pub(crate) mod repair;
#[doc(hidden)]
pub mod report;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use self::fetch::{Fetcher, others};
use self::files::on_disk;
use self::repair::Upkeep;
use super::member::Member;
use super::node::Node;
use super::node::shared::NodeState;
use crate::group::file_records::FileKey;
use crate::group::{BlobError, BlobId, Blobs, Unavailable};
use crate::types::{NodeId, Prefix};

impl NodeState {
    pub(crate) fn upkeep(self: &Arc<Self>) -> Result<Upkeep, Unavailable> {
        Ok(self.upkeep_of(self.member()?))
    }

    pub(crate) fn upkeep_of(self: &Arc<Self>, member: Arc<Member>) -> Upkeep {
        Upkeep { inner: self.clone(), member, group: Node { inner: self.clone() }.as_group() }
    }
}

impl Node {
    fn as_member(&self) -> Result<Arc<Member>, BlobError> {
        self.inner.member().map_err(BlobError::new)
    }
}

#[async_trait]
impl Blobs for Node {
    async fn keep(&self, prefix: &Prefix, id: BlobId, bytes: Bytes) -> Result<(), BlobError> {
        let (member, key) = (self.as_member()?, FileKey::new(prefix, id));
        // Like a log entry, the file may take the node below its low-water mark. Its work then waits for disk space.
        if let Some(why) = member.disk.unavailable_reason() {
            return Err(BlobError::new(why));
        }
        let (files, own, of) = (self.inner.blobs.clone(), bytes.clone(), key.clone());
        let disk = member.disk.clone();
        on_disk(move || {
            if !disk.can_write(own.len() as u64) && !files.has(&of) {
                return Err(std::io::ErrorKind::StorageFull.into());
            }
            files.keep(&of, &own)
        })
        .await?;
        let (told, mut kept) = mpsc::unbounded_channel();
        for peer in others(&member) {
            let (inner, told) = (self.inner.clone(), told.clone());
            let (member, key, bytes) = (member.clone(), key.clone(), bytes.clone());
            // The transfer continues after a majority has the file.
            self.inner.tasks.spawn(async move {
                let sent = tokio::select! {
                    biased;
                    () = inner.stop.cancelled() => return,
                    sent = exchange::send(&member, peer, &key, &bytes) => sent,
                };
                // The receiver is gone once a majority has the file.
                let _ = told.send((peer, sent));
            });
        }
        drop(told);
        let mut have = BTreeSet::from([member.id()]);
        let mut why = String::new();
        while !is_majority(&member, &have) {
            match kept.recv().await {
                Some((peer, Ok(()))) => _ = have.insert(peer),
                Some((_, Err(error))) => why = error.why,
                None => {
                    let why = format!(
                        "failed to store the file: it reached too few nodes ({}) for a majority: \
                         {why}",
                        have.len()
                    );
                    return Err(BlobError::new(why));
                }
            }
        }
        Ok(())
    }

    async fn load(&self, prefix: &Prefix, id: BlobId) -> Result<Option<Bytes>, BlobError> {
        let member = self.as_member()?;
        Fetcher::new(&self.inner, &member).load(&FileKey::new(prefix, id)).await
    }

    async fn holds(&self, prefix: &Prefix, id: BlobId) -> bool {
        let (files, key) = (self.inner.blobs.clone(), FileKey::new(prefix, id));
        on_disk(move || Ok(files.has(&key))).await.unwrap_or(false)
    }

    /// Remote bots of earlier versions call this. The node's own state is more recent than their list.
    async fn tend(&self, _: &Prefix, _: &BTreeSet<BlobId>) -> Result<(), BlobError> {
        self.inner.file_ledger.wake.notify_one();
        Ok(())
    }

    async fn maintain(&self) -> Result<bool, BlobError> {
        let upkeep = self.inner.upkeep().map_err(BlobError::new)?;
        upkeep.barrier().await?;
        upkeep.repair(true).await.and(upkeep.collect().await).map(|()| true)
    }
}

/// Whether these members are a majority of the voters, in both configurations during a membership change.
fn is_majority(member: &Member, have: &BTreeSet<NodeId>) -> bool {
    let membership = member.membership();
    let configs = membership.membership().get_joint_config();
    configs.iter().all(|voters| voters.intersection(have).count() * 2 > voters.len())
}
