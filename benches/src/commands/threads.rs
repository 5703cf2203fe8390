//! The CPU time of a durable ring with and without IO threads: in total, and of its busiest thread.
//!
//! The busiest thread's time for a call can be measured on two cores, and limits the throughput on many.
//! Times are also given in echoes, the CPU time of a plain gRPC server for a call in the same round, which
//! makes machines comparable.

use crate::commands::echo;
use benches::closed_loop::{self, BenchWorkload, LoadShape, Servers};
use benches::etcd_load::{self, EtcdWorkload};
use benches::metrics::settled;
use benches::report::{Figures, Report, measure, rounded};
use benches::{etcd_cluster, key_text, runtime, secure};
use clap::value_parser;
use harness::address::loopback;
use harness::binary::{kvnode, scratch};
use harness::{Res, Ring};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tls::Files;
use tokio::task::{JoinSet, block_in_place};

const KEYS: u32 = 10_000;
/// The last octets of the addresses of all rings.
const NODES: Range<u8> = 30..54;
const ECHO: &str = "gRPC echo";
/// One for each of four IO threads in three nodes.
const FEW_CONNECTIONS: usize = 12;
const WRITERS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Native(BenchWorkload),
    Etcd(EtcdWorkload),
    /// The clients share [`FEW_CONNECTIONS`], as the goroutines of a few programs do. More calls then arrive
    /// at once.
    Multiplexed(EtcdWorkload),
    /// Reads beside [`WRITERS`] more clients that write. The rate and the latency are those of the reads, the
    /// CPU time is that of both.
    ReadBesideWrites,
    /// [`EtcdWorkload::ObjectUpdate`] on a ring with TLS, with a watcher for each hundred keys.
    Kubernetes,
}

/// The workloads, with their numbers of clients.
const ROWS: [(&str, Load, usize); 11] = [
    ("etcd put", Load::Etcd(EtcdWorkload::Put), 256),
    ("etcd txn", Load::Etcd(EtcdWorkload::Txn), 256),
    ("etcd get", Load::Etcd(EtcdWorkload::RangeOne), 256),
    ("Kubernetes' pattern", Load::Kubernetes, 256),
    ("etcd put, 12 connections", Load::Multiplexed(EtcdWorkload::Put), 256),
    ("etcd get, 12 connections", Load::Multiplexed(EtcdWorkload::RangeOne), 256),
    ("etcd get, 3 clients", Load::Etcd(EtcdWorkload::RangeOne), 3),
    ("etcd get, 3 clients beside 16 writers", Load::ReadBesideWrites, 3),
    ("etcd put, 64 clients", Load::Etcd(EtcdWorkload::Put), 64),
    ("native write, 64 clients", Load::Native(BenchWorkload::Write), 64),
    ("native write in a Batch of 100, 8 clients", Load::Native(BenchWorkload::Batch), 8),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The IO threads of each node in the ring that has them
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u8).range(1..))]
    io_threads: u8,
    /// Another kvnode binary, which is measured in the same ways
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Only the workloads whose names contain this
    #[arg(long, default_value = "")]
    only: String,
    /// Leave etcd out
    #[arg(long)]
    no_etcd: bool,
}

/// Servers that hold all keys.
struct System {
    name: &'static str,
    servers: Servers,
    pids: Vec<u32>,
    is_etcd: bool,
    /// The watches of a ring with TLS, which runs only [`Load::Kubernetes`].
    watches: Option<JoinSet<String>>,
}

fn shape(clients: usize) -> LoadShape {
    LoadShape { clients, connections: clients, keys: KEYS }
}

impl System {
    async fn of_ring(name: &'static str, ring: &Ring, tls: Option<&Files>) -> Res<System> {
        let addrs = ring.client_addrs();
        let (mut servers, mut watches) = (etcd_load::fill(addrs.clone(), shape(256)).await?, None);
        if let Some(files) = tls {
            servers = Servers::connect(addrs, 256, Some(secure::config(files)?)).await?;
            watches = Some(etcd_load::watch_resources(&servers, (0..KEYS).step_by(100).map(key_text)).await?);
        } else {
            closed_loop::preload(KEYS, shape(64), &servers).await?;
        }
        Ok(System { name, servers, pids: ring.pids(), is_etcd: false, watches })
    }

    /// `None` if the system does not run this load.
    async fn measure(&mut self, load: Load, clients: usize, time: Duration) -> Res<Option<Figures>> {
        let (servers, writers, mut shape) = (&self.servers, shape(WRITERS), shape(clients));
        let work = match (load, self.watches.is_some()) {
            (Load::Kubernetes, true) => EtcdWorkload::ObjectUpdate,
            (Load::Etcd(work), false) => work,
            (Load::Multiplexed(work), false) => {
                shape.connections = FEW_CONNECTIONS;
                work
            }
            (Load::ReadBesideWrites, false) => {
                let load = async |time| {
                    let reads = etcd_load::run(EtcdWorkload::RangeOne, shape, servers, time);
                    tokio::join!(reads, etcd_load::run(EtcdWorkload::Put, writers, servers, time)).0
                };
                return measure(&self.pids, 1, time, load).await.map(Some);
            }
            (Load::Native(work), false) if !self.is_etcd => {
                let load = async |time| closed_loop::run(work, shape, servers, time).await;
                return measure(&self.pids, work.operations(), time, load).await.map(Some);
            }
            _ => return Ok(None),
        };
        let figures =
            measure(&self.pids, 1, time, async |time| etcd_load::run(work, shape, servers, time).await)
                .await?;
        match self.watches.as_mut().and_then(JoinSet::try_join_next) {
            Some(ended) => Err(ended.unwrap_or_else(|e| e.to_string())),
            None => Ok(Some(figures)),
        }
    }
}

/// Starts a ring for each configuration, in plaintext, with TLS, or both.
async fn start_rings(settings: &Settings, loads: &[Load], data: &Path) -> Res<(Vec<System>, Vec<Ring>)> {
    let names: Vec<String> = NODES.map(|last| loopback(last).to_string()).collect();
    let files = secure::make(&scratch("certificates")?, &names)?;
    let configurations = [
        ("baseline", settings.baseline.as_deref(), 0),
        ("baseline, IO threads", settings.baseline.as_deref(), settings.io_threads),
        ("no IO threads", Some(kvnode()?), 0),
        ("IO threads", Some(kvnode()?), settings.io_threads),
    ];
    let (mut systems, mut rings, mut first) = (Vec::new(), Vec::new(), NODES.start);
    for tls in [None, Some(&files)] {
        let is_used = loads.iter().any(|load| (*load == Load::Kubernetes) == tls.is_some());
        for (name, program, io_threads) in configurations {
            let Some(program) = program.filter(|_| is_used) else { continue };
            let mut env = tls.map(secure::environment).unwrap_or_default();
            env.push(("KVNODE_IO_THREADS", io_threads.to_string()));
            let env: Vec<(&str, &str)> = env.iter().map(|(name, value)| (*name, value.as_str())).collect();
            let ring = block_in_place(|| {
                Ring::processes_from(first, 3)
                    .program(program)
                    .env(&env)
                    .start_durable(data)
                    .and_then(settled)
            })?;
            systems.push(System::of_ring(name, &ring, tls).await?);
            rings.push(ring);
            first += 3;
        }
    }
    Ok((systems, rings))
}

async fn compare(settings: &Settings) -> Res<Report> {
    let rows: Vec<_> = ROWS.into_iter().filter(|(label, ..)| label.contains(&settings.only)).collect();
    let (data, loads) = (scratch("threads")?, rows.iter().map(|row| row.1).collect::<Vec<_>>());
    let (mut systems, _rings) = start_rings(settings, &loads, &data).await?;
    let members = (!settings.no_etcd).then(|| etcd_cluster(&data)).transpose()?;
    if let Some(members) = &members {
        let servers = etcd_load::fill(members.client_addrs(), shape(256)).await?;
        systems.push(System { name: "etcd", servers, pids: members.pids(), is_etcd: true, watches: None });
    }
    let at = SocketAddr::from((loopback(250), 50051));
    let (echo_server, echoes) = (echo::start(at, None)?, Servers::connect(vec![at], 64, None).await?);
    let (mut report, time) = (Report::default(), Duration::from_secs(settings.seconds));
    for _ in 0..settings.rounds {
        let load = async |time| closed_loop::run(BenchWorkload::Echo, shape(64), &echoes, time).await;
        report.add(ECHO, "tonic", measure(&[echo_server.pid()], 1, time, load).await?);
        for &(label, load, clients) in &rows {
            for system in &mut systems {
                let figures = system.measure(load, clients, time).await;
                if let Some(figures) = figures.map_err(|e| format!("{}, {label}: {e}", system.name))? {
                    report.add(label, system.name, figures);
                }
            }
        }
    }
    Ok(report)
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let report = runtime()?.block_on(compare(settings))?;
    let echo_us = report.figures(ECHO, "tonic").ok_or("there was no round")?.cpu_us;
    println!("No calls are combined. An echo takes {} µs.\n", rounded(echo_us));
    println!(
        "| workload | system | operations/s | p50, ms | p99, ms | CPU, µs | in echoes | busiest thread, µs | in echoes |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|--:|--:|");
    for (label, ..) in ROWS {
        for system in report.systems() {
            let Some(f) = report.figures(label, system) else { continue };
            let cells = [
                f.per_second,
                f.p50_ms,
                f.p99_ms,
                f.cpu_us,
                f.cpu_us / echo_us,
                f.busiest_thread_us,
                f.busiest_thread_us / echo_us,
            ];
            println!("| {label} | {system} | {} |", cells.map(rounded).join(" | "));
        }
    }
    Ok(())
}
