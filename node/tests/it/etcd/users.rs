//! Which permission each etcd call needs.

use super::{Watch, channel, everything, kv, range_op, watch_everything, with_metadata};
use crate::common::launch::{self, kvnode};
use proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcd::etcdserverpb::request_op::Request as Op;
use proto::etcd::etcdserverpb::{MemberListRequest, PutRequest, RequestOp, StatusRequest, TxnRequest};
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn calls_need_the_permissions_that_they_need_in_etcd() {
    let file = std::env::temp_dir().join(format!("kvnode-etcd-users-{}.toml", std::process::id()));
    let path = file.to_str().unwrap();
    let user = |args: &[&str]| {
        let out = kvnode().args(["user", "--users", path]).args(args).output().unwrap();
        assert!(out.status.success(), "{out:?}");
        String::from_utf8(out.stdout).unwrap().trim().to_owned()
    };
    let (reader, other) = (
        user(&["add", "reader", "--collection", "etcd", "--read", ""]),
        user(&["add", "other", "--read", "x"]),
    );
    let (reader, other) = ([("token", reader.as_str())], [("token", other.as_str())]);
    let node = &launch::node_with(&["--users", path]);
    let mut kv = kv(node);

    let members = ClusterClient::new(channel(node)).member_list(MemberListRequest::default()).await;
    assert_eq!(members.unwrap().into_inner().members.len(), 1, "clients discover members before they log in");
    MaintenanceClient::new(channel(node)).status(with_metadata(StatusRequest {}, &other)).await.unwrap();

    let reads = TxnRequest { success: vec![range_op(everything())], ..Default::default() };
    assert!(kv.txn(with_metadata(reads.clone(), &reader)).await.unwrap().into_inner().succeeded);
    assert_eq!(
        kv.txn(with_metadata(reads.clone(), &other)).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    // A write counts even if it is nested in the branch that is not taken.
    let put =
        RequestOp { request: Some(Op::RequestPut(PutRequest { key: "k".into(), ..Default::default() })) };
    let nested = Op::RequestTxn(TxnRequest { success: vec![put], ..Default::default() });
    let writes = TxnRequest { failure: vec![RequestOp { request: Some(nested) }], ..reads };
    assert_eq!(kv.txn(with_metadata(writes, &reader)).await.unwrap_err().code(), Code::PermissionDenied);

    let (_, refused) = Watch::open(node, watch_everything(), &other).await.unwrap();
    assert!(
        refused.canceled && refused.cancel_reason.ends_with("etcdserver: permission denied"),
        "{refused:?}"
    );
    let (mut idle, _) = Watch::open(node, watch_everything(), &reader).await.unwrap();
    user(&["remove", "reader"]);
    assert_eq!(idle.next().await.unwrap_err().code(), Code::Unauthenticated);
    std::fs::remove_file(file).unwrap();
}
