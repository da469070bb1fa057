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
    #[error("{address} rejected the cluster secret")]
    Secret { address: String },
    /// The connection cannot be encrypted as it has to be.
    #[error("{why}")]
    Encryption { why: String },
    /// It speaks another version.
    #[error("{address}: {why}")]
    Version { address: String, why: String },
    /// It does not know such connections.
    #[error("{address} does not support remote bots")]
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

/// An error returned when connecting to a remote cluster fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RemoteError {
    /// No address was given.
    #[error(
        "no cluster address was given; list each node's cluster listener, such as `10.0.0.1:9101`"
    )]
    NoAddress,
    /// An address is invalid.
    #[error("invalid cluster listener address `{address}`; use HOST:PORT, such as `10.0.0.1:9101`")]
    Address {
        /// The invalid address.
        address: String,
    },
    /// The nodes rejected the cluster secret.
    #[error(
        "{address} rejected the cluster secret; use the secret in the nodes' `--secret-file`, or \
         their CA if they use a custom one"
    )]
    WrongSecret {
        /// The address of a node that rejected the connection.
        address: String,
    },
    /// A TLS connection could not be established.
    #[error("{why}")]
    Encryption {
        /// A description of the problem and its fix.
        why: String,
    },
    /// The nodes run an incompatible version.
    #[error("{address} is incompatible with this program: {why}")]
    OtherVersion {
        /// The address of a node that rejected the connection.
        address: String,
        /// A description of the problem and its fix.
        why: String,
    },
    /// No node accepted the connection.
    #[error(
        "no node accepted the connection within {within:?} ({tried}); check that the nodes are \
         running and that these are the addresses of their cluster listeners"
    )]
    Unreachable {
        /// How long the client kept trying.
        within: Duration,
        /// The error from each node.
        tried: String,
    },
    /// No cluster is assigned to a namespace.
    #[error(
        "no cluster is assigned to the namespace `{prefix}`; use `assign` or set a default with \
         `assign_others`"
    )]
    NoGroup {
        /// The namespace that has no cluster.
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
    if all.is_empty() { "no node has responded yet".to_owned() } else { all.join("; ") }
}
