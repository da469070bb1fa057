//! Which members hold the referenced files, and whether the cluster can do without one of them (guarantee S1).

use serde::{Deserialize, Serialize};

use super::counts::FileCounts;
use crate::raft::admin::status::Status;
use crate::raft::types::Role;
use crate::types::NodeId;

/// The body of `GET /cluster/files`, and the `files` field of the status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[doc(hidden)]
pub struct FileReport {
    /// The counts of the node that reports.
    #[serde(flatten)]
    pub own: FileCounts,
    /// The first lost files, as `NAMESPACE/SHA256`.
    pub lost_files: Vec<String>,
    pub(crate) members: Vec<MemberFiles>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberFiles {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) counts: FileCounts,
}

impl FileReport {
    /// Describes why a member does not hold every file that another may hold.
    pub fn shortfall(&self, id: NodeId) -> Option<String> {
        let member = self.members.iter().find(|member| member.id == id);
        let mut counts = member.map(|member| member.counts).unwrap_or_default();
        // A member may still consider a file lost that another has got back.
        let checked = self.members.iter().map(|member| member.counts).filter(|other| other.checked);
        let fewest = checked.map(|other| other.missing + other.lost).min().unwrap_or(0);
        counts.missing += counts.lost.saturating_sub(fewest);
        counts.shortfall()
    }

    /// Checks that `needed` of these members hold every file, or all of them if there are fewer.
    fn require(&self, members: &[(NodeId, &str)], needed: usize) -> Result<(), String> {
        let reasons = members.iter().filter_map(|(id, name)| {
            self.shortfall(*id).map(|shortfall| format!("{name} {shortfall}"))
        });
        let reasons: Vec<String> = reasons.collect();
        if members.len() - reasons.len() >= needed.min(members.len()) {
            return Ok(());
        }
        Err(reasons.join("; "))
    }

    /// Checks that a quorum of the voters holds every file while node `id` is stopped.
    pub fn allows_stop(&self, status: &Status, id: NodeId) -> Result<(), String> {
        let voters = || status.nodes.iter().filter(|node| node.role != Role::Learner);
        let left = voters().filter(|node| node.id != id && node.reachable);
        let left: Vec<_> = left.map(|node| (node.id, node.name.as_str())).collect();
        self.require(&left, voters().count() / 2 + 1)
    }

    /// Checks that enough members hold every file once node `id` has left. A learner may take its place.
    pub(crate) fn allows_leave(&self, status: &Status, id: NodeId) -> Result<(), String> {
        let left = || status.nodes.iter().filter(|node| node.id != id);
        let voters = left().filter(|node| node.role != Role::Learner).count();
        let reachable = left().filter(|node| node.reachable);
        let reachable: Vec<_> = reachable.map(|node| (node.id, node.name.as_str())).collect();
        self.require(&reachable, voters / 2 + 1)
    }
}
