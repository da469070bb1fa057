//! How a command reaches a machine, and how what follows comes back.
//!
//! Everything above this line (coordinator, store, HTTP API) is written once, against [`Group`].
//! Three things carry it: a node of the Raft group (`raft::Node`), the in-memory hub (`MemoryHub`), which
//! runs the very same machine behind a mutex, and a connection to a node (`remote::RemoteGroup`).
//!
//! The promise that makes reads under a turn local (guarantee F4): [`Group::execute`] answers only after
//! the machine of *this* node has applied the command, and effects are raised by the same apply. Of a
//! connection, this node is the one at its other end.

mod blobs;
mod deadlines;
pub mod file_records;
mod permits;
pub mod previews;
mod reads;
mod wakeups;

use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::clock::{BootInstant, Clock};
use crate::machine::{Command, LEVEL, LEVEL_LOWEST, Machine, Reply};
use crate::types::{Incarnation, NodeId, Prefix, ProcessToken};

pub use crate::machine::Limits;
pub(crate) use blobs::UNNAMED_FOR;
pub use blobs::{BLOB_BYTES_MAX, BlobError, BlobId, Blobs, MemoryBlobs, NoBlobId};
pub use deadlines::Deadlines;
pub use permits::PermitAnswer;
pub use permits::PermitLedger;
pub use reads::{FromQueryResult, Query, QueryResult, RemoteMachine, SessionReads, UnclaimedGrant};
pub use reads::{fetch, read_or_query, read_session, wait_for_change};
pub use wakeups::{SessionEvent, SessionEvents, Topic, Waiter, Wakeups};

/// The reason that the cluster is temporarily unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Unavailable {
    /// No leader is known, or a majority of voters is unreachable.
    #[error("no quorum: {}", no_quorum(*reachable, *voters))]
    NoQuorum {
        /// The number of reachable voters, including this node.
        reachable: usize,
        /// The total number of voters.
        voters: usize,
    },
    /// The request timed out.
    #[error("the cluster did not respond within {waited:?}; retry the request")]
    Timeout {
        /// How long the request waited.
        waited: Duration,
    },
    /// This node has too many commands waiting and is shedding load.
    #[error(
        "this node is overloaded with {waiting} commands waiting; retry later or use another node"
    )]
    Overloaded {
        /// The number of commands waiting.
        waiting: usize,
    },
    /// A node runs a version that does not support the command. Older commands still work.
    #[error(
        "the command requires protocol version {needs} on every node, but node {node} supports \
         version {knows}; upgrade that node, finalize the upgrade if it is manual, and retry"
    )]
    TooNew {
        /// The protocol version that the command requires.
        needs: u32,
        /// A node that does not support that version.
        node: NodeId,
        /// The version that the node reported, or the lowest version if it has not reported one.
        knows: u32,
    },
    /// This node is shutting down or is not a cluster member.
    #[error("this node is unavailable: {why}")]
    NotServing {
        /// The cause of the failure.
        why: String,
    },
}

/// A majority may answer and yet nobody lead: between two leaders.
fn no_quorum(reachable: usize, voters: usize) -> String {
    let advice = match reachable * 2 > voters {
        true => "no leader has been elected yet, so retry shortly",
        false => "start or reconnect the other voters",
    };
    format!("{reachable} of {voters} voters are reachable; {advice}")
}

/// Why a command has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ExecuteError {
    /// Certainly not executed, now or later.
    #[error("not executed: {0}")]
    NotExecuted(#[source] Unavailable),
    /// It may have been executed, or still be.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(#[source] Unavailable),
}

/// A machine that commands can be sent to.
#[async_trait]
pub trait Group: Send + Sync + 'static {
    /// The node this runs on; 0 for a hub.
    fn node_id(&self) -> NodeId;

    /// The clock by which this node judges leases.
    fn clock(&self) -> &dyn Clock;

    /// Executes one command exactly once and answers after this node has applied it. Commands for
    /// one key are applied in the order of the calls (the order in which the futures are first
    /// polled).
    ///
    /// Past `deadline`: [`ExecuteError::NotExecuted`] where the command had not been handed on,
    /// else [`ExecuteError::OutcomeUnknown`]. Dropping the future does not take the command back.
    async fn execute(&self, command: Command, deadline: BootInstant)
    -> Result<Reply, ExecuteError>;

    /// As [`Group::execute`], for what is in no hurry: until `latest` it may wait for another command
    /// of this node to share its entry with. A group whose entries cost nothing does not wait.
    async fn execute_by(
        &self,
        command: Command,
        latest: BootInstant,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        let _ = latest;
        self.execute(command, deadline).await
    }

    /// Returns once this node has applied everything that was committed when it was called: what
    /// is read from the local machine afterwards is linearizable (ReadIndex).
    async fn barrier(&self, deadline: BootInstant) -> Result<(), Unavailable>;

    /// Requests a permit for a session from the leader, without a log entry. Calls may overlap, and each needs its own
    /// response. With the default, sessions rely on their leases alone.
    async fn permit(
        &self,
        session: Incarnation,
        deadline: BootInstant,
    ) -> Result<PermitAnswer, Unavailable> {
        let _ = (session, deadline);
        Err(Unavailable::NotServing { why: "this cluster does not grant permits".to_owned() })
    }

    /// Reads this node's machine. Short: applies wait meanwhile. Called once.
    fn read(&self, look: &mut dyn FnMut(&Machine));

    /// Where effects of applies on this node come out.
    fn wakeups(&self) -> &Wakeups;

    /// Whether what is acknowledged survives the end of this process.
    fn is_durable(&self) -> bool;

    /// Returns why nothing can be committed here, if that is known and is more than a change of leader.
    fn outage(&self) -> Option<Unavailable> {
        None
    }

    /// The level up to which commands may be executed: who has an older way takes that for a command
    /// above it, which would be refused as [`Unavailable::TooNew`]. It never falls.
    fn command_level(&self) -> u32 {
        LEVEL
    }

    /// Returns the protocol version that all nodes and all replicas of a namespace support. It never falls.
    fn namespace_level(&self, prefix: &Prefix) -> u32 {
        let mut level = LEVEL_LOWEST;
        self.read(&mut |machine| level = machine.namespace_level(prefix));
        level
    }

    /// The process whose sessions end together once it is certain that it died; `None` where nobody
    /// could be certain. For sessions that are opened *in* this process, not for those that other
    /// programs open through it.
    fn process(&self) -> Option<ProcessToken> {
        None
    }

    /// The time of day that commands are stamped with, as this node knows it, in ms since the Unix epoch.
    fn time_ms(&self) -> u64 {
        self.clock().wall_ms()
    }

    /// Where files are kept that are too large for a command; `None` where none are.
    fn blobs(&self) -> Option<&dyn Blobs> {
        None
    }

    /// Set if all nodes of the group are in other processes. [`Group::read`] then shows an empty machine, and
    /// reads go through this.
    fn remote_machine(&self) -> Option<&dyn RemoteMachine> {
        None
    }
}

/// Reads a value from a group's local machine.
pub fn look<T>(group: &dyn Group, read: impl FnOnce(&Machine) -> T) -> T {
    let mut read = Some(read);
    let mut found = None;
    group.read(&mut |machine| {
        if let Some(read) = read.take() {
            found = Some(read(machine));
        }
    });
    // `Group::read` calls its argument once; that is its contract.
    found.expect("Group::read called its argument")
}
