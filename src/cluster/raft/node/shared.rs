//! What the parts of a node share, and how far the node is.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::options::{FinalizeUpgrade, NodeOptions};
use crate::clock::BootInstant;
use crate::group::{ExecuteError, Unavailable, Wakeups};
use crate::machine::Command;
use crate::raft::blobs::files::BlobFiles;
use crate::raft::blobs::ledger::Ledger;
use crate::raft::error::NodeError;
use crate::raft::member::Member;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::storage::files::OpenError;
use crate::raft::storage::state::Memory;
use crate::raft::transport::peers::Clients;
use crate::supervise::Link;
use crate::task::Tasks;
use crate::types::ProcessToken;
use crate::{env, watch};

/// How far a node is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It looks for its group; what it waits for.
    Seeking(String),
    /// It belongs to a group.
    Member,
    /// It never will.
    Failed(String),
    /// It was shut down.
    Stopped,
}

/// What a node is made of.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(crate) options: NodeOptions,
    pub(crate) finalize: FinalizeUpgrade,
    pub(crate) clients: Clients,
    pub(crate) wakeups: Wakeups,
    /// Names the process it runs in.
    pub(crate) process: ProcessToken,
    /// The parent that waits for it.
    pub(crate) link: Option<Arc<Link>>,
    /// Let go at shutdown, so that the same process may open the directory again.
    pub(crate) dir: Mutex<Option<DataDir>>,
    /// There from the moment the node belongs to a group until its shutdown.
    pub(crate) member: RwLock<Option<Arc<Member>>>,
    /// The group it belongs to, or did. Whoever looks for a group to join or to found has to hear of it also
    /// while there is no member: in a shutdown, and after the state was set aside.
    pub(crate) cluster_id: Mutex<Option<Uuid>>,
    /// What is read while there is no member: nothing at first, and after the shutdown what the member
    /// had. A reader whose barrier has passed must not find an empty state behind it.
    pub(crate) beside: RwLock<Memory>,
    /// The files that are too large for the log.
    pub(crate) blobs: BlobFiles,
    pub(crate) file_ledger: Ledger,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: Tasks,
}

/// Runs what blocks off the runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OpenError> + Send + 'static,
) -> Result<T, NodeError> {
    match env::off_thread(work).await {
        Ok(done) => Ok(done?),
        Err(error) => Err(NodeError::Raft(error.to_string())),
    }
}

impl NodeState {
    /// The member this node is.
    pub(crate) fn member(&self) -> Result<Arc<Member>, Unavailable> {
        if let Some(member) = self.member.read().as_ref() {
            return Ok(member.clone());
        }
        let why = match &*self.phase.borrow() {
            Phase::Seeking(why) => format!("the node has not joined a cluster yet ({why})"),
            Phase::Failed(why) => why.clone(),
            Phase::Member | Phase::Stopped => "the node is shut down".to_owned(),
        };
        Err(Unavailable::NotServing { why })
    }

    /// The member, where it takes this command and the group understands it.
    pub(crate) async fn takes(
        &self,
        command: &Command,
        by: BootInstant,
    ) -> Result<Arc<Member>, ExecuteError> {
        let member = self.member().map_err(ExecuteError::NotExecuted)?;
        if let Some(lasts) = member.lasting_reason() {
            return Err(ExecuteError::NotExecuted(lasts));
        }
        member.is_understood(command, by).await.map_err(ExecuteError::NotExecuted)?;
        Ok(member)
    }

    /// The data directory, until the shutdown.
    pub(crate) fn dir(&self) -> Result<DataDir, NodeError> {
        let stopped = || NodeError::NotJoined { why: "the node was shut down".to_owned() };
        self.dir.lock().clone().ok_or_else(stopped)
    }
}
