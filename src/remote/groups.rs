//! Which group serves which prefix.
//!
//! Problem: all commands of a group go through one log, so one group has an end to what it can do. Idea: bots are
//! told apart by their prefix and share nothing. So each prefix can have a group of its own, and several groups
//! share the load.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{RemoteError, RemoteGroup};
use crate::group::Group;
use crate::types::Prefix;

/// A map from namespaces to clusters, for programs that run bots in several namespaces.
///
/// All programs must use the same map: a namespace served by two clusters acts as two separate
/// bots. Reassigning a namespace does not move its data, so it starts empty on the new cluster.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use botmesh::raft::Secret;
/// use botmesh::remote::{RemoteGroup, RemoteGroups};
/// use botmesh::store::RemoteStore;
/// use botmesh::types::Prefix;
///
/// let first = RemoteGroup::connect(["10.0.0.1:9101"], Secret::from_file("first".as_ref())?).await?;
/// let second = RemoteGroup::connect(["10.0.1.1:9101"], Secret::from_file("second".as_ref())?).await?;
/// let (shop, support) = (Prefix::new("shop")?, Prefix::new("support")?);
/// let groups = RemoteGroups::new().assign(shop.clone(), first).assign(support, second);
/// let store = RemoteStore::new(groups.group(&shop)?, shop);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct RemoteGroups {
    assigned: BTreeMap<Prefix, RemoteGroup>,
    default: Option<RemoteGroup>,
}

impl RemoteGroups {
    /// Creates an empty map.
    pub fn new() -> Self {
        Self::default()
    }

    /// Assigns the namespace `prefix` to the cluster `group`.
    #[must_use]
    pub fn assign(mut self, prefix: Prefix, group: RemoteGroup) -> Self {
        self.assigned.insert(prefix, group);
        self
    }

    /// Sets the default cluster for namespaces that are not assigned explicitly.
    #[must_use]
    pub fn assign_others(mut self, group: RemoteGroup) -> Self {
        self.default = Some(group);
        self
    }

    /// Returns the cluster for a namespace, from which to build its store and coordinator.
    ///
    /// # Errors
    ///
    /// Returns [`RemoteError::NoGroup`] if the namespace is not assigned and there is no default.
    pub fn group(&self, prefix: &Prefix) -> Result<Arc<dyn Group>, RemoteError> {
        let group = self.assigned.get(prefix).or(self.default.as_ref());
        let missing = || RemoteError::NoGroup { prefix: prefix.to_string() };
        Ok(group.ok_or_else(missing)?.as_group())
    }
}
