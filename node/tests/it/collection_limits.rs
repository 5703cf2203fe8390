//! Oversized ranges are rejected and slow watchers are backpressured, without blocking other clients.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use client::{Client, Range, Span, Value};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use std::time::Duration;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

/// Together, the values exceed the range size limit, a watcher's queue and the HTTP/2 flow-control window.
const KEYS: u64 = 70;
const VALUE_BYTES: usize = 1_000_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn huge_ranges_and_unread_watches_use_bounded_memory() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let many = kv.collection("many");
    let mut unread = many.watch(Span::all(), None).await.unwrap();
    let mut read = many.watch(Span::prefix("k"), None).await.unwrap();
    let value = Value::bytes(&vec![7; VALUE_BYTES]);
    for n in 0..KEYS {
        many.put(&format!("k{n:02}"), &value).await.unwrap();
        let delivered = tokio::time::timeout(Duration::from_secs(30), read.next()).await.unwrap().unwrap();
        assert_eq!(delivered.events[0].item.key, format!("k{n:02}"), "another watcher is not blocked");
    }
    let before = node.resident_mib().unwrap();

    let refused = many.range(Range::of(Span::all())).await.unwrap_err();
    let detail = refused.detail().unwrap();
    assert!(detail.code == "KV-REQ-002" && !detail.fix.is_empty(), "{refused}");
    assert_eq!(many.range(Range::of(Span::all()).count_only()).await.unwrap().count, KEYS);
    let (mut last, mut seen) = (String::new(), 0);
    loop {
        let page = many.range(Range::of(Span::all()).after(&last).limit(3)).await.unwrap();
        seen += page.items.len();
        last = page.items.last().unwrap().key.clone();
        if !page.is_more {
            break;
        }
    }
    assert_eq!(seen, 70);
    let grown = node.resident_mib().unwrap().saturating_sub(before);
    assert!(grown < 250, "{grown} MiB for a client that requests everything");

    for n in 0..KEYS {
        let delivered = tokio::time::timeout(Duration::from_secs(30), unread.next()).await.unwrap().unwrap();
        let keys: Vec<String> = delivered.events.into_iter().map(|e| e.item.key).collect();
        assert_eq!(keys, [format!("k{n:02}")], "it receives each revision once, however late it reads");
    }
}

/// Watchers on one stream. Together, the events exceed their queue, the HTTP/2 flow-control window and
/// one read of the history.
const WATCHERS: usize = 10;
const EVENTS: usize = 30;
const EVENT_BYTES: usize = 200_000;

/// Opens an etcd watch stream with `watchers` watchers of all keys. Every second one sets `prev_kv`.
async fn watch(channel: &Channel, watchers: usize) -> Streaming<WatchResponse> {
    let create_request_for = |n: usize| {
        let (all, prev_kv) = (vec![0], n % 2 == 1);
        let create = WatchCreateRequest {
            key: all.clone().into(),
            range_end: all.into(),
            prev_kv,
            ..Default::default()
        };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let creations = tokio_stream::iter((0..watchers).map(create_request_for).collect::<Vec<_>>());
    let client = WatchClient::new(channel.clone());
    let mut stream =
        client.max_decoding_message_size(usize::MAX).watch(creations).await.unwrap().into_inner();
    for n in 0..watchers {
        let answer = stream.message().await.unwrap().unwrap();
        assert_eq!((answer.created, answer.watch_id), (true, i64::try_from(n).unwrap()));
    }
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_etcd_watchers_get_every_event_once_and_block_no_other_client() {
    let node = launch::node();
    let at = Endpoint::from_shared(format!("http://{}:8000", node.ip())).unwrap();
    let (mut kv, watches) = (KvClient::new(at.connect().await.unwrap()), at.connect().await.unwrap());
    let (mut unread, mut read) = (watch(&watches, WATCHERS).await, watch(&watches, 1).await);
    let before = node.resident_mib().unwrap();
    let name = |n: usize| format!("k{:02}", n / 2);
    for n in 0..EVENTS {
        let value = vec![u8::try_from(n).unwrap(); EVENT_BYTES].into();
        let put = PutRequest { key: name(n).into(), value, ..Default::default() };
        kv.put(put).await.unwrap();
        let delivered = tokio::time::timeout(Duration::from_secs(30), read.message()).await.unwrap();
        assert_eq!(delivered.unwrap().unwrap().events.len(), 1, "another stream is not blocked");
    }
    let grown = node.resident_mib().unwrap().saturating_sub(before);
    assert!(grown < 100, "{grown} MiB for a client that reads nothing");

    let mut delivered = vec![Vec::new(); WATCHERS];
    while delivered.iter().any(|events| events.len() < EVENTS) {
        let answer = tokio::time::timeout(Duration::from_secs(30), unread.message()).await.unwrap();
        let answer = answer.unwrap().unwrap();
        delivered[usize::try_from(answer.watch_id).unwrap()].extend(answer.events);
    }
    for (watcher, events) in delivered.into_iter().enumerate() {
        for (n, event) in events.into_iter().enumerate() {
            let now = event.kv.unwrap();
            let (key, value) = (String::from_utf8(now.key.to_vec()).unwrap(), usize::from(now.value[0]));
            assert_eq!((key, value), (name(n), n), "each once and in order");
            let before = event.prev_kv.map(|kv| usize::from(kv.value[0]));
            let expected = (watcher % 2 == 1 && n % 2 == 1).then(|| n - 1);
            assert_eq!(before, expected, "watcher {watcher}, event {n}");
        }
    }
}
