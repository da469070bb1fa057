//! The group's files: on a majority before anything in the log names them.
//!
//! | file | job |
//! |---|---|
//! | `files` | the files of this node, on its disk |
//! | `exchange` | sends them to other members and fetches them, piece by piece |
//!
//! A member that was away, or is new, fetches what it lacks as it finds the names
//! ([`Blobs::tend`]), or when it is asked for one.

pub(crate) mod exchange;
pub(crate) mod files;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use self::files::on_disk;
use super::member::Member;
use super::node::Node;
use super::node::shared::NodeState;
use crate::group::{BlobError, BlobId, Blobs};
use crate::types::{NodeId, Prefix};

/// The members besides this one.
fn others(member: &Member) -> Vec<NodeId> {
    let membership = member.membership();
    let all = membership.membership().nodes().map(|(id, _)| *id);
    all.filter(|id| *id != member.id()).collect()
}

impl Node {
    fn as_member(&self) -> Result<Arc<Member>, BlobError> {
        self.inner.member().map_err(BlobError::new)
    }
}

#[async_trait]
impl Blobs for Node {
    async fn keep(&self, prefix: &Prefix, id: BlobId, bytes: Bytes) -> Result<(), BlobError> {
        let member = self.as_member()?;
        if !member.disk.is_there_for(bytes.len() as u64) {
            let why =
                "this node does not have enough disk space for the file; free some disk space";
            return Err(BlobError::new(why));
        }
        let (files, own, of) = (self.inner.blobs.clone(), bytes.clone(), prefix.clone());
        on_disk(move || files.keep(&of, id, &own)).await?;
        let (told, mut kept) = mpsc::unbounded_channel();
        for peer in others(&member) {
            let (inner, told) = (self.inner.clone(), told.clone());
            let (member, prefix, bytes) = (member.clone(), prefix.clone(), bytes.clone());
            // It goes on when a majority has it: the others want it, too.
            self.inner.tasks.spawn(async move {
                let sent = tokio::select! {
                    biased;
                    () = inner.stop.cancelled() => return,
                    sent = exchange::send(&member, peer, (&prefix, id), &bytes) => sent,
                };
                // Nobody waits once a majority has it.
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
                    let why =
                        format!("the file was stored on too few nodes ({}): {why}", have.len());
                    return Err(BlobError::new(why));
                }
            }
        }
        Ok(())
    }

    async fn load(&self, prefix: &Prefix, id: BlobId) -> Result<Option<Bytes>, BlobError> {
        if let Some(found) = self.inner.blobs.load(prefix, id).await? {
            return Ok(Some(found.into()));
        }
        fetch(&self.inner, prefix, id).await
    }

    async fn tend(&self, prefix: &Prefix, named: &BTreeSet<BlobId>) -> Result<(), BlobError> {
        let (files, of, all) = (self.inner.blobs.clone(), prefix.clone(), named.clone());
        let missing = on_disk(move || files.retain(&of, &all)).await?;
        for id in missing {
            fetch(&self.inner, prefix, id).await?;
        }
        Ok(())
    }
}

/// Whether these members are a majority of the voters, of the old and of the new ones while they change.
fn is_majority(member: &Member, have: &BTreeSet<NodeId>) -> bool {
    let membership = member.membership();
    let configs = membership.membership().get_joint_config();
    configs.iter().all(|voters| voters.intersection(have).count() * 2 > voters.len())
}

/// Gets a file from whichever member has it, and keeps it here.
async fn fetch(inner: &NodeState, prefix: &Prefix, id: BlobId) -> Result<Option<Bytes>, BlobError> {
    let member = inner.member().map_err(BlobError::new)?;
    let mut silent = None;
    for peer in others(&member) {
        match exchange::fetch(&member, peer, (prefix, id)).await {
            Ok(Some(bytes)) => {
                let bytes = Bytes::from(bytes);
                if member.disk.is_there_for(bytes.len() as u64) {
                    let (files, own, of) = (inner.blobs.clone(), bytes.clone(), prefix.clone());
                    on_disk(move || files.keep(&of, id, &own)).await?;
                }
                return Ok(Some(bytes));
            }
            Ok(None) => {}
            Err(error) => silent = Some(error),
        }
    }
    silent.map_or(Ok(None), Err)
}
