//! The rows of the comparison.

use benches::closed_loop::BenchWorkload as Work;
use benches::etcd_load::EtcdWorkload;
use benches::ycsb::Ycsb;

/// Where the calls go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setup {
    /// To the echo server.
    Echo,
    /// Each client uses one node of a ring of this size, whatever the key.
    AnyNode(u8),
    /// The Rust client sends each call to the leader of its key, in a ring of this size.
    Leader(u8),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    /// Its name in `--only`.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) work: Work,
    pub(super) setup: Setup,
    /// Overrides `--clients`.
    pub(super) clients: Option<usize>,
}

const fn row(name: &'static str, label: &'static str, work: Work, setup: Setup) -> Scenario {
    Scenario { name, label, work, setup, clients: None }
}

const THREE: Setup = Setup::AnyNode(3);

pub(super) const SCENARIOS: [Scenario; 24] = [
    row("echo", "gRPC echo", Work::Echo, Setup::Echo),
    row("write", "write", Work::Write, THREE),
    row("read", "read", Work::Read, THREE),
    row("cas", "compare-and-set", Work::Cas, THREE),
    row("ycsb-a", "YCSB A, 50 % updates", Work::Ycsb(Ycsb::A), THREE),
    row("ycsb-b", "YCSB B, 5 % updates", Work::Ycsb(Ycsb::B), THREE),
    row("ycsb-c", "YCSB C, only reads", Work::Ycsb(Ycsb::C), THREE),
    row("ycsb-f", "YCSB F, read-modify-write", Work::Ycsb(Ycsb::F), THREE),
    row("batch-write", "write in a Batch of 100", Work::Batch, THREE),
    row("batch-read", "read in a Batch of 100", Work::BatchRead, THREE),
    row("json-write", "write over JSON-RPC", Work::JsonWrite, THREE),
    row("json-read", "read over JSON-RPC", Work::JsonRead, THREE),
    row("erlang-write", "write over Erlang's protocol", Work::ErlangWrite, THREE),
    row("large-echo", "gRPC echo of 256 KiB", Work::LargeEcho, Setup::Echo).with_clients(8),
    row("large-write", "write of 256 KiB", Work::LargeWrite, THREE).with_clients(8),
    row("routed-write", "write to the leader", Work::Write, Setup::Leader(3)),
    row("routed-write-9", "write to the leader, 9 nodes", Work::Write, Setup::Leader(9)),
    row("write-9", "write to any of 9 nodes", Work::Write, Setup::AnyNode(9)),
    row("routed-read", "read from the leader", Work::Read, Setup::Leader(3)),
    row("routed-read-9", "read from the leader, 9 nodes", Work::Read, Setup::Leader(9)),
    row("read-9", "read from any of 9 nodes", Work::Read, Setup::AnyNode(9)),
    row("echo-alone", "gRPC echo, one client", Work::Echo, Setup::Echo).with_clients(1),
    row("write-alone", "write, one client", Work::Write, THREE).with_clients(1),
    row("read-alone", "read, one client", Work::Read, THREE).with_clients(1),
];

/// A scenario, its baseline, and the largest ratio of their CPU times that the project aims for.
pub(super) const TARGETS: [(&str, &str, f64); 8] = [
    ("write", "echo", 1.2),
    ("read", "echo", 1.05),
    ("batch-write", "echo", 0.2),
    ("batch-read", "echo", 0.08),
    ("erlang-write", "write", 1.0),
    ("large-write", "large-echo", 3.0),
    ("routed-write-9", "routed-write", 1.5),
    ("routed-read-9", "routed-read", 1.5),
];

/// The scenarios in the charts.
pub(super) const CHARTED: [&str; 7] = ["write", "read", "cas", "ycsb-a", "ycsb-b", "ycsb-c", "ycsb-f"];

pub(super) fn label(name: &str) -> &'static str {
    SCENARIOS.iter().find(|s| s.name == name).expect("the tables above name only scenarios").label
}

impl Scenario {
    const fn with_clients(self, clients: usize) -> Scenario {
        Scenario { clients: Some(clients), ..self }
    }

    /// The same work in etcd's API. Large writes are left out, because etcd's history would fill `/dev/shm`.
    pub(super) fn on_etcd(&self) -> Option<EtcdWorkload> {
        match self.work {
            _ if self.setup != THREE => None,
            Work::Write => Some(EtcdWorkload::Put),
            Work::Read => Some(EtcdWorkload::RangeOne),
            Work::Cas => Some(EtcdWorkload::Txn),
            Work::Batch => Some(EtcdWorkload::BatchPut),
            Work::BatchRead => Some(EtcdWorkload::BatchRange),
            Work::Ycsb(mix) => Some(EtcdWorkload::Ycsb(mix)),
            Work::Echo
            | Work::LargeEcho
            | Work::LargeWrite
            | Work::JsonWrite
            | Work::JsonRead
            | Work::ErlangWrite => None,
        }
    }
}
