//! `Kv.Combine`: concurrent calls that share one request, and whose results are sent as they become ready.
//!
//! It serves the clients of the JSON routes, which cannot use `kvnode.v1.Calls`.
//! The node may *decline* a get whose value is too large, and the client then sends that get on its own.
//!
//! Invariants:
//! 1. Each call is authorized, submitted and answered on its own, so it waits for no other.
//! 2. An error for the whole request is sent only before any call is submitted.
//! 3. Only a get is declined, because it is the only call that is safe to send again.

use crate::encoded_stream::{self, Encoded};
use crate::kv::Finisher;
use crate::limits::check_operations;
use crate::{GrpcApi, RpcResult};
use bytes::{BufMut, BytesMut};
use core::time::Duration;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http_server::deadline;
use messages::Reply;
use prost::Message;
use prost::encoding::{message, uint32};
use proto::error::ApiError;
use proto::framing::{PREFIX_BYTES, put_prefix};
use proto::methods::kv::COMBINE;
use proto::operations::COMBINED_CALLS_MAX;
use proto::v1::operation_result::Kind as Done;
use proto::v1::{CombineRequest, CombineResponse, CombinedCall, CombinedResult, OperationResult};
use runtime::budget::{Account, Class, Grant};
use runtime::offload::{INLINE_PARSE_BYTES_MAX, reply_bytes, value_bytes};
use runtime::task;
use tokio::sync::mpsc;
use tokio_stream::Empty;
use tonic::{Request, Status};

/// The memory for the state of a call that waits, here and in the core.
const CALL_BYTES: usize = 1536;
/// What a call in a collection adds to that.
const ITEM_BYTES: usize = 4096;
/// A larger value would delay the results behind it.
const VALUE_BYTES_MAX: usize = INLINE_PARSE_BYTES_MAX;
/// Further values are declined, which keeps a response below gRPC's usual limit.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The numbers of the fields of a `CombineResponse`.
const RESULTS_FIELD: u32 = 1;
const DECLINED_FIELD: u32 = 2;

/// The answers to the calls of one request that have not been sent yet.
struct Answers {
    account: Account,
    /// Room for gRPC's prefix, and an encoded `CombineResponse`. It is empty if no answer is ready.
    response: BytesMut,
    response_grant: Grant,
    unanswered: usize,
    /// The memory of each call, and that of all unanswered ones. `calls_grant` shrinks to the latter with
    /// each message, so that a call which is stuck does not keep the others charged.
    call_bytes: Vec<usize>,
    unanswered_bytes: usize,
    calls_grant: Grant,
}

impl Answers {
    /// Admits the calls of a request.
    fn new(account: &Account, calls: &[CombinedCall]) -> Result<Answers, ApiError> {
        check_operations(COMBINE, calls.len(), COMBINED_CALLS_MAX)?;
        let item_bytes = |call: &CombinedCall| if call.collection.is_empty() { 0 } else { ITEM_BYTES };
        let call_bytes: Vec<usize> =
            calls.iter().map(|call| CALL_BYTES + item_bytes(call) + call.encoded_len()).collect();
        let unanswered_bytes = call_bytes.iter().sum();
        account.charge_to_plain_keys();
        Ok(Answers {
            calls_grant: account.reserve(Class::Requests, unanswered_bytes)?,
            call_bytes,
            unanswered_bytes,
            account: account.clone(),
            response: BytesMut::new(),
            response_grant: account.grant(Class::Responses),
            unanswered: calls.len(),
        })
    }

    /// Encodes the answer to the call at `index`, or declines it. The `Finisher` converts the core's reply to
    /// that call's result.
    fn add(&mut self, index: u32, replied: Result<(Finisher, Reply), ApiError>) {
        self.unanswered -= 1;
        self.unanswered_bytes -= self.call_bytes[usize::try_from(index).expect("a request has few calls")];
        let (finish, mut reply) = match replied {
            Ok(replied) => replied,
            Err(error) => return self.add_result(index, Err(error)),
        };
        let read_bytes = value_bytes(&reply);
        if read_bytes > VALUE_BYTES_MAX || (read_bytes > 0 && !self.reserve_for_value(read_bytes)) {
            self.reserve(uint32::encoded_len(DECLINED_FIELD, &index));
            return uint32::encode(DECLINED_FIELD, &index, &mut self.response);
        }
        // A write cannot be declined, so its result leaves out a large value.
        if reply_bytes(&reply) > VALUE_BYTES_MAX
            && let Reply::Changed { value, .. } = &mut reply
        {
            *value = None;
        }
        self.add_result(index, finish.respond(reply));
    }

    fn add_result(&mut self, index: u32, done: Result<Done, ApiError>) {
        let kind = done.unwrap_or_else(|error| Done::Error(error.into_result()));
        let result = CombinedResult { index, result: Some(OperationResult { kind: Some(kind) }) };
        self.reserve(message::encoded_len(RESULTS_FIELD, &result));
        message::encode(RESULTS_FIELD, &result, &mut self.response);
    }

    /// The size of a buffer that has room for `bytes` more. It starts at `free_bytes`, the size up to which
    /// the budget counts nothing, and then doubles, so that the budget is rarely asked.
    fn capacity_for(&self, bytes: usize) -> usize {
        let needed = self.response.len().max(PREFIX_BYTES) + bytes;
        needed.next_power_of_two().max(Class::Responses.free_bytes()).max(self.response_grant.bytes())
    }

    /// Whether the response and the budget have room for a value.
    fn reserve_for_value(&mut self, bytes: usize) -> bool {
        let capacity = self.capacity_for(bytes);
        capacity <= RESPONSE_BYTES_MAX && self.response_grant.resize(capacity).is_ok()
    }

    /// Makes room regardless of the budget, because the result of a write must not be lost.
    fn reserve(&mut self, bytes: usize) {
        let capacity = self.capacity_for(bytes);
        self.response_grant.force(capacity);
        self.response.reserve(capacity - self.response.len());
        if self.response.is_empty() {
            self.response.put_bytes(0, PREFIX_BYTES);
        }
    }

    /// Removes the answers that are ready, as one framed message.
    fn take(&mut self) -> Option<Encoded> {
        let message_bytes = self.response.len().checked_sub(PREFIX_BYTES)?;
        put_prefix(&mut &mut self.response[..PREFIX_BYTES], message_bytes);
        let mut message = core::mem::take(&mut self.response);
        let mut grant = core::mem::replace(&mut self.response_grant, self.account.grant(Class::Responses));
        self.calls_grant.force(self.unanswered_bytes);
        if message.len() < Class::Responses.free_bytes() / 2 {
            // The budget does not count so small a buffer, and several can wait for a client that does not
            // read. So the message is copied into a buffer of its exact size.
            message = BytesMut::from(&message[..]);
            grant.force(0);
        }
        Some((message.freeze(), grant))
    }
}

/// The shorter of a call's own timeout and that of its request.
fn timeout_of(call: &CombinedCall, of_request: Option<Duration>) -> Option<Duration> {
    let own =
        (call.timeout_milliseconds > 0).then(|| Duration::from_millis(call.timeout_milliseconds.into()));
    own.into_iter().chain(of_request).min()
}

impl GrpcApi {
    /// Submits the calls, and responds with the stream of their answers. The typed stream is `Empty`, because
    /// `encoded_stream` replaces it with the messages that are encoded here.
    pub(crate) fn combine_calls(
        &self,
        request: Request<CombineRequest>,
    ) -> RpcResult<Empty<tonic::Result<CombineResponse>>> {
        let request_timeout = deadline::from_headers(request.metadata().as_ref());
        let (parent, calls) = (self.parent(&request), request.into_inner().calls);
        let mut answers = Answers::new(self.account(), &calls)?;
        // The channel has room for a message for each call and for the status, so that every reply is charged
        // at once.
        let (responses, stream) = mpsc::channel(calls.len() + 1);
        let api = self.clone();
        task::spawn(async move {
            let api = &api;
            let run = |(index, call): (u32, CombinedCall)| async move {
                let timeout = timeout_of(&call, request_timeout);
                let replied =
                    api.apply_operation(parent, &call.collection, call.operation.unwrap_or_default());
                (index, deadline::with_deadline(timeout, replied).await)
            };
            let mut running: FuturesUnordered<_> = (0..).zip(calls).map(run).collect();
            while let Some((index, replied)) = running.next().await {
                answers.add(index, replied);
                while let Some(Some((index, replied))) = running.next().now_or_never() {
                    answers.add(index, replied);
                }
                if answers.take().is_some_and(|message| responses.try_send(Ok(message)).is_err()) {
                    return;
                }
            }
            // An `Err` ends the stream with its status, even if that is OK.
            _ = responses.try_send(Err(Status::ok("")));
        });
        Ok(encoded_stream::response(stream))
    }
}
