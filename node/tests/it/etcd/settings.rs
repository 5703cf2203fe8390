//! The configurable limits of the etcd API.

use super::{Watch, kv, put, watch_everything};
use crate::common::launch;
use proto::etcd::etcdserverpb::{PutRequest, WatchCreateRequest};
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
