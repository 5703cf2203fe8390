//! Load tests of real processes, compared with a plain gRPC server and etcd. `docs/performance.md` has their results.
//!
//!     cargo run --release -p kvnode-benches -- --help

mod commands {
    pub(crate) mod agents;
    pub(crate) mod backup;
    pub(crate) mod churn;
    pub(crate) mod compare;
    pub(crate) mod consul;
    pub(crate) mod consul_checks;
    pub(crate) mod contention;
    pub(crate) mod costs;
    pub(crate) mod dns;
    pub(crate) mod documents;
    pub(crate) mod durability;
    pub(crate) mod echo;
    pub(crate) mod etcd;
    pub(crate) mod key_spaces;
    pub(crate) mod memory;
    pub(crate) mod network;
    pub(crate) mod noisy_neighbour;
    pub(crate) mod overload;
    pub(crate) mod scale;
    pub(crate) mod scheduled_backup;
    pub(crate) mod size;
    pub(crate) mod threads;
    pub(crate) mod train;
    pub(crate) mod transactions;
}

use clap::Parser;
use commands::{
    agents, backup, churn, compare, consul, consul_checks, contention, costs, dns, documents, durability,
    echo, etcd, key_spaces, memory, network, noisy_neighbour, overload, scale, scheduled_backup, size,
    threads, transactions,
};
use std::process::ExitCode;

/// Load tests of kvnode. Each starts its servers on this machine; WIRE_TEST_BINARY selects the kvnode binary
#[derive(Debug, Parser)]
enum Command {
    /// Throughput, latency and CPU time of each workload, compared with etcd and a plain gRPC server
    Compare(compare::Settings),
    /// The same for kvnode's etcd API, and the cost of watches
    Etcd(etcd::Settings),
    /// Instructions and allocations of common operations; fails at 5 % more than benches/costs.csv has; needs valgrind and strace
    Costs(costs::Settings),
    /// A durable ring compared with etcd on the same disk: throughput, restart time and checkpoints
    Durability(durability::Settings),
    /// CPU time of a durable ring and of its busiest thread, with and without IO threads; needs `ulimit -n 20000`
    Threads(threads::Settings),
    /// Resident memory for each key, also after overwrites and deletes, compared with etcd and Redis
    Memory(memory::Settings),
    /// A hundred etcd key spaces on a ring that grows from three nodes to nine, and their idle cost compared with etcd's
    KeySpaces(key_spaces::Settings),
    /// A quiet tenant's latency while another saturates the ring, compared with an etcd cluster that both share
    NoisyNeighbour(noisy_neighbour::Settings),
    /// Joins, a far node and idle traffic on slow links, compared with etcd; needs root
    Network(network::Settings),
    /// Backup and restore compared with etcd's snapshots, and with export, import and a restart
    Backup(backup::Settings),
    /// The clients' latency and the nodes' memory during an encrypted backup of --backup-to
    ScheduledBackup(scheduled_backup::Settings),
    /// Writes and reads of Consul's keys on a durable ring, compared with Consul on the same disk
    Consul(consul::Settings),
    /// Memory and CPU time of ten thousand instances with HTTP checks, and a thousand blocking queries; needs `ulimit -n 20000`
    ConsulChecks(consul_checks::Settings),
    /// Idle CPU time with a thousand agents, the time from a failure to DNS, and an agent's memory compared with Consul's; needs `ulimit -n 20000`
    Agents(agents::Settings),
    /// DNS lookups compared with Consul
    Dns(dns::Settings),
    /// Finds with and without an index, compared with listing from etcd, and their cost for writes and other clients
    Documents(documents::Settings),
    /// Transfers, shared reads, large transactions and listings on a durable ring, compared with etcd on the same disk
    Transactions(transactions::Settings),
    /// Conflicting transactions, and sums over all accounts during transfers
    Contention(contention::Settings),
    /// Up to a hundred times more clients than saturate the CPUs; needs `ulimit -n 20000`
    Overload,
    /// The mixed load on which `cargo xtask dist` trains the optimiser; it measures nothing
    Train,
    /// Ten million keys and ten thousand watchers, and their effect on another client
    Scale(scale::Settings),
    /// Memory, disk, stalls, catching up, restart, backup and restore with 100 MB and 1 GB, compared with etcd
    Size(size::Settings),
    /// Churn through all protocols, with restarts; fails if memory, disk, open files or CPU time per call keep growing
    Churn(churn::Settings),
    /// The echo server that `compare` starts
    #[command(hide = true)]
    Echo(echo::Settings),
}

fn main() -> ExitCode {
    let ended = match Command::parse() {
        Command::Compare(settings) => compare::run(&settings),
        Command::Etcd(settings) => etcd::run(&settings),
        Command::Costs(settings) => costs::run(&settings),
        Command::Durability(settings) => durability::run(settings),
        Command::Threads(settings) => threads::run(&settings),
        Command::Memory(settings) => memory::run(&settings),
        Command::KeySpaces(settings) => key_spaces::run(&settings),
        Command::NoisyNeighbour(settings) => noisy_neighbour::run(&settings),
        Command::Network(settings) => network::run(&settings),
        Command::Backup(settings) => backup::run(settings),
        Command::ScheduledBackup(settings) => scheduled_backup::run(&settings),
        Command::Consul(settings) => consul::run(&settings),
        Command::ConsulChecks(settings) => consul_checks::run(&settings),
        Command::Agents(settings) => agents::run(&settings),
        Command::Dns(settings) => dns::run(&settings),
        Command::Documents(settings) => documents::run(&settings),
        Command::Transactions(settings) => transactions::run(&settings),
        Command::Contention(settings) => contention::run(&settings),
        Command::Overload => overload::run(),
        Command::Train => commands::train::run(),
        Command::Scale(settings) => scale::run(&settings),
        Command::Size(settings) => size::run(&settings),
        Command::Churn(settings) => churn::run(&settings),
        Command::Echo(settings) => echo::run(&settings),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("kvnode-benches: {reason}");
            ExitCode::FAILURE
        }
    }
}
