//! The client workload, spread over all nodes.
//!
//! Each *writer* repeatedly writes its own key through nodes that are expected to serve, which measures how
//! long writes were blocked. *Mixed* clients run every operation on a few shared keys, also through nodes
//! that are partitioned or dead. Each round uses new keys, so its history is self-contained.

use crate::endpoint::{NodeEndpoint, NodeEndpoints};
use crate::recorder::{Recorder, perform};
use sim::client_history::{ClientAction, ClientOutcome};
use sim::rng::{RngStream, SimRng};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use store::{Change, Condition, Data, Value};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// How long a writer waits between two writes.
const WRITER_PAUSE: Duration = Duration::from_millis(25);
const REGISTERS: u64 = 10;
const DELETED: u64 = 3;
const COUNTERS: u64 = 4;
const LISTS: u64 = 4;

/// The load of one round.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) recorder: Arc<Recorder>,
    prefix: String,
    writers: usize,
    stop: Arc<AtomicBool>,
    acks: Arc<Mutex<Vec<(usize, Instant)>>>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Worker {
    client_index: usize,
    prefix: String,
    endpoints: NodeEndpoints,
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    draw: SimRng,
    written: u64,
}

impl Load {
    pub(crate) fn start(
        runtime: &Runtime,
        endpoints: &NodeEndpoints,
        prefix: String,
        seed: u64,
        (writers, mixers): (usize, usize),
    ) -> Load {
        let recorder = Arc::new(Recorder::new());
        let stop = Arc::new(AtomicBool::new(false));
        let acks = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = Vec::new();
        for client_index in 0..writers + mixers {
            let draw_seed = seed.wrapping_mul(1009).wrapping_add(u64::try_from(client_index).unwrap_or(0));
            let worker = Worker {
                client_index,
                prefix: prefix.clone(),
                endpoints: endpoints.clone(),
                recorder: Arc::clone(&recorder),
                stop: Arc::clone(&stop),
                draw: SimRng::new(draw_seed, RngStream::Workload),
                written: 0,
            };
            tasks.push(if client_index < writers {
                runtime.spawn(worker.write_one_key(Arc::clone(&acks)))
            } else {
                runtime.spawn(worker.mix())
            });
        }
        Load { recorder, prefix, writers, stop, acks, tasks }
    }

    /// All keys of the round.
    fn keys(&self) -> Vec<String> {
        let shared = [('r', REGISTERS), ('d', DELETED), ('c', COUNTERS), ('l', LISTS)];
        let mut keys: Vec<String> = (0..self.writers).map(|w| own_key(&self.prefix, w)).collect();
        for (kind, n) in shared {
            keys.extend((0..n).map(|i| format!("{}-{kind}{i}", self.prefix)));
        }
        keys
    }

    /// Stops the clients, then reads every key at every serving node to conclude the history.
    pub(crate) fn finish(&mut self, runtime: &Runtime, endpoints: &NodeEndpoints) {
        self.stop.store(true, Ordering::Relaxed);
        runtime.block_on(async {
            for task in self.tasks.drain(..) {
                // A panic of a client was printed where it happened.
                let _ = task.await;
            }
        });
        let keys = self.keys();
        let mut readers = Vec::new();
        for (i, node) in endpoints.open().into_iter().enumerate() {
            let (keys, recorder) = (keys.clone(), Arc::clone(&self.recorder));
            readers.push(runtime.spawn(async move {
                for key in keys {
                    let id = recorder.invoke(1000 + i, &key, &ClientAction::Get);
                    recorder.complete(id, perform_via(&node, &key, &ClientAction::Get).await);
                }
            }));
        }
        runtime.block_on(async {
            for reader in readers {
                let _ = reader.await;
            }
        });
    }

    /// The longest time between `from` and `to` for which any writer could not write its key.
    pub(crate) fn blocked(&self, from: Instant, to: Instant) -> Duration {
        let acks = self.acks.lock().unwrap_or_else(PoisonError::into_inner);
        (0..self.writers)
            .map(|w| {
                let mut last = from;
                let mut worst = Duration::ZERO;
                for (_, at) in acks.iter().filter(|(client_index, at)| *client_index == w && *at > from) {
                    worst = worst.max(at.saturating_duration_since(last));
                    last = *at;
                    if *at > to {
                        break;
                    }
                }
                worst.max(to.saturating_duration_since(last)).saturating_sub(WRITER_PAUSE)
            })
            .max()
            .unwrap_or_default()
    }
}

fn own_key(prefix: &str, client_index: usize) -> String {
    format!("{prefix}-w{client_index}")
}

/// Performs one operation through a node, or fails if the node is unreachable.
async fn perform_via(node: &NodeEndpoint, key: &str, action: &ClientAction) -> ClientOutcome {
    match node.client().await {
        Ok(kv) => perform(&kv, key, action).await,
        Err(_) => ClientOutcome::Failed("cannot connect".to_owned()),
    }
}

impl Worker {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Returns a unique value.
    fn value(&mut self) -> Value {
        self.written += 1;
        Value::string(&format!("{}.{}", self.client_index, self.written))
    }

    async fn write_one_key(mut self, acks: Arc<Mutex<Vec<(usize, Instant)>>>) {
        let key = own_key(&self.prefix, self.client_index);
        // After an interruption the writer reads first. Another write would hide the loss of the last one.
        let mut was_interrupted = false;
        while self.is_running() {
            tokio::time::sleep(WRITER_PAUSE).await;
            let Some(node) = self.draw.pick(&self.endpoints.open()) else {
                was_interrupted = true;
                continue;
            };
            let action = if was_interrupted || self.draw.chance(150) {
                ClientAction::Get
            } else {
                ClientAction::Change(Change::Put { value: self.value(), condition: Condition::Always })
            };
            let id = self.recorder.invoke(self.client_index, &key, &action);
            let outcome = tokio::select! {
                outcome = perform_via(&node, &key, &action) => outcome,
                // Stop waiting for a node that is known to be gone.
                () = node.closed() => ClientOutcome::Unknown,
            };
            was_interrupted = !outcome.is_answered();
            if matches!(outcome, ClientOutcome::Changed { .. }) {
                let mut acks = acks.lock().unwrap_or_else(PoisonError::into_inner);
                acks.push((self.client_index, Instant::now()));
            }
            self.recorder.complete(id, outcome);
        }
    }

    async fn mix(mut self) {
        let mut seen: Option<Value> = None;
        while self.is_running() {
            tokio::time::sleep(self.draw.millis(2, 30)).await;
            let open = self.endpoints.open();
            let is_any = open.is_empty() || self.draw.chance(100);
            let endpoints = if is_any { self.endpoints.all() } else { open };
            let Some(node) = self.draw.pick(&endpoints) else { continue };
            let (key, action) = self.plan(&mut seen);
            let id = self.recorder.invoke(self.client_index, &key, &action);
            let outcome = perform_via(&node, &key, &action).await;
            if let Some((Some(value), _)) = outcome.observed_state() {
                seen = Some(value.clone());
            }
            let is_failed = matches!(outcome, ClientOutcome::Failed(_));
            self.recorder.complete(id, outcome);
            if is_failed {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    fn plan(&mut self, seen: &mut Option<Value>) -> (String, ClientAction) {
        let key = |kind: char, n: u64| format!("{}-{kind}{n}", self.prefix);
        let list = |items: Vec<Data>| Value::encode(&Data::List(items));
        let put = |value| ClientAction::Change(Change::Put { value, condition: Condition::Always });
        match self.draw.below(20) {
            0..=9 => {
                let key = key('r', self.draw.below(REGISTERS));
                let action = match (self.draw.below(10), seen.take()) {
                    (0..=3, _) => put(self.value()),
                    (4..=5, Some(old)) => ClientAction::Change(Change::TestAndSet { old, new: self.value() }),
                    (_, _) => ClientAction::Get,
                };
                (key, action)
            }
            10..=11 => {
                let key = key('d', self.draw.below(DELETED));
                let action = match self.draw.below(4) {
                    0..=1 => put(self.value()),
                    2 => ClientAction::Change(Change::Delete { condition: Condition::Always }),
                    _ => ClientAction::Get,
                };
                (key, action)
            }
            12..=15 => {
                let key = key('c', self.draw.below(COUNTERS));
                let add = ClientAction::Change(Change::AddOnNumber { by: Value::int(1) });
                (key, if self.draw.chance(700) { add } else { ClientAction::Get })
            }
            _ => {
                let key = key('l', self.draw.below(LISTS));
                if self.draw.chance(400) {
                    return (key, ClientAction::Get);
                }
                let add = list(vec![self.value().decode()]);
                (key, ClientAction::Change(Change::AddDelOnList { add, remove: list(Vec::new()) }))
            }
        }
    }
}
