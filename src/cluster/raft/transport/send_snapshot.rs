//! The leader's side of a snapshot transfer.
//!
//! A transfer may take any time as long as it makes progress, so a slow link can deliver a large state.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use openraft::raft::SnapshotResponse;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::peers::{CallError, TrafficClass};
use super::raft_network::{Link, chunks};
use super::wire::{self, SnapshotStart};
use crate::codec::Kind;
use crate::raft::storage::snapshot::{Check, Snapshots};
use crate::raft::types::{SnapshotFile, SnapshotMeta, TypeConfig, Vote};

/// How long a transfer may make no progress.
pub(super) const STALL_MAX: Duration = Duration::from_secs(30);
/// How often a transfer checks whether the snapshot that is being built is done.
const BUILD_POLL: Duration = Duration::from_millis(20);

/// How long it may take to build or install a snapshot of this size, at 2 MiB/s.
fn processing_time(bytes: u64) -> Duration {
    STALL_MAX + Duration::from_secs(bytes >> 21)
}

/// When a transfer is abandoned. Each piece that is sent moves it.
type Deadline = Arc<Mutex<Instant>>;

async fn expired(deadline: &Deadline) {
    loop {
        let until = *deadline.lock();
        if Instant::now() >= until {
            return;
        }
        tokio::time::sleep_until(until).await;
    }
}

/// The head and behind it the file. A damaged one is cut off, so that the follower, whose Raft it would end, refuses it.
async fn body(
    mut head: Vec<u8>,
    file: &SnapshotFile,
    snapshots: &Arc<Snapshots>,
    deadline: Deadline,
) -> std::io::Result<reqwest::Body> {
    #[cfg(feature = "test-util")]
    if crate::env::seeded::is_on() {
        head.extend(std::fs::read(&file.path)?);
        return Ok(head.into());
    }
    if snapshots.whole().is_none() {
        return Err(std::io::Error::other("the snapshot is corrupt and is being rebuilt"));
    }
    let source = tokio::fs::File::open(&file.path).await;
    let source = source.inspect_err(|error| snapshots.report(file, error))?;
    let (mut check, file, snapshots) = (Check::of(file), file.clone(), snapshots.clone());
    let end = futures_util::stream::iter([Ok(bytes::Bytes::new())]);
    let pieces = chunks(source).chain(end).map(move |piece| {
        let checked = piece.and_then(|piece| check.take(&piece).map(|()| piece));
        // The empty piece is the last one, after which the member installs the snapshot.
        let is_last = checked.as_ref().is_ok_and(|piece| piece.is_empty());
        let allowed = if is_last { processing_time(file.bytes) } else { STALL_MAX };
        *deadline.lock() = Instant::now() + allowed;
        checked.inspect_err(|error| snapshots.report(&file, error))
    });
    let head = futures_util::stream::iter([Ok(bytes::Bytes::from(std::mem::take(&mut head)))]);
    Ok(reqwest::Body::wrap_stream(head.chain(pieces)))
}

impl Link {
    /// Sends the head and then the file, as one request.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        file: SnapshotFile,
    ) -> Result<SnapshotResponse<TypeConfig>, CallError> {
        let address = self.address();
        let broken = |error: std::io::Error| CallError::Broken {
            address: address.clone(),
            why: format!("{}: {error}", file.path.display()),
        };
        let last = meta.last_log_id.map_or(0, |last| last.index);
        let transfer = self.snapshots.retention.begin_transfer(self.target, last);
        if self.is_superseded(&meta, file.bytes).await {
            // openraft retries with the newest one.
            return Err(broken(std::io::Error::other("a newer snapshot has replaced it")));
        }
        let start = SnapshotStart { vote, meta, bytes: file.bytes };
        let head = wire::seal(Kind::Request, &self.peers.header(self.target), &start);
        let mut first = (head.len() as u32).to_le_bytes().to_vec();
        first.extend_from_slice(&head);
        let deadline = Deadline::new(Mutex::new(Instant::now() + STALL_MAX));
        let body = body(first, &file, &self.snapshots, deadline.clone()).await.map_err(broken)?;
        let request = self.peers.requests().post(format!("http://{address}/raft/snapshot"));
        let exchange = async {
            let response = self.peers.send(TrafficClass::Snapshot, request.body(body)).await;
            let response =
                response.map_err(|lost| super::peers::failed(&address, STALL_MAX, lost))?;
            self.peers.answer(response, self.target, &address, STALL_MAX).await
        };
        let response = tokio::select! {
            biased;
            response = exchange => response?,
            () = expired(&deadline) => {
                return Err(CallError::Timeout { address: address.clone(), within: STALL_MAX });
            }
        };
        transfer.installed();
        Ok(response)
    }

    /// Waits for a snapshot that is being built, and returns whether there is a newer one than this. The log between
    /// the two is about to be purged, so sending this one would be in vain.
    async fn is_superseded(&self, meta: &SnapshotMeta, bytes: u64) -> bool {
        let until = Instant::now() + processing_time(bytes);
        while self.snapshots.retention.is_building() && Instant::now() < until {
            tokio::time::sleep(BUILD_POLL).await;
        }
        self.snapshots.current().is_some_and(|newest| newest.meta.last_log_id > meta.last_log_id)
    }
}
