//! A standby's lag, its memory while it moves on to a new base, and the time from its promotion to the first
//! commit.
//!
//! With `--planned`, it measures the time from a demotion to the first commit at the other site instead.
//!
//! The source is one memory-only node that saves to a directory. Values do not compress, and the steady
//! writes are spread over all keys.

use benches::keys::Keys;
use benches::usage::{megabytes, peak_resident_bytes, reset_peak_resident_bytes, resident_bytes};
use benches::{key_text, random_bytes};
use client::{Client, Condition, Operation, Value};
use harness::address::loopback;
use harness::binary::empty_scratch;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::s3::{BUCKET, S3};
use harness::{Res, Ring, cli, grpc};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const VALUE_BYTES: usize = 1000;
const BATCH_KEYS: usize = 500;
/// The steady writes come in batches of this size, ten times a second.
const STEADY_BATCH_KEYS: usize = 100;
const STEADY_PAUSE: Duration = Duration::from_millis(100);
const DELTA_INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_mins(15);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The sizes of the data
    #[arg(long, value_delimiter = ',', default_value = "100,2000", value_parser = clap::value_parser!(u32).range(1..100_000))]
    megabytes: Vec<u32>,
    /// The number of the standby's nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..10))]
    nodes: u8,
    /// How long to measure the lag
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(20..10_000))]
    seconds: u64,
    /// Measure a planned move between two sites of that many durable nodes, through SeaweedFS on this
    /// machine; needs `weed`
    #[arg(long)]
    planned: bool,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

struct Sites {
    runtime: Runtime,
    kv: Client,
    keys: Keys,
    source: Node,
    standby: Vec<Node>,
}

fn put_all(runtime: &Runtime, kv: &Client, keys: &[String]) -> Res<()> {
    let put =
        |key: &String| Operation::put(key, &Value::bytes(&random_bytes(VALUE_BYTES)), Condition::Always);
    for batch in keys.chunks(BATCH_KEYS) {
        let results = runtime.block_on(kv.batch(&batch.iter().map(put).collect::<Vec<_>>()));
        results.map_err(text)?.into_iter().try_for_each(|result| result.map(drop)).map_err(text)?;
    }
    Ok(())
}

impl Sites {
    fn state(&self) -> Res<client::v1::Standby> {
        grpc::status(&self.standby[0].endpoint())?.standby.ok_or_else(|| "the ring is no standby".to_owned())
    }

    fn lag(&self) -> Res<Duration> {
        let state = self.state()?;
        state.lag_ms.map(Duration::from_millis).ok_or_else(|| format!("{state:?}"))
    }

    fn write_some(&mut self) -> Res<()> {
        let keys: Vec<String> = (0..STEADY_BATCH_KEYS).map(|_| self.keys.draw()).collect();
        put_all(&self.runtime, &self.kv, &keys)
    }

    /// Writes steadily until `is_over`, and returns the highest lag meanwhile.
    fn write_until(&mut self, mut is_over: impl FnMut(&Sites) -> Res<bool>) -> Res<Duration> {
        let (began, mut next, mut lag_max) = (Instant::now(), Instant::now(), Duration::ZERO);
        while !is_over(self)? {
            ensure(began.elapsed() < TIMEOUT, || format!("the standby is stuck: {:?}", self.state()))?;
            self.write_some()?;
            lag_max = lag_max.max(self.lag()?);
            next += STEADY_PAUSE;
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        Ok(lag_max)
    }

    /// Asks for a new base, and returns the start of the names of its deltas.
    fn save_base(endpoint: &str) -> Res<String> {
        let saved = cli::json(&["backup", "--now", "--timeout", "15m", "--endpoint", endpoint])?;
        let name = saved["file"]
            .as_str()
            .and_then(|file| file.rsplit_once("kvnode-"))
            .ok_or_else(|| saved.to_string())?
            .1;
        Ok(format!("delta-{}", name.rsplit_once('-').map_or(name, |(start, _)| start)))
    }

    /// The highest ratio of a node's peak memory during `work` to its memory before.
    fn memory_ratio<T>(&mut self, work: impl FnOnce(&mut Sites) -> Res<T>) -> Res<(f64, T)> {
        let pids: Vec<u32> = self.standby.iter().map(Node::pid).collect();
        let before =
            pids.iter().map(|pid| reset_peak_resident_bytes(*pid).and_then(|()| resident_bytes(&[*pid])));
        let (before, result) = (before.collect::<Res<Vec<_>>>()?, work(self)?);
        let mut highest: f64 = 0.0;
        for (pid, bytes) in pids.into_iter().zip(before) {
            highest = highest.max(megabytes(peak_resident_bytes(pid)?) / megabytes(bytes));
        }
        Ok((highest, result))
    }

    /// The source takes a base under steady writes. Returns the highest lag until the standby is in the new
    /// chain.
    fn pass_base(&mut self) -> Res<Duration> {
        let endpoint = self.source.endpoint();
        let saving = std::thread::spawn(move || Sites::save_base(&endpoint));
        let during = self.write_until(|_| Ok(saving.is_finished()))?;
        let chain = saving.join().map_err(|_| "the backup has panicked")??;
        Ok(during.max(self.write_until(|sites| Ok(sites.state()?.point.starts_with(&chain)))?))
    }

    /// The standby misses the end of its chain, so it compares all its data with the new base. Returns how
    /// long that takes.
    fn compare_with_base(&mut self) -> Res<Duration> {
        self.standby.iter().try_for_each(|node| node.signal("STOP"))?;
        (0..100).try_for_each(|_| self.write_some())?;
        let chain = Sites::save_base(&self.source.endpoint())?;
        std::thread::sleep(DELTA_INTERVAL * 3 / 2);
        self.write_some()?;
        std::thread::sleep(DELTA_INTERVAL * 3 / 2);
        self.standby.iter().try_for_each(|node| node.signal("CONT"))?;
        let began = Instant::now();
        until("the standby has the new base", TIMEOUT, || {
            std::thread::sleep(STEADY_PAUSE);
            self.state().and_then(|state| ensure(state.point.starts_with(&chain), || format!("{state:?}")))
        })?;
        Ok(began.elapsed())
    }
}

fn measure(settings: &Settings, size: u32) -> Res<()> {
    let (runtime, count, directory) = (benches::runtime()?, size * 1000, empty_scratch("standby")?);
    let (destination, limit) = (directory.to_string_lossy(), format!("{}MB", 2 * size + 500));
    let source = Ring::processes_from(12, 1)
        .flags(&["--max-memory", &limit, "--backup-to", &destination])
        .start_node()?;
    let kv =
        runtime.block_on(Client::builder([source.endpoint()]).deadline(TIMEOUT).connect()).map_err(text)?;
    put_all(&runtime, &kv, &(0..count).map(key_text).collect::<Vec<_>>())?;
    Sites::save_base(&source.endpoint())?;

    let (plan, began) = (Ring::processes_from(14, settings.nodes.into()), Instant::now());
    let standby =
        plan.flags(&["--max-memory", &limit, "--standby-of", &destination]).timeout(TIMEOUT).start_nodes()?;
    let mut sites = Sites { runtime, kv, keys: Keys::new(1, count), source, standby };
    until("the standby has a point", TIMEOUT, || {
        sites.lag().inspect_err(|_| std::thread::sleep(STEADY_PAUSE))
    })?;
    println!("\n| {size} MB, {} nodes | |\n|---|--:|", settings.nodes);
    println!("| from the standby's start to its first point | {:.1?} |", began.elapsed());

    let began = Instant::now();
    sites.write_until(|sites| Ok(began.elapsed() > DELTA_INTERVAL * 2 && sites.lag()? < DELTA_INTERVAL))?;
    let began = Instant::now();
    let lag = sites.write_until(|_| Ok(began.elapsed().as_secs() >= settings.seconds))?;
    println!("| highest lag under 1,000 writes a second | {lag:.1?} |");
    let (ratio, lag) = sites.memory_ratio(Sites::pass_base)?;
    println!("| highest lag and peak memory while the source takes a new base | {lag:.1?}; {ratio:.2} |");
    let (ratio, time) = sites.memory_ratio(Sites::compare_with_base)?;
    println!("| time and peak memory to compare all data with a new base | {time:.1?}; {ratio:.2} |");

    let Sites { source, standby, .. } = sites;
    source.kill()?;
    std::fs::remove_dir_all(&directory).map_err(text)?;
    let (endpoint, began) = (standby[0].endpoint(), Instant::now());
    cli::json(&["promote", "--yes", "--endpoint", &endpoint])?;
    cli::put(&endpoint, "first", "commit")?;
    println!("| from `promote` to the first commit | {:.2?} |", began.elapsed());
    cli::get(&endpoint, &key_text(count - 1)).map(drop)
}

/// Writes steadily until `is_over`, and returns the number of the last batch that was acknowledged. The key
/// `batch` holds it.
fn write_steadily(runtime: &Runtime, kv: &Client, mut keys: Keys, is_over: &AtomicBool) -> i64 {
    let (mut acknowledged, mut next) = (0, Instant::now());
    while !is_over.load(Ordering::Relaxed) {
        let batch: Vec<String> = (0..STEADY_BATCH_KEYS).map(|_| keys.draw()).collect();
        let count = || runtime.block_on(kv.put("batch", Value::int(acknowledged + 1)));
        if put_all(runtime, kv, &batch).is_ok() && count().is_ok() {
            acknowledged += 1;
        }
        next += STEADY_PAUSE;
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    acknowledged
}

fn measure_move(settings: &Settings, size: u32) -> Res<()> {
    let (runtime, count, s3) = (benches::runtime()?, size * 1000, S3::start(loopback(9))?);
    let (directory, limit) = (empty_scratch("standby")?, format!("{}MB", 2 * size + 500));
    let start = |first: u8, own: &str, other: &str| {
        let data = format!("{}/{own}-{{index}}", directory.display());
        let [own, other] = [own, other].map(|site| format!("s3://{BUCKET}/{site}"));
        let flags =
            ["--max-memory", &limit, "--data-dir", &data, "--backup-to", &own, "--standby-of", &other];
        let plan = Ring::processes_from(first, settings.nodes.into()).seeds(settings.nodes.into());
        plan.env(&s3.env()).flags(&flags).timeout(TIMEOUT).start_nodes()
    };
    let old = start(12, "east", "west")?;
    let connect = |deadline| Client::builder(old.iter().map(Node::endpoint)).deadline(deadline).connect();
    cli::json(&["open", "--endpoint", &old[0].endpoint()])?;
    let loader = runtime.block_on(connect(TIMEOUT)).map_err(text)?;
    put_all(&runtime, &loader, &(0..count).map(key_text).collect::<Vec<_>>())?;
    Sites::save_base(&old[0].endpoint())?;

    let (new, is_over) = (start(32, "west", "east")?, AtomicBool::new(false));
    let (kv, endpoint) = (runtime.block_on(connect(DELTA_INTERVAL)).map_err(text)?, new[0].endpoint());
    let is_current = || {
        std::thread::sleep(STEADY_PAUSE);
        let state = grpc::status(&endpoint)?.standby.unwrap_or_default();
        let lag = state.lag_ms.map(Duration::from_millis);
        ensure(lag.is_some_and(|lag| lag < DELTA_INTERVAL / 2), || format!("{state:?}"))
    };
    let (times, acknowledged) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_steadily(&runtime, &kv, Keys::new(1, count), &is_over));
        let times = until("the standby is current", TIMEOUT, is_current).and_then(|()| {
            // The last delta is then of about half an interval.
            std::thread::sleep(DELTA_INTERVAL * 5 / 4);
            let began = Instant::now();
            cli::json(&["demote", "--yes", "--endpoint", &old[0].endpoint()])?;
            let (demoted, promoted) =
                (began.elapsed(), cli::json(&["promote", "--yes", "--endpoint", &endpoint])?);
            ensure(promoted["complete"] == true, || promoted.to_string())?;
            cli::put(&endpoint, "first", "commit").map(|()| (demoted, began.elapsed()))
        });
        is_over.store(true, Ordering::Relaxed);
        (times, writer.join().map_err(|_| "the writer has panicked".to_owned()))
    });
    let ((demoted, moved), acknowledged) = (times?, acknowledged?);
    let arrived: i64 = cli::get(&endpoint, "batch")?.parse().map_err(text)?;
    ensure(arrived >= acknowledged, || {
        format!("batch {acknowledged} was acknowledged, and {arrived} has arrived")
    })?;
    println!("\n| {size} MB, {} nodes at each site | |\n|---|--:|", settings.nodes);
    println!("| `demote` under 1,000 writes a second | {demoted:.2?} |");
    println!("| from `demote` to the first commit at the other site | {moved:.2?} |");
    drop((old, new));
    std::fs::remove_dir_all(&directory).map_err(text)
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let measure = if settings.planned { measure_move } else { measure };
    settings.megabytes.iter().try_for_each(|size| measure(settings, *size))
}
