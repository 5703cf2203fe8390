//! One hour of metric samples: this node's own, and those that it polls from the other members.
//!
//! Invariants:
//! 1. A node's samples are kept for the hour, even after the node is gone.
//! 2. Wall clocks may be wrong, disagree or jump: samples are placed on the time axis by their age.

use crate::moment::Moment;
use parking_lot::Mutex;
use proto::v1::{Node, Resources, Sample};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The time that one sample covers.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Samples kept per node: one hour.
const SAMPLES_MAX: usize = 720;
/// Limit on other nodes whose samples are kept.
pub const NODES_MAX: usize = 200;
const HOUR_MILLISECONDS: u64 = 3_600_000;
/// An older sample is too stale to count as current.
const FRESH_MILLISECONDS: u64 = 20_000;
/// The same for a node's resources. It is longer than one round of polls in the largest ring.
const RESOURCES_FRESH_MILLISECONDS: u64 = 150_000;
/// A dashboard counts as open for this long after its last request.
const VIEWED_MILLISECONDS: u64 = 60_000;

/// A node's samples.
#[derive(Debug, Default)]
struct NodeSamples {
    address: String,
    /// Oldest first, each with the local time at which it was taken.
    samples: VecDeque<(Moment, Sample)>,
}

impl NodeSamples {
    fn add(&mut self, taken: Moment, sample: Sample) {
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((taken, sample));
    }

    /// The latest sample, if it was taken after `since`.
    fn latest_since(&self, since: Moment) -> Option<&Sample> {
        self.samples.back().filter(|(taken, _)| *taken > since).map(|(_, s)| s)
    }
}

/// Assigns local times to samples just received from another node.
pub fn with_local_times(samples: Vec<Sample>) -> Vec<(Moment, Sample)> {
    let now = Moment::now();
    samples.into_iter().map(|s| (now.before(s.age_milliseconds.unwrap_or(0)), s)).collect()
}

/// The samples of the last hour, by node id. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct MetricsHistory {
    samples: Arc<Mutex<BTreeMap<String, NodeSamples>>>,
    viewed_at: Arc<Mutex<Option<Moment>>>,
}

/// The data that a node stored at its latest sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLoad {
    /// The number of keys.
    pub keys: u64,
    /// Their size in memory.
    pub bytes: u64,
}

/// Request rates summed over the nodes' latest samples, and the worst latencies among them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    gets: f64,
    changes: f64,
    refused: f64,
    failed: f64,
    p50: Option<u64>,
    p99: Option<u64>,
}

impl Rates {
    fn add(&mut self, s: &Sample) {
        self.gets += per_second(s.gets, s);
        self.changes += per_second(s.changes, s);
        self.refused += per_second(s.refused, s);
        self.failed += per_second(s.failed, s);
        self.p50 = self.p50.max(s.latency_p50_microseconds);
        self.p99 = self.p99.max(s.latency_p99_microseconds);
    }

    /// The rates as the dashboard receives them.
    pub fn json(&self) -> Json {
        json!({
            "gets": self.gets, "changes": self.changes, "refused": self.refused, "failed": self.failed,
            "p50": self.p50, "p99": self.p99,
        })
    }
}

/// The rate of `count` over the span of `sample`.
fn per_second(count: u64, sample: &Sample) -> f64 {
    let seconds = (f64::from(sample.span_milliseconds) / 1000.0).max(0.001);
    f64::from(u32::try_from(count).unwrap_or(u32::MAX)) / seconds
}

impl MetricsHistory {
    /// Whether a dashboard has recently asked for the rates or the time series, which need current samples of
    /// all nodes.
    pub fn is_viewed(&self) -> bool {
        self.viewed_at.lock().is_some_and(|at| at.age() < VIEWED_MILLISECONDS)
    }

    fn record_view(&self) {
        *self.viewed_at.lock() = Some(Moment::now());
    }

    /// A node's samples after a timestamp of its own clock, with their ages filled in.
    pub fn samples_after(&self, node: &str, after_milliseconds: u64) -> Vec<Sample> {
        let all = self.samples.lock();
        let Some(n) = all.get(node) else { return Vec::new() };
        let later = n.samples.iter().filter(|(_, s)| s.at_milliseconds > after_milliseconds);
        later.map(|(taken, s)| Sample { age_milliseconds: Some(taken.age()), ..*s }).collect()
    }

    /// Nodes that have samples, with their addresses.
    pub fn nodes(&self) -> Vec<(String, String)> {
        self.samples.lock().iter().map(|(id, n)| (id.clone(), n.address.clone())).collect()
    }

    /// Adds samples of a node, each with the local time at which it was taken.
    pub fn add(&self, node: &Node, samples: impl IntoIterator<Item = (Moment, Sample)>) {
        let mut all = self.samples.lock();
        // The map has room for this node and `NODES_MAX` others.
        if !all.contains_key(&node.id) && all.len() > NODES_MAX {
            return;
        }
        let of_node = all.entry(node.id.clone()).or_default();
        of_node.address.clone_from(&node.overlay_address);
        for (taken, sample) in samples {
            of_node.add(taken, sample);
        }
        let since = Moment::now().before(HOUR_MILLISECONDS);
        all.retain(|_, n| n.latest_since(since).is_some());
    }

    /// The timestamp of a node's latest sample, by that node's clock, or 0 if it has none.
    pub fn last_timestamp_ms(&self, node: &str) -> u64 {
        self.samples.lock().get(node).and_then(|n| n.samples.back()).map_or(0, |(_, s)| s.at_milliseconds)
    }

    /// Keys and bytes held by the nodes that still send samples.
    pub fn loads(&self) -> BTreeMap<String, NodeLoad> {
        let since = Moment::now().before(FRESH_MILLISECONDS);
        let all = self.samples.lock();
        let latest = all.iter().filter_map(|(id, n)| n.latest_since(since).map(|s| (id, s)));
        latest.map(|(id, s)| (id.clone(), NodeLoad { keys: s.keys, bytes: s.bytes })).collect()
    }

    /// A node's use of its machine, if it has reported that recently.
    pub fn resources(&self, node: &str) -> Option<Resources> {
        self.samples
            .lock()
            .get(node)?
            .latest_since(Moment::now().before(RESOURCES_FRESH_MILLISECONDS))?
            .resources
    }

    /// Aggregates the latest samples of all nodes that still send some.
    pub fn rates(&self) -> Rates {
        self.record_view();
        let all = self.samples.lock();
        let since = Moment::now().before(FRESH_MILLISECONDS);
        let latest = all.values().filter_map(|n| n.latest_since(since));
        let mut rates = Rates::default();
        latest.for_each(|s| rates.add(s));
        rates
    }

    /// The time series of one node, or the sum of all nodes, in buckets of one sample interval.
    pub fn json(&self, node: Option<&str>) -> Json {
        self.record_view();
        let all = self.samples.lock();
        let span = u64::try_from(SAMPLE_INTERVAL.as_millis()).unwrap_or(5000);
        let chosen = || all.iter().filter(|(id, _)| node.is_none_or(|n| n == id.as_str())).map(|(_, n)| n);
        // Other nodes' samples arrive late. A bucket that lacks a node that is still reporting would look
        // like a drop, so the series ends before it.
        let now = Moment::now();
        let reporting_since = now.before(4 * span);
        let latest = chosen().filter_map(|n| n.samples.back()).map(|(taken, _)| *taken);
        let last_step = latest
            .filter(|taken| *taken > reporting_since)
            .min()
            .map_or(u64::MAX, |at| at.monotonic_ms() / span);
        // The buckets by their start in monotonic milliseconds. A *step* is the number of a bucket.
        let mut steps: BTreeMap<u64, TimeBucket> = BTreeMap::new();
        for n in chosen() {
            let mut last: Option<(u64, &Sample)> = None;
            for (taken, s) in &n.samples {
                let step = taken.monotonic_ms() / span;
                if step > last_step {
                    continue;
                }
                // A node's samples do not fall evenly into buckets, which must not show as peaks and dips. So
                // only its first sample in a bucket counts, and a single bucket without one repeats the
                // sample before.
                if let Some((before, previous)) = last {
                    let from = if step - before.min(step) == 2 { before + 1 } else { step };
                    if from < step {
                        steps.entry(from * span).or_default().add(previous);
                    }
                }
                if last.is_none_or(|(before, _)| step > before) {
                    steps.entry(step * span).or_default().add(s);
                    last = Some((step, s));
                }
            }
        }
        let time = now.unix_ms();
        let points = steps.iter().map(|(at, s)| s.json((time + at).saturating_sub(now.monotonic_ms())));
        let points: Vec<Json> = points.collect();
        json!({ "span": span, "points": points })
    }
}

/// The aggregate of the samples in one time bucket.
#[derive(Debug, Default)]
struct TimeBucket {
    rates: Rates,
    keys: u64,
    bytes: u64,
    /// Like `cores_used` and `disk_bytes`, this is `None` if no sample has reported its node's resources.
    data_bytes: Option<u64>,
    /// Bytes per second to peers.
    sent: f64,
    /// The lowest number of tolerated failures that a node has reported.
    tolerated: Option<u32>,
    cores_used: Option<f64>,
    disk_bytes: Option<u64>,
}

impl TimeBucket {
    fn add(&mut self, s: &Sample) {
        self.rates.add(s);
        self.sent += per_second(s.sent_bytes, s);
        self.keys += s.keys;
        self.bytes += s.bytes;
        if let Some(used) = s.resources {
            *self.cores_used.get_or_insert(0.0) += f64::from(used.cpu_millicores) / 1000.0;
            self.data_bytes = Some(self.data_bytes.unwrap_or(0).saturating_add(used.data_bytes));
            self.disk_bytes = Some(self.disk_bytes.unwrap_or(0).saturating_add(used.disk_used_bytes));
        }
        self.tolerated = Some(self.tolerated.map_or(s.tolerated_failures, |t| t.min(s.tolerated_failures)));
    }

    fn json(&self, at: u64) -> Json {
        let mut json = self.rates.json();
        json["at"] = json!(at);
        json["keys"] = json!(self.keys);
        json["bytes"] = json!(self.bytes);
        json["data"] = json!(self.data_bytes);
        json["cpu"] = json!(self.cores_used);
        json["disk"] = json!(self.disk_bytes);
        json["sent"] = json!(self.sent);
        json["tolerated"] = json!(self.tolerated);
        json
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requests_of_a_dashboard_count_as_views() {
        let history = MetricsHistory::default();
        assert!(
            history.loads().is_empty() && history.samples_after("a", 0).is_empty() && !history.is_viewed()
        );
        history.clone().rates();
        assert!(history.is_viewed());
    }

    fn node(id: &str) -> Node {
        Node { id: id.to_owned(), overlay_address: "127.0.0.1:1".to_owned() }
    }

    fn sample(taken: Moment, gets: u64, p99: Option<u64>) -> (Moment, Sample) {
        let sample = Sample {
            at_milliseconds: taken.stable_unix_ms(),
            span_milliseconds: 5000,
            gets,
            latency_p99_microseconds: p99,
            ..Sample::default()
        };
        (taken, sample)
    }

    #[test]
    fn rates_are_summed_over_nodes_and_latency_is_the_maximum() {
        let h = MetricsHistory::default();
        let now = Moment::now();
        h.add(&node("a"), [sample(now, 50, Some(100))]);
        h.add(&node("b"), [sample(now.before(60_000), 9000, None), sample(now, 100, Some(900))]);
        h.add(&node("gone"), [sample(now.before(60_000), 1000, Some(7))]);
        let r = h.rates();
        assert_eq!((r.gets, r.p99), (30.0, Some(900)));
        let total = h.json(None);
        assert_eq!(total["points"].as_array().map(Vec::len), Some(2));
        assert_eq!(h.json(Some("a"))["points"][0]["gets"], 10.0);
    }

    #[test]
    fn load_comes_from_the_latest_fresh_sample() {
        let h = MetricsHistory::default();
        let now = Moment::now();
        let holds =
            |taken: Moment, keys| (taken, Sample { keys, bytes: 2 * keys, ..sample(taken, 0, None).1 });
        h.add(&node("a"), [holds(now.before(5000), 7), holds(now, 8)]);
        h.add(&node("gone"), [holds(now.before(FRESH_MILLISECONDS + 1000), 9)]);
        assert_eq!(h.loads(), BTreeMap::from([("a".to_owned(), NodeLoad { keys: 8, bytes: 16 })]));
    }

    #[test]
    fn buckets_are_even_despite_drift_and_late_samples() {
        let h = MetricsHistory::default();
        let now = Moment::now();
        let begin = now.before(now.monotonic_ms() % 5000 + 50_000);
        let at = |i: u64, drift: u64| now.before(begin.until(now) - 5000 * i - drift);
        h.add(&node("a"), (0..10).map(|i| sample(at(i, 10), 50, None)));
        // This node drifts across a bucket boundary, and its last two samples have not arrived yet.
        h.add(&node("b"), (0..8).map(|i| sample(at(i, if i < 4 { 4990 } else { 5010 }), 50, None)));
        let all = h.json(None);
        let gets: Vec<f64> =
            all["points"].as_array().unwrap().iter().map(|p| p["gets"].as_f64().unwrap()).collect();
        assert!(gets.iter().all(|g| *g == 20.0), "{gets:?}");
        assert!(gets.len() >= 8, "{gets:?}");
    }

    #[test]
    fn an_hour_is_kept_and_no_more() {
        let h = MetricsHistory::default();
        let now = Moment::now();
        h.add(&node("old"), [sample(now.before(HOUR_MILLISECONDS + 1), 1, None)]);
        assert!(h.nodes().is_empty());
        let many = u64::try_from(SAMPLES_MAX).unwrap() + 5;
        h.add(&node("a"), (0..many).map(|i| sample(now.before(many - i), i, None)));
        assert_eq!(h.samples_after("a", 0).len(), SAMPLES_MAX);
    }

    #[test]
    fn samples_are_placed_correctly_despite_clock_skew() {
        let (h, now) = (MetricsHistory::default(), Moment::now());
        let hour = HOUR_MILLISECONDS;
        let sent = |at: u64, age, keys| Sample {
            at_milliseconds: at,
            age_milliseconds: age,
            span_milliseconds: 5000,
            keys,
            ..Sample::default()
        };
        // One clock is an hour ahead. The other is two hours behind.
        h.add(
            &node("ahead"),
            with_local_times(vec![
                sent(now.stable_unix_ms() + hour, Some(6000), 1),
                sent(now.stable_unix_ms() + hour, Some(0), 2),
            ]),
        );
        let behind = now.stable_unix_ms() - 2 * hour;
        h.add(
            &node("behind"),
            with_local_times(vec![sent(behind, Some(5000), 3), sent(behind + 5000, Some(0), 4)]),
        );
        let keys: Vec<u64> = h.loads().values().map(|l| l.keys).collect();
        assert_eq!(keys, [2, 4]);
        let points = h.json(Some("ahead"));
        let at = points["points"][0]["at"].as_u64().unwrap();
        assert!(at.abs_diff(now.unix_ms()) < 20_000, "{points}");
        assert_eq!(
            h.last_timestamp_ms("ahead"),
            now.stable_unix_ms() + hour,
            "polling uses the node's own clock"
        );
        assert!(h.samples_after("ahead", 0).iter().all(|s| s.age_milliseconds.is_some()));
    }
}
