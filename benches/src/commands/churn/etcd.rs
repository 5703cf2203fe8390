//! The rounds that use etcd's API.

use super::gateway::{Gateway, Step, channel};
use benches::random_bytes;
use harness::poll::ensure;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest,
};
use proto::etcd::v3lockpb::lock_client::LockClient;
use proto::etcd::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// The queue takes the write-ahead log through several cycles of checkpoints in each quarter of the run.
const JOBS_PER_ROUND: i64 = 100;
const JOB_BYTES: usize = 1500;
const WATCHERS_PER_ROUND: i64 = 8;
const LEASE_TTL_S: i64 = 10;

/// Adds jobs, reads the first, and deletes all.
pub(super) async fn queue(at: Gateway, round: u32) -> Step<u32> {
    let mut kv = KvClient::new(at.etcd);
    let put = |job| {
        let (key, value) = (format!("queue/{round:09}/{job:03}").into(), random_bytes(JOB_BYTES).into());
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..Default::default() })) }
    };
    kv.txn(TxnRequest { success: (0..JOBS_PER_ROUND).map(put).collect(), ..Default::default() }).await?;
    let first =
        RangeRequest { key: "queue/".into(), range_end: "queue0".into(), limit: 1, ..Default::default() };
    let count = kv.range(first.clone()).await?.into_inner().count;
    kv.delete_range(DeleteRangeRequest { key: first.key, range_end: first.range_end, prev_kv: false })
        .await?;
    ensure(count >= JOBS_PER_ROUND, || format!("the queue has only {count} jobs"))?;
    Ok(3)
}

/// Two clients compete for a lock. One revokes its lease, and the other lets it expire with a key.
pub(super) async fn locks(at: Gateway, round: u32) -> Step<u32> {
    let (revoked, expiring) = tokio::try_join!(lock_and_unlock(&at), lock_and_unlock(&at))?;
    let mut leases = LeaseClient::new(at.etcd.clone());
    leases.lease_revoke(LeaseRevokeRequest { id: revoked }).await?;
    let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: expiring });
    leases.lease_keep_alive(renewal).await?.into_inner().message().await?;
    let put = PutRequest { key: format!("leased/{round}").into(), lease: expiring, ..Default::default() };
    KvClient::new(at.etcd).put(put).await?;
    Ok(9)
}

/// Returns the new lease with which it has held the lock.
async fn lock_and_unlock(at: &Gateway) -> Step<i64> {
    let grant = LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
    let lease = LeaseClient::new(at.etcd.clone()).lease_grant(grant).await?.into_inner().id;
    let mut locks = LockClient::new(at.etcd.clone());
    let key = locks.lock(LockRequest { name: "lock".into(), lease }).await?.into_inner().key;
    locks.unlock(UnlockRequest { key }).await?;
    Ok(lease)
}

/// Watches new ranges until each has had an event. One watcher is cancelled, and the others end with their
/// stream or connection.
pub(super) async fn watchers(at: Gateway, round: u32) -> Step<u32> {
    let (sender, requests) = mpsc::unbounded_channel();
    let send = |request| sender.send(WatchRequest { request_union: Some(request) });
    for watch_id in 1..=WATCHERS_PER_ROUND {
        let (key, range_end) = ("watched".into(), format!("watched/{round}/{watch_id}").into());
        send(RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end,
            watch_id,
            ..Default::default()
        }))?;
    }
    let connection = if round.is_multiple_of(2) { at.etcd.clone() } else { channel(at.addr)? };
    let mut stream =
        WatchClient::new(connection).watch(UnboundedReceiverStream::new(requests)).await?.into_inner();
    for _ in 0..WATCHERS_PER_ROUND {
        while !stream.message().await?.ok_or("the watch has ended")?.created {}
    }
    KvClient::new(at.etcd).put(PutRequest { key: "watched".into(), ..Default::default() }).await?;
    for _ in 0..WATCHERS_PER_ROUND {
        while stream.message().await?.ok_or("the watch has ended")?.events.is_empty() {}
    }
    send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 }))?;
    while !stream.message().await?.ok_or("the watch has ended")?.canceled {}
    Ok(u32::try_from(WATCHERS_PER_ROUND)? + 2)
}
