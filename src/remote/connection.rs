//! The connection: opened, kept, and opened to another node when that one is gone.
//!
//! The request's body is written from the [`RequestQueue`](super::request_queue::RequestQueue), the body of the
//! response is read here. A node is given up when
//!
//! - the connection ends, or nothing came from it for [`SILENCE_MAX`];
//! - it has missed a heartbeat, and another node has since answered a [permit request](super::permits);
//! - it is there and executes nothing of what it was sent for [`STALL_MAX`]: it may have lost the majority;
//! - it says that it stops. What it has under way is waited for.
//!
//! Invariant: a node accepts a connection only after it has applied everything that was committed before. So reads
//! through a new connection are never older than reads through the last one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::unfold;
use reqwest::header::AUTHORIZATION;
use reqwest::{Body, Response, StatusCode};
use tokio::time::timeout;

use super::error::ConnectError;
use super::request_queue::PendingRequest;
use super::send_half::{CloseOnDrop, SendHalf};
use super::state::{ConnectionState, RemoteState};
use super::wire::{self, FrameError, FrameReader, ServerMessage, SessionUpdate};
use crate::clock::{BootInstant, Clock};
use crate::group::{ExecuteError, Unavailable};
use crate::machine::{Effect, Reply};
use crate::tls::client::requests;
use crate::{codec, env};

/// Several heartbeats come in this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// After this much silence, a heartbeat is overdue.
const HEARTBEAT_OVERDUE: Duration = Duration::from_millis(wire::HEARTBEAT_MS + 100);
/// After a pause of this process, what came meanwhile is still in the socket.
const LAST_READ: Duration = Duration::from_millis(100);
/// An election takes less.
const STALL_MAX: Duration = Duration::from_secs(2);
/// How long a node may take to accept: it first applies everything that was committed before.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the last answers of a node that stops are waited for.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Between two rounds in which no node accepted.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A refusal is shorter.
const REFUSAL_BYTES_MAX: usize = 4 << 10;

/// Keeps a connection to one of the nodes, for ever.
pub(super) async fn keep(state: Arc<RemoteState>) -> Infallible {
    let all = state.addresses.len();
    // Bots spread over the nodes.
    let mut next = (env::uuid().as_u128() % all as u128) as usize;
    let mut pause = PAUSE_MIN;
    let mut errors: Vec<ConnectError> = Vec::new();
    let mut last_attempt = state.clock.now();
    loop {
        // A node that has just answered is a better choice than the next one in the list.
        let since = std::mem::replace(&mut last_attempt, state.clock.now());
        if let Some(bypass) = state.bypass.borrow().filter(|bypass| bypass.sent > since) {
            next = bypass.node;
        }
        let address = &state.addresses[next % all];
        next += 1;
        let writer = Arc::new(SendHalf::default());
        let close = CloseOnDrop(writer.clone());
        let secret = state.secret.in_use();
        match open(&state, address, &writer).await {
            Ok(response) => {
                errors.clear();
                let began = state.clock.now();
                let why = serve(&state, address, response, &writer, &secret).await;
                drop(close);
                tracing::warn!(address, why, "lost the connection to the cluster; reconnecting");
                state.disconnected(address, &why);
                if state.clock.now() - began > PAUSE_MAX {
                    pause = PAUSE_MIN;
                    continue;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "failed to connect to a node");
                errors.push(error);
                if errors.len() < all {
                    continue;
                }
                let refused = ConnectionState::Refused(std::mem::take(&mut errors));
                state.connection.send_replace(refused);
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// The next bytes of the request's body.
async fn next_bytes(state: &RemoteState, writer: &Arc<SendHalf>) -> Option<Bytes> {
    loop {
        // A caller that wakes this task is followed by it at once, and each would pay for a write of its own. Where
        // answers are awaited already, the other callers go first.
        if state.requests.lock().waits_for_commits() {
            tokio::task::yield_now().await;
        }
        if writer.is_closed() {
            return None;
        }
        let bytes = state.write(writer);
        if !bytes.is_empty() {
            return Some(bytes.into());
        }
        writer.ready.notified().await;
    }
}

async fn open(
    state: &Arc<RemoteState>,
    address: &str,
    writer: &Arc<SendHalf>,
) -> Result<Response, ConnectError> {
    let unreachable = |why: String| ConnectError::Unreachable { address: address.to_owned(), why };
    let body = unfold((state.clone(), writer.clone()), |(state, writer)| async move {
        let bytes = next_bytes(&state, &writer).await?;
        Some((Ok::<_, Infallible>(bytes), (state, writer)))
    });
    let request = requests().post(format!("http://{address}{}", wire::PATH));
    let request = request.header(AUTHORIZATION, state.secret.bearer());
    let request = request.header(wire::VERSION_HEADER, wire::VERSION);
    let response = timeout(OPEN_TIMEOUT, state.http.send(request.body(Body::wrap_stream(body))));
    let mut response = response
        .await
        .map_err(|_| unreachable(format!("no response within {OPEN_TIMEOUT:?}")))?
        .map_err(|error| match error.refusal() {
            Some(refusal) => ConnectError::refused(address, &refusal),
            None => unreachable(error.cause()),
        })?;
    let (status, address) = (response.status(), address.to_owned());
    match status {
        StatusCode::OK => Ok(response),
        StatusCode::UNAUTHORIZED => Err(ConnectError::Secret { address }),
        StatusCode::NOT_FOUND => Err(ConnectError::Unknown { address }),
        _ => {
            let why = timeout(OPEN_TIMEOUT, refusal(&mut response)).await.unwrap_or_default();
            match status {
                StatusCode::UPGRADE_REQUIRED => Err(ConnectError::Version { address, why }),
                _ => Err(ConnectError::Unreachable { address, why: format!("{status}: {why}") }),
            }
        }
    }
}

/// The message of a refusal.
async fn refusal(response: &mut Response) -> String {
    let mut read = Vec::new();
    while let Ok(Some(bytes)) = response.chunk().await {
        read.extend_from_slice(&bytes);
        if read.len() > REFUSAL_BYTES_MAX {
            break;
        }
    }
    let json: serde_json::Value = serde_json::from_slice(&read).unwrap_or_default();
    json["message"].as_str().unwrap_or("no reason given").to_owned()
}

/// Reads the node's messages until the connection is of no more use. Returns why.
async fn serve(
    state: &Arc<RemoteState>,
    address: &str,
    mut response: Response,
    writer: &Arc<SendHalf>,
    secret: &str,
) -> String {
    let mut frames = FrameReader::new(wire::SERVER_FRAME_BYTES_MAX);
    let mut inbox = Inbox {
        state,
        effects: Vec::new(),
        address,
        executed: state.clock.now(),
        has_refused: false,
        going_away: false,
    };
    state.accepted(writer);
    let mut bypass = state.bypass.subscribe();
    loop {
        let silence = if inbox.going_away { DRAIN_TIMEOUT } else { SILENCE_MAX };
        let overdue = state.clock.now() + HEARTBEAT_OVERDUE;
        let received = tokio::select! {
            biased;
            received = timeout(silence, response.chunk()) => received,
            _ = bypass.wait_for(|bypass| bypass.is_some_and(|bypass| bypass.sent >= overdue)) => {
                return "the node is unresponsive, and another node is responding".to_owned();
            }
        };
        let received = match received {
            Ok(received) => received,
            Err(_) if inbox.going_away => return "the node is shutting down".to_owned(),
            Err(_) => match timeout(LAST_READ, response.chunk()).await {
                Ok(received) => received,
                Err(_) => return format!("received nothing from the node for {SILENCE_MAX:?}"),
            },
        };
        match received {
            Ok(Some(bytes)) => frames.push(&bytes),
            Ok(None) => return "the node closed the connection".to_owned(),
            Err(error) => return crate::tls::client::Error::from(error).cause(),
        }
        if let Err(error) = inbox.receive(&mut frames) {
            return error.to_string();
        }
        // The node ends this connection when the old secret is revoked. Leaving first leaves no command in doubt.
        if *state.secret.in_use() != *secret {
            let mut requests = state.requests.lock();
            requests.writer = None;
            if !requests.is_in_doubt() {
                return "the cluster secret has changed".to_owned();
            }
        }
        if inbox.going_away && !state.requests.lock().is_in_doubt() {
            return "the node is shutting down".to_owned();
        }
        if inbox.has_stalled(frames.is_within()) {
            return format!("the node has made no progress for {STALL_MAX:?}");
        }
    }
}

/// Takes in what the node sends.
struct Inbox<'a> {
    state: &'a RemoteState,
    address: &'a str,
    /// Effects that are not dispatched yet.
    effects: Vec<Effect>,
    /// When the node last executed something, or had nothing to execute.
    executed: BootInstant,
    /// Whether it has refused a command since the last look.
    has_refused: bool,
    going_away: bool,
}

impl Inbox<'_> {
    fn receive(&mut self, frames: &mut FrameReader) -> Result<(), FrameError> {
        while let Some(frame) = frames.next()? {
            match codec::decode(&frame.body)? {
                ServerMessage::Heartbeat { level, time_ms } => {
                    self.state.heartbeat(self.address, level, time_ms);
                }
                ServerMessage::Session(update) => self.update(update),
                ServerMessage::GoingAway => {
                    self.going_away = true;
                    self.state.requests.lock().writer = None;
                }
                answer => {
                    // The caller may read at once what was applied before.
                    self.dispatch();
                    self.note_progress(&answer);
                    self.answer(frame.id, answer);
                }
            }
        }
        self.dispatch();
        Ok(())
    }

    fn update(&mut self, update: SessionUpdate) {
        let is_snapshot = matches!(update, SessionUpdate::SnapshotEnd(..));
        self.effects.extend(self.state.sessions.lock().apply(update));
        if is_snapshot {
            // Updates before it may have been lost, so the session reads everything again.
            self.dispatch();
            self.state.wakeups.raise_all();
        }
    }

    fn dispatch(&mut self) {
        if !self.effects.is_empty() {
            self.state.wakeups.dispatch(std::mem::take(&mut self.effects));
        }
    }

    fn note_progress(&mut self, answer: &ServerMessage) {
        let refused = match answer {
            ServerMessage::Executed(Err(
                ExecuteError::NotExecuted(why) | ExecuteError::OutcomeUnknown(why),
            ))
            | ServerMessage::Barrier(Err(why)) => {
                !matches!(why, Unavailable::Overloaded { .. } | Unavailable::TooNew { .. })
            }
            ServerMessage::Executed(Ok(_)) | ServerMessage::Barrier(Ok(())) => false,
            // A node without a majority answers queries as before.
            _ => return,
        };
        match refused {
            true => self.has_refused = true,
            false => self.executed = self.state.clock.now(),
        }
    }

    /// `is_within` a frame: what comes behind it may have been there for long.
    fn has_stalled(&mut self, is_within: bool) -> bool {
        let now = self.state.clock.now();
        let has_refused = std::mem::take(&mut self.has_refused);
        if is_within || !(has_refused || self.state.requests.lock().waits_for_commits()) {
            self.executed = now;
        }
        now - self.executed > STALL_MAX
    }

    fn answer(&self, id: u64, answer: ServerMessage) {
        let (request, answer) = {
            let mut requests = self.state.requests.lock();
            let answer = requests.qualify(id, answer);
            let request = requests.answered(id);
            if requests.can_write()
                && let Some(writer) = &requests.writer
            {
                writer.ready.notify_one();
            }
            (request, answer)
        };
        let Some(PendingRequest { takes, answer: caller, .. }) = request else { return };
        if let ServerMessage::Executed(Ok(Reply::Ticket { ticket, .. })) = &answer
            && let Some((session, queue)) = takes
        {
            self.state.sessions.lock().ticket_taken(session, queue, *ticket);
        }
        // The caller may be gone.
        let _ = caller.send(answer);
    }
}
