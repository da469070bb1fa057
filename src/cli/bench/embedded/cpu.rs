//! Processor time of all nodes by part, while this process leads and makes the load.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::cluster::Cluster;
use super::load::WARM_UP;
use super::{Fault, process};
use crate::cli::bench::report::Report;

/// Microseconds by part.
pub(super) struct CpuTime(BTreeMap<String, f64>);

impl CpuTime {
    /// Since the processes began.
    pub(super) fn now(cluster: &Cluster) -> Result<Self, Fault> {
        let followers = cluster.pids().map(|pid| ("followers", pid));
        let mut times = BTreeMap::new();
        for (role, pid) in followers.chain([("leader", std::process::id())]) {
            for (part, time) in process::parts_us(pid)? {
                *times.entry(format!("{role}_{part}")).or_default() += time;
                *times.entry("all".to_owned()).or_default() += time;
            }
        }
        Ok(Self(times))
    }

    /// What was used since this was taken.
    pub(super) fn elapsed(&self, cluster: &Cluster) -> Result<Self, Fault> {
        let mut now = Self::now(cluster)?;
        now.0.iter_mut().for_each(|(part, time)| *time -= self.0[part]);
        Ok(now)
    }

    /// What a load that begins now uses in the seconds that its meter counts.
    pub(super) async fn under_load(cluster: &Cluster, length: Duration) -> Result<Self, Fault> {
        sleep(WARM_UP).await;
        let before = Self::now(cluster)?;
        sleep(length).await;
        before.elapsed(cluster)
    }

    /// Reports the share of each of `count` operations.
    pub(super) fn report(&self, operation: &str, count: f64, report: &mut Report) {
        for (part, time) in &self.0 {
            report.add(format!("cpu_per_{operation}_{part}"), "µs", vec![time / count.max(1.0)]);
        }
    }
}
