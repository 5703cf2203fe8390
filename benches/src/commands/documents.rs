//! Finds with and without an index, compared with listing the same documents from etcd, and what they cost
//! other clients.
//!
//! The documents are JSON text. Each value of their field `city` occurs a hundred times.

use benches::closed_loop::{LoadResult, Servers, gather, repeat};
use benches::etcd_calls::preload;
use benches::keys::Keys;
use benches::metrics::settled;
use benches::report::{measure, median, rounded};
use benches::{etcd_cluster, key_text, runtime};
use clap::value_parser;
use client::{Client, Filter, Find, Value, v1};
use harness::binary::scratch;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::kv_client::KvClient as EtcdClient;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest};
use proto::v1::kv_client::KvClient;
use std::fmt::Display;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

const DOCUMENT_BYTES: usize = 300;
const MATCHES: usize = 100;
/// The documents of one city are scattered over this many consecutive keys.
const BLOCK: u32 = 100_000;
const CITIES_PER_BLOCK: u32 = 1000;
const PREFIX: &str = "key-";
/// etcd's API writes to this collection.
const SPACES: [(&str, Option<&str>); 2] = [("plain keys", None), ("a collection", Some("etcd"))];
const ETCD_PAGE_KEYS: i64 = 10_000;
const WRITERS: u64 = 64;
/// The other client's pause between two calls.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The numbers of documents, in hundreds of thousands and in ascending order
    #[arg(long, value_delimiter = ',', default_value = "1,10", value_parser = value_parser!(u32).range(1..))]
    sizes: Vec<u32>,
    /// Length of a round of writes, or of the other client's calls
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each measurement; the tables have their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..100))]
    rounds: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

/// Half of the document comes before the field that is searched.
fn document(number: u32, city: u32) -> String {
    let start = format!(
        r#"{{"id":{number},"name":"user {number}","tags":["staff","oncall"],"address":{{"street":"Main Street {number}","zip":"0150"}},"active":true,"age":{},"city":"city-{city}","notes":""#,
        number % 80
    );
    format!("{start:x<width$}\"}}", width = DOCUMENT_BYTES - 2)
}

fn initial_document(key: &str) -> String {
    let number: u32 = key.trim_start_matches(PREFIX).parse().unwrap_or(0);
    document(number, number / BLOCK * CITIES_PER_BLOCK + number % CITIES_PER_BLOCK)
}

fn etcd_put(key: String) -> PutRequest {
    PutRequest { value: initial_document(&key).into(), key: key.into(), ..Default::default() }
}

fn plain_put(key: String, document: &str) -> v1::PutRequest {
    v1::PutRequest {
        key,
        value: Some(proto::client_api::value_to_wire(&Value::string(document))),
        ..Default::default()
    }
}

async fn preload_plain(servers: &Servers, numbers: Range<u32>) -> Res<()> {
    let (mut clients, channels) = (JoinSet::new(), servers.channels());
    for (turn, channel) in channels.iter().enumerate() {
        let (mut kv, firsts) =
            (KvClient::new(channel.clone()), numbers.clone().step_by(100).skip(turn).step_by(channels.len()));
        clients.spawn(async move {
            let put = |key: String| {
                v1::Operation::from(v1::operation::Kind::Put(plain_put(key.clone(), &initial_document(&key))))
            };
            for first in firsts {
                let operations = (first..first + 100).map(key_text).map(put).collect();
                kv.batch(v1::BatchRequest { operations }).await.map_err(text)?;
            }
            Ok(())
        });
    }
    clients.join_all().await.into_iter().collect()
}

fn expect_matches(found: usize) -> Res<()> {
    if found == MATCHES { Ok(()) } else { Err(format!("{found} documents were found")) }
}

/// Finds all documents of a city. Returns whether every partition used the index.
async fn find(kv: &Client, collection: Option<&str>, city: u32) -> Res<bool> {
    let filter = Filter::new("city == $city").bind("city", &Value::string(&format!("city-{city}")));
    let (mut next, mut found, mut scans) = (Some(Find::prefix(PREFIX).filter(filter)), 0, 0);
    while let Some(find) = next {
        let page = match collection {
            Some(name) => kv.collection(name).find(&find).await,
            None => kv.find(&find).await,
        };
        let page = page.map_err(text)?;
        (next, found, scans) = (page.next, found + page.documents.len(), scans + page.plan.scans);
    }
    expect_matches(found).map(|()| scans == 0)
}

/// Lists all documents. It filters them as a replica does, which takes less time than parsing them.
async fn list_and_filter(etcd: &Servers, city: u32) -> Res<()> {
    let source = filter::FilterSource::new(&format!(r#"city == "city-{city}""#));
    let filter = filter::Filter::compile(&source).map_err(|e| e.problem)?;
    let mut kv = EtcdClient::new(etcd.channels()[0].clone()).max_decoding_message_size(usize::MAX);
    let (mut key, mut found) = (PREFIX.as_bytes().to_vec(), 0);
    loop {
        let range = RangeRequest {
            key: key.into(),
            range_end: "key.".into(),
            limit: ETCD_PAGE_KEYS,
            ..Default::default()
        };
        let page = kv.range(range).await.map_err(text)?.into_inner();
        found += page.kvs.iter().filter(|item| filter.matches(&Value::bytes(&item.value))).count();
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => key = [&last.key[..], b"\0"].concat(),
            None => return expect_matches(found),
        }
    }
}

/// The median time of a call in ms.
async fn time_ms<T>(rounds: u32, call: impl AsyncFn(u32) -> Res<T>) -> Res<f64> {
    let mut times = Vec::new();
    for round in 0..rounds {
        let began = Instant::now();
        call(round).await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(times))
}

fn index(collection: Option<&str>) -> v1::Index {
    v1::Index {
        collection: collection.unwrap_or_default().to_owned(),
        prefix: PREFIX.to_owned(),
        field: "city".to_owned(),
    }
}

/// Adds the index or removes it, and waits until finds show that. The followers then get time to do the same.
async fn set_index(kv: &Client, collection: Option<&str>, exists: bool) -> Res<()> {
    let index = index(collection);
    if exists { kv.add_index(&index).await } else { kv.remove_index(&index).await }.map_err(text)?;
    while find(kv, collection, 0).await? != exists {}
    sleep(Duration::from_secs(3)).await;
    Ok(())
}

/// The p99 in ms of a client that writes and reads a key in turn. It has its own thread and connections.
async fn other_p99_ms(ring: &Ring, time: Duration) -> Res<f64> {
    let endpoints = ring.endpoints();
    let calls = async move {
        let (kv, mut result, began) =
            (Client::connect(endpoints).await.map_err(text)?, LoadResult::default(), Instant::now());
        while began.elapsed() < time {
            let key = format!("other-{}", result.done % 64);
            result.record(async { kv.put(&key, Value::int(1)).await.map(drop).map_err(text) }).await;
            result.record(async { kv.get(&key).await.map(drop).map_err(text) }).await;
            sleep(PAUSE).await;
        }
        result.reason.clone().map_or(Ok(result.latency(990).as_secs_f64() * 1e3), Err)
    };
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?.block_on(calls);
    tokio::task::spawn_blocking(run).await.map_err(text)?
}

async fn compare_finds(settings: &Settings) -> Res<()> {
    let (ring, cluster) = (settled(Ring::processes(3).start()?)?, etcd_cluster(&scratch("documents")?)?);
    cluster.wait_healthy()?;
    let own = Servers::connect(ring.client_addrs(), 8, None).await?;
    let etcd = Servers::connect(cluster.client_addrs(), 8, None).await?;
    let (kv, time) =
        (Client::connect(ring.endpoints()).await.map_err(text)?, Duration::from_secs(settings.seconds));
    println!(
        "| documents | in | etcd, ms | scan, ms | with an index, ms | another client's p99: idle, ms | beside scans, ms | scan beside it, ms |"
    );
    println!("|--:|---|--:|--:|--:|--:|--:|--:|");
    let mut loaded = 0;
    for count in settings.sizes.iter().map(|size| size * BLOCK) {
        preload(&etcd, loaded..count, etcd_put).await?;
        let listed = time_ms(settings.rounds, async |city| list_and_filter(&etcd, city).await).await?;
        preload(&own, loaded..count, etcd_put).await?;
        preload_plain(&own, loaded..count).await?;
        loaded = count;
        for (label, space) in SPACES {
            set_index(&kv, space, true).await?;
            let indexed = time_ms(settings.rounds * 10, async |city| find(&kv, space, city).await).await?;
            set_index(&kv, space, false).await?;
            let scan = time_ms(settings.rounds, async |city| find(&kv, space, city).await).await?;
            let (mut idle, mut disturbed) = (Vec::new(), Vec::new());
            for _ in 0..settings.rounds {
                idle.push(other_p99_ms(&ring, time).await?);
                let scans = async { while find(&kv, space, 0).await.is_ok() {} };
                tokio::select! {
                    p99 = other_p99_ms(&ring, time) => disturbed.push(p99?),
                    () = scans => return Err("a scan failed".to_owned()),
                }
                sleep(Duration::from_secs(1)).await;
            }
            let shared = time_ms(settings.rounds, async |city| find(&kv, space, city).await);
            let writes = async {
                while kv.put("other-0", Value::int(1)).await.is_ok() {
                    sleep(PAUSE).await;
                }
            };
            let shared = tokio::select! {
                time = shared => time?,
                () = writes => return Err("a write failed".to_owned()),
            };
            let figures = [listed, scan, indexed, median(idle), median(disturbed), shared].map(rounded);
            println!("| {count} | {label} | {} |", figures.join(" | "));
        }
    }
    Ok(())
}

/// Overwrites random documents, and changes their cities.
async fn write_documents(servers: &Servers, seed: u64, time: Duration) -> LoadResult {
    let (started, mut clients) = (Instant::now(), JoinSet::new());
    for (number, channel) in (1..=WRITERS).zip(servers.channels().iter().cycle()) {
        let (kv, mut keys) = (KvClient::new(channel.clone()), Keys::new(seed * WRITERS + number, BLOCK));
        clients.spawn(repeat(started + time, move || {
            let (mut kv, request) =
                (kv.clone(), plain_put(keys.draw(), &document(0, keys.below(CITIES_PER_BLOCK))));
            async move { kv.put(request).await.map(drop).map_err(text) }
        }));
    }
    gather(clients, started).await
}

/// Loads a ring with an index and one without at once, so that they share the machine's noise.
async fn compare_writes(settings: &Settings) -> Res<()> {
    let (rings, mut servers) =
        ([settled(Ring::processes(3).start()?)?, settled(Ring::processes_from(12, 3).start()?)?], Vec::new());
    for ring in &rings {
        let connected = Servers::connect(ring.client_addrs(), 63, None).await?;
        preload_plain(&connected, 0..BLOCK).await?;
        servers.push(connected);
    }
    set_index(&Client::connect(rings[1].endpoints()).await.map_err(text)?, None, true).await?;
    let (time, mut ratios) = (Duration::from_secs(settings.seconds), Vec::new());
    for round in 0..u64::from(settings.rounds) {
        let cpu_us = async |side: usize| {
            let load = async |time: Duration| {
                write_documents(&servers[side], round * 1000 + time.as_secs(), time).await
            };
            measure(&rings[side].pids(), 1, time, load).await.map(|figures| figures.cpu_us)
        };
        let (without, with) = tokio::try_join!(cpu_us(0), cpu_us(1))?;
        ratios.push(with / without);
    }
    println!(
        "\nCPU time of a write that changes an indexed field, relative to a ring without the index: {:.2}",
        median(ratios)
    );
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let runtime = runtime()?;
    runtime.block_on(compare_finds(settings))?;
    runtime.block_on(compare_writes(settings))
}
