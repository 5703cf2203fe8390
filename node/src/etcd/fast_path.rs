//! The fast path for `etcdserverpb.KV`: calls are decoded, submitted and answered on the event loop's thread.
//!
//! [`super::kv`] defines their semantics. Nothing here blocks: large responses are built on another runtime.

use super::endpoint::Endpoint;
use super::kv::{self, Change};
use super::errors::{TOO_MANY_OPERATIONS, trouble};
use super::{Identity, responses, request};
use crate::offload;
use crate::collections::{Trouble, edited, first_page, page, read_only_txn};
use crate::event_loop::{EventLoop, Late};
use crate::grpc::{Asked, Responder, check_counts};
use crate::handle::Closed;
use crate::http::late;
use crate::task;
use bytes::Bytes;
use dht::{Reply, Request as Ask};
use prost::Message;
use proto::codec;
use proto::etcd::etcdserverpb::RangeRequest;
use std::sync::Arc;
use store::Fault;
use store::collection::Item;
use tonic::Status;

/// A method that has a fast path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl Method {
    /// The method at a path, if there is one.
    pub(crate) fn at(path: &str) -> Option<Method> {
        match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Some(Method::Range),
            "Put" => Some(Method::Put),
            "DeleteRange" => Some(Method::DeleteRange),
            "Txn" => Some(Method::Txn),
            _ => None,
        }
    }
}

/// How much more a byte of a structured value costs to convert than a byte of a string.
const TAKEN_APART: usize = 16;

impl Endpoint {
    /// Refuses a transaction with too many operations, as counted before it is decoded.
    pub(crate) fn check_operations(operations: usize) -> Result<(), Status> {
        if operations > request::OPERATIONS_MAX {
            Err(Status::invalid_argument(TOO_MANY_OPERATIONS))
        } else {
            Ok(())
        }
    }

    /// Submits the request in `message` to the core, and sends the result to the client.
    pub(crate) fn answer_directly(
        self: &Arc<Endpoint>,
        event_loop: &EventLoop,
        method: Method,
        message: Bytes,
        asked: Asked,
        responder: Responder,
    ) {
        let Some(identity) = self.etcd.identity.get().copied() else {
            return responder.send_status(trouble(Trouble::Unexpected));
        };
        let call = Call { endpoint: self, identity, event_loop, asked, responder };
        match method {
            Method::Range => call.range(message),
            Method::Put => call.change(message, kv::put),
            Method::DeleteRange => call.change(message, kv::delete),
            Method::Txn => call.txn(message),
        }
    }
}

struct Call<'a> {
    endpoint: &'a Arc<Endpoint>,
    identity: Identity,
    event_loop: &'a EventLoop,
    asked: Asked,
    responder: Responder,
}

impl Call<'_> {
    fn txn(mut self, message: Bytes) {
        let operations_max = self.endpoint.etcd.api.info().batch_operations_max;
        let decoded_bytes = check_counts("/etcdserverpb.KV/Txn", &message, operations_max);
        match decoded_bytes.and_then(|bytes| self.responder.reserve_request(bytes)) {
            Ok(()) => self.change(message, kv::txn),
            Err(status) => self.responder.send_status(status),
        }
    }

    fn change<R: Message + Default, T: Message + 'static>(
        self,
        message: Bytes,
        prepare: fn(&R) -> Result<Change<T>, Status>,
    ) {
        let prepared = R::decode(message).map_err(|e| codec::malformed(&e)).and_then(|r| prepare(&r));
        let Change { edit, answer } = match prepared {
            Ok(change) => change,
            Err(status) => return self.responder.send_status(status),
        };
        let (identity, collection) = (self.identity, self.endpoint.etcd.collection.clone());
        let read_only = read_only_txn(&edit)
            .map(|txn| (txn.clone(), Arc::clone(self.endpoint), self.asked.caller.clone()));
        self.ask(Ask::Edit { collection, edit }, move |reply, mut responder| {
            if let Some((txn, endpoint, caller)) = read_only
                && matches!(&reply, Reply::Edited(edited) if **edited == Err(Fault::TooMuch))
            {
                task::spawn_on(&responder.runtime().clone(), async move {
                    let etcd = endpoint.etcd.on_behalf_of(caller);
                    let read = tokio::select! {
                        read = etcd.collections().read_large_txn(&etcd.collection, &txn) => read,
                        () = responder.given_up() => return,
                    };
                    responder.send_made(true, read.as_ref().map_or(0, |e| e.size_bytes()), move || {
                        let edited = read.map_err(trouble)?;
                        answer(Some(identity.header(edited.revision)), edited)
                    });
                });
                return;
            }
            responder.send_made(offload::is_much(&reply), offload::size(&reply), move || {
                let edited = edited(reply).map_err(trouble)?;
                answer(Some(identity.header(edited.revision)), edited)
            });
        });
    }

    fn range(self, message: Bytes) {
        let asked = RangeRequest::decode(message).map_err(|e| codec::malformed(&e));
        let range = match asked.and_then(|r| request::range(&r)) {
            Ok(range) => range,
            Err(status) => return self.responder.send_status(status),
        };
        let (identity, endpoint) = (self.identity, Arc::clone(self.endpoint));
        let (caller, collection) = (self.asked.caller.clone(), endpoint.etcd.collection.clone());
        let look = Ask::Look { collection, query: first_page(range.clone()) };
        self.ask(look, move |reply, mut responder| match page(reply) {
            Ok(page) if page.next.is_none() => {
                let (is_much, bytes) = (is_much(&page.items), page.items.iter().map(Item::size_bytes).sum());
                responder.send_made(is_much, bytes, move || {
                    let ranged = range.arrange(page);
                    Ok::<_, Status>(responses::range(Some(identity.header(ranged.revision)), &ranged))
                });
            }
            Ok(page) => {
                task::spawn_on(&responder.runtime().clone(), async move {
                    let etcd = endpoint.etcd.on_behalf_of(caller);
                    let all = etcd.collections().range_after(&etcd.collection, &range, Some(page));
                    let ranged = tokio::select! {
                        ranged = all => ranged,
                        () = responder.given_up() => return,
                    };
                    let bytes = ranged.iter().flat_map(|r| &r.items).map(Item::size_bytes).sum();
                    responder.send_made(true, bytes, move || {
                        let ranged = ranged.map_err(trouble)?;
                        Ok::<_, Status>(responses::range(Some(identity.header(ranged.revision)), &ranged))
                    });
                });
            }
            Err(why) => responder.send_status(trouble(why)),
        });
    }

    fn ask(self, request: Ask, answer: impl FnOnce(Reply, Responder) + 'static) {
        let Call { event_loop, asked, responder, .. } = self;
        if let Err(report) = asked.caller.may_ask(&request) {
            let refused = Trouble::Closed(Closed::Refused(Box::new(report)));
            return responder.send_status(trouble(refused));
        }
        let done = move |reply: Result<Reply, Late>| match reply {
            Ok(reply) => answer(reply, responder),
            Err(Late) => responder.send_status(late(asked.within.unwrap_or_default()).into()),
        };
        event_loop.ask(request, asked.parent, asked.within, Box::new(done));
    }
}

/// Whether items are too expensive to convert on the event loop's thread.
fn is_much(items: &[Item]) -> bool {
    let weight = |item: &Item| {
        let is_plain = item.value.as_ref().is_none_or(|v| matches!(v.type_name(), "string" | "bytes"));
        item.size_bytes() * if is_plain { 1 } else { TAKEN_APART }
    };
    offload::is_large(items.iter().map(weight).sum())
}
