//! The operations on many leases. Both of kvnode's APIs reach those of the same collection.

use super::rows::COLLECTION;
use client::{Client, v1};
use harness::Res;
use harness::poll::ensure;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The IDs of the leases that stay start with these digits.
pub(super) const LEASE_MARK: &str = "5eed";
const FIRST_LEASE: i64 = 0x5eed_0000_0000_0000;
/// No lease expires or is renewed by its client during a run.
pub(super) const LEASE_SECONDS: i64 = 3600;
pub(super) const LEASE_TTL: Duration = Duration::from_secs(LEASE_SECONDS.unsigned_abs());
const CALLS_IN_FLIGHT: usize = 100;

fn lasting_ids(leases: usize) -> Vec<i64> {
    (FIRST_LEASE..).take(leases).collect()
}

/// Makes a call for each ID, and returns their number.
async fn for_each<F>(ids: &[i64], call: impl Fn(i64) -> F) -> Res<usize>
where
    F: Future<Output = Res<()>> + Send + 'static,
{
    for part in ids.chunks(CALLS_IN_FLIGHT) {
        let calls: JoinSet<Res<()>> = part.iter().map(|id| call(*id)).collect();
        calls.join_all().await.into_iter().collect::<Res<()>>()?;
    }
    Ok(ids.len())
}

pub(super) async fn list(channel: &Channel) -> Result<Vec<i64>, Status> {
    let response = LeaseClient::new(channel.clone()).lease_leases(LeaseLeasesRequest::default()).await?;
    Ok(response.into_inner().leases.iter().map(|lease| lease.id).collect())
}

/// For each 0, the server chooses the ID.
pub(super) async fn grant(channel: &Channel, ids: &[i64]) -> Res<usize> {
    let grant = |id| {
        let (mut client, request) =
            (LeaseClient::new(channel.clone()), LeaseGrantRequest { ttl: LEASE_SECONDS, id });
        async move { client.lease_grant(request).await.map(drop).map_err(|e| e.to_string()) }
    };
    for_each(ids, grant).await
}

/// Grants leases that stay, until there are so many.
pub(super) async fn provide(channel: &Channel, leases: usize) -> Res<()> {
    let present = list(channel).await.map_err(|e| e.to_string())?.len();
    grant(channel, &lasting_ids(leases)[present.min(leases)..]).await.map(drop)
}

pub(super) async fn revoke_all(channel: &Channel) -> Res<()> {
    let revoke = |id| {
        let mut client = LeaseClient::new(channel.clone());
        async move {
            let Err(status) = client.lease_revoke(LeaseRevokeRequest { id }).await else { return Ok(()) };
            // The Rust client revokes the leases of the locks that it drops.
            ensure(status.code() == Code::NotFound, || status.to_string())
        }
    };
    for_each(&list(channel).await.map_err(|e| e.to_string())?, revoke).await.map(drop)
}

/// Renews provided leases on one stream, as etcd's client does. Returns how many of them exist.
pub(super) async fn renew(channel: &Channel, leases: usize) -> Result<usize, Status> {
    let requests = Vec::from_iter(lasting_ids(leases).into_iter().map(|id| LeaseKeepAliveRequest { id }));
    let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
    let mut responses = LeaseClient::new(channel.clone()).lease_keep_alive(requests).await?.into_inner();
    let mut renewed = 0;
    for _ in 0..leases {
        renewed += usize::from(responses.message().await?.is_some_and(|response| response.ttl > 0));
    }
    Ok(renewed)
}

pub(super) async fn grant_natively(kv: &Client, leases: usize) -> Res<usize> {
    let grant = |_| {
        let collection = kv.collection(COLLECTION);
        async move { collection.grant(LEASE_TTL).await.map(drop).map_err(|e| e.to_string()) }
    };
    for_each(&vec![0; leases], grant).await
}

pub(super) async fn renew_natively(kv: &Client, leases: usize) -> Res<usize> {
    let renew = |lease| {
        let (kv, request) = (kv.clone(), v1::RenewRequest { collection: COLLECTION.to_owned(), lease });
        async move { kv.renew_lease(request).await.map(drop).map_err(|e| e.to_string()) }
    };
    for_each(&lasting_ids(leases), renew).await
}
