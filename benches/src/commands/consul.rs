//! Compares writes and reads of Consul's keys with Consul itself, in one run on one disk.
//!
//! Starts three servers of the installed `consul` and a durable ring of three, and loads them alternately with the same clients, which are
//! spread over the servers. Every write has a new value, because one that changes nothing is cheaper.

use benches::closed_loop::{LoadResult, gather, repeat};
use benches::consul_cluster::ConsulCluster;
use benches::http1::Connection;
use benches::keys::Keys;
use benches::report::{Report, measure};
use benches::{VALUE_BYTES, durable_ring, key_text, runtime};
use clap::value_parser;
use harness::binary::scratch;
use harness::{Res, Ring};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

const CONSUL_PORT: u16 = 8500;
const READY_WITHIN: Duration = Duration::from_secs(120);
const ROWS: [(KvCall, &str); 3] =
    [(KvCall::Put, "PUT"), (KvCall::Get(""), "GET"), (KvCall::Get("?consistent"), "GET with consistent")];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of keys
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..))]
    keys: u32,
    /// Calls in flight, each on its own connection
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u64).range(1..))]
    clients: u64,
}

#[derive(Clone, Copy)]
enum KvCall {
    Put,
    /// With this query.
    Get(&'static str),
}

async fn call(connection: &mut Connection, kind: KvCall, key: &str) -> Res<()> {
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let (response, expected) = match kind {
        KvCall::Put => {
            let value = format!("{:0VALUE_BYTES$}", WRITES.fetch_add(1, Ordering::Relaxed));
            (connection.request(&format!("PUT /v1/kv/{key}"), "", &value).await?, "\r\n\r\ntrue")
        }
        KvCall::Get(query) => (connection.request(&format!("GET /v1/kv/{key}{query}"), "", "").await?, key),
    };
    if response.contains(expected) { Ok(()) } else { Err(response.to_owned()) }
}

/// Writes every key, and waits for each server to accept that.
async fn fill(servers: &[SocketAddr], keys: u32) -> Res<()> {
    for (key, server) in (0..keys).map(key_text).zip(servers.iter().cycle()) {
        let began = Instant::now();
        let put = async || call(&mut Connection::open(*server, None).await?, KvCall::Put, &key).await;
        while let Err(reason) = put().await {
            if began.elapsed() > READY_WITHIN {
                return Err(format!("{server} accepts no write: {reason}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn load(servers: &[SocketAddr], kind: KvCall, settings: &Settings, time: Duration) -> LoadResult {
    let (started, mut clients) = (Instant::now(), JoinSet::new());
    for (number, server) in (1..=settings.clients).zip(servers.iter().copied().cycle()) {
        let mut keys = Keys::new(number, settings.keys);
        clients.spawn(async move {
            let connection = match Connection::open(server, None).await {
                Ok(connection) => Mutex::new(connection),
                Err(reason) => return LoadResult::failed_to_start(reason),
            };
            let next = || {
                let (connection, key) = (&connection, keys.draw());
                async move { call(&mut *connection.lock().await, kind, &key).await }
            };
            repeat(started + time, next).await
        });
    }
    gather(clients, started).await
}

async fn compare(settings: &Settings, ring: &Ring, consul: &ConsulCluster) -> Res<()> {
    let (addrs, pids) = ring.nodes().map(|node| (node.client_addr(), node.pid())).unzip();
    let consul_addrs = consul.ips().map(|ip| SocketAddr::from((ip, CONSUL_PORT))).to_vec();
    let sides = [("kvnode", addrs, pids), ("Consul", consul_addrs, consul.pids())];
    for (_, servers, _) in &sides {
        fill(servers, settings.keys).await?;
    }
    let mut report = Report::default();
    for _ in 0..settings.rounds {
        for (kind, label) in ROWS {
            for (system, servers, pids) in &sides {
                let calls = async |time| load(servers, kind, settings, time).await;
                let figures = measure(pids, 1, Duration::from_secs(settings.seconds), calls).await;
                report.add(label, system, figures.map_err(|e| format!("{system}, {label}: {e}"))?);
            }
        }
    }
    println!("{}", report.table());
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let disk = scratch("consul")?;
    let (consul, ring) = (ConsulCluster::start(&disk, ["{}"; 3])?, durable_ring(&disk, &[])?);
    runtime()?.block_on(compare(settings, &ring, &consul))
}
