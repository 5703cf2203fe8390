//! `kvnode.v1.Kv`.
//!
//! Each operation has a `prepare` step that builds the core's request, and a `finish` step that builds the
//! response. The unary methods and `Batch` share both.

use crate::limits::check_operations;
use crate::plain_keys::missing_key;
use crate::{GrpcApi, RpcResult};
use errors::{Diagnostic, size_text};
use messages::stale::{StaleTarget, Staleness};
use messages::{Reply, Request as CoreRequest};
use proto::client_api::{self, ValueForm, WireError, condition_from_wire, value_from_wire, value_to_wire};
use proto::error::ApiError;
use proto::methods::kv::BATCH;
use proto::operations::OperationKind as Op;
use proto::v1::kv_server::Kv;
use proto::v1::operation_result::Kind as Done;
use proto::v1::patch_request::Format;
use proto::v1::set_ttl_request::Ttl;
use proto::v1::value::Kind;
use proto::v1::{self, BatchRequest, BatchResponse};
use runtime::offload::value_bytes;
use service::error::{
    closed, explain, failure, not_found, patch_error, refusal_of, unexpected, value_too_long,
    version_of_missing_key,
};
use service::limits::VALUES_BYTES_MAX;
use store::patch::Patch;
use store::{Change, ChangeRefusal, Condition, Key, Value};
use telemetry::traces::TraceParent;
use tonic::{Request, Response, async_trait};

/// A request to the core, and the means to convert its reply.
pub(super) struct Prepared<T> {
    pub(super) request: CoreRequest,
    pub(super) finish: Finish<T>,
}

/// Converts the core's reply to a response.
pub(super) struct Finish<T> {
    key: Key,
    /// The patch of the request, whose paths an error names.
    patch: Option<Patch>,
    make: fn(&str, Reply) -> Result<T, ApiError>,
}

impl<T> Finish<T> {
    pub(super) fn respond(self, reply: Reply) -> Result<T, ApiError> {
        // Keys of the native API are always UTF-8.
        let key = core::str::from_utf8(self.key.as_bytes()).unwrap_or_default();
        if let Reply::Refused { refusal: r @ ChangeRefusal::Patch(_), version, value } = &reply {
            return Err(refusal_of(self.patch.as_ref(), r, key, *version, value.as_ref()));
        }
        (self.make)(key, reply)
    }
}

pub(super) fn malformed(e: WireError) -> ApiError {
    let fix = "send the fields as proto/kvnode/v1 describes them";
    Diagnostic::new(errors::VALUE_MALFORMED, "the request has no valid value", e.to_string(), fix).into()
}

impl GrpcApi {
    fn decode_value(&self, value: Option<v1::Value>) -> Result<Value, ApiError> {
        // Only a string or bytes has a size that is known before the conversion.
        let flat_bytes = match value.as_ref().and_then(|value| value.kind.as_ref()) {
            Some(Kind::StringValue(text)) => text.len(),
            Some(Kind::BytesValue(bytes) | Kind::EncodedValue(bytes)) => bytes.len(),
            Some(_) | None => 0,
        };
        if runtime::offload::is_large(flat_bytes) {
            // The message's buffer has just been freed. If it stayed resident, the value would take its size
            // three times.
            self.account().trim_before_copying();
        }
        let value = value_from_wire(value).map_err(malformed)?;
        let size = value.as_bytes().len();
        if size > self.info().settings.core.value_bytes_max {
            return Err(value_too_long(size, self.info().settings.core.value_bytes_max).into());
        }
        Ok(value)
    }

    pub(super) fn check_key(&self, key: &str) -> Result<Key, ApiError> {
        let (size_bytes, limit_bytes) = (key.len(), self.info().settings.core.key_bytes_max);
        if size_bytes > limit_bytes {
            return Err(failure(&messages::Failure::KeyTooLong { size_bytes, limit_bytes }, key));
        }
        Ok(Key::new(key.as_bytes()))
    }

    fn change<T>(
        &self,
        key: &str,
        change: Change,
        make: fn(&str, Reply) -> Result<T, ApiError>,
    ) -> Result<Prepared<T>, ApiError> {
        let key = self.check_key(key)?;
        let patch = change.patch().cloned();
        Ok(Prepared {
            request: CoreRequest::Change { key: key.clone(), change },
            finish: Finish { key, patch, make },
        })
    }

    pub(super) fn prepare_get(&self, r: v1::GetRequest) -> Result<Prepared<v1::GetResponse>, ApiError> {
        let key = self.check_key(&r.key)?;
        let request = match r.stale {
            None => CoreRequest::Get { key: key.clone() },
            Some(stale) => CoreRequest::ReadStale {
                target: Box::new(StaleTarget::Key(key.clone())),
                // The client has asked for a stale read, so the node does not first wait for a linearizable
                // one.
                staleness: Staleness { age_max: stale.age_max(), prefers_current: false },
            },
        };
        let make: fn(&str, Reply) -> Result<v1::GetResponse, ApiError> = match self.value_form() {
            ValueForm::Tree => |key, reply| finish_get(key, reply, ValueForm::Tree),
            ValueForm::Stored => |key, reply| finish_get(key, reply, ValueForm::Stored),
        };
        Ok(Prepared { request, finish: Finish { key, patch: None, make } })
    }

    pub(super) fn prepare_put(&self, r: v1::PutRequest) -> Result<Prepared<v1::PutResponse>, ApiError> {
        let value = self.decode_value(r.value)?;
        let condition = condition_from_wire(r.condition).map_err(malformed)?;
        self.change(&r.key, Change::Put { value, condition }, finish_put)
    }

    /// Writes a key with a TTL.
    pub(super) async fn put_with_ttl(&self, r: Request<v1::PutForRequest>) -> RpcResult<v1::PutResponse> {
        let parent = self.parent(&r);
        let v1::PutForRequest { put, ttl_milliseconds } = r.into_inner();
        self.run(parent, self.prepare_put_for(put, ttl_milliseconds)).await
    }

    fn prepare_put_for(
        &self,
        put: Option<v1::PutRequest>,
        ttl_ms: u64,
    ) -> Result<Prepared<v1::PutResponse>, ApiError> {
        let put = put.unwrap_or_default();
        let value = self.decode_value(put.value)?;
        let condition = condition_from_wire(put.condition).map_err(malformed)?;
        let change = Change::PutFor { value, condition, ttl_ms };
        self.change(&put.key, change, finish_put)
    }

    pub(super) fn prepare_delete(
        &self,
        r: v1::DeleteRequest,
    ) -> Result<Prepared<v1::DeleteResponse>, ApiError> {
        let condition = condition_from_wire(r.condition).map_err(malformed)?;
        // If the delete names a version, a missing key is a conflict. Otherwise it is a success with
        // `existed: false`.
        let finish: fn(&str, Reply) -> Result<v1::DeleteResponse, ApiError> = match condition {
            Condition::Version(_) => |key, reply| {
                Ok(v1::DeleteResponse { existed: true, version: finish_put(key, reply)?.version })
            },
            Condition::Always | Condition::Absent => |key, reply| {
                if let Reply::Refused { refusal: ChangeRefusal::NotFound, version, .. } = reply {
                    return Ok(v1::DeleteResponse { existed: false, version });
                }
                Ok(v1::DeleteResponse { existed: true, version: change_result(key, reply)?.0 })
            },
        };
        self.change(&r.key, Change::Delete { condition }, finish)
    }

    pub(super) fn prepare_test_and_set(
        &self,
        r: v1::TestAndSetRequest,
    ) -> Result<Prepared<v1::TestAndSetResponse>, ApiError> {
        let (old, new) = (self.decode_value(r.old)?, self.decode_value(r.new)?);
        self.change(&r.key, Change::TestAndSet { old, new }, |key, reply| {
            let (version, _) = change_result(key, reply)?;
            Ok(v1::TestAndSetResponse { version })
        })
    }

    pub(super) fn prepare_add_on_number(
        &self,
        r: v1::AddOnNumberRequest,
    ) -> Result<Prepared<v1::AddOnNumberResponse>, ApiError> {
        let by = self.decode_value(r.by)?;
        self.change(&r.key, Change::AddOnNumber { by }, finish_add)
    }

    pub(super) fn prepare_add_on_number_for(
        &self,
        r: v1::AddOnNumberForRequest,
    ) -> Result<Prepared<v1::AddOnNumberResponse>, ApiError> {
        let (by, ttl_ms) = (self.decode_value(r.by)?, r.ttl_milliseconds);
        if ttl_ms == 0 {
            let (cause, fix) = ("ttl_milliseconds is 0 or missing", "set it, or call AddOnNumber");
            return Err(
                Diagnostic::new(errors::REQUEST_MALFORMED, "the counter has no TTL", cause, fix).into()
            );
        }
        self.change(&r.key, Change::AddOnNumberFor { by, ttl_ms }, finish_add)
    }

    pub(super) fn prepare_add_del_on_list(
        &self,
        r: v1::AddDelOnListRequest,
    ) -> Result<Prepared<v1::AddDelOnListResponse>, ApiError> {
        let list = |l| client_api::list_from_wire(l).map_err(malformed);
        let (add, remove) = (list(r.add)?, list(r.remove)?);
        self.change(&r.key, Change::AddDelOnList { add, remove }, |key, reply| {
            let (version, _) = change_result(key, reply)?;
            Ok(v1::AddDelOnListResponse { version })
        })
    }

    pub(super) fn prepare_patch(&self, r: v1::PatchRequest) -> Result<Prepared<v1::PatchResponse>, ApiError> {
        let patch = match r.format.ok_or_else(|| malformed(WireError::NoKind("PatchRequest")))? {
            Format::MergePatch(value) => Patch::Merge(self.decode_value(Some(value))?),
            Format::JsonPatch(value) => Patch::Operations(self.decode_value(Some(value))?),
        };
        patch.validate().map_err(|error| patch_error(error, &r.key, None))?;
        let condition = condition_from_wire(r.condition).map_err(malformed)?;
        let finish: fn(&str, Reply) -> Result<v1::PatchResponse, ApiError> = match condition {
            Condition::Version(_) => {
                |key, reply| Ok(v1::PatchResponse { version: finish_put(key, reply)?.version })
            }
            Condition::Always | Condition::Absent => |key, reply| {
                let (version, _) = change_result(key, reply)?;
                Ok(v1::PatchResponse { version })
            },
        };
        self.change(&r.key, Change::Patch { patch, condition }, finish)
    }

    pub(super) fn prepare_set_ttl(
        &self,
        r: v1::SetTtlRequest,
    ) -> Result<Prepared<v1::PutResponse>, ApiError> {
        let ttl_ms = match r.ttl {
            Some(Ttl::TtlMilliseconds(ttl_ms @ 1..)) => Some(ttl_ms),
            Some(Ttl::None(true)) => None,
            Some(Ttl::TtlMilliseconds(0) | Ttl::None(false)) | None => {
                return Err(no_ttl("ttl_milliseconds"));
            }
        };
        let condition = condition_from_wire(r.condition).map_err(malformed)?;
        self.change(&r.key, Change::SetTtl { ttl_ms, condition }, finish_existing(condition))
    }

    /// Runs a write that leaves its key's TTL running. All kinds of writes have the same response here, so
    /// the write's own finisher serves only to build an error.
    async fn write_keeping_ttl(
        &self,
        r: Request<v1::KeepTtlRequest>,
    ) -> Result<v1::KeepTtlResponse, ApiError> {
        let (parent, keep_ttl) = (self.parent(&r), Some(Box::new(r.into_inner())));
        let PreparedOperation { request, finish } =
            self.operation(v1::Operation { keep_ttl, ..Default::default() })?;
        let pending = self.handle().submit_in(parent, request).await.map_err(closed)?;
        let reply = pending.answer().await.map_err(closed)?;
        if let Reply::Changed { version, value } = &reply {
            return Ok(v1::KeepTtlResponse { version: *version, value: value.as_ref().map(value_to_wire) });
        }
        Err(finish.respond(reply.clone()).err().unwrap_or_else(|| unexpected(&reply)))
    }

    async fn run<T>(
        &self,
        parent: Option<TraceParent>,
        prepared: Result<Prepared<T>, ApiError>,
    ) -> RpcResult<T> {
        let p = prepared?;
        let pending = self.handle().submit_in(parent, p.request).await.map_err(closed)?;
        let reply = pending.answer().await.map_err(closed)?;
        self.hold_response(value_bytes(&reply))?;
        Ok(Response::new(p.finish.respond(reply)?))
    }

    /// Takes the memory for a response with values of this size, before they are copied into it.
    pub(super) fn hold_response(&self, value_bytes: usize) -> Result<(), ApiError> {
        Ok(self.account().hold_response(value_bytes)?)
    }

    /// Prepares one operation of a batch or transaction.
    pub(super) fn operation(&self, op: v1::Operation) -> Result<PreparedOperation, ApiError> {
        self.prepare_operation(Op::try_from(op).map_err(malformed)?)
    }

    fn prepare_operation(&self, op: Op) -> Result<PreparedOperation, ApiError> {
        fn with<T>(p: Prepared<T>, finisher: impl FnOnce(Finish<T>) -> Finisher) -> PreparedOperation {
            PreparedOperation { request: p.request, finish: finisher(p.finish) }
        }
        fn of<T: 'static>(p: Prepared<T>, wrap: fn(T) -> Done) -> PreparedOperation {
            with(p, |finish| Finisher::Other(Box::new(move |reply| finish.respond(reply).map(wrap))))
        }
        Ok(match op {
            Op::Get(r) => with(self.prepare_get(r)?, Finisher::Get),
            Op::Put(r) => with(self.prepare_put(r)?, Finisher::Put),
            Op::Delete(r) => of(self.prepare_delete(r)?, Done::Delete),
            Op::TestAndSet(r) => of(self.prepare_test_and_set(r)?, Done::TestAndSet),
            Op::AddOnNumber(r) => of(self.prepare_add_on_number(r)?, Done::AddOnNumber),
            Op::AddDelOnList(r) => of(self.prepare_add_del_on_list(r)?, Done::AddDelOnList),
            Op::Patch(r) => {
                of(self.prepare_patch(r)?, |done| Done::Put(v1::PutResponse { version: done.version }))
            }
            Op::PutFor(r) => with(self.prepare_put_for(r.put, r.ttl_milliseconds)?, Finisher::Put),
            Op::SetTtl(r) => with(self.prepare_set_ttl(r)?, Finisher::Put),
            Op::KeepTtl(write) => {
                let mut prepared = self.prepare_operation(write.into())?;
                if let CoreRequest::Change { change, .. } = &mut prepared.request {
                    *change = change.clone().keeping_ttl();
                }
                prepared
            }
        })
    }
}

/// Converts the core's reply to the result of one operation of a batch or transaction. Gets and puts have
/// variants of their own, which need no allocation.
pub(super) enum Finisher {
    Get(Finish<v1::GetResponse>),
    Put(Finish<v1::PutResponse>),
    Other(Box<dyn FnOnce(Reply) -> Result<Done, ApiError> + Send>),
}

impl Finisher {
    pub(super) fn respond(self, reply: Reply) -> Result<Done, ApiError> {
        match self {
            Finisher::Get(finish) => finish.respond(reply).map(Done::Get),
            Finisher::Put(finish) => finish.respond(reply).map(Done::Put),
            Finisher::Other(finish) => finish(reply),
        }
    }
}

/// A prepared operation of a batch or transaction.
pub(super) struct PreparedOperation {
    pub(super) request: CoreRequest,
    pub(super) finish: Finisher,
}

/// The results of a batch or transaction, in request order.
pub(super) struct BatchResults {
    /// Set while the node has refused every operation so far because it is not a member of a ring.
    refusal: Option<ApiError>,
    /// The bytes left for values, or `None` once a value did not fit.
    bytes_left: Option<usize>,
    pub(super) results: Vec<v1::OperationResult>,
}

impl BatchResults {
    pub(super) fn new(operations: usize) -> BatchResults {
        let results = Vec::with_capacity(operations);
        BatchResults { refusal: None, bytes_left: Some(VALUES_BYTES_MAX), results }
    }

    /// Whether the values of further gets are omitted.
    pub(super) fn is_full(&self) -> bool {
        self.bytes_left.is_none()
    }

    /// Adds the result of a reply.
    pub(super) fn add_reply(&mut self, finish: Finisher, reply: Reply) {
        if fits(&mut self.bytes_left, &reply) { self.add(finish.respond(reply)) } else { self.omit() }
    }

    /// Adds the error for a get whose value was dropped. Later values are omitted too.
    pub(super) fn omit(&mut self) {
        self.bytes_left = None;
        self.add(Err(response_too_large()));
    }

    pub(super) fn add(&mut self, done: Result<Done, ApiError>) {
        if self.results.is_empty() || self.refusal.is_some() {
            self.refusal = done.as_ref().err().filter(|error| error.is_not_member()).cloned();
        }
        let kind = done.unwrap_or_else(|p| Done::Error(p.into_result()));
        self.results.push(v1::OperationResult { kind: Some(kind) });
    }

    /// A node that is not a member fails the whole call, so that the client fails over.
    pub(super) fn into_response(self) -> Result<BatchResponse, ApiError> {
        self.refusal.map_or(Ok(BatchResponse { results: self.results }), Err)
    }
}

/// Subtracts a reply's value from the bytes left, and returns whether it fits. Once one does not, none does.
pub(super) fn fits(bytes_left: &mut Option<usize>, reply: &Reply) -> bool {
    let Reply::Value { value: Some(value), .. } = reply.without_age() else { return true };
    *bytes_left = bytes_left.and_then(|r| r.checked_sub(value.as_bytes().len()));
    bytes_left.is_some()
}

/// The error for a value that is omitted because earlier values have filled the response.
fn response_too_large() -> ApiError {
    let limit = size_text(u64::try_from(VALUES_BYTES_MAX).unwrap_or(u64::MAX));
    Diagnostic::new(
        errors::TOO_MANY_OPERATIONS,
        "the response would be too large; the value of this key is omitted",
        format!("the values of one call are limited to {limit} in total"),
        "read fewer keys per call",
    )
    .into()
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the core sends no other reply to this request")]
fn change_result(key: &str, reply: Reply) -> Result<(u64, Option<Value>), ApiError> {
    match reply {
        Reply::Changed { version, value } => Ok((version, value)),
        Reply::Refused { refusal: ChangeRefusal::NotFound, version, .. } => {
            Err(not_found(key, version).into())
        }
        other => Err(explain(key, &other)),
    }
}

/// Converts the reply to a put. A missing key means that the put has named a version, so it is a conflict.
fn finish_put(key: &str, reply: Reply) -> Result<v1::PutResponse, ApiError> {
    if let Reply::Refused { refusal: ChangeRefusal::NotFound, version, .. } = reply {
        return Err(version_of_missing_key(key, version));
    }
    Ok(v1::PutResponse { version: change_result(key, reply)?.0 })
}

/// Converts the reply to a write of a key that must exist. If the write names a version, a missing key is a
/// conflict.
pub(super) fn finish_existing(condition: Condition) -> fn(&str, Reply) -> Result<v1::PutResponse, ApiError> {
    match condition {
        Condition::Version(_) => finish_put,
        Condition::Always | Condition::Absent => {
            |key, reply| Ok(v1::PutResponse { version: change_result(key, reply)?.0 })
        }
    }
}

/// The error for a change of a TTL that names no new one. `field` is that of the time.
pub(super) fn no_ttl(field: &str) -> ApiError {
    let cause = format!("'{field}' is 0 or missing, and 'none' is not true");
    let fix = format!("set '{field}', or set 'none' to true to make the key permanent");
    Diagnostic::new(errors::REQUEST_MALFORMED, "no TTL was given", cause, fix).into()
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the core sends no other reply to this request")]
fn finish_get(key: &str, reply: Reply, form: ValueForm) -> Result<v1::GetResponse, ApiError> {
    match reply {
        Reply::Value { value: Some(v), version } => {
            Ok(v1::GetResponse { value: Some(form.convert(&v)), version, stale: None })
        }
        Reply::Value { value: None, version } => Err(not_found(key, version).into()),
        Reply::Stale { age, read } => {
            let stale = v1::Staleness::of(age);
            if matches!(*read, Reply::Value { value: None, .. }) {
                return Err(missing_key(key, Some(stale)));
            }
            Ok(v1::GetResponse { stale: Some(stale), ..finish_get(key, *read, form)? })
        }
        other => Err(explain(key, &other)),
    }
}

fn finish_add(key: &str, reply: Reply) -> Result<v1::AddOnNumberResponse, ApiError> {
    let (version, value) = change_result(key, reply)?;
    Ok(v1::AddOnNumberResponse { version, value: value.as_ref().map(value_to_wire) })
}

#[async_trait]
impl Kv for GrpcApi {
    async fn get(&self, r: Request<v1::GetRequest>) -> RpcResult<v1::GetResponse> {
        self.run(self.parent(&r), self.prepare_get(r.into_inner())).await
    }

    async fn describe(&self, r: Request<v1::GetRequest>) -> RpcResult<v1::DescribeResponse> {
        Ok(Response::new(self.describe_key(r.into_inner()).await?))
    }

    async fn list_keys(&self, r: Request<v1::ListKeysRequest>) -> RpcResult<v1::ListKeysResponse> {
        Ok(Response::new(self.list_page(r.into_inner(), None).await?))
    }

    async fn put(&self, r: Request<v1::PutRequest>) -> RpcResult<v1::PutResponse> {
        self.run(self.parent(&r), self.prepare_put(r.into_inner())).await
    }

    async fn delete(&self, r: Request<v1::DeleteRequest>) -> RpcResult<v1::DeleteResponse> {
        self.run(self.parent(&r), self.prepare_delete(r.into_inner())).await
    }

    async fn test_and_set(&self, r: Request<v1::TestAndSetRequest>) -> RpcResult<v1::TestAndSetResponse> {
        self.run(self.parent(&r), self.prepare_test_and_set(r.into_inner())).await
    }

    async fn add_on_number(&self, r: Request<v1::AddOnNumberRequest>) -> RpcResult<v1::AddOnNumberResponse> {
        self.run(self.parent(&r), self.prepare_add_on_number(r.into_inner())).await
    }

    async fn add_on_number_for(
        &self,
        r: Request<v1::AddOnNumberForRequest>,
    ) -> RpcResult<v1::AddOnNumberResponse> {
        self.run(self.parent(&r), self.prepare_add_on_number_for(r.into_inner())).await
    }

    async fn add_del_on_list(
        &self,
        r: Request<v1::AddDelOnListRequest>,
    ) -> RpcResult<v1::AddDelOnListResponse> {
        self.run(self.parent(&r), self.prepare_add_del_on_list(r.into_inner())).await
    }

    async fn patch(&self, r: Request<v1::PatchRequest>) -> RpcResult<v1::PatchResponse> {
        self.run(self.parent(&r), self.prepare_patch(r.into_inner())).await
    }

    async fn set_ttl(&self, r: Request<v1::SetTtlRequest>) -> RpcResult<v1::PutResponse> {
        self.run(self.parent(&r), self.prepare_set_ttl(r.into_inner())).await
    }

    async fn keep_ttl(&self, r: Request<v1::KeepTtlRequest>) -> RpcResult<v1::KeepTtlResponse> {
        Ok(Response::new(self.write_keeping_ttl(r).await?))
    }

    type CombineStream = tokio_stream::Empty<tonic::Result<v1::CombineResponse>>;

    async fn combine(&self, r: Request<v1::CombineRequest>) -> RpcResult<Self::CombineStream> {
        self.combine_calls(r)
    }

    async fn batch(&self, r: Request<BatchRequest>) -> RpcResult<BatchResponse> {
        let parent = self.parent(&r);
        let operations = r.into_inner().operations;
        let n = operations.len();
        check_operations(BATCH, n, self.info().batch_operations_max)?;
        // All operations are submitted before the first reply is awaited.
        let mut waiting = Vec::with_capacity(n);
        for op in operations {
            waiting.push(match self.operation(op) {
                Ok(PreparedOperation { request, finish }) => {
                    let is_get = matches!(request, CoreRequest::Get { .. } | CoreRequest::ReadStale { .. });
                    let pending = self.handle().submit_in(parent, request).await.map_err(closed);
                    pending.map(|pending| (is_get, pending, finish))
                }
                Err(p) => Err(p),
            });
        }
        let mut results = BatchResults::new(n);
        let mut waiting = waiting.into_iter();
        while let Some(w) = waiting.next() {
            let was_full = results.is_full();
            match w {
                Ok((_, pending, finish)) => match pending.answer().await {
                    Ok(reply) => match self.hold_response(value_bytes(&reply)) {
                        Ok(()) => results.add_reply(finish, reply),
                        Err(error) => results.add(Err(error)),
                    },
                    Err(e) => results.add(Err(closed(e))),
                },
                Err(p) => results.add(Err(p)),
            }
            if results.is_full() && !was_full {
                // Free the values of the remaining gets now, not when the loop reaches them.
                let gets = waiting.as_mut_slice().iter_mut().filter(|w| matches!(w, Ok((true, ..))));
                gets.for_each(|w| *w = Err(response_too_large()));
            }
        }
        Ok(Response::new(results.into_response()?))
    }
}
