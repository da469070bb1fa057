//! Files on their way between members: in pieces, on the connections of snapshots, so that they delay
//! neither heartbeats nor entries, and neither side holds more than a piece of what it passes on.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes as Body;
use axum::extract::State;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::files::on_disk;
use crate::env;
use crate::group::file_records::FileKey;
use crate::group::{BLOB_BYTES_MAX, BlobError, BlobId};
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::{CallError, REACHABLE, TrafficClass};
use crate::raft::transport::rpc::{RpcRequest, RpcResult, answer, failed};
use crate::raft::transport::wire::Refusal;
use crate::types::{NodeId, Prefix};

pub(crate) const PATH: &str = "/raft/blob";
/// What a message with a piece may have.
pub(crate) const MESSAGE_BYTES_MAX: usize = 2 * PIECE;
/// The bytes of a piece.
pub(super) const PIECE: usize = 1 << 20;
/// How long the other side may take for a piece, its disk included.
const PIECE_WITHIN: Duration = Duration::from_secs(10);

/// What a member is asked.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum BlobQuestion {
    /// Whether it has this file.
    Has { prefix: Prefix, id: BlobId },
    /// To take a piece of a file of so many bytes.
    Take {
        prefix: Prefix,
        id: BlobId,
        upload: Uuid,
        bytes: u64,
        offset: u64,
        #[serde(with = "serde_bytes")]
        piece: Vec<u8>,
    },
    /// For a piece of a file.
    Give { prefix: Prefix, id: BlobId, offset: u64 },
}

/// What it answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum BlobAnswer {
    /// It has the file, or has taken the piece.
    Yes,
    /// It has no such file.
    No,
    /// It has no room.
    Full,
    /// A piece of a file of so many bytes.
    Piece {
        bytes: u64,
        #[serde(with = "serde_bytes")]
        piece: Vec<u8>,
    },
}

/// Why a request to a member failed.
#[derive(Debug)]
pub(super) enum PeerError {
    /// The member is down or partitioned.
    Unreachable(BlobError),
    /// The member is up, so a retry may succeed.
    Failed(BlobError),
}

impl From<BlobError> for PeerError {
    fn from(error: BlobError) -> Self {
        Self::Failed(error)
    }
}

impl From<PeerError> for BlobError {
    fn from((PeerError::Unreachable(error) | PeerError::Failed(error)): PeerError) -> Self {
        error
    }
}

fn ask<'a>(
    member: &'a Member,
    peer: NodeId,
    question: &'a BlobQuestion,
) -> BoxFuture<'a, Result<BlobAnswer, PeerError>> {
    Box::pin(async move {
        let unknown = || BlobError::new(format!("the address of node {peer} is unknown"));
        let address = member.address_of(peer).ok_or_else(unknown)?;
        let asked = member.peers.call(
            TrafficClass::Snapshot,
            (peer, &address),
            PATH,
            question,
            PIECE_WITHIN,
        );
        asked.await.or_else(|error| match error {
            // Another node has taken over the address, so the member's disk is gone.
            CallError::Refused { refusal: Refusal::WrongNode { .. }, .. } => Ok(BlobAnswer::No),
            _ if error.not_executed()
                || !member.peers.heard_within(peer, PIECE_WITHIN + REACHABLE) =>
            {
                Err(PeerError::Unreachable(BlobError::new(error)))
            }
            _ => Err(PeerError::Failed(BlobError::new(error))),
        })
    })
}

/// Asks whether a member holds a file.
pub(super) async fn has(member: &Member, peer: NodeId, key: &FileKey) -> Result<bool, BlobError> {
    match ask(member, peer, &BlobQuestion::Has { prefix: key.prefix.clone(), id: key.id }).await? {
        BlobAnswer::Yes => Ok(true),
        BlobAnswer::No => Ok(false),
        _ => Err(odd(peer)),
    }
}

fn odd(peer: NodeId) -> BlobError {
    BlobError::new(format!("node {peer} sent an unexpected response"))
}

/// Sends a file to a member that does not have it.
pub(crate) async fn send(
    member: &Member,
    peer: NodeId,
    key: &FileKey,
    bytes: &[u8],
) -> Result<(), BlobError> {
    if has(member, peer, key).await? {
        return Ok(());
    }
    let (upload, prefix, id) = (env::uuid(), &key.prefix, key.id);
    // An empty file is one empty piece.
    for (n, piece) in bytes.chunks(PIECE).chain(bytes.is_empty().then_some(bytes)).enumerate() {
        let question = BlobQuestion::Take {
            prefix: prefix.clone(),
            id,
            upload,
            bytes: bytes.len() as u64,
            offset: (n * PIECE) as u64,
            piece: piece.to_vec(),
        };
        match ask(member, peer, &question).await? {
            BlobAnswer::Yes => {}
            BlobAnswer::Full => {
                return Err(BlobError::new(format!("node {peer} is out of disk space")));
            }
            _ => return Err(odd(peer)),
        }
    }
    Ok(())
}

/// Downloads a file from a member. Returns `None` if the member has no intact copy.
pub(super) async fn fetch(
    member: &Member,
    peer: NodeId,
    key: &FileKey,
) -> Result<Option<Vec<u8>>, PeerError> {
    let (prefix, id) = (&key.prefix, key.id);
    let mut found = Vec::new();
    loop {
        let offset = found.len() as u64;
        let question = BlobQuestion::Give { prefix: prefix.clone(), id, offset };
        match ask(member, peer, &question).await? {
            BlobAnswer::No => return Ok(None),
            BlobAnswer::Piece { bytes, piece } if bytes <= BLOB_BYTES_MAX as u64 => {
                let is_last = offset + piece.len() as u64 >= bytes;
                if piece.is_empty() && !is_last {
                    return Err(odd(peer).into());
                }
                found.extend_from_slice(&piece);
                if is_last {
                    break;
                }
            }
            BlobAnswer::Piece { .. } => return Ok(None),
            _ => return Err(odd(peer).into()),
        }
    }
    // An earlier version sends its copy without verifying it.
    let intact = env::off_thread(move || (BlobId::of(&found) == id).then_some(found)).await;
    Ok(intact.map_err(BlobError::new)?)
}

/// The receiving end.
pub(crate) async fn blob(State(inner): State<Arc<NodeState>>, body: Body) -> RpcResult {
    let RpcRequest { member, from, question } =
        RpcRequest::<BlobQuestion>::open(&inner, &body).await?;
    drop(body);
    let files = inner.blobs.clone();
    let said = match question {
        BlobQuestion::Has { prefix, id } => {
            let has =
                on_disk(move || Ok(files.has(&FileKey { prefix, id }))).await.map_err(failed)?;
            if has { BlobAnswer::Yes } else { BlobAnswer::No }
        }
        BlobQuestion::Take { prefix, id, upload, bytes, offset, piece } => {
            let end = offset.saturating_add(piece.len() as u64);
            if bytes > BLOB_BYTES_MAX as u64 || end > bytes {
                return Err(Refusal::Malformed {
                    why: format!("invalid size or range for a file of {bytes} bytes"),
                });
            }
            if member.disk.fits(bytes - offset) {
                let taken = on_disk(move || {
                    files.gather(&prefix, upload, offset, &piece)?;
                    if end == bytes {
                        files.finish(&FileKey { prefix, id }, upload)
                    } else {
                        Ok(())
                    }
                });
                taken.await.map_err(failed)?;
                BlobAnswer::Yes
            } else {
                BlobAnswer::Full
            }
        }
        BlobQuestion::Give { prefix, id, offset } => {
            let piece = on_disk(move || {
                let key = FileKey { prefix, id };
                // An unreadable copy is of no more use than a corrupt one.
                if offset == 0 && !files.verify(&key).unwrap_or(false) {
                    return Ok(None);
                }
                files.piece(&key, offset, PIECE as u64)
            });
            let piece = piece.await.map_err(failed)?;
            piece.map_or(BlobAnswer::No, |(bytes, piece)| BlobAnswer::Piece { bytes, piece })
        }
    };
    Ok(answer(&member, &from, &said))
}
