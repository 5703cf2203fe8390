//! What a continuous backup loses in a disaster and what it costs, for three memory-only nodes that save to a
//! directory.
//!
//! The directory is created only after the latency without backups was measured. Values do not compress, and
//! the small writes are spread over all large keys, so that every part of the data changes.

use benches::closed_loop::LoadResult;
use benches::keys::Keys;
use benches::metrics::{SETTLE_TIMEOUT, wait_settled};
use benches::usage::{CpuClock, megabytes};
use benches::{key_text, random_bytes};
use client::{Client, Condition, Operation, Value};
use harness::binary::empty_scratch;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, cli};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const LARGE_VALUE_BYTES: usize = 1000;
const SMALL_VALUE_BYTES: usize = 100;
const BATCH_KEYS: usize = 500;
const WRITES_PER_SECOND: u32 = 1000;
const DELTA_INTERVAL: Duration = Duration::from_secs(10);
/// The writes of one interval.
const DELTA_WRITES: u32 = 10_000;
const CPU_ROUNDS: u32 = 5;
/// The CPU time of a delta is measured from this long before it is expected.
const CPU_LEAD: Duration = Duration::from_secs(2);
/// The nodes are killed this long before a delta would be published.
const KILL_LEAD: Duration = Duration::from_millis(700);
const TIMEOUT: Duration = Duration::from_mins(15);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Size of all values, in MB
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..100_000))]
    megabytes: u32,
    /// How long to measure the latency, without backups and with them
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(20..10_000))]
    seconds: u32,
    /// Restore the deltas of so many minutes of writes, which are made at full speed
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(0..10_000))]
    minutes: u32,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

struct Bench {
    runtime: Runtime,
    kv: Client,
    directory: PathBuf,
    keys: Keys,
}

/// The sizes of the files with a suffix.
fn files(directory: &Path, suffix: &str) -> Res<BTreeMap<PathBuf, u64>> {
    let entries = std::fs::read_dir(directory).map_err(text)?.flatten();
    let wanted = entries.filter(|entry| entry.file_name().to_string_lossy().ends_with(suffix));
    Ok(wanted.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?.len()))).collect())
}

impl Bench {
    fn small_key(&mut self) -> String {
        format!("{}/s", self.keys.draw())
    }

    fn put_all(&self, keys: &[String], value_bytes: usize) -> Res<()> {
        let put =
            |key: &String| Operation::put(key, &Value::bytes(&random_bytes(value_bytes)), Condition::Always);
        for batch in keys.chunks(BATCH_KEYS) {
            let results = self.runtime.block_on(self.kv.batch(&batch.iter().map(put).collect::<Vec<_>>()));
            results.map_err(text)?.into_iter().try_for_each(|result| result.map(drop)).map_err(text)?;
        }
        Ok(())
    }

    fn put_burst(&mut self) -> Res<()> {
        let keys: Vec<String> = (0..DELTA_WRITES).map(|_| self.small_key()).collect();
        self.put_all(&keys, SMALL_VALUE_BYTES)
    }

    /// Writes at a fixed rate, however long each write takes. Also returns the bytes of the changed keys and
    /// values.
    fn put_steadily(&mut self, seconds: u32) -> Res<(LoadResult, u64)> {
        let keys: Vec<String> = (0..seconds * WRITES_PER_SECOND).map(|_| self.small_key()).collect();
        let changed = keys.chunks(usize::try_from(DELTA_WRITES).map_err(text)?).flat_map(BTreeSet::from_iter);
        let changed_bytes = changed.map(|key| key.len() + SMALL_VALUE_BYTES).sum::<usize>();
        let changed_bytes = u64::try_from(changed_bytes).map_err(text)?;
        let mut sum = self.runtime.block_on(async {
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / WRITES_PER_SECOND);
            let (mut calls, mut sum) = (JoinSet::new(), LoadResult::default());
            for key in keys {
                ticks.tick().await;
                let (kv, value) = (self.kv.clone(), Value::bytes(&random_bytes(SMALL_VALUE_BYTES)));
                calls.spawn(async move {
                    let mut result = LoadResult::default();
                    result.record(async { kv.put(&key, value).await.map(drop).map_err(text) }).await;
                    result
                });
            }
            calls.join_all().await.into_iter().for_each(|result| sum.merge(result));
            sum
        });
        sum.reason.take().map_or(Ok((sum, changed_bytes)), |reason| Err(format!("a write failed: {reason}")))
    }

    fn delta_bytes(&self) -> Res<u64> {
        Ok(files(&self.directory, ".delta")?.values().sum())
    }

    /// The number of published deltas.
    fn deltas(&self) -> Res<usize> {
        Ok(files(&self.directory, ".delta.verified")?.len())
    }

    /// Returns when the next delta has been published.
    fn wait_delta(&self) -> Res<()> {
        let before = self.deltas()?;
        until("a delta is published", TIMEOUT, || ensure(self.deltas()? != before, String::new))
    }

    /// Makes a write, and returns when the delta with it has been published. The next one is then a whole
    /// interval away.
    fn save_all(&self) -> Res<()> {
        std::thread::sleep(DELTA_INTERVAL * 3 / 2);
        self.put_all(&["tick".to_owned()], 1)?;
        self.wait_delta()
    }

    /// The CPU time of all nodes for one delta, apart from what they use when idle. Also returns the files
    /// written while idle.
    fn delta_cpu(&mut self, nodes: &[Node]) -> Res<(Duration, usize)> {
        let (clock, pids) = (CpuClock::new()?, nodes.iter().map(Node::pid).collect::<Vec<_>>());
        self.save_all()?;
        let (before, cpu) = (files(&self.directory, "")?, clock.cpu_time(&pids)?);
        std::thread::sleep(DELTA_INTERVAL * 3);
        let idle_share = (clock.cpu_time(&pids)? - cpu).div_duration_f64(DELTA_INTERVAL * 3);
        let idle_files =
            files(&self.directory, "")?.keys().filter(|file| !before.contains_key(*file)).count();
        self.save_all()?;
        let mut total = Duration::ZERO;
        for _ in 0..CPU_ROUNDS {
            let published_at = Instant::now();
            self.put_burst()?;
            std::thread::sleep(DELTA_INTERVAL.saturating_sub(CPU_LEAD + published_at.elapsed()));
            let (began, cpu) = (Instant::now(), clock.cpu_time(&pids)?);
            self.wait_delta()?;
            total += (clock.cpu_time(&pids)? - cpu).saturating_sub(began.elapsed().mul_f64(idle_share));
        }
        Ok((total / CPU_ROUNDS, idle_files))
    }

    /// Kills all nodes shortly before a delta, which is the worst moment. Returns the value of `clock_ms`
    /// that was written last.
    fn destroy(&mut self, nodes: Vec<Node>) -> Res<u128> {
        self.save_all()?;
        let (began, before, mut published_at) = (Instant::now(), self.deltas()?, None);
        loop {
            let clock_ms = began.elapsed().as_millis();
            cli::put(&nodes[0].endpoint(), "clock_ms", &clock_ms.to_string())?;
            let keys: Vec<String> = (0..WRITES_PER_SECOND / 5).map(|_| self.small_key()).collect();
            self.put_all(&keys, SMALL_VALUE_BYTES)?;
            if self.deltas()? > before
                && published_at.get_or_insert_with(Instant::now).elapsed() + KILL_LEAD > DELTA_INTERVAL
            {
                nodes.into_iter().try_for_each(Node::kill)?;
                return Ok(clock_ms);
            }
            std::thread::sleep(Duration::from_millis(150));
        }
    }
}

/// Restores a file or a destination into three new nodes. Returns the time that it took, and the nodes.
fn restore(source: &Path, flags: &[&str]) -> Res<(Duration, Vec<Node>)> {
    let nodes = Ring::processes_from(12, 3).flags(flags).start_nodes()?;
    let began = Instant::now();
    cli::json(&["restore", &source.to_string_lossy(), "--endpoint", &nodes[0].endpoint()])?;
    Ok((began.elapsed(), nodes))
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (runtime, count) = (benches::runtime()?, settings.megabytes * 1000);
    let folder = empty_scratch("continuous-backup")?;
    let (directory, limit) = (folder.join("saved"), format!("{}MB", 3 * settings.megabytes + 500));
    let memory = ["--max-memory", &limit];
    let plan = Ring::processes_from(12, 3).flags(&memory);
    let nodes = plan.flags(&["--backup-to", &directory.to_string_lossy()]).start_nodes()?;
    // The destination is created later, so the ring cannot see that it has nothing to restore.
    cli::json(&["open", "--endpoint", &nodes[0].endpoint()])?;
    wait_settled(&Vec::from_iter(nodes.iter().map(Node::client_addr)), SETTLE_TIMEOUT)?;
    let client = Client::builder(nodes.iter().map(Node::endpoint)).deadline(TIMEOUT);
    let kv = runtime.block_on(client.connect()).map_err(text)?;
    let mut bench = Bench { runtime, kv, directory, keys: Keys::new(1, count) };
    bench.put_all(&(0..count).map(key_text).collect::<Vec<_>>(), LARGE_VALUE_BYTES)?;

    println!("| {} MB | |\n|---|--:|", settings.megabytes);
    let (without, _) = bench.put_steadily(settings.seconds)?;
    std::fs::create_dir(&bench.directory).map_err(text)?;
    cli::json(&["backup", "--now", "--timeout", "15m", "--endpoint", &nodes[0].endpoint()])?;
    bench.save_all()?;
    let saved_bytes = bench.delta_bytes()?;
    let (with, changed_bytes) = bench.put_steadily(settings.seconds)?;
    bench.save_all()?;
    let (p99, p99_without) = (with.latency(990), without.latency(990));
    let ratio = p99.div_duration_f64(p99_without);
    println!("| p99 with backups, over that without | {p99:.2?} / {p99_without:.2?} = {ratio:.2} |");
    let size = megabytes(bench.delta_bytes()? - saved_bytes) / megabytes(changed_bytes);
    println!("| a delta's size, over that of the changed keys and values | {size:.2} |");

    let (cpu, idle_files) = bench.delta_cpu(&nodes)?;
    println!("| CPU time of all nodes for a delta of {DELTA_WRITES} writes | {cpu:.0?} |");
    println!("| files that the idle ring has written in {:?} | {idle_files} |", DELTA_INTERVAL * 3);

    (0..settings.minutes * 60 * WRITES_PER_SECOND / DELTA_WRITES).try_for_each(|_| bench.put_burst())?;
    let last_ms = bench.destroy(nodes)?;
    let (of_chain, restored) = restore(&bench.directory, &memory)?;
    let restored_ms: u128 = cli::get(&restored[0].endpoint(), "clock_ms")?.parse().map_err(text)?;
    let full = folder.join("full.backup");
    cli::json(&["backup", &full.to_string_lossy(), "--endpoint", &restored[0].endpoint()])?;
    drop(restored);
    println!("| writes lost when all nodes are killed | {} ms |", last_ms - restored_ms);
    let (of_full, _) = restore(&full, &memory)?;
    println!(
        "| restore with {} deltas of {:.0} MB, over that of a full backup of the same point | {of_chain:.1?} / {of_full:.1?} = {:.2} |",
        bench.deltas()?,
        megabytes(bench.delta_bytes()?),
        of_chain.div_duration_f64(of_full)
    );
    std::fs::remove_dir_all(folder).map_err(text)
}
