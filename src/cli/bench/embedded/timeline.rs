//! Where the time of one commit goes, on the leader and on a follower.

use std::time::{Duration, Instant};

use super::Fault;
use super::cluster::{Cluster, Who};
use crate::cli::bench::report::Report;
use crate::clock::{Clock, SystemClock};
use crate::machine::Command;
use crate::raft::timeline::{Passed, Recording, Stage};

const PATIENCE: Duration = Duration::from_secs(10);

/// Counted from the call.
const LEADER: [(&str, Stage); 6] = [
    ("leader_1_batched", Stage::Batched),
    ("leader_2_appended", Stage::Appended),
    ("leader_3_sent", Stage::Sent),
    ("leader_4_synced", Stage::Synced),
    ("leader_5_acknowledged", Stage::Acknowledged),
    ("leader_6_applied", Stage::Applied),
];

/// Counted from the arrival of the entry.
const FOLLOWER: [(&str, Stage); 3] = [
    ("follower_1_appended", Stage::Appended),
    ("follower_2_synced", Stage::Synced),
    ("follower_3_answered", Stage::Answered),
];

/// One commit of nothing.
struct Commit {
    called: Instant,
    awake: Instant,
    index: Option<u64>,
    passed: Vec<Passed>,
}

impl Commit {
    /// When its entry first passed a stage. Late answers to earlier entries do not count.
    fn at(&self, stage: Stage) -> Option<Instant> {
        let own = |passed: &&Passed| stage == Stage::Batched || passed.index >= self.index;
        self.passed.iter().filter(own).find(|passed| passed.stage == stage).map(|passed| passed.at)
    }
}

fn us(from: Instant, to: Instant) -> f64 {
    (to - from).as_secs_f64() * 1e6
}

/// Measures both.
pub(super) async fn run(cluster: &Cluster, count: usize, report: &mut Report) -> Result<(), Fault> {
    let led = commits(cluster, Who::Here, count).await?;
    for (name, stage) in LEADER {
        let times = led.iter().filter_map(|commit| Some(us(commit.called, commit.at(stage)?)));
        report.add(name, "µs", times.collect());
    }
    let whole = led.iter().map(|commit| us(commit.called, commit.awake));
    report.add("leader_7_caller_awake", "µs", whole.collect());

    let followed = commits(cluster, Who::There, count).await?;
    for (name, stage) in FOLLOWER {
        let time = |commit: &Commit| Some(us(commit.at(Stage::Received)?, commit.at(stage)?));
        report.add(name, "µs", followed.iter().filter_map(time).collect());
    }
    Ok(())
}

async fn commits(cluster: &Cluster, leader: Who, count: usize) -> Result<Vec<Commit>, Fault> {
    cluster.lead(leader).await?;
    let (group, recording) = (cluster.group(), Recording::start());
    let mut commits = Vec::with_capacity(count);
    for _ in 0..count {
        let called = Instant::now();
        group.execute(Command::Noop, SystemClock.now() + PATIENCE).await?;
        let (awake, passed) = (Instant::now(), recording.take());
        // With a renewal beside it, nobody knows which entry is which.
        let mut applied = passed.iter().filter(|passed| passed.stage == Stage::Applied);
        if let (Some(&Passed { index, .. }), None) = (applied.next(), applied.next()) {
            commits.push(Commit { called, awake, index, passed });
        }
    }
    Ok(commits)
}
