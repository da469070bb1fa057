//! How many of the referenced files a node holds.

use serde::{Deserialize, Serialize};

/// The result of a node's last check of its files. Nodes exchange it, so its fields do not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct FileCounts {
    /// Whether the node has checked its files against an up-to-date state. If not, the numbers are 0.
    pub(crate) checked: bool,
    /// Files that the cluster's state refers to.
    pub referenced: u64,
    /// Files that this node lacks and another member may hold.
    pub missing: u64,
    /// The missing files that no reachable member holds.
    pub(crate) unavailable: u64,
    /// Files on this node whose checksum has not been verified since they changed or the process started.
    pub(crate) unverified: u64,
    /// Files that no member holds.
    pub lost: u64,
}

impl FileCounts {
    /// Whether the node has fetched every file that it can get at the moment.
    pub(crate) fn is_synced(&self) -> bool {
        self.checked && self.missing == self.unavailable
    }

    /// Whether the node holds an intact copy of every referenced file that any member may hold.
    pub(crate) fn is_complete(&self) -> bool {
        self.shortfall().is_none()
    }

    /// Describes why the node is not complete, as a predicate that follows its name.
    pub(crate) fn shortfall(&self) -> Option<String> {
        let Self { referenced, missing, unavailable, unverified, .. } = *self;
        if !self.checked {
            Some("has not checked its stored files yet".to_owned())
        } else if missing > unavailable {
            Some(format!("is missing {missing} of {referenced} stored files"))
        } else if missing > 0 {
            Some(format!(
                "is missing {missing} of {referenced} stored files, which only an unreachable node \
                 may hold (start that node, or remove it with `botmesh leave`)"
            ))
        } else if unverified > 0 {
            Some(format!("has not verified {unverified} of {referenced} stored files yet"))
        } else {
            None
        }
    }
}
