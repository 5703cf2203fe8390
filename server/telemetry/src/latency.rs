//! A latency histogram with the fixed buckets that `/metrics` exports.

use std::time::Duration;

/// The upper bounds of the latency buckets.
pub const LATENCY_BOUNDS_SECONDS: [f64; 16] = [
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    f64::INFINITY,
];

/// A latency histogram since the process started.
#[derive(Clone, Debug, Default)]
pub struct Latency {
    /// The non-cumulative count for each of [`LATENCY_BOUNDS_SECONDS`].
    pub buckets: [u64; LATENCY_BOUNDS_SECONDS.len()],
    /// The sum of all samples.
    pub sum_seconds: f64,
}

impl Latency {
    pub(crate) fn record(&mut self, took: Duration) {
        let seconds = took.as_secs_f64();
        self.sum_seconds += seconds;
        self.buckets[LATENCY_BOUNDS_SECONDS.partition_point(|bound| *bound < seconds)] += 1;
    }
}
