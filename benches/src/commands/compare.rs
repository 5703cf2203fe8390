//! Compares a ring with etcd and with a plain gRPC server, in one run on one machine.
//!
//! Starts an echo server, rings of three and nine nodes (R = 3) and three members of the installed `etcd`,
//! and loads them alternately with the same clients. The figure to compare is the CPU time, user and system,
//! of all servers per successful operation: unlike throughput and latency, it hardly depends on other load on
//! the machine. etcd syncs each change, so its data is in `/dev/shm` to keep the disk out of the comparison.

mod scenarios;
mod systems;

use benches::closed_loop::{BenchWorkload, LoadShape, preload};
use benches::report::{Report, measure, side_by_side};
use benches::usage::{CpuClock, resident_bytes};
use benches::{KEY_BYTES, VALUE_BYTES, chart, etcd_load, runtime};
use clap::builder::PossibleValuesParser;
use clap::value_parser;
use harness::Res;
use scenarios::{SCENARIOS, Scenario, Setup, TARGETS};
use std::path::PathBuf;
use std::time::Duration;
use systems::{FilledRing, Systems};

const REPLICAS: u32 = 3;
const KVNODE: &str = "kvnode";
const BASELINE: &str = "baseline";

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Calls in flight
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Connections that the clients share
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(100..))]
    keys: u32,
    /// Seconds without load at the end, for measuring idle CPU time and memory; 0 skips that
    #[arg(long, default_value_t = 10)]
    rest: u64,
    /// Run only these workloads, for example under a profiler
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(SCENARIOS.map(|s| s.name)))]
    only: Vec<String>,
    /// Use TLS on all connections, including those between nodes and to the echo server. Leaves etcd out
    #[arg(long)]
    tls: bool,
    /// Leave etcd out
    #[arg(long)]
    no_etcd: bool,
    /// Another build of kvnode, whose rings are loaded together with the first's, so that both share the
    /// machine's noise
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Write the manual's charts into this folder
    #[arg(long, value_name = "FOLDER")]
    charts: Option<PathBuf>,
}

impl Settings {
    fn scenarios(&self) -> impl Iterator<Item = &'static Scenario> {
        SCENARIOS.iter().filter(|s| self.only.is_empty() || self.only.iter().any(|name| name == s.name))
    }

    fn shape(&self) -> LoadShape {
        LoadShape { clients: self.clients.into(), connections: self.connections.into(), keys: self.keys }
    }
}

/// Runs one round of a scenario on each system that supports it.
async fn round(
    number: u32,
    scenario: &Scenario,
    settings: &Settings,
    systems: &Systems,
    report: &mut Report,
) -> Res<()> {
    let (work, time, shape) = (scenario.work, Duration::from_secs(settings.seconds), settings.shape());
    let shape = LoadShape { clients: scenario.clients.unwrap_or(shape.clients), ..shape };
    let failed = |system: &str, reason: String| format!("{system}, {}: {reason}", scenario.label);
    let (nodes, is_routed) = match scenario.setup {
        Setup::Echo => {
            let figures = systems.echo.measure(work, shape, time).await.map_err(|e| failed("echo", e))?;
            report.add(scenario.label, KVNODE, figures);
            return Ok(());
        }
        Setup::AnyNode(nodes) => (nodes, false),
        Setup::Leader(nodes) => (nodes, true),
    };
    let mut rings = systems.rings.iter().filter(|ring| {
        ring.nodes.len() == usize::from(nodes)
            && (ring.system != BASELINE || work != BenchWorkload::ErlangWrite)
    });
    let load = async |ring: Option<&FilledRing>| {
        let Some(ring) = ring else { return Res::Ok(None) };
        if work == BenchWorkload::Cas {
            // The JSON-RPC workloads leave strings, but compare-and-set expects bytes.
            preload(shape.keys, shape, &ring.target.servers).await?;
        }
        let figures = if is_routed {
            ring.measure_routed(work, shape, time).await
        } else {
            ring.target.measure(work, shape, time).await
        };
        Ok(Some((ring.system, figures.map_err(|e| failed(ring.system, e))?)))
    };
    let both = side_by_side(number, load(rings.next()), load(rings.next())).await?;
    both.into_iter().flatten().for_each(|(system, figures)| report.add(scenario.label, system, figures));
    if let (Some(etcd), Some(equivalent)) = (&systems.etcd, scenario.on_etcd()) {
        let load = async |time| etcd_load::run(equivalent, shape, &etcd.servers, time).await;
        let figures = measure(&etcd.pids, work.operations(), time, load).await;
        report.add(scenario.label, "etcd", figures.map_err(|e| failed("etcd", e))?);
    }
    Ok(())
}

/// Prints the ratios of CPU time that have targets, and this build's CPU time relative to the other build's.
fn print_ratios(report: &Report) {
    let cpu_us = |label: &str, system: &str| report.figures(label, system).map(|figures| figures.cpu_us);
    println!("| CPU time of | relative to | ratio | target |\n|---|---|--:|--:|");
    for (name, base, target) in TARGETS {
        let (label, base) = (scenarios::label(name), scenarios::label(base));
        if let Some((own, base_us)) = cpu_us(label, KVNODE).zip(cpu_us(base, KVNODE)) {
            println!("| {label} | {base} | {:.2} | {target} |", own / base_us);
        }
    }
    for label in report.workloads() {
        if let Some(ratio) = report.ratio(label, KVNODE, BASELINE, |figures| figures.cpu_us) {
            println!("| {label} | the other build | {ratio:.2} | |");
        }
    }
}

async fn print_idle(ring: &FilledRing, settings: &Settings) -> Res<()> {
    let (clock, pids, rest) = (CpuClock::new()?, &ring.target.pids, Duration::from_secs(settings.rest));
    let before = clock.cpu_time(pids)?;
    tokio::time::sleep(rest).await;
    let share = clock.cpu_time(pids)?.saturating_sub(before).div_duration_f64(rest * REPLICAS);
    let per_replica =
        |bytes: u64| bytes.saturating_sub(ring.empty_bytes) / u64::from(settings.keys * REPLICAS);
    println!("\nan idle node: {:.2} % of one CPU", 100.0 * share);
    println!("an empty node: {} MB", (ring.empty_bytes / u64::from(REPLICAS)).div_ceil(1_000_000));
    println!(
        "memory per key and replica, with its {} bytes: {} bytes after one write each, {} at the end",
        KEY_BYTES + VALUE_BYTES,
        per_replica(ring.filled_bytes),
        per_replica(resident_bytes(pids)?),
    );
    Ok(())
}

async fn compare(settings: &Settings, systems: &Systems) -> Res<()> {
    let mut report = Report::default();
    for number in 0..settings.rounds {
        for scenario in settings.scenarios() {
            round(number, scenario, settings, systems, &mut report).await?;
        }
    }
    println!(
        "{} clients on {} connections{}, {} keys of {KEY_BYTES} bytes, values of {VALUE_BYTES} bytes, {} rounds of {} s; no calls are combined\n",
        settings.clients,
        settings.connections,
        if settings.tls { " over TLS" } else { "" },
        settings.keys,
        settings.rounds,
        settings.seconds,
    );
    println!("{}", report.table());
    print_ratios(&report);
    if let Some(folder) = &settings.charts {
        chart::write_all(&report, &scenarios::CHARTED.map(scenarios::label), folder)?;
    }
    match systems.rings.iter().find(|ring| ring.system == KVNODE && ring.nodes.len() == 3) {
        Some(ring) if settings.rest > 0 => print_idle(ring, settings).await,
        Some(_) | None => Ok(()),
    }
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let runtime = runtime()?;
    let systems = Systems::start(settings, &runtime)?;
    runtime.block_on(compare(settings, &systems))
}
