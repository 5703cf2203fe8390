//! Transactions on plain keys in a ring of three durable nodes, compared with three members of etcd on the same disk.
//!
//! The two take turns in short rounds, and a ratio is the median of the rounds' ratios, so it does not depend on the
//! machine's changing speed.

pub(super) mod bank;
mod round;

use bank::{BankApi, Teller};
use benches::closed_loop::Servers;
use benches::report::{median, rounded};
use benches::{durable_ring, etcd_cluster_with, runtime};
use clap::{ValueEnum, value_parser};
use harness::binary::scratch;
use harness::{Etcd, Res, Ring};
use round::{BankSystem, RoundFigures};
use std::time::Duration;

/// The connections to each system. Every client has its own.
const CLIENTS_MAX: usize = 64;
const ACCOUNTS_MAX: u32 = 1000;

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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BankWorkload {
    /// 64 clients read two of 1,000 accounts, and then commit a transfer
    Transfer,
    /// The same with 10 accounts
    TransferHot,
    /// 64 clients transfer between 1,000 accounts in one call; those of etcd still need two
    OneCall,
    /// The same with 10 accounts
    OneCallHot,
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
            Self::Transfer | Self::OneCall => (CLIENTS_MAX, ACCOUNTS_MAX),
            Self::TransferHot | Self::OneCallHot => (CLIENTS_MAX, 10),
            Self::SharedRead => (16, 17),
            Self::ReadAll | Self::WriteAll | Self::RewriteAll => (16, ACCOUNTS_MAX),
            Self::List => (1, 11),
        }
    }

    /// The figures by which the systems are compared.
    fn headlines(self) -> Vec<Column> {
        match self {
            Self::Transfer | Self::TransferHot | Self::OneCall | Self::OneCallHot | Self::SharedRead => {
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

/// The rounds of one workload, for kvnode and for etcd.
async fn alternate(
    settings: &Settings,
    work: BankWorkload,
    systems: &[BankSystem; 2],
) -> Res<[Vec<RoundFigures>; 2]> {
    let mut rounds = [Vec::new(), Vec::new()];
    for number in 0..=settings.rounds {
        for side in if number.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
            let label = format!("{}, {}, round {number}", work.name(), systems[side].name);
            let measured =
                round::measure(&systems[side], work, number, Duration::from_millis(settings.milliseconds));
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

fn print_tables(results: &[(BankWorkload, [Vec<RoundFigures>; 2])]) {
    let cell = |rounds: &[RoundFigures], (_, of): Column| rounded(median(rounds.iter().map(of).collect()));
    println!("| workload | figure | kvnode | etcd | ratio |\n|---|---|--:|--:|--:|");
    for (work, [own, etcd]) in results {
        for column @ (name, of) in work.headlines() {
            let ratio = median(own.iter().zip(etcd).map(|(own, etcd)| of(own) / of(etcd)).collect());
            println!(
                "| {} | {name} | {} | {} | {ratio:.2} |",
                work.name(),
                cell(own, column),
                cell(etcd, column)
            );
        }
    }
    println!("\n| kvnode; etcd | {} |\n|---|--:|--:|--:|--:|", DETAILS.map(|(name, _)| name).join(" | "));
    for (work, [own, etcd]) in results {
        let cells = DETAILS.map(|column| format!("{}; {}", cell(own, column), cell(etcd, column)));
        println!("| {} | {} |", work.name(), cells.join(" | "));
    }
}

async fn compare(settings: &Settings, ring: &Ring, etcd: &Etcd) -> Res<()> {
    let nodes = Servers::connect(ring.client_addrs(), CLIENTS_MAX, None).await?;
    let members = Servers::connect(etcd.client_addrs(), CLIENTS_MAX, None).await?;
    let has_one_call_ids = Teller::has_one_call_ids(nodes.channels()[0].clone()).await?;
    if !has_one_call_ids {
        println!("This kvnode refuses a commit id in one call, so those transactions have none.\n");
    }
    let systems = [
        BankSystem {
            name: "kvnode",
            api: BankApi::Kvnode { has_one_call_ids },
            servers: nodes,
            pids: ring.pids(),
        },
        BankSystem { name: "etcd", api: BankApi::Etcd, servers: members, pids: etcd.pids() },
    ];
    let mut results = Vec::new();
    for work in if settings.only.is_empty() { BankWorkload::value_variants() } else { &settings.only } {
        results.push((*work, alternate(settings, *work, &systems).await?));
    }
    print_tables(&results);
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let disk = scratch("transactions")?;
    let etcd = etcd_cluster_with(&disk, &["--max-txn-ops", &ACCOUNTS_MAX.to_string()])?;
    let ring = durable_ring(&disk, &[])?;
    etcd.wait_healthy()?;
    runtime()?.block_on(compare(settings, &ring, &etcd))
}
