//! Lists of leases, and of a lease's keys, that take more than one page.

use super::{Op, channel, kv};
use crate::common::launch;
use futures_util::future::try_join_all;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp,
    TxnRequest,
};
use store::collection::LEASE_PAGE_LEN;

#[tokio::test]
#[ignore = "slow"]
async fn lists_of_several_pages_are_complete_and_show_one_instant() {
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

    // One further lease and one further key move between the first page and the last.
    let mut writer = leases.clone();
    let mut moved = async |from: i64, to: i64| {
        writer.lease_grant(LeaseGrantRequest { id: to, ttl: 3600 }).await.unwrap();
        _ = writer.lease_revoke(LeaseRevokeRequest { id: from }).await;
        let put = |(id, lease)| Op::RequestPut(PutRequest { key: key(&id), lease, ..Default::default() });
        let success = [(from, 0), (to, 1)].map(|p| RequestOp { request: Some(put(p)) }).into();
        kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    };
    moved(99_999, -1).await;
    let write = async {
        loop {
            moved(-1, 99_999).await;
            moved(99_999, -1).await;
        }
    };
    let read = async {
        for _ in 0..40 {
            let listed = leases.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
            assert!(listed.leases.len() > ids.len());
            let first =
                leases.lease_time_to_live(LeaseTimeToLiveRequest { id: 1, keys: true }).await.unwrap();
            assert_eq!(first.into_inner().keys.len(), ids.len() + 1);
        }
    };
    tokio::select! {
        () = write => {}
        () = read => {}
    }
}
