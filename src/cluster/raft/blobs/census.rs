//! Collects the members' file counts: as last reported, or after a fresh check on each of them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::audit;
use super::counts::FileCounts;
use super::files::on_disk;
use super::repair::Upkeep;
use super::report::{FileReport, MemberFiles};
use crate::group::BlobError;
use crate::raft::admin::status::{NodeStatus, Status};
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::rpc::{RpcRequest, RpcResult, answer, failed, not_serving};
use crate::types::NodeId;

pub(crate) const PATH: &str = "/raft/check-files";
/// How long a member may take to check its files.
const CHECK_WITHIN: Duration = Duration::from_secs(20);
/// How long a check waits for missing files, which are usually on their way.
const SETTLE_WITHIN: Duration = Duration::from_secs(1);
/// The number of lost files that a report names.
const NAMED_MAX: usize = 100;

/// Asks a member to check its files now.
#[derive(Debug, Serialize, Deserialize)]
struct CheckFiles;

/// `POST /raft/check-files`.
pub(crate) async fn check_files(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<CheckFiles>::open(&inner, &body).await?;
    let upkeep = inner.upkeep().map_err(not_serving)?;
    let counts = upkeep.check_now().await.map_err(failed)?;
    Ok(answer(&asked.member, &asked.from, &counts))
}

impl NodeState {
    /// Returns the counts that the members last reported to this node.
    pub(crate) fn known_files(&self, status: &Status) -> FileReport {
        let Ok(member) = self.member() else { return FileReport::default() };
        let conditions = &member.peers.conditions;
        let of = |id| if id == member.id() { conditions.own_files() } else { conditions.files(id) };
        self.file_report(status, status.nodes.iter().map(|node| of(node.id)).collect())
    }

    /// Has every reachable member check its files. A member that does not finish is reported as not checked.
    pub(crate) async fn checked_files(self: &Arc<Self>, status: &Status) -> FileReport {
        let Ok(upkeep) = self.upkeep() else { return FileReport::default() };
        let checks = status.nodes.iter().map(|node| {
            let (upkeep, id, is_reachable) = (upkeep.clone(), node.id, node.reachable);
            // A task of its own, so that a file being sent survives a caller that gives up.
            let check = self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(async move {
                if id == upkeep.member.id() {
                    upkeep.check_now().await.ok()
                } else if is_reachable {
                    upkeep.check_member(id).await.ok()
                } else {
                    None
                }
            }));
            async move { tokio::time::timeout(CHECK_WITHIN, check).await.ok()?.ok()?? }
        });
        let counts = join_all(checks.collect::<Vec<_>>()).await;
        self.file_report(status, counts.into_iter().map(Option::unwrap_or_default).collect())
    }

    fn file_report(&self, status: &Status, counts: Vec<FileCounts>) -> FileReport {
        let one = |(node, counts): (&NodeStatus, FileCounts)| MemberFiles {
            id: node.id,
            name: node.name.clone(),
            counts,
        };
        let members: Vec<MemberFiles> = status.nodes.iter().zip(counts).map(one).collect();
        let own = members.iter().find(|member| Some(member.id) == status.node_id);
        FileReport {
            own: own.map(|member| member.counts).unwrap_or_default(),
            lost_files: self.file_ledger.lost(NAMED_MAX).iter().map(ToString::to_string).collect(),
            members,
        }
    }
}

impl Upkeep {
    /// Checks this node's files against everything that is committed.
    async fn check_now(&self) -> Result<FileCounts, BlobError> {
        self.barrier().await?;
        let (mut counts, mut lacking) = self.check(true).await?;
        if !lacking.is_empty() || !counts.is_complete() {
            self.inner.file_ledger.wake.notify_one();
        }
        {
            let absent = self.inner.file_ledger.absent.lock();
            lacking.retain(|record| !absent.contains_key(&record.key));
        }
        // Files that are committed from now on are not waited for, because under steady traffic that would never end.
        let until = tokio::time::Instant::now() + SETTLE_WITHIN;
        while let Some(record) = lacking.last()
            && tokio::time::Instant::now() < until
        {
            let (files, key) = (self.inner.blobs.clone(), record.key.clone());
            if on_disk(move || Ok(files.has(&key))).await? {
                lacking.pop();
                counts.missing = counts.missing.saturating_sub(1);
            } else {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(counts)
    }

    async fn check_member(&self, id: NodeId) -> Result<FileCounts, BlobError> {
        let address = self.member.address_of(id).unwrap_or_default();
        let (peers, to) = (&self.member.peers, (id, address.as_str()));
        match peers.call(TrafficClass::Forward, to, PATH, &CheckFiles, CHECK_WITHIN).await {
            Err(error) if error.is_unknown_route() => {
                self.barrier().await?;
                audit::audit(&self.inner, &self.member, &*self.group, id, true).await
            }
            counts => counts.map_err(BlobError::new),
        }
    }
}
