//! Users and listeners that are bound to key spaces.

use super::{TIMEOUT, Watch, channel, everything, kv, put, watch_everything, with_metadata};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use crate::common::{http_get, http_post};
use harness::process::Node;
use proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcd::etcdserverpb::{
    AlarmRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, MemberListRequest, PutRequest, StatusRequest,
};
use proto::etcd::v3lockpb::LockRequest;
use proto::etcd::v3lockpb::lock_client::LockClient;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

/// A node whose ports 2379 and 2380 are bound to `blue` and `green`.
fn node_with_listeners(flags: &[&str]) -> Node {
    launch::node_with(&[&["--etcd-listen", "{ip}=blue", "--etcd-listen", "{ip}:2380=green"], flags].concat())
}

fn port(node: &Node, port: u16) -> Channel {
    Endpoint::from_shared(format!("http://{}:{port}", node.ip())).unwrap().connect_lazy()
}

/// Such a node with a user bound to each of the two key spaces, and their tokens.
fn tenants() -> (Node, Folder, [String; 2]) {
    let folder = Folder::new("etcd-key-spaces");
    let token =
        |name| folder.user(&["add", name, "--etcd-key-space", name]).lines().next().unwrap().to_owned();
    let tokens = ["blue", "green"].map(token);
    (node_with_listeners(&["--users", folder.path("users.toml").to_str().unwrap()]), folder, tokens)
}

fn by<T>(token: &str, message: T) -> Request<T> {
    with_metadata(message, &[("token", token), ("hasleader", "true")])
}

fn write(value: impl Into<bytes::Bytes>) -> PutRequest {
    PutRequest { key: "k".into(), value: value.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn bound_users_share_an_endpoint_and_see_nothing_of_each_other() {
    let (node, _folder, [blue, green]) = tenants();
    let (mut kv, mut leases) = (kv(&node), LeaseClient::new(channel(&node)));
    let (mut watch, _) = Watch::open(&node, watch_everything(), &[("token", &green)]).await.unwrap();
    kv.put(by(&blue, write(vec![b'b'; 100_000]))).await.unwrap();
    assert_eq!(kv.range(by(&green, everything())).await.unwrap().into_inner().count, 0);
    kv.put(by(&green, write("green"))).await.unwrap();
    assert_eq!(watch.next().await.unwrap().events[0].kv.as_ref().unwrap().value, "green");
    let headers = [("authorization", green.as_str())];
    let json = http_post((node.ip(), 8000).into(), "/v3/kv/range", &headers, r#"{"key":"aw=="}"#).await;
    assert!(json.body.contains("Z3JlZW4="), "{}", json.body);

    let mut maintenance = MaintenanceClient::new(channel(&node));
    for (token, is_large) in [(&blue, true), (&green, false)] {
        let status = maintenance.status(by(token, StatusRequest {})).await.unwrap().into_inner();
        assert_eq!((status.db_size > 100_000, status.db_size_in_use > 100_000), (is_large, is_large));
        assert_eq!(status.leader, status.header.unwrap().member_id);
    }

    let id = 7;
    leases.lease_grant(by(&blue, LeaseGrantRequest { ttl: 600, id })).await.unwrap();
    assert_eq!(leases.lease_leases(by(&green, LeaseLeasesRequest {})).await.unwrap().into_inner().leases, []);
    assert_eq!(
        leases.lease_revoke(by(&green, LeaseRevokeRequest { id })).await.unwrap_err().code(),
        Code::NotFound
    );
    for (token, ttl) in [(&green, 0), (&blue, 600)] {
        let renewal = by(token, tokio_stream::once(LeaseKeepAliveRequest { id }));
        let mut renewed = leases.lease_keep_alive(renewal).await.unwrap().into_inner();
        assert_eq!(renewed.message().await.unwrap().unwrap().ttl, ttl);
    }
    for token in [&blue, &green] {
        let mut locks = LockClient::new(channel(&node));
        let lock = locks.lock(by(token, LockRequest { name: "lock".into(), lease: 0 }));
        timeout(TIMEOUT / 2, lock).await.expect("each tenant has its own lock").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_chooses_the_key_space_and_permissions_still_apply() {
    let (node, folder, [blue, green]) = tenants();
    kv(&node).put(by(&green, write("green"))).await.unwrap();
    let (mut kv, mut maintenance) =
        (KvClient::new(port(&node, 2380)), MaintenanceClient::new(port(&node, 2380)));
    let refusals = [
        kv.range(by(&blue, everything())).await.unwrap_err(),
        kv.put(by(&blue, write("blue"))).await.unwrap_err(),
        maintenance.status(by(&blue, StatusRequest {})).await.unwrap_err(),
        maintenance.alarm(by(&blue, AlarmRequest::default())).await.unwrap_err(),
    ];
    assert_eq!(refusals.map(|status| status.code()), [Code::PermissionDenied; 4]);
    let (_, refused) =
        Watch::open_on(port(&node, 2380), watch_everything(), &[("token", &blue)]).await.unwrap();
    assert!(refused.canceled, "{refused:?}");

    folder.user(&["grant", "blue", "--collection", "green", "--read", ""]);
    let granted = async {
        loop {
            if let Ok(range) = kv.range(by(&blue, everything())).await {
                break range.into_inner();
            }
            tokio::time::sleep(core::time::Duration::from_millis(100)).await;
        }
    };
    assert_eq!(timeout(TIMEOUT, granted).await.unwrap().kvs[0].value, "green");
    // A client that follows the member list must stay in its key space.
    let members = ClusterClient::new(port(&node, 2380)).member_list(MemberListRequest::default()).await;
    assert_eq!(members.unwrap().into_inner().members[0].client_ur_ls, [format!("http://{}:2380", node.ip())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_end_when_their_user_is_bound_to_another_key_space() {
    let (node, folder, [blue, green]) = tenants();
    kv(&node).put(by(&green, write("green"))).await.unwrap();
    let (mut watch, _) = Watch::open(&node, watch_everything(), &[("token", &blue)]).await.unwrap();
    let renewals = tokio_stream::once(LeaseKeepAliveRequest { id: 7 }).chain(tokio_stream::pending());
    let mut leases = LeaseClient::new(channel(&node));
    let mut renewed = leases.lease_keep_alive(by(&blue, renewals)).await.unwrap().into_inner();
    renewed.message().await.unwrap();
    // The user keeps its access to the old key space, so only the binding can end the streams.
    folder.user(&["set", "blue", "--etcd-key-space", "green", "--write", ""]);
    assert_eq!(watch.next().await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(
        timeout(TIMEOUT, renewed.message()).await.unwrap().unwrap_err().code(),
        Code::PermissionDenied
    );
    assert_eq!(kv(&node).range(by(&blue, everything())).await.unwrap().into_inner().kvs[0].value, "green");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_raises_the_alarm_of_its_own_key_space_only() {
    let node = node_with_listeners(&[]);
    let alarms = async || {
        let mut raised = Vec::new();
        for number in [2379, 2380, 8000] {
            let alarm = MaintenanceClient::new(port(&node, number)).alarm(AlarmRequest::default()).await;
            let health = http_get((node.ip(), number).into(), "/health").await;
            let is_raised = !alarm.unwrap().into_inner().alarms.is_empty();
            assert_eq!(health.body.contains("ALARM NOSPACE"), is_raised, "{}", health.body);
            raised.extend(is_raised.then_some(number));
        }
        raised
    };
    for (name, number) in [("blue", 2379), ("etcd", 8000)] {
        let mut kv = KvClient::new(port(&node, number));
        assert_eq!(node.run_cli(&["collection", "quota", name, "64KiB"]).0, Some(0));
        put(&mut kv, "k", vec![b'v'; 100_000]).await;
        assert_eq!(
            kv.put(PutRequest { key: "other".into(), ..write("more") }).await.unwrap_err().message(),
            "etcdserver: mvcc: database space exceeded"
        );
        put(&mut KvClient::new(port(&node, 2380)), "k", "v").await;
        assert_eq!(alarms().await, [number]);
        kv.delete_range(DeleteRangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
        assert!(alarms().await.is_empty());
    }
}
