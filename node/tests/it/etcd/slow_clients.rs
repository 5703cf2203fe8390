//! A tenant whose clients open many streams and do not read them, do not finish their requests, or ask for
//! much at once.

use super::{TIMEOUT, Watch, everything, put, watch_everything};
use crate::common::http2::{self, DATA, END_STREAM, SETTINGS};
use crate::common::launch;
use core::time::Duration;
use harness::process::Node;
use prost::Message;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcd::etcdserverpb::request_op::Request as Op;
use proto::etcd::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, SnapshotRequest, TxnRequest, WatchCreateRequest,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

const STREAMS: usize = 200;
const KEYS: usize = 50;
/// The node's limit of 64 MiB, and what its connections and its allocator need on top.
const GROWTH_MIB_MAX: u64 = 150;

/// A connection of its own to the key space `slow`, which takes little that its client does not read.
fn slow(node: &Node) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}:2379", node.ip())).unwrap();
    endpoint.initial_stream_window_size(64 << 10).connect_lazy()
}

/// A node with 5 MB in the key space `slow`, and its resident memory.
async fn filled_node() -> (Node, u64) {
    let node = launch::node_with(&["--etcd-listen", "{ip}=slow", "--max-memory", "64MiB"]);
    let mut kv = KvClient::new(slow(&node));
    for number in 0..KEYS {
        put(&mut kv, &format!("k{number}"), vec![b'v'; 100_000]).await;
    }
    let resident_mib = node.resident_mib().unwrap();
    (node, resident_mib)
}

/// What a new connection sends before the message of a put.
fn start_of_put(message_bytes: usize) -> Vec<u8> {
    let prefix = [&[0][..], &u32::try_from(message_bytes).unwrap().to_be_bytes()].concat();
    // Without this acknowledgement, the stream's window is 64 KiB.
    let ack = http2::frame(SETTINGS, 1, 0, &[]);
    [http2::preface(), ack, http2::call(1, "/etcdserverpb.KV/Put"), http2::frame(DATA, 0, 1, &prefix)]
        .concat()
}

async fn assert_others_have_room(node: &Node, before_mib: u64) {
    // The streams go on filling their buffers after they were opened.
    sleep(Duration::from_secs(2)).await;
    let growth_mib = node.resident_mib().unwrap().saturating_sub(before_mib);
    assert!(growth_mib < GROWTH_MIB_MAX, "the node grew by {growth_mib} MiB");
    put(&mut super::kv(node), "large", vec![b'v'; 1_400_000]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn watchers_that_do_not_read_their_history_leave_memory_for_other_tenants() {
    let (node, before_mib) = filled_node().await;
    let mut watches = Vec::new();
    for _ in 0..STREAMS {
        let from_start = WatchCreateRequest { start_revision: 1, ..watch_everything() };
        watches.extend(Watch::open_on(slow(&node), from_start, &[]).await.map(|(watch, _)| watch));
    }
    assert_others_have_room(&node, before_mib).await;
    // After this code, clientv3 resumes the watch.
    assert_eq!(watches.last_mut().unwrap().next().await.unwrap_err().code(), Code::Unavailable);
    watches.truncate(1);
    // The first watch has stalled too, so it may have been cut off like the others.
    let (mut keys, mut start_revision) = (Vec::new(), 1);
    while keys.len() < KEYS {
        match watches[0].next().await {
            Ok(response) => {
                for kv in response.events.into_iter().map(|event| event.kv.unwrap()) {
                    start_revision = kv.mod_revision + 1;
                    keys.push(String::from_utf8(kv.key.to_vec()).unwrap());
                }
            }
            Err(status) => {
                assert_eq!(status.code(), Code::Unavailable, "{status:?}");
                let resumed = WatchCreateRequest { start_revision, ..watch_everything() };
                watches[0] = Watch::open_on(slow(&node), resumed, &[]).await.unwrap().0;
            }
        }
    }
    assert_eq!(keys, Vec::from_iter((0..KEYS).map(|number| format!("k{number}"))));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn snapshots_that_are_not_read_leave_memory_for_other_tenants() {
    let (node, before_mib) = filled_node().await;
    let (mut snapshots, mut refused) = (Vec::new(), 0);
    for _ in 0..STREAMS / 2 {
        let mut client = MaintenanceClient::new(slow(&node));
        let mut snapshot = client.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
        if let Err(status) = timeout(TIMEOUT, snapshot.message()).await.unwrap() {
            assert_eq!(status.code(), Code::ResourceExhausted);
            refused += 1;
        }
        snapshots.push(snapshot);
    }
    assert_others_have_room(&node, before_mib).await;
    // A stream that finds room for its first chunk is refused at a later one.
    while refused == 0 {
        match timeout(TIMEOUT, snapshots.last_mut().unwrap().message()).await.unwrap() {
            Ok(Some(_)) => {}
            Err(status) if status.code() == Code::ResourceExhausted => refused += 1,
            ended => panic!("the last stream was not refused: {ended:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn uploads_that_stall_on_new_connections_leave_memory_for_other_tenants() {
    let (node, before_mib) = filled_node().await;
    let mut upload = start_of_put(1_400_000);
    // Most of a flow-control window, and then nothing.
    upload.extend(http2::frame(DATA, 0, 1, &[0; 16_000]).repeat(60));
    let mut sockets = Vec::new();
    for _ in 0..STREAMS {
        let mut socket = TcpStream::connect((node.ip(), 2379)).await.unwrap();
        timeout(TIMEOUT, socket.write_all(&upload)).await.unwrap().unwrap();
        sockets.push(socket);
    }
    assert_others_have_room(&node, before_mib).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_upload_that_was_admitted_is_not_refused_halfway() {
    let (node, _) = filled_node().await;
    let request =
        PutRequest { key: "upload".into(), value: vec![b'v'; 900_000].into(), ..Default::default() };
    let message = request.encode_to_vec();
    let start = start_of_put(message.len());
    let mut sockets = Vec::new();
    for count in [1, STREAMS] {
        for _ in 0..count {
            let mut socket = TcpStream::connect((node.ip(), 2379)).await.unwrap();
            socket.write_all(&start).await.unwrap();
            sockets.push(socket);
        }
        sleep(Duration::from_millis(500)).await;
    }
    let mut rest: Vec<u8> =
        message.chunks(16_000).flat_map(|chunk| http2::frame(DATA, 0, 1, chunk)).collect();
    rest.extend(http2::frame(DATA, END_STREAM, 1, &[]));
    timeout(TIMEOUT, sockets[0].write_all(&rest)).await.unwrap().unwrap();
    sleep(Duration::from_millis(500)).await;
    sockets.truncate(1);
    let count = RangeRequest { key: request.key, count_only: true, ..Default::default() };
    let is_stored = async {
        while !KvClient::new(slow(&node)).range(count.clone()).await.is_ok_and(|r| r.get_ref().count == 1) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, is_stored).await.expect("the first upload was stored");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_burst_of_ranges_is_not_built_at_once() {
    let nodes = launch::ring::<3>();
    let mut kv = super::kv(&nodes[0]);
    for hundred in 0..50 {
        let write = |key| PutRequest { key: format!("k{hundred}/{key}").into(), ..Default::default() };
        let success = (0..100).map(|key| RequestOp { request: Some(Op::RequestPut(write(key))) }).collect();
        kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    let (before_mib, mut calls) = (nodes[0].peak_resident_mib().unwrap(), JoinSet::new());
    // They wait for their leadership check together.
    nodes[1..].iter().for_each(|node| node.signal("STOP").unwrap());
    for _ in 0..20 {
        for mut kv in vec![super::kv(&nodes[0]); 50] {
            calls.spawn(async move { kv.range(everything()).await.is_ok() });
        }
    }
    sleep(Duration::from_millis(300)).await;
    nodes[1..].iter().for_each(|node| node.signal("CONT").unwrap());
    let answered = calls.join_all().await.into_iter().filter(|is_ok| *is_ok).count();
    let growth_mib = nodes[0].peak_resident_mib().unwrap() - before_mib;
    assert!(answered >= 32 && growth_mib < 200, "{answered} calls were answered, in {growth_mib} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slowly_read_snapshot_outlasts_the_history_of_its_revision() {
    let node = launch::node_with(&["--etcd-listen", "{ip}=slow", "--history-bytes-max", "100KiB"]);
    let mut kv = KvClient::new(slow(&node));
    for number in 0..KEYS {
        put(&mut kv, &format!("k{number:02}"), vec![b'v'; 100_000]).await;
    }
    let first = RangeRequest { count_only: true, ..everything() };
    let revision = kv.range(first.clone()).await.unwrap().into_inner().header.unwrap().revision;
    let mut client = MaintenanceClient::new(slow(&node));
    let mut snapshot = client.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let mut file = snapshot.message().await.unwrap().unwrap().blob.to_vec();
    for number in 0..2 * KEYS {
        put(&mut kv, &format!("k{number:02}"), vec![b'w']).await;
    }
    assert_eq!(kv.range(RangeRequest { revision, ..first }).await.unwrap_err().code(), Code::OutOfRange);
    while let Some(chunk) = snapshot.message().await.unwrap() {
        file.extend_from_slice(&chunk.blob);
    }
    let lines = file.split(|byte| *byte == b'\n').take_while(|line| !line.is_empty());
    assert_eq!(lines.map(|line| line.len() > 100_000).collect::<Vec<_>>(), [true; KEYS]);
}
