//! The operations through etcd's API, which both etcd and kvnode answer.

use super::leases::{self, LEASE_SECONDS};
use super::rows::{self, Call, Operation, small_value};
use super::watchers::Watchers;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    ResponseOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::transport::Channel;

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
        Operation::ReadEach => {
            let mut found = 0;
            for n in 0..call.items {
                found += kv.range(get(&rows::key(key, n))).await?.into_inner().kvs.len();
            }
            found
        }
        Operation::Import | Operation::ImportCollection => {
            fill(channel, key, call.items).await.map(|()| call.items)?
        }
        Operation::WriteMany => kv.txn(puts(key, 0..call.items)).await?.into_inner().responses.len(),
        Operation::DeletePrefix => {
            let request = DeleteRangeRequest { key: range.key, range_end: range.range_end, prev_kv: false };
            usize::try_from(kv.delete_range(request).await?.into_inner().deleted).unwrap_or(0)
        }
        Operation::GrantAndRevoke => {
            let mut client = LeaseClient::new(channel.clone());
            let id =
                client.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?.into_inner().id;
            client.lease_revoke(LeaseRevokeRequest { id }).await.map(|_| 1)?
        }
        Operation::ListLeases => leases::list(channel).await?.len(),
        Operation::Renew => leases::renew(channel, call.items).await?,
        Operation::Find
        | Operation::Export
        | Operation::Event
        | Operation::UnwatchedPut
        | Operation::Catalog(_)
        | Operation::Handover
        | Operation::Grant
        | Operation::Backup
        | Operation::Restart
        | Operation::Restore => 0,
    })
}
