//! Files on their way between members: in pieces, on the connections of snapshots, so that they delay
//! neither heartbeats nor entries, and neither side holds more than a piece of what it passes on.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes as Body;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::files::on_disk;
use crate::env;
use crate::group::{BLOB_BYTES_MAX, BlobError, BlobId};
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::rpc::{RpcRequest, RpcResult, answer, failed};
use crate::raft::transport::wire::Refusal;
use crate::types::{NodeId, Prefix};

pub(crate) const PATH: &str = "/raft/blob";
/// What a message with a piece may have.
pub(crate) const MESSAGE_BYTES_MAX: usize = 2 * PIECE;
/// The bytes of a piece.
const PIECE: usize = 1 << 20;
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

async fn ask(
    member: &Member,
    peer: NodeId,
    question: &BlobQuestion,
) -> Result<BlobAnswer, BlobError> {
    let unknown = || BlobError::new(format!("the address of node {peer} is unknown"));
    let address = member.address_of(peer).ok_or_else(unknown)?;
    let asked =
        member.peers.call(TrafficClass::Snapshot, (peer, &address), PATH, question, PIECE_WITHIN);
    asked.await.map_err(BlobError::new)
}

fn odd(peer: NodeId) -> BlobError {
    BlobError::new(format!("node {peer} sent an unexpected response"))
}

/// Sends a file to a member that does not have it.
pub(crate) async fn send(
    member: &Member,
    peer: NodeId,
    (prefix, id): (&Prefix, BlobId),
    bytes: &[u8],
) -> Result<(), BlobError> {
    match ask(member, peer, &BlobQuestion::Has { prefix: prefix.clone(), id }).await? {
        BlobAnswer::Yes => return Ok(()),
        BlobAnswer::No => {}
        _ => return Err(odd(peer)),
    }
    let upload = env::uuid();
    for (n, piece) in bytes.chunks(PIECE).enumerate() {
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

/// Gets a file from a member; `None` where it has none of that name.
pub(crate) async fn fetch(
    member: &Member,
    peer: NodeId,
    (prefix, id): (&Prefix, BlobId),
) -> Result<Option<Vec<u8>>, BlobError> {
    let mut found = Vec::new();
    loop {
        let offset = found.len() as u64;
        let question = BlobQuestion::Give { prefix: prefix.clone(), id, offset };
        match ask(member, peer, &question).await? {
            BlobAnswer::No => return Ok(None),
            BlobAnswer::Piece { bytes, piece } if bytes <= BLOB_BYTES_MAX as u64 => {
                let is_last = offset + piece.len() as u64 >= bytes;
                if piece.is_empty() && !is_last {
                    return Err(odd(peer));
                }
                found.extend_from_slice(&piece);
                if is_last {
                    break;
                }
            }
            _ => return Err(odd(peer)),
        }
    }
    let whole = env::off_thread(move || (BlobId::of(&found) == id).then_some(found)).await;
    let damaged = || BlobError::new(format!("the copy of the file on node {peer} is corrupt"));
    whole.map_err(BlobError::new)?.map(Some).ok_or_else(damaged)
}

/// The receiving end.
pub(crate) async fn blob(State(inner): State<Arc<NodeState>>, body: Body) -> RpcResult {
    let RpcRequest { member, from, question } =
        RpcRequest::<BlobQuestion>::open(&inner, &body).await?;
    drop(body);
    let files = inner.blobs.clone();
    let said = match question {
        BlobQuestion::Has { prefix, id } => {
            let has = on_disk(move || files.has(&prefix, id)).await.map_err(failed)?;
            if has { BlobAnswer::Yes } else { BlobAnswer::No }
        }
        BlobQuestion::Take { prefix, id, upload, bytes, offset, piece } => {
            let end = offset.saturating_add(piece.len() as u64);
            if bytes > BLOB_BYTES_MAX as u64 || end > bytes {
                return Err(Refusal::Malformed {
                    why: format!("invalid size or range for a file of {bytes} bytes"),
                });
            }
            if member.disk.is_there_for(bytes - offset) {
                let taken = on_disk(move || {
                    files.gather(&prefix, upload, offset, &piece)?;
                    if end == bytes { files.finish(&prefix, upload, id) } else { Ok(()) }
                });
                taken.await.map_err(failed)?;
                BlobAnswer::Yes
            } else {
                BlobAnswer::Full
            }
        }
        BlobQuestion::Give { prefix, id, offset } => {
            let piece = on_disk(move || files.piece(&prefix, id, offset, PIECE as u64));
            let piece = piece.await.map_err(failed)?;
            piece.map_or(BlobAnswer::No, |(bytes, piece)| BlobAnswer::Piece { bytes, piece })
        }
    };
    Ok(answer(&member, &from, &said))
}
