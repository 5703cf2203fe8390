//! The fast path for `kvnode.v1.Kv`, small transactions and small calls in a collection: calls are decoded,
//! submitted and answered on the connection's thread.
//!
//! [`super::kv`] and [`super::transactions`] define their semantics. Nothing here blocks: large responses are
//! built on another runtime. A call in a collection may need several requests, so it runs its usual handler,
//! as a task of this thread. Calls that this module `declines` take the *general path*: those handlers on
//! that other runtime.
//!
//! A call's memory is charged to its account. `charge_to_plain_keys` chooses the tenant that pays, unless the
//! call's collection is known.

use super::get_response::{encode_copied, encode_shared};
use super::kv::{BatchResults, Finisher, Prepared, PreparedOperation, fits};
use crate::limits::{OPERATION_BYTES, check_counts, check_operations};
use crate::transactions;
use crate::{GrpcApi, RpcResult};
use auth::Caller;
use bytes::Bytes;
use core::cell::RefCell;
use http_server::protocol::PackedCall;
use http_server::unary::{FastCall, Responder};
use messages::api::TxRequest;
use messages::{Reply, Request};
use prost::Message;
use proto::client_api::ValueForm;
use proto::codec;
use proto::error::ApiError;
use proto::methods::collections::{EDIT, RANGE};
use proto::methods::kv::BATCH;
use proto::methods::transactions::{COMMIT, EXECUTE};
use proto::scan::SCANNED_BYTES_MIN;
use proto::v1::collections_server::Collections;
use proto::v1::span::Kind;
use proto::v1::{
    BatchRequest, BatchResponse, CommitRequest, ExecuteRequest, GetResponse, Operation, RangeRequest,
    Staleness,
};
use runtime::budget::{Account, Class, Grant};
use runtime::event_loop::{CoreHandle, DeadlineExpired, ReplyCallback};
use runtime::offload::{self, value_bytes};
use runtime::value_trees;
use service::collections::needs_admission;
use service::error::{deadline_exceeded, explain};
use service::limits::VALUES_BYTES_MAX;
use std::rc::Rc;
use store::Key;
use tonic::Status;

/// What serves the method at a path, if it has a fast path.
pub(crate) fn method(path: &str) -> Option<fn(KvCall<'_>)> {
    if path == EXECUTE {
        return Some(|call| call.execute());
    } else if path == COMMIT {
        return Some(|call| call.commit());
    } else if path == RANGE {
        return Some(|call| {
            call.responder.account().expect_read();
            call.handle(|api, request| async move { api.range(request).await });
        });
    } else if path == EDIT {
        return Some(|call| call.handle(|api, request| async move { api.edit(request).await }));
    }
    Some(match path.strip_prefix("/kvnode.v1.Kv/")? {
        "Get" => |call| call.unary(GrpcApi::prepare_get),
        "Put" => |call| call.unary(GrpcApi::prepare_put),
        "Delete" => |call| call.unary(GrpcApi::prepare_delete),
        "TestAndSet" => |call| call.unary(GrpcApi::prepare_test_and_set),
        "AddOnNumber" => |call| call.unary(GrpcApi::prepare_add_on_number),
        "AddOnNumberFor" => |call| call.unary(GrpcApi::prepare_add_on_number_for),
        "AddDelOnList" => |call| call.unary(GrpcApi::prepare_add_del_on_list),
        "Patch" => |call| call.unary(GrpcApi::prepare_patch),
        "SetTtl" => |call| call.unary(GrpcApi::prepare_set_ttl),
        "Batch" => |call| call.batch(),
        _ => return None,
    })
}

/// Whether a message needs the general path. That holds for:
/// - a large message
/// - a repeated commit, whose errors differ from those of a first sending
/// - a read of a range, which has to end when its client leaves
/// - a call in the registry, whose edits start tasks
pub(crate) fn declines(path: &str, is_repeated: bool, message: &[u8]) -> bool {
    let is_registry = |name: &str| !name.is_empty() && needs_admission(&Key::new(name.as_bytes()));
    match path {
        EXECUTE | COMMIT | RANGE | EDIT if is_repeated || message.len() >= SCANNED_BYTES_MIN => true,
        EXECUTE => ExecuteFields::decode(message).is_ok_and(|r| {
            let mut items = r.operations.iter().flat_map(|operation| &operation.item);
            r.repeated_commit || is_registry(&r.collection) || items.any(|item| item.range.is_some())
        }),
        COMMIT => CommitFields::decode(message).is_ok_and(|r| is_registry(&r.collection)),
        EDIT => EditFields::decode(message).is_ok_and(|r| is_registry(&r.collection)),
        RANGE => RangeRequest::decode(message)
            .is_ok_and(|r| !matches!(r.span.and_then(|span| span.kind), Some(Kind::Key(_)))),
        _ => false,
    }
}

/// The fields of an `ExecuteRequest` that decide its path.
#[derive(Message)]
struct ExecuteFields {
    #[prost(message, repeated, tag = "2")]
    operations: Vec<OperationFields>,
    #[prost(bool, tag = "6")]
    repeated_commit: bool,
    #[prost(string, tag = "8")]
    collection: String,
}

/// The same for a `CommitRequest`.
#[derive(Message)]
struct CommitFields {
    #[prost(string, tag = "5")]
    collection: String,
}

/// The same for an `EditRequest`.
#[derive(Message)]
struct EditFields {
    #[prost(string, tag = "1")]
    collection: String,
}

#[derive(Message)]
struct OperationFields {
    #[prost(message, optional, tag = "11")]
    item: Option<ItemFields>,
}

#[derive(Message)]
struct ItemFields {
    #[prost(bytes = "vec", optional, tag = "5")]
    range: Option<Vec<u8>>,
}

/// The state that every method needs to handle one call.
pub(crate) struct KvCall<'a> {
    api: &'a GrpcApi,
    core: &'a CoreHandle,
    caller: Caller,
    message: Bytes,
    responder: Responder,
}

impl GrpcApi {
    /// Authenticates and serves a call that has an HTTP/2 request of its own, and does not share a stream.
    pub(crate) fn serve_single(&self, call: FastCall<'_, Bytes>) {
        let FastCall { core, request, body: message, responder } = call;
        let caller = self.info().access.authenticate(request.headers(), request.extensions());
        match responder.account().log_in(caller) {
            Ok(caller) => self.serve_fast_path(PackedCall {
                core,
                path: request.uri().path(),
                headers: request.headers(),
                caller,
                message,
                responder,
            }),
            Err(report) => responder.refuse(report),
        }
    }

    /// Submits the request to the core, and sends the result to the client.
    pub(crate) fn serve_fast_path(&self, call: PackedCall<'_>) {
        let PackedCall { core, path, caller, message, responder, .. } = call;
        let Some(serve) = method(path) else { return responder.send_status(Status::unimplemented(path)) };
        // A message up to this size is not counted.
        if message.len() > Class::Requests.free_bytes() {
            responder.account().charge_to_plain_keys();
            if let Err(report) = responder.account().hold(Class::Requests, message.len()) {
                return responder.refuse(report);
            }
        }
        serve(KvCall { api: self, core, caller, message, responder });
    }

    /// The API as a handler gets it on the general path.
    fn for_handler(&self, responder: &Responder, caller: Caller) -> GrpcApi {
        responder.account().expect_value_trees();
        GrpcApi(self.for_call(responder.account().clone(), caller), self.value_form())
    }

    /// Decodes a batch, and holds the memory for its operations.
    fn admit_batch(&self, account: &Account, message: Bytes) -> Result<Vec<Operation>, Status> {
        check_counts(BATCH, &message, self.info().batch_operations_max)?;
        let operations = BatchRequest::decode(message).map_err(|e| codec::malformed(&e))?.operations;
        check_operations(BATCH, operations.len(), self.info().batch_operations_max)?;
        account.charge_to_plain_keys();
        account.hold(Class::Requests, operations.len() * OPERATION_BYTES).map_err(ApiError::from)?;
        Ok(operations)
    }
}

impl KvCall<'_> {
    /// Serves a call that is one request to the core. `prepare` yields that request, and what converts its
    /// reply.
    fn unary<R: Message + Default, T: Message + 'static>(
        self,
        prepare: fn(&GrpcApi, R) -> Result<Prepared<T>, ApiError>,
    ) {
        let KvCall { api, core, caller, message, responder } = self;
        let prepared = match R::decode(message) {
            Ok(request) => prepare(api, request),
            Err(e) => return responder.send_status(codec::malformed(&e)),
        };
        let allowed =
            |p: Prepared<T>| caller.authorize_request(&p.request).map(|()| p).map_err(ApiError::from);
        let Prepared { request, finish } = match prepared.and_then(allowed) {
            Ok(prepared) => prepared,
            Err(error) => return responder.send_status(error.into()),
        };
        let form = api.value_form();
        responder.submit(core, request, move |reply, responder| {
            let is_expensive = offload::is_expensive(&reply);
            // A value that was found is encoded straight from its stored form. A large one is sent without a
            // copy if it needs no conversion. An expensive tree is built on another thread, and any other
            // value is copied here.
            if let Reply::Value { value: Some(value), version } = reply.without_age() {
                let stale =
                    if let Reply::Stale { age, .. } = reply { Some(Staleness::of(age)) } else { None };
                let tail = GetResponse { value: None, version: *version, stale };
                if offload::is_large(value.as_bytes().len())
                    && let Some(parts) = encode_shared(value, form, &tail)
                {
                    return responder.send_parts(parts);
                }
                let value = value.clone();
                if is_expensive && form == ValueForm::Tree {
                    return responder.encode_and_send(value_bytes(&reply), move |grant| {
                        Ok(encode_copied(&value, form, tail, |bytes| grant.resize(bytes))
                            .map_err(ApiError::from)?)
                    });
                }
                return responder.frame_and_send(false, value_bytes(&reply), move || {
                    encode_copied(&value, form, tail, |_| Ok(()))
                });
            }
            responder.build_and_send(is_expensive, value_bytes(&reply), move || finish.respond(reply));
        });
    }

    /// Passes the call to the handler of its method.
    fn handle<R: Message + Default, T: Message, F: Future<Output = RpcResult<T>> + Send + 'static>(
        self,
        handler: fn(GrpcApi, tonic::Request<R>) -> F,
    ) {
        let KvCall { api, caller, message, responder, .. } = self;
        match R::decode(message) {
            Ok(request) => {
                let response = handler(api.for_handler(&responder, caller), tonic::Request::new(request));
                responder.run_here(async { Ok(response.await?.into_inner()) });
            }
            Err(e) => responder.send_status(codec::malformed(&e)),
        }
    }

    /// Serves `Commit`. One that uses a collection runs its handler, and any other is one request to the
    /// core.
    fn commit(self) {
        let KvCall { api, core, caller, message, responder } = self;
        responder.account().charge_to_plain_keys();
        let prepared = match CommitRequest::decode(message) {
            Ok(request) if request.edit.is_some() || request.operations.iter().any(|o| o.item.is_some()) => {
                let (api, parent) = (api.for_handler(&responder, caller), responder.parent);
                return responder.run_here(async move { Ok(api.commit_request(parent, request).await?) });
            }
            Ok(request) => api.prepare_commit(responder.account(), request),
            Err(e) => return responder.send_status(codec::malformed(&e)),
        };
        match prepared {
            Ok((txn, finisher)) => {
                submit_transaction(core, &caller, responder, txn, |reply| finisher.finish(reply))
            }
            Err(error) => responder.send_status(error.into()),
        }
    }

    /// Serves `Execute`. It runs the handler if it uses a collection, lists keys, or drops the writes of its
    /// transaction log. Otherwise it is one request to the core.
    fn execute(self) {
        let KvCall { api, core, caller, message, responder } = self;
        responder.account().charge_to_plain_keys();
        let prepared = match ExecuteRequest::decode(message) {
            Ok(request) if !request.collection.is_empty() => {
                let api = api.for_handler(&responder, caller);
                return responder.run_here(async move { Ok(api.execute_items(request).await?) });
            }
            Ok(request) if crate::transaction_fields::lists_or_forgets(&request) => {
                let (parent, api) = (responder.parent, api.for_handler(&responder, caller));
                return responder
                    .run_here(async move { Ok(api.execute_with_ranges(parent, request).await?) });
            }
            Ok(request) => api.prepare_execute(responder.account(), request),
            Err(e) => return responder.send_status(codec::malformed(&e)),
        };
        let (mut txn, finishers) = match prepared {
            Ok(prepared) => prepared,
            Err(error) => return responder.send_status(error.into()),
        };
        caller.reserve_keys(&mut txn);
        let first_key = txn.steps.first().map(|step| step.key.clone());
        submit_transaction(core, &caller, responder, txn, move |reply| {
            let Reply::Transacted(done) = reply else {
                let key = first_key.as_ref().map(|key| String::from_utf8_lossy(key.as_bytes()));
                return Err(explain(&key.unwrap_or_default(), &reply));
            };
            transactions::response(*done, finishers)
        });
    }

    /// Serves `Batch`. Each operation is a request of its own, and fails on its own.
    fn batch(self) {
        let KvCall { api, core, caller, message, responder } = self;
        let (account, parent, timeout) = (responder.account().clone(), responder.parent, responder.timeout);
        let operations = match api.admit_batch(&account, message) {
            Ok(operations) if operations.is_empty() => {
                return responder.send_message(&BatchResponse::default());
            }
            Ok(operations) => operations,
            Err(status) => return responder.send_status(status),
        };
        let batch = Rc::new(RefCell::new(PendingBatch::new(operations.len(), responder)));
        let prepare = |i, operation| -> Result<(_, ReplyCallback), ApiError> {
            let (PreparedOperation { request, finish }, batch) =
                (api.operation(operation)?, Rc::clone(&batch));
            caller.authorize_request(&request)?;
            let answer = move |reply| match reply {
                Ok(reply) => batch.borrow_mut().on_reply(i, finish, reply),
                Err(DeadlineExpired) => batch.borrow_mut().on_deadline(),
            };
            Ok((request, Box::new(answer)))
        };
        let requests = operations.into_iter().enumerate().filter_map(|(i, operation)| {
            prepare(i, operation).map_err(|error| batch.borrow_mut().set(i, BatchSlot::Failed(error))).ok()
        });
        core.submit_all(&account, requests, parent, timeout);
    }
}

/// Submits a call of a transaction if the caller may make it, and sends what `respond` makes of the reply.
fn submit_transaction<T: Message + Send + 'static>(
    core: &CoreHandle,
    caller: &Caller,
    responder: Responder,
    txn: TxRequest,
    respond: impl FnOnce(Reply) -> Result<T, ApiError> + Send + 'static,
) {
    let request = Request::Transact(Box::new(txn));
    if let Err(report) = caller.authorize_request(&request) {
        return responder.refuse(report);
    }
    responder.submit(core, request, move |reply, responder| {
        let bytes = transactions::response_bytes(&reply);
        let account = (bytes > offload::INLINE_PARSE_BYTES_MAX).then(|| responder.account().clone());
        responder.build_and_send(account.is_some(), bytes, move || {
            account.map_or(Ok(()), |a| a.hold(Class::Responses, value_trees::reply_bytes(&reply)))?;
            respond(reply)
        });
    });
}

/// The state of one operation of a batch.
enum BatchSlot {
    Waiting,
    Reply(Finisher, Reply),
    Failed(ApiError),
    /// The value does not fit into the response.
    Omitted,
}

/// A batch whose operations are in flight.
struct PendingBatch {
    slots: Vec<BatchSlot>,
    waiting: usize,
    /// The length of all values that were read.
    value_bytes: usize,
    /// The memory for those values, until the response is built.
    grant: Grant,
    /// The length of the values that are neither strings nor bytes, which cost more to convert.
    nested_bytes: usize,
    /// `None` once the batch is answered.
    responder: Option<Responder>,
}

impl PendingBatch {
    fn new(n: usize, responder: Responder) -> PendingBatch {
        let slots = (0..n).map(|_| BatchSlot::Waiting).collect();
        PendingBatch {
            slots,
            waiting: n,
            value_bytes: 0,
            grant: responder.account().grant(Class::Responses),
            nested_bytes: 0,
            responder: Some(responder),
        }
    }

    /// Records the reply to operation `i`, unless the deadline has ended the batch. Once the values are
    /// large, each further one needs memory, and its operation fails if there is none.
    fn on_reply(&mut self, i: usize, finish: Finisher, reply: Reply) {
        let total_bytes = self.value_bytes + value_bytes(&reply);
        if self.responder.is_none() {
            return;
        } else if offload::is_large(total_bytes)
            && total_bytes > self.value_bytes
            && let Err(report) = self.grant.resize(VALUES_BYTES_MAX.min(total_bytes))
        {
            return self.set(i, BatchSlot::Failed(report.into()));
        }
        self.value_bytes = total_bytes;
        self.nested_bytes += offload::conversion_bytes(&reply);
        self.set(i, BatchSlot::Reply(finish, reply));
    }

    fn set(&mut self, i: usize, slot: BatchSlot) {
        self.slots[i] = slot;
        if self.value_bytes > VALUES_BYTES_MAX {
            self.drop_excess_values();
        }
        self.waiting -= 1;
        let Some(responder) = self.responder.take_if(|_| self.waiting == 0) else { return };
        let is_expensive =
            self.nested_bytes > offload::INLINE_PARSE_BYTES_MAX || offload::is_large(self.value_bytes);
        // A small response is built and encoded synchronously, so its decoded values need no grant.
        let account = is_expensive.then(|| responder.account().clone());
        let slots = core::mem::take(&mut self.slots);
        // `build_and_send` reserves the values again.
        self.grant.force(0);
        responder.build_and_send(is_expensive, self.value_bytes, move || response(slots, account.as_ref()));
    }

    /// Drops the values that will not fit into the response.
    fn drop_excess_values(&mut self) {
        let mut bytes_left = Some(VALUES_BYTES_MAX);
        self.value_bytes = 0;
        for slot in &mut self.slots {
            let BatchSlot::Reply(_, reply) = slot else { continue };
            if fits(&mut bytes_left, reply) {
                self.value_bytes += value_bytes(reply);
            } else {
                *slot = BatchSlot::Omitted;
            }
        }
    }

    fn on_deadline(&mut self) {
        if let Some(responder) = self.responder.take() {
            self.slots = Vec::new();
            let waited = responder.timeout.unwrap_or_default();
            responder.send_status(deadline_exceeded(waited).into());
        }
    }
}

/// Builds a batch's response. Its lists and objects are charged to `account`, and omitted if they do not fit.
fn response(slots: Vec<BatchSlot>, account: Option<&Account>) -> Result<BatchResponse, ApiError> {
    let mut results = BatchResults::new(slots.len());
    let hold = |reply: &Reply| account.map(|a| a.hold(Class::Responses, value_trees::reply_bytes(reply)));
    for slot in slots {
        match slot {
            BatchSlot::Reply(finish, reply) => match hold(&reply) {
                Some(Err(report)) => results.add(Err(report.into())),
                Some(Ok(())) | None => results.add_reply(finish, reply),
            },
            BatchSlot::Failed(error) => results.add(Err(error)),
            BatchSlot::Omitted => results.omit(),
            // Unreachable: every operation has completed.
            BatchSlot::Waiting => {}
        }
    }
    results.into_response()
}
