//! Why there is no connection to a group.

use std::time::Duration;

use crate::tls::Refusal;

/// Why one node did not accept the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ConnectError {
    /// It does not answer, or cannot serve at the moment.
    #[error("{address}: {why}")]
    Unreachable { address: String, why: String },
    /// It has another secret.
    #[error("{address} has another secret")]
    Secret { address: String },
    /// The connection cannot be encrypted as it has to be.
    #[error("{why}")]
    Encryption { why: String },
    /// It speaks another version.
    #[error("{address}: {why}")]
    Version { address: String, why: String },
    /// It does not know such connections.
    #[error("{address} does not know such connections")]
    Unknown { address: String },
}

impl ConnectError {
    /// There is no encrypted link to this node.
    pub(super) fn refused(address: &str, refusal: &Refusal) -> Self {
        let (address, why) = (address.to_owned(), refusal.to_string());
        match refusal {
            // The certificates of a group are made of its secret.
            Refusal::Stranger { .. } | Refusal::Refused { .. } => Self::Secret { address },
            Refusal::Plain { .. } | Refusal::Ended { .. } | Refusal::Name { .. } => {
                Self::Encryption { why }
            }
            Refusal::Other { .. } => Self::Unreachable { address, why },
        }
    }
}

/// Why there is no connection to a group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RemoteError {
    /// No address was given.
    #[error("no address was given; name the cluster listener of each node, as `10.0.0.1:9101`")]
    NoAddress,
    /// This is not an address.
    #[error("`{address}` is no address of a cluster listener; write it as `10.0.0.1:9101`")]
    Address {
        /// What was given.
        address: String,
    },
    /// The nodes have another secret.
    #[error(
        "{address} refuses the secret; give the one that the group's nodes have (their \
         `--secret-file`), or their authority if that is your own"
    )]
    WrongSecret {
        /// A node that refuses.
        address: String,
    },
    /// The connection cannot be encrypted.
    #[error("{why}")]
    Encryption {
        /// Why, and what to do.
        why: String,
    },
    /// The nodes run another version.
    #[error("{address} does not understand this program: {why}")]
    OtherVersion {
        /// A node that refuses.
        address: String,
        /// Why, and what to do.
        why: String,
    },
    /// No node accepted the connection.
    #[error(
        "no node accepted the connection within {within:?} ({tried}); check that the nodes run and \
         that these are the addresses of their cluster listeners"
    )]
    Unreachable {
        /// How long was tried.
        within: Duration,
        /// What each node answered.
        tried: String,
    },
    /// No group is assigned to a prefix.
    #[error(
        "no group is assigned to the prefix `{prefix}`; assign one to it, or a default for all others"
    )]
    NoGroup {
        /// The prefix.
        prefix: String,
    },
}

impl RemoteError {
    /// The error if more attempts cannot help: every node refuses, and none is merely away.
    pub(super) fn permanent(errors: &[ConnectError]) -> Option<Self> {
        if errors.iter().any(|error| matches!(error, ConnectError::Unreachable { .. })) {
            return None;
        }
        match errors.first()?.clone() {
            ConnectError::Unreachable { .. } => None,
            ConnectError::Secret { address } => Some(Self::WrongSecret { address }),
            ConnectError::Encryption { why } => Some(Self::Encryption { why }),
            ConnectError::Version { address, why } => Some(Self::OtherVersion { address, why }),
            ConnectError::Unknown { address } => {
                let why = "it runs an older version of Botmesh, or this is not its cluster \
                           listener; upgrade the nodes first";
                Some(Self::OtherVersion { address, why: why.to_owned() })
            }
        }
    }
}

/// All errors in one line.
pub(super) fn listed(errors: &[ConnectError]) -> String {
    let all: Vec<String> = errors.iter().map(ToString::to_string).collect();
    if all.is_empty() { "none has answered yet".to_owned() } else { all.join("; ") }
}
