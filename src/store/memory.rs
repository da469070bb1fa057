//! The store over a hub in this process.

use std::ops::Deref;

use super::Store;
use super::group::GroupStore;
use crate::coordinator::{CoordinatorOptions, MemoryCoordinator};
use crate::group::MemoryHub;
use crate::types::Prefix;

/// A store in this process, on a hub of its own: nothing of it survives.
#[derive(Clone, Debug)]
pub struct MemoryStore {
    store: GroupStore,
    hub: MemoryHub,
}

impl MemoryStore {
    /// An empty store. It says that it is not shared; where replicas in this process are to share
    /// one, it is [`MemoryHub::store`] that does.
    pub fn new(prefix: Prefix) -> Self {
        let mut store = MemoryHub::new().store(prefix);
        store.store.shared = false;
        store
    }

    /// Its hub, for coordinators of other replicas.
    pub fn hub(&self) -> &MemoryHub {
        &self.hub
    }

    /// A coordinator of the same hub and prefix.
    pub fn coordinator(&self, options: CoordinatorOptions) -> MemoryCoordinator {
        MemoryCoordinator::with(&self.hub, self.prefix().clone(), options)
    }
}

impl Default for MemoryStore {
    /// An empty store in the default prefix.
    fn default() -> Self {
        Self::new(MemoryHub::default_prefix())
    }
}

impl Deref for MemoryStore {
    type Target = GroupStore;
    fn deref(&self) -> &GroupStore {
        &self.store
    }
}

impl MemoryHub {
    /// The store of this prefix, shared by all replicas on this hub.
    pub fn store(&self, prefix: Prefix) -> MemoryStore {
        MemoryStore { store: GroupStore::new(self.as_group(), prefix), hub: self.clone() }
    }
}
