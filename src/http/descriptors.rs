//! How many descriptors the process may have open, and who gets them.
//!
//! Problem: a connection takes a descriptor, and so do the log, the state, and the way to each peer.
//! Where whoever reaches the public port may take them all, some hundred open chat pages at the
//! leader stop the whole group. Idea: the process raises its soft limit to the hard one and divides
//! what it got before it serves anybody: a part for its files and its outgoing connections, one for
//! each listener. Of the public part the chat pages get three quarters, so that webhooks are taken
//! however many pages are open; of the cluster part a few places stay free of API calls, for peers.
//!
//! A program that mounts the routes in a listener of its own may call [`raise`] as well. It is not
//! done for it: a program that uses `select(2)` must not have descriptors above 1,023.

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
const HOW: &str = "raise the hard limit: `LimitNOFILE=` of the systemd unit, `--ulimit nofile=` of \
                   the container, `ulimit -n` of the shell";

/// The process may open too few descriptors to be a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process may open {descriptors} descriptors, a node needs {DESCRIPTORS_MIN}; {HOW}")]
pub struct TooFew {
    /// How many it may open.
    pub descriptors: usize,
}

/// How many descriptors this process may have open now.
pub fn limit() -> usize {
    // Where there is no bound, the system's memory is one.
    let current = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(current).unwrap_or(usize::MAX)
}

/// Raises the soft limit of descriptors to the hard one; says in the log how many there are. An
/// error where a node cannot live with them.
pub fn raise() -> Result<usize, TooFew> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, "the soft limit of descriptors stays as it is");
    }
    let descriptors = limit();
    if descriptors < DESCRIPTORS_MIN {
        return Err(TooFew { descriptors });
    }
    let Budget { public, pages, cluster, .. } = Budget::of(descriptors);
    tracing::info!(descriptors, public, pages, cluster, "connections are bounded by descriptors");
    if descriptors < DESCRIPTORS_GOOD {
        tracing::warn!("only {descriptors} descriptors: at most {pages} chat pages; {HOW}");
    }
    Ok(descriptors)
}

/// Who gets how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// All the process may have open.
    pub descriptors: usize,
    /// Connections of the public listener.
    pub public: usize,
    /// Those of them that may be open chat pages.
    pub pages: usize,
    /// Connections of the cluster listener.
    pub cluster: usize,
    /// Calls of the coordination API under way.
    pub calls: usize,
}

impl Budget {
    /// Divides so many descriptors.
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

/// The places of a process's two listeners.
#[derive(Clone, Debug)]
pub struct Doors {
    /// How many there are.
    pub budget: Budget,
    /// Of the public listener.
    pub public: ConnectionSlots,
    /// Of the open chat pages.
    pub pages: Gate,
    /// Of the cluster listener.
    pub cluster: ConnectionSlots,
}

impl Doors {
    /// As many as the limit that holds now allows.
    pub fn new() -> Self {
        let budget = Budget::of(limit());
        Self {
            budget,
            public: ConnectionSlots::new(budget.public),
            pages: Gate::new(budget.pages),
            cluster: ConnectionSlots::new(budget.cluster),
        }
    }

    /// Adds the figures to a scrape.
    pub fn measure(&self, text: &mut Text) {
        let descriptors = self.budget.descriptors as u64;
        text.gauge("botmesh_descriptors_max", "Descriptors the process may open", descriptors);
        let doors = [("public", &self.public), ("cluster", &self.cluster)];
        let mut family = |name: &str, kind, help, value: fn(&ConnectionSlots) -> u64| {
            text.family(name, kind, help);
            for (listener, places) in doors {
                text.line(name, &[("listener", listener)], value(places) as f64);
            }
        };
        let open = "Connections that are served";
        family("botmesh_connections_open", "gauge", open, |places| places.open() as u64);
        let max = "Connections that are served at most";
        family("botmesh_connections_max", "gauge", max, |places| places.max() as u64);
        let refused = "Connections answered 503 because no place was free";
        family("botmesh_connections_refused_total", "counter", refused, ConnectionSlots::refused);
        let closed = "Idle connections closed to make room for others";
        family(
            "botmesh_connections_displaced_total",
            "counter",
            closed,
            ConnectionSlots::displaced,
        );
        let pages = self.pages.in_flight() as u64;
        text.gauge("botmesh_chat_pages_open", "Open streams of chat pages", pages);
        let max = self.budget.pages as u64;
        text.gauge("botmesh_chat_pages_max", "Streams of chat pages that may be open", max);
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
