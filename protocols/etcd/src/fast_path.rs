//! The fast path for `etcdserverpb.KV`: calls are decoded, submitted and answered on the connection's thread.
//!
//! [`super::kv`] defines their semantics. Nothing here blocks: large responses are built on another runtime.

use super::endpoint::EtcdEndpoint;
use super::errors::to_status;
use super::key_space::KeySpace;
use super::kv::{self, PreparedEdit};
use super::leadership::requires_leader;
use super::{Etcd, MemberIdentity, request, responses};
use crate::limits::admit;
use ::errors::Diagnostic;
use bytes::Bytes;
use http_server::unary::{RequestContext, Responder, UnaryCall};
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
use store::StoreError;
use store::collection::{CollectionItem, RangePage, RangeQuery};
use tonic::Status;

/// A method that has a fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EtcdKvMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl EtcdKvMethod {
    /// The method at a path, if there is one.
    pub(crate) fn from_path(path: &str) -> Option<EtcdKvMethod> {
        match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Some(EtcdKvMethod::Range),
            "Put" => Some(EtcdKvMethod::Put),
            "DeleteRange" => Some(EtcdKvMethod::DeleteRange),
            "Txn" => Some(EtcdKvMethod::Txn),
            _ => None,
        }
    }
}

/// How much more a byte of a structured value costs to convert than a byte of a string.
const STRUCTURED_COST_FACTOR: usize = 16;

impl EtcdEndpoint {
    /// Submits the request to the core, and sends the result to the client.
    pub(crate) fn serve_fast_path(self: &Arc<EtcdEndpoint>, call: UnaryCall<'_>) {
        let UnaryCall { core, request, message, parent, timeout, responder } = call;
        let Some(method) = EtcdKvMethod::from_path(request.uri().path()) else {
            return responder.send_status(Status::unimplemented(request.uri().path()));
        };
        let context = match self.log_in(responder.account(), request) {
            Ok(caller) => RequestContext { caller, parent, timeout },
            Err(status) => return responder.send_status(status),
        };
        let Some(identity) = self.node.identity.get().copied() else {
            return responder.send_status(to_status(CollectionError::UnexpectedReply));
        };
        let key_space = self.node.key_space(&context.caller, request.extensions());
        if message.len() > Class::Requests.free_bytes() {
            responder.account().charge_to_collection(&key_space.collection);
            if let Err(status) = responder.hold_request(message.len()) {
                return responder.send_status(status);
            }
        }
        if key_space.leadership.is_present() || !requires_leader(request.headers()) {
            let call = EtcdCall { endpoint: self, key_space, identity, core, context, responder };
            return call.serve(method, message);
        }
        let (endpoint, core) = (Arc::clone(self), core.clone());
        let message = Bytes::copy_from_slice(&message);
        task::spawn_local(async move {
            let etcd = endpoint.node.serve(responder.account(), context.caller.clone(), key_space.clone());
            if let Err(status) = (Etcd { requires_leader: true, ..etcd }).check_leader().await {
                return responder.send_status(status);
            }

            let (endpoint, core) = (&endpoint, &core);
            EtcdCall { endpoint, key_space, identity, core, context, responder }.serve(method, message);
        });
    }
}

struct EtcdCall<'a> {
    endpoint: &'a Arc<EtcdEndpoint>,
    key_space: KeySpace,
    identity: MemberIdentity,
    core: &'a CoreHandle,
    context: RequestContext,
    responder: Responder,
}

impl EtcdCall<'_> {
    fn serve(self, method: EtcdKvMethod, message: Bytes) {
        let bytes_max = self.endpoint.node.api.info().settings.etcd_limits.request_bytes_max;
        match method {
            EtcdKvMethod::Range => self.range(message),
            EtcdKvMethod::Put => self.change(message, |r| kv::put(r, bytes_max)),
            EtcdKvMethod::DeleteRange => self.change(message, kv::delete),
            EtcdKvMethod::Txn => self.txn(message, bytes_max),
        }
    }

    fn txn(self, message: Bytes, bytes_max: usize) {
        match admit(self.responder.account(), "/etcdserverpb.KV/Txn", &message) {
            Ok(()) => self.change(message, |r| kv::txn(r, bytes_max)),
            Err(status) => self.responder.send_status(status),
        }
    }

    fn change<R: Message + Default, T: Message + 'static>(
        self,
        message: Bytes,
        prepare: impl FnOnce(&R) -> Result<PreparedEdit<T>, Status>,
    ) {
        let prepared = R::decode(message).map_err(|e| codec::malformed(&e)).and_then(|r| prepare(&r));
        let PreparedEdit { edit, respond: answer } = match prepared {
            Ok(change) => change,
            Err(status) => return self.responder.send_status(status),
        };
        let (identity, collection) = (self.identity, self.key_space.collection.clone());
        let read_only = read_only_txn(&edit)
            .map(|txn| (txn.clone(), Arc::clone(self.endpoint), self.context.caller.clone()));
        match self.context.caller.authorize_edit(&collection, &edit) {
            Ok(leases) if leases.is_empty() && !needs_admission(&collection) => {}
            Ok(_) => return self.change_after_lease_check(PreparedEdit { edit, respond: answer }),
            Err(report) => return self.refuse(report),
        }
        self.submit(Request::Edit { collection, edit }, move |reply, key_space, mut responder| {
            if let Some((txn, endpoint, caller)) = read_only
                && matches!(&reply, Reply::Edited(edited) if **edited == Err(StoreError::TooLarge))
            {
                task::spawn_on(&responder.runtime().clone(), async move {
                    let etcd = endpoint.node.serve(responder.account(), caller, key_space);
                    let read = tokio::select! {
                        read = etcd.collections().read_large_txn(&etcd.collection, &txn) => read,
                        () = responder.cancelled() => return,
                    };
                    responder.build_and_send(true, read.as_ref().map_or(0, |e| e.size_bytes()), move || {
                        let edited = read.map_err(to_status)?;
                        answer(Some(identity.header(edited.revision)), edited)
                    });
                });
                return;
            }
            responder.build_and_send(
                offload::is_expensive(&reply),
                offload::conversion_bytes(&reply),
                move || {
                    let edited = edit_result(reply).map_err(to_status)?;
                    answer(Some(identity.header(edited.revision)), edited)
                },
            );
        });
    }

    /// Whether the caller may make the edit depends on the keys of its leases or on the registry, which have to be read first.
    fn change_after_lease_check<T: Message + 'static>(self, change: PreparedEdit<T>) {
        let EtcdCall { endpoint, key_space, identity, context, mut responder, .. } = self;
        let (etcd, PreparedEdit { edit, respond }) =
            (endpoint.node.serve(responder.account(), context.caller, key_space), change);
        task::spawn_on(&responder.runtime().clone(), async move {
            let edited = tokio::select! {
                edited = etcd.edit(edit) => edited,
                () = responder.cancelled() => return,
            };
            responder.build_and_send(true, edited.as_ref().map_or(0, |e| e.size_bytes()), move || {
                let edited = edited?;
                respond(Some(identity.header(edited.revision)), edited)
            });
        });
    }

    fn range(self, message: Bytes) {
        let decoded = RangeRequest::decode(message).map_err(|e| codec::malformed(&e));
        let (range, staleness) = match decoded.and_then(|r| Ok((request::range(&r)?, kv::staleness(&r)))) {
            Ok(decoded) => decoded,
            Err(status) => return self.responder.send_status(status),
        };
        let (identity, endpoint) = (self.identity, Arc::clone(self.endpoint));
        let (caller, collection) = (self.context.caller.clone(), self.key_space.collection.clone());
        let query = first_page(range.clone());
        let slot = if needs_slot(&query) {
            self.responder.account().set_deadline(self.context.timeout.unwrap_or_default());
            self.responder.account().charge_to_collection(&collection);
            self.responder.account().try_enter(Work::Page, staleness.is_some())
        } else {
            Some(Slot::default())
        };
        let page_request = query_request(collection, query, staleness);
        if let Err(report) = caller.authorize_request(&page_request) {
            return self.refuse(report);
        }
        let Some(slot) = slot else {
            let etcd = endpoint.node.serve(self.responder.account(), caller, self.key_space);
            return read_pages(etcd, identity, range, staleness, None, self.responder);
        };
        self.submit(page_request, move |reply, key_space, responder| {
            match page_result(reply) {
                Ok(page) if page.next.is_none() => {
                    let (is_expensive, bytes) = (
                        are_items_expensive(&page.items),
                        page.items.iter().map(CollectionItem::size_bytes).sum(),
                    );
                    responder.build_and_send(is_expensive, bytes, move || {
                        let ranged = range.sort_and_limit(page);
                        Ok::<_, Status>(responses::range(Some(identity.header(ranged.revision)), &ranged))
                    });
                }
                Ok(page) => read_pages(
                    endpoint.node.serve(responder.account(), caller, key_space),
                    identity,
                    range,
                    staleness,
                    Some(page),
                    responder,
                ),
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
        let EtcdCall { core, key_space, context, responder, .. } = self;
        responder.submit(core, &context, request, move |reply, responder| {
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
    mut responder: Responder,
) {
    task::spawn_on(&responder.runtime().clone(), async move {
        let collections = etcd.collections().clone().with_staleness(staleness);
        let ranged = tokio::select! {
            ranged = collections.range_after(&etcd.collection, &range, first) => ranged,
            () = responder.cancelled() => return,
        };
        let items = ranged.as_ref().map_or(&[][..], |ranged| &ranged.items);
        responder.build_and_send(
            are_items_expensive(items),
            items.iter().map(CollectionItem::size_bytes).sum(),
            move || {
                let ranged = ranged.map_err(to_status)?;
                Ok::<_, Status>(responses::range(Some(identity.header(ranged.revision)), &ranged))
            },
        );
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

/// Whether items are too expensive to convert on the connection's thread.
fn are_items_expensive(items: &[CollectionItem]) -> bool {
    let weight = |item: &CollectionItem| {
        let is_plain = item.value.as_ref().is_none_or(|v| matches!(v.type_name(), "string" | "bytes"));
        item.size_bytes() * if is_plain { 1 } else { STRUCTURED_COST_FACTOR }
    };
    offload::is_large(items.iter().map(weight).sum())
}
