//! Ranges, transactions and watch events that exceed the size of one page or one peer message.

use super::{Watch, everything, kv, put, range_op, watch_everything};
use crate::common::launch;
use bytes::Bytes;
use client::{Client, Span};
use harness::process::Node;
use hyper::body::Incoming;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, RangeRequest, RangeResponse, TxnRequest, WatchCancelRequest,
    WatchCreateRequest,
};
use tonic::transport::Channel;

const VALUE_BYTES: usize = 1 << 20;

/// Writes `count` large values, the last key first, and returns the keys in ascending order.
async fn fill(kv: &mut KvClient<Channel>, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|n| format!("k{n:03}")).collect();
    let value = Bytes::from(vec![0xff; VALUE_BYTES]);
    for key in keys.iter().rev() {
        put(kv, key, value.clone()).await;
    }
    keys
}

fn keys_of(range: &RangeResponse) -> Vec<String> {
    range.kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}

/// Watches a key that is never written, through the JSON gateway, until the response is dropped.
async fn json_watch(node: &Node) -> http::Response<Incoming> {
    let body = r#"{"create_request":{"key":"eg=="}}"#;
    let response = harness::http::send(node.client_addr(), "POST", "/v3/watch", &[], body).await.unwrap();
    assert_eq!(response.status(), 200);
    response
}

/// Lists all keys as kube-apiserver does, and checks that it takes more than one page.
async fn assert_lists_in_pages(kv: &mut KvClient<Channel>, keys: &[String]) {
    let mut request = RangeRequest { limit: 10_000, ..everything() };
    let (mut listed, mut pages) = (Vec::new(), 0);
    loop {
        let page = kv.range(request.clone()).await.unwrap().into_inner();
        assert_eq!(usize::try_from(page.count).unwrap(), keys.len() - listed.len());
        assert!(!page.kvs.is_empty() && page.kvs.iter().all(|kv| kv.value.len() == VALUE_BYTES));
        listed.extend(keys_of(&page));
        pages += 1;
        if !page.more {
            break;
        }
        request.key = format!("{}\0", listed.last().unwrap()).into();
        request.revision = page.header.unwrap().revision;
    }
    assert_eq!(listed, keys);
    assert!(pages > 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn more_than_64_mib_can_be_listed_and_its_deletion_watched() {
    // With two nodes, one of them gets everything from the other in peer messages.
    let nodes = launch::ring::<2>();
    let mut kv = kv(&nodes[0]);
    let keys = fill(&mut kv, 70).await;
    assert_lists_in_pages(&mut kv, &keys).await;

    let all = kv.range(everything()).await.unwrap().into_inner();
    assert_eq!((keys_of(&all), all.more), (keys.clone(), false), "a range without a limit is never cut");

    let oldest_first = RangeRequest {
        limit: 10_000,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..everything()
    };
    let txn = TxnRequest {
        compare: vec![Compare { key: "k000".into(), ..Default::default() }],
        success: Vec::new(),
        failure: vec![range_op(RangeRequest { limit: 1, ..oldest_first.clone() }), range_op(oldest_first)],
    };
    let done = kv.txn(txn).await.unwrap().into_inner();
    assert!(!done.succeeded && done.responses.len() == 2);
    for (op, lengths) in done.responses.into_iter().zip([1..2, 50..64]) {
        let Some(Response::ResponseRange(page)) = op.response else { panic!("not a range") };
        assert!(page.more && page.count == 70 && lengths.contains(&page.kvs.len()), "{}", page.kvs.len());
        assert!(keys_of(&page).iter().eq(keys.iter().rev().take(page.kvs.len())));
    }

    let (mut watches, mut json_watches) = (Vec::new(), Vec::new());
    for node in &nodes {
        // The lower limits of a JSON client must not apply to other watchers, even if it comes first.
        json_watches.push(json_watch(node).await);
        let create = WatchCreateRequest { prev_kv: true, ..watch_everything() };
        watches.push(Watch::open(node, create, &[]).await.unwrap().0);
    }
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    kv.delete_range(delete).await.unwrap();
    for watch in &mut watches {
        let events = watch.next().await.unwrap().events;
        let previous: Vec<_> = events.iter().map(|e| e.prev_kv.as_ref().map(|kv| kv.value.len())).collect();
        assert_eq!(previous, [Some(VALUE_BYTES); 70]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_shrink_to_the_free_memory() {
    let node = launch::node_with(&["--max-memory", "100MiB"]);
    let mut kv = kv(&node);
    let keys = fill(&mut kv, 36).await;
    assert_lists_in_pages(&mut kv, &keys).await;

    let native = Client::connect([node.endpoint()]).await.unwrap().collection("etcd");
    let page = native.range(client::Range::of(Span::all()).limit(1000)).await.unwrap();
    assert!(page.is_more && (1..keys.len()).contains(&page.items.len()), "{}", page.items.len());
    let listed = native.list(Span::all()).await.unwrap();
    assert!(listed.items.iter().map(|item| &item.key).eq(&keys));
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_count_towards_the_memory_limit() {
    let node = launch::node_with(&["--max-memory", "100MiB"]);
    let create = WatchCreateRequest { key: vec![b'k'; VALUE_BYTES].into(), ..Default::default() };
    let (mut watch, first) = Watch::open(&node, create.clone(), &[]).await.unwrap();
    for created in 1.. {
        watch.send(RequestUnion::CreateRequest(create.clone())).await;
        if watch.next().await.unwrap().canceled {
            break;
        }
        assert!(created < 100, "the watchers use more than all the memory");
    }
    watch.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: first.watch_id })).await;
    assert!(watch.next().await.unwrap().canceled);
    watch.send(RequestUnion::CreateRequest(watch_everything())).await;
    assert!(!watch.next().await.unwrap().canceled, "the stream stays usable");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_stream_may_carry_more_requests_than_fit_into_memory() {
    let node = launch::node_with(&["--max-memory", "100MiB"]);
    let create = WatchCreateRequest { key: vec![b'k'; VALUE_BYTES].into(), ..Default::default() };
    let (mut watch, mut created) = Watch::open(&node, create.clone(), &[]).await.unwrap();
    for _ in 0..120 {
        watch.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: created.watch_id })).await;
        assert!(watch.next().await.unwrap().canceled);
        watch.send(RequestUnion::CreateRequest(create.clone())).await;
        created = watch.next().await.unwrap();
        assert!(!created.canceled, "{}", created.cancel_reason);
    }
}

#[tokio::test]
#[ignore = "slow, but in the gate"]
async fn a_write_whose_response_does_not_fit_is_not_reported_as_refused() {
    // The gateway calls the general path.
    for path in ["fast", "JSON"] {
        let node = launch::node_with(&["--max-memory", "8MiB"]);
        let mut kv = kv(&node);
        let large = |n| proto::etcd::etcdserverpb::PutRequest {
            key: format!("k{n}").into(),
            value: vec![0xff; VALUE_BYTES / 4].into(),
            ..Default::default()
        };
        let mut written = 0;
        while written < 60 && kv.put(large(written)).await.is_ok() {
            written += 1;
        }
        if path == "JSON" {
            let body = r#"{"key":"aw==","range_end":"bA==","prev_kv":true}"#;
            let response =
                crate::common::http_post(node.client_addr(), "/v3/kv/deleterange", &[], body).await;
            assert!(
                response.status == 503 && response.body.contains("request timed out"),
                "{}",
                response.status
            );
        } else {
            let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
            let status = kv.delete_range(delete).await.map(drop).unwrap_err();
            assert_eq!(
                (status.code(), status.message()),
                (tonic::Code::Unavailable, "etcdserver: request timed out"),
                "{path}"
            );
        }
        let left = kv.range(RangeRequest { count_only: true, ..everything() }).await.unwrap().into_inner();
        assert_eq!(left.count, 0, "{path}");
    }
}
