//! What clients see at a node that has lost its quorum, has left the or belongs to a new ring.

use super::{TIMEOUT, Watch, channel, everything, kv, put, watch_everything, with_metadata};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait, wait_for};
use harness::address::address;
use harness::process::Node;
use proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, MemberListRequest, PutRequest, RangeRequest, StatusRequest,
    StatusResponse, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tonic::{Code, Status};

const HAS_LEADER: &[(&str, &str)] = &[("hasleader", "true")];
const NO_LEADER: &str = "etcdserver: no leader";

#[track_caller]
fn assert_unavailable(status: &Status, message: &str) {
    assert_eq!((status.code(), status.message()), (Code::Unavailable, message));
}

async fn status(node: &Node) -> StatusResponse {
    MaintenanceClient::new(channel(node)).status(StatusRequest {}).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn without_a_quorum_only_clients_that_require_a_leader_are_told_there_is_none() {
    let nodes = launch::ring::<3>();
    let node = &nodes[0];
    let mut kv = kv(node);
    let mut leases = LeaseClient::new(channel(node));
    let id = leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    let renewals = tokio_stream::once(LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
    let mut renewed =
        leases.lease_keep_alive(with_metadata(renewals, HAS_LEADER)).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
    let revision = put(&mut kv, "k", "before").await;
    let (mut strict, _) = Watch::open(node, watch_everything(), HAS_LEADER).await.unwrap();
    let (mut tolerant, _) = Watch::open(node, watch_everything(), &[]).await.unwrap();

    nodes[1..].iter().for_each(|other| other.signal("STOP").unwrap());
    let mut writer = kv.clone();
    let write = tokio::spawn(async move {
        writer.put(PutRequest { key: "in doubt".into(), ..Default::default() }).await.unwrap_err()
    });
    assert_unavailable(&strict.next().await.unwrap_err(), NO_LEADER);
    assert_unavailable(&timeout(TIMEOUT, renewed.message()).await.unwrap().unwrap_err(), NO_LEADER);
    assert_unavailable(&Watch::open(node, watch_everything(), HAS_LEADER).await.err().unwrap(), NO_LEADER);
    assert_unavailable(&kv.range(with_metadata(everything(), HAS_LEADER)).await.unwrap_err(), NO_LEADER);
    // A progress notification would claim that the revision is still the current one.
    tolerant.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;

    let cut_off = status(node).await;
    assert_eq!((cut_off.leader, cut_off.header.unwrap().revision), (0, revision));
    assert_eq!(cut_off.errors, [NO_LEADER]);
    let stale = kv.range(RangeRequest { serializable: true, ..everything() }).await.unwrap().into_inner();
    assert_eq!(stale.kvs[0].value, "before");
    assert!(node.http_get("/health").is_some_and(|r| r.body.contains("RAFT NO LEADER")));
    assert_eq!(node.http_get("/health?serializable=true").unwrap().status, 200);
    let failed = node.http_get("/readyz/linearizable_read").unwrap();
    assert_eq!((failed.status, failed.body), (503, format!("[-]linearizable_read failed: {NO_LEADER}\n")));
    for path in ["/livez/serializable_read", "/readyz/serializable_read", "/readyz/non_learner"] {
        assert_eq!(node.http_get(path).unwrap().status, 200, "{path}");
    }
    for status in [kv.range(everything()).await.unwrap_err(), write.await.unwrap()] {
        assert_unavailable(&status, "etcdserver: request timed out");
    }
    let members = ClusterClient::new(channel(node)).member_list(MemberListRequest::default()).await;
    assert_eq!(members.unwrap().into_inner().members.len(), 3);

    nodes[1..].iter().for_each(|other| other.signal("CONT").unwrap());
    let deadline = Instant::now() + TIMEOUT;
    while kv.range(with_metadata(everything(), HAS_LEADER)).await.is_err() {
        assert!(Instant::now() < deadline, "the leader does not come back");
        sleep(Duration::from_millis(100)).await;
    }
    put(&mut kv, "k", "after").await;
    loop {
        let response = tolerant.next().await.unwrap();
        if response.events.last().expect("a progress notification").kv.as_ref().unwrap().value == "after" {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_that_is_created_without_a_quorum_gets_every_later_event_once() {
    let nodes = launch::ring::<3>();
    let (node, mut kv) = (&nodes[0], kv(&nodes[0]));
    let first = put(&mut kv, "k", "first").await;
    let second = put(&mut kv, "k", "second").await;
    nodes[1..].iter().for_each(|other| other.signal("STOP").unwrap());
    let (from_now, created) = Watch::open(node, watch_everything(), &[]).await.unwrap();
    assert_eq!((created.canceled, created.header.unwrap().revision), (false, second));
    let resumed = WatchCreateRequest { start_revision: first, ..watch_everything() };
    let (from_first, _) = Watch::open(node, resumed, &[]).await.unwrap();
    let (mut canceled, created) = Watch::open(node, watch_everything(), &[]).await.unwrap();
    canceled.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: created.watch_id })).await;
    assert!(canceled.next().await.unwrap().canceled);
    assert_eq!(status(node).await.leader, 0, "the quorum is still missing");

    nodes[1..].iter().for_each(|other| other.signal("CONT").unwrap());
    let deadline = Instant::now() + TIMEOUT;
    while kv.range(everything()).await.is_err() {
        assert!(Instant::now() < deadline, "the leader does not come back");
        sleep(Duration::from_millis(100)).await;
    }
    let later = [put(&mut kv, "k", "third").await, put(&mut kv, "k", "fourth").await];
    for (mut watch, expected) in [(from_now, later.to_vec()), (from_first, [[first, second], later].concat())]
    {
        let mut seen = Vec::new();
        while seen.last() != expected.last() {
            let events = watch.next().await.unwrap().events;
            seen.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        assert_eq!(seen, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_that_has_left_sends_its_clients_elsewhere() {
    let nodes = launch::ring::<2>();
    let node = &nodes[1];
    let (strict, _) = Watch::open(node, watch_everything(), HAS_LEADER).await.unwrap();
    let (tolerant, _) = Watch::open(node, watch_everything(), &[]).await.unwrap();
    assert_eq!(node.run_cli(&["leave"]).0, Some(0));
    for mut watch in [strict, tolerant] {
        assert_unavailable(&watch.next().await.unwrap_err(), "etcdserver: server stopped");
    }
    // This is the one error on which clientv3 retries a write.
    let refused = kv(node).put(PutRequest { key: "k".into(), ..Default::default() }).await.unwrap_err();
    assert_unavailable(&refused, "there is no connection available");
    // A client that knows no other node must not retry silently forever.
    let deadline = Instant::now() + TIMEOUT;
    while Watch::open(node, watch_everything(), HAS_LEADER).await.err().unwrap().message() != NO_LEADER {
        assert!(Instant::now() < deadline, "the node never reports that it has no leader");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_resumes_at_a_revision_of_an_earlier_ring_is_canceled() {
    let node = launch::node_without_history();
    let from = |start_revision| WatchCreateRequest { start_revision, ..watch_everything() };
    let assert_canceled = async |start_revision| {
        let (mut watch, _) = Watch::open(&node, from(start_revision), &[]).await.unwrap();
        let response = watch.next().await.unwrap();
        assert!(response.canceled && response.compact_revision > 0, "{response:?}");
    };
    assert_canceled(50).await;
    let mut kv = kv(&node);
    let revision = put(&mut kv, "k", "v").await;
    assert_canceled(revision + 5000).await;

    // A watch may wait for a revision in the near future, as in etcd. No progress is reported before that
    // revision.
    let (mut watch, _) = Watch::open(&node, from(revision + 3), &[]).await.unwrap();
    watch.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    sleep(Duration::from_millis(200)).await;
    let mut last = revision;
    while last < revision + 3 {
        last = put(&mut kv, "k", "v").await;
    }
    assert_eq!(watch.next().await.unwrap().events[0].kv.as_ref().unwrap().mod_revision, last);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_watch_does_not_continue_across_a_salvage() {
    let mut nodes = Vec::from(launch::ring::<3>());
    let mut kv = kv(&nodes[0]);
    put(&mut kv, "k", "before").await;
    let (mut watch, _) = Watch::open(&nodes[0], watch_everything(), &[]).await.unwrap();
    nodes[1..].iter().for_each(|other| other.signal("STOP").unwrap());
    nodes.truncate(1);
    wait("the ring is salvaged", || {
        nodes[0].run_cli(&["salvage", "--yes"]);
        nodes[0].run_cli(&["put", "k", "after", "--collection", "etcd"]).0 == Some(0)
    });
    let response = watch.next().await.unwrap();
    assert!(response.canceled && response.compact_revision > 0, "{response:?}");

    let resumed = WatchCreateRequest { start_revision: response.compact_revision, ..watch_everything() };
    let (mut watch, _) = Watch::open(&nodes[0], resumed, &[]).await.unwrap();
    assert_eq!(watch.next().await.unwrap().events[0].kv.as_ref().unwrap().value, "after");
}

#[test]
fn single_health_checks_need_no_login_and_a_node_outside_a_ring_is_only_live() {
    const READY: [&str; 3] = ["serializable_read", "linearizable_read", "non_learner"];
    let folder = Folder::new("etcd-checks");
    folder.user(&["add", "root", "--write", ""]);
    let member = launch::node_with(&["--users", folder.path("users.toml").to_str().unwrap()]);
    let page = |node: &Node, path: &str| {
        wait_for(path, || node.http_get(path).map(|r| (r.status, r.body)).ok_or_else(String::new))
    };
    for name in READY.iter().chain(&["data_corruption"]) {
        assert_eq!(page(&member, &format!("/readyz/{name}")), (200, "ok\n".to_owned()));
        assert_eq!(page(&member, &format!("/readyz/{name}?verbose")).1, format!("[+]{name} ok\nok\n"));
    }
    assert_eq!(page(&member, "/livez/linearizable_read").0, 404);

    let joining = launch::spawn(address(), &[address()], &[]);
    assert_eq!(page(&joining, "/livez/serializable_read").0, 200);
    for name in READY {
        let (status, text) = page(&joining, &format!("/readyz/{name}"));
        assert!(status == 503 && text.starts_with(&format!("[-]{name} failed: ")), "{status} {text}");
    }
}
