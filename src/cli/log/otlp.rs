//! Exports spans to an OpenTelemetry collector (feature `otlp`, guarantee LG6).
//!
//! The SDK sends batches from a dedicated thread, and ending a span never waits for it. The SDK reports no lost spans,
//! so the wrappers here count them and log a warning.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{Protocol, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SdkTracerProvider, Span, SpanData, SpanExporter,
    SpanProcessor,
};
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, Filter};
use tracing_subscriber::registry::LookupSpan;

use super::otlp_client::Client;
use super::{exporter_variable, variable};
use crate::cli::frame::Program;
use crate::trace::otel::{self, ChosenIds, TARGET};

/// The default of `OTEL_BSP_MAX_QUEUE_SIZE`.
const QUEUE_DEFAULT: usize = 2_048;
/// The SDK allocates the whole queue at once.
const QUEUE_MAX: usize = 1 << 20;
/// How long an exiting process waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// A running export. Dropping it sends the remaining spans.
pub(crate) struct Export {
    provider: SdkTracerProvider,
    losses: Arc<Losses>,
}

impl Export {
    pub(super) fn new(url: &str, program: &Program, node: &str) -> Result<Self, String> {
        if let Some((name, value)) = exporter_variable("COMPRESSION").filter(|it| it.1 != "none") {
            return Err(format!("{name} is {value:?}: compression is not supported, so unset it"));
        }
        let client = Arc::new(Client::new()?);
        let inner = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(url)
            .with_shared_http_client(client.clone())
            .build()
            .map_err(|error| error.to_string())?;
        let capacity = variable("OTEL_BSP_MAX_QUEUE_SIZE").and_then(|text| text.parse().ok());
        let capacity = capacity.unwrap_or(QUEUE_DEFAULT).clamp(1, QUEUE_MAX);
        let losses = Arc::new(Losses::default());
        let inner = BatchSpanProcessor::builder(Exporter { inner, client, losses: losses.clone() })
            .with_batch_config(BatchConfigBuilder::default().with_max_queue_size(capacity).build())
            .build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(Queue { inner, capacity, losses: losses.clone() })
            .with_id_generator(ChosenIds)
            .with_resource(resource(program, node))
            .build();
        Ok(Self { provider, losses })
    }

    pub(super) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("botmesh"))
            .with_location(false)
            .with_threads(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            .with_filter(MessageSpans)
    }

    /// Starts joining spans across nodes. Call it once the layer is installed.
    pub(super) fn enable(&self) {
        otel::enable();
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        if self.provider.shutdown_with_timeout(FLUSH_TIMEOUT).is_err() {
            tracing::warn!("the collector did not accept the last spans in time; exiting anyway");
        }
        *self.losses.warned.lock() = None;
        self.losses.warn_if_due();
    }
}

/// The standard variables override the defaults.
fn resource(program: &Program, node: &str) -> Resource {
    let version = program.version.as_deref().unwrap_or(env!("CARGO_PKG_VERSION"));
    let name = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder_empty()
        .with_service_name(program.name.clone())
        .with_attribute(KeyValue::new("service.version", version.to_owned()))
        .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name)
        .build()
}

/// Selects the spans of [`crate::trace`], and the spans that the bot's own code opens inside a turn. It selects no events,
/// because their texts are less restricted than the attributes of spans.
struct MessageSpans;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Filter<S> for MessageSpans {
    fn enabled(&self, about: &Metadata<'_>, context: &Context<'_, S>) -> bool {
        let interest = interest(about);
        let is_in_turn = || {
            let parent = context.lookup_current();
            parent.is_some_and(|it| it.metadata().target() != TARGET || it.name() != "send")
        };
        interest.is_always() || interest.is_sometimes() && is_in_turn()
    }

    fn callsite_enabled(&self, about: &'static Metadata<'static>) -> Interest {
        // If both layers always wanted a span, `enabled` would not be called, and the subscriber would reuse its last
        // result. After a `tracing::enabled!` in a dependency, that result drops the span.
        if interest(about).is_never() { Interest::never() } else { Interest::sometimes() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }
}

fn interest(about: &Metadata<'_>) -> Interest {
    if !about.is_span() || about.target().starts_with("openraft") {
        Interest::never()
    } else if about.target() == TARGET {
        Interest::always()
    } else if *about.level() <= Level::INFO {
        Interest::sometimes()
    } else {
        Interest::never()
    }
}

#[derive(Debug, Default)]
struct Losses {
    queued: AtomicUsize,
    /// The spans that were dropped since the last warning.
    dropped: AtomicUsize,
    /// Why an export has failed since the last warning.
    failure: Mutex<Option<String>>,
    warned: Mutex<Option<Instant>>,
}

impl Losses {
    fn warn_if_due(&self) {
        let mut warned = self.warned.lock();
        if warned.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        let spans = self.dropped.swap(0, Ordering::Relaxed);
        if spans > 0 {
            *warned = Some(Instant::now());
            let full = "the queue is full; sample fewer traces, or raise OTEL_BSP_MAX_QUEUE_SIZE";
            let reason = self.failure.lock().take().unwrap_or_else(|| full.to_owned());
            tracing::warn!(spans, %reason, "dropped spans that could not be exported");
        }
    }
}

/// Drops and counts the spans that do not fit into the SDK's queue.
#[derive(Debug)]
struct Queue {
    inner: BatchSpanProcessor,
    capacity: usize,
    losses: Arc<Losses>,
}

impl SpanProcessor for Queue {
    fn on_start(&self, span: &mut Span, context: &opentelemetry::Context) {
        self.inner.on_start(span, context);
    }

    fn on_end(&self, span: SpanData) {
        if self.losses.queued.fetch_add(1, Ordering::AcqRel) < self.capacity {
            self.inner.on_end(span);
        } else {
            self.losses.queued.fetch_sub(1, Ordering::AcqRel);
            self.losses.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.inner.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

/// Counts the spans of failed exports.
#[derive(Debug)]
struct Exporter {
    inner: opentelemetry_otlp::SpanExporter,
    client: Arc<Client>,
    losses: Arc<Losses>,
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.losses.queued.fetch_sub(spans, Ordering::AcqRel);
        let result = self.inner.export(batch).await;
        let network_error = self.client.take_error();
        if let Err(error) = &result {
            self.losses.dropped.fetch_add(spans, Ordering::Relaxed);
            *self.losses.failure.lock() = Some(network_error.unwrap_or_else(|| error.to_string()));
        }
        self.losses.warn_if_due();
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}
