//! Why a node does not run.

use super::storage::files::OpenError;
use crate::supervise::OrphanError;

/// An error returned when a node fails to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// An option, such as the node name or an address, is invalid.
    #[error("{0}")]
    Options(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The data directory does not belong to a cluster member, and the options specify neither
    /// bootstrapping nor joining a cluster.
    #[error(
        "{dir} does not belong to a cluster member; create a cluster with --bootstrap, join one \
         with --join HOST:PORT, or start replicas together with --bootstrap-expect N --peers A,B,C"
    )]
    NotAMember {
        /// The path of the data directory.
        dir: String,
    },
    /// The parent process that started this node has exited.
    #[error(transparent)]
    Orphan(#[from] OrphanError),
    /// Raft failed to start.
    #[error("failed to start Raft: {0}")]
    Raft(String),
    /// The node found data that only a newer version understands.
    #[error("{why}")]
    Halted {
        /// A description of the data and how to upgrade.
        why: String,
    },
    /// The node did not join a cluster in time.
    #[error("this node has not joined a cluster yet: {why}")]
    NotJoined {
        /// The condition that the node is waiting for.
        why: String,
    },
    /// The data is damaged, and the node has no known peer to copy it from.
    #[error(
        "the data in {dir} is damaged ({why}), and this node has no peer with a copy; move the directory away \
         and run `botmesh restore` with the latest backup"
    )]
    Unrecoverable {
        /// The data directory.
        dir: String,
        /// The damage that was found.
        why: String,
    },
}
