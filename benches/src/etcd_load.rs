//! Closed-loop load through etcd's API, which both etcd and kvnode answer.

use crate::VALUE_BYTES;
use crate::closed_loop::{BATCH, LoadResult, LoadShape, Servers, gather, repeat};
use crate::etcd_calls::{first_read, preload};
use crate::keys::{Keys, Zipfian};
use crate::ycsb::Ycsb;
use harness::Res;
use proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::transport::Channel;

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdWorkload {
    /// Writes a key.
    Put,
    /// Reads a key, linearizably.
    RangeOne,
    /// Writes a key if it exists.
    Txn,
    /// The same with a value of 2 KiB, and a read as the other branch, as kube-apiserver updates an object.
    ObjectUpdate,
    /// Writes [`BATCH`] keys in one transaction.
    BatchPut,
    /// Reads [`BATCH`] keys in one transaction.
    BatchRange,
    /// Reads and writes Zipfian keys.
    Ycsb(Ycsb),
}

/// Waits until all servers answer, connects to them, and writes every key once.
pub async fn fill(addrs: Vec<SocketAddr>, shape: LoadShape) -> Res<Servers> {
    for addr in &addrs {
        first_read(&[*addr], "probe").await?;
    }
    preload(&Servers::connect(addrs.clone(), 8, None).await?, 0..shape.keys, put).await?;
    Servers::connect(addrs, shape.connections, None).await
}

/// Loads the servers for `time`.
pub async fn run(work: EtcdWorkload, shape: LoadShape, servers: &Servers, time: Duration) -> LoadResult {
    let zipfian = Zipfian::new(if matches!(work, EtcdWorkload::Ycsb(_)) { shape.keys } else { 1 });
    let (started, mut clients) = (Instant::now(), JoinSet::new());
    let until = started + time;
    let channels = servers.channels().iter().take(shape.connections);
    for (number, channel) in (1u64..).zip(channels.cycle().take(shape.clients)) {
        let (channel, mut keys) = (channel.clone(), Keys::new(number, shape.keys));
        match work {
            EtcdWorkload::Put => clients.spawn(repeat(until, move || write(channel.clone(), keys.draw()))),
            EtcdWorkload::RangeOne => {
                clients.spawn(repeat(until, move || read(channel.clone(), keys.draw())))
            }
            EtcdWorkload::Txn => {
                clients.spawn(repeat(until, move || commit(channel.clone(), swap(keys.draw()))))
            }
            EtcdWorkload::ObjectUpdate => {
                clients.spawn(repeat(until, move || commit(channel.clone(), update_object(keys.draw()))))
            }
            EtcdWorkload::BatchPut | EtcdWorkload::BatchRange => clients.spawn(repeat(until, move || {
                let request = |key| {
                    if work == EtcdWorkload::BatchPut {
                        Request::RequestPut(put(key))
                    } else {
                        Request::RequestRange(one(key))
                    }
                };
                let success = keys.draw_distinct(BATCH).map(|key| RequestOp { request: Some(request(key)) });
                commit(channel.clone(), TxnRequest { success: success.collect(), ..Default::default() })
            })),
            EtcdWorkload::Ycsb(mix) => {
                let zipfian = zipfian.clone();
                clients.spawn(repeat(until, move || {
                    mix.draw(&zipfian, &mut keys).run(channel.clone(), read, write)
                }))
            }
        };
    }
    gather(clients, started).await
}

fn text(e: impl Display) -> String {
    e.to_string()
}

/// Writes a key.
pub async fn write(channel: Channel, key: String) -> Res<()> {
    KvClient::new(channel).put(put(key)).await.map(|_| ()).map_err(text)
}

/// Reads a key that must exist.
pub async fn read(channel: Channel, key: String) -> Res<()> {
    let found = KvClient::new(channel).range(one(key)).await.map_err(text)?.into_inner().kvs.len();
    if found == 1 { Ok(()) } else { Err(format!("{found} keys and not 1")) }
}

async fn commit(channel: Channel, request: TxnRequest) -> Res<()> {
    let has_succeeded = KvClient::new(channel).txn(request).await.map_err(text)?.into_inner().succeeded;
    if has_succeeded { Ok(()) } else { Err("the key does not exist".to_owned()) }
}

fn one(key: String) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}

/// The request that writes a key.
pub fn put(key: String) -> PutRequest {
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

fn update_object(key: String) -> TxnRequest {
    static OBJECT: [u8; 2 << 10] = [b'v'; 2 << 10];
    let write = PutRequest { value: OBJECT[..].into(), ..put(key.clone()) };
    let [success, failure] = [Request::RequestPut(write), Request::RequestRange(one(key.clone()))]
        .map(|request| vec![RequestOp { request: Some(request) }]);
    TxnRequest { success, failure, ..swap(key) }
}

/// Watches the hundred keys around each of `keys` with their previous values, as kube-apiserver watches a
/// resource. Each watch has a stream, and reads its events until the set is dropped. A task ends only with an
/// error.
pub async fn watch_resources(servers: &Servers, keys: impl Iterator<Item = String>) -> Res<JoinSet<String>> {
    let mut watching = JoinSet::new();
    for (key, channel) in keys.zip(servers.channels().iter().cycle()) {
        let RangeRequest { key, range_end, .. } = hundred(key);
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut events = WatchClient::new(channel.clone()).watch(requests).await.map_err(text)?.into_inner();
        watching.spawn(async move {
            loop {
                match events.message().await {
                    Ok(Some(answer)) if !answer.canceled => {}
                    ended => return format!("a watch ended: {ended:?}"),
                }
            }
        });
    }
    Ok(watching)
}
