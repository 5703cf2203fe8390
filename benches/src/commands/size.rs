//! Compares how three durable nodes and three members of etcd cope with little and with much data.
//!
//! Each run loads values that do not compress, and overwrites them all, which causes checkpoints. One member
//! is down during the last tenth of that. All members are then killed and started, and a backup is restored
//! into a new cluster.

pub(super) mod cluster;
pub(super) mod writes;

use benches::usage::{CpuClock, megabytes};
use clap::{ValueEnum, value_parser};
use cluster::{Cluster, System};
use harness::Res;
use harness::binary::scratch;
use harness::ring::NODES;
use std::time::{Duration, Instant};
use writes::Writer;

const ABSENT: usize = NODES - 1;
/// So many new keys with empty values reach every partition, and show when a member has caught up in all of
/// them.
const MARKER_KEYS: u32 = 10_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The sizes of the data
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_parser = value_parser!(u32).range(1..=4000))]
    megabytes: Vec<u32>,
    /// The size of a value
    #[arg(long, default_value_t = 4000, value_parser = value_parser!(u16).range(1..=10_000))]
    value_bytes: u16,
    /// Measure only etcd, or only one kind of kvnode's keys
    #[arg(long)]
    only: Option<System>,
}

/// One system with one size of data.
struct Run {
    cluster: Cluster,
    clock: CpuClock,
    figures: Vec<(String, f64)>,
}

impl Run {
    fn record(&mut self, name: &str, figure: f64) {
        eprintln!("  {name}: {figure:.1}");
        self.figures.push((name.to_owned(), figure));
    }

    /// The CPU time of all servers and commands so far.
    fn cpu_time(&self) -> Res<Duration> {
        Ok(self.clock.cpu_time(&self.cluster.pids())? + self.clock.ended_children_time()?)
    }

    /// Runs a phase, and records what it has cost.
    fn phase<T>(&mut self, name: &str, work: impl FnOnce(&mut Cluster) -> Res<T>) -> Res<T> {
        self.cluster.reset_peak_memory()?;
        let (began, cpu_before) = (Instant::now(), self.cpu_time()?);
        let result = work(&mut self.cluster).map_err(|e| format!("{name}: {e}"))?;
        self.record(&format!("{name}: time, s"), began.elapsed().as_secs_f64());
        self.record(
            &format!("{name}: CPU time, s"),
            self.cpu_time()?.saturating_sub(cpu_before).as_secs_f64(),
        );
        self.record(&format!("{name}: peak memory, MB"), megabytes(self.cluster.peak_memory_bytes()?));
        self.record(&format!("{name}: directory, MB"), megabytes(self.cluster.directory_bytes()?));
        if let Some(seconds) = self.cluster.longest_iteration_seconds()? {
            self.record(&format!("{name}: longest iteration since the start, ms"), 1e3 * seconds);
        }
        Ok(result)
    }
}

fn measure(system: System, data_megabytes: u32, value_bytes: u16) -> Res<Vec<(String, f64)>> {
    eprintln!("{system:?} with {data_megabytes} MB");
    let (disk, keys) = (scratch("size")?, data_megabytes * 1_000_000 / u32::from(value_bytes));
    let (file, missed_from) = (disk.join(format!("backup-{}", std::process::id())), keys - keys / 10);
    let mut run =
        Run { cluster: Cluster::start(system, &disk)?, clock: CpuClock::new()?, figures: Vec::new() };
    let writer = Writer::connect(system, &run.cluster.addrs()[..ABSENT])?;
    for (name, end) in [("load", keys), ("overwrite", missed_from)] {
        let slowest = run.phase(name, |cluster| {
            let slowest = writer.write(0..end, value_bytes.into())?;
            cluster.wait_for_keys(keys).map(|()| slowest)
        })?;
        run.record(&format!("{name}: slowest read, ms"), 1e3 * slowest.as_secs_f64());
    }

    run.cluster.kill(ABSENT)?;
    writer.write(missed_from..keys, value_bytes.into())?;
    writer.write(keys..keys + MARKER_KEYS, 0)?;
    let keys = keys + MARKER_KEYS;
    drop(writer);
    run.phase("catch-up", |cluster| cluster.start_missing(keys))?;
    run.record("catch-up: received, MB", run.cluster.received_bytes(ABSENT)? / 1e6);

    run.cluster.kill_all()?;
    run.phase("restart", |cluster| cluster.start_missing(keys))?;
    run.phase("backup", |cluster| cluster.back_up(&file))?;
    run.record("backup: file, MB", megabytes(std::fs::metadata(&file).map_err(|e| e.to_string())?.len()));
    run.cluster.kill_all()?;
    run.phase("restore", |cluster| cluster.restore(&file, keys))?;
    std::fs::remove_file(&file).map_err(|e| e.to_string())?;
    Ok(run.figures)
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    for &system in System::value_variants().iter().filter(|s| settings.only.is_none_or(|only| only == **s)) {
        let sizes = settings.megabytes.iter();
        let runs = sizes
            .clone()
            .map(|size| measure(system, *size, settings.value_bytes))
            .collect::<Res<Vec<_>>>()?;
        let heads: Vec<_> = sizes.map(|size| format!("{size} MB")).collect();
        println!(
            "\n| {system:?} | {} | last / first |\n|---|{}--:|",
            heads.join(" | "),
            "--:|".repeat(heads.len())
        );
        for (row, (name, first)) in runs[0].iter().enumerate() {
            let cells: Vec<_> = runs.iter().map(|figures| format!("{:.1}", figures[row].1)).collect();
            println!("| {name} | {} | {:.1} |", cells.join(" | "), runs[runs.len() - 1][row].1 / first);
        }
    }
    Ok(())
}
