//! The fast path for `etcdserverpb.KV`: calls are decoded, submitted and answered on the connection's thread.
//!
//! [`super::kv`] defines their semantics. Nothing here blocks: large responses are built on another runtime.

use super::endpoint::EtcdEndpoint;
use super::errors::{status_of_write, to_status};
use super::key_space::KeySpace;
use super::kv::{self, PreparedEdit, Respond};
use super::leadership::requires_leader;
use super::range_encoding::{framed_range, framed_shared, only_plain_value};
use super::{Etcd, MemberIdentity, request};
use crate::limits::admit;
use ::errors::Diagnostic;
use auth::Caller;
use bytes::Bytes;
use config::etcd::EtcdLimits;
use http_server::unary::{FastCall, Responder};
use messages::stale::Staleness;
use messages::{Reply, Request};
use prost::Message;
use proto::codec;
use proto::etcd::etcdserverpb::RangeRequest;
use runtime::budget::{Class, Slot, Work};
use runtime::event_loop::CoreHandle;
use runtime::handle::HandleError;
use runtime::{offload, task};
use service::collections::{
    CollectionError, edit_result, first_page, needs_admission, needs_slot, page_result, query_request,
    read_only_txn,
};
use std::sync::Arc;
use store::collection::{CollectionItem, RangePage, RangeQuery, RangeResult};
use store::{EditResult, StoreError};
use tonic::Status;

/// What serves the method at a path, if it has a fast path.
pub(crate) fn method(path: &str) -> Option<fn(EtcdCall<'_>, Bytes)> {
    Some(match path.strip_prefix("/etcdserverpb.KV/")? {
        "Range" => |call, message| call.range(message),
        "Put" => |call, message| call.change(message, kv::put),
        "DeleteRange" => |call, message| call.change(message, |r, _| kv::delete(r)),
        "Txn" => |call, message| call.txn(message),
        _ => return None,
    })
}

/// How much more a byte of a structured value costs to convert than a byte of a string.
const STRUCTURED_COST_FACTOR: usize = 16;

impl EtcdEndpoint {
    /// Submits the request to the core, and sends the result to the client.
    pub(crate) fn serve_fast_path(self: &Arc<EtcdEndpoint>, call: FastCall<'_, Bytes>) {
        let FastCall { core, request, body: message, responder } = call;
        let Some(serve) = method(request.uri().path()) else {
            return responder.send_status(Status::unimplemented(request.uri().path()));
        };
        let caller = match self.log_in(responder.account(), request) {
            Ok(caller) => caller,
            Err(status) => return responder.send_status(status),
        };
        // The fast path is taken only once the IDs of the node and its ring are known.
        let Some(identity) = self.node.identity.get().copied() else {
            return responder.send_status(to_status(CollectionError::UnexpectedReply));
        };
        let key_space = self.node.key_space(&caller, request.extensions());
        // A smaller message is not counted against the budget.
        if message.len() > Class::Requests.free_bytes() {
            responder.account().charge_to_collection(&key_space.collection);
            if let Err(report) = responder.account().hold(Class::Requests, message.len()) {
                return responder.refuse(report);
            }
        }
        if key_space.leadership.is_present() || !requires_leader(request.headers()) {
            return serve(EtcdCall { endpoint: self, key_space, identity, core, caller, responder }, message);
        }
        // The client requires a leader and none is known to be present, so the call waits for that check.
        let (endpoint, core) = (Arc::clone(self), core.clone());
        let message = Bytes::copy_from_slice(&message);
        task::spawn_local(async move {
            let etcd = endpoint.node.serve(responder.account(), caller.clone(), key_space.clone());
            if let Err(status) = (Etcd { requires_leader: true, ..etcd }).check_leader().await {
                return responder.send_status(status);
            }

            let (endpoint, core) = (&endpoint, &core);
            serve(EtcdCall { endpoint, key_space, identity, core, caller, responder }, message);
        });
    }
}

pub(crate) struct EtcdCall<'a> {
    endpoint: &'a Arc<EtcdEndpoint>,
    key_space: KeySpace,
    identity: MemberIdentity,
    core: &'a CoreHandle,
    caller: Caller,
    responder: Responder,
}

impl EtcdCall<'_> {
    fn txn(self, message: Bytes) {
        let operations_max = self.endpoint.node.api.info().settings.etcd_limits.operations_max;
        match admit(self.responder.account(), "/etcdserverpb.KV/Txn", &message, operations_max) {
            Ok(()) => self.change(message, kv::txn),
            Err(status) => self.responder.send_status(status),
        }
    }

    /// Serves a `Put`, a `DeleteRange` or a `Txn`. `prepare` turns it into an edit, and into the function
    /// that builds its response.
    fn change<R: Message + Default, T: Message + 'static>(
        mut self,
        message: Bytes,
        prepare: impl FnOnce(&R, EtcdLimits) -> Result<PreparedEdit<T>, Status>,
    ) {
        let limits = self.endpoint.node.api.info().settings.etcd_limits;
        let prepared = R::decode(message).map_err(|e| codec::malformed(&e)).and_then(|r| prepare(&r, limits));
        let PreparedEdit { edit, respond: answer } = match prepared {
            Ok(change) => change,
            Err(status) => return self.responder.send_status(status),
        };
        let (identity, collection) = (self.identity, self.key_space.collection.clone());
        let read_only =
            read_only_txn(&edit).map(|txn| (txn.clone(), Arc::clone(self.endpoint), self.caller.clone()));
        if read_only.is_none() {
            // If the response to a write does not fit into memory, the client must get etcd's status for an
            // unknown outcome.
            self.responder.translate_refusal = status_of_write;
        }
        match self.caller.authorize_edit(&collection, &edit) {
            Ok(leases) if leases.is_empty() && !needs_admission(&collection) => {}
            // Whether the caller may make the edit depends on the keys of its leases or on the registry,
            // which have to be read first.
            Ok(_) => {
                let etcd = self.endpoint.node.serve(self.responder.account(), self.caller, self.key_space);
                return send_edit_after(
                    async move { etcd.edit(edit).await.map_err(status_of_write) },
                    identity,
                    answer,
                    self.responder,
                );
            }
            Err(report) => return self.refuse(report),
        }
        self.submit(Request::Edit { collection, edit }, move |reply, key_space, responder| {
            // A read-only transaction that is too large for one step of the core is read in pages instead.
            if let Some((txn, endpoint, caller)) = read_only
                && matches!(&reply, Reply::Edited(edited) if **edited == Err(StoreError::TooLarge))
            {
                let etcd = endpoint.node.serve(responder.account(), caller, key_space);
                let read = async move { etcd.collections().read_large_txn(&etcd.collection, &txn).await };
                return send_edit_after(async { read.await.map_err(to_status) }, identity, answer, responder);
            }
            let (is_expensive, bytes) = (offload::is_expensive(&reply), offload::conversion_bytes(&reply));
            responder.build_and_send(is_expensive, bytes, move || {
                let edited = edit_result(reply).map_err(to_status)?;
                answer(Some(identity.header(edited.revision)), edited)
            });
        });
    }

    /// Serves a `Range`. Its first page is read here, and any further ones on another runtime.
    fn range(self, message: Bytes) {
        let decoded = RangeRequest::decode(message).map_err(|e| codec::malformed(&e));
        let (range, staleness) = match decoded.and_then(|r| Ok((request::range(&r)?, request::staleness(&r))))
        {
            Ok(decoded) => decoded,
            Err(status) => return self.responder.send_status(status),
        };
        let (identity, endpoint) = (self.identity, Arc::clone(self.endpoint));
        let (caller, collection) = (self.caller.clone(), self.key_space.collection.clone());
        let query = first_page(range.clone());
        let slot = if needs_slot(&query) {
            self.responder.account().set_deadline(self.responder.timeout.unwrap_or_default());
            self.responder.account().charge_to_collection(&collection);
            self.responder.account().try_enter(Work::Page, staleness.is_some())
        } else {
            // A cheap read gets a slot that holds nothing.
            Some(Slot::default())
        };
        let page_request = query_request(collection, query, staleness);
        if let Err(report) = caller.authorize_request(&page_request) {
            return self.refuse(report);
        }
        // No slot for a page is free, so a task waits for one.
        let Some(slot) = slot else {
            let etcd = endpoint.node.serve(self.responder.account(), caller, self.key_space);
            return read_pages(etcd, identity, range, staleness, None, self.responder);
        };
        self.submit(page_request, move |reply, key_space, responder| {
            match page_result(reply) {
                Ok(page) if page.next.is_none() && is_one_large_value(&page.items) => {
                    let ranged = range.sort_and_limit(page);
                    match framed_shared(identity.header(ranged.revision), &ranged) {
                        Some(parts) => responder.send_parts(parts),
                        None => send_range(conversion_cost(&ranged.items), identity, responder, || ranged),
                    }
                }
                Ok(page) if page.next.is_none() => {
                    send_range(conversion_cost(&page.items), identity, responder, move || {
                        range.sort_and_limit(page)
                    });
                }
                Ok(page) => {
                    let etcd = endpoint.node.serve(responder.account(), caller, key_space);
                    read_pages(etcd, identity, range, staleness, Some(page), responder);
                }
                Err(why) => responder.send_status(to_status(why)),
            }
            drop(slot);
        });
    }

    fn refuse(self, report: Diagnostic) {
        self.responder
            .send_status(to_status(CollectionError::Closed(HandleError::Refused(Box::new(report)))));
    }

    /// Submits a request that has been authorized.
    fn submit(self, request: Request, answer: impl FnOnce(Reply, KeySpace, Responder) + 'static) {
        let EtcdCall { core, key_space, responder, .. } = self;
        responder.submit(core, request, move |reply, responder| {
            if let Some(revision) = confirmed_revision(&reply) {
                key_space.leadership.heard(revision);
            }
            answer(reply, key_space, responder);
        });
    }
}

/// Reads and answers a range on another runtime, after its `first` page if that has been read.
fn read_pages(
    etcd: Etcd,
    identity: MemberIdentity,
    range: RangeQuery,
    staleness: Option<Staleness>,
    first: Option<RangePage>,
    responder: Responder,
) {
    let collections = etcd.collections.with_staleness(staleness);
    let read = async move { collections.range_after(&etcd.collection, &range, first).await };
    responder.answer_after(read, move |ranged, responder| match ranged {
        Ok(ranged) => send_range(conversion_cost(&ranged.items), identity, responder, || ranged),
        Err(why) => responder.send_status(to_status(why)),
    });
}

fn send_range(
    (is_expensive, bytes): (bool, usize),
    identity: MemberIdentity,
    responder: Responder,
    ranged: impl FnOnce() -> RangeResult + Send + 'static,
) {
    responder.frame_and_send(is_expensive, bytes, move || {
        let ranged = ranged();
        Ok(framed_range(identity.header(ranged.revision), &ranged))
    });
}

/// Answers an edit that needs several requests, on another runtime.
fn send_edit_after<T: Message + 'static>(
    edit: impl Future<Output = Result<EditResult, Status>> + Send + 'static,
    identity: MemberIdentity,
    respond: Respond<T>,
    responder: Responder,
) {
    responder.answer_after(edit, move |edited, responder| {
        responder.build_and_send(true, edited.as_ref().map_or(0, EditResult::wire_bytes), move || {
            edited.and_then(|edited| respond(Some(identity.header(edited.revision)), edited))
        });
    });
}

/// The revision of a reply that only a leader with a quorum gives.
fn confirmed_revision(reply: &Reply) -> Option<u64> {
    if let Reply::Edited(edited) = reply {
        edited.as_ref().as_ref().ok().map(|edited| edited.revision)
    } else if let Reply::Queried(queried) = reply {
        queried.as_ref().as_ref().ok().map(|queried| queried.revision)
    } else {
        None
    }
}

/// Whether items are worth sending without a copy.
fn is_one_large_value(items: &[CollectionItem]) -> bool {
    only_plain_value(items).is_some_and(|value| offload::is_large(value.as_bytes().len()))
}

/// Whether items are too expensive to convert on the connection's thread, and their size.
fn conversion_cost(items: &[CollectionItem]) -> (bool, usize) {
    let weight = |item: &CollectionItem| {
        let is_plain = item.value.as_ref().is_none_or(|v| matches!(v.type_name(), "string" | "bytes"));
        item.wire_bytes() * if is_plain { 1 } else { STRUCTURED_COST_FACTOR }
    };
    (offload::is_large(items.iter().map(weight).sum()), items.iter().map(CollectionItem::wire_bytes).sum())
}
