//! Hands leadership on when the disk fills up or does not answer.

use std::sync::Arc;
use std::time::Duration;

use super::options::Timing;
use crate::clock::BootInstant;
use crate::env;
use crate::raft::member::{Leader, Member};
use crate::raft::membership::change;
use crate::raft::storage::disk_space::LOOK_EVERY;

/// Between two warnings of a slow disk.
const SLOW_AGAIN: Duration = Duration::from_secs(60);

/// How long the disk may take for one write before the node hands leadership on: as long as the
/// others would wait for a leader that says nothing.
fn stall_max(member: &Member) -> Duration {
    member.timing.election_max * 2
}

/// Says so where the disk is too slow for the beat of the group, and which would do.
fn warn_of_slow(member: &Member) -> bool {
    let Some(sync) = member.log.sync_takes() else { return false };
    let timing = &member.timing;
    if !timing.is_too_fast_for(sync) {
        return false;
    }
    let beat = Timing::beat_for(sync).as_millis();
    warn!(
        "a disk sync takes {} ms and the election timeout is {} ms, which causes unnecessary \
         leader changes; set heartbeat_interval = \"{beat}ms\" (--heartbeat-interval {beat}ms) on \
         all nodes",
        sync.as_millis(),
        timing.election_min.as_millis(),
    );
    true
}

/// Looks at the disk for as long as the node runs.
pub(crate) async fn watch(member: Arc<Member>) {
    let mut was_short = false;
    let mut said_slow: Option<BootInstant> = None;
    loop {
        let looking = member.disk.clone();
        let Ok(is_short) = env::off_thread(move || looking.look()).await else {
            return; // The runtime is going away.
        };
        if is_short != was_short {
            member.raft.runtime_config().elect(!is_short);
            was_short = is_short;
        }
        let now = member.clock.now();
        if said_slow.is_none_or(|at| now - at >= SLOW_AGAIN) && warn_of_slow(&member) {
            said_slow = Some(now);
        }
        let stalled = member.log.stalled_for().filter(|stalled| *stalled > stall_max(&member));
        if let Some(stalled) = stalled {
            warn!(
                ?stalled,
                "the disk is not responding, so this node cannot acknowledge writes; check the disk"
            );
        }
        if (is_short || stalled.is_some()) && member.leader() == Leader::Here {
            let within = member.timing.election_max * 3;
            if let Err(error) = change::yield_leader(&member, None, within).await {
                debug!(%error, "failed to transfer leadership");
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
