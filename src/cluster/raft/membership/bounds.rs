//! The group's bounds: what its nodes were told, agreed by the log (guarantees G1, M3).
//!
//! Problem: the machine's bounds decide what an apply does, so they must be the same on all nodes at
//! every entry, and yet an operator wants to set them. Idea: a machine begins with the default ones,
//! and whoever leads proposes those it was started with, where they are others. Nodes that were told
//! different bounds follow whichever of them leads, and say so.

use std::sync::Arc;
use std::time::Duration;

use crate::group::ExecuteError;
use crate::machine::{Command, Limits};
use crate::raft::member::Member;
use crate::raft::types::Role;

/// How often it is looked whether they are agreed.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long agreeing may take before it is tried anew.
const AGREE_WITHIN: Duration = Duration::from_secs(2);
/// Looks, one after another, at which a follower was told other bounds than hold, before it says so:
/// a leader that was told the same has agreed on them by then.
const LOOKS: u32 = 40;

/// The number of checks between two warnings about evictions: one minute.
const EVICTION_PAUSE: u32 = 240;

/// Logs the dead letters that their limit has evicted (guarantee OU3).
struct EvictionLog {
    count: u64,
    pause: u32,
}

fn evicted(member: &Member) -> u64 {
    member.state.read(|machine| machine.backlog().evicted)
}

impl EvictionLog {
    fn check(&mut self, member: &Member) {
        self.pause = self.pause.saturating_sub(1);
        let total = evicted(member);
        if total > self.count && self.pause == 0 {
            let limit = member.state.read(|machine| machine.dead_letters_max());
            warn!(
                total,
                limit,
                "the oldest dead letters were deleted because there are too many; retry or drop \
                 the others"
            );
            *self = Self { count: total, pause: EVICTION_PAUSE };
        }
    }
}

/// While this node leads: has the group agree on these bounds.
pub(crate) async fn tend(member: Arc<Member>, told: Limits) {
    let (mut differed, mut said) = (0_u32, false);
    let command = Command::SetLimits { limits: told };
    let mut evictions = EvictionLog { count: evicted(&member), pause: 0 };
    loop {
        evictions.check(&member);
        let held = member.state.read(|machine| *machine.limits());
        if held == told {
            (differed, said) = (0, false);
        } else if member.role() == Role::Leader {
            if let Err(error) = agree(&member, &command).await
                && !std::mem::replace(&mut said, true)
            {
                warn!(
                    %error,
                    "failed to apply this node's configured limits to the cluster; will retry"
                );
            }
        } else if member.command_level() >= command.level() {
            differed = differed.saturating_add(1);
            if differed >= LOOKS && !std::mem::replace(&mut said, true) {
                warn!(
                    differences = differences(&held, &told),
                    "the cluster's limits differ from this node's configuration; start all nodes \
                     with the same dedupe_window and dedupe_ids, and for embedded nodes the same \
                     NodeOptions::machine"
                );
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Names each bound that differs, with both values.
fn differences(held: &Limits, told: &Limits) -> String {
    let (held, told) = (serde_json::json!(held), serde_json::json!(told));
    let differing =
        held.as_object().into_iter().flatten().filter(|(name, value)| told[name] != **value);
    let named = differing.map(|(name, value)| {
        format!("{name}: {value} in the cluster, {} on this node", told[name])
    });
    named.collect::<Vec<_>>().join("; ")
}

async fn agree(member: &Member, command: &Command) -> Result<(), ExecuteError> {
    let deadline = member.clock.now() + AGREE_WITHIN;
    // A voter with an older program holds them back, and is named there.
    member.is_understood(command, deadline).await.map_err(ExecuteError::NotExecuted)?;
    // Another may lead by now, and have been told others.
    if member.role() == Role::Leader {
        member.proposals.execute(command.clone(), None, deadline).await?;
        info!(bounds = ?command, "updated the cluster's limits");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m3_the_bound_that_differs_is_named() {
        let told = Limits { idempotency_keys_max: 7, ..Limits::default() };
        assert_eq!(
            differences(&Limits::default(), &told),
            "idempotency_keys_max: 100000 in the cluster, 7 on this node"
        );
    }
}
