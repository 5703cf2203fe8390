//! A rolling restart, as an operator would do it: each node is stopped gracefully and restarted, and must be
//! ready before the next one stops. No call through `kvnode-client` may fail.

use crate::campaign::Campaign;
use crate::recorder::{Recorder, attempt, failed};
use client::Client;
use harness::process::CLIENT_PORT;
use harness::{Res, http};
use sim::client_history::ClientAction;
use sim::order;
use sim::rng::{RngStream, SimRng};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use store::{Change, Condition, Value};

const KEYS: u64 = 40;
const READY_WITHIN: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct RollingClient {
    client_index: usize,
    prefix: String,
    kv: Client,
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    failures: Arc<Mutex<Vec<String>>>,
    draw: SimRng,
}

impl RollingClient {
    async fn call(mut self) {
        let mut written = 0u64;
        while !self.stop.load(Ordering::Relaxed) {
            tokio::time::sleep(self.draw.millis(1, 20)).await;
            let n = self.draw.below(KEYS);
            written += 1;
            let (kind, action) = match self.draw.below(4) {
                0 => ('c', ClientAction::Change(Change::AddOnNumber { by: Value::int(1) })),
                1 | 2 => {
                    let value = Value::string(&format!("{}.{written}", self.client_index));
                    ('r', ClientAction::Change(Change::Put { value, condition: Condition::Always }))
                }
                _ => ('r', ClientAction::Get),
            };
            let key = format!("{}-{kind}{n}", self.prefix);
            let began = Instant::now();
            let id = self.recorder.invoke(self.client_index, &key, &action);
            let outcome = attempt(&self.kv, &key, &action).await.unwrap_or_else(|e| {
                let text = format!("client {} after {:?}: {key}: {e:?}", self.client_index, began.elapsed());
                self.failures.lock().unwrap_or_else(PoisonError::into_inner).push(text);
                failed(&e)
            });
            self.recorder.complete(id, outcome);
        }
    }
}

impl Campaign {
    /// Runs one pass over all nodes per round.
    pub(crate) fn rolling(&mut self) -> Res<()> {
        self.start()?;
        for pass in 1..=self.options.rounds {
            self.timeline.clear();
            if let Err(why) = self.without_failed_calls(pass, Campaign::roll_all) {
                self.fail(pass, &why);
                if self.tally.failures.len() >= self.options.failures_max {
                    return Ok(());
                }
                self.fleet.start_over()?;
            }
            self.tally.rounds += 1;
        }
        Ok(())
    }

    /// Makes a change to the ring under load.
    pub(crate) fn without_failed_calls(
        &mut self,
        pass: u64,
        change: impl FnOnce(&mut Campaign) -> Res<()>,
    ) -> Res<()> {
        let endpoints = self.fleet.endpoints();
        let (recorder, stop) = (Arc::new(Recorder::new()), Arc::new(AtomicBool::new(false)));
        let failures = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = Vec::new();
        for client_index in 0..self.options.clients.0 {
            // Half of the clients use only the configured endpoints; the others route to each key's node.
            let connecting =
                Client::builder(endpoints.clone()).route_to_leader(client_index % 2 == 0).connect();
            let caller = RollingClient {
                client_index,
                prefix: format!("{}-{pass}", self.options.seed),
                kv: self.runtime.block_on(connecting).map_err(|e| e.to_string())?,
                recorder: Arc::clone(&recorder),
                stop: Arc::clone(&stop),
                failures: Arc::clone(&failures),
                draw: SimRng::new(
                    pass.wrapping_mul(4099).wrapping_add(u64::try_from(client_index).unwrap_or(0)),
                    RngStream::Workload,
                ),
            };
            tasks.push(self.runtime.spawn(caller.call()));
        }
        self.sleep(500, 1000);
        let result = change(self);
        self.sleep(500, 1000);
        stop.store(true, Ordering::Relaxed);
        self.runtime.block_on(async {
            for task in tasks {
                let _ = task.await;
            }
        });
        let history = recorder.history();
        self.tally.count_history(&history);
        order::check(&history).map_err(|v| v.to_string())?;
        result?;
        let failures = failures.lock().unwrap_or_else(PoisonError::into_inner);
        match failures.len() {
            0 => Ok(()),
            n => {
                let examples: Vec<String> = failures.iter().take(10).cloned().collect();
                Err(format!("{n} calls failed:\n{}", examples.join("\n")))
            }
        }
    }

    /// Restarts every node once.
    pub(crate) fn roll_all(&mut self) -> Res<()> {
        (0..self.fleet.len()).try_for_each(|slot| self.roll(slot))
    }

    fn roll(&mut self, slot: usize) -> Res<()> {
        self.log_event(format!("SIGTERM of {slot}"));
        self.fleet.signal(slot, "TERM")?;
        let began = Instant::now();
        self.fleet.wait_clean_exit(slot)?;
        self.tally.time("time to leave", began.elapsed());
        self.log_event(format!("{slot} has left; it is started again"));
        let began = Instant::now();
        self.fleet.start_and_join(slot)?;
        let at = SocketAddr::from((self.fleet.address(slot), CLIENT_PORT));
        while !http::get(at, "/readyz").is_ok_and(|(status, _)| status == 200) {
            if began.elapsed() > READY_WITHIN {
                return Err(format!("node {slot} is not ready within {READY_WITHIN:?}"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.log_event(format!("{slot} is ready"));
        self.tally.time("time from start to ready", began.elapsed());
        Ok(())
    }
}
