//! The samples of one scrape, encoded by `prometheus-client`.
//!
//! The library writes OpenMetrics, while `/metrics` serves Prometheus' text format 0.0.4, which `promtool`
//! and older scrapers expect. The output is adapted in three places: there is no `# EOF` line, a counter is
//! declared under its name with `_total`, and a whole bucket bound has no fraction.

use super::registry::{METRICS, Metric, MetricKind, find};
use crate::latency::{LATENCY_BOUNDS_SECONDS, Latency};
use core::fmt;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

/// Samples by metric, written in the order of [`METRICS`]. An alias repeats the samples of its metric.
#[derive(Debug, Default)]
pub struct Exposition {
    samples: BTreeMap<&'static str, Vec<Sample>>,
}

#[derive(Debug)]
struct Sample {
    labels: Vec<(&'static str, String)>,
    value: SampleValue,
}

#[derive(Debug)]
enum SampleValue {
    Integer(u64),
    Float(f64),
    Histogram(Latency),
}

impl Exposition {
    /// Adds a sample. The name must be in the registry, with a value for each of its labels.
    pub fn sample(&mut self, name: &'static str, values: &[&str], value: f64) {
        self.add(name, values, SampleValue::Float(value));
    }

    /// Adds an integer sample.
    pub fn count(&mut self, name: &'static str, values: &[&str], count: u64) {
        self.add(name, values, SampleValue::Integer(count));
    }

    /// Adds a histogram.
    pub fn histogram(&mut self, name: &'static str, values: &[&str], latency: Latency) {
        self.add(name, values, SampleValue::Histogram(latency));
    }

    fn add(&mut self, name: &'static str, values: &[&str], value: SampleValue) {
        let metric = find(name).expect("every written metric is in the registry");
        assert!(metric.labels.len() == values.len(), "{name} has the labels {:?}", metric.labels);
        let is_histogram = matches!(value, SampleValue::Histogram(_));
        assert!(is_histogram == (metric.kind == MetricKind::Histogram), "{name} is a {:?}", metric.kind);
        let labels = metric.labels.iter().copied().zip(values.iter().map(|v| (*v).to_owned())).collect();
        self.samples.entry(name).or_default().push(Sample { labels, value });
    }

    /// Renders all samples in the text format.
    pub fn render(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut page = String::new();
        text::encode_registry(&mut page, &registry).expect("writing to a String cannot fail");
        page.split_inclusive('\n').map(shorten_bound).collect()
    }
}

/// Rewrites `le="1.0"` to `le="1"`. Prometheus 2 compares the label as text, so these would be two series.
fn shorten_bound(line: &str) -> String {
    let shortened = line.split_once("{le=\"").and_then(|(name, rest)| {
        let (bound, rest) = rest.split_once('"')?;
        Some(format!("{name}{{le=\"{}\"{rest}", bound.strip_suffix(".0")?))
    });
    shortened.unwrap_or_else(|| line.to_owned())
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for Metric { name, kind, help, alias_of, .. } in METRICS {
            let Some(samples) = self.samples.get(alias_of.unwrap_or(name)) else { continue };
            let kind = match kind {
                MetricKind::Counter => MetricType::Counter,
                MetricKind::Gauge => MetricType::Gauge,
                MetricKind::Histogram => MetricType::Histogram,
            };
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for sample in samples {
                sample.value.encode(family.encode_family(&sample.labels)?)?;
            }
        }
        Ok(())
    }
}

impl SampleValue {
    /// Counters use `encode_gauge` too, because `encode_counter` would append a second `_total`.
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        match self {
            SampleValue::Integer(value) => encoder.encode_gauge(value),
            SampleValue::Float(value) => encoder.encode_gauge(value),
            SampleValue::Histogram(Latency { buckets, sum_seconds }) => {
                let bounded = Vec::from_iter(LATENCY_BOUNDS_SECONDS.into_iter().zip(*buckets));
                encoder.encode_histogram::<NoLabelSet>(*sum_seconds, buckets.iter().sum(), &bounded, None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    #[test]
    fn the_page_is_in_the_text_format_with_cumulative_buckets_and_escaped_labels() {
        let mut e = Exposition::default();
        let mut latency = Latency::default();
        [0.0, 0.0, 0.75, 0.75, 0.75, 6.25]
            .map(Duration::from_secs_f64)
            .into_iter()
            .for_each(|t| latency.record(t));
        e.histogram("kvnode_operation_duration_seconds", &["get"], latency);
        e.count("kvnode_snapshots_sent_total", &[], u64::MAX);
        e.count("kvnode_build_info", &["a\"b 1.0"], 1);
        e.sample("kvnode_uptime_seconds", &[], 0.5);
        let page = e.render();
        let is_shown = |line: &&str| {
            let bound = line.split_once("{le=\"").and_then(|(_, rest)| rest.split('"').next());
            !line.starts_with("# HELP kvnode_")
                && bound.is_none_or(|b| ["0.0001", "1", "5", "+Inf"].contains(&b))
        };
        assert_eq!(
            page.lines().filter(is_shown).collect::<Vec<_>>(),
            [
                "# TYPE kvnode_build_info gauge",
                r#"kvnode_build_info{version="a\"b 1.0"} 1"#,
                "# TYPE kvnode_uptime_seconds gauge",
                "kvnode_uptime_seconds 0.5",
                "# TYPE kvnode_operation_duration_seconds histogram",
                r#"kvnode_operation_duration_seconds_sum{operation="get"} 8.5"#,
                r#"kvnode_operation_duration_seconds_count{operation="get"} 6"#,
                r#"kvnode_operation_duration_seconds_bucket{le="0.0001",operation="get"} 2"#,
                r#"kvnode_operation_duration_seconds_bucket{le="1",operation="get"} 5"#,
                r#"kvnode_operation_duration_seconds_bucket{le="5",operation="get"} 5"#,
                r#"kvnode_operation_duration_seconds_bucket{le="+Inf",operation="get"} 6"#,
                "# TYPE kvnode_snapshots_sent_total counter",
                "kvnode_snapshots_sent_total 18446744073709551615",
            ]
        );
    }

    #[test]
    fn a_name_of_etcd_repeats_the_value_of_its_metric() {
        let mut e = Exposition::default();
        e.count("kvnode_memory_bytes", &[], 7);
        assert_eq!(
            e.render().lines().filter(|l| !l.starts_with('#')).collect::<Vec<_>>(),
            ["kvnode_memory_bytes 7", "etcd_mvcc_db_total_size_in_bytes 7"]
        );
    }
}
