//! What is particular to IO threads. With `WIRE_TEST_IO_THREADS`, all other tests use them too.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use harness::address::address;
use harness::process::Node;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest};
use std::fs;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

/// How often each IO thread has been scheduled.
fn io_thread_runs(node: &Node) -> Vec<u64> {
    let threads =
        fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().map(|thread| thread.unwrap().path());
    threads
        .filter(|thread| {
            fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with("kvnode-io-"))
        })
        .map(|thread| fs::read_to_string(thread.join("schedstat")).unwrap())
        .map(|stat| stat.split_whitespace().nth(2).unwrap().parse().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_spread_over_the_threads_and_each_of_a_thousand_clients_gets_its_own_replies() {
    let ip = address();
    let node = launch::ready(launch::spawn(ip, &[ip], &["--io-threads", "3"]));
    let (before, mut clients) = (io_thread_runs(&node), JoinSet::new());
    for connection in 0..10 {
        let channel =
            Endpoint::from_shared(format!("http://{}", node.client_addr())).unwrap().connect().await.unwrap();
        for client in 0..100 {
            let (mut kv, key) = (KvClient::new(channel.clone()), format!("{connection}/{client}"));
            clients.spawn(async move {
                for round in 0..3 {
                    let value = format!("{key} in round {round}");
                    kv.put(PutRequest {
                        key: key.clone().into(),
                        value: value.clone().into(),
                        ..Default::default()
                    })
                    .await
                    .unwrap();
                    let read = kv
                        .range(RangeRequest { key: key.clone().into(), ..Default::default() })
                        .await
                        .unwrap();
                    assert_eq!(read.into_inner().kvs[0].value, value.as_bytes());
                }
            });
        }
    }
    clients.join_all().await;
    let after = io_thread_runs(&node);
    assert_eq!(after.len(), 3);
    assert!(
        before.iter().zip(&after).all(|(before, after)| *after > before + 5),
        "{before:?}, then {after:?}"
    );
}

#[test]
fn zero_starts_no_thread() {
    let ip = address();
    assert!(io_thread_runs(&launch::ready(launch::spawn(ip, &[ip], &["--io-threads", "0"]))).is_empty());
}
