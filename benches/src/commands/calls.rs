//! What a durable ring of three gains when the Rust client combines concurrent calls, and what a lone call
//! pays for that.
//!
//! The sides take turns in short rounds, in a changing order. A ratio is the median of the rounds' ratios, so
//! it does not depend on the machine's changing speed. The clients share the servers' cores, so only an
//! optimised build of this program gives meaningful rates.

mod lone;

use benches::closed_loop::{self, BenchWorkload, LoadShape, Servers};
use benches::etcd_load::{self, EtcdWorkload};
use benches::metrics::Metrics;
use benches::report::{Figures, Report, measure, rounded};
use benches::{KEY_BYTES, VALUE_BYTES, durable_ring, etcd_cluster, routed, runtime};
use clap::{ValueEnum, value_parser};
use harness::binary::scratch;
use harness::{Etcd, Res};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Runtime;

const KEYS: u32 = 10_000;
const COMBINED: &str = "combined";
const SINGLE: &str = "single";
const ETCD: &str = "etcd";
const WORKLOADS: [(&str, BenchWorkload, EtcdWorkload); 2] = [
    ("writes", BenchWorkload::Write, EtcdWorkload::Put),
    ("reads", BenchWorkload::Read, EtcdWorkload::RangeOne),
];
/// The ways to connect to etcd, of which each workload uses the fastest.
const ETCD_ROUTES: [EtcdRoute; 5] = [
    EtcdRoute { is_leader_only: true, connections: 1 },
    EtcdRoute { is_leader_only: true, connections: 4 },
    EtcdRoute { is_leader_only: false, connections: 3 },
    EtcdRoute { is_leader_only: false, connections: 12 },
    EtcdRoute { is_leader_only: false, connections: 96 },
];
/// How often each of them is tried.
const TRIALS: u32 = 2;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Parts to run, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "rates,lone")]
    only: Vec<Part>,
    /// Length of a round; a lone call gets three times as many rounds of a third of this length
    #[arg(long, default_value_t = 1200, value_parser = value_parser!(u64).range(100..))]
    milliseconds: u64,
    /// Rounds of each workload; the tables have their medians
    #[arg(long, default_value_t = 9, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Operations in flight
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// The build of kvnode with which a lone call is compared
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Leave etcd out
    #[arg(long)]
    no_etcd: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Writes and reads a second, with combined calls, with single calls and on etcd
    Rates,
    /// The latency of a lone call; needs --baseline
    Lone,
}

impl Settings {
    fn time(&self) -> Duration {
        Duration::from_millis(self.milliseconds)
    }

    fn shape(&self, connections: usize) -> LoadShape {
        LoadShape { clients: self.clients.into(), connections, keys: KEYS }
    }
}

#[derive(Clone, Copy, Debug)]
struct EtcdRoute {
    is_leader_only: bool,
    connections: usize,
}

/// A workload on etcd, with its connections.
struct EtcdLoad {
    work: EtcdWorkload,
    route: EtcdRoute,
    servers: Servers,
    pids: Vec<u32>,
}

impl EtcdLoad {
    async fn measure(&self, settings: &Settings, time: Duration) -> Res<Figures> {
        let shape = settings.shape(self.route.connections);
        measure(&self.pids, 1, time, async |time| etcd_load::run(self.work, shape, &self.servers, time).await)
            .await
    }

    /// Tries each route, and keeps the one with the highest rate.
    fn fastest(settings: &Settings, runtime: &Runtime, etcd: &Etcd, work: EtcdWorkload) -> Res<EtcdLoad> {
        let (leader, mut tried) = (leader_of(etcd)?, Vec::new());
        for route in ETCD_ROUTES {
            let addrs = if route.is_leader_only { vec![leader] } else { etcd.client_addrs() };
            let servers = runtime.block_on(Servers::connect(addrs, route.connections, None))?;
            tried.push((0.0, EtcdLoad { work, route, servers, pids: etcd.pids() }));
        }
        for _ in 0..TRIALS {
            for (sum, load) in &mut tried {
                let rate = runtime.block_on(load.measure(settings, settings.time()))?.per_second;
                eprintln!("etcd, {work:?}, {:?}: {} a second", load.route, rounded(rate));
                *sum += rate;
            }
        }
        let fastest = tried.into_iter().max_by(|a, b| f64::total_cmp(&a.0, &b.0));
        Ok(fastest.ok_or("there is no route to etcd")?.1)
    }
}

pub(super) fn leader_of(etcd: &Etcd) -> Res<SocketAddr> {
    for addr in etcd.client_addrs() {
        if Metrics::scrape(addr)?.sum("etcd_server_is_leader")? > 0.0 {
            return Ok(addr);
        }
    }
    Err("etcd has no leader".to_owned())
}

/// The load of each workload on etcd.
fn prepare_etcd(settings: &Settings, runtime: &Runtime, etcd: &Etcd) -> Res<Vec<EtcdLoad>> {
    runtime.block_on(etcd_load::fill(etcd.client_addrs(), settings.shape(0)))?;
    let mut loads = Vec::new();
    for (label, _, work) in WORKLOADS {
        let load = EtcdLoad::fastest(settings, runtime, etcd, work)?;
        let to = if load.route.is_leader_only { "its leader" } else { "all members" };
        println!(
            "Connections for etcd's {label}: {}, to {to}. That was the fastest choice.",
            load.route.connections
        );
        loads.push(load);
    }
    Ok(loads)
}

fn measure_rates(settings: &Settings) -> Res<Report> {
    let (runtime, disk, shape) = (runtime()?, scratch("calls")?, settings.shape(3));
    let etcd = (!settings.no_etcd).then(|| etcd_cluster(&disk)).transpose()?;
    let etcd_loads = etcd.as_ref().map_or(Ok(Vec::new()), |etcd| prepare_etcd(settings, &runtime, etcd))?;
    let ring = durable_ring(&disk, &[])?;
    let (pids, mut report) = (ring.pids(), Report::default());
    runtime.block_on(async {
        let servers = Servers::connect(ring.client_addrs(), shape.connections, None).await?;
        closed_loop::preload(KEYS, shape, &servers).await?;
        let mut clients = Vec::new();
        for (name, combines) in [(COMBINED, true), (SINGLE, false)] {
            let client = ring.client(0..ring.size()).plain_calls(!combines).connect().await;
            let client = client.map_err(|e| e.to_string())?;
            // The client learns the leaders meanwhile.
            routed::run(BenchWorkload::Write, shape, &client, settings.time()).await;
            clients.push((name, client));
        }
        let mut sides = [0, 1, 2];
        for _ in 0..settings.rounds {
            for (index, (label, work, _)) in WORKLOADS.into_iter().enumerate() {
                for &side in &sides {
                    if let Some((name, client)) = clients.get(side) {
                        let load = async |time| routed::run(work, shape, client, time).await;
                        report.add(label, name, measure(&pids, 1, settings.time(), load).await?);
                    } else if let Some(load) = etcd_loads.get(index) {
                        report.add(label, ETCD, load.measure(settings, settings.time()).await?);
                    }
                }
            }
            sides.rotate_left(1);
        }
        Res::Ok(())
    })?;
    Ok(report)
}

fn print_rates(settings: &Settings, report: &Report) {
    println!(
        "\n{} operations in flight, {KEYS} keys of {KEY_BYTES} bytes, values of {VALUE_BYTES} bytes, linearizable reads, {} rounds of {} ms.",
        settings.clients, settings.rounds, settings.milliseconds
    );
    println!("The Rust client has one connection to each node. Each call to etcd is sent on its own.\n");
    println!("{}\n| rate of | over that of | writes | reads |\n|---|---|--:|--:|", report.table());
    for (system, other) in [(COMBINED, SINGLE), (COMBINED, ETCD), (SINGLE, ETCD)] {
        let ratios = WORKLOADS.map(|(label, ..)| report.ratio(label, system, other, |f| f.per_second));
        if let [Some(writes), Some(reads)] = ratios {
            println!("| {system} | {other} | {writes:.2} | {reads:.2} |");
        }
    }
    println!();
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    if settings.only.contains(&Part::Rates) {
        print_rates(settings, &measure_rates(settings)?);
    }
    if settings.only.contains(&Part::Lone) {
        match &settings.baseline {
            Some(baseline) => lone::compare(baseline, settings.rounds * 3, settings.time() / 3)?,
            None => println!("A lone call is measured only with --baseline."),
        }
    }
    Ok(())
}
