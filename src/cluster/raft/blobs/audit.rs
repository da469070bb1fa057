//! Counts and repairs the files of members that run an earlier version.
//!
//! Such a member does not report its files, and fetches them late or, without a bot, never. So this node asks it about
//! each file and sends those that it lacks. The member does not verify a file before it confirms it.

use std::time::Duration;

use super::counts::FileCounts;
use super::exchange;
use super::fetch::others;
use crate::group::{BlobError, Group, file_records};
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::types::NodeId;

const AUDIT_EVERY: Duration = Duration::from_secs(1);
/// With up to this many files, a thorough audit asks again about those that were confirmed.
const RECHECKED_MAX: usize = 1_000;

/// Audits one member and records the result. This node's state must be up to date.
pub(super) async fn audit(
    inner: &NodeState,
    member: &Member,
    group: &dyn Group,
    peer: NodeId,
    is_thorough: bool,
) -> Result<FileCounts, BlobError> {
    let mut confirmed = inner.file_ledger.confirmed.lock().await;
    confirmed.retain(|id, _| member.peer(*id).is_some());
    let confirmed = confirmed.entry(peer).or_default();
    let records = file_records::current(group).await?;
    if is_thorough && records.len() <= RECHECKED_MAX {
        confirmed.clear();
    }
    let lost = inner.file_ledger.lost(usize::MAX);
    let mut counts =
        FileCounts { checked: true, referenced: records.len() as u64, ..FileCounts::default() };
    let mut accepts_files = true;
    for key in records.into_iter().map(|record| record.key) {
        if confirmed.contains(&key) {
            continue;
        }
        if lost.binary_search(&key).is_ok() {
            counts.lost += 1;
            continue;
        }
        let mut is_held = exchange::has(member, peer, &key).await?;
        if !is_held
            && accepts_files
            && let Ok(Some(bytes)) = inner.blobs.load(&key).await
        {
            is_held = exchange::send(member, peer, &key, &bytes).await.is_ok();
            accepts_files = is_held;
        }
        if is_held {
            confirmed.insert(key);
        } else {
            counts.missing += 1;
        }
    }
    member.peers.conditions.set_audited(peer, counts);
    Ok(counts)
}

/// Audits every member that is known to run an earlier version, for as long as the node runs.
pub(super) async fn run(inner: &NodeState, member: &Member, group: &dyn Group) {
    loop {
        for peer in others(member) {
            if member.peers.conditions.needs_audit(peer)
                && let Err(error) = audit(inner, member, group, peer, false).await
            {
                // It does not count toward the failure tolerance while it is unreachable.
                debug!(peer, %error, "failed to check the stored files of a node");
            }
        }
        tokio::time::sleep(AUDIT_EVERY).await;
    }
}
