//! Reports how far an upgrade is, and finalizes it for an operator (guarantees FN2, FN3).
//!
//! An announcement outlives its process until another process answers in its place. A node that is down may be in the
//! middle of a rollback, so finalization requires a response from every node.

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};

use super::messages::Problem;
use super::status::{NodeStatus, Status};
use crate::group::ExecuteError;
use crate::machine::LEVEL_LOWEST;
use crate::raft::member::Member;
use crate::raft::membership::versions;
use crate::raft::node::shared::NodeState;

#[doc(hidden)]
pub const FINALIZE_PATH: &str = "/cluster/finalize-upgrade";

/// The `upgrade` object of `GET /cluster/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[doc(hidden)]
pub struct UpgradeReport {
    /// Whether a node supports a newer protocol version than the cluster uses.
    pub pending: bool,
    /// The highest protocol version that a node supports.
    pub newest_level: u32,
    /// The names of the nodes that wait for manual finalization.
    pub manual: Vec<String>,
    /// For each node that prevents the finalization, its name and the reason.
    pub not_ready: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FinalizeRequest {
    /// Only checks whether the upgrade can be finalized.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

/// The protocol version before and after a finalization. Both are equal if no upgrade is pending.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[doc(hidden)]
pub struct FinalizeAnswer {
    pub from: u32,
    pub to: u32,
}

impl NodeState {
    /// Describes the upgrade. A follower knows the other followers only if `status` was probed.
    pub(crate) fn upgrade_report(&self, status: &Status) -> UpgradeReport {
        let Ok(member) = self.member() else { return UpgradeReport::default() };
        let mut report = describe(&member, status);
        // Neither a node that replays its log nor a new cluster is being upgraded.
        if !member.caught_up() || status.command_level <= LEVEL_LOWEST {
            (report.pending, report.not_ready) = (false, Vec::new());
        }
        report
    }
}

fn describe(member: &Member, status: &Status) -> UpgradeReport {
    let survey = member.survey();
    let newest_level = survey.newest();
    let pending = newest_level > status.command_level;
    let obstacle = |node: &NodeStatus| match survey.of(node.id) {
        Some(support) if node.reachable && support.level >= newest_level => None,
        Some(support) if node.reachable => {
            Some(format!("{} supports only protocol version {}", node.name, support.level))
        }
        None if node.reachable => Some(format!("{} has not reported its version", node.name)),
        _ => Some(format!("{} is unreachable or has a full disk", node.name)),
    };
    let is_manual = |node: &&NodeStatus| survey.of(node.id).is_some_and(|found| found.is_manual);
    UpgradeReport {
        pending,
        newest_level,
        manual: status.nodes.iter().filter(is_manual).map(|node| node.name.clone()).collect(),
        not_ready: status.nodes.iter().filter(|_| pending).filter_map(obstacle).collect(),
    }
}

/// Returns the change that a finalization would make, or the nodes that are not ready for it.
pub(super) async fn plan(inner: &NodeState) -> Result<FinalizeAnswer, Problem> {
    let member = inner.member()?;
    member.committed_level().await?;
    let status = inner.status_probed().await;
    let (from, report) = (status.command_level, describe(&member, &status));
    if !report.not_ready.is_empty() {
        return Err(not_ready(&report.not_ready.join(", ")));
    }
    Ok(FinalizeAnswer { from, to: report.newest_level.max(from) })
}

/// Carries out a plan on the leader.
pub(super) async fn finalize(
    member: &Member,
    plan: FinalizeAnswer,
) -> Result<FinalizeAnswer, Problem> {
    match versions::finalize(member, plan.to).await {
        Ok(None) => Ok(plan),
        Ok(Some(older)) => Err(not_ready(&format!("node {} has just changed", older.node))),
        Err(ExecuteError::NotExecuted(why)) => Err(why.into()),
        Err(ExecuteError::OutcomeUnknown(error)) => {
            let message = format!(
                "the upgrade may or may not have been finalized: {error}; retry the request, and \
                 do not roll back any node"
            );
            Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unconfirmed", message).later(1000))
        }
    }
}

fn not_ready(reasons: &str) -> Problem {
    let message = format!(
        "cannot finalize the upgrade: {reasons}; run the new version on every node, or remove a \
         node that is permanently offline, and retry"
    );
    Problem::new(StatusCode::CONFLICT, "nodes_not_ready", message)
}
