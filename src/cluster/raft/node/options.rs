//! What a node is opened with.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::machine::{LEVEL, Limits};
use crate::raft::transport::secret::Secret;
use crate::tls::Tls;

/// How a node with a new data directory becomes a cluster member. An existing member ignores this
/// option when it restarts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Requires the data directory to belong to a member already.
    Member,
    /// Bootstraps a new single-node cluster.
    Bootstrap,
    /// Joins an existing cluster through any of these cluster addresses.
    Join(Vec<String>),
    /// Bootstraps a cluster from identically configured replicas, once all of them are reachable.
    Expect {
        /// The expected number of nodes, which must equal the length of `peers`.
        count: usize,
        /// The cluster addresses of all nodes, including this one.
        peers: Vec<String>,
    },
}

/// Raft heartbeat and timeout settings. The constructors derive all of them from the heartbeat
/// interval, which defaults to 50 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// The lower limit of the randomized election timeout.
    pub election_min: Duration,
    /// The upper limit of the randomized election timeout.
    pub election_max: Duration,
    /// The timeout for replicating log entries, including the follower's fsync.
    pub append: Duration,
    /// The timeout for connecting to another node.
    pub connect: Duration,
}

impl Timing {
    /// Derives all timeouts from the Raft heartbeat interval.
    ///
    /// The election timeout is 3 to 6 intervals, the connect timeout is 10 intervals and the append
    /// timeout is 20 intervals.
    pub fn from_heartbeat_interval(interval: Duration) -> Self {
        Self {
            heartbeat: interval,
            election_min: interval * 3,
            election_max: interval * 6,
            append: interval * 20,
            connect: interval * 10,
        }
    }

    #[doc(hidden)]
    pub fn of(interval: Duration) -> Self {
        Self::from_heartbeat_interval(interval)
    }

    /// Returns the default timing multiplied by `factor`, for slow disks.
    pub fn scaled(factor: u32) -> Self {
        Self::from_heartbeat_interval(Duration::from_millis(50) * factor.max(1))
    }

    /// The beat for a disk that takes so long for a sync: a vote costs one on either side, and an
    /// election must not begin anew before it can be won.
    pub(crate) fn beat_for(sync: Duration) -> Duration {
        const STEP_MS: u64 = 100;
        let wanted_ms = u64::try_from(sync.as_millis()).unwrap_or(u64::MAX / 10) * 10 / 3;
        Duration::from_millis(wanted_ms.div_ceil(STEP_MS) * STEP_MS)
    }

    /// Whether a sync that takes so long disturbs elections.
    pub(crate) fn is_too_fast_for(&self, sync: Duration) -> bool {
        sync * 3 > self.election_min
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::scaled(1)
    }
}

/// Limits that apply to a single node rather than the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// The maximum number of commands waiting to be proposed. Defaults to 16,384.
    pub commands_waiting_max: usize,
    /// The number of log entries after which a snapshot is built. Defaults to 50,000.
    pub snapshot_every: u64,
    /// The log size in bytes after which a snapshot is built. If a quarter of the last snapshot's
    /// size is larger, that size is used instead. If zero, only the entry count applies. Defaults
    /// to 64 MiB.
    pub snapshot_every_bytes: u64,
    /// The number of log entries retained after a snapshot, so that a follower that is slightly
    /// behind can catch up from the log. Defaults to 20,000.
    pub entries_kept: u64,
    /// The free disk space in bytes below which the node rejects log entries and gives up
    /// leadership. Zero disables the check. Defaults to 64 MiB.
    pub disk_low_water: u64,
    /// The maximum size in bytes of a snapshot received from the leader. Defaults to 16 GiB.
    pub snapshot_bytes_max: u64,
}

impl NodeLimits {
    /// Returns the default limits, with a snapshot after every `entries` log entries.
    pub fn snapshots_every(entries: u64) -> Self {
        Self {
            commands_waiting_max: 16_384,
            snapshot_every: entries,
            snapshot_every_bytes: 64 << 20,
            entries_kept: entries / 5 * 2,
            disk_low_water: 64 << 20,
            snapshot_bytes_max: 16 << 30,
        }
    }
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self::snapshots_every(50_000)
    }
}

/// When a cluster switches to a newer protocol version, after which its nodes cannot be rolled back.
///
/// Pass it to [`Node::open_with`](super::Node::open_with).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum FinalizeUpgrade {
    /// As soon as every node supports the newer version, unless another node uses `Manual`.
    #[default]
    Auto,
    /// When an operator runs `botmesh upgrade finalize`. A new cluster still starts on the newest version.
    Manual,
}

/// Options for [`Node::open`](crate::raft::Node::open). Use `..NodeOptions::new(name, dir,
/// advertise, secret)` to fill in the defaults.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The node's name, which must be unique in the cluster.
    pub name: String,
    /// The data directory. It is created if missing and locked while the node runs.
    pub dir: PathBuf,
    /// The `host:port` at which other nodes reach this node's cluster listener.
    pub advertise: String,
    /// Static addresses for peer host names, as in a hosts file. These names bypass DNS.
    pub hosts: Vec<(String, IpAddr)>,
    /// The cluster secret.
    pub secret: Secret,
    /// The TLS configuration for connections to peers. Pass the same value to
    /// `botmesh::http::listen::serve_with` for this node's listener. Defaults to off.
    pub tls: Tls,
    /// How a node with an empty data directory becomes a member. Defaults to [`Start::Member`].
    pub start: Start,
    /// The clock used for leases. Defaults to the system clock.
    pub clock: Arc<dyn Clock>,
    /// The heartbeat interval and timeouts.
    pub timing: Timing,
    /// The limits for this node.
    pub limits: NodeLimits,
    /// How long a voter may be unreachable before it is demoted to learner, if that improves
    /// failure tolerance. It is promoted again when it responds. The leader's value applies. `None`
    /// disables demotion. Defaults to 60 seconds.
    pub demote_after: Option<Duration>,
    /// Whether the node demotes itself to learner before a shutdown that would otherwise cost the
    /// cluster its quorum. Defaults to `true`.
    pub demote_on_stop: bool,
    /// The cluster-wide limits. Use the same value on all nodes: the leader's value is replicated
    /// through the log.
    ///
    /// If the cluster was bootstrapped with non-default limits by a version that did not replicate
    /// them, build a snapshot before adding a node.
    pub machine: Limits,
    /// The level of commands the node announces and applies (guarantee M5); less than all makes it behave
    /// like an older program, for tests of groups of mixed versions.
    #[doc(hidden)]
    pub command_level: u32,
    /// Where in a simulation the node is, if it is in one.
    #[cfg(feature = "test-util")]
    #[doc(hidden)]
    pub simulated: Option<crate::raft::simulated::SimHost>,
}

impl NodeOptions {
    /// Creates options for restarting an existing member, with defaults for everything else.
    pub fn new(
        name: impl Into<String>,
        dir: impl Into<PathBuf>,
        advertise: impl Into<String>,
        secret: Secret,
    ) -> Self {
        Self {
            name: name.into(),
            dir: dir.into(),
            advertise: advertise.into(),
            hosts: Vec::new(),
            secret,
            tls: Tls::off(),
            start: Start::Member,
            clock: SystemClock::shared(),
            timing: Timing::default(),
            limits: NodeLimits::default(),
            demote_after: Some(Duration::from_secs(60)),
            demote_on_stop: true,
            machine: Limits::default(),
            command_level: LEVEL,
            #[cfg(feature = "test-util")]
            simulated: None,
        }
    }

    /// Whether the node is in a simulation.
    #[cfg(feature = "test-util")]
    pub(crate) fn is_simulated(&self) -> bool {
        self.simulated.is_some()
    }

    /// Whether the node is in a simulation.
    #[cfg(not(feature = "test-util"))]
    pub(crate) fn is_simulated(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beat_that_is_advised_for_a_disk_is_slow_enough_for_it() {
        let ms = Duration::from_millis;
        assert_eq!(Timing::default(), Timing::of(ms(50)));
        assert!(!Timing::default().is_too_fast_for(ms(40)));
        for sync in [51, 150, 152, 500, 1_499] {
            assert!(Timing::default().is_too_fast_for(ms(sync)), "{sync} ms");
            let advised = Timing::of(Timing::beat_for(ms(sync)));
            assert!(!advised.is_too_fast_for(ms(sync)), "{advised:?} for {sync} ms");
        }
        assert_eq!(Timing::beat_for(ms(150)), ms(500));
    }
}
