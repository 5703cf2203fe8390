//! The closed loop that every benchmark runs, and the load of `kvnode bench` and the dashboard.
//!
//! Each client has one operation in flight at a time. Latencies are therefore those seen at that concurrency,
//! and no operation is dropped while the ring is slow.

use client::{Client, Condition, Error, Operation, Outcome, Value};
use errors::Diagnostic;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The histogram's upper bound. Higher latencies are clamped to it.
const LATENCY_US_MAX: u64 = 120_000_000;
/// Clients share this many shards of statistics: each takes about 300 KB, and contention stays low.
const STATS_SHARDS: usize = 4;
/// Without this pause, immediate failures would cause a busy loop.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);

/// Runs the operations of one client in turn, until the given time or until `next` has none. `record` gets
/// the latency and the result of each, and returns whether it has succeeded.
pub async fn closed_loop<T, F: Future<Output = T>>(
    until: Instant,
    mut next: impl FnMut() -> Option<F>,
    mut record: impl FnMut(Duration, T) -> bool,
) {
    while Instant::now() < until {
        let Some(operation) = next() else { return };
        let began = Instant::now();
        let result = operation.await;
        if !record(began.elapsed(), result) {
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}

/// Counts and latencies for one kind of operation.
#[derive(Clone, Debug)]
pub struct OperationStats {
    latency_us: Histogram<u64>,
    /// Operations that succeeded.
    pub done: u64,
    /// Operations that failed and were not applied.
    pub not_done: u64,
    /// Operations whose outcome is unknown.
    pub unknown: u64,
    /// The first error seen.
    pub first_error: Option<String>,
}

impl OperationStats {
    /// Creates empty statistics.
    pub fn new() -> Result<OperationStats, Diagnostic> {
        let latency_us = Histogram::new_with_max(LATENCY_US_MAX, 3).map_err(|e| {
            Diagnostic::new(
                errors::INTERNAL,
                "cannot create a histogram",
                e.to_string(),
                "please report this",
            )
        })?;
        Ok(OperationStats { latency_us, done: 0, not_done: 0, unknown: 0, first_error: None })
    }

    /// Returns whether the operation has succeeded.
    fn record(&mut self, took: Duration, result: Result<(), Error>) -> bool {
        let e = match result {
            Ok(()) => {
                self.done += 1;
                self.latency_us.saturating_record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
                return true;
            }
            Err(e) => e,
        };
        match e.outcome() {
            Outcome::NotDone => self.not_done += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.first_error.get_or_insert_with(|| e.to_string());
        false
    }

    fn add(&mut self, other: &OperationStats) {
        // This cannot fail: both histograms have the same bounds.
        let _ = self.latency_us.add(&other.latency_us);
        self.done += other.done;
        self.not_done += other.not_done;
        self.unknown += other.unknown;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
    }

    /// The difference from `before`, an earlier snapshot of the same statistics.
    pub fn since(&self, before: &OperationStats) -> OperationStats {
        let mut rest = self.clone();
        // This cannot fail: every earlier sample is also in this histogram.
        let _ = rest.latency_us.subtract(&before.latency_us);
        rest.done -= before.done;
        rest.not_done -= before.not_done;
        rest.unknown -= before.unknown;
        rest
    }

    /// The sum of both statistics.
    pub fn merged(mut self, other: &OperationStats) -> OperationStats {
        self.add(other);
        self
    }

    /// The throughput of successful operations.
    pub fn per_second(&self, took: Duration) -> u64 {
        let micros = u128::max(took.as_micros(), 1);
        u64::try_from(u128::from(self.done) * 1_000_000 / micros).unwrap_or(u64::MAX)
    }

    /// Latency percentiles, in microseconds.
    pub fn quantiles(&self) -> [(&'static str, u64); 5] {
        let at = |q| self.latency_us.value_at_quantile(q);
        [
            ("p50", at(0.5)),
            ("p90", at(0.9)),
            ("p99", at(0.99)),
            ("p999", at(0.999)),
            ("max", self.latency_us.max()),
        ]
    }
}

/// The parameters of a benchmark.
#[derive(Clone, Debug)]
pub struct BenchLoad {
    /// The key prefix.
    pub prefix: String,
    /// The number of keys, which are accessed uniformly.
    pub keys: u64,
    /// The length of each value.
    pub value_bytes: usize,
    /// The number of concurrent clients, each with one operation in flight.
    pub clients: u32,
    /// The fraction of reads, from 0 to 1.
    pub ratio: f64,
}

/// Live read and write statistics. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct LoadStats(Arc<[Mutex<[OperationStats; 2]>]>);

impl LoadStats {
    /// Creates empty statistics.
    pub fn new() -> Result<LoadStats, Diagnostic> {
        let one = |_| Ok(Mutex::new([OperationStats::new()?, OperationStats::new()?]));
        Ok(LoadStats((0..STATS_SHARDS).map(one).collect::<Result<_, Diagnostic>>()?))
    }

    /// The totals so far, as `[reads, writes]`.
    pub fn total(&self) -> Result<[OperationStats; 2], Diagnostic> {
        let mut total = [OperationStats::new()?, OperationStats::new()?];
        for part in self.0.iter() {
            let part = part.lock();
            total.iter_mut().zip(part.iter()).for_each(|(t, p)| t.add(p));
        }
        Ok(total)
    }
}

impl BenchLoad {
    fn key(&self, i: u64) -> String {
        format!("{}{i:010}", self.prefix)
    }

    fn value(&self) -> Value {
        Value::bytes(&vec![b'x'; self.value_bytes])
    }

    /// Applies an operation to every key, in batches, until `stop`.
    async fn for_all_keys(
        &self,
        client: &Client,
        stop: &CancellationToken,
        operation: impl Fn(&str) -> Operation,
    ) -> Result<(), Error> {
        // A batch has about 1 MiB at most.
        let batch = u64::try_from((1 << 20) / (self.value_bytes + 64)).unwrap_or(1).clamp(1, 200);
        let mut first = 0;
        while first < self.keys && !stop.is_cancelled() {
            let last = (first + batch).min(self.keys);
            let operations: Vec<_> = (first..last).map(|i| operation(&self.key(i))).collect();
            for result in client.batch(&operations).await? {
                result?;
            }
            first = last;
        }
        Ok(())
    }

    /// Writes every key, or those that it reaches before `stop`.
    pub async fn prepare(&self, client: &Client, stop: &CancellationToken) -> Result<(), Error> {
        let value = self.value();
        self.for_all_keys(client, stop, |key| Operation::put(key, &value, Condition::Always)).await
    }

    /// Removes every key.
    pub async fn clear(&self, client: &Client) -> Result<(), Error> {
        self.for_all_keys(client, &CancellationToken::new(), |key| Operation::delete(key, Condition::Always))
            .await
    }

    async fn run_client(
        self,
        client: Client,
        stats: LoadStats,
        i: u32,
        until: Instant,
        stop: CancellationToken,
    ) {
        let mut rng = SmallRng::seed_from_u64(i.into());
        let Some(tally) = usize::try_from(i).ok().and_then(|i| stats.0.get(i % STATS_SHARDS)) else { return };
        let value = self.value();
        let next = || {
            let key = self.key(rng.random_range(0..self.keys));
            let is_read = rng.random::<f64>() < self.ratio;
            let (client, value) = (&client, &value);
            (!stop.is_cancelled()).then_some(async move {
                let result = if is_read {
                    client.get(&key).await.map(|_| ())
                } else {
                    client.put(&key, value.clone()).await.map(|_| ())
                };
                (is_read, result)
            })
        };
        closed_loop(until, next, |took, (is_read, result)| {
            let [reads, writes] = &mut *tally.lock();
            if is_read { reads.record(took, result) } else { writes.record(took, result) }
        })
        .await;
    }

    /// Runs the load for `duration` or until `stop`, assigning `clients` round-robin. Every operation has
    /// finished when this returns, so nothing is written afterwards.
    pub async fn run(
        &self,
        clients: &[Client],
        duration: Duration,
        stats: &LoadStats,
        stop: &CancellationToken,
    ) {
        let until = Instant::now() + duration;
        let mut loops: JoinSet<()> = (0..self.clients)
            .zip(clients.iter().cycle())
            .map(|(i, client)| self.clone().run_client(client.clone(), stats.clone(), i, until, stop.clone()))
            .collect();
        while loops.join_next().await.is_some() {}
    }
}
