//! The Go client beside Go clients of etcd, ZooKeeper and PostgreSQL. Each system has three durable servers
//! on this machine.
//!
//! All servers run throughout, and the systems take turns in short rounds. A ratio is the median of the
//! rounds' ratios. `benches/drivers/peers` has the clients and the workloads.

mod servers;

use super::calls::leader_of;
use benches::driver::{Driver, build_go, go_sources};
use benches::report::{Figures, Report, median, rounded};
use benches::usage::{ThreadTimes, with_descendants};
use benches::{durable_ring, etcd_cluster};
use clap::value_parser;
use harness::Res;
use harness::binary::{empty_scratch, workspace};
use harness::daemon::output;
use harness::poll::{ensure, until};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const KVNODE: &str = "kvnode";
const ZOOKEEPER: &str = "ZooKeeper";
/// The systems, and what each guarantees in this setup.
const SYSTEMS: [(&str, &str); 5] = [
    (
        KVNODE,
        "Plain keys. A majority syncs each write, reads are linearizable, and transactions strictly serializable",
    ),
    ("collection", "The same ring and guarantees, with all keys in one collection"),
    (
        "etcd",
        "A majority syncs each write, and reads are linearizable. A transfer cannot be made in one call",
    ),
    (
        ZOOKEEPER,
        "A majority syncs each write. A read is `sync` and `getData` at the leader, which asks no quorum, so it is stale at a \
         deposed leader. A transfer cannot be made in one call, and a watcher has to read the value of each event",
    ),
    (
        "PostgreSQL",
        "The primary and one of two standbys sync each write. Reads ask no quorum, nothing fails over, and a listener that \
         reconnects misses events. At most 64 calls are in flight",
    ),
];
/// Each workload, with its name in the driver, its workers and its keys.
const WORKLOADS: [(&str, &str); 9] = [
    ("writes, 256 in flight", "write 256 10000"),
    ("reads, 256 in flight", "read 256 10000"),
    ("a lone write", "write 1 10000"),
    ("a lone read", "read 1 10000"),
    ("read then commit among 1,000 accounts, 64 in flight", "transfer 64 1000"),
    ("read then commit among 10 accounts, 16 in flight", "transfer 16 10"),
    ("a transfer in one call among 1,000 accounts, 64 in flight", "one-call 64 1000"),
    ("a transfer in one call among 10 accounts, 16 in flight", "one-call 16 10"),
    ("events to 100 watchers", "watch 100 1"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The systems beside kvnode's plain keys, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "collection,etcd,ZooKeeper,PostgreSQL")]
    #[arg(value_parser = SYSTEMS.map(|(name, _)| name))]
    beside: Vec<String>,
    /// Only the workloads whose names contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// Length of a round
    #[arg(long, default_value_t = 700, value_parser = value_parser!(u64).range(10..))]
    milliseconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// For how long ZooKeeper is loaded first, so that Java compiles it; the other systems get a tenth of
    /// that
    #[arg(long, default_value_t = 40)]
    warm_up_seconds: u64,
}

/// A system's driver and servers.
struct System {
    name: &'static str,
    driver: Driver,
    pids: Vec<u32>,
}

impl System {
    fn start(program: &Path, name: &'static str, addrs: &[SocketAddr], pids: Vec<u32>) -> Res<System> {
        let addrs: Vec<_> = addrs.iter().map(SocketAddr::to_string).collect();
        let mut driver = Driver::start(Command::new(program).arg(name).arg(addrs.join(",")))?;
        // It answers once it has stored its keys.
        driver.ask("sum")?;
        Ok(System { name, driver, pids })
    }

    /// The figures of one round, and the client's CPU time for an operation in µs, unless the system lacks
    /// the workload.
    fn measure(&mut self, workload: &str, milliseconds: u64) -> Res<Option<(Figures, f64)>> {
        if self.driver.ask(&format!("prepare {workload}"))? != "ready" {
            return Ok(None);
        }
        self.driver.ask(&format!("run {}", milliseconds / 5))?;
        let (servers, client) = (&self.pids, [self.driver.pid()]);
        // A process of PostgreSQL may end while it is read.
        let times = || {
            until("the CPU times are read", Duration::from_secs(5), || {
                Ok([ThreadTimes::read(&with_descendants(servers))?, ThreadTimes::read(&client)?])
            })
        };
        let before = times()?;
        let answer = self.driver.ask(&format!("run {milliseconds}"))?;
        let after = times()?;
        self.driver.ask("finish")?;
        let numbers: Vec<f64> = answer.split(' ').filter_map(|word| word.parse().ok()).collect();
        let [operations, seconds, p50_s, p99_s] = numbers[..] else {
            return Err(format!("the driver has answered {answer:?}"));
        };
        let micros_each = |time: Duration| time.as_secs_f64() * 1e6 / operations;
        let figures = Figures {
            per_second: operations / seconds,
            p50_ms: p50_s * 1e3,
            p99_ms: p99_s * 1e3,
            cpu_us: micros_each(after[0].since(&before[0]).sum()),
            busiest_thread_us: micros_each(after[0].since(&before[0]).max().unwrap_or_default()),
        };
        Ok(Some((figures, micros_each(after[1].since(&before[1]).sum()))))
    }

    fn warm_up(&mut self, time: Duration) -> Res<()> {
        let began = Instant::now();
        for workload in [WORKLOADS[0].1, WORKLOADS[1].1, WORKLOADS[4].1].iter().cycle() {
            if began.elapsed() >= time {
                break;
            }
            self.measure(workload, 1000)?;
        }
        Ok(())
    }
}

/// Builds the driver, with stubs for etcd from the repository's `.proto` files.
fn build_driver() -> Res<PathBuf> {
    let mut protoc = Command::new("protoc");
    protoc.current_dir(workspace().join("proto"));
    for plugin in ["go", "go-grpc"] {
        protoc.arg(format!("--{plugin}_out={}", go_sources()?.display()));
        for (file, package) in [("rpc", "etcdserverpb"), ("kv", "mvccpb"), ("auth", "authpb")] {
            protoc.arg(format!("--{plugin}_opt=Metcd/{file}.proto=etcd/{package}"));
        }
    }
    output(protoc.args(["etcd/rpc.proto", "etcd/kv.proto", "etcd/auth.proto"]))?;
    let packages = "golang-github-lib-pq-dev and golang-github-samuel-go-zookeeper-dev";
    build_go("peers").map_err(|e| format!("{e}, apart from Debian's {packages}"))
}

fn compare(settings: &Settings, systems: &mut [System]) -> Res<()> {
    for system in systems.iter_mut() {
        let share = if system.name == ZOOKEEPER { 1 } else { 10 };
        system.warm_up(Duration::from_secs(settings.warm_up_seconds) / share)?;
    }
    let (mut report, mut client_us) = (Report::default(), BTreeMap::<_, Vec<f64>>::new());
    for _ in 0..settings.rounds {
        for (label, workload) in WORKLOADS.into_iter().filter(|(label, _)| label.contains(&settings.only)) {
            for system in systems.iter_mut() {
                if let Some((figures, client)) = system.measure(workload, settings.milliseconds)? {
                    report.add(label, system.name, figures);
                    client_us.entry((label, system.name)).or_default().push(client);
                }
            }
        }
        systems.reverse();
    }
    for system in systems.iter_mut() {
        let sum = system.driver.ask("sum")?;
        ensure(sum == "0", || format!("the accounts of {} sum to {sum}", system.name))?;
    }
    println!(
        "| workload | system | a second | p50, ms | p99, ms | servers' CPU, µs | client's CPU, µs | kvnode's rate over it |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|--:|");
    for label in report.workloads() {
        for name in report.systems() {
            let Some(f) = report.figures(label, name) else { continue };
            let client = median(client_us.remove(&(label, name)).unwrap_or_default());
            let cells = [f.per_second, f.p50_ms, f.p99_ms, f.cpu_us, client].map(rounded).join(" | ");
            let ratio = report.ratio(label, KVNODE, name, |f| f.per_second).unwrap_or(f64::NAN);
            println!("| {} | {name} | {cells} | {ratio:.2} |", if name == KVNODE { label } else { "" });
        }
    }
    println!("\n| system | guarantees |\n|---|---|");
    for (name, guarantees) in SYSTEMS.iter().filter(|(name, _)| report.systems().contains(name)) {
        println!("| {name} | {guarantees} |");
    }
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (program, parent) = (build_driver()?, empty_scratch("peers")?);
    let is_wanted = |name: &str| settings.beside.iter().any(|wanted| wanted == name);
    let ring = durable_ring(&parent, &[])?;
    let etcd = is_wanted("etcd").then(|| etcd_cluster(&parent)).transpose()?;
    let zookeeper = is_wanted(ZOOKEEPER).then(|| servers::zookeeper(&parent)).transpose()?;
    let postgres = is_wanted("PostgreSQL").then(|| servers::postgres(&parent)).transpose()?;
    let mut systems = vec![System::start(&program, KVNODE, &ring.client_addrs(), ring.pids())?];
    if is_wanted("collection") {
        systems.push(System::start(&program, "collection", &ring.client_addrs(), ring.pids())?);
    }
    if let Some(etcd) = &etcd {
        etcd.wait_healthy()?;
        let (leader, mut addrs) = (leader_of(etcd)?, etcd.client_addrs());
        addrs.sort_by_key(|addr| *addr != leader);
        systems.push(System::start(&program, "etcd", &addrs, etcd.pids())?);
    }
    for (name, servers) in [(ZOOKEEPER, &zookeeper), ("PostgreSQL", &postgres)] {
        if let Some(servers) = servers {
            systems.push(System::start(&program, name, &servers.addrs, servers.pids())?);
        }
    }
    compare(settings, &mut systems)
}
