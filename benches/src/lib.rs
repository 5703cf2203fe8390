//! Shared benchmark code: keys and records, the gRPC echo server, load generators, CPU time accounting and
//! reports.
//!
//! Keys have 16 bytes and values 128, as in the benchmarks of other systems that kvnode is compared with.

pub mod chart;
pub mod closed_loop;
pub mod consul_cluster;
pub mod costs;
pub mod dns_query;
pub mod driver;
pub mod echo;
pub mod erlang_rpc;
pub mod etcd_calls;
pub mod etcd_load;
pub mod http1;
pub mod installed_etcd;
pub mod json_rpc;
pub mod keys;
pub mod metrics;
pub mod report;
pub mod routed;
pub mod secure;
pub mod trend;
pub mod usage;
pub mod ycsb;

// The microbenchmarks use it. Cargo would report it as unused, but a dev-dependency cannot be optional.
#[cfg(feature = "micro")]
use criterion as _;
use harness::address::loopback;
use harness::etcd::EtcdPlan;
use harness::place::Place;
use harness::{Etcd, Res, Ring};
use std::path::Path;
use store::{Action, Change, Command, Condition, Key, SessionSeq, Value};

/// Bytes of a key.
pub const KEY_BYTES: usize = 16;
/// Bytes of a value.
pub const VALUE_BYTES: usize = 128;

/// The runtime of the clients.
pub fn runtime() -> Res<tokio::runtime::Runtime> {
    tokio::runtime::Runtime::new().map_err(|e| format!("cannot make a runtime: {e}"))
}

/// Three settled nodes with these variables and their data below `parent`. Their addresses leave room for a
/// memory-only ring.
pub fn durable_ring(parent: &Path, env: &[(&str, &str)]) -> Res<Ring> {
    Ring::processes_from(12, 3).env(env).start_durable(parent).and_then(metrics::settled)
}

/// Three members of the [installed etcd](installed_etcd) with their data below `parent`. It does not wait for
/// them.
pub fn etcd_cluster(parent: &Path) -> Res<Etcd> {
    etcd_cluster_with(parent, &[])
}

/// Like [`etcd_cluster`], with more flags.
pub fn etcd_cluster_with(parent: &Path, flags: &[&str]) -> Res<Etcd> {
    installed_etcd::find()?;
    let places = [202, 203, 204].map(loopback).map(Place::Local);
    EtcdPlan::new(&places, &[&["--quota-backend-bytes", "8589934592"], flags].concat()).spawn(parent)
}

/// The key with this number, as text.
pub fn key_text(i: u32) -> String {
    format!("key-{i:0width$}", width = KEY_BYTES - 4)
}

/// The key with this number.
pub fn key(i: u32) -> Key {
    Key::new(key_text(i).as_bytes())
}

/// A value.
pub fn value() -> Value {
    Value::bytes(&[b'v'; VALUE_BYTES])
}

/// Bytes that do not compress.
pub fn random_bytes(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    rand::fill(&mut bytes[..]);
    bytes
}

/// A command that writes a key, with sequence number `number` in the client session opened at log index 1.
pub fn put(key: Key, number: u64) -> Command {
    let change = Change::Put { value: value(), condition: Condition::Always };
    let seq = SessionSeq { session: 1, seq: number, acked_up_to: number.saturating_sub(1) };
    Command::Execute { seq, action: Action::Change { key, change, value_bytes_max: 1 << 20 } }
}
