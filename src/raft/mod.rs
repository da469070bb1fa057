//! The group of nodes, over openraft. Everything above sees [`Node`].
//!
//! | folder | job |
//! |---|---|
//! | `node` | from a data directory to a running member, and its end |
//! | `storage` | log, applied state, snapshots, identity on disk |
//! | `transport` | messages between nodes |
//! | `proposals` | commands on their way to the log and back; linearizable reads |
//! | `membership` | who belongs to the group, who votes, how many more failures it stands |
//! | `failover` | from a leader's death to the next leader |
//! | `time` | the group's time, the age of renewals, the end of sessions |
//! | `backup` | copies of a whole group, and the ways back from them |
//! | `blobs` | files beside the log |
//! | `admin` | `/cluster/*`: status, joins, reports of deaths |
//! | `simulated` | the same in one thread, on a simulated network, disk and clock |

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod blobs;
pub(crate) mod error;
pub(crate) mod executor;
pub(crate) mod failover;
pub(crate) mod member;
pub(crate) mod membership;
pub(crate) mod node;
pub(crate) mod proposals;
#[cfg(test)]
pub(crate) mod released_tests;
#[cfg(feature = "test-util")]
pub(crate) mod simulated;
pub(crate) mod storage;
pub(crate) mod time;
pub(crate) mod timeline;
pub(crate) mod transport;
pub(crate) mod types;

pub(crate) use admin::api::HOP;
pub use admin::messages::{
    DeathAnswer, DeathReport, JoinAnswer, JoinRequest, LeaveAnswer, LeaveRequest, Problem,
    ReplaceAnswer, ReplaceRequest, SnapshotAnswer, YieldAnswer, YieldRequest,
};
pub use admin::status::{LeadStatus, NodeStatus, Readiness, SessionStatus, Status, TurnCounts};
pub use backup::{Restored, known_peers, recover, restore, verify as verify_backup};
pub use error::NodeError;
pub use node::Node;
pub use node::options::{NodeLimits, NodeOptions, Start, Timing};
pub use proposals::applied::ApplyHook;
pub use storage::boots::RestoredDirectory;
pub use storage::data_dir::{Boot, DataDir, Identity, KnownPeer};
pub use storage::files::OpenError;
pub(crate) use storage::origin::check as check_not_copied;
pub use storage::state::mark::StateMark;
pub use transport::secret::{Secret, SecretError};
pub use types::{Peer, Role};

/// The secret of a group; a provider's is [`ProviderSecret`](crate::provider::ProviderSecret).
pub type ClusterSecret = Secret;
