//! Short benchmarks of the ring that are started, monitored and stopped from the dashboard.
//!
//! Invariants:
//! 1. A benchmark needs `--allow-bench`. A node runs one at a time, and all its parameters are bounded.
//! 2. Its keys have a unique prefix and are deleted when it ends, even if it was stopped.

use super::response::{Answer, JsonResponse, bad_request, error_json};
use client::Client;
use errors::Diagnostic;
use loadgen::{BenchLoad, LoadStats, OperationStats};
use parking_lot::Mutex;
use runtime::task;
use serde_json::{Value as Json, json};
use service::Api;
use service::sampler::is_alive;
use std::sync::Arc;
use std::time::Duration;
use telemetry::moment::Moment;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const SECONDS_MAX: u64 = 60;
const CLIENTS_MAX: u64 = 128;
const KEYS_MAX: u64 = 10_000;
const VALUE_BYTES_MAX: u64 = 64 << 10;
/// Limit on the total size of all values, counting one replica.
const DATA_BYTES_MAX: u64 = 64 << 20;
/// Limit on the nodes that receive requests, including this one.
const NODES_MAX: usize = 8;
/// The time that one chart point covers.
const POINT_INTERVAL: Duration = Duration::from_secs(1);
const OPERATION_DEADLINE: Duration = Duration::from_secs(5);

/// The running or most recent benchmark. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(super) struct Bench(Arc<Mutex<Option<BenchRun>>>);

#[derive(Clone, Debug)]
struct BenchRun {
    params: BenchParams,
    /// `prepares`, `runs`, `clears` or `ended`, in this order.
    phase: &'static str,
    stop: CancellationToken,
    /// The number of nodes that get requests.
    nodes: usize,
    points: Vec<Json>,
    elapsed: Duration,
    /// The counts and latencies of all operations so far. The clones in the task share them.
    tallies: LoadStats,
    error: Option<String>,
}

/// The benchmark parameters that the page sends.
#[derive(Clone, Copy, Debug, PartialEq)]
struct BenchParams {
    seconds: u64,
    clients: u64,
    keys: u64,
    value_bytes: u64,
    reads_percent: u64,
}

impl BenchParams {
    fn parse(body: &Json) -> Result<BenchParams, JsonResponse> {
        let number = |name: &str, min: u64, max: u64| {
            let n = body.get(name).and_then(Json::as_u64).filter(|n| (min..=max).contains(n));
            n.ok_or_else(|| bad_request(format!("\"{name}\" is not a number from {min} to {max}")))
        };
        let params = BenchParams {
            seconds: number("seconds", 1, SECONDS_MAX)?,
            clients: number("clients", 1, CLIENTS_MAX)?,
            keys: number("keys", 1, KEYS_MAX)?,
            value_bytes: number("value_bytes", 0, VALUE_BYTES_MAX)?,
            reads_percent: number("reads_percent", 0, 100)?,
        };
        let all = params.keys * params.value_bytes;
        if all > DATA_BYTES_MAX {
            let cause = format!(
                "{} keys with values of {} bytes exceed the limit of {DATA_BYTES_MAX} bytes",
                params.keys, params.value_bytes
            );
            return Err(bad_request(cause));
        }
        Ok(params)
    }

    /// The workload for these parameters, with a random prefix for its keys (invariant 2).
    fn load(self) -> Result<BenchLoad, JsonResponse> {
        let salt = getrandom::u64().map_err(|e| bad_request(format!("cannot get random numbers: {e}")))?;
        // `parse` has bounded all numbers, so no conversion fails.
        let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
        Ok(BenchLoad {
            prefix: format!("kvnode-bench-{salt:016x}-"),
            keys: self.keys,
            value_bytes: usize::try_from(self.value_bytes).unwrap_or(0),
            clients: small(self.clients),
            ratio: f64::from(small(self.reads_percent)) / 100.0,
        })
    }

    fn json(self) -> Json {
        json!({
            "seconds": self.seconds, "clients": self.clients, "keys": self.keys, "value_bytes": self.value_bytes,
            "reads_percent": self.reads_percent,
        })
    }
}

fn refused(code: &'static errors::Code, cause: &str, fix: &str) -> JsonResponse {
    error_json(&Diagnostic::new(code, "the benchmark was not started", cause, fix))
}

fn tally_json(t: &OperationStats, took: Duration) -> Json {
    let mut json = json!({
        "done": t.done, "failed": t.not_done + t.unknown, "per_second": t.per_second(took), "first_error": t.first_error,
    });
    for (name, us) in t.quantiles() {
        json[name] = if t.done > 0 { json!(us) } else { Json::Null };
    }
    json
}

impl Bench {
    /// Reports whether benchmarks are allowed, and the running or most recent one.
    pub(super) fn json(&self, is_allowed: bool) -> JsonResponse {
        let run = self.0.lock().clone();
        let run = match run.map(|r| r.json()).transpose() {
            Ok(run) => run,
            Err(report) => return error_json(&report),
        };
        (200, json!({ "allowed": is_allowed, "run": run }))
    }

    /// Starts a benchmark with the parameters in `body`.
    pub(super) fn start(&self, api: &Api, shutdown: &CancellationToken, body: &Json) -> Answer {
        if !api.info().settings.allows_bench {
            let fix = "start the node with --allow-bench (KVNODE_ALLOW_BENCH=true)";
            return Err(refused(errors::BENCH_OFF, "dashboard benchmarks are disabled on this node", fix));
        }
        let params = BenchParams::parse(body)?;
        let load = params.load()?;
        let tallies = LoadStats::new().map_err(|r| error_json(&r))?;
        let stop = shutdown.child_token();
        let mut run = self.0.lock();
        if run.as_ref().is_some_and(|r| r.phase != "ended") {
            return Err(refused(
                errors::NODE_BUSY,
                "a benchmark is already running on this node",
                "wait for it to finish, or stop it",
            ));
        }
        *run = Some(BenchRun {
            params,
            phase: "prepares",
            stop: stop.clone(),
            nodes: 0,
            points: Vec::new(),
            elapsed: Duration::ZERO,
            tallies: tallies.clone(),
            error: None,
        });
        let work = BenchTask { bench: self.clone(), load, tallies, stop };
        let (api, duration) = (api.clone(), Duration::from_secs(params.seconds));
        task::spawn(async move {
            let failure = work.run(&api, duration).await.err();
            work.update(|r| (r.phase, r.error) = ("ended", failure));
        });
        Ok(json!({ "started": true }))
    }

    /// Stops the running benchmark, which then deletes its keys.
    pub(super) fn stop(&self) -> JsonResponse {
        let run = self.0.lock();
        let is_running = run.as_ref().is_some_and(|r| r.phase != "ended");
        run.iter().for_each(|r| r.stop.cancel());
        (200, json!({ "stopped": is_running }))
    }
}

impl BenchRun {
    fn json(&self) -> Result<Json, Diagnostic> {
        let [reads, writes] = self.tallies.total()?;
        Ok(json!({
            "asked": self.params.json(), "phase": self.phase, "is_stopped": self.stop.is_cancelled(), "nodes": self.nodes,
            "points": self.points, "seconds": self.elapsed.as_secs_f64(), "trouble": self.error,
            "reads": tally_json(&reads, self.elapsed), "writes": tally_json(&writes, self.elapsed),
        }))
    }
}

/// The background task of a running benchmark.
struct BenchTask {
    bench: Bench,
    load: BenchLoad,
    tallies: LoadStats,
    stop: CancellationToken,
}

impl BenchTask {
    fn update(&self, change: impl FnOnce(&mut BenchRun)) {
        if let Some(run) = self.bench.0.lock().as_mut() {
            change(run);
        }
    }

    /// Writes the keys, measures, and deletes the keys even after a failure. Returns the first error.
    async fn run(&self, api: &Api, duration: Duration) -> Result<(), String> {
        let clients = connect(api).await;
        let Some(first) = clients.first() else { return Err("cannot connect to any node".to_owned()) };
        self.update(|r| r.nodes = clients.len());
        let mut done = self.load.prepare(first, &self.stop).await.map_err(|e| e.to_string());
        if done.is_ok() && !self.stop.is_cancelled() {
            self.update(|r| r.phase = "runs");
            done = self.measure(&clients, duration).await.map_err(|e| e.to_string());
        }
        self.update(|r| r.phase = "clears");
        let cleared = self.load.clear(first).await;
        let left = |e| format!("keys with the prefix {} were not deleted: {e}", self.load.prefix);
        done.and(cleared.map_err(left))
    }

    async fn measure(&self, clients: &[Client], duration: Duration) -> Result<(), Diagnostic> {
        let began = Instant::now();
        let loops = self.load.run(clients, duration, &self.tallies, &self.stop);
        tokio::pin!(loops);
        let (mut last, mut last_at) = (self.tallies.total()?, began);
        loop {
            let is_over = tokio::select! {
                () = &mut loops => true,
                () = tokio::time::sleep_until(last_at + POINT_INTERVAL) => false,
            };
            let (now, total) = (Instant::now(), self.tallies.total()?);
            // A short final interval would give a noisy point.
            let point = (now - last_at >= POINT_INTERVAL / 2).then(|| point(&last, &total, now - last_at));
            self.update(|r| {
                r.elapsed = now - began;
                r.points.extend(point);
            });
            (last, last_at) = (total, now);
            if is_over {
                return Ok(());
            }
        }
    }
}

/// A chart point: throughput and latency between two readings of the counters.
fn point(before: &[OperationStats; 2], now: &[OperationStats; 2], took: Duration) -> Json {
    let [reads, writes] = [0, 1].map(|i| now[i].since(&before[i]));
    let (gets, changes) = (reads.per_second(took), writes.per_second(took));
    let both = reads.merged(&writes);
    // `i` selects from p50, p90, p99 and so on. An interval without completed operations has no latency.
    let latency = |i: usize| (both.done > 0).then(|| both.quantiles()[i].1);
    json!({
        "at": Moment::now().stable_unix_ms(), "gets": gets, "changes": changes,
        "p50": latency(0), "p99": latency(2),
    })
}

/// Connects to this node and to other live members, up to `NODES_MAX` in total, with the token of the
/// dashboard's user. Members that cannot be listed or reached are left out.
async fn connect(api: &Api) -> Vec<Client> {
    let own = api.info().client_addr.to_string();
    let members = api.members().await.unwrap_or_default();
    let others = members.into_iter().filter(|m| !m.is_self && is_alive(m)).map(|m| m.client_address);
    let mut addresses = vec![own];
    for address in others.filter(|a| !a.is_empty()) {
        if addresses.len() < NODES_MAX && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    let mut clients = Vec::new();
    for address in addresses {
        let client = api.info().client_of(address).deadline(OPERATION_DEADLINE);
        let client = match api.handle().caller().token() {
            Some(token) => client.token(token),
            None => client,
        };
        // Without routing, each client sends only to the node for which it was created.
        clients.extend(client.route_to_leader(false).connect().await);
    }
    clients
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_bounded() {
        let params =
            json!({ "seconds": 10, "clients": 16, "keys": 1000, "value_bytes": 128, "reads_percent": 50 });
        assert_eq!(BenchParams::parse(&params).expect("valid").json(), params);
        for (name, value, reason) in [
            ("seconds", json!(61), "from 1 to 60"),
            ("clients", json!(0), "from 1 to 128"),
            ("keys", json!("many"), "from 1 to 10000"),
            ("reads_percent", json!(101), "from 0 to 100"),
            ("value_bytes", json!(65_537), "from 0 to 65536"),
        ] {
            let mut params = params.clone();
            params[name] = value;
            let cause = BenchParams::parse(&params).expect_err(name).1["error"]["cause"].to_string();
            assert!(cause.contains(name) && cause.contains(reason), "{cause}");
        }
    }

    #[test]
    fn the_total_size_of_the_values_is_bounded() {
        let mut params =
            json!({ "seconds": 1, "clients": 1, "keys": 1024, "value_bytes": 65_536, "reads_percent": 0 });
        BenchParams::parse(&params).expect("exactly at both limits");
        params["keys"] = json!(1025);
        let cause = BenchParams::parse(&params).expect_err("too much").1["error"]["cause"].to_string();
        assert!(cause.contains("67108864 bytes"), "{cause}");
    }
}
