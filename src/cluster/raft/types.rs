//! The openraft type configuration, and our names for what it makes. openraft's names stay inside
//! this folder.

use std::path::PathBuf;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::codec::{DecodeError, Kind};
use crate::machine::Batch;
use crate::types::NodeId;

/// What a log entry holds: an encoded [`crate::machine::Batch`]. Encoded once where it was
/// proposed, copied from there on; decoded where it is applied.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Proposal(pub(crate) Bytes);

impl Proposal {
    /// Encodes a batch.
    pub(crate) fn seal(batch: &Batch) -> Self {
        Self(codec::seal(Kind::Batch, batch).into())
    }

    /// The batch.
    pub(crate) fn open(&self) -> Result<Batch, DecodeError> {
        codec::open(Kind::Batch, &self.0)
    }
}

impl std::fmt::Debug for Proposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Proposal({} bytes)", self.0.len())
    }
}

impl std::fmt::Display for Proposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

/// What apply answers to the proposer: nothing. Answers come out of the local apply of the node
/// that asked (see [`crate::group`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applied;

impl std::fmt::Display for Applied {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("applied")
    }
}

/// A node's entry in the cluster membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node name chosen by the operator.
    pub name: String,
    /// The `host:port` of the node's cluster listener. The host is resolved for each new
    /// connection.
    pub address: String,
    /// A random value that the node saves to disk before it joins. It makes join requests
    /// idempotent.
    pub nonce: u128,
    /// The member that this node replaces. This is the id that the same machine had before it lost
    /// its data. The membership change that promotes this node to voter also removes that member.
    pub replaces: Option<NodeId>,
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.name, self.address)
    }
}

/// A finished snapshot: a file on this node's disk, fsynced under its final name (or a received
/// one, complete and checked).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotFile {
    /// The path of the snapshot file.
    pub path: PathBuf,
    /// The size of the snapshot in bytes.
    pub bytes: u64,
}

openraft::declare_raft_types!(
    /// One leader per term: the standard leader id.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Applied,
        NodeId = NodeId,
        Node = Peer,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = super::executor::Runtime,
);

/// A log entry.
pub(crate) type Entry = <TypeConfig as openraft::RaftTypeConfig>::Entry;
/// A log id.
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// A vote.
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// The membership as of an entry.
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// What a snapshot says of itself.
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node is the Raft leader.
    Leader,
    /// The node is a voter that follows the leader.
    Follower,
    /// The node replicates the log without voting, or is not a member.
    Learner,
    /// The node is requesting votes in an election.
    Candidate,
}
