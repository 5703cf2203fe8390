//! How the throughput grows with the number of servers, for a memory-only ring and for etcd with its data in
//! memory.
//!
//! Each server is a container with the same small share of a core, so that one machine stands for many. The
//! load begins without that limit, while the client learns the leaders. Only the calls that end in a later
//! interval under the limit count.

mod cluster;
mod load;

use benches::chart::{self, Bar, Panel};
use benches::closed_loop::LoadResult;
use benches::report::rounded;
use benches::usage::ThreadTimes;
use benches::{installed_etcd, runtime};
use clap::value_parser;
use cluster::{Cluster, System};
use harness::Res;
use harness::docker::{self, Image, Network};
use harness::poll::ensure;
use load::{Load, ScaleWorkload};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The time of the load without the limit.
const WARM_UP: Duration = Duration::from_millis(1500);
/// The time in which the queues adapt to the limit.
const ADAPTATION: Duration = Duration::from_secs(3);
/// A server that uses this much of its limit is saturated.
const SATURATED_PERCENT: f64 = 90.0;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The sizes of the rings and clusters
    #[arg(long, value_delimiter = ',', default_value = "3,6,12", value_parser = value_parser!(u8).range(3..=100))]
    nodes: Vec<u8>,
    /// Each server's share of one core, in percent
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=100))]
    cpu_percent: u32,
    /// How long each rate is measured
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Writes in flight for each node of a ring; transfers get an eighth of that
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u32).range(8..=10_000))]
    clients: u32,
    /// Writes in flight for a whole cluster of etcd, whose one leader orders them all; transfers get a
    /// quarter of that
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u32).range(4..=10_000))]
    etcd_clients: u32,
    /// Send each call of the Rust client on its own, as those to etcd are
    #[arg(long)]
    single_calls: bool,
    /// Leave etcd out
    #[arg(long)]
    no_etcd: bool,
    /// Write the chart into this folder
    #[arg(long, value_name = "FOLDER")]
    charts: Option<PathBuf>,
}

impl Settings {
    fn in_flight(&self, system: System, nodes: u8, work: ScaleWorkload) -> u32 {
        match (system, work) {
            (System::Kvnode, ScaleWorkload::Writes) => self.clients * u32::from(nodes),
            (System::Kvnode, ScaleWorkload::Transfers) => self.clients / 8 * u32::from(nodes),
            (System::Etcd(_), ScaleWorkload::Writes) => self.etcd_clients,
            (System::Etcd(_), ScaleWorkload::Transfers) => self.etcd_clients / 4,
        }
    }
}

/// One workload on one cluster.
struct Row {
    system: System,
    nodes: u8,
    work: ScaleWorkload,
    result: LoadResult,
    /// How much of its limit each server has used, in percent.
    used_percent: Vec<f64>,
    generator_cores: f64,
}

impl Row {
    fn print(&self) {
        let busiest = self.used_percent.iter().copied().fold(0.0, f64::max);
        let mean = self.used_percent.iter().sum::<f64>() / f64::from(self.nodes);
        // Otherwise the generator has too few calls in flight, or the machine has no CPU time left.
        let limit =
            if busiest >= SATURATED_PERCENT { "the servers" } else { "the load generator or the machine" };
        println!(
            "| {} | {} | {} | {} | {} | {} | {mean:.0}; {busiest:.0} | {:.2} | {limit} |",
            self.work.name(),
            self.system.name(),
            self.nodes,
            rounded(self.result.per_second()),
            self.result.failed,
            self.result.latency(500).as_millis(),
            self.generator_cores,
        );
    }
}

fn measure(settings: &Settings, cluster: &Cluster, work: ScaleWorkload) -> Res<Row> {
    let (system, nodes, runtime) = (cluster.system, cluster.size, runtime()?);
    let in_flight = settings.in_flight(system, nodes, work);
    let load = runtime.block_on(Load::start(cluster, work, in_flight, !settings.single_calls))?;
    let pids = [vec![std::process::id()], cluster.pids()?].concat();
    let read_times = || pids.iter().map(|pid| ThreadTimes::read(&[*pid])).collect::<Res<Vec<_>>>();
    sleep(WARM_UP);
    cluster.limit_cpu(Some(settings.cpu_percent))?;
    sleep(ADAPTATION);

    let (before, began) = (read_times()?, Instant::now());
    let early = load.take_result();
    sleep(Duration::from_secs(settings.seconds));
    let (mut result, elapsed, after) = (load.take_result(), began.elapsed(), read_times()?);
    result.elapsed = elapsed;

    cluster.limit_cpu(None)?;
    runtime.block_on(load.stop());
    for (when, part) in [("before", &early), ("during", &result)] {
        if let Some(reason) = &part.reason {
            eprintln!("{} calls failed {when} the measurement, for example: {reason}", part.failed);
        }
    }
    ensure(result.done > 0, || "no call succeeded".to_owned())?;
    let mut cores = after
        .iter()
        .zip(&before)
        .map(|(after, before)| after.since(before).sum::<Duration>().div_duration_f64(elapsed));
    let generator_cores = cores.next().unwrap_or_default();
    let used_percent = cores.map(|cores| 1e4 * cores / f64::from(settings.cpu_percent)).collect();
    Ok(Row { system, nodes, work, result, used_percent, generator_cores })
}

fn panel(settings: &Settings, rows: &[Row], work: ScaleWorkload) -> Panel {
    let bar = |row: &Row| Bar {
        group: format!("{} nodes", row.nodes),
        system: row.system.name(),
        value: row.result.per_second(),
    };
    Panel {
        title: format!("{} per second, with {} % of a core for each node", work.name(), settings.cpu_percent),
        bars: rows.iter().filter(|row| row.work == work).map(bar).collect(),
    }
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    docker::missing().map_or(Ok(()), Err)?;
    let etcd = (!settings.no_etcd).then(installed_etcd::find).transpose()?;
    let (image, network, mut rows) = (Image::build()?, Network::create()?, Vec::new());
    let calls =
        if settings.single_calls { "sends each call on its own" } else { "combines concurrent writes" };
    println!("The Rust client {calls}. Each call to etcd is sent on its own.\n");
    println!(
        "| workload | system | nodes | per second | failed | p50, ms | % of the CPU limit: mean; busiest | load generator, cores | limited by |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|--:|---|");
    for &nodes in &settings.nodes {
        for system in [System::Kvnode].into_iter().chain(etcd.map(System::Etcd)) {
            let failed = |reason| format!("{}, {nodes} nodes: {reason}", system.name());
            let cluster = Cluster::start(&image, &network, system, nodes).map_err(failed)?;
            cluster.wait_settled().map_err(failed)?;
            if matches!(system, System::Kvnode) {
                runtime()?.block_on(load::open_sessions(&cluster)).map_err(failed)?;
            }
            for work in ScaleWorkload::ALL {
                let row = measure(settings, &cluster, work).map_err(failed)?;
                row.print();
                rows.push(row);
            }
        }
    }
    let panels = ScaleWorkload::ALL.map(|work| panel(settings, &rows, work));
    settings.charts.as_ref().map_or(Ok(()), |folder| chart::write(folder, "scale.svg", &panels))
}
