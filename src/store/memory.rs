//! The store over a hub in this process.

use std::ops::Deref;

use super::Store;
use super::group::GroupStore;
use crate::coordinator::{CoordinatorOptions, MemoryCoordinator};
use crate::group::MemoryHub;
use crate::types::Prefix;

/// An in-memory [`Store`]. Its data is lost when the process exits.
#[derive(Clone, Debug)]
pub struct MemoryStore {
    store: GroupStore,
    hub: MemoryHub,
}

impl MemoryStore {
    /// Creates an empty store that reports itself as not shared. To share a store between replicas
    /// in one process, use [`MemoryHub::store`].
    pub fn new(prefix: Prefix) -> Self {
        let mut store = MemoryHub::new().store(prefix);
        store.store.shared = false;
        store
    }

    /// Returns the store's hub, which you can use to create coordinators for other replicas.
    pub fn hub(&self) -> &MemoryHub {
        &self.hub
    }

    /// Creates a coordinator for the same hub and namespace.
    pub fn coordinator(&self, options: CoordinatorOptions) -> MemoryCoordinator {
        MemoryCoordinator::with(&self.hub, self.prefix().clone(), options)
    }
}

impl Default for MemoryStore {
    /// Creates an empty store in the default namespace.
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
    /// Returns the store for the namespace `prefix`. All replicas on this hub share its data.
    pub fn store(&self, prefix: Prefix) -> MemoryStore {
        MemoryStore { store: GroupStore::new(self.as_group(), prefix), hub: self.clone() }
    }
}
