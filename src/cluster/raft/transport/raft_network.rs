//! openraft's view of the network: one [`Link`] per target and kind of traffic.
//!
//! openraft gives replication the heartbeat interval as its time limit, which a slow fsync on the
//! follower exceeds; appends have a deadline of their own instead. Its default for
//! `pre_vote` grants without asking, so it is implemented here.
//!
//! A new leader does not know how far its peers' logs agree with its own, and openraft looks for that by
//! halving: with 50,000 entries 13 appends, one after another, before the first new entry is committed. A
//! follower that is asked [`HELD`] answers at once up to where it has applied: whatever is committed is in
//! every later leader's log.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode};
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;

use super::append_stream::{AppendStream, Sent};
use super::frames::{Frame, FrameKind, Notes};
use super::peers::{CallError, Peers, TrafficClass};
use super::replication;
use crate::raft::node::options::Timing;
use crate::raft::storage::log::view::size as entry_size;
use crate::raft::storage::snapshot::Snapshots;
use crate::raft::types::{Peer, SnapshotFile, TypeConfig, Vote};
use crate::types::NodeId;

/// A header of appends: the follower may answer with a matching log id beyond the entries it was sent.
/// openraft accepts that, except where it is built with debug assertions.
pub(crate) const HELD: &str = "botmesh-held";

/// The slowest link that appends allow for, about 250 kB/s.
const SLOWEST_BYTES_PER_MS: u64 = 256;

/// Makes links.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    peers: Arc<Peers>,
    snapshots: Arc<Snapshots>,
    timing: Timing,
}

impl Network {
    pub(crate) fn new(peers: Arc<Peers>, snapshots: Arc<Snapshots>, timing: Timing) -> Self {
        Self { peers, snapshots, timing }
    }

    fn link(&self, lane: TrafficClass, target: NodeId, node: &Peer) -> Link {
        Link {
            peers: self.peers.clone(),
            snapshots: self.snapshots.clone(),
            timing: self.timing,
            lane,
            target,
            given: node.address.clone(),
            appends: AppendStream::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, node: &Peer) -> Link {
        self.link(TrafficClass::Append, target, node)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Peer) -> Link {
        self.link(TrafficClass::Beat, target, node)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Peer) -> Link {
        self.link(TrafficClass::Snapshot, target, node)
    }
}

type Append = AppendEntriesRequest<TypeConfig>;
type Appended = AppendEntriesResponse<TypeConfig>;

fn asks_for_held(entries: &Append) -> bool {
    !cfg!(debug_assertions) && !entries.entries.is_empty()
}

/// A way to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) peers: Arc<Peers>,
    pub(super) snapshots: Arc<Snapshots>,
    timing: Timing,
    lane: TrafficClass,
    pub(super) target: NodeId,
    /// Where the membership saw it when the link was made; openraft keeps a link across changes
    /// that only move its node, so the address is looked up at each call.
    given: String,
    /// Where log entries go. Heartbeats go as requests: openraft gives each up after the time to the next, so
    /// nobody would ever notice that a kept connection leads nowhere.
    pub(super) appends: AppendStream,
}

impl Link {
    pub(super) fn address(&self) -> String {
        self.peers.address(self.target).unwrap_or_else(|| self.given.clone())
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        lane: TrafficClass,
        path: &str,
        question: &Q,
        within: Duration,
    ) -> Result<A, CallError> {
        let address = self.address();
        self.peers.call(lane, (self.target, &address), path, question, within).await
    }

    /// Whether the peer is to hear of each commit at once.
    pub(super) fn awaits_commits(&self) -> bool {
        self.peers.askers.has_asked_lately(self.target)
    }

    /// How long an append may take. A full one has a megabyte, which a slow link has to be able to deliver.
    fn timeout_for(&self, request: &Append) -> Duration {
        let bytes: usize = request.entries.iter().map(entry_size).sum();
        self.timing.append + Duration::from_millis(bytes as u64 / SLOWEST_BYTES_PER_MS)
    }

    /// Whether these entries are still sent. If not, the log is over its limit and they are about to be purged.
    pub(super) fn may_send(&self, request: &Append) -> bool {
        let first = request.entries.first();
        first.is_none_or(|entry| self.snapshots.retention.may_send(entry.log_id.index))
    }

    /// The error that ends a stream, so that openraft purges the log and sends a snapshot.
    pub(super) fn too_far_behind(&self) -> RPCError<TypeConfig> {
        let why = format!("node {} is too far behind and needs a snapshot", self.target);
        RPCError::Network(NetworkError::from_string(why))
    }

    /// Sends log entries on the connection that is kept for them, where there is one.
    pub(super) async fn send(&mut self, entries: &Append) -> Option<Sent> {
        if self.lane != TrafficClass::Append {
            return None;
        }
        let (address, within) = (self.address(), self.timeout_for(entries));
        let (to, held) = ((self.target, &*address), asks_for_held(entries));
        self.appends.send(&self.peers, to, entries, held, within).await
    }

    /// Reads what came on that connection.
    pub(super) async fn read(&self, answer: Frame) -> Result<Appended, CallError> {
        let address = self.address();
        let to = (self.target, &*address);
        let Frame { kind, notes: Notes { level, clock, .. }, body, .. } = answer;
        if kind == FrameKind::Refusal {
            return Err(self.peers.refused(to, StatusCode::CONFLICT, &body).await);
        }
        let said = (level.as_ref(), clock.as_ref());
        self.peers.read(to, self.timing.append, said, &body).await
    }

    /// Nothing has come on it for too long.
    pub(super) fn gave_up(&mut self) -> CallError {
        self.appends.close();
        CallError::Timeout { address: self.address(), within: self.timing.append }
    }

    /// Sends log entries, or a heartbeat, as a request.
    pub(super) async fn request(
        &self,
        entries: &Append,
        within: Option<Duration>,
    ) -> Result<Appended, CallError> {
        let held = asks_for_held(entries).then(|| (HELD, HeaderValue::from_static("1")));
        let (address, within) =
            (self.address(), within.unwrap_or_else(|| self.timeout_for(entries)));
        let to = (self.target, &*address);
        self.peers.call_with(self.lane, to, "/raft/append", entries, within, held).await
    }

    pub(super) fn error(&self, action: RPCTypes, error: CallError) -> RPCError<TypeConfig> {
        match error {
            // openraft waits before it tries an unreachable node again.
            CallError::Connect { .. } | CallError::Refused { .. } => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
            CallError::Timeout { within, .. } => RPCError::Timeout(Timeout {
                action,
                id: self.peers.id,
                target: self.target,
                timeout: within,
            }),
            CallError::Broken { .. } => RPCError::Network(NetworkError::new(&error)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: Append,
        _option: RPCOption,
    ) -> Result<Appended, RPCError<TypeConfig>> {
        let answer = self.request(&rpc, None).await;
        answer.map_err(|error| self.error(RPCTypes::AppendEntries, error))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, replication::Outcome>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        std::future::ready(Ok(replication::replicate(self, input))).boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let within = self.timing.election_max;
        let answer = self.call(TrafficClass::Beat, "/raft/vote", &rpc, within).await;
        answer.map_err(|error| self.error(RPCTypes::Vote, error))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let within = self.timing.election_max;
        let answer = self.call(TrafficClass::Beat, "/raft/pre-vote", &rpc, within).await;
        answer.map_err(|error| self.error(RPCTypes::Vote, error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        futures_util::select_biased! {
            closed = cancel.fuse() => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot.meta, snapshot.snapshot).fuse() => sent
                .map_err(|error| match self.error(RPCTypes::InstallSnapshot, error) {
                    RPCError::Timeout(error) => StreamingError::Timeout(error),
                    RPCError::Unreachable(error) => StreamingError::Unreachable(error),
                    RPCError::Network(error) => StreamingError::Network(error),
                    RPCError::RemoteError(error) => StreamingError::Network(
                        NetworkError::from_string(error),
                    ),
                }),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let within = self.timing.append;
        let path = "/raft/transfer-leader";
        let answer = self.call(TrafficClass::Beat, path, &req, within).await;
        answer.map_err(|error| self.error(RPCTypes::TransferLeader, error))
    }

    fn backoff(&self) -> Option<Backoff> {
        // A peer that restarts is back within a heartbeat or two of its port being open.
        let beat = self.timing.heartbeat;
        Some(Backoff::new(
            [beat / 2, beat, beat * 2].into_iter().chain(std::iter::repeat(beat * 4)),
        ))
    }
}

/// A file in pieces of 256 KiB.
pub(crate) fn chunks(
    file: tokio::fs::File,
) -> impl futures_util::Stream<Item = std::io::Result<bytes::Bytes>> + Send {
    futures_util::stream::try_unfold(file, |mut file| async move {
        let mut piece = bytes::BytesMut::with_capacity(1 << 18);
        let read = file.read_buf(&mut piece).await?;
        Ok((read > 0).then(|| (piece.freeze(), file)))
    })
}
