//! Collects the samples of one scrape, and passes them to `prometheus-client` for encoding.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// A buffer for the response to one scrape.
#[derive(Debug, Default)]
pub struct Text(Vec<Family>);

#[derive(Debug, Default)]
struct Family {
    name: String,
    kind: String,
    help: String,
    samples: Vec<Sample>,
}

#[derive(Debug)]
struct Sample {
    name: String,
    labels: Vec<(String, String)>,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Number(f64),
    Histogram(Histogram),
}

impl Text {
    /// Starts a metric family. Write all of its samples before starting the next family.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        let (name, kind, help) = (name.to_owned(), kind.to_owned(), help.to_owned());
        self.0.push(Family { name, kind, help, samples: Vec::new() });
    }

    /// Writes one sample with the given labels.
    pub fn line(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.push(name, labels, Value::Number(value));
    }

    /// Writes a gauge with a single unlabeled sample.
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, "gauge", help);
        self.line(name, &[], value as f64);
    }

    /// Writes a counter with a single unlabeled sample.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, "counter", help);
        self.line(name, &[], value as f64);
    }

    /// Writes one histogram of the current family.
    pub(super) fn histogram(&mut self, name: &str, labels: &[(&str, &str)], value: &Histogram) {
        self.push(name, labels, Value::Histogram(value.clone()));
    }

    fn push(&mut self, name: &str, labels: &[(&str, &str)], value: Value) {
        if self.0.is_empty() {
            self.0.push(Family::default());
        }
        let labels = labels.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned()));
        let sample = Sample { name: name.to_owned(), labels: labels.collect(), value };
        self.0.last_mut().expect("a family was just added").samples.push(sample);
    }

    /// Returns the finished response body.
    pub fn finish(self) -> String {
        let encode = |family: Family| match family.descriptor() {
            Some(_) => family.into_text(),
            None => family.into_custom_text(),
        };
        self.0.into_iter().map(encode).collect()
    }
}

impl Family {
    /// Returns the family's name and type for the library, or `None` if the library cannot express the family.
    fn descriptor(&self) -> Option<(&str, MetricType)> {
        if self.samples.iter().any(|sample| sample.name != self.name) {
            return None;
        }
        match self.kind.as_str() {
            "counter" => Some((self.name.strip_suffix("_total")?, MetricType::Counter)),
            "gauge" => Some((&self.name, MetricType::Gauge)),
            "histogram" => Some((&self.name, MetricType::Histogram)),
            _ => None,
        }
    }

    fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }

    /// Encodes a family that only a custom probe writes, such as a summary or a counter without the suffix `_total`.
    fn into_custom_text(self) -> String {
        let Self { name, kind, help, samples } = self;
        let mut text = String::new();
        if !name.is_empty() {
            text = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        }
        for sample in samples {
            let (name, kind) = (sample.name.clone(), "gauge".to_owned());
            let alone = Self { name, kind, help: String::new(), samples: vec![sample] }.into_text();
            text.extend(alone.split_inclusive('\n').filter(|line| !line.starts_with('#')));
        }
        text
    }
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, kind) = self.descriptor().ok_or(fmt::Error)?;
        let mut family = encoder.encode_descriptor(name, &self.help, None, kind)?;
        for Sample { labels, value, .. } in &self.samples {
            let sample = family.encode_family(labels)?;
            // The text format writes the values of counters and gauges in the same way.
            match value {
                Value::Histogram(histogram) => histogram.encode(sample)?,
                // Scripts compare whole lines, so 1 must not become `1.0`.
                Value::Number(number) if (*number as i64) as f64 == *number => {
                    ConstGauge::new(*number as i64).encode(sample)?;
                }
                Value::Number(number) => ConstGauge::new(*number).encode(sample)?,
            }
        }
        Ok(())
    }
}
