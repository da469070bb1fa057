//! What became of claims to be a member at another address, remembered for a moment.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::BootInstant;
use crate::raft::error::NodeError;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::storage::files::OpenError;
use crate::types::NodeId;
use crate::{env, watch};

/// How long an outcome is kept. Whoever comes later may be another process.
pub(crate) const KEPT: Duration = Duration::from_secs(1);

/// What came of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The member is there now.
    Moved,
    /// The member runs elsewhere; in words, with the way out.
    Copy(String),
}

pub(crate) type Outcomes = watch::Receiver<Option<(Outcome, BootInstant)>>;

/// The claims that are being looked into, and those that were a moment ago.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// A plain mutex: held for a map access.
    pub(crate) open: Mutex<HashMap<(NodeId, String), Outcomes>>,
}

/// Marks the directory of this node as a copy, and says why in an error. One that is where it always was
/// is not marked: it may be the copy that was believed wrongly.
pub(crate) async fn refused(dir: &DataDir, why: String) -> NodeError {
    let (marked, reason) = (dir.clone(), why.clone());
    let done = env::off_thread(move || match marked.origin().is_original() {
        true => Ok(()),
        false => marked.mark_copied(&reason),
    })
    .await;
    if let Ok(Err(error)) = done {
        error!(
            %error,
            "this data directory is a copy of one that is in use, but could not be marked as a \
             copy; do not start a node on it"
        );
    }
    NodeError::Open(OpenError::Copied { dir: dir.root().to_owned(), why })
}
