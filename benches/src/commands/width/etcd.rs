//! The operations through etcd's API, which both etcd and kvnode answer.

use super::leases::{self, LEASE_SECONDS};
use super::rows::{self, CHANGED, Call, Operation, SUMMARY, small_value};
use super::watchers::Watchers;
use proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    ResponseOp, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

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

async fn open_watch(
    channel: &Channel,
    prefix: &str,
    start_revision: i64,
) -> Result<Streaming<WatchResponse>, Status> {
    let range = WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: end_of(prefix).into(),
        start_revision,
        ..Default::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(range)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    responses.message().await?;
    Ok(responses)
}

pub(super) async fn watch(channel: &Channel, prefix: &str, watchers: &mut Watchers) -> Result<(), Status> {
    let mut responses = open_watch(channel, prefix, 0).await?;
    let sender = watchers.sender.clone();
    watchers.tasks.spawn(async move {
        while let Ok(Some(response)) = responses.message().await {
            response.events.iter().for_each(|_| _ = sender.send(()));
        }
    });
    Ok(())
}

/// The revision of the next write.
pub(super) async fn position(channel: &Channel) -> Result<String, Status> {
    let header = KvClient::new(channel.clone()).range(get(CHANGED)).await?.into_inner().header;
    Ok((header.unwrap_or_default().revision + 1).to_string())
}

async fn catch_up(channel: &Channel, position: &str, changes: usize) -> Result<usize, Status> {
    let revision = position.parse().map_err(|_| Status::invalid_argument(position))?;
    let (mut responses, mut events) = (open_watch(channel, CHANGED, revision).await?, 0);
    while events < changes
        && let Some(response) = responses.message().await?
    {
        events += response.events.len();
    }
    Ok(events)
}

pub(super) async fn range_stream(channel: &Channel, prefix: &str) -> Result<usize, Status> {
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let range = RangeRequest { range_end: end_of(prefix).into(), ..get(prefix) };
    let (mut chunks, mut listed) = (kv.range_stream(range).await?.into_inner(), 0);
    while let Some(chunk) = chunks.message().await? {
        listed += chunk.range_response.map_or(0, |part| part.kvs.len());
    }
    Ok(listed)
}

/// Commits `writes` unless a key of `reads` was written after `revision`. Returns whether it has.
async fn commit_unchanged(
    kv: &mut KvClient<Channel>,
    reads: impl Iterator<Item = RangeRequest>,
    revision: i64,
    writes: TxnRequest,
) -> Result<bool, Status> {
    let compare = |RangeRequest { key, range_end, .. }| Compare {
        result: CompareResult::Less.into(),
        target: CompareTarget::Mod.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::ModRevision(revision + 1)),
    };
    Ok(kv.txn(TxnRequest { compare: reads.map(compare).collect(), ..writes }).await?.into_inner().succeeded)
}

/// The range that an operation on many keys reads.
fn range_of(call: &Call, prefix: &str) -> RangeRequest {
    let (operation, mut range) =
        (call.operation, RangeRequest { range_end: end_of(prefix).into(), ..get(prefix) });
    range.serializable = operation == Operation::StaleList;
    range.count_only = matches!(operation, Operation::Count | Operation::CountAndWrite);
    range.keys_only = matches!(operation, Operation::Folders | Operation::ListAndWrite);
    if matches!(operation, Operation::Page | Operation::OrderBy) {
        range.limit = i64::try_from(call.items).unwrap_or(0);
    }
    if operation == Operation::ListReversed {
        range.set_sort_order(SortOrder::Descend);
    } else if operation == Operation::OrderBy {
        range.set_sort_order(SortOrder::Ascend);
        range.set_sort_target(SortTarget::Value);
    } else if operation == Operation::ListBetween {
        let [after, before] = call.bounds();
        (range.key, range.range_end) = (format!("{after}\0").into(), before.into());
    }
    range
}

pub(super) async fn call(channel: &Channel, call: &Call, key: &str) -> Result<usize, Status> {
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let range = range_of(call, key);
    let gets = || (0..call.items).map(|n| get(&rows::key(key, n)));
    Ok(match call.operation {
        Operation::Get | Operation::GetBytes => {
            let found = kv.range(get(key)).await?.into_inner().kvs;
            if found.iter().any(|item| item.value[..] == *call.text.as_bytes()) { call.items } else { 0 }
        }
        Operation::Put | Operation::PutBytes => kv.put(put(key, &call.text)).await.map(|_| call.items)?,
        Operation::List
        | Operation::StaleList
        | Operation::Page
        | Operation::ListReversed
        | Operation::ListBetween
        | Operation::CountMatches
        | Operation::OrderBy
        | Operation::RangeStream => kv.range(range).await?.into_inner().kvs.len(),
        Operation::Count => usize::try_from(kv.range(range).await?.into_inner().count).unwrap_or(0),
        Operation::ReadMany => {
            let gets = transaction(gets().map(Request::RequestRange));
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
        Operation::Folders | Operation::Usage => kv.range(range).await?.into_inner().kvs.len() / call.items,
        Operation::Ttl => {
            kv.range(RangeRequest { keys_only: true, ..get(key) }).await?.into_inner().kvs.len() * call.items
        }
        Operation::CheckedCommit | Operation::Increment => {
            let mut revision = 0;
            if call.operation == Operation::Increment {
                let read = kv.txn(transaction(gets().map(Request::RequestRange))).await?.into_inner();
                revision = read.header.unwrap_or_default().revision;
            }
            usize::from(commit_unchanged(&mut kv, gets(), revision, puts(key, 0..call.items)).await?)
                * call.items
        }
        Operation::ListAndWrite | Operation::CountAndWrite => {
            let read = kv.range(range.clone()).await?.into_inner();
            let (revision, write) = (read.header.unwrap_or_default().revision, puts(SUMMARY, 0..1));
            let is_committed = commit_unchanged(&mut kv, std::iter::once(range), revision, write).await?;
            usize::from(is_committed) * usize::try_from(read.count).unwrap_or(0)
        }
        Operation::WatchWhole => catch_up(channel, key, call.items).await?,
        Operation::Find
        | Operation::Export
        | Operation::ExportCollections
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
