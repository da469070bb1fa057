//! The spans of a message, and the ids that join them across nodes (guarantees LG3 to LG5).
//!
//! Problem: one node admits a message, another may handle it, and a third may send the reply. The trace context cannot
//! travel in the journaled message, because deduplication compares the bodies of two deliveries.
//!
//! Idea: every node knows the message's chat and id. The ids of its trace and of its `enqueue` span are a hash of these,
//! and all later spans descend from that span. Only a trace that the webhook's caller has started needs to be stored
//! (see `bot/delivery/spans.rs`).
//!
//! Invariants: no span contains a message's text, a chat key or an error's text. If no subscriber wants `debug`, a span
//! costs one atomic load.

#[cfg(feature = "otlp")]
pub(crate) mod otel;

/// Without the exporter, the spans are only `tracing` spans.
#[cfg(not(feature = "otlp"))]
mod otel {
    use super::{Context, Span};

    pub(super) fn is_exporting() -> bool {
        false
    }
    pub(super) fn is_sampled(_trace: u128) -> bool {
        false
    }
    pub(super) fn current() -> Option<Context> {
        None
    }
    pub(super) fn set_parent(_span: &Span, _parent: Option<Context>) {}
    pub(super) fn link(_span: &Span, _other: Context) {}
    pub(super) fn start(_span: &Span, _trace: Option<u128>, _id: Option<u64>) -> Option<Context> {
        None
    }
}

use std::fmt;
use std::sync::OnceLock;

use sha2::{Digest, Sha256};
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;
use tracing::{Span, debug_span};

use crate::types::{ChatKey, excerpt, hidden};

/// Creates a span that [`fail`] can mark. The check comes first, because `tracing` evaluates the fields of a disabled
/// span if there is no subscriber.
macro_rules! span {
    (parent: $parent:expr, $name:literal, $($fields:tt)*) => {
        if is_on() {
            debug_span!(
                parent: $parent, $name, otel.status_code = Empty, "error.type" = Empty, $($fields)*
            )
        } else {
            Span::none()
        }
    };
    ($name:literal, $($fields:tt)*) => {
        if is_on() {
            debug_span!($name, otel.status_code = Empty, "error.type" = Empty, $($fields)*)
        } else {
            Span::none()
        }
    };
}

/// Returns whether any subscriber may want the spans.
pub(crate) fn is_on() -> bool {
    LevelFilter::current() >= LevelFilter::DEBUG
}

/// Returns whether this process exports traces.
pub(crate) fn is_exporting() -> bool {
    otel::is_exporting()
}

/// Returns the context of the current span, if traces are exported.
pub(crate) fn current() -> Option<Context> {
    otel::current()
}

/// Marks a span as failed. It gets only the kind of error, because an error's text can quote a message.
pub(crate) fn fail(span: &Span, kind: &'static str) {
    span.record("otel.status_code", "error").record("error.type", kind);
}

/// A span's identity, which is written as a W3C `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Context {
    pub(crate) trace: u128,
    pub(crate) span: u64,
    is_sampled: bool,
}

impl Context {
    /// Parses a `traceparent` header. A later version may have more fields.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let mut fields = header.split('-');
        let mut number = |digits: usize| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let field =
                fields.next().filter(|it| it.len() == digits && it.bytes().all(is_digit))?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace, span, flags) = (number(2)?, number(32)?, number(16)?, number(2)?);
        let is_known = version != 0xff && (version > 0 || fields.next().is_none());
        let context = Self { trace, span: span.try_into().ok()?, is_sampled: flags & 1 == 1 };
        (is_known && trace != 0 && span != 0).then_some(context)
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace, self.span, u8::from(self.is_sampled))
    }
}

type ClusterId = Box<dyn Fn() -> Option<String> + Send + Sync>;
static CLUSTER_ID: OnceLock<ClusterId> = OnceLock::new();

/// Separates this cluster's traces from those of another cluster with the same chats and message ids. `id` returns `None`
/// until the node has joined, and no message is admitted before that.
pub(crate) fn set_cluster(id: impl Fn() -> Option<String> + Send + Sync + 'static) {
    if is_exporting() {
        CLUSTER_ID.get_or_init(|| Box::new(id));
    }
}

fn cluster_id() -> &'static str {
    static KNOWN: OnceLock<String> = OnceLock::new();
    let known = KNOWN.get().or_else(|| {
        let id = CLUSTER_ID.get()?()?;
        Some(KNOWN.get_or_init(|| id))
    });
    known.map_or("", String::as_str)
}

/// A message's place in a trace, which every node derives in the same way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// The message's own trace, which is used if there is no `caller`.
    pub(crate) trace: u128,
    /// The id of the span from which all later spans of the message descend.
    pub(crate) span: u64,
    /// The webhook's span, if that continues the trace of its caller.
    pub(crate) caller: Option<Context>,
}

impl Origin {
    pub(crate) fn of(chat: &ChatKey, id: &str) -> Self {
        // Neither a chat key nor a cluster id contains a line break.
        let digest = Sha256::digest(format!("{}\n{chat}\n{id}", cluster_id()));
        let trace = digest[..16].iter().fold(0, |all: u128, byte| all << 8 | u128::from(*byte));
        let span = digest[24..].iter().fold(0, |all: u64, byte| all << 8 | u64::from(*byte));
        Self { trace, span, caller: None }
    }

    /// Makes `span` a child of the message's first span.
    pub(crate) fn adopt(self, span: &Span) {
        let own = || (self.trace, otel::is_sampled(self.trace));
        let (trace, is_sampled) = self.caller.map_or_else(own, |it| (it.trace, it.is_sampled));
        otel::set_parent(span, Some(Context { trace, span: self.span, is_sampled }));
    }

    /// Makes `span` the message's first span.
    pub(crate) fn begin(self, span: &Span) {
        otel::set_parent(span, self.caller);
        otel::start(span, Some(self.trace), Some(self.span));
    }
}

tokio::task_local! {
    static WEBHOOK: Webhook;
}

/// The span of a webhook request. It is never entered, because that would fix its trace id before the provider has
/// parsed a message.
#[derive(Clone)]
pub(crate) struct Webhook {
    span: Span,
    has_caller: bool,
}

impl Webhook {
    pub(crate) fn new(provider: &str, headers: &hyper::HeaderMap) -> Self {
        let span = span!(
            "webhook",
            otel.kind = "server",
            botmesh.provider = provider,
            http.response.status_code = Empty
        );
        if !is_exporting() {
            return Self { span, has_caller: false };
        }
        let mut values = headers.get_all("traceparent").iter();
        let only = values.next().filter(|_| values.next().is_none());
        let caller = only.and_then(|value| Context::parse(value.to_str().ok()?));
        otel::set_parent(&span, caller);
        Self { span, has_caller: caller.is_some() }
    }

    /// Returns the request that this task is handling.
    pub(crate) fn current() -> Option<Self> {
        WEBHOOK.try_with(Self::clone).ok()
    }

    /// Lets [`Webhook::current`] find this request while `work` runs.
    pub(crate) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        WEBHOOK.scope(self.clone(), work)
    }

    /// Returns the span's context if it continues the trace of its caller.
    pub(crate) fn continued(&self) -> Option<Context> {
        self.has_caller.then(|| otel::start(&self.span, None, None))?
    }

    pub(crate) fn end(self, status: u16) {
        self.span.record("http.response.status_code", i64::from(status));
        if status >= 500 {
            fail(&self.span, "unavailable");
        }
    }
}

/// The span of a message's admission. Its id depends on the outcome, so it joins its trace when it is dropped.
pub(crate) struct Enqueue {
    span: Span,
    origin: Option<Origin>,
    webhook: Option<Context>,
    /// `None` if the message was not admitted.
    is_duplicate: Option<bool>,
}

impl Enqueue {
    pub(crate) fn new(chat: &ChatKey, id: &str, origin: Option<Origin>) -> Self {
        let request = Webhook::current().map(|webhook| webhook.span);
        // A request with several messages joins the trace of the first one.
        let webhook = request
            .as_ref()
            .zip(origin)
            .and_then(|(request, origin)| otel::start(request, Some(origin.trace), None));
        let span = span!(
            parent: request.as_ref().and_then(Span::id),
            "enqueue",
            otel.kind = "producer",
            botmesh.provider = chat.channel.as_str(),
            botmesh.chat = hidden(&chat.canonical()),
            messaging.message.id = shown_id(chat, id),
            botmesh.duplicate = Empty
        );
        Self { span, origin, webhook, is_duplicate: None }
    }

    /// Ends the span of a message that was admitted now or before.
    pub(crate) fn end(mut self, is_duplicate: bool) {
        self.is_duplicate = Some(is_duplicate);
    }
}

impl Drop for Enqueue {
    fn drop(&mut self) {
        if let Some(is_duplicate) = self.is_duplicate {
            self.span.record("botmesh.duplicate", is_duplicate);
        } else {
            fail(&self.span, "not_admitted");
        }
        let Some(origin) = self.origin else { return };
        let parent = origin.caller.or(self.webhook.filter(|it| it.trace == origin.trace));
        otel::set_parent(&self.span, parent);
        if let Some(webhook) = self.webhook.filter(|it| Some(*it) != parent) {
            otel::link(&self.span, webhook);
        }
        // A message is admitted only once, so no two spans get its id.
        let id = (self.is_duplicate == Some(false)).then_some(origin.span);
        otel::start(&self.span, Some(origin.trace), id);
    }
}

/// Some providers build a message's id from its chat.
fn shown_id(chat: &ChatKey, id: &str) -> String {
    let mut private = chat.chat.split('/').chain(chat.participant.as_deref());
    if private.any(|part| id.contains(part)) { hidden(id) } else { id.to_owned() }
}

/// Returns the span of one attempt at a message, up to its commit.
pub(crate) fn turn(chat: &ChatKey, id: &str, attempt: u32) -> Span {
    span!(
        "turn",
        otel.kind = "consumer",
        botmesh.provider = chat.channel.as_str(),
        botmesh.chat = hidden(&chat.canonical()),
        messaging.message.id = shown_id(chat, id),
        botmesh.attempt = i64::from(attempt)
    )
}

/// Returns the span of a route's handler.
pub(crate) fn handler(route: &impl fmt::Display) -> Span {
    span!("handler", botmesh.route = %route)
}

/// Returns the span of a conversation, from the step that it resumes until it waits or ends.
pub(crate) fn step(flow: &str, step: impl FnOnce() -> &'static str) -> Span {
    span!("step", botmesh.flow = flow, botmesh.step = step())
}

/// Returns the span of a recorded call.
pub(crate) fn call(name: &str) -> Span {
    span!("call", botmesh.call = excerpt(name.to_owned()))
}

/// Returns the span of one attempt to send a reply.
pub(crate) fn send(chat: &ChatKey) -> Span {
    span!(
        "send",
        otel.kind = "client",
        botmesh.provider = chat.channel.as_str(),
        botmesh.chat = hidden(&chat.canonical())
    )
}
