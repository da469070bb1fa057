//! Formats events and panics as lines of the log.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::panic::PanicHookInfo;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::json_log::{self, Line};
use crate::raft::log_filter::LastingFailures;
use crate::trace;

/// Writes an event as text or as JSON.
pub(super) struct Lines {
    text: Format,
    raft_warnings: Option<LastingFailures>,
}

impl Lines {
    /// With `thins_raft`, openraft's warnings are logged only if their cause lasts.
    pub(super) fn new(thins_raft: bool) -> Self {
        Self { text: Format::default(), raft_warnings: thins_raft.then(LastingFailures::default) }
    }
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let about = event.metadata();
        if self.raft_warnings.as_ref().is_some_and(|warnings| !warnings.admits(about)) {
            return Ok(());
        }
        if !json_log::is_on() {
            return self.text.format_event(context, writer, event);
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let target = fields.target.as_deref().unwrap_or(about.target());
        let mut line = traced_line(*about.level(), target, &fields.message);
        fields.others.iter().for_each(|(name, value)| line.field(name, value));
        writer.write_str(&line.finish())
    }
}

fn traced_line(level: Level, target: &str, message: &str) -> Line {
    let mut line = Line::new(level, target, message);
    if let Some(context) = trace::current() {
        line.property("trace_id", &format!("{:032x}", context.trace));
        line.property("span_id", &format!("{:016x}", context.span));
    }
    line
}

/// The panic hook for JSON logs. It bypasses `tracing`, because the subscriber itself may have panicked.
pub(super) fn log_panic(panic: &PanicHookInfo<'_>) {
    let payload = panic.payload();
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    let mut line = traced_line(Level::ERROR, "panic", text.unwrap_or("a thread panicked"));
    line.field("thread", &std::thread::current().name().into());
    line.field("location", &panic.location().map(ToString::to_string).into());
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        line.field("backtrace", &backtrace.to_string().into());
    }
    line.print();
}

#[derive(Default)]
struct Fields {
    message: String,
    /// The target of a record of the `log` crate.
    target: Option<String>,
    others: Vec<(&'static str, Value)>,
}

impl Fields {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match (field.name(), value.into()) {
            ("message", Value::String(text)) if self.message.is_empty() => self.message = text,
            ("log.target", Value::String(text)) => self.target = Some(text),
            ("log.module_path" | "log.file" | "log.line", _) => {}
            other => self.others.push(other),
        }
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }
}
