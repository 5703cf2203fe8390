//! Lists of leases, and of a lease's keys, that take more than one page.

use super::{Op, channel, kv};
use crate::common::launch;
use futures_util::future::try_join_all;
use messages::collections::LEASE_PAGE_LEN;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest,
};

#[tokio::test]
#[ignore = "slow"]
async fn lists_of_several_pages_are_complete() {
    let node = launch::node_without_history();
    let (mut kv, mut leases) = (kv(&node), LeaseClient::new(channel(&node)));
    let ids: Vec<i64> = (1..).take(LEASE_PAGE_LEN + 10).collect();
    let key = |id: &i64| bytes::Bytes::from(format!("{id:05}"));
    for part in ids.chunks(100) {
        let grant =
            async |id: &i64| leases.clone().lease_grant(LeaseGrantRequest { id: *id, ttl: 3600 }).await;
        try_join_all(part.iter().map(grant)).await.unwrap();
        let put = |id| Op::RequestPut(PutRequest { key: key(id), lease: 1, ..Default::default() });
        let success = part.iter().map(|id| RequestOp { request: Some(put(id)) }).collect();
        kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    let listed = leases.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
    assert!(listed.leases.iter().map(|lease| &lease.id).eq(&ids));
    let first = leases.lease_time_to_live(LeaseTimeToLiveRequest { id: 1, keys: true }).await.unwrap();
    assert!(first.into_inner().keys.into_iter().eq(ids.iter().map(key)));
}
