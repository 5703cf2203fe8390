//! `kvnode.v1.Collections`.
//!
//! Invariant: a watch ends with an error that tells the client how to resume: on this node after a pause, on
//! another node, or not at all, because undelivered revisions were compacted.

use super::kv::{finish_existing, malformed, no_ttl};
use crate::encoded_stream::{self, Encoded};
use crate::limits::check_operations;
use crate::{GrpcApi, RpcResult};
use core::time::Duration;
use errors::Diagnostic;
use messages::collections::{LEASE_SUMMARIES_MAX, LeaseSummary, LeaseView, Query, QueryData};
use proto::client_api::condition_from_wire;
use proto::collections::{
    edit_from_wire, edited_to_wire, item_to_wire, range_from_wire, revision_to_wire, span_from_wire,
};
use proto::error::ApiError;
use proto::framing::framed;
use proto::methods::collections::EDIT;
use proto::v1;
use proto::v1::collections_server::Collections as Service;
use proto::v1::set_item_ttl_request::Ttl;
use proto::v1::set_quota_request::{KeyQuota, Quota};
use ring::RingId;
use runtime::budget::Class;
use runtime::value_trees;
use service::backup::summary_to_wire;
use service::collections::{CollectionError, TtlLeases, Watch};
use service::documents::DocumentFilter;
use service::error::{closed, collection_error, edit_error, not_found, patch_error};
use store::collection::{CollectionItem, Projection, Update};
use store::{Change, CollectionEdit, EditResult, Key, LeaseId, StoreError};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Request, Response, Status, async_trait};

/// How often an idle watch reports its revision.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A watch ends if its node has not heard from the collection's leader for this long, so that the client
/// fails over. The leader answers every three seconds even if nothing changes.
const SILENCE_MAX: Duration = Duration::from_secs(6);

/// Validates a collection's name.
pub(crate) fn collection_key(collection: &str) -> Result<Key, ApiError> {
    if collection.is_empty() {
        let cause = "the field 'collection' is empty";
        let fix = "name a collection; it is created by the first write";
        return Err(Diagnostic::new(errors::REQUEST_MALFORMED, "no collection was given", cause, fix).into());
    }
    Ok(Key::new(collection.as_bytes()))
}

fn operations(edit: &v1::EditRequest) -> usize {
    let nested = |o: &v1::EditOperation| match &o.kind {
        Some(v1::edit_operation::Kind::Edit(e)) => 1 + operations(e),
        _ => 1,
    };
    edit.conditions.len() + edit.then.iter().chain(&edit.otherwise).map(nested).sum::<usize>()
}

/// Checks an edit, and converts it.
pub(crate) fn prepare_edit(edit: v1::EditRequest, operations_max: usize) -> Result<CollectionEdit, ApiError> {
    check_operations(EDIT, operations(&edit), operations_max)?;
    let mut leases = TtlLeases::default();
    let txn = edit_from_wire(edit, &mut |ttl_s| leases.lease_for(ttl_s)).map_err(malformed)?;
    for Update { key, change, .. } in txn.updates() {
        if let Change::Patch { patch, .. } = change {
            patch
                .validate()
                .map_err(|error| patch_error(error, &String::from_utf8_lossy(key.as_bytes()), None))?;
        }
    }
    Ok(leases.into_edit(txn))
}

/// Without a view, as in a list of all leases, only the ID is set.
fn lease_to_wire(lease: LeaseId, view: Option<LeaseView>) -> v1::Lease {
    let view = view.unwrap_or(LeaseView { ttl_s: 0, remaining_ms: 0, keys: Vec::new() });
    let text = |k: &Key| String::from_utf8_lossy(k.as_bytes()).into_owned();
    v1::Lease {
        lease: lease.0,
        ttl_seconds: u32::try_from(view.ttl_s).unwrap_or(u32::MAX),
        left_milliseconds: view.remaining_ms,
        keys: view.keys.iter().map(text).collect(),
        key_count: None,
    }
}

impl GrpcApi {
    async fn lease_summaries(&self, name: &Key, r: &v1::LeasesRequest) -> RpcResult<v1::LeasesResponse> {
        if r.lease != 0 || r.summaries_of.len() > LEASE_SUMMARIES_MAX {
            let cause =
                format!("'summaries_of' has more than {LEASE_SUMMARIES_MAX} IDs, or 'lease' is set too");
            let fix = "split the IDs among several calls, and omit 'lease'";
            let report =
                Diagnostic::new(errors::REQUEST_MALFORMED, "the leases cannot be summarized", cause, fix);
            return Err(ApiError::from(report).into());
        }
        let summaries = self.collections().summarize_leases(name, &r.summaries_of).await;
        let summaries = summaries.map_err(|t| collection_error(name, t))?;
        self.hold_response(summaries.iter().map(LeaseSummary::wire_bytes).sum())?;
        let leases = summaries.into_iter().map(|LeaseSummary { id, key_count, view }| v1::Lease {
            key_count: Some(key_count),
            ..lease_to_wire(id, Some(view))
        });
        Ok(Response::new(v1::LeasesResponse { leases: leases.collect() }))
    }
}

#[async_trait]
impl Service for GrpcApi {
    async fn list(&self, _: Request<v1::ListRequest>) -> RpcResult<v1::ListResponse> {
        let listed = self.collections().summaries().await.map_err(|e| collection_error(&Key::new(b""), e))?;
        let collections = listed.collections.iter().map(summary_to_wire).collect();
        Ok(Response::new(v1::ListResponse { collections, is_whole: listed.is_complete }))
    }

    async fn range(&self, r: Request<v1::RangeRequest>) -> RpcResult<v1::RangeResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        let (stale, range) = (r.stale, range_from_wire(r).map_err(malformed)?);
        let read = match stale {
            None => self.collections().list(&name, &range).await.map(|listed| (listed, None)),
            Some(stale) => {
                let read = self.collections().list_stale(&name, &range, stale.age_max()).await;
                read.map(|read| (read.value, Some(v1::Staleness::of(read.age))))
            }
        };
        let (listed, stale) = read.map_err(|t| collection_error(&name, t))?;
        self.hold_response(listed.items.iter().map(CollectionItem::wire_bytes).sum())?;
        Ok(Response::new(v1::RangeResponse {
            items: listed.items.iter().map(|item| item_to_wire(item, self.value_form())).collect(),
            count: listed.count,
            is_more: listed.has_more,
            revision: listed.revision,
            stale,
            is_reversed: range.order.is_descending.then_some(true),
        }))
    }

    async fn describe_item(
        &self,
        r: Request<v1::DescribeItemRequest>,
    ) -> RpcResult<v1::DescribeItemResponse> {
        let v1::DescribeItemRequest { collection, key, omit_value } = r.into_inner();
        let projection = if omit_value { Projection::Keys } else { Projection::All };
        let name = collection_key(&collection)?;
        let found = self.collections().describe_item(&name, Key::new(key.as_bytes()), projection).await;
        let found = found.map_err(|t| collection_error(&name, t))?;
        let (item, ttl_milliseconds) = found.ok_or_else(|| ApiError::from(not_found(&key, 0)))?;
        self.hold_response(item.wire_bytes())?;
        Ok(Response::new(v1::DescribeItemResponse {
            item: Some(item_to_wire(&item, self.value_form())),
            ttl_milliseconds,
        }))
    }

    async fn set_item_ttl(&self, r: Request<v1::SetItemTtlRequest>) -> RpcResult<v1::PutResponse> {
        let r = r.into_inner();
        let (name, condition) =
            (collection_key(&r.collection)?, condition_from_wire(r.condition).map_err(malformed)?);
        let ttl_s = match r.ttl {
            Some(Ttl::TtlSeconds(seconds @ 1..)) => Some(seconds),
            Some(Ttl::None(true)) => None,
            Some(Ttl::TtlSeconds(0) | Ttl::None(false)) | None => return Err(no_ttl("ttl_seconds").into()),
        };
        let reply = self.keys(Some(&name)).set_ttl(&Key::new(r.key.as_bytes()), condition, ttl_s).await?;
        Ok(Response::new(finish_existing(condition)(&r.key, reply)?))
    }

    async fn edit(&self, r: Request<v1::EditRequest>) -> RpcResult<v1::EditResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        let edit = prepare_edit(r, self.info().batch_operations_max)?;
        let updates: Vec<Update> = edit.updates().into_iter().cloned().collect();
        let edited = self.collections().edit(&name, edit).await;
        let EditResult { revision, txn } = edited.map_err(|t| edit_error(&name, &updates, t))?;
        let done = txn.ok_or_else(|| collection_error(&name, CollectionError::UnexpectedReply))?;
        self.hold_response(done.wire_bytes())?;
        Ok(Response::new(edited_to_wire(&done, revision, self.value_form())))
    }

    async fn move_prefix(&self, r: Request<v1::MovePrefixRequest>) -> RpcResult<v1::MovePrefixResponse> {
        let v1::MovePrefixRequest { collection, from, to, in_parts } = r.into_inner();
        Ok(Response::new(self.0.move_prefix(&collection_key(&collection)?, &from, &to, in_parts).await?))
    }

    async fn grant(&self, r: Request<v1::GrantRequest>) -> RpcResult<v1::GrantResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        if r.ttl_seconds == 0 {
            let fix = "set a TTL of at least one second";
            let cause = "the field 'ttl_seconds' is 0";
            let report = Diagnostic::new(errors::REQUEST_MALFORMED, "a lease needs a TTL", cause, fix);
            return Err(ApiError::from(report).into());
        }
        let requested = (r.lease != 0).then_some(LeaseId(r.lease));
        let (collections, ttl_s) = (self.collections(), u64::from(r.ttl_seconds));
        let granted = if r.ends_with_keys {
            collections.grant_for_keys(&name, requested, ttl_s).await
        } else {
            collections.grant(&name, requested, ttl_s).await
        };
        let (lease, _) = granted.map_err(|t| collection_error(&name, t))?;
        Ok(Response::new(v1::GrantResponse { lease: lease.0 }))
    }

    async fn renew(&self, r: Request<v1::RenewRequest>) -> RpcResult<v1::RenewResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        let renewed = self.collections().renew(&name, LeaseId(r.lease)).await;
        let (_, ttl_s) = renewed.map_err(|t| collection_error(&name, t))?;
        let ttl_s = ttl_s.ok_or_else(|| collection_error(&name, StoreError::LeaseNotFound.into()))?;
        Ok(Response::new(v1::RenewResponse { ttl_seconds: u32::try_from(ttl_s).unwrap_or(u32::MAX) }))
    }

    async fn revoke(&self, r: Request<v1::RevokeRequest>) -> RpcResult<v1::RevokeResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        let revoked =
            self.collections().edit(&name, CollectionEdit::Revoke { lease: LeaseId(r.lease) }).await;
        let revision = revoked.map_err(|t| collection_error(&name, t))?.revision;
        Ok(Response::new(v1::RevokeResponse { revision }))
    }

    async fn leases(&self, r: Request<v1::LeasesRequest>) -> RpcResult<v1::LeasesResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        if !r.summaries_of.is_empty() {
            return self.lease_summaries(&name, &r).await;
        }
        let id = LeaseId(r.lease);
        let query = if id == LeaseId::NONE { Query::Leases } else { Query::Lease(id) };
        let result = self.collections().query(&name, query).await.map_err(|t| collection_error(&name, t))?;
        self.hold_response(result.wire_bytes())?;
        let leases = match result.data {
            QueryData::Leases(all) => all.into_iter().map(|id| lease_to_wire(id, None)).collect(),
            QueryData::Lease(Some(view)) => vec![lease_to_wire(id, Some(view))],
            QueryData::Lease(None) => {
                return Err(collection_error(&name, StoreError::LeaseNotFound.into()).into());
            }
            QueryData::Page(_)
            | QueryData::Changes { .. }
            | QueryData::Renewed(_)
            | QueryData::Versions(_)
            | QueryData::Revisions(_)
            | QueryData::JointRevisions(_)
            | QueryData::Txn(_)
            | QueryData::LeasePage { .. }
            | QueryData::LeaseKeyPage { .. }
            | QueryData::LeaseSummaries(_)
            | QueryData::Summary(_) => {
                return Err(collection_error(&name, CollectionError::UnexpectedReply).into());
            }
        };
        Ok(Response::new(v1::LeasesResponse { leases }))
    }

    async fn lock(&self, r: Request<v1::LockRequest>) -> RpcResult<v1::LockResponse> {
        Ok(Response::new(self.acquire_lock(r.into_inner()).await?))
    }

    async fn unlock(&self, r: Request<v1::UnlockRequest>) -> RpcResult<v1::UnlockResponse> {
        Ok(Response::new(self.release_lock(r.into_inner()).await?))
    }

    // tonic gets an empty stream, which `encoded_stream` replaces with the real body.
    type WatchStream = tokio_stream::Empty<Result<v1::WatchResponse, Status>>;

    async fn watch(&self, r: Request<v1::WatchRequest>) -> RpcResult<Self::WatchStream> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        let from = (r.from > 0).then_some(r.from);
        let ring = self.current_ring();
        let span = span_from_wire(r.span).map_err(malformed)?;
        self.account().charge_to_collection(&name);
        let waiter = self.account().reserve_waiter(span.wire_bytes()).map_err(ApiError::from)?;
        let filter = r.filter.map(|filter| self.compile_filter(Some(&name), filter)).transpose()?;
        // A filter needs the previous values, to tell when a key stops matching.
        let watch = self.collections().watch(&name, span, from, r.shows_before || filter.is_some()).await;
        let watch = watch.map_err(|t| collection_error(&name, t))?;
        Ok(encoded_stream::spawn(self, waiter, move |api, responses| async move {
            api.stream_watch(watch, &name, ring, filter.as_ref().zip(Some(r.shows_before)), &responses).await
        }))
    }

    async fn compact(&self, r: Request<v1::CompactRequest>) -> RpcResult<v1::CompactResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        let compacted =
            self.collections().edit(&name, CollectionEdit::Compact { revision: r.revision }).await;
        compacted.map_err(|t| collection_error(&name, t))?;
        Ok(Response::new(v1::CompactResponse {}))
    }

    async fn put_for(&self, r: Request<v1::PutForRequest>) -> RpcResult<v1::PutResponse> {
        self.put_with_ttl(r).await
    }

    async fn describe_collection(
        &self,
        r: Request<v1::DescribeCollectionRequest>,
    ) -> RpcResult<v1::DescribeCollectionResponse> {
        let summary = self.0.describe_collection(&collection_key(&r.get_ref().collection)?).await?;
        Ok(Response::new(v1::DescribeCollectionResponse {
            collection: Some(summary_to_wire(&summary)),
            history_bytes_max: ring::to_u64(self.info().settings.core.history_bytes_max),
        }))
    }

    async fn set_quota(&self, r: Request<v1::SetQuotaRequest>) -> RpcResult<v1::SetQuotaResponse> {
        let r = r.into_inner();
        let name = collection_key(&r.collection)?;
        match (r.quota, r.key_quota) {
            (Some(Quota::QuotaBytes(bytes)), None) => self.0.set_quota(name, Some(bytes)).await?,
            (Some(Quota::None(true)), None) => self.0.set_quota(name, None).await?,
            (None, Some(KeyQuota::QuotaKeys(keys))) => self.set_key_quota(name, Some(keys)).await?,
            (None, Some(KeyQuota::NoKeyQuota(true))) => self.set_key_quota(name, None).await?,
            (Some(_), Some(_)) => {
                let cause = "the request names both the quota in bytes and that in keys";
                let fix = "change each quota in a call of its own";
                let report = Diagnostic::new(errors::REQUEST_MALFORMED, "two quotas were given", cause, fix);
                return Err(ApiError::from(report).into());
            }
            (Some(Quota::None(false)) | None, None) | (None, Some(KeyQuota::NoKeyQuota(false))) => {
                let cause = "none of 'quota_bytes', 'none', 'quota_keys' and 'no_key_quota' is set";
                let fix = "set 'quota_bytes' or 'quota_keys', or set 'none' or 'no_key_quota' to true to remove that quota";
                let report = Diagnostic::new(errors::REQUEST_MALFORMED, "no quota was given", cause, fix);
                return Err(ApiError::from(report).into());
            }
        }
        Ok(Response::new(v1::SetQuotaResponse {}))
    }

    async fn delete_collection(
        &self,
        r: Request<v1::DeleteCollectionRequest>,
    ) -> RpcResult<v1::DeleteCollectionResponse> {
        let revision = self.0.delete_collection(collection_key(&r.get_ref().collection)?).await?;
        Ok(Response::new(v1::DeleteCollectionResponse { revision }))
    }
}

impl GrpcApi {
    /// The ring that this node is in. `kvnode dissolve` changes it while the process runs.
    fn current_ring(&self) -> Option<RingId> {
        self.info().peers.as_ref().and_then(|peers| peers.ring())
    }

    /// Sends the events of a watch that began in `ring`, and returns why it ended. A filter comes with
    /// whether the client wants the previous values.
    async fn stream_watch(
        &self,
        mut watch: Watch,
        name: &Key,
        ring: Option<RingId>,
        filter: Option<(&DocumentFilter, bool)>,
        responses: &mpsc::Sender<Result<Encoded, Status>>,
    ) -> ApiError {
        let small = |message| Ok((framed(&message), self.account().grant(Class::Responses)));
        let gone = || closed(runtime::handle::HandleError::NotSubmitted);
        let progress =
            |watch: &Watch| v1::WatchResponse { revision: watch.delivered_up_to(), ..Default::default() };
        let (ring_name, mut sent_at) = (ring.map(|r| r.to_string()).unwrap_or_default(), Instant::now());
        let first = v1::WatchResponse { ring: ring_name, is_filtered: filter.is_some(), ..progress(&watch) };
        if responses.send(small(first)).await.is_err() {
            return gone();
        }
        loop {
            let next = tokio::time::timeout(PROGRESS_INTERVAL, watch.next()).await;
            match (ring, self.current_ring()) {
                (Some(old), Some(new)) if old != new => return ring_changed(old, new),
                // The node is between two rings. The client compares the IDs when it reconnects.
                (old, new) if old != new => return gone(),
                _ => {}
            }
            // The outer error means that no event has come within `PROGRESS_INTERVAL`.
            let next = match next {
                Ok(Ok(next)) => next,
                Ok(Err(end)) => return collection_error(name, end),
                Err(_) if watch.since_last_response() > SILENCE_MAX => {
                    let waited = watch.since_last_response();
                    return collection_error(
                        name,
                        CollectionError::Failure(messages::Failure::Unavailable { waited }),
                    );
                }
                Err(_) => {
                    // An idle watch also ends when its user loses the permission.
                    if let Err(refused) = watch.check_permission() {
                        return closed(refused);
                    }
                    if responses.send(small(progress(&watch))).await.is_err() {
                        return gone();
                    }
                    continue;
                }
            };
            let count = next.revisions.len();
            for (number, mut revision) in (1..).zip(next.revisions) {
                if let Some((filter, shows_before)) = filter {
                    revision = match filter.select(self.account(), revision, shows_before).await {
                        Ok(selected) => selected,
                        Err(error) => return error,
                    };
                    // A revision without a match is sent only now and then, to report progress.
                    if revision.events.is_empty() && sent_at.elapsed() < PROGRESS_INTERVAL {
                        continue;
                    }
                    sent_at = Instant::now();
                }
                let Ok(place) = responses.reserve().await else { return gone() };
                let bytes = revision.wire_bytes();
                let grant = encoded_stream::wait_for_memory(self.account(), bytes).await;
                if number == count {
                    // The watch still refers to the batch, whose largest value would otherwise be in memory
                    // twice.
                    watch.release_batch();
                }
                let form = self.value_form();
                let to_wire = move |revision| revision_to_wire(&revision, form);
                match encoded_stream::encode(
                    self.account(),
                    grant,
                    bytes,
                    revision,
                    value_trees::revision_bytes,
                    to_wire,
                )
                .await
                {
                    Ok(encoded) => place.send(Ok(encoded)),
                    Err(report) => return report.into(),
                }
            }
        }
    }
}

fn ring_changed(old: RingId, new: RingId) -> ApiError {
    let message = "the watch cannot continue: this node has joined another ring";
    let cause = format!("the watch began in ring {old}, and this is ring {new}");
    let fix = "read the keys again, and watch from the revision of that response";
    Diagnostic::new(errors::REVISION_COMPACTED, message, cause, fix).into()
}
