//! A log that is bounded in bytes.
//!
//! Problem: openraft counts entries, and an entry is a hundred bytes or a megabyte of messages: the same
//! number of them is nothing, or a full disk. Idea: the log counts its bytes. Where more came since the
//! last snapshot than the bound says, and than a quarter of that snapshot (a large state is not written for
//! a little log), another one is built; and what lies further back than a quarter of the bound is purged,
//! the rest being kept for followers that are slightly behind.
//!
//! Members that catch up may [retain](crate::raft::storage::retention) more log, up to the *limit*: twice the bound
//! plus twice the snapshot. That is enough for a member whose link is 2.5 times as fast as the writes.
//!
//! Invariants:
//! * Nothing is purged that is in no snapshot: neither here nor, whatever it is asked for, in openraft.
//! * A node that is short of room builds nothing, also where that would let the log be purged: all the
//!   room below the mark is for what was taken before, a snapshot takes room first (the one before it
//!   stays), and a purge gives none back soon, since sled keeps what it frees for itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::BootInstant;
use crate::raft::member::Member;
use crate::raft::node::options::NodeLimits;
use crate::raft::types::Role;

/// Between two looks at the log.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A snapshot that is still not there after this long is asked for again.
const AGAIN: Duration = Duration::from_secs(120);
/// What is kept behind the end of the log, as a part of the bound.
const KEPT_PART: u64 = 4;
/// The log that a large snapshot waits for, as a part of its size. A restart reads that log and a join applies it.
const SNAPSHOT_PART: u64 = 4;
/// How finely it is known where in the log how many bytes end, as a part of the bound.
const STEP_PART: u64 = 64;

/// The limit of the log, as a multiple of the bound plus the snapshot.
const LIMIT_TIMES: u64 = 2;
/// No log is held for a member that has not responded for this long.
const HOLD_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The log as it is found.
#[derive(Clone, Copy, Debug, Default)]
struct Found {
    /// Its last entry.
    last: u64,
    /// Bytes of all entries it ever took.
    appended: u64,
    /// Up to where it was purged.
    purged: u64,
    /// Up to where the newest snapshot goes, and how large that is.
    snapshot: Option<(u64, u64)>,
    /// Whether a member that catches up holds the log after that snapshot.
    is_held: bool,
    /// Whether Raft has asked for a snapshot that a hold deferred.
    was_deferred: bool,
}

/// What is to be done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Todo {
    purge: Option<u64>,
    build: bool,
    /// The limit, if the log is beyond it. Holds then end, and so do streams that need what is to be purged.
    exceeded: Option<u64>,
}

/// What is known of the log's bytes.
#[derive(Debug)]
struct Plan {
    bound: u64,
    /// If not, entries decide when to build and purge, and the bound only determines the limit.
    by_bytes: bool,
    /// (entry, bytes of all up to it), ascending in both.
    steps: VecDeque<(u64, u64)>,
    asked: Option<BootInstant>,
    built: Option<u64>,
}

impl Plan {
    /// The log counts from its first entry that is there, so what was purged before has no bytes.
    fn new(bound: u64, purged: u64) -> Self {
        let by_bytes = bound > 0;
        let bound = if by_bytes { bound } else { NodeLimits::default().snapshot_every_bytes };
        Self { bound, by_bytes, steps: VecDeque::from([(purged, 0)]), asked: None, built: None }
    }

    /// Bytes up to an entry: between two that are known, as if all had the same size.
    fn up_to(&self, index: u64) -> u64 {
        self.between(index, |(at, bytes)| (at, bytes))
    }

    /// The entry up to which there are so many bytes.
    fn entry_at(&self, bytes: u64) -> u64 {
        self.between(bytes, |(at, bytes)| (bytes, at))
    }

    /// The second value where the first is `x`; they grow together.
    fn between(&self, x: u64, read: impl Fn((u64, u64)) -> (u64, u64)) -> u64 {
        let after = self.steps.partition_point(|step| read(*step).0 <= x);
        let Some(before) = after.checked_sub(1).map(|before| read(self.steps[before])) else {
            return 0;
        };
        let Some(after) = self.steps.get(after).map(|after| read(*after)) else { return before.1 };
        let part = u128::from(x - before.0) * u128::from(after.1 - before.1);
        // Below the second value of `after`, which is one.
        before.1 + (part / u128::from(after.0 - before.0)) as u64
    }

    /// Whether a member that has the log up to this entry needs more than is kept anyway.
    fn is_behind(&self, index: u64, appended: u64) -> bool {
        appended.saturating_sub(self.up_to(index)) > self.bound / KEPT_PART
    }

    fn look(&mut self, found: Found, now: BootInstant) -> Todo {
        // What was truncated comes again, under the same numbers.
        while self.steps.len() > 1 && self.steps.back().is_some_and(|(at, _)| *at > found.last) {
            self.steps.pop_back();
        }
        let known = self.steps.back().map_or(0, |(_, bytes)| *bytes);
        if found.appended.saturating_sub(known) > self.bound / STEP_PART {
            self.steps.push_back((found.last, found.appended));
        }
        while self.steps.get(1).is_some_and(|(at, _)| *at <= found.purged) {
            self.steps.pop_front();
        }
        let (folded, size) = found.snapshot.unwrap_or_default();
        if self.built != Some(folded) {
            (self.built, self.asked) = (Some(folded), None);
        }
        let kept_from = found.appended.saturating_sub(self.bound / KEPT_PART);
        let purge = Some(self.entry_at(kept_from).min(folded));
        // A little at a time would be many writes.
        let enough = |upto: &u64| {
            let bytes = self.up_to(*upto).saturating_sub(self.up_to(found.purged));
            *upto > found.purged && bytes >= self.bound / STEP_PART
        };
        let limit = self.bound.saturating_add(size).saturating_mul(LIMIT_TIMES);
        let retained = found.appended.saturating_sub(self.up_to(found.purged));
        let exceeded = (retained > limit).then_some(limit);
        let purge = purge.filter(enough).filter(|_| self.by_bytes || exceeded.is_some());
        let since = found.appended.saturating_sub(self.up_to(folded));
        let waits = self.asked.is_some_and(|asked| now - asked < AGAIN);
        let grown = self.by_bytes && since >= self.bound.max(size / SNAPSHOT_PART);
        let is_held = found.is_held && exceeded.is_none();
        let is_due = (grown || found.was_deferred) && found.last > folded && !is_held;
        // A snapshot was lost or damaged, and the records on disk had more: nobody who needs what is purged could join.
        let build = (is_due || found.purged > folded) && !waits;
        if build {
            self.asked = Some(now);
        }
        Todo { purge, build, exceeded }
    }
}

/// Ends the holds that are no longer of use, and returns whether a responsive member still has one.
fn review_holds(member: &Member, plan: &Plan, found: &Found, entries_kept: u64) -> bool {
    let matched = member.data().replication.unwrap_or_default();
    let (leads, mut is_held) = (member.role() == Role::Leader, false);
    member.state.snapshots().retention.retain(|id, hold| {
        let matched = matched.get(&id).copied().flatten().map_or(0, |matched| matched.index);
        let at = matched.max(hold.snapshot);
        let responds = member.peers.heard_within(id, HOLD_SILENCE_MAX);
        let is_behind =
            plan.is_behind(at, found.appended) || found.last.saturating_sub(at) > entries_kept;
        // A new member may not have responded yet, so a transfer keeps its hold even then.
        let stays = leads && at >= found.purged && (!hold.is_installed || (responds && is_behind));
        is_held |= stays && responds;
        stays
    });
    is_held
}

/// Lets the log be purged up to `purge`, whoever still needs it.
fn give_up_on_slow_members(member: &Member, purge: Option<u64>, limit: u64) {
    let retention = &member.state.snapshots().retention;
    retention.retain(|_, _| false);
    let Some(purge) = purge else { return };
    retention.stop_sending_up_to(purge);
    for (id, matched) in member.data().replication.unwrap_or_default() {
        if matched.is_none_or(|matched| matched.index < purge)
            && member.peers.heard_within(id, HOLD_SILENCE_MAX)
            && let Some(peer) = member.peer(id)
        {
            warn!(
                "{peer} cannot keep up with the writes and the log has reached its limit of {} MiB, \
                 so that node will be sent a new snapshot; check its network link and its disk",
                limit >> 20
            );
        }
    }
}

/// Keeps the log below its bound for as long as the node runs.
pub(crate) async fn watch(member: Arc<Member>, limits: NodeLimits) {
    let purged = || member.log.last_purged().map_or(0, |purged| purged.index);
    // Without a bound, it still replaces a snapshot that is lost.
    let mut plan = Plan::new(limits.snapshot_every_bytes, purged());
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let (last, appended) = member.log.appended();
        let snapshot = member.state.snapshot();
        let was_deferred = member.state.snapshots().retention.was_deferred();
        let mut found =
            Found { last, appended, purged: purged(), snapshot, was_deferred, is_held: false };
        found.is_held = review_holds(&member, &plan, &found, limits.entries_kept);
        let todo = plan.look(found, member.clock.now());
        if let Some(upto) = todo.purge
            && member.raft.trigger().purge_log(upto).await.is_err()
        {
            return; // Raft has ended.
        }
        if let Some(limit) = todo.exceeded {
            give_up_on_slow_members(&member, todo.purge, limit);
        }
        if todo.build && !member.disk.is_short() {
            debug!(last, appended, "building a snapshot because the log reached its size limit");
            if !member.begin_snapshot().await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: u64 = 64_000;

    fn found(last: u64, purged: u64, snapshot: Option<(u64, u64)>) -> Found {
        // A thousand bytes an entry.
        Found { last, appended: last * 1_000, purged, snapshot, ..Found::default() }
    }

    fn after(seconds: u64) -> BootInstant {
        BootInstant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn m3_a_log_beyond_its_bytes_is_folded_and_purged() {
        let mut plan = Plan::new(BOUND, 0);
        for last in (2..64).step_by(2) {
            assert_eq!(plan.look(found(last, 0, None), after(0)), Todo::default());
        }
        let build = Todo { build: true, purge: None, exceeded: None };
        assert_eq!(plan.look(found(64, 0, None), after(1)), build);
        assert_eq!(plan.look(found(66, 0, None), after(2)), Todo::default(), "it is under way");
        assert_eq!(plan.look(found(66, 0, None), after(200)), build, "it came to nothing");
        // Built up to 64: what lies more than a quarter of the bound before the end goes.
        let purge = Todo { build: false, purge: Some(50), exceeded: None };
        assert_eq!(plan.look(found(66, 0, Some((64, 500))), after(201)), purge);
        assert_eq!(plan.look(found(66, 50, Some((64, 500))), after(202)), Todo::default());
        // Never beyond the snapshot.
        for last in (68..126).step_by(2) {
            let todo = plan.look(found(last, 50, Some((64, 500))), after(203));
            assert!(!todo.build && todo.purge.is_none_or(|upto| upto <= 64), "{last}: {todo:?}");
        }
        assert!(plan.look(found(128, 64, Some((64, 500))), after(204)).build);
    }

    #[test]
    fn t2_a_hold_defers_the_snapshot_until_the_log_passes_its_limit() {
        let (mut plan, snapshot) = (Plan::new(BOUND, 10), Some((10, 36_000)));
        let held = |last: u64| Found {
            appended: (last - 10) * 1_000,
            is_held: true,
            was_deferred: true,
            ..found(last, 10, snapshot)
        };
        for last in (12..=210).step_by(2) {
            assert_eq!(plan.look(held(last), after(0)), Todo::default(), "{last}");
        }
        let over = Todo { build: true, purge: None, exceeded: Some(200_000) };
        assert_eq!(plan.look(held(212), after(1)), over);
    }

    #[test]
    fn t1_a_deferred_snapshot_is_built_when_the_hold_ends() {
        let mut plan = Plan::new(0, 0);
        let deferred = Found { was_deferred: true, ..found(20, 0, Some((10, 500))) };
        assert!(!plan.look(Found { is_held: true, ..deferred }, after(0)).build);
        assert!(plan.look(deferred, after(1)).build);
    }

    #[test]
    fn k4_a_log_that_begins_beyond_the_snapshot_has_another_built_at_once() {
        let mut plan = Plan::new(BOUND, 100);
        let build = Todo { build: true, purge: None, exceeded: None };
        assert_eq!(plan.look(found(101, 100, Some((60, 500))), after(0)), build);
        assert_eq!(plan.look(found(101, 100, Some((60, 500))), after(1)), Todo::default());
        let built = plan.look(found(102, 100, Some((101, 500))), after(2));
        assert!(!built.build, "{built:?}");
    }

    #[test]
    fn m3_a_large_state_is_not_written_for_a_little_log() {
        let mut plan = Plan::new(BOUND, 0);
        let size = 5 * BOUND * SNAPSHOT_PART;
        for last in (2..=384).step_by(2) {
            let todo = plan.look(found(last, 0, Some((64, size))), after(last));
            assert_eq!(todo.build, last == 384, "{last}");
        }
    }

    /// Spread from entry 0 on, almost all its bytes would lie before the snapshot.
    #[test]
    fn m3_a_log_that_was_purged_before_the_start_is_folded_in_time() {
        let mut plan = Plan::new(BOUND, 100_000);
        // The snapshot goes as far as the purge; what is behind it is counted from there.
        let at = |entries: u64| Found {
            last: 100_000 + entries,
            appended: entries * 1_000,
            purged: 100_000,
            snapshot: Some((100_000, 500)),
            ..Found::default()
        };
        assert_eq!(plan.look(at(40), after(0)), Todo::default());
        assert_eq!(plan.look(at(62), after(1)), Todo::default());
        assert_eq!(plan.look(at(64), after(2)), Todo { build: true, purge: None, exceeded: None });
        // A log that already is beyond the bound when it is opened is folded at once.
        let mut plan = Plan::new(BOUND, 100_000);
        assert!(plan.look(at(64), after(0)).build);
    }

    #[test]
    fn m3_what_was_truncated_counts_where_it_comes_again() {
        let mut plan = Plan::new(BOUND, 0);
        for last in [20, 40, 60] {
            plan.look(found(last, 0, None), after(0));
        }
        // Back to 30, and on.
        let todo = plan.look(Found { appended: 63_000, ..found(33, 0, None) }, after(1));
        assert!(!todo.build);
        assert!(plan.steps.iter().is_sorted(), "{:?}", plan.steps);
        assert!(plan.look(Found { appended: 64_000, ..found(34, 0, None) }, after(1)).build);
    }
}
