//! Adds the metrics of a bot's work to a scrape.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;

use super::text::Text;
use crate::bot::Bot;
use crate::bot::services::Services;
use crate::bot::work_metrics::{Counters, Label, ProviderMetrics};

pub(super) fn write(text: &mut Text, bot: &Bot) {
    let services = bot.handle().services;
    write_messages(&mut Providers { text, services: &services });
    write_platforms(&mut Providers { text, services: &services });
    write_calls(text, &services);
    let name = "botmesh_timers_fired_total";
    text.family(name, "counter", "Timers that fired on this replica, by kind");
    for (kind, count) in services.metrics.timers.values() {
        text.line(name, &[("kind", kind)], count as f64);
    }
}

fn write_messages(out: &mut Providers<'_>) {
    let help = "Incoming messages that this replica accepted, without duplicates";
    out.counter("botmesh_messages_received_total", help, |one| &one.received);
    let help = "Replies that this replica delivered";
    out.counter("botmesh_replies_sent_total", help, |one| &one.sent);
    let help = "Attempts of handlers and steps, by outcome";
    out.counters("botmesh_handler_runs_total", help, "outcome", |one| &one.runs);
    let help = "Duration of one attempt of a handler or step, without its final commit";
    out.histogram("botmesh_handler_duration_seconds", help, |one| &one.run_seconds);
    let help = "Time from the arrival of a message to the delivery of its first reply";
    out.histogram("botmesh_reply_latency_seconds", help, |one| &one.reply_seconds);
}

fn write_platforms(out: &mut Providers<'_>) {
    let help = "Failed sends and lost connections, by kind";
    out.counters("botmesh_platform_errors_total", help, "kind", |one| &one.errors);
    let help = "Sends that waited for this replica's rate limiter";
    out.counter("botmesh_sends_throttled_total", help, |one| &one.throttled);
    let (text, services) = (&mut *out.text, out.services);
    let (name, now) = ("botmesh_rate_limit_wait_seconds", services.clock.now());
    text.family(name, "gauge", "Remainder of the longest wait that the platform has demanded");
    for (provider, metrics) in &services.metrics.providers {
        text.line(name, &[("provider", provider)], metrics.rate_limit_wait(now).as_secs_f64());
    }
    let name = "botmesh_provider_connected";
    text.family(name, "gauge", "1 if this replica holds the provider's single connection");
    let elected: Vec<String> = services.leads.borrow().keys().cloned().collect();
    for provider in &elected {
        let is_connected = services.connected.borrow().get(provider) == Some(&true);
        text.line(name, &[("provider", provider)], f64::from(u8::from(is_connected)));
    }
}

fn write_calls(text: &mut Text, services: &Services) {
    let metrics = &services.running_calls.metrics;
    let name = "botmesh_recorded_calls_total";
    text.family(name, "counter", "Recorded calls and streamed answers, by outcome");
    for (outcome, count) in metrics.outcomes.values() {
        text.line(name, &[("outcome", outcome)], count as f64);
    }
    let name = "botmesh_recorded_call_duration_seconds";
    text.family(name, "histogram", "Duration of one attempt of a recorded call");
    text.histogram(name, &[("kind", "call")], &metrics.call_seconds);
    text.histogram(name, &[("kind", "stream")], &metrics.stream_seconds);
    let running = services.running_calls.list();
    let (streams, calls): (Vec<_>, Vec<_>) = running.iter().partition(|call| call.is_stream);
    let kinds = [("call", calls), ("stream", streams)];
    let name = "botmesh_recorded_calls_running";
    text.family(name, "gauge", "Recorded calls that are running on this replica");
    for (kind, calls) in &kinds {
        text.line(name, &[("kind", kind)], calls.len() as f64);
    }
    let name = "botmesh_oldest_running_call_seconds";
    text.family(name, "gauge", "How long this replica's oldest recorded call has been running");
    for (kind, calls) in &kinds {
        let oldest = calls.first().map(|call| call.running_for).unwrap_or_default();
        text.line(name, &[("kind", kind)], oldest.as_secs_f64());
    }
}

/// Writes families that have the label `provider`.
struct Providers<'a> {
    text: &'a mut Text,
    services: &'a Services,
}

impl Providers<'_> {
    fn counter(&mut self, name: &str, help: &str, of: fn(&ProviderMetrics) -> &Counter) {
        self.text.family(name, "counter", help);
        for (provider, metrics) in &self.services.metrics.providers {
            self.text.line(name, &[("provider", provider)], of(metrics).get() as f64);
        }
    }

    fn counters<L: Label>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        of: fn(&ProviderMetrics) -> &Counters<L>,
    ) {
        self.text.family(name, "counter", help);
        for (provider, metrics) in &self.services.metrics.providers {
            for (value, count) in of(metrics).values() {
                self.text.line(name, &[("provider", provider), (label, value)], count as f64);
            }
        }
    }

    fn histogram(&mut self, name: &str, help: &str, of: fn(&ProviderMetrics) -> &Histogram) {
        self.text.family(name, "histogram", help);
        for (provider, metrics) in &self.services.metrics.providers {
            self.text.histogram(name, &[("provider", provider)], of(metrics));
        }
    }
}
