//! Places the spans of a message in its trace (see [`crate::trace`]).
//!
//! A trace that a webhook's caller has started cannot be derived from the message, so it is stored in a row before the
//! message is admitted. A node that has the message therefore has the row, and a local read finds it. The rows form a
//! hash table of fixed size. If a newer message replaces a row, the older one continues in its derived trace.
//!
//! Nothing is read or written unless this process exports traces, and a failure here never fails a message.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tracing::Span;

use super::record::OWN_KINDS;
use crate::bot::services::Services;
use crate::provider::{Delivered, Delivery, SendError};
use crate::store::row_kinds::TRACES;
use crate::store::{Authority, Consistency, Expect, Op, RowKey};
use crate::trace::{self, Context, Enqueue, Origin, Webhook};
use crate::types::{ChatKey, KIND_STOP, Message};

const ROWS_MAX: u64 = 1 << 16;
/// As long as a failing reply is retried.
const ROW_TTL_MS: u64 = 24 * 3_600_000;
/// How long a message waits for its row to be read or written.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// The spans of the messages that are being admitted. Dropping them marks them as failed.
pub(super) struct Enqueuing(Vec<Enqueue>);

impl Enqueuing {
    pub(super) async fn begin(services: &Services, messages: &[Message]) -> Self {
        if !trace::is_on() {
            return Self(Vec::new());
        }
        Self(Box::pin(join_all(messages.iter().map(|message| enqueue(services, message)))).await)
    }

    /// Ends the spans, and returns `delivered`.
    pub(super) fn end(self, delivered: Vec<Delivered>) -> Vec<Delivered> {
        for (span, delivered) in self.0.into_iter().zip(&delivered) {
            span.end(delivered.duplicate);
        }
        delivered
    }
}

async fn enqueue(services: &Services, Message { chat, id, .. }: &Message) -> Enqueue {
    let mut origin = origin(services, chat, id).await;
    // The first delivery decides, because its message may be in the queue.
    if let Some(origin) = origin.as_mut().filter(|origin| origin.caller.is_none())
        && let Some(caller) = Webhook::current().and_then(|webhook| webhook.continued())
    {
        let (row, tag) = row(origin);
        let value = format!("{tag}{caller}").into_bytes();
        let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(ROW_TTL_MS) };
        let write = services.store.commit(Authority::Nobody, vec![put]);
        if matches!(timeout(STORE_TIMEOUT, write).await, Ok(Ok(_))) {
            origin.caller = Some(caller);
        } else {
            tracing::debug!("failed to store a traceparent; the message starts a new trace");
        }
    }
    Enqueue::new(chat, id, origin)
}

/// Returns the span of an attempt at a message. The turn of a timer has the message that the conversation last received.
pub(crate) async fn turn(
    services: &Services,
    message: &Message,
    attempt: u32,
    is_timer: bool,
) -> Span {
    let span = trace::turn(&message.chat, &message.id, attempt);
    let Some(origin) = origin(services, &message.chat, &message.id).await else { return span };
    // A post, a signal or a deadline has no `enqueue` span.
    let is_own = message.kind.starts_with(OWN_KINDS) && message.kind != KIND_STOP;
    if is_own && attempt == 1 && !is_timer {
        origin.begin(&span);
    } else {
        origin.adopt(&span);
    }
    span
}

/// Returns the span of an attempt to send a reply.
pub(super) async fn send(services: &Services, delivery: &Delivery) -> Span {
    let span = trace::send(&delivery.chat);
    if let Some(origin) = origin(services, &delivery.chat, &delivery.in_reply_to).await {
        origin.adopt(&span);
    }
    span
}

/// Ends the span of a send.
pub(super) fn sent(span: Span, error: Option<&SendError>) {
    let kind = match error {
        None => return,
        Some(SendError::RateLimited { .. }) => "rate_limited",
        Some(SendError::ProviderNotLeader { .. }) => "not_leader",
        Some(SendError::Refused { .. }) => "rejected",
        Some(SendError::WindowClosed { .. }) => "window_closed",
        Some(SendError::OutcomeUnknown { .. }) => "outcome_unknown",
        Some(SendError::Transport { .. }) => "transport",
        Some(SendError::Misconfigured { .. }) => "misconfigured",
    };
    trace::fail(&span, kind);
}

/// Returns `None` if traces are not exported.
async fn origin(services: &Services, chat: &ChatKey, id: &str) -> Option<Origin> {
    let origin = trace::is_exporting().then(|| Origin::of(chat, id))?;
    Some(Origin { caller: Box::pin(caller(services, &origin)).await, ..origin })
}

async fn caller(services: &Services, origin: &Origin) -> Option<Context> {
    let (row, tag) = row(origin);
    let found = timeout(STORE_TIMEOUT, services.store.read(&row, Consistency::Local)).await;
    let value = found.ok()?.ok()??.value;
    Context::parse(str::from_utf8(&value).ok()?.strip_prefix(&tag)?)
}

/// Returns a message's row, and the start of the value if the row is about this message.
fn row(origin: &Origin) -> (RowKey, String) {
    (TRACES.row(origin.span % ROWS_MAX), format!("{:016x} ", origin.span))
}
