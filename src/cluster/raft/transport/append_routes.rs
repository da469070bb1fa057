//! The follower's end of a leader's log entries: a request for each append, or a kept connection with a frame
//! for each (see [`append_stream`](super::append_stream)). Both end in [`take`].

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONNECTION, UPGRADE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use super::append_stream::{OpenStream, PROTOCOL};
use super::frames::{self, Connection, Frame, FrameError, FrameKind, Notes};
use super::peers::allowed;
use super::raft_network::HELD;
use super::rpc::{RpcRequest, RpcResult, answer, failed, has_room};
use super::wire;
use super::wire::{Header, Refusal};
use crate::codec::Kind;
use crate::raft::member::Member;
use crate::raft::membership::{condition, levels, liveness};
use crate::raft::node::shared::NodeState;
use crate::raft::timeline::{self, Stage};
use crate::raft::types::{LogId, TypeConfig};
use crate::types::NodeId;

/// Of the request that opens a connection.
const OPEN_BYTES_MAX: usize = 64 << 10;
/// After so long without a frame a connection is closed: a leader that vanished says no more, and does not
/// close it. One that lives opens another when it has entries again.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// What became of an append: who took it, from whom, and Raft's answer.
type Taken = (Arc<Member>, Header, AppendEntriesResponse<TypeConfig>);

/// Gives a leader's entries to Raft.
async fn take(inner: &NodeState, notes: &Notes, body: &[u8]) -> Result<Taken, Refusal> {
    let asked = RpcRequest::<AppendEntriesRequest<TypeConfig>>::open(inner, body).await?;
    asked.member.peers.levels.led(&asked.from, notes.level.as_ref());
    asked.member.peers.liveness.led(notes.tolerance.as_ref(), asked.member.clock.now());
    asked.member.contacted_by(asked.from.from, asked.question.vote.leader_id.term);
    if !asked.question.entries.is_empty() {
        has_room(&asked.member)?;
    }
    let last = asked.question.entries.last().map(|entry| entry.log_id);
    timeline::pass(Stage::Received, last);
    // Looked up before: who has applied more than this leader knows has a later one's vote, and refuses.
    let held = asked.member.held().filter(|_| notes.held);
    let response = asked.member.raft.append_entries(asked.question).await.map_err(failed)?;
    if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
        asked.member.heard_leader(asked.from.from);
    }
    timeline::pass(Stage::Answered, last);
    Ok((asked.member, asked.from, up_to_held(response, last, held)))
}

/// What a follower holds of a leader's log beyond the entries it was sent: see [`super::raft_network`].
fn up_to_held(
    response: AppendEntriesResponse<TypeConfig>,
    last: Option<LogId>,
    held: Option<LogId>,
) -> AppendEntriesResponse<TypeConfig> {
    match response {
        AppendEntriesResponse::Success if last.is_some() && held > last => {
            AppendEntriesResponse::PartialSuccess(held)
        }
        response => response,
    }
}

/// `POST /raft/append`.
pub(super) async fn append(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: Bytes,
) -> RpcResult {
    let notes = Notes {
        level: headers.get(levels::HEADER).cloned(),
        tolerance: headers.get(liveness::HEADER).cloned(),
        clock: None,
        held: headers.contains_key(HELD),
    };
    let (member, from, response) = take(&inner, &notes, &body).await?;
    if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
        member.peers.conditions.led(headers.get(condition::VERDICT_HEADER));
    }
    Ok(answer(&member, &from, &response))
}

/// `POST /raft/append-stream`.
pub(super) async fn open_stream(
    State(inner): State<Arc<NodeState>>,
    mut request: Request,
) -> RpcResult {
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let secret = request.headers().get(AUTHORIZATION).cloned();
    let body = to_bytes(request.into_body(), OPEN_BYTES_MAX).await;
    let body = body.map_err(|error| Refusal::Malformed { why: error.to_string() })?;
    let asked = RpcRequest::<OpenStream>::open(&inner, &body).await?;
    let Some(upgrade) = upgrade else { return Ok(StatusCode::UPGRADE_REQUIRED.into_response()) };
    let from = asked.from.from;
    let (node, stop) = (inner.clone(), inner.stop.clone());
    inner.tasks.spawn(stop.run_until_cancelled_owned(async move {
        let connection = match upgrade.await {
            Ok(upgraded) => Connection::new(TokioIo::new(upgraded)),
            Err(error) => {
                debug!(from, %error, "failed to open a replication connection");
                return;
            }
        };
        match serve(&node, connection, secret.as_ref(), from).await {
            Ok(why) => debug!(from, "replication connection closed: {why}"),
            Err(FrameError::Io(error)) => {
                debug!(from, %error, "replication connection failed");
            }
            Err(error) => warn!(
                from,
                %error,
                "closed a replication connection after a protocol error"
            ),
        }
    }));
    let upgraded = [(CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, upgraded).into_response())
}

/// Answers frame after frame; why that has ended.
async fn serve(
    inner: &NodeState,
    mut connection: Connection<TokioIo<hyper::upgrade::Upgraded>>,
    secret: Option<&HeaderValue>,
    from: NodeId,
) -> Result<&'static str, FrameError> {
    let mut reply = Vec::new();
    let mut revoked =
        std::pin::pin!(inner.options.secret.revoked(secret.map(HeaderValue::as_bytes)));
    loop {
        let frame = tokio::select! {
            biased;
            () = &mut revoked => return Ok("the peer's cluster secret is no longer accepted"),
            frame = tokio::time::timeout(SILENT_MAX, connection.read()) => frame,
        };
        let Ok(frame) = frame else {
            return Ok("idle timeout");
        };
        let Some(Frame { kind, number, notes, body }) = frame? else {
            return Ok("closed by the leader");
        };
        if kind != FrameKind::Append {
            return Err(FrameError::Unexpected { found: kind });
        }
        // The leader waits half as long and then opens another connection: on a disk that hangs they would pile up.
        let within = allowed(inner.options.timing.append, body.len()) * 2;
        let taken = tokio::time::timeout(within, take(inner, &notes, &body)).await;
        let Ok(taken) = taken else { return Ok("the entries were not synced in time") };
        match taken {
            Ok((member, from, response)) => {
                let (level, clock) =
                    (member.peers.levels.announcement(), member.peers.clocks.now());
                let notes = Notes { level: Some(level), clock: Some(clock), ..Notes::default() };
                frames::begin(FrameKind::Answer, number, &notes, &mut reply);
                let header = member.peers.header(from.from);
                wire::seal_onto(Kind::Response, &header, &response, &mut reply);
            }
            Err(refusal) => {
                debug!(from, %refusal, "rejected a Raft append request");
                frames::begin(FrameKind::Refusal, number, &Notes::default(), &mut reply);
                serde_json::to_writer(&mut reply, &refusal).map_err(std::io::Error::from)?;
            }
        }
        frames::finish(&mut reply)?;
        connection.write(&reply).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::storage::log::test_log_id;

    #[test]
    fn e7_a_follower_names_what_it_holds_beyond_what_it_was_sent() {
        let id = |index| Some(test_log_id(2, index));
        let success = || AppendEntriesResponse::Success;
        let held = AppendEntriesResponse::PartialSuccess(id(300));
        assert_eq!(up_to_held(success(), id(8), id(300)), held);
        // Not asked, or nothing more is held; a heartbeat; a refusal.
        for (last, holds) in [(id(8), None), (id(300), id(300)), (id(301), id(300)), (None, id(9))]
        {
            assert_eq!(up_to_held(success(), last, holds), success());
        }
        let conflict = || AppendEntriesResponse::Conflict;
        assert_eq!(up_to_held(conflict(), id(8), id(300)), conflict());
    }
}
