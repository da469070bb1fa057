//! The embedded Raft cluster, built on openraft.
//!
//! A [`Node`] is one member of the cluster. Open it with [`NodeOptions`], serve [`Node::router`] on
//! its cluster address, and build the bot's store and coordinator from [`Node::as_group`].
//! `botmesh::run` does all of this for you, so you only need this module to embed a node in
//! your own server.
//!
//! The module also contains the request and response types of the `/cluster/*` API, and the
//! [`restore`] and [`recover`] functions for disaster recovery.
//!
//! The implementation is organized as follows:
//!
//! | folder | responsibility |
//! |---|---|
//! | `node` | startup and shutdown |
//! | `storage` | the log, applied state, snapshots and identity on disk |
//! | `transport` | messages between nodes |
//! | `proposals` | command batching, results and linearizable reads |
//! | `membership` | members, voters and failure tolerance |
//! | `failover` | detecting a failed leader and electing the next one |
//! | `time` | cluster time, lease renewal and session expiry |
//! | `backup` | backup, restore and recovery |
//! | `blobs` | files stored outside the log |
//! | `admin` | `/cluster/*`: status, membership changes and reports of exited processes |
//! | `simulated` | a single-threaded cluster on a simulated network, disk and clock |

#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod blobs;
pub(crate) mod error;
pub(crate) mod executor;
pub(crate) mod failover;
#[doc(hidden)]
pub mod log_filter;
pub(crate) mod member;
pub(crate) mod membership;
#[doc(hidden)]
pub mod node;
pub(crate) mod proposals;
#[cfg(test)]
pub(crate) mod released_tests;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod simulated;
#[doc(hidden)]
pub mod storage;
pub(crate) mod time;
#[doc(hidden)]
pub mod timeline;
pub(crate) mod transport;
pub(crate) mod types;

#[doc(hidden)]
pub use admin::api::HOP;
pub use admin::messages::{
    DeathAnswer, DeathReport, JoinAnswer, JoinRequest, LeaveAnswer, LeaveRequest, Problem,
    ReplaceAnswer, ReplaceRequest, SnapshotAnswer, YieldAnswer, YieldRequest,
};
pub use admin::status::{LeadStatus, NodeStatus, Readiness, SessionStatus, Status, TurnCounts};
pub use backup::restore::{Restored, known_peers, recover, restore};
pub use backup::verify as verify_backup;
pub use error::NodeError;
pub use node::Node;
pub use node::options::{FinalizeUpgrade, NodeLimits, NodeOptions, Start, Timing};
pub use proposals::applied::ApplyHook;
pub use storage::boots::RestoredDirectory;
pub use storage::data_dir::{Boot, DataDir, Identity, KnownPeer};
pub use storage::files::OpenError;
#[doc(hidden)]
pub use storage::files::replace as replace_file;
#[doc(hidden)]
pub use storage::origin::check as check_not_copied;
pub use storage::state::mark::StateMark;
#[doc(hidden)]
pub use transport::revocation::serve_until_revoked;
pub use transport::secret::{Secret, SecretError};
pub use types::{Peer, Role};

/// The cluster secret. For a provider's secret, see
/// `botmesh::provider::ProviderSecret`.
pub type ClusterSecret = Secret;
