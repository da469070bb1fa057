//! Runs or replays a stream as a recorded call, and sends its final reply.
//!
//! The reply's id is derived from the call's key, and not from its position in the handler. It is therefore the same in
//! every run that shares the record, and the outbox ignores it if a replay sends it again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::previews;
use super::reader::{Limits, Open, Text};
use crate::bot::calls::failure::ErrorType;
use crate::bot::calls::run::{Perform, Request, Run};
use crate::bot::calls::{Call, CallError};
use crate::bot::delivery::tags::{STREAM_PREFIX, digest};
use crate::bot::error::{ReplyError, Result, StreamError};
use crate::bot::turn::scope::Scope;
use crate::content::{Content, ContentError, Platform, fit};
use crate::provider::{ContentBody, render_preview};
use crate::types::VALUE_BYTES_MAX;

/// The result type in a stream's record. No Rust type has this name.
const RESULT_TYPE: &str = "a stream";
/// The space for what is added to a reply when it is sent, such as its tag and participant.
const ENVELOPE_BYTES: usize = 16 * 1024;

/// The handler or step that streams.
pub(super) struct Source {
    pub(super) scope: Arc<Scope>,
    pub(super) run: Run,
    /// The step is being replayed, so the user has already seen its replies.
    pub(super) is_silent: bool,
}

/// The stored result.
#[derive(Serialize, Deserialize)]
pub(super) struct Recorded {
    id: String,
    pub(super) text: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(super) data: Value,
    #[serde(default, rename = "stopped", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_stopped: bool,
}

type Data<'c> = Box<dyn FnOnce() -> Result<Value> + Send + 'c>;

/// What the author has requested.
pub(super) struct Answer<'c> {
    pub(super) name: String,
    pub(super) about: Option<String>,
    pub(super) is_markdown: bool,
    pub(super) limits: Limits,
    pub(super) open: Open<'c>,
    pub(super) data: Option<Data<'c>>,
    pub(super) errors: Vec<ErrorType>,
}

impl Answer<'_> {
    pub(super) async fn run(self, source: Source) -> Result<Recorded> {
        let (scope, is_silent, is_markdown) = (&*source.scope, source.is_silent, self.is_markdown);
        let (name, about, errors) = (self.name.clone(), self.about.clone(), self.errors.clone());
        let may_share_commit =
            !is_silent && source.run.is_recorded && scope.services().mode.is_journaled();
        let (mut committing, mut permit, mut is_sent) = (None, None, false);
        let (slot, permit_slot, sent_slot) = (&mut committing, &mut permit, &mut is_sent);
        let perform: Perform<'_> = Box::new(move |key| {
            Box::pin(async move {
                let recorded = self.generate(scope, key, is_silent).await?;
                if may_share_commit {
                    // The semaphore is never closed.
                    *permit_slot = scope.services().stream_commits.acquire().await.ok();
                }
                let mut ops = Vec::new();
                // A reply must not overtake earlier ones, which a step commits with its checkpoint.
                if may_share_commit && !scope.has_uncommitted_replies() {
                    *sent_slot = send(scope, &recorded, is_markdown).await?;
                    let (reply, sends) = scope.commit_with_record();
                    (*slot, ops) = (Some(reply), sends);
                }
                Ok((serde_json::to_string(&recorded)?, ops))
            })
        });
        let result_type = RESULT_TYPE.to_owned();
        let mut request =
            Request { about, is_stream: true, ..Request::new(name.clone(), result_type, perform) };
        request.errors.extend(errors);
        let result = source.run.call(request).await?.unwrap_or_default();
        drop(permit);
        let recorded: Recorded = serde_json::from_str(&result).map_err(|error| {
            let (expected, why) = (RESULT_TYPE.to_owned(), error.to_string());
            CallError::ResultChanged { name, expected, why }
        })?;
        drop(result);
        match committing {
            Some(reply) => reply.succeeded(),
            None if is_silent => return Ok(recorded),
            None => {
                // A turn removes a stop only if it has looked for one.
                scope.stops().is_stopped().await;
                is_sent = send(scope, &recorded, is_markdown).await?;
            }
        }
        if is_sent {
            Box::pin(scope.end_native_preview(&recorded.id, true)).await;
        }
        Ok(recorded)
    }

    /// Reads the stream and shows its previews. When this returns, no preview is in flight.
    async fn generate(self, scope: &Scope, key: String, is_silent: bool) -> Result<Recorded> {
        let Self { name, is_markdown, limits, open, data, .. } = self;
        let (id, text) = (format!("{STREAM_PREFIX}{}", digest(&key)), Text::default());
        scope.stream_starts();
        // The first look may take a round trip, during which the closure must not start.
        let was_stopped = !is_silent && scope.stops().is_stopped().await;
        let stopped = async {
            match is_silent {
                true => std::future::pending().await,
                false if was_stopped => {}
                false => scope.stops().stopped().await,
            }
        };
        let read = text.read((scope, stopped), &name, limits, open, Call { key });
        let show = async {
            if !is_silent {
                previews::show(scope, &id, &text, is_markdown).await;
            }
        };
        let (is_stopped, ()) = tokio::select! {
            biased;
            // `Text` requires this order.
            both = join(read, show) => both,
            never = suspend_step_timeout(scope) => match never {},
        };
        scope.restart_step_timeout();
        let is_stopped = is_stopped?;
        let mut recorded = Recorded { id, text: text.take(), data: Value::Null, is_stopped };
        match data {
            _ if is_stopped => {}
            Some(data) => recorded.data = data()?,
            None if render(scope, &recorded, is_markdown).is_none() => {
                return Err(StreamError::Empty { name }.into());
            }
            None => {}
        }
        Ok(recorded)
    }
}

/// Restarts the step timeout for as long as it is polled, so a stream that blocks its thread still times out.
async fn suspend_step_timeout(scope: &Scope) -> Infallible {
    let interval = (scope.step_timeout() / 4).max(Duration::from_millis(1));
    loop {
        scope.restart_step_timeout();
        scope.services().clock.sleep_until(scope.now() + interval).await;
    }
}

/// Returns the final reply, or `None` if the user would see nothing.
fn render(scope: &Scope, recorded: &Recorded, is_markdown: bool) -> Option<Content> {
    let content = match is_markdown && !recorded.is_stopped {
        true => Content::markdown(recorded.text.as_str()),
        false => render_preview(&recorded.text, is_markdown),
    };
    let check = |platform| fit(&content, platform).map(|parts| is_storable(parts, platform));
    match scope.platform().map(check) {
        _ if content.text.trim().is_empty() => None,
        Some(Err(ContentError::Empty { .. })) => None,
        // The answer has been paid for, so the source is sent if its formatting is rejected or too large.
        Some(Err(_) | Ok(false)) => Some(Content::text(recorded.text.as_str())),
        Some(Ok(true)) | None => Some(content),
    }
}

/// Returns `true` if each part is within the size limit of a reply. Dense formatting multiplies the size of a text.
fn is_storable(parts: Vec<Content>, platform: &Platform) -> bool {
    let bytes = |part| ContentBody::new(part, None, platform).encode().len();
    parts.into_iter().all(|part| bytes(part) + ENVELOPE_BYTES <= VALUE_BYTES_MAX)
}

/// Replaces the stream's preview with its final reply. Returns `false` if there is none.
async fn send(scope: &Scope, recorded: &Recorded, is_markdown: bool) -> Result<bool, ReplyError> {
    let id = &recorded.id;
    let Some(mut content) = render(scope, recorded, is_markdown) else {
        // After a stop, the messages of an interrupted attempt are the only copy of the text so far.
        let keeps_preview = recorded.is_stopped && previews::uses_edits(scope);
        if scope.close_preview(id) && !keeps_preview {
            Box::pin(scope.withdraw_preview(id)).await;
        }
        return Ok(false);
    };
    if previews::uses_edits(scope) {
        content = content.replacing(id);
    }
    // Boxed, so that a running stream does not hold the memory for it.
    let is_sent = Box::pin(scope.send_as(id.clone(), content, recorded.is_stopped)).await?;
    if scope.close_preview(id) && !is_sent {
        Box::pin(scope.withdraw_preview(id)).await;
    }
    Ok(is_sent)
}
