//! One request to the handler, from its start to the end of its response.
//!
//! The turn's future owns the [`Exchange`]. If the runtime drops that future, because the turn is lost or has timed out,
//! the connection closes and the token expires.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use hyper::Method;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::error::{HandlerError, OpError};
use super::monitor::{Monitor, down};
use super::response::{self, Part};
use super::tokens::{Call, Caller, Token, Tokens};
use super::wire::REPLIES_MAX;
use super::wire::op::{Action, Progress};
use super::wire::outcome::Outcome;
use super::wire::request::Request;
use crate::bot::services::health::external::{Allowance, External};
use crate::bot::{BoxError, Result, ServiceCrashed};

/// The number of requests that one process has in flight.
const REQUESTS_MAX: usize = 1_024;
/// How long a turn waits for one of them to end, before it is postponed.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the handler of a suspended conversation has to respond, before its connection is closed.
const UNWIND_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts exchanges.
pub(super) struct Client {
    pub(super) monitor: Arc<Monitor>,
    pub(super) tokens: Tokens,
    pub(super) turn_url: Mutex<Option<Arc<str>>>,
    slots: Arc<Semaphore>,
}

/// The next thing that the handler wants.
pub(super) enum Input {
    Call(Call),
    End(Outcome),
}

pub(super) struct Exchange {
    token: Token,
    monitor: Arc<Monitor>,
    parts: BoxStream<'static, Result<Part>>,
    unread: Option<Input>,
    replies: usize,
    /// Whether the response has ended with a wait.
    pub(super) is_complete: bool,
    slot: OwnedSemaphorePermit,
}

impl Client {
    pub(super) fn new(monitor: Monitor) -> Self {
        Self {
            monitor: Arc::new(monitor),
            tokens: Tokens::default(),
            turn_url: Mutex::new(None),
            slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }

    pub(super) fn has_requests(&self) -> bool {
        self.slots.available_permits() < REQUESTS_MAX
    }

    pub(super) async fn post(&self, request: &Request<'_>) -> Result<Exchange> {
        let Ok(slot) = timeout(QUEUE_TIMEOUT, self.slots.clone().acquire_owned()).await else {
            let why =
                format!("{REQUESTS_MAX} requests are in flight; add nodes, or respond sooner");
            return Err(down(why).into());
        };
        let url = self.turn_url.lock().clone();
        let url = url.ok_or_else(|| down("the turn URL is not set; call `set_turn_url`"))?;
        let token = self.tokens.issue();
        let body = request.encode(&url, &token.text())?;
        let response = self.monitor.endpoint.send(Method::POST, body);
        let parts = response::parts(self.monitor.clone(), response);
        Ok(Exchange {
            monitor: self.monitor.clone(),
            token,
            parts,
            unread: None,
            replies: 0,
            is_complete: false,
            slot: slot?,
        })
    }
}

impl Exchange {
    /// Waits for an operation or for the end of the response. Canceling the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<Input> {
        if let Some(input) = self.unread.take() {
            return Ok(input);
        }
        let check = |error: &BoxError| {
            if error.is::<ServiceCrashed>() {
                self.monitor.report_broken_connection();
            }
        };
        let input = tokio::select! {
            biased;
            Some(call) = self.token.calls.recv() => Ok(Input::Call(*call)),
            part = self.parts.next() => Ok(match part.ok_or(HandlerError::NoEnd)?.inspect_err(check)? {
                Part::Op(op) => Input::Call(Call { op, progress: Progress::default(), caller: Caller::Line }),
                Part::End(Outcome { wait: Some(wait), .. }) => {
                    self.is_complete = true;
                    Input::Call(Call { op: wait.0, progress: wait.1, caller: Caller::Line })
                }
                Part::End(outcome) => Input::End(outcome),
            }),
        };
        self.monitor.heard();
        input
    }

    /// Lets the handler block for as long as a timeout of its author.
    pub(super) fn allow_silence(&self, duration: Duration) -> Allowance {
        self.monitor.allow_silence(duration)
    }

    /// Makes `input` the next result of [`Self::next`].
    pub(super) fn put_back(&mut self, input: Input) {
        self.unread = Some(input);
    }

    /// Returns an error if `action` is a reply that exceeds the limit.
    pub(super) fn count_reply(&mut self, action: &Action) -> Result<(), OpError> {
        if !matches!(action, Action::Say(_)) {
            return Ok(());
        }
        self.replies += 1;
        if self.replies <= REPLIES_MAX {
            return Ok(());
        }
        let message = format!("`say` exceeds the limit of {REPLIES_MAX} replies for one request");
        Err(OpError::Failed { message, may_retry: false })
    }

    /// Revokes the token, and discards the response in the background, so that its connection can be reused.
    pub(super) fn abandon(self) {
        if self.is_complete {
            return;
        }
        let Self { mut parts, slot, .. } = self;
        // The task has no effect and a time limit, so nothing waits for it.
        drop(crate::task::spawn(async move {
            let discard = async { while let Some(Ok(_)) = parts.next().await {} };
            let _elapsed = timeout(UNWIND_TIMEOUT, discard).await;
            drop(slot);
        }));
    }
}
