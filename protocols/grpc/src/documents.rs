//! `kvnode.v1.Documents`: finds, indexes, watches of plain keys, histories and undo.
//!
//! The stream types of the watches are empty, because `encoded_stream` sends their messages past tonic's
//! encoder.

use crate::collections::collection_key;
use crate::encoded_stream::{self, Encoded};
use crate::{GrpcApi, RpcResult};
use errors::Diagnostic;
use messages::find::Found;
use messages::history::SearchEnd;
use proto::client_api::{ValueForm, wire_tree_bytes};
use proto::collections::item_to_wire;
use proto::error::ApiError;
use proto::history::{event_to_wire, loss_to_wire, rule_to_wire};
use proto::tokens::PageToken;
use proto::v1;
use proto::v1::documents_server::Documents;
use runtime::budget::Class;
use runtime::{offload, value_trees};
use service::documents::{KeyEvents, KeyState, KeyWatchBatch, KeyWatcher, WatchStart};
use service::error::closed;
use service::plain_keys::milliseconds;
use std::sync::{Arc, OnceLock};
use store::Key;
use store::collection::{ChangeSummary, CollectionItem};
use store::history::Event;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, async_trait};

/// A response of a watch ends at this size, unless it has one event. Most gRPC libraries accept 4 MiB.
const RESPONSE_BYTES_MAX: usize = 3 << 20;

pub(crate) fn malformed(message: &str, cause: &str, fix: &str) -> ApiError {
    Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, fix).into()
}

/// Where a page starts, unless it is the first.
pub(crate) fn page_token(page: &[u8]) -> Result<Option<PageToken>, ApiError> {
    let fix = "pass the 'next_page' of the last response";
    let damaged = || malformed("the page is not valid", "no find has returned it", fix);
    (!page.is_empty()).then(|| PageToken::decode(page).ok_or_else(damaged)).transpose()
}

pub(crate) fn count(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(usize::MAX)
}

pub(crate) fn document_to_wire(found: &Found, form: ValueForm) -> v1::Document {
    let v1::Item { key, value, created, changed, puts, lease } = item_to_wire(&found.item, form);
    let (value_bytes, ttl_milliseconds) = (found.value_bytes, found.ttl.map(milliseconds));
    v1::Document { key, value, version: changed, value_bytes, ttl_milliseconds, created, puts, lease }
}

fn event_bytes((key, state): &KeyState) -> usize {
    size_of::<v1::KeyEvent>()
        + key.as_bytes().len()
        + state.as_ref().map_or(0, |(value, _)| value.as_bytes().len())
}

fn batch_to_wire(batch: KeyWatchBatch, form: ValueForm) -> v1::WatchKeysResponse {
    let event = |(key, state): &KeyState| v1::KeyEvent {
        key: String::from_utf8_lossy(key.as_bytes()).into_owned(),
        value: state.as_ref().map(|(value, _)| form.convert(value)),
        version: state.as_ref().map_or(0, |(_, version)| *version),
    };
    v1::WatchKeysResponse {
        events: batch.events.states.iter().map(event).collect(),
        position: batch.position.unwrap_or_default().into(),
        is_listing: batch.is_listing,
        partitions_unreachable: u32::try_from(batch.unreachable).unwrap_or(u32::MAX),
        warnings: Vec::new(),
    }
}

#[async_trait]
impl Documents for GrpcApi {
    async fn find(&self, r: Request<v1::FindRequest>) -> RpcResult<v1::FindResponse> {
        Ok(Response::new(self.find_page(r.into_inner(), None).await?))
    }

    async fn page(&self, r: Request<v1::PageRequest>) -> RpcResult<v1::PageResponse> {
        Ok(Response::new(self.fill_page(r.into_inner()).await?))
    }

    type WatchKeysStream = tokio_stream::Empty<Result<v1::WatchKeysResponse, Status>>;

    async fn watch_keys(&self, r: Request<v1::WatchKeysRequest>) -> RpcResult<Self::WatchKeysStream> {
        let r = r.into_inner();
        let start = match (r.position.is_empty(), r.with_values) {
            (true, false) => WatchStart::Now,
            (true, true) => WatchStart::WithValues,
            (false, false) => WatchStart::Position(&r.position),
            (false, true) => {
                let (message, cause) =
                    ("the watch has two starts", "both 'position' and 'with_values' are set");
                return Err(malformed(message, cause, "set only one of them").into());
            }
        };
        self.account().charge_to_plain_keys();
        let waiter = self.account().reserve_waiter(r.prefix.len()).map_err(ApiError::from)?;
        let filter = r.filter.map(|filter| self.compile_filter(None, filter)).transpose()?;
        let watcher = self.0.watch_keys(&r.prefix, filter, start).await?;
        Ok(encoded_stream::spawn(self, waiter, |api, responses| async move {
            let Err(end) = api.stream_keys(watcher, &responses).await;
            end
        }))
    }

    type WatchChangesStream = tokio_stream::Empty<Result<v1::WatchChangesResponse, Status>>;

    async fn watch_changes(
        &self,
        r: Request<v1::WatchChangesRequest>,
    ) -> RpcResult<Self::WatchChangesStream> {
        self.open_change_watch(r.into_inner()).await
    }

    async fn history(&self, r: Request<v1::KeyHistoryRequest>) -> RpcResult<v1::KeyHistoryResponse> {
        let r = r.into_inner();
        let (name, key) = (collection_key(&r.collection)?, Key::new(r.key.as_bytes()));
        let (page, revision) = self.key_history(&name, key, r.before, count(r.limit)).await?;
        self.hold_items(page.versions.iter()).await?;
        let versions = page.versions.iter().map(|item| item_to_wire(item, self.value_form())).collect();
        Ok(Response::new(v1::KeyHistoryResponse {
            versions,
            is_more: page.has_more,
            revision,
            compacted: page.compacted,
        }))
    }

    async fn revisions(&self, r: Request<v1::RevisionsRequest>) -> RpcResult<v1::RevisionsResponse> {
        let r = r.into_inner();
        let (page, is_more) =
            self.0.revisions(&collection_key(&r.collection)?, &r.prefix, r.before, count(r.limit)).await?;
        self.hold_response(page.wire_bytes())?;
        let summary = |ChangeSummary { revision, puts, deletes, keys }| {
            let keys = keys.iter().map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect();
            v1::RevisionSummary { revision, puts, deletes, keys }
        };
        let revisions = page.summaries.into_iter().map(summary).collect();
        Ok(Response::new(v1::RevisionsResponse { revisions, is_more, compacted: page.compacted }))
    }

    async fn undo(&self, r: Request<v1::UndoRequest>) -> RpcResult<v1::UndoResponse> {
        let r = r.into_inner();
        Ok(Response::new(self.0.undo(&collection_key(&r.collection)?, &r).await?))
    }

    async fn add_index(&self, r: Request<v1::AddIndexRequest>) -> RpcResult<v1::AddIndexResponse> {
        let existed = self.set_index(&r.into_inner().index.unwrap_or_default(), true).await?;
        Ok(Response::new(v1::AddIndexResponse { existed }))
    }

    async fn remove_index(&self, r: Request<v1::RemoveIndexRequest>) -> RpcResult<v1::RemoveIndexResponse> {
        let existed = self.set_index(&r.into_inner().index.unwrap_or_default(), false).await?;
        Ok(Response::new(v1::RemoveIndexResponse { existed }))
    }

    async fn list_indexes(&self, _: Request<v1::ListIndexesRequest>) -> RpcResult<v1::ListIndexesResponse> {
        Ok(Response::new(v1::ListIndexesResponse { indexes: self.0.list_indexes().await? }))
    }

    async fn set_history_rule(
        &self,
        r: Request<v1::SetHistoryRuleRequest>,
    ) -> RpcResult<v1::SetHistoryRuleResponse> {
        Ok(Response::new(self.0.set_history_rule(&r.into_inner().rule.unwrap_or_default()).await?))
    }

    async fn remove_history_rule(
        &self,
        r: Request<v1::RemoveHistoryRuleRequest>,
    ) -> RpcResult<v1::RemoveHistoryRuleResponse> {
        let r = r.into_inner();
        let existed = self.0.remove_history_rule(r.collections, &r.prefix).await?;
        Ok(Response::new(v1::RemoveHistoryRuleResponse { existed }))
    }

    async fn list_history_rules(
        &self,
        _: Request<v1::ListHistoryRulesRequest>,
    ) -> RpcResult<v1::ListHistoryRulesResponse> {
        Ok(Response::new(self.0.list_history_rules().await?))
    }

    async fn plain_history(
        &self,
        r: Request<v1::PlainHistoryRequest>,
    ) -> RpcResult<v1::PlainHistoryResponse> {
        let r = r.into_inner();
        self.account().charge_to_plain_keys();
        let (partition, found) =
            self.0.plain_history(Key::new(r.key.as_bytes()), r.before, count(r.limit)).await?;
        let events = || found.events.iter().map(|(event, _)| event);
        let tree_bytes: usize = events().filter_map(|event| event.value.as_ref()).map(wire_tree_bytes).sum();
        self.account().hold(Class::Responses, tree_bytes).map_err(ApiError::from)?;
        self.hold_response(events().map(Event::memory_bytes).sum())?;
        offload::charge(tree_bytes).await;
        let change = |(event, age_milliseconds): &(Event, u64)| v1::PlainChange {
            event: Some(event_to_wire(partition, event, self.value_form())),
            age_milliseconds: *age_milliseconds,
        };
        Ok(Response::new(v1::PlainHistoryResponse {
            changes: found.events.iter().map(change).collect(),
            is_more: found.end == SearchEnd::Full,
            rule: Some(rule_to_wire(&found.rule)),
            start: loss_to_wire(found.loss).into(),
        }))
    }
}

impl GrpcApi {
    /// Reserves the memory for converting these items. If they are large, the call continues on another
    /// thread.
    pub(crate) async fn hold_items<'a>(
        &self,
        items: impl Iterator<Item = &'a CollectionItem> + Clone + Send,
    ) -> Result<(), ApiError> {
        let bytes = value_trees::items_tree_bytes(items.clone());
        self.account().hold(Class::Responses, bytes)?;
        self.hold_response(items.map(CollectionItem::wire_bytes).sum())?;
        offload::charge(bytes).await;
        Ok(())
    }

    /// Sends the batches of a watch until it fails.
    async fn stream_keys(
        &self,
        mut watcher: KeyWatcher,
        responses: &mpsc::Sender<Result<Encoded, Status>>,
    ) -> Result<!, ApiError> {
        let mut batch = watcher.first();
        loop {
            let mut rest = &batch.events.states[..];
            let mut bytes: usize = rest.iter().map(event_bytes).sum();
            // A batch that is too large sends its last events ahead, one at a time and without a position.
            // The position comes with the rest, so a client that resumes from it has had all events. Such a
            // batch is never a page of the initial listing, because those are smaller.
            while let [first @ .., last] = rest
                && !first.is_empty()
                && bytes > RESPONSE_BYTES_MAX
            {
                (rest, bytes) = (first, bytes - event_bytes(last));
                let events = KeyEvents::of(vec![last.clone()]);
                self.send_batch(KeyWatchBatch { events, position: None, ..batch }, responses).await?;
            }
            if rest.len() < batch.events.states.len() {
                batch.events = KeyEvents::of(rest.to_vec());
            }
            self.send_batch(batch, responses).await?;
            batch = watcher.next().await?;
        }
    }

    async fn send_batch(
        &self,
        batch: KeyWatchBatch,
        responses: &mpsc::Sender<Result<Encoded, Status>>,
    ) -> Result<(), ApiError> {
        let place =
            responses.reserve().await.map_err(|_| closed(runtime::handle::HandleError::NotSubmitted))?;
        let bytes = batch.events.states.iter().map(event_bytes).sum();
        let mut grant = encoded_stream::wait_for_memory(self.account(), bytes).await;
        let (form, events) = (self.value_form(), Arc::clone(&batch.events));
        // Watchers that get the same events can share one encoded message, unless it has a position of their
        // own.
        let shared = if batch.position.is_none() { events.encoding(form) } else { None };
        if let Some(message) = shared.and_then(OnceLock::get)
            && grant.resize(message.len()).is_ok()
        {
            place.send(Ok((message.clone(), grant)));
            return Ok(());
        }
        let tree_bytes = |batch: &KeyWatchBatch| {
            let states = batch.events.states.iter().flat_map(|(_, state)| state);
            states.map(|(value, _)| wire_tree_bytes(value)).sum()
        };
        let to_wire = move |batch| batch_to_wire(batch, form);
        let (message, grant) =
            encoded_stream::encode(self.account(), grant, bytes, batch, tree_bytes, to_wire).await?;
        if let Some(shared) = shared {
            _ = shared.set(message.clone());
        }
        place.send(Ok((message, grant)));
        Ok(())
    }
}
