//! The cost of extreme loads for a node and its other clients: a collection of ten million keys, ten thousand
//! watchers, and as many watchers that never read their events.
//!
//! Starts one node. A background client repeatedly writes a small key; its latency shows the impact on
//! others.

use benches::usage::resident_bytes;
use client::{Client, Collection, Edit, Range, Span, Value};
use harness::process::Node;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

/// Keys per edit, and the number of concurrent writers.
const BATCH: u32 = 1000;
const WRITERS: u32 = 4;
/// The collection that the etcd API serves.
const COLLECTION: &str = "etcd";
/// The watchers need several connections, because a node limits the streams on each.
const CONNECTIONS: u32 = 10;
/// The number of events while the watchers read, and while they do not.
const EVENTS: u32 = 100;
const UNREAD_EVENTS: u32 = 10_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Keys of the collection
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u32).range(1000..))]
    keys: u32,
    /// Number of watchers
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1000..))]
    watchers: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

fn key(n: u32) -> String {
    format!("key/{n:08}")
}

/// The background client and its latencies.
struct BackgroundClient {
    waits: Arc<Mutex<Vec<Duration>>>,
    pid: u32,
}

impl BackgroundClient {
    fn begin(kv: Client, pid: u32) -> BackgroundClient {
        let waits = Arc::<Mutex<Vec<Duration>>>::default();
        let all = Arc::clone(&waits);
        tokio::spawn(async move {
            loop {
                let began = Instant::now();
                if let Err(e) = kv.put("small", Value::string("v")).await {
                    eprintln!("a small write failed: {e}");
                }
                all.lock().await.push(began.elapsed());
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        BackgroundClient { waits, pid }
    }

    /// Runs `act` and prints its cost.
    async fn during<T>(&self, name: &str, act: impl Future<Output = Res<T>>) -> Res<T> {
        self.waits.lock().await.clear();
        let began = Instant::now();
        let done = act.await?;
        let took = began.elapsed();
        let mut waits = core::mem::take(&mut *self.waits.lock().await);
        waits.sort_unstable();
        let at = |share: usize| {
            waits.get(waits.len().saturating_sub(1) * share / 1000).copied().unwrap_or_default()
        };
        let mib = resident_bytes(&[self.pid])? >> 20;
        println!("| {name} | {took:.2?} | {mib} MiB | {:.2?} | {:.2?} |", at(990), at(1000));
        Ok(done)
    }
}

async fn pause(seconds: u64) -> Res<()> {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    Ok(())
}

async fn preload(all: &Collection, keys: u32) -> Res<()> {
    let mut writers = JoinSet::new();
    for first in 0..WRITERS {
        let all = all.clone();
        writers.spawn(async move {
            let value = Value::bytes(&[b'v'; 32]);
            for batch in (first * BATCH..keys).step_by(usize::try_from(WRITERS * BATCH).map_err(text)?) {
                let put = |edit: Edit, n| edit.put(&key(n), &value);
                all.edit((batch..keys.min(batch + BATCH)).fold(Edit::new(), put)).await.map_err(text)?;
            }
            Res::Ok(())
        });
    }
    while let Some(done) = writers.join_next().await {
        done.map_err(text)??;
    }
    Ok(())
}

/// Reads all keys page by page.
async fn read_all(all: &Collection) -> Res<u64> {
    let (mut last, mut seen) = (String::new(), 0);
    loop {
        let range = Range::of(Span::all()).after(&last).limit(10_000);
        let page = all.range(range).await.map_err(text)?;
        seen += u64::try_from(page.items.len()).map_err(text)?;
        match page.items.last() {
            Some(item) if page.is_more => last.clone_from(&item.key),
            _ => return Ok(seen),
        }
    }
}

/// Opens `streams` streams, each with `watchers` watches on one key.
async fn watch(channel: &Channel, streams: u32, watchers: u32) -> Res<Vec<Streaming<WatchResponse>>> {
    let mut all = Vec::new();
    for _ in 0..streams {
        let (requests, request_rx) = mpsc::channel(usize::try_from(watchers).map_err(text)?);
        for _ in 0..watchers {
            let create = WatchCreateRequest { key: "watched".into(), ..Default::default() };
            requests
                .send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
                .await
                .map_err(text)?;
        }
        let answers = WatchClient::new(channel.clone()).watch(ReceiverStream::new(request_rx)).await;
        let mut answers = answers.map_err(text)?.into_inner();
        for _ in 0..watchers {
            answers.message().await.map_err(text)?;
        }
        // Closing the request side does not end the stream.
        all.push(answers);
    }
    Ok(all)
}

async fn watch_all(channels: &[Channel], streams: u32, watchers: u32) -> Res<Vec<Streaming<WatchResponse>>> {
    let mut opening = JoinSet::new();
    for channel in channels {
        let (channel, n) = (channel.clone(), streams / CONNECTIONS);
        opening.spawn(async move { watch(&channel, n, watchers).await });
    }
    let mut all = Vec::new();
    while let Some(some) = opening.join_next().await {
        all.extend(some.map_err(text)??);
    }
    Ok(all)
}

/// Repeatedly writes the watched key, each time after all watchers have received the previous event.
async fn publish_and_receive(
    all: &Collection,
    streams: &mut [Streaming<WatchResponse>],
    watchers: u32,
) -> Res<()> {
    for _ in 0..EVENTS {
        all.put("watched", &Value::string("now")).await.map_err(text)?;
        for stream in &mut *streams {
            let mut received = 0;
            while received < watchers {
                let answer = stream.message().await.map_err(text)?.ok_or("a stream has ended")?;
                received += u32::try_from(answer.events.len()).map_err(text)?;
            }
        }
    }
    Ok(())
}

async fn publish_unread(all: &Collection) -> Res<()> {
    for _ in 0..UNREAD_EVENTS {
        all.put("watched", &Value::bytes(&[b'v'; 1000])).await.map_err(text)?;
    }
    Ok(())
}

async fn run_steps(node: &Node, keys: u32, watchers: u32) -> Res<()> {
    let at = format!("http://{}", node.endpoint());
    let kv = Client::connect([at.clone()]).await.map_err(text)?;
    let all = kv.collection(COLLECTION);
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS {
        channels.push(Endpoint::from_shared(at.clone()).map_err(text)?.connect().await.map_err(text)?);
    }
    let first = channels.first().ok_or("there is no connection")?.clone();
    let other = BackgroundClient::begin(Client::connect([at]).await.map_err(text)?, node.pid());
    println!("| | time | node memory | background write latency, p99 | max |\n|---|---|---|---|---|");
    other.during("nothing", pause(3)).await?;

    other.during(&format!("writing {keys} keys"), preload(&all, keys)).await?;
    let everything = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let full_range = async {
        let mut kv = KvClient::new(first).max_decoding_message_size(usize::MAX);
        let answer = kv.range(everything).await;
        Ok(answer.map_or_else(
            |e| format!("refused, {:?}", e.code()),
            |r| format!("{} keys", r.into_inner().kvs.len()),
        ))
    };
    let outcome = other.during("a range of everything", full_range).await?;
    println!("|   … which is answered: {outcome} | | | | |");
    let counted = async { Ok(all.range(Range::of(Span::all()).count_only()).await.map_err(text)?.count) };
    let count = other.during("counting them", counted).await?;
    let seen = other.during("reading them by pages of 10000", read_all(&all)).await?;
    if (count, seen) != (keys.into(), keys.into()) {
        return Err(format!("{count} keys were counted, and {seen} seen"));
    }
    let compact = async {
        let now = all.put("watched", &Value::string("now")).await.map_err(text)?;
        all.compact(now).await.map_err(text)?;
        // Compaction proceeds incrementally after the response.
        pause(5).await
    };
    other.during("compacting their history, plus 5 s", compact).await?;

    for (streams, each) in [(watchers / 100, 100), (watchers, 1)] {
        let name = format!("{watchers} watchers on {streams} streams");
        let mut open = other.during(&name, watch_all(&channels, streams, each)).await?;
        other
            .during(&format!("{EVENTS} events for each of them"), publish_and_receive(&all, &mut open, each))
            .await?;
        other
            .during(&format!("{UNREAD_EVENTS} events that none of them reads"), publish_unread(&all))
            .await?;
    }
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let nodes = Ring::processes(1).start_nodes()?;
    benches::runtime()?.block_on(run_steps(&nodes[0], settings.keys, settings.watchers))
}
