//! Compares a ring's etcd API with etcd itself, in one run on one machine.
//!
//! Starts three members of the installed `etcd` and three nodes (R = 3), and loads them alternately with the same
//! clients. etcd syncs each change, so its data is in `/dev/shm` to keep the disk out of the comparison.

use benches::closed_loop::{LoadShape, Servers};
use benches::etcd_load::{self, EtcdWorkload};
use benches::report::{Report, measure, median};
use benches::usage::CpuClock;
use benches::{etcd_cluster, runtime};
use clap::value_parser;
use harness::process::Node;
use harness::{Etcd, Res, Ring};
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest};
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

const EVENT_WITHIN: Duration = Duration::from_secs(30);
/// The watchers of each event. They share ten streams, as in etcd's own benchmark, and then have one each.
const WATCHERS: usize = 1000;
const STREAMS: [usize; 2] = [10, WATCHERS];

const ROWS: [(EtcdWorkload, &str); 5] = [
    (EtcdWorkload::Put, "put"),
    (EtcdWorkload::RangeOne, "range of one key"),
    (EtcdWorkload::RangeHundred, "range of a hundred keys"),
    (EtcdWorkload::Txn, "transaction of a compare and a put"),
    (EtcdWorkload::Renew, "renewal of a lease"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(100..))]
    keys: u32,
    /// Calls in flight, each on its own connection
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Events that each watcher receives
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..))]
    events: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

/// Repeatedly writes a key that all watchers watch. Returns the median latency until the last watcher has the
/// event, and the servers' CPU time per write, both in microseconds.
async fn measure_watch_fanout(
    servers: &Servers,
    pids: &[u32],
    streams: usize,
    events: u32,
) -> Res<(f64, f64)> {
    let key = format!("watched-by-{streams}");
    let (sender, mut received) = mpsc::unbounded_channel();
    let mut watching = tokio::task::JoinSet::new();
    for channel in servers.channels().iter().cycle().take(streams) {
        watching.spawn(watch(channel.clone(), key.clone(), WATCHERS / streams, sender.clone()));
    }
    let (channel, clock) = (servers.channels().first().ok_or("there are no connections")?, CpuClock::new()?);
    let mut times = Vec::new();
    let mut before = Duration::ZERO;
    // Round 0 waits for each watch to be created.
    for round in 0..=events {
        let began = Instant::now();
        if round > 0 {
            etcd_load::write(channel.clone(), key.clone()).await?;
        }
        for _ in 0..WATCHERS {
            let one = tokio::time::timeout(EVENT_WITHIN, received.recv()).await;
            one.map_err(|_| "a watcher received no event")?;
        }
        if round == 0 {
            before = clock.cpu_time(pids)?;
        } else {
            times.push(began.elapsed().as_secs_f64() * 1e6);
        }
    }
    let used = clock.cpu_time(pids)?.saturating_sub(before).as_secs_f64();
    Ok((median(times), used * 1e6 / f64::from(events)))
}

/// Opens a stream with `watchers` watches on a key, and signals each creation and each event.
async fn watch(channel: Channel, key: String, watchers: usize, sender: mpsc::UnboundedSender<()>) -> Res<()> {
    let (requests, request_rx) = mpsc::channel(watchers);
    for _ in 0..watchers {
        let create = WatchCreateRequest { key: key.clone().into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(request).await.map_err(text)?;
    }
    let answers = WatchClient::new(channel).watch(ReceiverStream::new(request_rx)).await;
    let mut answers = answers.map_err(text)?.into_inner();
    while let Some(answer) = answers.message().await.map_err(text)? {
        for _ in 0..answer.events.len() + usize::from(answer.created) {
            sender.send(()).map_err(text)?;
        }
    }
    drop(requests);
    Ok(())
}

async fn compare(settings: &Settings, members: &Etcd, nodes: &[Node]) -> Res<()> {
    let (clients, time) = (settings.clients.into(), Duration::from_secs(settings.seconds));
    let shape = LoadShape { clients, connections: clients, keys: settings.keys };
    let (addrs, pids) = nodes.iter().map(|node| (node.client_addr(), node.pid())).unzip();
    let sides: [(&str, Servers, Vec<u32>); 2] = [
        ("kvnode", etcd_load::fill(addrs, shape).await?, pids),
        ("etcd", etcd_load::fill(members.client_addrs(), shape).await?, members.pids()),
    ];
    let mut report = Report::default();
    for _ in 0..settings.rounds {
        for (work, label) in ROWS {
            for (system, servers, pids) in &sides {
                let load = async |time| etcd_load::run(work, shape, servers, time).await;
                let figures = measure(pids, 1, time, load).await;
                report.add(label, system, figures.map_err(|e| format!("{system}, {label}: {e}"))?);
            }
        }
    }
    println!("{}", report.table());
    println!("| an event to {WATCHERS} watchers | latency to the last, µs | CPU, µs |\n|---|--:|--:|");
    for streams in STREAMS {
        for (system, servers, pids) in &sides {
            let measured = measure_watch_fanout(servers, pids, streams, settings.events).await;
            let (latency_us, cpu_us) = measured.map_err(|e| format!("{system}: {e}"))?;
            println!("| {system}, {streams} streams | {latency_us:.0} | {cpu_us:.0} |");
        }
    }
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (members, nodes) = (etcd_cluster(Path::new("/dev/shm"))?, Ring::processes(3).start_nodes()?);
    runtime()?.block_on(compare(settings, &members, &nodes))
}
