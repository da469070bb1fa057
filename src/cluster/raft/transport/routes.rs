//! The receiving end of `/raft/*`.
//!
//! The listener checks the secret before anything comes here. Each route opens the envelope, checks
//! whom it is from and for, and only then asks Raft; a refusal is a 409 with a typed JSON body and
//! has no effect. Bodies are bounded: axum's own limit of 2 MB is too small for an append, so each
//! route states its own.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{DefaultBodyLimit, State};
use axum::http::HeaderMap;
use axum::routing::post;
use futures_util::StreamExt;
use openraft::raft::{TransferLeaderRequest, VoteRequest};

use super::rpc::{RpcRequest, RpcResult, answer, failed, has_room};
use super::send_snapshot::STALL_MAX;
use super::wire::{ReadIndex, Refusal, SnapshotStart};
use super::{append_routes, append_stream, previews};
use crate::codec::DECODE_BYTES_MAX;
use crate::group::previews::MESSAGE_BYTES_MAX as PREVIEW_BYTES_MAX;
use crate::machine::Command;
use crate::raft::blobs::{census, exchange as blob_exchange};
use crate::raft::failover::{exchange, leader_stream, permits};
use crate::raft::member::{Member, own_propose, own_read_index};
use crate::raft::membership::stopping;
use crate::raft::node::shared::NodeState;
use crate::raft::proposals::renewal_age_max;
use crate::raft::storage::large_file::LargeFile;
use crate::raft::time::renewal_age;
use crate::raft::types::{Proposal, Role, SnapshotFile, TypeConfig};
use crate::{env, task};

/// Of an append: as much as decodes.
const APPEND_BYTES_MAX: usize = DECODE_BYTES_MAX;
/// Of everything small.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// Of a forwarded batch: its bound plus one large command.
const FORWARD_BYTES_MAX: usize = 8 << 20;

/// The routes between nodes.
pub(crate) fn routes() -> Router<Arc<NodeState>> {
    let limit = DefaultBodyLimit::max;
    Router::new()
        .route("/raft/append", post(append_routes::append).layer(limit(APPEND_BYTES_MAX)))
        .route(append_stream::PATH, post(append_routes::open_stream))
        .route("/raft/vote", post(vote).layer(limit(SMALL_BYTES_MAX)))
        .route("/raft/pre-vote", post(pre_vote).layer(limit(SMALL_BYTES_MAX)))
        .route("/raft/transfer-leader", post(transfer_leader).layer(limit(SMALL_BYTES_MAX)))
        .route("/raft/read-index", post(read_index).layer(limit(SMALL_BYTES_MAX)))
        .route("/raft/attend", post(leader_stream::attend).layer(limit(SMALL_BYTES_MAX)))
        .route("/raft/suspect", post(exchange::suspect).layer(limit(SMALL_BYTES_MAX)))
        .route(permits::PATH, post(permits::serve).layer(limit(SMALL_BYTES_MAX)))
        .route(stopping::PATH, post(stopping::stopping).layer(limit(SMALL_BYTES_MAX)))
        .route(
            blob_exchange::PATH,
            post(blob_exchange::blob).layer(limit(blob_exchange::MESSAGE_BYTES_MAX)),
        )
        .route(census::PATH, post(census::check_files).layer(limit(SMALL_BYTES_MAX)))
        .route(previews::PATH, post(previews::receive).layer(limit(PREVIEW_BYTES_MAX)))
        .route("/raft/forward", post(forward).layer(limit(FORWARD_BYTES_MAX)))
        .route("/raft/snapshot", post(snapshot).layer(DefaultBodyLimit::disable()))
}

async fn vote(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<VoteRequest<TypeConfig>>::open(&inner, &body).await?;
    let response = asked.member.raft.vote(asked.question).await.map_err(failed)?;
    Ok(answer(&asked.member, &asked.from, &response))
}

async fn pre_vote(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<VoteRequest<TypeConfig>>::open(&inner, &body).await?;
    let response = asked.member.raft.pre_vote(asked.question).await.map_err(failed)?;
    Ok(answer(&asked.member, &asked.from, &response))
}

async fn transfer_leader(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<TransferLeaderRequest<TypeConfig>>::open(&inner, &body).await?;
    has_room(&asked.member)?;
    let response =
        asked.member.raft.handle_transfer_leader(asked.question).await.map_err(failed)?;
    Ok(answer(&asked.member, &asked.from, &response))
}

async fn read_index(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<ReadIndex>::open(&inner, &body).await?;
    // Others ask this to learn who is there, and whoever takes no entries is no part of a majority. A
    // leader is asked for reads, which need no room.
    if asked.member.role() != Role::Leader {
        has_room(&asked.member)?;
    }
    asked.member.peers.askers.note(asked.from.from);
    let response = own_read_index(&asked.member).await;
    Ok(answer(&asked.member, &asked.from, &response))
}

async fn forward(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: Bytes,
) -> RpcResult {
    let asked = RpcRequest::<Proposal>::open(&inner, &body).await?;
    // Decoded here, because an entry that does not decode would stop every node, and because the
    // leader stamps it, not the sender.
    let mut batch = asked.question.open()?;
    if batch.client.node != asked.from.from {
        let why = format!("a batch from node {} was sent by a different node", batch.client.node);
        return Err(Refusal::Malformed { why });
    }
    asked.member.peers.askers.note(asked.from.from);
    batch.stamp_ms = asked.member.stamp_ms();
    if let Some(age) =
        asked.member.peers.clocks.since(&asked.from, headers.get(renewal_age::HEADER))
    {
        drop_late_renewals(&asked.member, &mut batch.commands, age);
    }
    let response = own_propose(&asked.member, Proposal::seal(&batch)).await;
    Ok(answer(&asked.member, &asked.from, &response))
}

/// Makes nothing of renewals that were held up on their way (lease rule 10). The sender takes the answer
/// for what it is.
fn drop_late_renewals(member: &Member, commands: &mut [Command], age: Duration) {
    for command in commands {
        if member.lease_renewed(command).is_some_and(|lease| age > renewal_age_max(lease)) {
            debug!(?command, ?age, "ignoring a lease renewal that arrived too late");
            *command = Command::Noop;
        }
    }
}

/// The head of a snapshot: an envelope behind its length.
const HEAD_BYTES_MAX: usize = 1 << 20;

async fn snapshot(State(inner): State<Arc<NodeState>>, body: Body) -> RpcResult {
    let mut stream = body.into_data_stream();
    let mut buffer = Vec::new();
    let head = loop {
        if let Some((length, rest)) = buffer.split_first_chunk::<4>() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > HEAD_BYTES_MAX {
                return Err(Refusal::Malformed {
                    why: format!("the snapshot header is too large: {length} bytes"),
                });
            }
            if rest.len() >= length {
                break length;
            }
        }
        let piece = tokio::time::timeout(Duration::from_secs(5), stream.next()).await;
        let piece = piece.map_err(failed)?.ok_or_else(|| failed("the snapshot has no header"))?;
        buffer.extend_from_slice(&piece.map_err(failed)?);
    };
    let asked = RpcRequest::<SnapshotStart>::open(&inner, &buffer[4..4 + head]).await?;
    let start = &asked.question;
    has_room(&asked.member)?;
    if start.bytes > inner.options.limits.snapshot_bytes_max {
        let why = format!("a snapshot of {} bytes exceeds this node's limit", start.bytes);
        return Err(Refusal::Malformed { why });
    }
    let (disk, bytes) = (asked.member.disk.clone(), start.bytes);
    let bears = env::off_thread(move || disk.bears("the leader's snapshot", bytes)).await;
    if !bears.map_err(failed)? {
        let why = format!("not enough disk space for a snapshot of {bytes} bytes");
        return Err(Refusal::NotServing { why });
    }
    let incoming = Incoming(asked.member.incoming_snapshot().map_err(failed)?);
    let response = match receive(&incoming.0, &buffer[4 + head..], stream, start.bytes).await {
        Ok(()) => {
            let file = SnapshotFile { path: incoming.0.clone(), bytes: start.bytes };
            let snapshot = openraft::Snapshot { meta: start.meta.clone(), snapshot: file };
            let (raft, vote) = (asked.member.raft.clone(), start.vote);
            // This handler is dropped if the connection breaks, but Raft needs the file until it is done.
            let install = task::spawn(async move {
                let _incoming = incoming;
                raft.install_full_snapshot(vote, snapshot).await.map_err(failed)
            });
            install.await.map_err(failed).and_then(|installed| installed)
        }
        Err(error) => Err(failed(error)),
    };
    asked.member.heard_leader(asked.from.from);
    Ok(answer(&asked.member, &asked.from, &response?))
}

/// A file in `incoming/`, which is removed however its transfer ends. An installed snapshot has another name by then.
struct Incoming(std::path::PathBuf);

impl Drop for Incoming {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // If this fails, the next start removes the file.
        env::aside(move || drop(std::fs::remove_file(path)));
    }
}

/// Writes exactly `bytes` bytes to a new file and syncs it.
async fn receive(
    path: &std::path::Path,
    first: &[u8],
    mut stream: impl futures_util::Stream<Item = Result<Bytes, axum::Error>> + Unpin,
    bytes: u64,
) -> std::io::Result<()> {
    let wrong = |found: u64| {
        std::io::Error::other(format!("the snapshot has {found} bytes instead of {bytes}"))
    };
    #[cfg(feature = "test-util")]
    if crate::env::seeded::is_on() {
        let mut whole = first.to_vec();
        while let Some(piece) = tokio::time::timeout(STALL_MAX, stream.next()).await? {
            whole.extend_from_slice(&piece.map_err(std::io::Error::other)?);
        }
        return match whole.len() as u64 == bytes {
            true => std::fs::write(path, &whole),
            false => Err(wrong(whole.len() as u64)),
        };
    }
    let mut file = LargeFile::create(path).await?;
    file.append(first).await?;
    let mut written = first.len() as u64;
    while let Some(piece) = tokio::time::timeout(STALL_MAX, stream.next()).await? {
        let piece = piece.map_err(std::io::Error::other)?;
        written += piece.len() as u64;
        if written > bytes {
            return Err(wrong(written));
        }
        file.append(&piece).await?;
    }
    if written != bytes {
        return Err(wrong(written));
    }
    file.sync().await
}
