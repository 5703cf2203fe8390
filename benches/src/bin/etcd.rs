//! Compares a ring's etcd API with etcd itself, in one run on one machine.
//!
//!     cargo run --release -p kvnode-benches --bin etcd [-- --seconds 3 --rounds 3 --keys 10000 --clients 64 --events 200]
//!
//! Starts three members of the installed `etcd` and three nodes (R = 3), and loads them alternately with the same
//! clients. etcd fsyncs each change, so its data is in `/dev/shm` to keep the disk out of the comparison. The figure
//! to compare is the CPU time, user and system, of all three servers per successful call.

use benches::VALUE_BYTES;
use benches::closed_loop::{Keys, LoadResult, repeat};
use benches::etcd_cluster::EtcdCluster;
use benches::key_text;
use benches::usage::CpuClock;
use harness::Res;
use harness::process::{Node, start_ring};
use proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

const WARM_UP: Duration = Duration::from_secs(1);
const STARTS_WITHIN: Duration = Duration::from_secs(30);
/// The watchers of each event. They share ten streams, as in etcd's own benchmark, and then have one each.
const WATCHERS: usize = 1000;
const STREAMS: [usize; 2] = [10, WATCHERS];

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EtcdWorkload {
    Put,
    RangeOne,
    RangeHundred,
    Txn,
    Renew,
}

const ROWS: [(EtcdWorkload, &str); 5] = [
    (EtcdWorkload::Put, "put"),
    (EtcdWorkload::RangeOne, "range of one key"),
    (EtcdWorkload::RangeHundred, "range of a hundred keys"),
    (EtcdWorkload::Txn, "transaction of a compare and a put"),
    (EtcdWorkload::Renew, "renewal of a lease"),
];

#[derive(Clone, Copy, Debug)]
struct Settings {
    seconds: u32,
    rounds: u32,
    keys: u32,
    clients: u32,
    events: u32,
}

fn settings() -> Res<Settings> {
    let mut all = Settings { seconds: 3, rounds: 3, keys: 10_000, clients: 64, events: 200 };
    let mut words = std::env::args().skip(1);
    while let Some(flag) = words.next() {
        let place = match flag.as_str() {
            "--seconds" => &mut all.seconds,
            "--rounds" => &mut all.rounds,
            "--keys" => &mut all.keys,
            "--clients" => &mut all.clients,
            "--events" => &mut all.events,
            _ => return Err(format!("unknown flag {flag}")),
        };
        let value = words.next().ok_or_else(|| format!("{flag} needs a number"))?;
        *place = value
            .parse()
            .ok()
            .filter(|n| *n > 0)
            .ok_or_else(|| format!("{flag} needs a number, not {value:?}"))?;
    }
    Ok(all)
}

fn text(e: impl Display) -> String {
    e.to_string()
}

/// Servers of one kind, under load.
struct EtcdTarget {
    name: &'static str,
    channels: Vec<Channel>,
    pids: Vec<u32>,
}

impl EtcdTarget {
    async fn connect(
        name: &'static str,
        addrs: Vec<SocketAddr>,
        pids: Vec<u32>,
        connections: u32,
    ) -> Res<EtcdTarget> {
        let mut channels = Vec::new();
        for (_, addr) in (0..connections).zip(addrs.iter().cycle()) {
            let at = Endpoint::from_shared(format!("http://{addr}")).map_err(text)?.tcp_nodelay(true);
            let began = Instant::now();
            let channel = loop {
                match at.connect().await {
                    Ok(channel) => break channel,
                    Err(e) if began.elapsed() > STARTS_WITHIN => return Err(format!("{name}, {addr}: {e}")),
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            };
            channels.push(channel);
        }
        Ok(EtcdTarget { name, channels, pids })
    }

    /// Writes every key once. The first writes may come before there is a leader.
    async fn preload(&self, keys: u32) -> Res<()> {
        let mut clients = tokio::task::JoinSet::new();
        for (first, channel) in (0u32..).zip(&self.channels) {
            let (mut kv, step) = (KvClient::new(channel.clone()), self.channels.len());
            clients.spawn(async move {
                let began = Instant::now();
                for i in (first..keys).step_by(step) {
                    while let Err(e) = kv.put(put(key_text(i))).await {
                        if began.elapsed() > STARTS_WITHIN {
                            return Err(format!("preloading keys: {e}"));
                        }
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
                Ok(())
            });
        }
        while let Some(one) = clients.join_next().await {
            one.map_err(text)??;
        }
        Ok(())
    }

    async fn load(&self, work: EtcdWorkload, keys: u32, time: Duration) -> LoadResult {
        let started = Instant::now();
        let mut clients = tokio::task::JoinSet::new();
        for (number, channel) in (1u64..).zip(&self.channels) {
            let client = Client { work, channel: channel.clone(), keys: Keys::new(number, keys) };
            clients.spawn(client.run(started + time));
        }
        let mut sum = LoadResult::default();
        while let Some(one) = clients.join_next().await {
            sum.merge(one.unwrap_or_default());
        }
        sum.elapsed = started.elapsed();
        sum
    }

    /// The CPU time of all servers per call, in microseconds.
    async fn cost(&self, work: EtcdWorkload, settings: Settings, clock: CpuClock) -> Res<f64> {
        self.load(work, settings.keys, WARM_UP).await;
        let before = clock.cpu_time(&self.pids)?;
        let outcome = self.load(work, settings.keys, Duration::from_secs(settings.seconds.into())).await;
        let used = clock.cpu_time(&self.pids)?.saturating_sub(before);
        if outcome.done == 0 {
            return Err(format!("{}, {work:?}: no call succeeded; {:?}", self.name, outcome.reason));
        }
        let micros = used.as_secs_f64() * 1e6 / f64::from(outcome.done);
        println!(
            "{:<7}{:<13}{:>8.0} calls/s   p50 {:>9.3?}   p99 {:>9.3?}   server CPU {micros:>6.1} µs/call   {} failed{}",
            self.name,
            format!("{work:?}"),
            outcome.per_second(),
            outcome.latency(500),
            outcome.latency(990),
            outcome.failed,
            outcome.reason.as_ref().map(|r| format!(", for example: {r}")).unwrap_or_default(),
        );
        Ok(micros)
    }

    /// Repeatedly writes a key that all watchers watch. Returns the median latency until the last watcher has the
    /// event, and the servers' CPU time per write, both in microseconds.
    async fn measure_watch_fanout(&self, streams: usize, events: u32, clock: CpuClock) -> Res<(f64, f64)> {
        let key = format!("watched-by-{streams}");
        let (sender, mut received) = mpsc::unbounded_channel();
        let mut watching = tokio::task::JoinSet::new();
        for channel in self.channels.iter().cycle().take(streams) {
            watching.spawn(watch(channel.clone(), key.clone(), WATCHERS / streams, sender.clone()));
        }
        let mut kv = KvClient::new(self.channels.first().ok_or("there are no connections")?.clone());
        let mut times = Vec::new();
        let mut before = Duration::ZERO;
        // Round 0 waits for each watch to be created.
        for round in 0..=events {
            let began = Instant::now();
            if round > 0 {
                kv.put(put(key.clone())).await.map_err(text)?;
            }
            for _ in 0..WATCHERS {
                let one = tokio::time::timeout(STARTS_WITHIN, received.recv()).await;
                one.map_err(|_| format!("{}: a watcher received no event", self.name))?;
            }
            if round == 0 {
                before = clock.cpu_time(&self.pids)?;
            } else {
                times.push(began.elapsed().as_secs_f64() * 1e6);
            }
        }
        let used = clock.cpu_time(&self.pids)?.saturating_sub(before).as_secs_f64();
        Ok((median(times), used * 1e6 / f64::from(events)))
    }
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

/// A closed-loop client.
struct Client {
    work: EtcdWorkload,
    channel: Channel,
    keys: Keys,
}

impl Client {
    async fn run(mut self, until: Instant) -> LoadResult {
        if self.work == EtcdWorkload::Renew {
            return match renewals(&self.channel).await {
                Ok(stream) => {
                    let stream = Arc::new(Mutex::new(stream));
                    repeat(until, move || {
                        let stream = Arc::clone(&stream);
                        async move { stream.lock().await.renew().await }
                    })
                    .await
                }
                Err(reason) => LoadResult::failed_to_start(reason),
            };
        }
        repeat(until, move || {
            let (key, mut kv) = (self.keys.draw(), KvClient::new(self.channel.clone()));
            let work = self.work;
            async move {
                match work {
                    EtcdWorkload::Put | EtcdWorkload::Renew => {
                        kv.put(put(key)).await.map(|_| ()).map_err(text)
                    }
                    EtcdWorkload::RangeOne => {
                        found(kv, RangeRequest { key: key.into(), ..Default::default() }, 1).await
                    }
                    EtcdWorkload::RangeHundred => found(kv, hundred(key), 100).await,
                    EtcdWorkload::Txn => {
                        match kv.txn(swap(key)).await.map_err(text)?.into_inner().succeeded {
                            true => Ok(()),
                            false => Err("the key does not exist".to_owned()),
                        }
                    }
                }
            }
        })
        .await
    }
}

fn put(key: String) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() }
}

/// All keys that differ from this one in their last two digits.
fn hundred(mut key: String) -> RangeRequest {
    key.truncate(key.len().saturating_sub(2));
    // In ASCII, the colon follows the digits.
    let end = format!("{key}:");
    RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn swap(key: String) -> TxnRequest {
    let key_exists = Compare {
        key: key.clone().into(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put(key))) }];
    TxnRequest { compare: vec![key_exists], success, failure: Vec::new() }
}

async fn found(mut kv: KvClient<Channel>, request: RangeRequest, keys: usize) -> Res<()> {
    let answer = kv.range(request).await.map_err(text)?.into_inner();
    if answer.kvs.len() == keys { Ok(()) } else { Err(format!("{} keys and not {keys}", answer.kvs.len())) }
}

/// A lease and the stream on which it is renewed.
struct Renewals {
    id: i64,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: tonic::Streaming<proto::etcd::etcdserverpb::LeaseKeepAliveResponse>,
}

async fn renewals(channel: &Channel) -> Res<Renewals> {
    let mut leases = LeaseClient::new(channel.clone());
    let granted = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.map_err(text)?;
    let (id, (requests, request_rx)) = (granted.into_inner().id, mpsc::channel(1));
    // etcd sends the response headers only with its first message.
    requests.send(LeaseKeepAliveRequest { id }).await.map_err(text)?;
    let answers = leases.lease_keep_alive(ReceiverStream::new(request_rx)).await.map_err(text)?.into_inner();
    let mut renewals = Renewals { id, requests, answers };
    renewals.receive().await?;
    Ok(renewals)
}

impl Renewals {
    async fn renew(&mut self) -> Res<()> {
        self.requests.send(LeaseKeepAliveRequest { id: self.id }).await.map_err(text)?;
        self.receive().await
    }

    async fn receive(&mut self) -> Res<()> {
        match self.answers.message().await.map_err(text)? {
            Some(answer) if answer.ttl > 0 => Ok(()),
            other => Err(format!("the lease was not renewed: {other:?}")),
        }
    }
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}

/// A row of the table in `docs/etcd.md`.
fn print_row(name: &str, unit: &str, [etcd, ring]: [f64; 2]) {
    println!("| {name} | {etcd:.0} {unit} | {ring:.0} {unit} | {:.2} |", ring / etcd);
}

async fn compare(settings: Settings, members: &EtcdCluster, nodes: &[Node]) -> Res<()> {
    let (clock, clients) = (CpuClock::new()?, settings.clients);
    let etcd = (members.client_addrs(), members.pids());
    let ring = (nodes.iter().map(Node::client_addr).collect(), nodes.iter().map(Node::pid).collect());
    let sides = [
        EtcdTarget::connect("etcd", etcd.0, etcd.1, clients).await?,
        EtcdTarget::connect("kvnode", ring.0, ring.1, clients).await?,
    ];
    for side in &sides {
        side.preload(settings.keys).await?;
    }
    let mut costs = Vec::new();
    for (work, name) in ROWS {
        let mut both = [f64::NAN; 2];
        for (side, cost) in sides.iter().zip(&mut both) {
            let mut all = Vec::new();
            for _ in 0..settings.rounds {
                all.push(side.cost(work, settings, clock).await?);
            }
            *cost = median(all);
        }
        costs.push((name, both));
    }
    let mut watch_results = Vec::new();
    for streams in STREAMS {
        let (mut times, mut costs) = ([f64::NAN; 2], [f64::NAN; 2]);
        for (i, side) in sides.iter().enumerate() {
            (times[i], costs[i]) = side.measure_watch_fanout(streams, settings.events, clock).await?;
        }
        watch_results.push((streams, times, costs));
    }
    println!("\n| | etcd | kvnode | kvnode / etcd |\n|---|---|---|---|");
    for (name, both) in costs {
        print_row(name, "µs", both);
    }
    for (streams, times, costs) in watch_results {
        print_row(&format!("an event to {WATCHERS} watchers on {streams} streams"), "µs", costs);
        print_row("latency to the last watcher", "µs", times);
    }
    Ok(())
}

fn start_and_compare() -> Res<()> {
    let settings = settings()?;
    let (members, nodes) = (EtcdCluster::start(Path::new("/dev/shm"))?, start_ring(3)?);
    let runtime = tokio::runtime::Runtime::new().map_err(|e| format!("cannot make a runtime: {e}"))?;
    runtime.block_on(compare(settings, &members, &nodes))
}

fn main() -> std::process::ExitCode {
    match start_and_compare() {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("etcd: {reason}");
            std::process::ExitCode::FAILURE
        }
    }
}
