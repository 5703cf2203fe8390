//! Runs the rounds of each workload at a fixed rate, and counts their results.
//!
//! A round gets a node and its own number, and returns how many calls it has made. It uses new names where it
//! can. A failed round leaves at most a key behind.

use super::gateway::{Gateway, Step, WrongResult};
use super::{etcd, native, others};
use harness::Res;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{interval, timeout};

/// Rounds fail during restarts, and when the machine stalls. At most one in so many may.
const ROUNDS_PER_FAILURE_MIN: u32 = 10;
const ROUND_TIMEOUT: Duration = Duration::from_secs(20);

type Round = fn(Gateway, u32) -> Pin<Box<dyn Future<Output = Step<u32>> + Send>>;

/// The name of each workload, and the milliseconds between its rounds. They differ, so that the rounds
/// overlap in ever new ways.
const WORKLOADS: [(&str, u64, Round); 11] = [
    ("etcd queue", 1000, |at, n| Box::pin(etcd::queue(at, n))),
    ("etcd locks and leases", 1900, |at, n| Box::pin(etcd::locks(at, n))),
    ("etcd watchers", 1700, |at, n| Box::pin(etcd::watchers(at, n))),
    ("transactions", 700, |at, n| Box::pin(native::transfer(at, n))),
    ("expiring documents", 4300, |at, n| Box::pin(native::documents(at, n))),
    ("snapshots", 7100, |at, n| Box::pin(native::snapshot(at, n))),
    ("collections", 3100, |at, n| Box::pin(native::collection(at, n))),
    ("Consul sessions", 2900, |at, n| Box::pin(others::consul_session(at, n))),
    ("services and DNS", 3700, |at, n| Box::pin(others::service(at, n))),
    ("Scalaris", 1300, |at, n| Box::pin(others::scalaris(at, n))),
    ("dashboard", 9700, |at, _| Box::pin(others::dashboard(at))),
];

#[derive(Default)]
struct Rounds {
    done: AtomicU32,
    failed: AtomicU32,
    wrong_result: OnceLock<String>,
}

/// The running clients. They end with their runtime.
pub(crate) struct Clients {
    gateways: Vec<Gateway>,
    gateways_used: AtomicUsize,
    calls: AtomicU32,
    rounds: [Rounds; WORKLOADS.len()],
}

impl Clients {
    pub(crate) async fn start(addrs: &[SocketAddr]) -> Res<Arc<Clients>> {
        let gateways =
            addrs.iter().copied().map(Gateway::new).collect::<Step<Vec<_>>>().map_err(|e| e.to_string())?;
        native::prepare(&gateways[0]).await.map_err(|e| e.to_string())?;
        let (calls, rounds) = Default::default();
        let clients = Arc::new(Clients { gateways, gateways_used: addrs.len().into(), calls, rounds });
        for workload in 0..WORKLOADS.len() {
            tokio::spawn(Arc::clone(&clients).repeat(workload));
        }
        Ok(clients)
    }

    async fn repeat(self: Arc<Clients>, workload: usize) {
        let ((name, period_ms, round), rounds) = (WORKLOADS[workload], &self.rounds[workload]);
        let mut ticks = interval(Duration::from_millis(period_ms));
        for (turn, number) in (0..u32::MAX).enumerate() {
            ticks.tick().await;
            let gateway = self.gateways[turn % self.gateways_used.load(Relaxed)].clone();
            match timeout(ROUND_TIMEOUT, round(gateway, number)).await.unwrap_or_else(|e| Err(e.into())) {
                Ok(calls) => {
                    self.calls.fetch_add(calls, Relaxed);
                    rounds.done.fetch_add(1, Relaxed);
                }
                Err(error) if error.is::<WrongResult>() => {
                    _ = rounds.wrong_result.set(format!("{name}: {error}"))
                }
                Err(error) => {
                    if (rounds.failed.fetch_add(1, Relaxed) + 1).is_power_of_two() {
                        println!("{name}, round {number}: {error}");
                    }
                }
            }
        }
    }

    /// Makes new rounds use only so many of the nodes.
    pub(super) fn use_nodes(&self, count: usize) {
        self.gateways_used.store(count, Relaxed);
    }

    /// The calls of all rounds that have succeeded.
    pub(super) fn calls(&self) -> u32 {
        self.calls.load(Relaxed)
    }

    pub(super) fn reset_rounds(&self) {
        self.rounds
            .iter()
            .flat_map(|rounds| [&rounds.done, &rounds.failed])
            .for_each(|n| n.store(0, Relaxed));
    }

    /// Prints the rounds since the reset, and returns wrong results and the workloads that fail too often to
    /// prove anything.
    pub(super) fn judge(&self) -> Vec<String> {
        println!("\n| rounds in the second half | done | failed |\n|---|--:|--:|");
        let mut faults = Vec::new();
        for ((name, ..), rounds) in WORKLOADS.iter().zip(&self.rounds) {
            let (done, failed) = (rounds.done.load(Relaxed), rounds.failed.load(Relaxed));
            println!("| {name} | {done} | {failed} |");
            faults.extend(rounds.wrong_result.get().cloned());
            if done == 0 || failed * ROUNDS_PER_FAILURE_MIN > done + failed {
                faults.push(format!("{name}: {failed} rounds have failed, and {done} succeeded"));
            }
        }
        faults
    }
}
