//! Reports of dead processes, committed to the group.
//!
//! Two know for certain that a process is dead: the parent that waited for it, and the next process
//! that gets the lock of its data directory ([`crate::raft::storage::lock_record`]). Sessions that
//! the dead process opened end with the report; sessions that other programs opened through this
//! node carry no token and are left alone.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use crate::group::{ExecuteError, Unavailable};
use crate::machine::Command;
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::supervise::Contacts;
use crate::types::ProcessToken;

/// How long one report of a death is waited for before it is made again.
const DECLARE_WITHIN: Duration = Duration::from_secs(5);
/// Between two such attempts.
const AGAIN: Duration = Duration::from_millis(200);

/// Starts what a member does about processes.
pub(crate) fn spawn(inner: &Arc<NodeState>, member: &Arc<Member>) {
    let declare = declare_predecessors(inner.clone(), member.clone());
    let introduce = introduce(inner.clone(), member.clone());
    let stop = inner.stop.clone();
    inner.tasks.spawn(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = futures_util::future::join(declare, introduce) => {}
        }
    });
}

/// Declares the processes dead that had this directory open, until the group has heard it.
async fn declare_predecessors(inner: Arc<NodeState>, member: Arc<Member>) {
    let Ok(dir) = inner.dir() else { return };
    let predecessors = dir.predecessors();
    for process in &predecessors {
        while let Err(error) = declare(&member, *process, DECLARE_WITHIN).await {
            debug!(
                %process,
                %error,
                "failed to report the exit of this node's previous process; retrying"
            );
            tokio::time::sleep(AGAIN).await;
        }
        info!(%process, "reported this node's previous process as dead");
    }
    if !predecessors.is_empty()
        && let Ok(Err(error)) = crate::env::off_thread(move || dir.predecessors_declared()).await
    {
        debug!(
            %error,
            "failed to record the report of exited processes; it will be sent again"
        );
    }
}

/// Returns once the group has committed that a process is dead. Where the outcome is unknown, asking
/// again does no harm.
pub(crate) async fn declare(
    member: &Member,
    process: ProcessToken,
    within: Duration,
) -> Result<(), Unavailable> {
    let deadline = member.clock.now() + within;
    let command = Command::DeclareDead { process };
    let asked = member.proposals.execute(command, None, deadline);
    match asked.await {
        Ok(_) => Ok(()),
        Err(ExecuteError::NotExecuted(why) | ExecuteError::OutcomeUnknown(why)) => Err(why),
    }
}

/// Keeps the supervisor informed of whom to tell when this process has died.
async fn introduce(inner: Arc<NodeState>, member: Arc<Member>) {
    let Some(link) = inner.link.clone() else { return };
    let mut metrics = member.raft.server_metrics();
    let mut keys = inner.options.tls.changes();
    loop {
        link.encrypt(&inner.options.tls);
        link.introduce(Contacts {
            secret: inner.options.secret.in_use().to_string(),
            own: inner.options.advertise.clone(),
            peers: member.known_peers().into_iter().map(|peer| peer.address).collect(),
        });
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            () = keys.next() => {}
        }
    }
}
