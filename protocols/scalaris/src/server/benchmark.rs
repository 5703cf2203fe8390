//! `run_benchmark_incr` and `run_benchmark_read`: a short benchmark that runs through this node.
//!
//! Source: Scalaris, `bench:increment/2`, `bench:quorum_read/2`, `bench_json_helper`.

use super::Server;
use crate::api::operation::{Edit, Operation, Outcome};
use crate::api::process::ERLANG_VERSION;
use crate::call::BenchmarkCall;
use crate::envelope::Error;
use crate::json::Json;
use core::time::Duration;
use futures_util::future::join_all;
use loadgen::closed_loop;
use messages::Request;
use proto::error::ApiError;
use runtime::handle::NodeHandle;
use store::{Change, Condition, Key, Value};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::Instant;

const THREADS: usize = 10;
const ITERATIONS: usize = 500;
/// The benchmark stops early after this time.
const TIME_MAX: Duration = Duration::from_secs(30);
/// One benchmark at a time.
static RUNNING: Mutex<()> = Mutex::const_new(());

/// The measurements of all threads.
#[derive(Default)]
struct Measurements {
    times_ms: Vec<f64>,
    aborts: usize,
}

/// Deletes the benchmark's keys on drop, which also covers cancellation when the client disconnects.
struct KeyCleanup {
    node: NodeHandle,
    runtime: Handle,
    keys: Vec<String>,
}

impl Drop for KeyCleanup {
    fn drop(&mut self) {
        let (node, keys) = (self.node.clone(), core::mem::take(&mut self.keys));
        self.runtime.spawn(async move {
            for key in keys {
                let change = Change::Delete { condition: Condition::Always };
                let core_request = Request::Change { key: Key::new(key.as_bytes()), change };
                if node.request(core_request).await.is_err() {
                    tracing::debug!(key, "cannot delete a benchmark key: the node is stopping");
                }
            }
        });
    }
}

impl Server {
    pub(super) async fn benchmark(&self, call: BenchmarkCall) -> Result<Json, Error> {
        let _one = RUNNING.lock().await;
        let salt: u64 = rand::random();
        let keys: Vec<String> = (0..THREADS).map(|i| format!("kvnode-benchmark-{salt:016x}-{i}")).collect();
        let _removed_at_the_end =
            KeyCleanup { node: self.api.handle().clone(), runtime: Handle::current(), keys: keys.clone() };
        let add = Operation::Edit(Edit::AddOnNumber(Some(Value::int(1))));
        for key in &keys {
            self.executor().operation(key, &add).await?;
        }
        let operation = match call {
            BenchmarkCall::Increment => add,
            BenchmarkCall::Read => Operation::Read,
        };
        let began = Instant::now();
        let threads = join_all(keys.iter().map(|key| self.thread(key, &operation, began + TIME_MAX)));
        let mut measured = Measurements::default();
        for (took, outcome) in threads.await.into_iter().flatten() {
            if let Outcome::Ok | Outcome::Value(_) = outcome? {
                measured.times_ms.push(took.as_secs_f64() * 1000.0);
            } else {
                measured.aborts += 1;
            }
        }
        Ok(self.benchmark_report(&measured, began.elapsed().as_secs_f64()))
    }

    /// Runs one simulated thread, and returns the latency and the result of each operation.
    async fn thread(
        &self,
        key: &str,
        operation: &Operation,
        until: Instant,
    ) -> Vec<(Duration, Result<Outcome, ApiError>)> {
        let (executor, mut iterations, mut results) = (&self.executor(), 0..ITERATIONS, Vec::new());
        let next = || iterations.next().map(|_| executor.operation(key, operation));
        closed_loop(until, next, |took, result| {
            let is_answered = result.is_ok();
            results.push((took, result));
            is_answered
        })
        .await;
        results
    }

    fn benchmark_report(&self, m: &Measurements, wall_s: f64) -> Json {
        let number = |d: f64| Json::Number(format!("{:.3}", if d.is_finite() { d } else { 0.0 }).into());
        let count = f64::from(u32::try_from(m.times_ms.len()).unwrap_or(u32::MAX));
        let (min, max) = m.times_ms.iter().fold((f64::MAX, 0.0f64), |(a, b), t| (a.min(*t), b.max(*t)));
        // Without a measurement, this makes the minimum 0.
        let min = min.min(max);
        let mean = m.times_ms.iter().sum::<f64>() / count.max(1.0);
        let variance = m.times_ms.iter().map(|t| (t - mean) * (t - mean)).sum::<f64>() / count.max(1.0);
        let throughput = count / wall_s;
        let list = |j: Json| Json::Array(vec![j]);
        let aborts = || Json::integer(m.aborts);
        let overlay = self.info().overlay_addr;
        Json::object([
            (
                "servers",
                list(Json::object([
                    ("port", Json::integer(overlay.port())),
                    ("server", Json::string(ERLANG_VERSION)),
                    ("ip", Json::String(overlay.ip().to_string())),
                ])),
            ),
            ("threads_per_vm", Json::integer(THREADS)),
            ("iterations", Json::integer(ITERATIONS)),
            (
                "statistics",
                list(Json::object([
                    ("wall_clock_time", number(wall_s * 1000.0)),
                    ("min_time", number(min)),
                    ("mean_time", number(mean)),
                    ("max_time", number(max)),
                    ("variance", number(variance)),
                    ("aborts", aborts()),
                ])),
            ),
            ("wall_clock_time", number(wall_s * 1000.0)),
            ("wall_clock_throughput", number(throughput)),
            ("wall_clock_latency", number(mean)),
            ("min_throughput_overall", number(throughput)),
            ("min_throughput_each", list(number(throughput))),
            ("mean_throughput_overall", number(throughput)),
            ("mean_throughput_each", list(number(throughput))),
            ("max_throughput_overall", number(throughput)),
            ("max_throughput_each", list(number(throughput))),
            ("min_latency_each", list(number(min))),
            ("avg_latency_each", list(number(mean))),
            ("max_latency_each", list(number(max))),
            ("avg_latency_overall", number(mean)),
            ("avg_exec_time", list(number(mean))),
            ("aborts", list(aborts())),
        ])
    }
}
