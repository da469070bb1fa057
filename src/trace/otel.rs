//! Gives spans their OpenTelemetry ids and parents (feature `otlp`).

use std::cell::Cell;
use std::sync::OnceLock;

use opentelemetry::trace::{SpanContext, SpanKind, TraceContextExt, TraceState};
use opentelemetry::{SpanId, TraceFlags, TraceId};
use opentelemetry_sdk::trace::{
    Config, IdGenerator, RandomIdGenerator, SamplingDecision, ShouldSample,
};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::Context;

/// The target of the spans in [`super`].
pub(crate) const TARGET: &str = "botmesh::trace";

/// The sampler that the `OTEL_*` variables select. It is set while traces are exported.
static SAMPLER: OnceLock<Box<dyn ShouldSample>> = OnceLock::new();

thread_local! {
    /// The trace id and span id for the span that [`start`] is starting.
    static CHOSEN: Cell<(Option<u128>, Option<u64>)> = const { Cell::new((None, None)) };
}

/// Generates random ids, except for a span that [`start`] starts. The SDK has no other way to choose an id.
#[derive(Debug)]
pub(crate) struct ChosenIds;

impl IdGenerator for ChosenIds {
    fn new_trace_id(&self) -> TraceId {
        CHOSEN.get().0.map_or_else(|| RandomIdGenerator::default().new_trace_id(), TraceId::from)
    }

    fn new_span_id(&self) -> SpanId {
        CHOSEN.get().1.map_or_else(|| RandomIdGenerator::default().new_span_id(), SpanId::from)
    }
}

/// Starts joining spans. The subscriber must have an OpenTelemetry layer that uses [`ChosenIds`].
pub(crate) fn enable() {
    SAMPLER.get_or_init(|| Config::default().sampler);
}

pub(super) fn is_exporting() -> bool {
    SAMPLER.get().is_some()
}

/// Repeats the decision of the node that started a trace. The standard samplers use only the trace id for it.
pub(super) fn is_sampled(trace: u128) -> bool {
    SAMPLER.get().is_some_and(|sampler| {
        let result = sampler.should_sample(None, trace.into(), "", &SpanKind::Internal, &[], &[]);
        result.decision == SamplingDecision::RecordAndSample
    })
}

pub(super) fn current() -> Option<Context> {
    is_exporting().then(|| opentelemetry::Context::map_current(read))?
}

/// Replaces the parent of a span that has not been entered or started. `None` makes it a root.
pub(super) fn set_parent(span: &Span, parent: Option<Context>) {
    let mut context = opentelemetry::Context::new();
    if let Some(parent) = parent {
        context = context.with_remote_span_context(remote(parent));
    }
    // It fails only for a span that is not exported.
    let _ = span.set_parent(context);
}

pub(super) fn link(span: &Span, other: Context) {
    span.add_link(remote(other));
}

/// Fixes a span's ids unless they are fixed, and returns them. `trace` applies only to a root.
pub(super) fn start(span: &Span, trace: Option<u128>, id: Option<u64>) -> Option<Context> {
    CHOSEN.set((trace, id));
    let context = span.context();
    CHOSEN.set((None, None));
    read(&context)
}

fn remote(Context { trace, span, is_sampled }: Context) -> SpanContext {
    let flags = TraceFlags::default().with_sampled(is_sampled);
    SpanContext::new(trace.into(), span.into(), flags, true, TraceState::NONE)
}

fn read(context: &opentelemetry::Context) -> Option<Context> {
    let span = context.span();
    let ids = span.span_context();
    ids.is_valid().then(|| Context {
        trace: u128::from_be_bytes(ids.trace_id().to_bytes()),
        span: u64::from_be_bytes(ids.span_id().to_bytes()),
        is_sampled: ids.is_sampled(),
    })
}
