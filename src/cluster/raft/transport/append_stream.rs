//! The leader's end of the connection on which it sends log entries to a peer.
//!
//! Problem: as a request of its own, an append costs a leader more than everything else it does for it. An
//! HTTP client hands it to the task of a connection and gets the answer back from there, in two or three parts,
//! each by a queue and a wake-up. Idea: one connection is kept. It is opened as a request, so that it passes
//! the door that all pass, and then carries [`frames`], which the task that replicates writes and reads itself.
//!
//! ```text
//!   Closed ──► Opening (a task) ──► Open ──► Closed
//! ```
//!
//! Invariants:
//! * Nobody waits for a connection. While there is none, entries go as requests, as they do to programs that
//!   know no such connection; so does what was sent on one that ended before it had answered. Raft takes what
//!   comes twice.
//! * An answer names its question. One that nobody waits for any more is passed over.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::{CONNECTION, UPGRADE};
use futures_util::FutureExt;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::frames::{self, Connection, Frame, FrameError, FrameKind, Notes};
use super::peers::{Peers, TrafficClass, allowed};
use super::wire;
use crate::codec::Kind;
use crate::raft::types::TypeConfig;
use crate::types::NodeId;

pub(crate) const PATH: &str = "/raft/append-stream";
/// What the connection is upgraded to.
pub(crate) const PROTOCOL: &str = "botmesh-append/1";
/// Between two attempts to open one.
const AGAIN: Duration = Duration::from_millis(250);
/// The same where the peer's program is older; it may be replaced.
const AGAIN_OLDER: Duration = Duration::from_secs(10);

/// Asks for the connection.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OpenStream;

/// A question that was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) number: u64,
    /// When its answer has to be there.
    pub(super) until: Instant,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct AppendStream {
    /// Never locked, since every call has it for itself: the mutex makes a connection, which may be sent to
    /// another thread, something that may be shared as well, as openraft wants it.
    state: Mutex<State>,
    /// Of the last question.
    number: u64,
    frame: Vec<u8>,
}

#[derive(Debug)]
enum State {
    /// There is none, and none is to be opened before this instant.
    Closed(Option<Instant>),
    Opening(AbortOnDropHandle<Result<Open, Duration>>),
    Open(Open),
}

impl Default for State {
    fn default() -> Self {
        Self::Closed(None)
    }
}

#[derive(Debug)]
struct Open {
    address: String,
    connection: Connection<reqwest::Upgraded>,
}

impl AppendStream {
    /// Whether what was sent last may still be answered.
    pub(super) fn is_open(&mut self) -> bool {
        matches!(self.state.get_mut(), State::Open(_))
    }

    pub(super) fn close(&mut self) {
        *self.state.get_mut() = State::default();
    }

    /// Sends entries; `None` where there is no connection for them. `held`: see
    /// [`HELD`](super::raft_network::HELD). Dropped half-way it costs the connection.
    pub(super) async fn send(
        &mut self,
        peers: &Arc<Peers>,
        (to, address): (NodeId, &str),
        question: &AppendEntriesRequest<TypeConfig>,
        held: bool,
        within: Duration,
    ) -> Option<Sent> {
        let mut open = self.take(peers, (to, address), within)?;
        self.number += 1;
        let notes = Notes { held, ..peers.notes() };
        frames::begin(FrameKind::Append, self.number, &notes, &mut self.frame);
        wire::seal_onto(Kind::Request, &peers.header(to), question, &mut self.frame);
        let until = Instant::now() + allowed(within, self.frame.len());
        let written = tokio::time::timeout_at(until, open.write(&mut self.frame)).await;
        frames::trim(&mut self.frame);
        match written {
            Ok(Ok(())) => {
                *self.state.get_mut() = State::Open(open);
                Some(Sent { number: self.number, until })
            }
            Ok(Err(error)) => {
                debug!(to, %error, "replication connection closed");
                None
            }
            Err(_) => None,
        }
    }

    /// The answer to a question; `None` where the connection ended before it came. Dropped it loses nothing.
    pub(super) async fn answer(&mut self, number: u64) -> Option<Frame> {
        let State::Open(open) = self.state.get_mut() else { return None };
        let ended = loop {
            match open.connection.read().await {
                Ok(Some(frame)) if frame.number < number => {}
                Ok(Some(frame)) if frame.kind == FrameKind::Append => {
                    break FrameError::Unexpected { found: frame.kind };
                }
                Ok(Some(frame)) if frame.number > number => {
                    break FrameError::Malformed { part: "number" };
                }
                Ok(Some(frame)) => return Some(frame),
                Ok(None) => break FrameError::CutOff { came: 0 },
                Err(error) => break error,
            }
        };
        debug!(address = open.address, error = %ended, "replication connection closed");
        self.close();
        None
    }

    /// The connection, where there is one; else one is opened beside what goes on. It has to be put back.
    fn take(
        &mut self,
        peers: &Arc<Peers>,
        (to, address): (NodeId, &str),
        within: Duration,
    ) -> Option<Open> {
        if peers.are_simulated() {
            return None;
        }
        let state = self.state.get_mut();
        if let State::Opening(task) = state
            && let Some(done) = task.now_or_never()
        {
            *state = match done {
                Ok(Ok(open)) => State::Open(open),
                Ok(Err(pause)) => State::Closed(Some(Instant::now() + pause)),
                // The runtime ends.
                Err(_) => State::Closed(None),
            };
        }
        match std::mem::take(state) {
            State::Open(open) if open.address == address => return Some(open),
            // The peer has moved.
            State::Open(_) | State::Closed(None) => {}
            State::Closed(Some(from)) if Instant::now() >= from => {}
            wait => {
                *state = wait;
                return None;
            }
        }
        let opening = tokio::time::timeout(within, open(peers.clone(), to, address.to_owned()));
        let opening = opening.map(|opened| opened.unwrap_or(Err(AGAIN)));
        *state = State::Opening(AbortOnDropHandle::new(tokio::spawn(opening)));
        None
    }
}

impl Open {
    /// Completes and writes a frame.
    async fn write(&mut self, frame: &mut [u8]) -> Result<(), FrameError> {
        frames::finish(frame)?;
        Ok(self.connection.write(frame).await?)
    }
}

/// Opens a connection, or says for how long none is to be tried.
async fn open(peers: Arc<Peers>, to: NodeId, address: String) -> Result<Open, Duration> {
    let request = peers
        .requests()
        .post(format!("http://{address}{PATH}"))
        .header(CONNECTION, "upgrade")
        .header(UPGRADE, PROTOCOL)
        .body(wire::seal(Kind::Request, &peers.header(to), &OpenStream));
    let failed = |why: &str| {
        debug!(to, address, why, "failed to open a replication connection");
        AGAIN
    };
    let response = peers.send(TrafficClass::Attend, request).await;
    let response = response.map_err(|error| failed(error.why()))?;
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => {}
        StatusCode::NOT_FOUND => {
            debug!(to, address, "the peer runs an older version; replicating with HTTP requests");
            return Err(AGAIN_OLDER);
        }
        status => return Err(failed(status.as_str())),
    }
    let upgraded = response.upgrade().await.map_err(|error| failed(&error.to_string()))?;
    Ok(Open { address, connection: Connection::new(upgraded) })
}

#[cfg(test)]
mod tests;
