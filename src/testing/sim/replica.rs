//! What runs on a simulated host, as its program sees it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::clock::Clock;
use crate::coordinator::{CoordinatorOptions, RaftCoordinator};
use crate::env::seeded;
use crate::provider::scripted::ScriptedProvider;
use crate::raft::Node;
use crate::raft::simulated::Net;
use crate::store::GroupStore;
use crate::types::{Prefix, ReplicaId};

/// The channels of a simulation: their users are the same people for all replicas.
pub(super) type Providers = Arc<Mutex<BTreeMap<String, ScriptedProvider>>>;

/// The channel of that id, as its users see it.
pub(super) fn channel(providers: &Providers, id: &str) -> ScriptedProvider {
    let mut providers = providers.lock();
    providers.entry(id.to_owned()).or_insert_with(|| ScriptedProvider::new(id)).clone()
}

/// A number below `below`, from the seed.
pub(super) fn random(below: u64) -> u64 {
    seeded::draw(|chance| rand::RngExt::random_range(chance, 0..below.max(1))).unwrap_or_default()
}

/// One run of a simulated host's process. It provides the node and everything that a bot needs.
///
/// Do not keep it, or anything created from it, outside the host's program. A simulated crash must
/// be able to drop all of it.
#[derive(Clone, Debug)]
pub struct Replica {
    number: usize,
    node: Node,
    clock: Arc<dyn Clock>,
    net: Arc<Net>,
    shared: Providers,
    own: Providers,
}

impl Replica {
    pub(super) fn new(
        number: usize,
        node: Node,
        clock: Arc<dyn Clock>,
        (net, shared): (&Arc<Net>, &Providers),
    ) -> Self {
        let (net, shared) = (net.clone(), shared.clone());
        Self { number, node, clock, net, shared, own: Arc::default() }
    }

    /// Returns the host's number, starting at 0.
    pub fn number(&self) -> usize {
        self.number
    }

    /// Returns the host's Raft node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the host's clock.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// Returns the simulated time since the start, unaffected by clock skew. Use it to timestamp a
    /// test's records.
    pub fn elapsed(&self) -> std::time::Duration {
        self.net.now()
    }

    /// Returns a random number in `0..below`, derived from the seed.
    pub fn random(&self, below: u64) -> u64 {
        random(below)
    }

    /// Returns this node's store for the namespace `prefix`.
    pub fn store(&self, prefix: &Prefix) -> GroupStore {
        GroupStore::new(self.node.as_group(), prefix.clone())
    }

    /// Creates a coordinator with the given lease and a replica id based on the host's number.
    pub fn coordinator(&self, prefix: &Prefix, lease: std::time::Duration) -> RaftCoordinator {
        let replica_id = Some(ReplicaId(format!("r{}", self.number)));
        let options = CoordinatorOptions { lease, replica_id };
        RaftCoordinator::new(self.node.as_group(), prefix.clone(), options)
    }

    /// Returns this replica's provider for the channel `id`. Send messages to it with
    /// [`Sim::user`](super::Sim::user).
    pub fn provider(&self, id: &str) -> ScriptedProvider {
        let mut own = self.own.lock();
        own.entry(id.to_owned()).or_insert_with(|| channel(&self.shared, id).replica()).clone()
    }
}
