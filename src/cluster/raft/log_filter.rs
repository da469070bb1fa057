//! Thins out the warning that openraft logs for every failed heartbeat, append or vote, and for every stale message.
//!
//! A node that joins misses a few of them before it starts Raft, which is normal. A node that is down misses twenty
//! a second. The warnings are the only place that names the reason, so a lasting failure is still logged.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{Level, Metadata};

const TARGETS: [&str; 4] = [
    "openraft::core::heartbeat::worker",
    "openraft::core::raft_core",
    "openraft::engine::handler::replication_handler",
    "openraft::replication",
];
/// Warns when a proposal's result is no longer awaited, which is normal: the node's own apply often answers first.
const RESPONDER: &str = "openraft::raft::responder::impls::progress_responder";
/// Failures that are further apart than this are unrelated.
const GAP_MAX: Duration = Duration::from_secs(10);
/// How long failures last before the first warning, and the time between two warnings.
const INTERVAL: Duration = Duration::from_secs(15);

/// A filter that drops those warnings, except for one per [`INTERVAL`] of continued failure.
#[derive(Default)]
#[doc(hidden)]
pub struct LastingFailures(Mutex<Option<Series>>);

struct Series {
    latest: Instant,
    next_warning: Instant,
}

impl LastingFailures {
    fn is_due(&self, now: Instant) -> bool {
        let mut series = self.0.lock();
        let current = series.take().filter(|series| now - series.latest <= GAP_MAX);
        let is_due = current.as_ref().is_some_and(|series| now >= series.next_warning);
        let next_warning =
            current.filter(|_| !is_due).map_or(now + INTERVAL, |series| series.next_warning);
        *series = Some(Series { latest: now, next_warning });
        is_due
    }

    /// Returns whether an event is logged.
    pub fn admits(&self, about: &Metadata<'_>) -> bool {
        if *about.level() != Level::WARN {
            return true;
        }
        about.target() != RESPONDER
            && (!TARGETS.contains(&about.target()) || self.is_due(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_is_logged() {
        let (failures, start) = (LastingFailures::default(), Instant::now());
        let seconds = [0, 1].into_iter().chain(100..140);
        let logged = seconds.filter(|second| failures.is_due(start + Duration::from_secs(*second)));
        assert_eq!(logged.collect::<Vec<_>>(), [115, 130]);
    }
}
