//! Captures a running node's state for a backup.
//!
//! A capture waits for a read barrier, so it contains everything that the cluster had acknowledged when it was
//! requested. A node that is partitioned or lagging fails instead of producing a stale backup.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::group::Unavailable;
use crate::group::file_records::{self, FileKey};
use crate::machine::files::FileRows;
use crate::machine::{Frozen, Machine};
use crate::raft::blobs::fetch::Fetcher;
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::raft::storage::disk_space::bytes_below;
use crate::raft::types::SnapshotMeta;

/// How long a capture waits until the node has applied everything that the cluster has acknowledged.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a node cannot capture the cluster's current state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CaptureError {
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("this node is behind the others and did not catch up in time")]
    Behind,
}

/// The cluster's state at one log entry.
pub(crate) struct Capture {
    inner: Arc<NodeState>,
    pub(crate) member: Arc<Member>,
    meta: SnapshotMeta,
    state: Frozen,
    rows: FileRows,
    runtime: Handle,
}

impl Capture {
    pub(crate) async fn take(inner: &Arc<NodeState>) -> Result<Self, CaptureError> {
        let member = inner.member()?;
        let caught_up = async { member.applied(member.read_index().await?).await };
        tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up)
            .await
            .map_err(|_| CaptureError::Behind)??;
        let (meta, state) = member.state.snapshot_meta();
        let rows = member.state.read(Machine::file_rows).with_rows_of(&state);
        Ok(Self { inner: inner.clone(), member, meta, state, rows, runtime: Handle::current() })
    }

    /// Returns the size of the node's last snapshot.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.member.state.snapshot().map_or(0, |(_, bytes)| bytes)
    }

    /// Estimates the size of the backup. Blocking.
    pub(crate) fn estimate_bytes(&self) -> u64 {
        let files = file_records::list(&self.rows).iter().map(|record| record.bytes).sum::<u64>();
        self.snapshot_bytes() + files.max(bytes_below(&self.inner.options.dir.join("blobs")))
    }

    /// Writes and syncs the backup, and returns the stored files that no reachable node has. Blocking.
    ///
    /// See [`super::write`] for `check`.
    pub(crate) fn write(
        &self,
        to: &Path,
        check: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Vec<FileKey>> {
        let fetcher = Fetcher::new(&self.inner, &self.member);
        let load = |key: &FileKey| {
            let loading = self.inner.stop.run_until_cancelled(fetcher.load(key));
            let loaded = self.runtime.block_on(loading)?;
            loaded.inspect_err(|error| debug!(%key, %error, "failed to back up a file")).ok()?
        };
        super::write(to, (&self.meta, &self.state), file_records::list(&self.rows), load, check)
    }
}
