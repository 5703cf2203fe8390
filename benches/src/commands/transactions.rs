//! Transactions in a ring of three durable nodes, compared with three members of etcd or another build on the
//! same disk.
//!
//! The two take turns in short rounds, and a ratio is the median of the rounds' ratios, so it does not depend
//! on the machine's changing speed.

pub(super) mod bank;
mod collection;
pub(super) mod library;
mod points;
mod round;

use bank::BankApi;
use benches::closed_loop::Servers;
use benches::metrics::settled;
use benches::report::{median, rounded};
use benches::{durable_ring, etcd_cluster_with, runtime};
use clap::{ValueEnum, value_parser};
use harness::binary::scratch;
use harness::{Etcd, Res, Ring};
use round::{BankSystem, RoundFigures, Shared};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The connections to each system. Every client has its own.
const CLIENTS_MAX: usize = 64;
/// The transfers in flight if all clients share one connection to a server.
const SHARING_CLIENTS: usize = 256;
const ACCOUNTS_MAX: u32 = 1000;
const ETCD: &str = "etcd";

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Workloads to run, separated by commas; all by default
    #[arg(long, value_delimiter = ',')]
    only: Vec<BankWorkload>,
    /// Length of a round
    #[arg(long, default_value_t = 1500, value_parser = value_parser!(u64).range(100..))]
    milliseconds: u64,
    /// Rounds of each workload, after one that warms up; the tables have their medians
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Compare with this build of kvnode instead of etcd
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BankWorkload {
    /// 64 clients read two of 1,000 accounts, and then commit a transfer
    Transfer,
    /// The same with 10 accounts
    TransferHot,
    /// The same with 10 accounts in a collection
    CollectionHot,
    /// Like transfer, while a lock is held. It is compared with this build's transfers without the lock
    FencedTransfer,
    /// 64 clients transfer between 1,000 accounts in one call; those of etcd still need two
    OneCall,
    /// The same with 10 accounts
    OneCallHot,
    /// Like transfer, with 256 in flight through one Rust client, or through one connection to etcd's leader
    ClientTransfer,
    /// The same in one call
    ClientOneCall,
    /// 16 clients each write their own key, and read a common one
    SharedRead,
    /// One client reads all 1,000 accounts while 16 transfer
    ReadAll,
    /// One client overwrites all 1,000 accounts while 16 transfer
    WriteAll,
    /// One client reads all 1,000 accounts and then changes them, while 16 transfer
    RewriteAll,
    /// One client lists 11 keys
    List,
}

/// The name of a figure, and how to take it from a round.
type Column = (&'static str, fn(&RoundFigures) -> f64);

const RATE: Column = ("commits/s", |f| f.per_second);
const ABORTS: Column = ("aborts per commit", |f| f.aborts_each);
const CPU: Column = ("CPU per commit, ms", |f| f.cpu_ms);
const P99: Column = ("p99, ms", |f| f.p99_ms);
const DETAILS: [Column; 4] = [RATE, ABORTS, CPU, P99];

impl BankWorkload {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn clients_and_accounts(self) -> (usize, u32) {
        match self {
            Self::Transfer | Self::FencedTransfer | Self::OneCall => (CLIENTS_MAX, ACCOUNTS_MAX),
            Self::TransferHot | Self::CollectionHot | Self::OneCallHot => (CLIENTS_MAX, 10),
            Self::ClientTransfer | Self::ClientOneCall => (SHARING_CLIENTS, ACCOUNTS_MAX),
            Self::SharedRead => (16, 17),
            Self::ReadAll | Self::WriteAll | Self::RewriteAll => (16, ACCOUNTS_MAX),
            Self::List => (1, 11),
        }
    }

    /// The figures by which the systems are compared.
    fn headlines(self) -> Vec<Column> {
        match self {
            Self::CollectionHot => vec![RATE, ABORTS],
            Self::Transfer
            | Self::TransferHot
            | Self::FencedTransfer
            | Self::OneCall
            | Self::OneCallHot
            | Self::ClientTransfer
            | Self::ClientOneCall
            | Self::SharedRead => {
                vec![RATE]
            }
            Self::ReadAll | Self::WriteAll => {
                vec![("time for all accounts, ms", |f| f.bulk_ms), ("p99 of the transfers, ms", P99.1)]
            }
            Self::RewriteAll => {
                vec![("attempts for all accounts", |f| f.bulk_attempts), ("their time, ms", |f| f.bulk_ms)]
            }
            Self::List => vec![("CPU per listing, ms", CPU.1)],
        }
    }
}

/// The rounds of one workload, for this build and for what it is compared with.
async fn alternate(
    settings: &Settings,
    work: BankWorkload,
    systems: &[BankSystem; 2],
) -> Res<[Vec<RoundFigures>; 2]> {
    let ([own, other], mut rounds) = (systems, [Vec::new(), Vec::new()]);
    let is_fenced = work == BankWorkload::FencedTransfer;
    let sides = [(own, work), if is_fenced { (own, BankWorkload::Transfer) } else { (other, work) }];
    for number in 0..=settings.rounds {
        for side in if number.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
            let (system, work) = sides[side];
            let label = format!("{}, {}, round {number}", work.name(), system.name);
            let measured = round::measure(system, work, number, Duration::from_millis(settings.milliseconds));
            let figures = measured.await.map_err(|e| format!("{label}: {e}"))?;
            eprintln!(
                "{label}: {}",
                DETAILS.map(|(name, of)| format!("{name} {}", rounded(of(&figures)))).join("; ")
            );
            rounds[side].extend((number > 0).then_some(figures));
        }
    }
    Ok(rounds)
}

fn print_tables(other_name: &str, results: &[(BankWorkload, [Vec<RoundFigures>; 2])]) {
    let cell = |rounds: &[RoundFigures], (_, of): Column| rounded(median(rounds.iter().map(of).collect()));
    println!("Only the Rust client combines calls.\n");
    println!("| workload | figure | kvnode | {other_name} | ratio |\n|---|---|--:|--:|--:|");
    for (work, [own, other]) in results {
        for column @ (name, of) in work.headlines() {
            let ratio = median(own.iter().zip(other).map(|(own, other)| of(own) / of(other)).collect());
            println!(
                "| {} | {name} | {} | {} | {ratio:.2} |",
                work.name(),
                cell(own, column),
                cell(other, column)
            );
        }
    }
    println!(
        "\n| kvnode; {other_name} | {} |\n|---|--:|--:|--:|--:|",
        DETAILS.map(|(name, _)| name).join(" | ")
    );
    for (work, [own, other]) in results {
        let cells = DETAILS.map(|column| format!("{}; {}", cell(own, column), cell(other, column)));
        println!("| {} | {} |", work.name(), cells.join(" | "));
    }
}

async fn connect(
    name: &'static str,
    addrs: Vec<SocketAddr>,
    pids: Vec<u32>,
    shared: Shared,
) -> Res<BankSystem> {
    let servers = Servers::connect(addrs, CLIENTS_MAX, None).await?;
    let api = if name == ETCD { BankApi::Etcd } else { BankApi::Commit };
    Ok(BankSystem { name, api, servers, shared, pids, points: Arc::default() })
}

async fn connect_to_ring(name: &'static str, ring: &Ring) -> Res<BankSystem> {
    let client = ring.client(0..ring.size()).connect().await.map_err(|e| e.to_string())?;
    connect(name, ring.client_addrs(), ring.pids(), Shared::Client(client)).await
}

async fn connect_to_etcd(etcd: &Etcd, leader: SocketAddr) -> Res<BankSystem> {
    let channel = Servers::connect(vec![leader], 1, None).await?.channels()[0].clone();
    connect(ETCD, etcd.client_addrs(), etcd.pids(), Shared::Channel(channel)).await
}

async fn compare(settings: &Settings, ring: &Ring, other: impl Future<Output = Res<BankSystem>>) -> Res<()> {
    let systems = [connect_to_ring("kvnode", ring).await?, other.await?];
    let mut results = Vec::new();
    for work in if settings.only.is_empty() { BankWorkload::value_variants() } else { &settings.only } {
        if *work == BankWorkload::FencedTransfer && systems[0].api != BankApi::Commit {
            println!("This kvnode cannot hold a lock in a transaction of plain keys.\n");
            continue;
        }
        results.push((*work, alternate(settings, *work, &systems).await?));
    }
    print_tables(systems[1].name, &results);
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let disk = scratch("transactions")?;
    let ring = durable_ring(&disk, &[])?;
    if let Some(program) = &settings.baseline {
        let other =
            Ring::processes_from(22, 3).program(program).start_durable(&scratch("transactions-baseline")?)?;
        let other = settled(other)?;
        return runtime()?.block_on(compare(settings, &ring, connect_to_ring("baseline", &other)));
    }
    let etcd = etcd_cluster_with(&disk, &["--max-txn-ops", &ACCOUNTS_MAX.to_string()])?;
    etcd.wait_healthy()?;
    let leader = super::calls::leader_of(&etcd)?;
    runtime()?.block_on(compare(settings, &ring, connect_to_etcd(&etcd, leader)))
}
