//! Operation latencies of the last hour: count, sum and sum of squares in buckets of ten seconds.

use core::time::Duration;
use parking_lot::Mutex;
use std::collections::VecDeque;

const BUCKET_SECONDS: u64 = 10;
const SPAN_SECONDS: u64 = 3600;
const BUCKETS_MAX: usize = 361;

#[derive(Clone, Copy, Debug)]
struct Bucket {
    start_s: u64,
    count: f64,
    sum_ms: f64,
    squares: f64,
}

/// The latency of the operations that finished in one bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LatencySummary {
    /// The start of the bucket, in Unix time.
    pub start_s: u64,
    /// The mean.
    pub mean_ms: f64,
    /// The standard deviation.
    pub deviation_ms: f64,
}

/// The buckets that are not empty, oldest first.
#[derive(Debug, Default)]
pub struct Latencies(Mutex<VecDeque<Bucket>>);

/// Unix time in seconds. It never decreases.
pub(crate) fn unix_seconds() -> u64 {
    telemetry::moment::Moment::now().stable_unix_ms() / 1000
}

impl Latencies {
    /// Records the latency of an operation that finished at `now_s`.
    pub fn record(&self, now_s: u64, took: Duration) {
        let (start_s, ms) = (now_s / BUCKET_SECONDS * BUCKET_SECONDS, took.as_secs_f64() * 1000.0);
        let mut buckets = self.0.lock();
        match buckets.back_mut() {
            Some(last) if last.start_s >= start_s => {
                last.count += 1.0;
                last.sum_ms += ms;
                last.squares += ms * ms;
            }
            _ => {
                buckets.push_back(Bucket { start_s, count: 1.0, sum_ms: ms, squares: ms * ms });
                while buckets.len() > BUCKETS_MAX {
                    buckets.pop_front();
                }
            }
        }
    }

    /// The buckets of the last hour, oldest first.
    pub fn summaries(&self, now_s: u64) -> Vec<LatencySummary> {
        let from_s = now_s.saturating_sub(SPAN_SECONDS);
        let summary = |s: &Bucket| {
            let mean_ms = s.sum_ms / s.count;
            let deviation_ms = (s.squares / s.count - mean_ms * mean_ms).max(0.0).sqrt();
            LatencySummary { start_s: s.start_s, mean_ms, deviation_ms }
        };
        self.0.lock().iter().filter(|s| s.start_s >= from_s).map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_have_means_and_deviations_and_old_ones_expire() {
        let l = Latencies::default();
        let note = |now_s, ms| l.record(now_s, Duration::from_millis(ms));
        note(100, 1);
        note(109, 3);
        note(110, 5);
        let bucket = |start_s, mean_ms, deviation_ms| LatencySummary { start_s, mean_ms, deviation_ms };
        assert_eq!(l.summaries(SPAN_SECONDS), [bucket(100, 2.0, 1.0), bucket(110, 5.0, 0.0)]);
        assert_eq!(l.summaries(SPAN_SECONDS + 110), [bucket(110, 5.0, 0.0)]);
        (0..1000).for_each(|i| note(200 + 10 * i, 1));
        assert_eq!(l.0.lock().len(), BUCKETS_MAX);
    }
}
