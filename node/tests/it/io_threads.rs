//! What is particular to IO threads. With `WIRE_TEST_IO_THREADS`, all other tests use them too.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use harness::process::Node;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest};
use std::fs;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

/// How often each thread whose name has this prefix has been scheduled.
fn thread_runs(node: &Node, prefix: &str) -> Vec<u64> {
    let threads =
        fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().map(|thread| thread.unwrap().path());
    threads
        .filter(|thread| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with(prefix)))
        .map(|thread| fs::read_to_string(thread.join("schedstat")).unwrap())
        .map(|stat| stat.split_whitespace().nth(2).unwrap().parse().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn connections_spread_over_the_threads_and_each_of_a_thousand_clients_gets_its_own_replies() {
    let node = launch::node_with(&["--io-threads", "3"]);
    let (before, mut clients) = (thread_runs(&node, "kvnode-io-"), JoinSet::new());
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
    let after = thread_runs(&node, "kvnode-io-");
    assert_eq!(after.len(), 3);
    assert!(
        before.iter().zip(&after).all(|(before, after)| *after > before + 5),
        "{before:?}, then {after:?}"
    );
}

#[test]
fn the_peers_have_a_thread_only_beside_io_threads() {
    for (setting, expected) in [("0", [0, 0]), ("2", [2, 1])] {
        let node = launch::node_with(&["--io-threads", setting]);
        assert_eq!(["kvnode-io-", "kvnode-peers"].map(|name| thread_runs(&node, name).len()), expected);
    }
}

/// A node with four IO threads, and a connection to each of them.
async fn connect_to_each_thread(memory: &str) -> (Node, Vec<KvClient<Channel>>) {
    let node = launch::node_with(&["--io-threads", "4", "--max-memory", memory]);
    let mut clients = Vec::new();
    for _ in 0..4 {
        let endpoint = Endpoint::from_shared(format!("http://{}", node.client_addr())).unwrap();
        clients.push(KvClient::new(endpoint.connect().await.unwrap()));
    }
    (node, clients)
}

async fn write_keys(kv: &mut KvClient<Channel>, count: usize, value_bytes: usize) {
    for key in 0..count {
        let (key, value) = (format!("k{key}").into(), vec![b'v'; value_bytes].into());
        kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn data_that_is_overwritten_through_each_thread_in_turn_is_resident_once() {
    let (node, mut clients) = connect_to_each_thread("100MiB").await;
    let mut peaks = Vec::new();
    for kv in &mut clients {
        write_keys(kv, 1500, 30_000).await;
        peaks.push(node.peak_resident_mib().unwrap());
    }
    // The data takes 43 MiB. History has reached its limit after the second turn.
    assert!(peaks[3] < peaks[1] + 30, "{peaks:?} MiB");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn replies_do_not_pile_up_in_front_of_a_thread() {
    let (node, mut clients) = connect_to_each_thread("64MiB").await;
    write_keys(&mut clients[0], 2000, 8).await;
    let (before, mut calls) = (node.peak_resident_mib().unwrap(), JoinSet::new());
    for mut kv in clients.into_iter().cycle().take(1600) {
        let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let mut range = tonic::Request::new(range);
        range.set_timeout(std::time::Duration::from_mins(1));
        calls.spawn(async move { kv.range(range).await.is_ok() });
    }
    let answered = calls.join_all().await.into_iter().filter(|is_ok| *is_ok).count();
    let grown = node.peak_resident_mib().unwrap() - before;
    assert!(answered > 400 && grown < 100, "{answered} calls were answered, in {grown} MiB");
}
