//! The configurable limits of the etcd API.

use super::{Watch, kv, put, watch_everything};
use crate::common::launch::{self, Requests};
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{PutRequest, RequestOp, TxnRequest, WatchCreateRequest};
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_can_be_raised_and_lowered() {
    for (setting, bytes_max) in [("4MiB", 4 << 20), ("2KiB", 2 << 10)] {
        let node = launch::node_with(&["--etcd-request-bytes-max", setting]);
        let mut kv = kv(&node);
        put(&mut kv, "k", vec![b'v'; bytes_max - 100]).await;
        let request =
            PutRequest { key: "k".into(), value: vec![b'v'; bytes_max].into(), ..Default::default() };
        assert_eq!(kv.put(request).await.unwrap_err().message(), "etcdserver: request is too large");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operations_of_a_transaction_can_be_raised_and_lowered() {
    for operations_max in [4096, 2] {
        let node = launch::node_with(&["--etcd-txn-ops-max", &operations_max.to_string()]);
        for count in [operations_max, operations_max + 1] {
            let put = |n: usize| PutRequest { key: n.to_string().into(), ..Default::default() };
            let success =
                (0..count).map(|n| RequestOp { request: Some(Request::RequestPut(put(n))) }).collect();
            let refusal = kv(&node).txn(TxnRequest { success, ..Default::default() }).await.err();
            let expected =
                (count > operations_max).then_some("etcdserver: too many operations in txn request");
            assert_eq!(refusal.as_ref().map(tonic::Status::message), expected);

            let reads = vec![r#"{"request_range":{"key":"MA=="}}"#; count].join(",");
            let response = node.http("POST", "/v3/kv/txn", &[], &format!(r#"{{"success":[{reads}]}}"#));
            assert_eq!(response.status, if count > operations_max { 400 } else { 200 });
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_notifications_follow_the_configured_interval() {
    let node = launch::node_with(&["--etcd-progress-interval", "100ms"]);
    let revision = put(&mut kv(&node), "k", "v").await;
    let create = WatchCreateRequest { progress_notify: true, ..watch_everything() };
    let (mut watch, _) = Watch::open(&node, create, &[]).await.unwrap();
    let notifications = async {
        for _ in 0..10 {
            let progress = watch.next().await.unwrap();
            assert_eq!((progress.events.len(), progress.header.unwrap().revision), (0, revision));
        }
    };
    timeout(Duration::from_secs(30), notifications).await.expect("the default interval takes 50 s");
}
