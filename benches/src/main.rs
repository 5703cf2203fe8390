//! Load tests of real processes, compared with a plain gRPC server and etcd. `docs/performance.md` has their
//! results.
//!
//!     cargo run --release -p kvnode-benches -- --help

mod commands {
    pub(crate) mod agents;
    pub(crate) mod calls;
    pub(crate) mod churn;
    pub(crate) mod compare;
    pub(crate) mod contention;
    pub(crate) mod continuous_backup;
    pub(crate) mod costs;
    pub(crate) mod documents;
    pub(crate) mod echo;
    pub(crate) mod extremes;
    pub(crate) mod history_writes;
    pub(crate) mod memory;
    pub(crate) mod network;
    pub(crate) mod order_and_usage;
    pub(crate) mod peers;
    pub(crate) mod plain_keys;
    pub(crate) mod regressions;
    pub(crate) mod ring_sizes;
    pub(crate) mod scale;
    pub(crate) mod scheduled_backup;
    pub(crate) mod size;
    pub(crate) mod standby;
    pub(crate) mod threads;
    pub(crate) mod train;
    pub(crate) mod transactions;
    pub(crate) mod watches;
    pub(crate) mod width;
}

use clap::Parser;
use commands::{
    agents, calls, churn, compare, contention, continuous_backup, costs, documents, echo, extremes,
    history_writes, memory, network, order_and_usage, peers, plain_keys, regressions, ring_sizes, scale,
    scheduled_backup, size, standby, threads, transactions, watches, width,
};
use std::process::ExitCode;

/// Load tests of kvnode. Each starts its servers on this machine; WIRE_TEST_BINARY selects the kvnode binary,
/// and PATH the etcd
#[derive(Debug, Parser)]
enum Command {
    /// Writes and reads with combined calls, with single calls and on etcd, and the latency of a lone call
    Calls(calls::Settings),
    /// The Go client beside etcd, ZooKeeper and PostgreSQL: calls, transfers and watchers; needs Go, Java and
    /// those servers
    Peers(peers::Settings),
    /// CPU time of each kind of operation through each interface, compared with etcd and Consul; needs
    /// Python, Go and etcdctl
    Width(width::Settings),
    /// Writes and transfers of 3, 6 and 12 containers with a small share of a core each, compared with etcd;
    /// needs Docker
    Scale(scale::Settings),
    /// Throughput, latency and CPU time of single calls in each workload, compared with etcd and a plain gRPC
    /// server
    Compare(compare::Settings),
    /// Instructions and allocations of common operations; fails at 5 % more than benches/costs.csv has; needs
    /// valgrind and strace
    Costs(costs::Settings),
    /// CPU time of a durable ring and of its busiest thread, with and without IO threads; needs
    /// `ulimit -n 20000`
    Threads(threads::Settings),
    /// Resident memory for each key, also after overwrites and deletes, compared with etcd and Redis
    Memory(memory::Settings),
    /// Joins, a far node and idle traffic on slow links, compared with etcd; needs root
    Network(network::Settings),
    /// The clients' latency and the nodes' memory during an encrypted backup of --backup-to
    ScheduledBackup(scheduled_backup::Settings),
    /// The loss in a disaster with continuous backups, and what its deltas cost
    ContinuousBackup(continuous_backup::Settings),
    /// A standby's lag, its memory while it moves on to a new base, and the time of its promotion
    Standby(standby::Settings),
    /// Idle CPU time with a thousand agents, the time from a failure to DNS, and an agent's memory compared
    /// with Consul's; needs `ulimit -n 20000`
    Agents(agents::Settings),
    /// Finds with and without an index, compared with listing from etcd, and their cost for writes and other
    /// clients
    Documents(documents::Settings),
    /// The CPU time of a find in the order of a field, and of the usage of folders with few keys and with
    /// many
    OrderAndUsage(order_and_usage::Settings),
    /// The CPU time of a write with a history and a consumer, and of one without a history
    HistoryWrites(history_writes::Settings),
    /// The delay of a watch of every change compared with etcd's, its catching up, and the cost of idle
    /// watchers and collections
    Watches(watches::Settings),
    /// Transfers, shared reads, large transactions and listings on a durable ring, compared with etcd on the
    /// same disk
    Transactions(transactions::Settings),
    /// What it costs to count plain keys in a transaction, and to watch whole transactions
    PlainKeys(plain_keys::Settings),
    /// The busiest thread, larger rings, large writes, memory and the loss of a node, compared with another
    /// build
    Regressions(regressions::Settings),
    /// Conflicting transactions, and sums over all accounts during transfers
    Contention(contention::Settings),
    /// The mixed load on which `cargo xtask dist` trains the optimiser; it measures nothing
    Train,
    /// The placement, a node's traffic and the cost of a listing and a put in rings of several sizes; nothing
    /// else may use loopback
    RingSizes(ring_sizes::Settings),
    /// Ten million keys and ten thousand watchers, and their effect on another client
    Extremes(extremes::Settings),
    /// Memory, disk, stalls, catching up, restart, backup and restore with 100 MB and 1 GB, compared with
    /// etcd
    Size(size::Settings),
    /// Churn through all protocols, with restarts; fails if memory, disk, open files or CPU time per call
    /// keep growing
    Churn(churn::Settings),
    /// The echo server that `compare` starts
    #[command(hide = true)]
    Echo(echo::Settings),
}

fn main() -> ExitCode {
    let ended = match Command::parse() {
        Command::Calls(settings) => calls::run(&settings),
        Command::Peers(settings) => peers::run(&settings),
        Command::Width(settings) => width::run(&settings),
        Command::Scale(settings) => scale::run(&settings),
        Command::Compare(settings) => compare::run(&settings),
        Command::Costs(settings) => costs::run(&settings),
        Command::Threads(settings) => threads::run(&settings),
        Command::Memory(settings) => memory::run(&settings),
        Command::Network(settings) => network::run(&settings),
        Command::ScheduledBackup(settings) => scheduled_backup::run(&settings),
        Command::ContinuousBackup(settings) => continuous_backup::run(&settings),
        Command::Standby(settings) => standby::run(&settings),
        Command::Agents(settings) => agents::run(&settings),
        Command::Documents(settings) => documents::run(&settings),
        Command::OrderAndUsage(settings) => order_and_usage::run(&settings),
        Command::HistoryWrites(settings) => history_writes::run(&settings),
        Command::Transactions(settings) => transactions::run(&settings),
        Command::PlainKeys(settings) => plain_keys::run(&settings),
        Command::Watches(settings) => watches::run(&settings),
        Command::Contention(settings) => contention::run(&settings),
        Command::Regressions(settings) => regressions::run(&settings),
        Command::Train => commands::train::run(),
        Command::RingSizes(settings) => ring_sizes::run(&settings),
        Command::Extremes(settings) => extremes::run(&settings),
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
