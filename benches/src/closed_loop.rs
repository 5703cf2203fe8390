//! A closed-loop load generator: a fixed number of clients, each with one call in flight, for a given time.

use crate::echo::wire::EchoMessage;
use crate::echo::wire::echo_client::EchoClient;
use crate::erlang_rpc::ErlangConnection;
use crate::json_rpc::{self, Connection};
use crate::secure::Connector;
use crate::{VALUE_BYTES, key_text};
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
}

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
    let started = Instant::now();
    let until = started + time;
    let mut clients = tokio::task::JoinSet::new();
    let to = servers.channels.iter().cycle().zip(servers.addrs.iter().cycle());
    for (number, (channel, addr)) in (1u64..).zip(to.take(shape.clients)) {
        let mut keys = Keys::new(number, shape.keys);
        let kv = KvClient::new(channel.clone());
        match work {
            BenchWorkload::Echo => {
                let client = EchoClient::new(channel.clone());
                clients.spawn(repeat(until, move || {
                    let message = EchoMessage { key: keys.draw(), value: vec![b'v'; VALUE_BYTES].into() };
                    let mut client = client.clone();
                    async move { client.echo(message).await.map(|_| ()).map_err(|s| s.to_string()) }
                }));
            }
            BenchWorkload::Write => {
                clients.spawn(repeat(until, move || {
                    let request = write_of(keys.draw());
                    let mut client = kv.clone();
                    async move { client.put(request).await.map(|_| ()).map_err(|s| s.to_string()) }
                }));
            }
            BenchWorkload::Read => {
                clients.spawn(repeat(until, move || {
                    let request = GetRequest { key: keys.draw() };
                    let mut client = kv.clone();
                    async move { client.get(request).await.map(|_| ()).map_err(|s| s.to_string()) }
                }));
            }
            BenchWorkload::Cas => {
                clients.spawn(repeat(until, move || {
                    let request =
                        TestAndSetRequest { key: keys.draw(), old: Some(value()), new: Some(value()) };
                    let mut client = kv.clone();
                    async move { client.test_and_set(request).await.map(|_| ()).map_err(|s| s.to_string()) }
                }));
            }
            BenchWorkload::Batch | BenchWorkload::BatchRead => {
                clients.spawn(repeat(until, move || {
                    let kind = |key| {
                        if work == BenchWorkload::Batch {
                            Op::Put(write_of(key))
                        } else {
                            Op::Get(GetRequest { key })
                        }
                    };
                    let operation = |key| Operation { kind: Some(kind(key)) };
                    let operations = (0..BATCH).map(|_| operation(keys.draw())).collect();
                    batch(kv.clone(), BatchRequest { operations })
                }));
            }
            BenchWorkload::ErlangWrite => _ = clients.spawn(erlang_writes(addr.ip(), keys, until)),
            BenchWorkload::JsonWrite | BenchWorkload::JsonRead => {
                let (addr, secure) = (*addr, servers.secure.clone());
                clients.spawn(async move {
                    let connection = match Connection::open(addr, secure).await {
                        Ok(connection) => connection,
                        Err(reason) => return LoadResult::failed_to_start(reason),
                    };
                    let connection = std::sync::Arc::new(tokio::sync::Mutex::new(connection));
                    repeat(until, move || {
                        let key = keys.draw();
                        let body = if work == BenchWorkload::JsonRead {
                            json_rpc::read(&key)
                        } else {
                            json_rpc::write(&key)
                        };
                        let connection = std::sync::Arc::clone(&connection);
                        async move { connection.lock().await.call(&body).await }
                    })
                    .await
                });
            }
        }
    }
    let mut sum = LoadResult::default();
    while let Some(one) = clients.join_next().await {
        sum.merge(one.unwrap_or_default());
    }
    sum.elapsed = started.elapsed();
    sum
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
async fn batch(mut client: KvClient<Channel>, request: BatchRequest) -> Result<(), String> {
    let answer = client.batch(request).await.map_err(|s| s.to_string())?.into_inner();
    match answer.results.into_iter().find(|r| !matches!(r.kind, Some(Done::Put(_) | Done::Get(_)))) {
        Some(other) => Err(format!("{other:?}")),
        None => Ok(()),
    }
}

/// Writes every key once.
pub async fn preload(keys: u32, shape: LoadShape, servers: &Servers) -> Result<(), String> {
    let mut clients = tokio::task::JoinSet::new();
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

fn write_of(key: String) -> PutRequest {
    PutRequest { key, value: Some(value()), ..Default::default() }
}

/// Repeats `call` until the given time.
pub async fn repeat<F>(until: Instant, mut call: impl FnMut() -> F) -> LoadResult
where
    F: Future<Output = Result<(), String>>,
{
    let mut outcome = LoadResult::default();
    let mut now = Instant::now();
    while now < until {
        let answer = call().await;
        let after = Instant::now();
        match answer {
            Ok(()) => {
                outcome.done += 1;
                outcome.micros.push(u32::try_from((after - now).as_micros()).unwrap_or(u32::MAX));
            }
            Err(reason) => {
                outcome.failed += 1;
                outcome.reason.get_or_insert(reason);
                // Back off, so that immediate failures do not cause a busy loop.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        now = after;
    }
    outcome
}

/// Keys drawn uniformly, the same ones in every run.
#[derive(Debug)]
pub struct Keys {
    state: u64,
    count: u32,
}

impl Keys {
    /// Creates a generator over `count` keys.
    pub fn new(seed: u64, count: u32) -> Keys {
        Keys { state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1, count: count.max(1) }
    }

    /// Draws the next key.
    pub fn draw(&mut self) -> String {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        key_text(u32::try_from(self.state % u64::from(self.count)).unwrap_or(0))
    }
}
