//! The operations through etcd's API, which both etcd and kvnode answer.

use super::rows::{self, Call, Operation, small_value};
use super::watchers::Watchers;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, ResponseOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::transport::Channel;

/// The IDs of the listed leases start with these digits.
pub(super) const LEASE_MARK: &str = "5eed";
const FIRST_LEASE: i64 = 0x5eed_0000_0000_0000;
const LEASE_SECONDS: i64 = 3600;

/// Keys are ASCII.
fn end_of(prefix: &str) -> String {
    format!("{prefix}\x7f")
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

fn transaction(requests: impl Iterator<Item = Request>) -> TxnRequest {
    TxnRequest {
        success: requests.map(|request| RequestOp { request: Some(request) }).collect(),
        ..Default::default()
    }
}

fn puts(prefix: &str, numbers: impl Iterator<Item = usize>) -> TxnRequest {
    transaction(numbers.map(|n| Request::RequestPut(put(&rows::key(prefix, n), &small_value(n)))))
}

pub(super) async fn fill(channel: &Channel, prefix: &str, keys: usize) -> Result<(), Status> {
    for first in (0..keys).step_by(125) {
        KvClient::new(channel.clone()).txn(puts(prefix, first..keys.min(first + 125))).await?;
    }
    Ok(())
}

async fn count_leases(channel: &Channel) -> Result<usize, Status> {
    Ok(LeaseClient::new(channel.clone())
        .lease_leases(LeaseLeasesRequest::default())
        .await?
        .into_inner()
        .leases
        .len())
}

/// Grants leases until there are so many.
pub(super) async fn grant_leases(channel: &Channel, leases: usize) -> Result<(), Status> {
    let missing: Vec<i64> = (FIRST_LEASE..).take(leases).skip(count_leases(channel).await?).collect();
    for part in missing.chunks(100) {
        let mut grants = JoinSet::new();
        for &id in part {
            let mut client = LeaseClient::new(channel.clone());
            grants.spawn(async move {
                client.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id }).await.map(drop)
            });
        }
        grants.join_all().await.into_iter().collect::<Result<(), Status>>()?;
    }
    Ok(())
}

pub(super) async fn watch(channel: &Channel, prefix: &str, watchers: &mut Watchers) -> Result<(), Status> {
    let range = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: end_of(prefix).into(),
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(range)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    responses.message().await?;
    let sender = watchers.sender.clone();
    watchers.tasks.spawn(async move {
        while let Ok(Some(response)) = responses.message().await {
            response.events.iter().for_each(|_| _ = sender.send(()));
        }
    });
    Ok(())
}

pub(super) async fn call(channel: &Channel, call: &Call, key: &str) -> Result<usize, Status> {
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let mut range = RangeRequest { range_end: end_of(key).into(), ..get(key) };
    range.serializable = call.operation == Operation::StaleList;
    range.count_only = call.operation == Operation::Count;
    range.limit = if call.operation == Operation::Page { i64::try_from(call.items).unwrap_or(0) } else { 0 };
    Ok(match call.operation {
        Operation::Get => {
            let found = kv.range(get(key)).await?.into_inner().kvs;
            if found.iter().any(|item| item.value[..] == *call.text.as_bytes()) { call.items } else { 0 }
        }
        Operation::Put => kv.put(put(key, &call.text)).await.map(|_| call.items)?,
        Operation::List | Operation::StaleList | Operation::Page => {
            kv.range(range).await?.into_inner().kvs.len()
        }
        Operation::Count => usize::try_from(kv.range(range).await?.into_inner().count).unwrap_or(0),
        Operation::ReadMany => {
            let gets = transaction((0..call.items).map(|n| Request::RequestRange(get(&rows::key(key, n)))));
            let is_found =
                |op: &&ResponseOp| matches!(&op.response, Some(Response::ResponseRange(r)) if r.count == 1);
            kv.txn(gets).await?.into_inner().responses.iter().filter(is_found).count()
        }
        Operation::WriteMany => kv.txn(puts(key, 0..call.items)).await?.into_inner().responses.len(),
        Operation::DeletePrefix => {
            let request = DeleteRangeRequest { key: range.key, range_end: range.range_end, prev_kv: false };
            usize::try_from(kv.delete_range(request).await?.into_inner().deleted).unwrap_or(0)
        }
        Operation::GrantAndRevoke => {
            let mut leases = LeaseClient::new(channel.clone());
            let id =
                leases.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?.into_inner().id;
            leases.lease_revoke(LeaseRevokeRequest { id }).await.map(|_| 1)?
        }
        Operation::ListLeases => count_leases(channel).await?,
        Operation::Find
        | Operation::Export
        | Operation::Event
        | Operation::UnwatchedPut
        | Operation::Catalog(_) => 0,
    })
}
