//! Permissions for single keys and for ranges.

use super::prefixes::{assert_denied, put};
use super::{Watch, channel, kv, with_metadata};
use crate::common::folder::Folder;
use crate::common::rooted::ROOT_TOKEN;
use harness::process::Node;
use proto::etcd::etcdserverpb::auth_client::AuthClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::{authpb, etcdserverpb as pb};
use tonic::Status;

const ROOT: [(&str, &str); 1] = [("token", ROOT_TOKEN)];

async fn grant(node: &Node, role: &str, key: &'static str, end: &'static str) -> Result<(), Status> {
    let perm_type = authpb::permission::Type::Readwrite.into();
    let perm = Some(authpb::Permission { perm_type, key: key.into(), range_end: end.into() });
    let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm };
    AuthClient::new(channel(node)).role_grant_permission(with_metadata(request, &ROOT)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_or_a_range_allows_no_other_key_also_through_a_lease() {
    let folder = Folder::new("etcd-ranges");
    let [node] = &folder.rooted_ring(&["--replication-factor", "1"]);
    folder.root(node, "user role set r").ok();
    for (role, key, end) in [("r", "a", ""), ("r", "c", "e"), ("root", "/", "0")] {
        grant(node, role, key, end).await.unwrap();
    }
    assert!(
        folder
            .root(node, "user role list")
            .ok()
            .contains("--write a --exact, --collection etcd --write c --until e")
    );
    let token = folder.root(node, "user add app --role r --collection etcd --read x --until ''").ok();
    let (app, mut kv, mut leases) = ([("token", token.as_str())], kv(node), LeaseClient::new(channel(node)));
    let lease = leases.lease_grant(with_metadata(pb::LeaseGrantRequest { ttl: 600, id: 0 }, &app)).await;
    let id = lease.unwrap().into_inner().id;
    for key in ["a", "c", "dz"] {
        kv.put(with_metadata(put(key, id), &app)).await.unwrap();
        folder.run_as(&token, node, &format!("get {key} --collection etcd")).ok();
    }
    for key in ["a2", "e", "x"] {
        assert_denied(kv.put(with_metadata(put(key, 0), &app)).await);
    }
    let range = |key: &'static str, end: &'static str| {
        with_metadata(pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }, &app)
    };
    kv.range(range("y", "\0")).await.unwrap();
    assert_denied(kv.range(range("a", "b")).await);
    kv.range_stream(range("y", "\0")).await.unwrap();
    assert_denied(kv.range_stream(range("a", "b")).await);
    kv.put(with_metadata(put("a2", id), &ROOT)).await.unwrap();
    assert_denied(leases.lease_revoke(with_metadata(pb::LeaseRevokeRequest { id }, &app)).await);

    let own = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let (mut watch, created) = Watch::open(node, own, &app).await.unwrap();
    assert!(!created.canceled, "{created:?}");
    let revoke =
        pb::AuthRoleRevokePermissionRequest { role: "r".into(), key: "a".into(), ..Default::default() };
    AuthClient::new(channel(node)).role_revoke_permission(with_metadata(revoke, &ROOT)).await.unwrap();
    assert_denied(watch.next().await);
    folder.root(node, "user revoke app --collection etcd --read x --until ''").ok();
    assert_denied(kv.range(range("y", "\0")).await);
    assert_eq!(kv.range(range("c", "e")).await.unwrap().into_inner().count, 2);
}
