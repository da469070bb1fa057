//! Options of a coordinator.

use std::time::Duration;

use crate::types::ReplicaId;

/// Options for creating a coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoordinatorOptions {
    /// How long the cluster waits for an unresponsive replica before it transfers that replica's
    /// work. Defaults to 15 seconds; the minimum is 500 ms.
    ///
    /// A shorter lease gives faster failover. A longer one tolerates longer pauses.
    pub lease: Duration,
    /// The replica's id, which must be unique among running replicas. With `None`, a random UUID is
    /// used.
    pub replica_id: Option<ReplicaId>,
}

impl Default for CoordinatorOptions {
    fn default() -> Self {
        Self { lease: Duration::from_secs(15), replica_id: None }
    }
}

/// Options for sticky turns, which a replica retains between a chat's messages while no other
/// replica needs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sticky {
    /// The idle time after which a retained turn is released. Defaults to 60 seconds.
    pub idle: Duration,
    /// The maximum number of retained turns. Defaults to 10,000. The least recently used turns are
    /// released first.
    pub chats_max: usize,
}

impl Default for Sticky {
    fn default() -> Self {
        Self { idle: Duration::from_secs(60), chats_max: 10_000 }
    }
}
