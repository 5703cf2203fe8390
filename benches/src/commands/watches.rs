//! Watches of every change on a durable ring: their delay compared with etcd's, their catching up, and the
//! cost of idle ones.

use benches::closed_loop::Servers;
use benches::etcd_calls::first_read;
use benches::report::{median, rounded};
use benches::usage::CpuClock;
use benches::{VALUE_BYTES, durable_ring, etcd_cluster, key_text, runtime, value};
use clap::value_parser;
use client::{ChangeWatch, Client, Start, v1};
use harness::binary::scratch;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_stream::StreamExt;

/// The pause between an event and the next write.
const PAUSE: Duration = Duration::from_millis(10);
/// A watcher gets a response without events about this often, so the idle CPU time is measured over two such
/// periods.
const IDLE_TIME: Duration = Duration::from_millis(6500);
const WRITERS: u32 = 256;
/// The watchers that share one connection.
const STREAMS: u32 = 50;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The single writes of each measurement
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(1..))]
    writes: u32,
    /// The writes that a consumer catches up with
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    backlog: u32,
    /// The larger number of watchers
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..10_000))]
    watchers: u32,
    /// The larger number of collections
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    collections: u32,
    /// Rounds of each measurement; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..100))]
    rounds: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

/// Waits for this many events.
pub(super) async fn receive(watch: &mut ChangeWatch, mut events: usize) -> Res<()> {
    while events > 0 {
        events = events.saturating_sub(watch.next().await.map_err(text)?.events.len());
    }
    Ok(())
}

/// The median time of some steps in ms.
pub(super) async fn delay_ms(writes: u32, mut step: impl AsyncFnMut(u32) -> Res<()>) -> Res<f64> {
    let mut times = Vec::new();
    for number in 0..writes {
        let began = Instant::now();
        step(number).await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        sleep(PAUSE).await;
    }
    Ok(median(times))
}

async fn own_delay_ms(kv: &Client, writes: u32) -> Res<f64> {
    let mut watch = kv.watch_changes("h/delay/").start().await.map_err(text)?;
    delay_ms(writes, async |number| {
        let put = async { kv.put(&format!("h/delay/{number}"), value()).await.map_err(text) };
        tokio::try_join!(put, receive(&mut watch, 1)).map(drop)
    })
    .await
}

/// The watcher and the writer each use the members in turn, as kvnode's partitions are led by all nodes.
async fn etcd_delay_ms(addrs: &[SocketAddr], writes: u32) -> Res<f64> {
    let mut medians = Vec::new();
    for addr in addrs {
        let channel = Servers::connect(vec![*addr], 1, None).await?.channels()[0].clone();
        let create =
            WatchCreateRequest { key: "key-".into(), range_end: "key.".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut stream = WatchClient::new(channel.clone()).watch(requests).await.map_err(text)?.into_inner();
        stream.message().await.map_err(text)?;
        let mut kv = KvClient::new(channel);
        let step = async |number| {
            let put = PutRequest {
                key: key_text(number).into(),
                value: vec![b'v'; VALUE_BYTES].into(),
                ..Default::default()
            };
            tokio::try_join!(kv.put(put), stream.message()).map(drop).map_err(text)
        };
        medians.push(delay_ms(writes.div_ceil(3), step).await?);
    }
    Ok(median(medians))
}

/// Makes a call for each number, many at a time.
pub(super) async fn in_parallel<F>(kv: &Client, count: u32, call: fn(Client, u32) -> F) -> Res<()>
where
    F: Future<Output = Res<()>> + Send + 'static,
{
    let mut writers = JoinSet::new();
    for first in 0..WRITERS {
        let kv = kv.clone();
        writers.spawn(async move {
            let mut number = first;
            while number < count {
                call(kv.clone(), number).await?;
                number += WRITERS;
            }
            Ok::<(), String>(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

/// The rates at which a consumer catches up, and at which the ring has written those changes.
async fn catching_up(kv: &Client, backlog: u32) -> Res<[f64; 2]> {
    let position = kv.watch_changes("h/backlog/").start().await.map_err(text)?.position().to_vec();
    let began = Instant::now();
    in_parallel(kv, backlog, |kv, number| async move {
        kv.put(&format!("h/backlog/{number}"), value()).await.map(drop).map_err(text)
    })
    .await?;
    let (writing, began) = (began.elapsed(), Instant::now());
    let mut watch = kv.watch_changes("h/backlog/").resume([position]).start().await.map_err(text)?;
    receive(&mut watch, usize::try_from(backlog).map_err(text)?).await?;
    Ok([began.elapsed(), writing].map(|time| f64::from(backlog) / time.as_secs_f64()))
}

/// The nodes' CPU time for each step in µs, without what they use when idle.
async fn cost_us(ring: &Ring, writes: u32, mut step: impl AsyncFnMut(u32) -> Res<()>) -> Res<f64> {
    let (clock, pids) = (CpuClock::new()?, ring.pids());
    let now = || clock.cpu_time(&pids).map(|cpu| (cpu.as_secs_f64(), Instant::now()));
    sleep(Duration::from_secs(1)).await;
    let (idle_cpu, idle_began) = now()?;
    sleep(IDLE_TIME).await;
    let (cpu, began) = now()?;
    for number in 0..writes {
        step(number).await?;
        sleep(PAUSE).await;
    }
    let (end_cpu, ended) = now()?;
    let idle_rate = (cpu - idle_cpu) / (began - idle_began).as_secs_f64();
    Ok((end_cpu - cpu - idle_rate * (ended - began).as_secs_f64()) * 1e6 / f64::from(writes))
}

/// The cost of a write that wakes one of these watchers, which all use one node.
async fn cost_beside_watchers(
    ring: &Ring,
    kv: &Client,
    writes: u32,
    count: u32,
    is_lossless: bool,
) -> Res<f64> {
    let prefix = |number: u32| format!("h/user/{number:04}/");
    let ((woken, mut wakes), mut watchers) = (mpsc::unbounded_channel(), JoinSet::<Res<()>>::new());
    let mut client = kv.clone();
    for number in 0..count {
        if number % STREAMS == 0 {
            client = ring.client([0]).route_to_leader(false).connect().await.map_err(text)?;
        }
        let woken = woken.clone();
        if is_lossless {
            let mut watch = client.watch_changes(&prefix(number)).start().await.map_err(text)?;
            watchers.spawn(async move {
                loop {
                    woken.send(receive(&mut watch, 1).await).map_err(text)?;
                }
            });
        } else {
            let mut watch = client.watch_keys(&prefix(number), None, Start::Now).await.map_err(text)?;
            watchers.spawn(async move {
                loop {
                    match watch.next().await {
                        Ok(changes) if changes.events.is_empty() => {}
                        changes => woken.send(changes.map(drop).map_err(text)).map_err(text)?,
                    }
                }
            });
        }
    }
    cost_us(ring, writes, async |number| {
        kv.put(&format!("{}{number}", prefix(number * 7 % count)), value()).await.map_err(text)?;
        wakes.recv().await.unwrap_or_else(|| Err("the watchers have ended".to_owned()))
    })
    .await
}

/// The cost of a write to one of the collections with a prefix, while one watch follows them all.
async fn cost_beside_collections(ring: &Ring, kv: &Client, writes: u32, prefix: &str) -> Res<f64> {
    let mut watch = kv.watch_changes(prefix).collections().start().await.map_err(text)?;
    cost_us(ring, writes, async |number| {
        kv.collection(&format!("{prefix}{}", number % 10)).put("k", &value()).await.map_err(text)?;
        receive(&mut watch, 1).await
    })
    .await
}

/// Prints the medians of two figures that were measured in turns, and their ratio.
pub(super) async fn row(what: &str, rounds: u32, mut measure: impl AsyncFnMut() -> Res<[f64; 2]>) -> Res<()> {
    let mut all = Vec::new();
    for _ in 0..rounds {
        all.push(measure().await?);
    }
    let [first, second] = [0, 1].map(|side: usize| median(all.iter().map(|pair| pair[side]).collect()));
    println!("| {what} | {} | {} | {:.2} |", rounded(first), rounded(second), first / second);
    Ok(())
}

async fn measure_all(settings: &Settings, ring: &Ring, etcd: &[SocketAddr]) -> Res<()> {
    let Settings { writes, backlog, watchers, collections, rounds } = *settings;
    let kv = &ring.client(0..3).connect().await.map_err(text)?;
    for collections in [false, true] {
        let (retention_milliseconds, max_bytes) = (3_600_000, 256 << 20);
        let rule =
            v1::HistoryRule { prefix: "h/".to_owned(), collections, retention_milliseconds, max_bytes };
        kv.keep_history(&rule).await.map_err(text)?;
    }
    first_read(etcd, "key").await?;
    println!("| measurement | first | second | ratio |\n|---|--:|--:|--:|");
    let delays = async || Ok([own_delay_ms(kv, writes).await?, etcd_delay_ms(etcd, writes).await?]);
    row("median ms from a put to its event: kvnode, etcd", rounds, delays).await?;
    for (kind, is_lossless) in [("every change", true), ("the latest values", false)] {
        let cost = async |count| cost_beside_watchers(ring, kv, writes, count, is_lossless).await;
        let what = format!("CPU µs of a write beside watchers of {kind}: {watchers}, 10");
        row(&what, rounds, async || Ok([cost(watchers).await?, cost(10).await?])).await?;
    }
    in_parallel(kv, collections, |kv, number| async move {
        kv.collection(&format!("h/many/{number}")).put("k", &value()).await.map(drop).map_err(text)
    })
    .await?;
    let cost = async |prefix: &str| cost_beside_collections(ring, kv, writes, prefix).await;
    let what = format!("CPU µs of a write beside a watch of collections: {collections}, 10");
    row(&what, rounds, async || Ok([cost("h/many/").await?, cost("h/few/").await?])).await?;
    row("changes per second: catching up, writing", rounds, async || catching_up(kv, backlog).await).await
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let folder = scratch("watches")?;
    let (ring, etcd) = (durable_ring(&folder, &[])?, etcd_cluster(&folder)?);
    runtime()?.block_on(measure_all(settings, &ring, &etcd.client_addrs()))
}
