//! The process's file descriptor limit and how it is divided.
//!
//! Connections, the log, the state and links to peers all need file descriptors. If public clients
//! could use all of them, a few hundred chat pages open on the leader would stop the cluster. A
//! node therefore raises its soft limit to the hard limit at startup, and divides that limit into
//! three shares: one for files and outgoing connections, and one for each listener. Chat pages may
//! use three quarters of the public listener's share, so webhooks are accepted no matter how many
//! pages are open. A few of the cluster listener's connections are reserved for peers.
//!
//! If you mount the routes on your own listener, you can call [`raise`] yourself. This is not done
//! automatically, because programs that use `select(2)` cannot handle descriptors above 1,023.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::connection_slots::ConnectionSlots;
use super::gate::Gate;
use super::metrics::Text;

/// Connections a listener serves where descriptors are plenty.
const CONNECTIONS_MAX: usize = 8_192;
/// With fewer a node cannot hold its files, its peers and a handful of clients.
const DESCRIPTORS_MIN: usize = 64;
/// With fewer it works, and turns people away early.
const DESCRIPTORS_GOOD: usize = 1_024;
/// What the process itself needs at most: a reply under way to each of 1,024 chats, and some dozens of
/// files and connections to peers. Where there are fewer descriptors, half of them are its own.
const OWN_MAX: usize = 1_024 + 128;
/// Slots of the cluster listener that calls of the coordination API do not get.
const FOR_PEERS: usize = 64;

/// The way to more descriptors, for messages.
const HOW: &str = "raise the hard limit with `LimitNOFILE=` in the systemd unit, `--ulimit \
                   nofile=` for a container, or `ulimit -n` in the shell";

/// An error returned when the file descriptor limit is too low to run a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file descriptor limit is {descriptors}, but a node needs {DESCRIPTORS_MIN}; {HOW}")]
pub struct TooFew {
    /// The file descriptor limit of the process.
    pub descriptors: usize,
}

/// Returns the current file descriptor limit of this process.
pub fn limit() -> usize {
    // Where there is no bound, the system's memory is one.
    let current = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(current).unwrap_or(usize::MAX)
}

/// Raises the soft file descriptor limit to the hard limit, then logs and returns the new limit.
/// On macOS, it raises the limit to at most 10,240.
///
/// # Errors
///
/// Returns [`TooFew`] if the limit is too low to run a node.
pub fn raise() -> Result<usize, TooFew> {
    let before = getrlimit(Resource::Nofile);
    let target = crate::platform::current().descriptor_target(before);
    if before.current != target
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: target, ..before })
    {
        tracing::warn!(
            %error,
            "failed to raise the soft file descriptor limit; continuing with the current limit"
        );
    }
    let descriptors = limit();
    if descriptors < DESCRIPTORS_MIN {
        return Err(TooFew { descriptors });
    }
    let Budget { public, pages, cluster, .. } = Budget::of(descriptors);
    tracing::info!(
        descriptors,
        public,
        pages,
        cluster,
        "connection limits derived from the file descriptor limit"
    );
    if descriptors < DESCRIPTORS_GOOD {
        tracing::warn!(
            "the file descriptor limit of {descriptors} allows only {pages} open chat pages; {HOW}"
        );
    }
    Ok(descriptors)
}

/// The connection limits derived from a file descriptor limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The file descriptor limit of the process.
    pub descriptors: usize,
    /// The maximum number of connections to the public listener.
    pub public: usize,
    /// How many of the public connections may be open chat pages.
    pub pages: usize,
    /// The maximum number of connections to the cluster listener.
    pub cluster: usize,
    /// The maximum number of coordination API calls in flight.
    pub calls: usize,
}

impl Budget {
    /// Computes the budget for a limit of `descriptors`.
    pub fn of(descriptors: usize) -> Self {
        let own = (descriptors / 2).min(OWN_MAX);
        let share = (descriptors - own) / 2;
        // Besides those it serves a listener has up to an eighth more, which it refuses.
        let served = (share - share.div_ceil(9)).clamp(1, CONNECTIONS_MAX);
        Self {
            descriptors,
            public: served,
            pages: (served - served / 4).max(1),
            cluster: served,
            calls: (served - (served / 4).min(FOR_PEERS)).max(1),
        }
    }
}

/// The connection slots of a process's public and cluster listeners.
#[derive(Clone, Debug)]
pub struct Doors {
    /// The limits that the slots were created with.
    pub budget: Budget,
    /// The slots of the public listener.
    pub public: ConnectionSlots,
    /// The concurrency limit for open chat pages.
    pub pages: Gate,
    /// The slots of the cluster listener.
    pub cluster: ConnectionSlots,
}

impl Doors {
    /// Creates as many slots as the current file descriptor limit allows.
    pub fn new() -> Self {
        let budget = Budget::of(limit());
        Self {
            budget,
            public: ConnectionSlots::new(budget.public),
            pages: Gate::new(budget.pages),
            cluster: ConnectionSlots::new(budget.cluster),
        }
    }

    /// Adds the connection metrics to a scrape.
    pub fn measure(&self, text: &mut Text) {
        let descriptors = self.budget.descriptors as u64;
        text.gauge("botmesh_descriptors_max", "File descriptor limit of the process", descriptors);
        let doors = [("public", &self.public), ("cluster", &self.cluster)];
        let mut family = |name: &str, kind, help, value: fn(&ConnectionSlots) -> u64| {
            text.family(name, kind, help);
            for (listener, places) in doors {
                text.line(name, &[("listener", listener)], value(places) as f64);
            }
        };
        let open = "Open connections";
        family("botmesh_connections_open", "gauge", open, |places| places.open() as u64);
        let max = "Maximum number of open connections";
        family("botmesh_connections_max", "gauge", max, |places| places.max() as u64);
        let refused = "Connections rejected with 503 because no slot was free";
        family("botmesh_connections_refused_total", "counter", refused, ConnectionSlots::refused);
        let closed = "Idle connections closed to free a slot";
        family(
            "botmesh_connections_displaced_total",
            "counter",
            closed,
            ConnectionSlots::displaced,
        );
        let name = "botmesh_public_http_responses_total";
        text.family(name, "counter", "Responses of the public listener, by status");
        for (status, count) in self.public.responses().values() {
            text.line(name, &[("status", &status.to_string())], count as f64);
        }
        let pages = self.pages.in_flight() as u64;
        text.gauge("botmesh_chat_pages_open", "Open chat page streams", pages);
        let max = self.budget.pages as u64;
        text.gauge("botmesh_chat_pages_max", "Maximum number of open chat page streams", max);
    }
}

impl Default for Doors {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_p13_the_parts_together_are_no_more_than_the_whole() {
        for descriptors in (DESCRIPTORS_MIN..3_000).chain([20_000, 65_536, 1 << 30, usize::MAX]) {
            let budget = Budget::of(descriptors);
            let with_refused =
                |served: usize| served + super::super::connection_slots::refusals(served);
            let listeners = with_refused(budget.public) + with_refused(budget.cluster);
            let own = descriptors - listeners;
            let enough = own >= (descriptors / 2).min(OWN_MAX);
            assert!(enough, "{own} are left for the process: {budget:?}");
            assert!(budget.pages < budget.public, "{budget:?}");
            assert!(budget.calls < budget.cluster, "{budget:?}");
        }
        let plenty = Budget::of(1 << 20);
        assert_eq!((plenty.public, plenty.cluster), (CONNECTIONS_MAX, CONNECTIONS_MAX));
    }
}
