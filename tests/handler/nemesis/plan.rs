//! The faults, in an order that depends only on the seed.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};

/// A kind of fault. `bot.py` and `TEST_FAULTS` use these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The handler is killed once.
    Kill,
    /// The handler is killed, and exits whenever it is restarted.
    FailAtStartup,
    /// The handler receives SIGSTOP. Its node must restart it.
    Freeze,
    /// Each turn blocks the handler's event loop, also after a restart.
    Block,
    /// The event loop is blocked for a few seconds. The node must not restart the handler.
    BlockBriefly,
    /// The handler exits on each turn.
    CrashOnTurn,
    /// Each turn raises an ordinary exception.
    Raise,
    /// Each turn raises `ServiceDown`.
    DatabaseDown,
    /// Both platforms close the node's connections and refuse new ones.
    Refuse,
    /// The node is drained, and the drain is undone.
    Drain,
    /// The node is killed, and its supervisor restarts it.
    CrashNode,
    /// The node is killed together with its supervisor.
    LoseServer,
    /// A message terminates every handler that receives it.
    PoisonCrash,
    /// A message blocks the event loop of every handler that receives it.
    PoisonHang,
}

/// Each kind, with the most nodes that it strikes. An exception on all nodes rightly causes dead letters, and a
/// cluster allows one drain at a time.
const KINDS: [(Kind, usize); 14] = [
    (Kind::Kill, 3),
    (Kind::FailAtStartup, 3),
    (Kind::Freeze, 3),
    (Kind::Block, 3),
    (Kind::BlockBriefly, 3),
    (Kind::CrashOnTurn, 3),
    (Kind::Raise, 2),
    (Kind::DatabaseDown, 3),
    (Kind::Refuse, 3),
    (Kind::Drain, 1),
    (Kind::CrashNode, 3),
    (Kind::LoseServer, 3),
    (Kind::PoisonCrash, 1),
    (Kind::PoisonHang, 1),
];

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// The number of victims.
    pub(super) nodes: usize,
    /// The first victim. `None` selects the node that polls Telegram.
    pub(super) first: Option<usize>,
    /// The minimum duration.
    pub(super) lasts: Duration,
    /// Whether it waits until all nodes handle turns again after the previous fault.
    pub(super) needs_all_nodes: bool,
}

impl Fault {
    /// Returns whether users must receive answers while the fault lasts.
    pub(super) fn is_survivable(&self) -> bool {
        match self.kind {
            Kind::BlockBriefly => false,
            Kind::LoseServer => self.nodes == 1,
            _ => self.nodes < 3,
        }
    }
}

pub(super) struct Plan {
    random: StdRng,
    /// Counts the rounds, starting at the seed.
    round: usize,
    /// The faults of every round, if they were specified.
    listed: Option<Vec<(Kind, usize)>>,
}

impl Plan {
    /// Creates a plan. `listed` has the form `Freeze:1,Refuse:2`.
    pub(super) fn new(seed: u64, listed: Option<&str>) -> Self {
        let parse = |entry: &str| {
            let mut all =
                KINDS.into_iter().flat_map(|(kind, most)| (1..=most).map(move |n| (kind, n)));
            all.find(|(kind, nodes)| format!("{kind:?}:{nodes}") == entry).unwrap_or_else(|| {
                panic!("invalid fault {entry:?}: use KIND:NODES, up to {KINDS:?}")
            })
        };
        let listed = listed.map(|text| text.split(',').map(parse).collect());
        Self { random: StdRng::seed_from_u64(seed), round: (seed % 6) as usize, listed }
    }

    /// Returns each kind once. In three rounds, each kind strikes each number of nodes.
    pub(super) fn round(&mut self) -> Vec<Fault> {
        self.round += 1;
        let kinds = self.listed.clone().unwrap_or_else(|| {
            let mut kinds =
                KINDS.map(|(kind, most)| (kind, 1 + (self.round + kind as usize) % most));
            kinds.shuffle(&mut self.random);
            kinds.to_vec()
        });
        kinds.into_iter().map(|(kind, nodes)| self.fault(kind, nodes)).collect()
    }

    fn fault(&mut self, kind: Kind, nodes: usize) -> Fault {
        let seconds = match (kind, nodes) {
            (Kind::Kill | Kind::CrashNode, _) => 1,
            (Kind::BlockBriefly, _) => 9,
            // Longer than a message's five attempts.
            (Kind::DatabaseDown | Kind::FailAtStartup, 3) => 45,
            // Longer than five crashes.
            (Kind::CrashOnTurn, 3) => 75,
            (_, 3) => self.random.random_range(5..30),
            _ => self.random.random_range(3..15),
        };
        let first = self.random.random_bool(0.5).then(|| self.random.random_range(0..3));
        let needs_all_nodes =
            self.random.random_bool(0.5) || matches!(kind, Kind::Raise | Kind::BlockBriefly);
        Fault { kind, nodes, first, lasts: Duration::from_secs(seconds), needs_all_nodes }
    }
}
