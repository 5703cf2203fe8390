//! The fast path for `kvnode.v1.Kv`: calls are decoded, submitted and answered on the connection's thread.
//!
//! [`super::kv`] defines their semantics. Nothing here blocks: large responses are built on another runtime.

use super::kv::{BatchResults, Finisher, Prepared, PreparedOperation, fits};
use super::large_get::{encode_nested, encode_shared};
use crate::GrpcApi;
use crate::limits::check_counts;
use bytes::Bytes;
use core::cell::RefCell;
use core::time::Duration;
use http_server::unary::{RequestContext, Responder, UnaryCall};
use messages::Reply;
use prost::Message;
use proto::codec;
use proto::error::ApiError;
use proto::v1::{BatchRequest, BatchResponse, GetResponse, Staleness};
use runtime::budget::{Account, Class, Grant};
use runtime::event_loop::{CoreHandle, DeadlineExpired};
use runtime::offload::{self, value_bytes};
use runtime::value_trees;
use service::error::deadline_exceeded;
use service::limits::VALUES_BYTES_MAX;
use std::rc::Rc;
use tonic::Status;

/// The state of one operation of a batch, here and in the core.
const OPERATION_BYTES: usize = 512;

/// A method of `kvnode.v1.Kv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KvMethod {
    Get,
    Put,
    Delete,
    TestAndSet,
    AddOnNumber,
    AddDelOnList,
    Patch,
    Batch,
}

impl KvMethod {
    /// The method at a path, if there is one.
    pub(crate) fn from_path(path: &str) -> Option<KvMethod> {
        match path.strip_prefix("/kvnode.v1.Kv/")? {
            "Get" => Some(KvMethod::Get),
            "Put" => Some(KvMethod::Put),
            "Delete" => Some(KvMethod::Delete),
            "TestAndSet" => Some(KvMethod::TestAndSet),
            "AddOnNumber" => Some(KvMethod::AddOnNumber),
            "AddDelOnList" => Some(KvMethod::AddDelOnList),
            "Patch" => Some(KvMethod::Patch),
            "Batch" => Some(KvMethod::Batch),
            _ => None,
        }
    }
}

/// The state that every method needs to handle one call.
struct KvCall<'a> {
    api: &'a GrpcApi,
    core: &'a CoreHandle,
    context: RequestContext,
    responder: Responder,
}

impl GrpcApi {
    /// Submits the request to the core, and sends the result to the client.
    pub(crate) fn serve_fast_path(&self, call: UnaryCall<'_>) {
        let UnaryCall { core, request, message, parent, timeout, responder } = call;
        let Some(method) = KvMethod::from_path(request.uri().path()) else {
            return responder.send_status(Status::unimplemented(request.uri().path()));
        };
        let caller = self.info().access.authenticate(request.headers(), request.extensions());
        let context = match responder.account().log_in(caller) {
            Ok(caller) => RequestContext { caller, parent, timeout },
            Err(report) => return responder.refuse(report),
        };
        if message.len() > Class::Requests.free_bytes() {
            responder.account().charge_to_plain_keys();
            if let Err(status) = responder.hold_request(message.len()) {
                return responder.send_status(status);
            }
        }
        let call = KvCall { api: self, core, context, responder };
        match method {
            KvMethod::Get => call.unary(message, GrpcApi::prepare_get),
            KvMethod::Put => call.unary(message, GrpcApi::prepare_put),
            KvMethod::Delete => call.unary(message, GrpcApi::prepare_delete),
            KvMethod::TestAndSet => call.unary(message, GrpcApi::prepare_test_and_set),
            KvMethod::AddOnNumber => call.unary(message, GrpcApi::prepare_add_on_number),
            KvMethod::AddDelOnList => call.unary(message, GrpcApi::prepare_add_del_on_list),
            KvMethod::Patch => call.unary(message, GrpcApi::prepare_patch),
            KvMethod::Batch => call.batch(message),
        }
    }

    /// Decodes a batch and prepares each of its operations.
    fn operations(&self, message: Bytes) -> Result<Vec<Result<PreparedOperation, ApiError>>, Status> {
        check_counts("/kvnode.v1.Kv/Batch", &message, self.info().batch_operations_max)?;
        let request = BatchRequest::decode(message).map_err(|e| codec::malformed(&e))?;
        self.check_batch(request.operations.len())?;
        Ok(request.operations.into_iter().map(|o| self.operation(o)).collect())
    }
}

impl KvCall<'_> {
    fn unary<R: Message + Default, T: Message + 'static>(
        self,
        message: Bytes,
        prepare: fn(&GrpcApi, R) -> Result<Prepared<T>, ApiError>,
    ) {
        let KvCall { api, core, context, responder } = self;
        let prepared = match R::decode(message) {
            Ok(request) => prepare(api, request),
            Err(e) => return responder.send_status(codec::malformed(&e)),
        };
        let allowed =
            |p: Prepared<T>| context.caller.authorize_request(&p.request).map(|()| p).map_err(ApiError::from);
        let Prepared { request, finish } = match prepared.and_then(allowed) {
            Ok(prepared) => prepared,
            Err(error) => return responder.send_status(error.into()),
        };
        responder.submit(core, &context, request, move |reply, responder| {
            let is_expensive = offload::is_expensive(&reply);
            if let Reply::Value { value: Some(value), version } = reply.without_age() {
                let stale =
                    if let Reply::Stale { age, .. } = reply { Some(Staleness::of(age)) } else { None };
                let tail = GetResponse { value: None, version: *version, stale };
                if offload::is_large(value.as_bytes().len())
                    && let Some(parts) = encode_shared(value, &tail)
                {
                    return responder.send_parts(parts);
                }
                if is_expensive {
                    let value = value.clone();
                    return responder.encode_and_send(value_bytes(&reply), move |grant| {
                        Ok(encode_nested(&value, tail, |bytes| grant.resize(bytes))
                            .map_err(ApiError::from)?)
                    });
                }
            }
            responder.build_and_send(is_expensive, value_bytes(&reply), move || finish.respond(reply));
        });
    }

    fn batch(self, message: Bytes) {
        let KvCall { api, core, context, responder } = self;
        // The whole batch is decoded before the first operation starts.
        let operations = match api.operations(message) {
            Ok(operations) => operations,
            Err(e) => return responder.send_status(e),
        };
        let n = operations.len();
        if n == 0 {
            return responder.send_message(&BatchResponse::default());
        }
        let account = responder.account().clone();
        account.charge_to_plain_keys();
        if let Err(status) = responder.hold_request(n * OPERATION_BYTES) {
            return responder.send_status(status);
        }
        let batch = Rc::new(RefCell::new(PendingBatch::new(n, responder)));
        for (i, operation) in operations.into_iter().enumerate() {
            let allowed = |o: PreparedOperation| {
                context.caller.authorize_request(&o.request).map(|()| o).map_err(ApiError::from)
            };
            match operation.and_then(allowed) {
                Ok(PreparedOperation { request, finish }) => {
                    let (batch, timeout) = (Rc::clone(&batch), context.timeout);
                    let answer = move |reply| match reply {
                        Ok(reply) => PendingBatch::set(&batch, i, BatchSlot::Reply(finish, reply)),
                        Err(DeadlineExpired) => batch.borrow_mut().on_deadline(timeout.unwrap_or_default()),
                    };
                    core.submit(&account, request, context.parent, context.timeout, Box::new(answer));
                }
                Err(error) => PendingBatch::set(&batch, i, BatchSlot::Failed(error)),
            }
        }
    }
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
    /// Counts them until the response is built.
    grant: Grant,
    /// The length of those that are neither strings nor bytes.
    nested_bytes: usize,
    /// Whether the response must be built on another thread.
    is_expensive: bool,
    /// None once it is answered.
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
            is_expensive: false,
            responder: Some(responder),
        }
    }

    fn set(this: &RefCell<PendingBatch>, i: usize, mut slot: BatchSlot) {
        let this = &mut *this.borrow_mut();
        if this.responder.is_none() {
            return;
        }
        if let BatchSlot::Reply(_, reply) = &slot
            && offload::is_large(this.value_bytes + value_bytes(reply))
            && value_bytes(reply) > 0
            && let Err(report) =
                this.grant.resize(VALUES_BYTES_MAX.min(this.value_bytes + value_bytes(reply)))
        {
            slot = BatchSlot::Failed(report.into());
        }
        if let BatchSlot::Reply(_, reply) = &slot {
            this.value_bytes += value_bytes(reply);
            this.nested_bytes += offload::conversion_bytes(reply);
            this.is_expensive |=
                this.nested_bytes > offload::INLINE_PARSE_BYTES_MAX || offload::is_large(this.value_bytes);
        }
        if let Some(waiting) = this.slots.get_mut(i) {
            *waiting = slot;
        }
        if this.value_bytes > VALUES_BYTES_MAX {
            this.drop_excess_values();
        }
        this.waiting -= 1;
        if this.waiting == 0
            && let Some(responder) = this.responder.take()
        {
            let slots = core::mem::take(&mut this.slots);
            // A small response is built and encoded synchronously, so its decoded values need no grant.
            let account = this.is_expensive.then(|| responder.account().clone());
            this.grant.force(0);
            responder.build_and_send(this.is_expensive, this.value_bytes, move || {
                response(slots, account.as_ref())
            });
        }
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

    fn on_deadline(&mut self, waited: Duration) {
        if let Some(responder) = self.responder.take() {
            self.slots = Vec::new();
            responder.send_status(deadline_exceeded(waited).into());
        }
    }
}

/// Builds a batch's response. Its lists and objects are charged to `account`, and omitted if they do not fit.
fn response(slots: Vec<BatchSlot>, account: Option<&Account>) -> Result<BatchResponse, ApiError> {
    let mut results = BatchResults::new(slots.len());
    for slot in slots {
        match slot {
            BatchSlot::Reply(finish, reply) => {
                match account.map_or(Ok(()), |account| {
                    account.hold(Class::Responses, value_trees::reply_bytes(&reply))
                }) {
                    Ok(()) => results.add_reply(finish, reply)?,
                    Err(report) => results.add(Err(report.into()))?,
                }
            }
            BatchSlot::Failed(error) => results.add(Err(error))?,
            BatchSlot::Omitted => results.omit()?,
            // Unreachable: every operation has completed.
            BatchSlot::Waiting => {}
        }
    }
    Ok(results.into_response())
}
