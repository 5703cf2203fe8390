//! The workloads of the benchmarks: a fixed number of clients, each with one call in flight, for a given
//! time.

use crate::echo::wire::EchoMessage;
use crate::echo::wire::echo_client::EchoClient;
use crate::erlang_rpc::ErlangConnection;
use crate::http1::Connection;
use crate::json_rpc;
use crate::keys::{Keys, Zipfian};
use crate::secure::Connector;
use crate::ycsb::Ycsb;
use crate::{VALUE_BYTES, key_text};
use prost::bytes::Bytes;
use proto::v1::kv_client::KvClient;
use proto::v1::operation::Kind as Op;
use proto::v1::operation_result::Kind as Done;
use proto::v1::value::Kind;
use proto::v1::{BatchRequest, GetRequest, Operation, PutRequest, TestAndSetRequest, Value};
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tls::ClientConfig;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BenchWorkload {
    /// Calls the plain server.
    Echo,
    /// Writes a key.
    Write,
    /// Reads a key.
    Read,
    /// Compares a key's value, finds it as expected, and sets it.
    Cas,
    /// Writes [`BATCH`] keys in one call.
    Batch,
    /// Reads [`BATCH`] keys in one call.
    BatchRead,
    /// Writes a key over JSON-RPC.
    JsonWrite,
    /// Reads a key over JSON-RPC.
    JsonRead,
    /// Writes a key as Scalaris' Java client does.
    ErlangWrite,
    /// Reads and writes Zipfian keys.
    Ycsb(Ycsb),
    /// Sends 256 KiB to the plain server, which returns them.
    LargeEcho,
    /// Writes a value of 256 KiB.
    LargeWrite,
}

static LARGE_VALUE: [u8; 256 << 10] = [b'v'; 256 << 10];
/// Large values overwrite a few keys of their own.
const LARGE_KEYS: u32 = 64;

/// Operations per batch.
pub const BATCH: u32 = 100;

impl BenchWorkload {
    /// Operations per call.
    pub fn operations(self) -> u32 {
        if matches!(self, BenchWorkload::Batch | BenchWorkload::BatchRead) { BATCH } else { 1 }
    }
}

/// Servers of one kind, and connections to them.
#[derive(Debug)]
pub struct Servers {
    channels: Vec<Channel>,
    addrs: Vec<SocketAddr>,
    secure: Option<Arc<ClientConfig>>,
}

impl Servers {
    /// Opens `connections` gRPC connections, round-robin over the servers. JSON-RPC connections are opened by
    /// each run. With `secure`, all of them use TLS.
    pub async fn connect(
        addrs: Vec<SocketAddr>,
        connections: usize,
        secure: Option<Arc<ClientConfig>>,
    ) -> Result<Servers, String> {
        let mut channels = Vec::new();
        for addr in addrs.iter().cycle().take(connections) {
            let at = Endpoint::from_shared(format!("http://{addr}")).map_err(|e| format!("{addr}: {e}"))?;
            let connected = match &secure {
                None => at.tcp_nodelay(true).connect().await,
                Some(config) => {
                    at.connect_with_connector(Connector { addr: *addr, config: Arc::clone(config) }).await
                }
            };
            channels.push(connected.map_err(|e| format!("{addr}: {e}"))?);
        }
        Ok(Servers { channels, addrs, secure })
    }

    /// The connections, for calls that [`run`] does not make.
    pub fn channels(&self) -> &[Channel] {
        &self.channels
    }
}

/// The size of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadShape {
    /// Calls outstanding at once.
    pub clients: usize,
    /// Connections they share, spread over the endpoints.
    pub connections: usize,
    /// Keys, drawn uniformly.
    pub keys: u32,
}

/// The results of a load run.
#[derive(Debug, Default)]
pub struct LoadResult {
    /// The number of successful calls.
    pub done: u32,
    /// The number of failed calls.
    pub failed: u32,
    /// The first failure of some client.
    pub reason: Option<String>,
    /// How long it took.
    pub elapsed: Duration,
    micros: Vec<u32>,
}

impl LoadResult {
    /// The result of a client that failed to start.
    pub fn failed_to_start(reason: String) -> LoadResult {
        LoadResult { failed: 1, reason: Some(reason), ..LoadResult::default() }
    }

    /// Successful calls per second.
    pub fn per_second(&self) -> f64 {
        f64::from(self.done) / self.elapsed.as_secs_f64()
    }

    /// The latency quantile, given in thousandths: 990 is p99.
    pub fn latency(&self, per_mille: usize) -> Duration {
        let mut sorted = self.micros.clone();
        sorted.sort_unstable();
        let at = (sorted.len() * per_mille / 1000).min(sorted.len().saturating_sub(1));
        Duration::from_micros(sorted.get(at).copied().map_or(0, u64::from))
    }

    /// The number of successful calls that took at least this long.
    pub fn count_from(&self, latency: Duration) -> usize {
        self.micros.iter().filter(|micros| u128::from(**micros) >= latency.as_micros()).count()
    }

    /// Awaits a call, and adds its result. Returns whether it has succeeded.
    pub async fn record(&mut self, call: impl Future<Output = Result<(), String>>) -> bool {
        let began = Instant::now();
        let result = call.await;
        self.add(began.elapsed(), result)
    }

    /// Adds the result of a call that has ended. Returns whether it has succeeded.
    pub fn add(&mut self, took: Duration, result: Result<(), String>) -> bool {
        match result {
            Ok(()) => {
                self.done += 1;
                self.micros.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
                true
            }
            Err(reason) => {
                self.failed += 1;
                self.reason.get_or_insert(reason);
                false
            }
        }
    }

    /// Adds another client's results.
    pub fn merge(&mut self, other: LoadResult) {
        self.done += other.done;
        self.failed += other.failed;
        self.reason = self.reason.take().or(other.reason);
        self.micros.extend(other.micros);
    }
}

/// Loads the servers for `time`.
pub async fn run(work: BenchWorkload, shape: LoadShape, servers: &Servers, time: Duration) -> LoadResult {
    let zipfian = Zipfian::new(if matches!(work, BenchWorkload::Ycsb(_)) { shape.keys } else { 1 });
    let (started, mut clients) = (Instant::now(), JoinSet::new());
    let until = started + time;
    let to = servers.channels.iter().cycle().zip(servers.addrs.iter().cycle());
    for (number, (channel, addr)) in (1u64..).zip(to.take(shape.clients)) {
        let (channel, mut keys) = (channel.clone(), Keys::new(number, shape.keys));
        match work {
            BenchWorkload::Echo => clients.spawn(repeat(until, move || {
                echo(channel.clone(), keys.draw(), vec![b'v'; VALUE_BYTES].into())
            })),
            BenchWorkload::LargeEcho => clients.spawn(repeat(until, move || {
                echo(channel.clone(), keys.draw(), Bytes::from_static(&LARGE_VALUE))
            })),
            BenchWorkload::Write => clients.spawn(repeat(until, move || write(channel.clone(), keys.draw()))),
            BenchWorkload::LargeWrite => {
                clients.spawn(repeat(until, move || large_write(channel.clone(), keys.below(LARGE_KEYS))))
            }
            BenchWorkload::Read => clients.spawn(repeat(until, move || read(channel.clone(), keys.draw()))),
            BenchWorkload::Cas => clients.spawn(repeat(until, move || {
                let request = TestAndSetRequest { key: keys.draw(), old: Some(value()), new: Some(value()) };
                let mut client = KvClient::new(channel.clone());
                async move { client.test_and_set(request).await.map(|_| ()).map_err(|s| s.to_string()) }
            })),
            BenchWorkload::Ycsb(mix) => {
                let zipfian = zipfian.clone();
                clients.spawn(repeat(until, move || {
                    mix.draw(&zipfian, &mut keys).run(channel.clone(), read, write)
                }))
            }
            BenchWorkload::Batch | BenchWorkload::BatchRead => clients.spawn(repeat(until, move || {
                let kind = |key| {
                    if work == BenchWorkload::Batch { Op::Put(write_of(key)) } else { Op::Get(read_of(key)) }
                };
                let operations = (0..BATCH).map(|_| Operation::from(kind(keys.draw()))).collect();
                batch(KvClient::new(channel.clone()), BatchRequest { operations })
            })),
            BenchWorkload::ErlangWrite => clients.spawn(erlang_writes(addr.ip(), keys, until)),
            BenchWorkload::JsonWrite | BenchWorkload::JsonRead => {
                let body = if work == BenchWorkload::JsonRead { json_rpc::read } else { json_rpc::write };
                clients.spawn(json_calls(*addr, servers.secure.clone(), body, keys, until))
            }
        };
    }
    gather(clients, started).await
}

/// Waits for all clients, and adds up their results.
pub async fn gather(clients: JoinSet<LoadResult>, started: Instant) -> LoadResult {
    let mut sum = LoadResult::default();
    clients.join_all().await.into_iter().for_each(|one| sum.merge(one));
    sum.elapsed = started.elapsed();
    sum
}

async fn echo(channel: Channel, key: String, value: Bytes) -> Result<(), String> {
    EchoClient::new(channel).echo(EchoMessage { key, value }).await.map(|_| ()).map_err(|s| s.to_string())
}

/// Writes a key.
pub async fn write(channel: Channel, key: String) -> Result<(), String> {
    KvClient::new(channel).put(write_of(key)).await.map(|_| ()).map_err(|s| s.to_string())
}

async fn large_write(channel: Channel, number: u32) -> Result<(), String> {
    let value = Some(Value { kind: Some(Kind::BytesValue(Bytes::from_static(&LARGE_VALUE))) });
    let request = PutRequest { key: format!("large-{number}"), value, ..Default::default() };
    KvClient::new(channel).put(request).await.map(|_| ()).map_err(|s| s.to_string())
}

/// Reads a key.
pub async fn read(channel: Channel, key: String) -> Result<(), String> {
    KvClient::new(channel).get(read_of(key)).await.map(|_| ()).map_err(|s| s.to_string())
}

async fn json_calls(
    addr: SocketAddr,
    secure: Option<Arc<ClientConfig>>,
    body: fn(&str) -> String,
    mut keys: Keys,
    until: Instant,
) -> LoadResult {
    let connection = match Connection::open(addr, secure).await {
        Ok(connection) => tokio::sync::Mutex::new(connection),
        Err(reason) => return LoadResult::failed_to_start(reason),
    };
    repeat(until, || {
        let (connection, body) = (&connection, body(&keys.draw()));
        async move { json_rpc::call(&mut *connection.lock().await, &body).await }
    })
    .await
}

async fn erlang_writes(ip: IpAddr, mut keys: Keys, until: Instant) -> LoadResult {
    let connection = match ErlangConnection::open(ip).await {
        Ok(connection) => tokio::sync::Mutex::new(connection),
        Err(reason) => return LoadResult::failed_to_start(reason),
    };
    repeat(until, || {
        let (connection, key) = (&connection, keys.draw());
        async move { connection.lock().await.write(&key).await }
    })
    .await
}

/// A batch has succeeded if all of its operations have.
pub async fn batch(mut client: KvClient<Channel>, request: BatchRequest) -> Result<(), String> {
    let answer = client.batch(request).await.map_err(|s| s.to_string())?.into_inner();
    match answer.results.into_iter().find(|r| !matches!(r.kind, Some(Done::Put(_) | Done::Get(_)))) {
        Some(other) => Err(format!("{other:?}")),
        None => Ok(()),
    }
}

/// Writes every key once.
pub async fn preload(keys: u32, shape: LoadShape, servers: &Servers) -> Result<(), String> {
    let mut clients = JoinSet::new();
    for (number, channel) in (0u32..).zip(servers.channels.iter().cycle().take(shape.clients)) {
        let mut client = KvClient::new(channel.clone());
        clients.spawn(async move {
            let step = usize::try_from(keys).unwrap_or(usize::MAX).min(shape.clients);
            for i in (number..keys).step_by(step) {
                client.put(write_of(key_text(i))).await.map_err(|s| format!("preloading: {s}"))?;
            }
            Ok::<(), String>(())
        });
    }
    while let Some(one) = clients.join_next().await {
        one.map_err(|e| format!("preloading: {e}"))??;
    }
    Ok(())
}

fn value() -> Value {
    Value { kind: Some(Kind::BytesValue(vec![b'v'; VALUE_BYTES].into())) }
}

fn read_of(key: String) -> GetRequest {
    GetRequest { key, stale: None, omit_value: false }
}

/// The request that writes a key.
pub fn write_of(key: String) -> PutRequest {
    PutRequest { key, value: Some(value()), ..Default::default() }
}

/// Repeats `call` until the given time.
pub async fn repeat<F>(until: Instant, mut call: impl FnMut() -> F) -> LoadResult
where
    F: Future<Output = Result<(), String>>,
{
    let mut outcome = LoadResult::default();
    loadgen::closed_loop(until.into(), || Some(call()), |took, result| outcome.add(took, result)).await;
    outcome
}
