//! Whom a measurement strikes, and how.

use std::time::Duration;

use rustix::process::Signal;

use super::net::{Net, Partition};
use crate::cli::failure::Failure;

/// Whom to strike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kill {
    /// The replica that holds a chat, on a Raft follower.
    Holder,
    /// The replica that holds a chat, on the Raft leader.
    Leader,
    /// Alternate between `holder` and `leader`.
    Both,
    /// The replica that polls a single-connection platform. Failover is complete when another
    /// replica starts polling.
    Transport,
    /// A holder and the leader at the same time. With three nodes, the leader is restarted
    /// immediately to restore the quorum.
    Pair,
    /// The replica that both polls the exclusive provider and is the Raft leader.
    Leads,
    /// Each of the above in turn.
    All,
}

/// One way to strike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blow {
    Holder,
    Leader,
    Transport,
    Pair,
    Leads,
}

impl Blow {
    /// Whether it strikes the one that polls.
    pub(crate) fn polls(self) -> bool {
        matches!(self, Self::Transport | Self::Leads)
    }

    /// What its figures are called.
    pub(crate) fn name(self, nodes: usize) -> &'static str {
        match self {
            Self::Holder => "holder",
            Self::Leader => "holder that leads",
            Self::Transport => "transport leader",
            Self::Leads => "transport and Raft leader",
            Self::Pair if nodes < 5 => "pair, one started again",
            Self::Pair => "pair",
        }
    }
}

impl Kill {
    /// The blows that are struck in turn, or why they cannot be.
    pub(crate) fn blows(self, mode: Mode, nodes: usize) -> Result<Vec<Blow>, Failure> {
        // Where two of three do not die, there is nothing to start again.
        let pairs = nodes >= 5 || matches!(mode, Mode::Supervised | Mode::Unsupervised);
        match self {
            Self::Holder => Ok(vec![Blow::Holder]),
            Self::Leader => Ok(vec![Blow::Leader]),
            Self::Both => Ok(vec![Blow::Holder, Blow::Leader]),
            Self::Transport => Ok(vec![Blow::Transport]),
            Self::Leads => Ok(vec![Blow::Leads]),
            Self::Pair if pairs => Ok(vec![Blow::Pair]),
            Self::Pair => Err(Failure::Usage(format!(
                "--kill pair --mode {} stops two of three nodes, which leaves no quorum; use \
                 --nodes 5",
                mode.name()
            ))),
            Self::All => {
                let mut all = vec![Blow::Holder, Blow::Leader, Blow::Transport, Blow::Leads];
                all.extend(pairs.then_some(Blow::Pair));
                Ok(all)
            }
        }
    }
}

/// How a replica goes, and who watches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Mode {
    /// SIGKILL under a supervisor that reports the exit.
    Supervised,
    /// SIGKILL without a supervisor; failover waits for the lease to expire.
    Unsupervised,
    /// SIGSTOP under a supervisor with `--hang-timeout 1s`.
    Freeze,
    /// SIGTERM, followed by a graceful shutdown.
    Graceful,
    /// Packets from the replica to other nodes are dropped; failover waits for the lease to expire.
    /// Needs network namespaces.
    #[value(alias = "cut")]
    OneWayCut,
    /// All packets to and from the replica are dropped, as if its server were lost; failover waits for
    /// the lease to expire. Needs network namespaces.
    #[value(alias = "vanished")]
    VanishedHost,
    /// The replica's host goes silent, supervisor included, with default settings. Uses network
    /// namespaces if possible, and SIGSTOP otherwise.
    LostServer,
    /// The node's HTTP handler is killed, and fails to start again.
    HandlerDown,
    /// The node's HTTP handler exits on each turn.
    HandlerCrashLoop,
    /// The node's HTTP handler receives SIGSTOP.
    HandlerFrozen,
    /// The platforms refuse connections from one node.
    PlatformRefuses,
    /// The previous four modes at the same time, on separate clusters.
    FaultyNode,
}

/// The `takeover` settings that are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Takeover {
    /// The default setting.
    Default,
    /// Failover waits for the lease to expire.
    Off,
    /// Both, on separate clusters.
    Both,
}

impl Mode {
    /// As it is typed.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Supervised => "supervised",
            Self::Unsupervised => "unsupervised",
            Self::Freeze => "freeze",
            Self::Graceful => "graceful",
            Self::OneWayCut => "one-way-cut",
            Self::VanishedHost => "vanished-host",
            Self::LostServer => "lost-server",
            Self::HandlerDown => "handler-down",
            Self::HandlerCrashLoop => "handler-crash-loop",
            Self::HandlerFrozen => "handler-frozen",
            Self::PlatformRefuses => "platform-refuses",
            Self::FaultyNode => "faulty-node",
        }
    }

    /// The lease where none is asked for.
    pub(crate) fn lease(self) -> Duration {
        Duration::from_secs(match self {
            Self::Supervised | Self::Freeze | Self::Graceful => 60,
            Self::Unsupervised | Self::OneWayCut | Self::VanishedHost => 1,
            _ => 15,
        })
    }

    /// Where the nodes have to be, or may be.
    pub(crate) fn net(self, asked: Option<Net>) -> Result<Net, Failure> {
        match (self.blow(), asked) {
            (Strike::Partition(_), Some(Net::Loopback)) => Err(Failure::Usage(format!(
                "--mode {} drops packets, which is impossible on loopback; remove --net",
                self.name()
            ))),
            (Strike::Partition(_), _) => Ok(Net::Namespaces),
            (Strike::Signal(_), asked) => Ok(asked.unwrap_or(Net::Loopback)),
        }
    }

    /// What goes before the bot's own command line.
    pub(crate) fn watched_by(self) -> &'static [&'static str] {
        match self {
            Self::Unsupervised | Self::OneWayCut | Self::VanishedHost => &[],
            Self::Freeze => &["supervise", "--no-restart", "--hang-timeout", "1s", "--"],
            _ => &["supervise", "--no-restart", "--"],
        }
    }

    pub(crate) fn blow(self) -> Strike {
        match self {
            Self::Supervised | Self::Unsupervised => Strike::Signal(Signal::KILL),
            Self::Freeze => Strike::Signal(Signal::STOP),
            // A faulty node is restarted after each strike.
            Self::Graceful
            | Self::HandlerDown
            | Self::HandlerCrashLoop
            | Self::HandlerFrozen
            | Self::PlatformRefuses
            | Self::FaultyNode => Strike::Signal(Signal::TERM),
            Self::OneWayCut => Strike::Partition(Partition::ToTheOthers),
            Self::VanishedHost | Self::LostServer => Strike::Partition(Partition::Whole),
        }
    }
}

/// What is done to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strike {
    /// Its process gets a signal, of which it ends.
    Signal(Signal),
    /// Its packets are dropped until the network is healed; its process goes on.
    Partition(Partition),
}

/// A condition under which healthy nodes are slow to respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Case {
    /// Every CPU is saturated, and a neighbor writes and syncs large files. This affects the whole machine.
    Busy,
    /// The links between the nodes have 80 ms round trips and lose 1% of their packets.
    Lossy,
    /// Handlers block their threads for 2 s.
    Blocking,
}
