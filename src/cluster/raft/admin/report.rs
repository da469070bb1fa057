//! The parts of a node's status that [`Status`] has no fields for, and why the node is not ready.
//!
//! Programs construct [`Status`] by listing its fields, so additions go into the JSON only.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use serde::Serialize;

use super::status::Status;
use super::upgrade::UpgradeReport;
use crate::raft::blobs::report::FileReport;
use crate::raft::member::Leader;
use crate::raft::membership::tolerance;
use crate::raft::node::shared::NodeState;
use crate::raft::storage::files::free_bytes;
use crate::types::NodeId;

/// The body of `GET /cluster/status`.
#[derive(Debug, Serialize)]
#[doc(hidden)]
pub struct StatusReport {
    #[serde(flatten)]
    pub status: Status,
    /// Whether there is a leader, and a majority of the voters accepts its entries.
    pub can_commit: bool,
    /// Reachable members that do not count toward the failure tolerance.
    pub impaired: Vec<Impaired>,
    /// The free space on the disk of this node's data directory.
    pub disk_free_bytes: Option<u64>,
    pub files: FileReport,
    pub upgrade: UpgradeReport,
    /// The takeover wait of each session that has one, by incarnation.
    takeover_waits_ms: BTreeMap<u64, u64>,
}

#[derive(Debug, Serialize)]
#[doc(hidden)]
pub struct Impaired {
    id: NodeId,
    name: String,
    reason: &'static str,
    pub message: String,
}

impl NodeState {
    /// Completes a status of this node.
    pub(crate) fn report(&self, status: Status) -> StatusReport {
        let member = self.member().ok().filter(|member| member.leader() != Leader::Nobody);
        let verdict = member.as_ref().and_then(|member| member.peers.conditions.verdict());
        let impaired = status.nodes.iter().filter_map(|node| {
            let why = *verdict.as_ref()?.impaired.get(&node.id)?;
            let (name, message) = (node.name.clone(), why.describe(&node.name));
            Some(Impaired { id: node.id, name, reason: why.code(), message })
        });
        let takeover_waits_ms = self.member().map(|member| {
            member.state.read(|machine| {
                let wait = |(session, _)| Some((session, machine.takeover_wait_ms(session)?));
                let waits = machine.takeover_waits().filter_map(wait);
                waits.map(|(session, wait_ms)| (session.0, wait_ms)).collect()
            })
        });
        StatusReport {
            takeover_waits_ms: takeover_waits_ms.unwrap_or_default(),
            impaired: impaired.collect(),
            can_commit: member.is_some() && verdict.as_ref().is_none_or(|known| known.can_commit),
            // The real disk must not influence a simulation, or a seed would not replay.
            disk_free_bytes: free_bytes(&self.options.dir)
                .ok()
                .filter(|_| !self.options.is_simulated()),
            files: self.known_files(&status),
            upgrade: self.upgrade_report(&status),
            status,
        }
    }

    /// Explains why this node cannot commit although it may have a leader.
    pub(crate) fn write_obstacle(&self) -> Option<String> {
        let member = self.member().ok()?;
        if let Some(crate::group::Unavailable::NotServing { why }) = member.lasting_reason() {
            return Some(why);
        }
        let verdict = member.peers.conditions.verdict().filter(|verdict| !verdict.can_commit)?;
        let known = tolerance::known(&member)?;
        let reasons = tolerance::reasons(&member, &known.gone, &verdict.impaired);
        Some(format!("the cluster cannot commit writes: {}", reasons.join(", ")))
    }

    /// Explains why this process has not fetched the stored files yet. Once it has, this stays `None`.
    pub(crate) fn file_obstacle(&self) -> Option<String> {
        if self.file_ledger.has_synced.load(Ordering::Acquire) {
            return None;
        }
        let shortfall = self.member().ok()?.peers.conditions.own_files().shortfall();
        Some(format!("the node {}", shortfall.as_deref().unwrap_or("is checking its stored files")))
    }
}
