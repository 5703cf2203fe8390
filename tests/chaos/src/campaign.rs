//! Rounds of fault injection under load. Each starts and ends fully replicated, and its history is checked
//! alone.

use crate::cold_keys::ColdKeys;
use crate::fleet::Fleet;
use crate::options::{ChaosFault, Options};
use crate::statistics::Distribution;
use crate::volume::Volume;
use crate::workload::Load;
use harness::Res;
use harness::poll::{ensure, until};
use harness::process::CLIENT_PORT;
use harness::ring::{await_shared_logs, metrics_at};
use sim::client_history::{ClientOutcome, History};
use sim::order;
use sim::rng::{RngStream, SimRng};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The target for recovery after a fault ends, or after a ring of more than R nodes loses one.
pub(crate) const HEAL_LIMIT: Duration = Duration::from_secs(10);
/// A round fails if the ring has not recovered after this time.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);

const RANDOM_FAULTS: [ChaosFault; 8] = [
    ChaosFault::Kill,
    ChaosFault::Kill,
    ChaosFault::Pause,
    ChaosFault::Restart,
    ChaosFault::One,
    ChaosFault::Halves,
    ChaosFault::OneWay,
    ChaosFault::Partial,
];
const BANK_FAULTS: [ChaosFault; 6] = [
    ChaosFault::Kill,
    ChaosFault::Kill,
    ChaosFault::One,
    ChaosFault::Halves,
    ChaosFault::OneWay,
    ChaosFault::Partial,
];

/// Counts the successful operations of a workload that lasts for a whole run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counter(Arc<AtomicU64>);

impl Counter {
    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The results of a run.
#[derive(Debug, Default)]
pub(crate) struct CampaignStats {
    pub(crate) rounds: u64,
    pub(crate) distributions: BTreeMap<String, Distribution>,
    pub(crate) counts: BTreeMap<String, u64>,
    /// One line for each failed round.
    pub(crate) failures: Vec<String>,
}

impl CampaignStats {
    pub(crate) fn time(&mut self, name: &str, d: Duration) {
        self.distributions.entry(name.to_owned()).or_default().add(d);
    }

    pub(crate) fn count(&mut self, name: &str, n: u64) {
        *self.counts.entry(name.to_owned()).or_default() += n;
    }

    pub(crate) fn count_history(&mut self, history: &History) {
        for (_, op) in history.iter() {
            self.count("operations", 1);
            match &op.outcome {
                ClientOutcome::Failed(why) => self.count(&format!("operations not applied: {why}"), 1),
                ClientOutcome::Unknown => self.count("operations of unknown outcome", 1),
                ClientOutcome::Value { .. }
                | ClientOutcome::Changed { .. }
                | ClientOutcome::Refused { .. } => {
                    self.count("operations answered", 1);
                }
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Campaign {
    pub(crate) options: Options,
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) fleet: Fleet,
    pub(crate) draw: SimRng,
    pub(crate) cold: ColdKeys,
    pub(crate) tally: CampaignStats,
    /// The human-readable timeline of the current round.
    pub(crate) timeline: Vec<String>,
    /// The progress of the workloads that last for the whole run.
    counters: Vec<(&'static str, Counter)>,
    began: Instant,
}

impl Campaign {
    pub(crate) fn new(options: Options, directory: PathBuf) -> Res<Campaign> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .map_err(|e| format!("cannot make a runtime: {e}"))?;
        let runtime = Arc::new(runtime);
        Ok(Campaign {
            options,
            fleet: Fleet::new(&options, Arc::clone(&runtime), directory)?,
            runtime,
            draw: SimRng::new(options.seed, RngStream::Nemesis),
            cold: ColdKeys::default(),
            tally: CampaignStats::default(),
            timeline: Vec::new(),
            counters: Vec::new(),
            began: Instant::now(),
        })
    }

    /// Adds a timestamped event to the timeline.
    pub(crate) fn log_event(&mut self, what: String) {
        self.timeline.push(format!("{:9.3} {what}", self.began.elapsed().as_secs_f64()));
    }

    pub(crate) fn sleep(&mut self, low_ms: u64, high_ms: u64) {
        std::thread::sleep(self.draw.millis(low_ms, high_ms));
    }

    /// Registers a workload that lasts for the whole run.
    pub(crate) fn workload_counter(&mut self, name: &'static str) -> Counter {
        let counter = Counter::default();
        self.counters.push((name, counter.clone()));
        counter
    }

    /// Waits until each of those workloads has made progress.
    pub(crate) fn wait_for_workloads(&self) -> Res<()> {
        let before: Vec<u64> = self.counters.iter().map(|(_, counter)| counter.get()).collect();
        until("the workloads make progress", RECOVERY_TIMEOUT, || {
            self.counters.iter().zip(&before).try_for_each(|((name, counter), before)| {
                ensure(counter.get() > *before, || format!("no more {name}"))
            })
        })
    }

    /// Starts all nodes, and lets their partitions join shared logs. A short run could otherwise end before that.
    pub(crate) fn start(&mut self) -> Res<()> {
        self.fleet.start_all()?;
        self.fleet.wait_fully_replicated(Duration::from_secs(30))?;
        let has_joined = await_shared_logs(|| metrics_at((self.fleet.address(0), CLIENT_PORT).into()));
        self.tally.count("rings that began with shared logs", u64::from(has_joined));
        Ok(())
    }

    /// All rounds of a run.
    pub(crate) fn rounds(&mut self) -> Res<()> {
        for round in 1..=self.options.rounds {
            self.timeline.clear();
            let result = self.round(round, self.options.fault);
            self.tally.rounds += 1;
            if let Err(why) = result {
                self.fail(round, &why);
                let is_enough = self.tally.failures.len() >= self.options.failures_max;
                // The data of the lasting workloads would not survive recreating the ring.
                if is_enough || !self.counters.is_empty() {
                    return Ok(());
                }
                self.cold.clear();
                self.fleet.start_over()?;
            }
            if round.is_multiple_of(10) {
                println!("{:6.0} s: {round} rounds", self.began.elapsed().as_secs_f64());
                let last = self.timeline.last().map(String::as_str).unwrap_or_default();
                println!("  {last}");
            }
        }
        let written = self.cold.len();
        println!("reading the {written} cold keys");
        let all = self.cold.verify(&self.runtime, &self.fleet.node_endpoints, &mut self.draw, true);
        if let Err(why) = all {
            self.fail(self.options.rounds, &why);
        }
        Ok(())
    }

    pub(crate) fn round(&mut self, round: u64, fault: ChaosFault) -> Res<()> {
        let endpoints = self.fleet.node_endpoints.clone();
        self.cold.write(&self.runtime, &endpoints, round, &mut self.draw);
        let seed = self.options.seed.wrapping_mul(1_000_003).wrapping_add(round);
        let prefix = format!("{}-{round}", self.options.seed);
        let mut load = Load::start(&self.runtime, &endpoints, prefix, seed, self.options.clients);
        // Outages are short, so that a run has many of them.
        let (low_ms, high_ms) = if fault.is_ring_wide() { (100, 300) } else { (300, 900) };
        self.sleep(low_ms, high_ms);
        let injected = self.inject(fault, &load);
        let recovered = match injected {
            Ok(()) => self.wait_for_recovery(),
            Err(e) => Err(e),
        };
        if recovered.is_ok() {
            self.sleep(low_ms / 3, high_ms / 3);
        }
        load.finish(&self.runtime, &endpoints);
        let history = load.recorder.history();
        self.tally.count_history(&history);
        let checked = order::check(&history).map_err(|v| format!("history: {v}"));
        match &checked {
            Ok(undecided) => {
                self.tally.count("keys with an inconclusive check", u64::try_from(*undecided).unwrap_or(0))
            }
            Err(_) => self.save("history", &history_text(&history)),
        }
        let mut problems = self.fleet.unexpected_exits();
        let cold =
            recovered.and_then(|()| self.cold.verify(&self.runtime, &endpoints, &mut self.draw, false));
        problems.extend(cold.err().into_iter().chain(checked.err()));
        ensure(problems.is_empty(), || problems.join("\n"))
    }

    /// Waits until the ring is fully replicated after the fault has ended.
    fn wait_for_recovery(&mut self) -> Res<()> {
        let took = self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
        let replicas_max =
            (0..self.fleet.len()).filter_map(|p| self.fleet.poll_status(p).ok()).map(|s| s.pieces).max();
        self.log_event(format!(
            "fully replicated after {took:?}, at most {replicas_max:?} partitions per node"
        ));
        let most = self.tally.counts.entry("maximum partitions per node".to_owned()).or_default();
        *most = (*most).max(u64::from(replicas_max.unwrap_or(0)));
        self.tally.time("time from the end of the fault to full replication", took);
        if took > HEAL_LIMIT {
            self.tally.count("slow: not healed within 10 s", 1);
            println!("slow: {took:?}\n{}", self.timeline.join("\n"));
        }
        Ok(())
    }

    fn inject(&mut self, fault: ChaosFault, load: &Load) -> Res<()> {
        let drawn: &[ChaosFault] = match fault {
            ChaosFault::All => &RANDOM_FAULTS,
            ChaosFault::Bank => &BANK_FAULTS,
            ChaosFault::Kill
            | ChaosFault::Pause
            | ChaosFault::Restart
            | ChaosFault::One
            | ChaosFault::Halves
            | ChaosFault::OneWay
            | ChaosFault::Partial
            | ChaosFault::Packets
            | ChaosFault::Rejoin
            | ChaosFault::Stall
            | ChaosFault::Rolling
            | ChaosFault::Upgrade
            | ChaosFault::Outage(_)
            | ChaosFault::FullDisk
            | ChaosFault::Start => &[],
        };
        let fault = self.draw.pick(drawn).unwrap_or(fault);
        match fault {
            ChaosFault::Kill | ChaosFault::All => self.kill(load),
            ChaosFault::Pause => self.pause(load),
            ChaosFault::Restart => self.restart(),
            ChaosFault::One | ChaosFault::Halves | ChaosFault::OneWay | ChaosFault::Partial => {
                self.partition(fault, load)
            }
            ChaosFault::Packets => self.packets(load),
            ChaosFault::Rejoin => self.restart_first_node(load),
            ChaosFault::Stall => self.stall(),
            ChaosFault::Outage(outage) => self.outage(outage),
            ChaosFault::Rolling
            | ChaosFault::Upgrade
            | ChaosFault::Bank
            | ChaosFault::FullDisk
            | ChaosFault::Start => Err("this fault does not run in rounds".to_owned()),
        }
    }

    /// Records a failed round and saves its diagnostics.
    pub(crate) fn fail(&mut self, round: u64, why: &str) {
        let state = self.fleet.describe();
        let timeline = self.timeline.join("\n");
        let text = format!("round {round}, {:?}\n{timeline}\n{why}\n\n{state}", self.options);
        self.save(&format!("failed-{round}"), &text);
        if let Err(e) = self.fleet.volumes.iter().try_for_each(Volume::save) {
            println!("the data directories were not saved: {e}");
        }
        let short: String = why.chars().take(6000).collect();
        println!("FAILED: round {round}\n{timeline}\n{short}");
        self.tally.failures.push(format!("round {round}: {}", why.lines().next().unwrap_or_default()));
    }

    fn save(&self, name: &str, text: &str) {
        let path = self.fleet.logs().join(format!("{name}.txt"));
        match std::fs::write(&path, text) {
            Ok(()) => println!("see {}", path.display()),
            Err(e) => println!("cannot write {}: {e}", path.display()),
        }
    }

    /// Prints the totals in the form that the documentation's tables use.
    pub(crate) fn report(&self) {
        println!("\n{} rounds in {:.0} s", self.tally.rounds, self.began.elapsed().as_secs_f64());
        for (name, d) in &self.tally.distributions {
            println!("  {name}: {d}");
        }
        for (name, n) in &self.tally.counts {
            println!("  {name}: {n}");
        }
        for (name, counter) in &self.counters {
            println!("  {name}: {}", counter.get());
        }
        println!("  failures: {}", self.tally.failures.len());
        for f in &self.tally.failures {
            println!("    {f}");
        }
    }
}

fn history_text(history: &History) -> String {
    let mut out = String::new();
    for (key, ops) in history.by_key() {
        out.push_str(&format!("key {key:?}\n"));
        for op in ops {
            out.push_str(&format!("  {op}\n"));
        }
    }
    out
}
