//! The fast path for `kvnode.v1.Kv`: calls are decoded, submitted and answered on the event loop's thread.
//!
//! [`super::kv`] defines their semantics. Nothing here blocks: large responses are built on another runtime.

use super::large_get::{found, found_nested};
use super::kv::{Finisher, InList, Prepared, Results, VALUES_BYTES_MAX, fits};
use super::{Api, Problem, check_counts};
use crate::access::Caller;
use crate::allocator::reclaim_freed_blocks;
use crate::offload;
use crate::request_budget;
use crate::error::Report;
use crate::event_loop::{EventLoop, Late};
use crate::http::late;
use crate::memory_budget::{Lease, Share};
use crate::traces::Parent;
use bytes::{BufMut, Bytes, BytesMut};
use core::cell::RefCell;
use core::time::Duration;
use dht::Reply;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use prost::Message;
use proto::codec;
use proto::fast_path::{self, Usual};
use proto::v1::{BatchRequest, BatchResponse, Operation};
use std::rc::Rc;
use store::{Condition, Value};
use tokio::runtime::Handle;
use tonic::Status;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const OK: HeaderValue = HeaderValue::from_static("0");
/// The gRPC frame prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;

/// A method of `kvnode.v1.Kv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Get,
    Put,
    Delete,
    TestAndSet,
    AddOnNumber,
    AddDelOnList,
    Batch,
}

impl Method {
    /// The method at a path, if there is one.
    pub(crate) fn at(path: &str) -> Option<Method> {
        match path.strip_prefix("/kvnode.v1.Kv/")? {
            "Get" => Some(Method::Get),
            "Put" => Some(Method::Put),
            "Delete" => Some(Method::Delete),
            "TestAndSet" => Some(Method::TestAndSet),
            "AddOnNumber" => Some(Method::AddOnNumber),
            "AddDelOnList" => Some(Method::AddDelOnList),
            "Batch" => Some(Method::Batch),
            _ => None,
        }
    }
}

/// What a call's headers say about it.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    /// The authenticated caller.
    pub(crate) caller: Caller,
    /// The client's trace span.
    pub(crate) parent: Option<Parent>,
    /// The client's timeout.
    pub(crate) within: Option<Duration>,
}

/// Encodes a message with its gRPC frame prefix.
pub(crate) fn framed<T: Message>(message: &T) -> Bytes {
    let size = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + size);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(size).unwrap_or(u32::MAX));
    // The buffer was sized for the message.
    let _ = message.encode(&mut bytes);
    bytes.freeze()
}

/// Sends the response to one call.
pub(crate) struct Responder {
    respond: SendResponse<Bytes>,
    /// The runtime on which large responses are built.
    runtime: Handle,
    /// The quota that responses are charged to until the client has read them.
    share: Share,
    /// The memory already reserved for the response.
    lease: Option<Lease>,
    /// The memory reserved for the decoded request until it is answered.
    request: Option<Lease>,
}

impl Responder {
    pub(crate) fn new(respond: SendResponse<Bytes>, runtime: Handle, share: Share) -> Responder {
        Responder { respond, runtime, share, lease: None, request: None }
    }

    /// Counts the decoded request towards the node's memory until it is answered.
    pub(crate) fn reserve_request(&mut self, bytes: usize) -> Result<(), Status> {
        if bytes > 0 {
            self.request.insert(self.share.lease()).grow(bytes).map_err(Problem::from)?;
        }
        Ok(())
    }

    /// Sends a large list or object as the response to a get. It is encoded on another thread.
    fn send_nested(mut self, value: Value, version: u64) {
        self.runtime.clone().spawn_blocking(move || {
            reclaim_freed_blocks();
            match found_nested(&value, version, |bytes| self.share.reserve(bytes)) {
                Ok((message, lease)) => {
                    self.lease = lease;
                    self.send_parts([message]);
                }
                Err(report) => self.refuse(report),
            }
        });
    }

    /// Reserves `value_bytes`, then builds and sends a response. An expensive one is built on another thread.
    /// If the reservation fails, the call is refused and nothing is built.
    pub(crate) fn send_made<T: Message, E: Into<Status>>(
        mut self,
        is_much: bool,
        value_bytes: usize,
        make: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) {
        match self.share.reserve(value_bytes) {
            Ok(lease) => self.lease = lease,
            Err(report) => return self.refuse(report),
        }
        if is_much {
            self.runtime.clone().spawn_blocking(move || {
                reclaim_freed_blocks();
                self.send(make());
            });
        } else {
            self.send(make());
        }
    }

    fn send<T: Message, E: Into<Status>>(self, answer: Result<T, E>) {
        match answer {
            Ok(message) => self.send_message(&message),
            Err(why) => self.send_status(why.into()),
        }
    }

    fn send_message<T: Message>(self, message: &T) {
        self.send_parts([framed(message)]);
    }

    /// Sends a message that consists of several buffers. The largest is charged until the client has read it.
    fn send_parts<const N: usize>(mut self, mut parts: [Bytes; N]) {
        if let Some(longest) = parts.iter_mut().max_by_key(|p| p.len()) {
            let bytes = core::mem::take(longest);
            let kept = match self.lease.take() {
                Some(lease) => Ok(lease.kept_with(bytes)),
                None => self.share.keep(bytes),
            };
            match kept {
                Ok(bytes) => *longest = bytes,
                Err(report) => return self.refuse(report),
            }
        }
        let mut head = Response::new(());
        head.headers_mut().insert(CONTENT_TYPE, GRPC);
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(STATUS, OK);
        // This fails only if the client has disconnected.
        let _ = self.respond.send_response(head, false).and_then(|mut stream| {
            parts.into_iter().try_for_each(|part| stream.send_data(part, false))?;
            stream.send_trailers(trailers)
        });
    }

    /// Responds with an error.
    pub(crate) fn refuse(self, report: Report) {
        self.send_status(Problem::from(report).into());
    }

    /// The runtime on which large responses are built.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Waits until the client cancels the call.
    pub(crate) async fn given_up(&mut self) {
        // Any reset counts, and so does a closed connection.
        let _ = core::future::poll_fn(|context| self.respond.poll_reset(context)).await;
    }

    pub(crate) fn send_status(mut self, status: Status) {
        let (head, ()) = status.into_http::<()>().into_parts();
        let _ = self.respond.send_response(Response::from_parts(head, ()), true);
    }
}

/// The state that every method needs to handle one call.
struct Call<'a> {
    api: &'a Api,
    event_loop: &'a EventLoop,
    asked: Asked,
    responder: Responder,
}

impl Api {
    /// Submits the request in `message` to the core, and sends the result to the client.
    pub(crate) fn answer_directly(
        &self,
        event_loop: &EventLoop,
        method: Method,
        message: Bytes,
        asked: Asked,
        responder: Responder,
    ) {
        let call = Call { api: self, event_loop, asked, responder };
        match method {
            Method::Get => match fast_path::get(&message) {
                Some(Usual::Get { key }) => call.ask(self.get_of(key)),
                _ => call.one(message, Api::prepare_get),
            },
            Method::Put => match fast_path::put(&message) {
                Some(Usual::Put { key, value }) => call.ask(self.put_of(key, value, Condition::Always)),
                _ => call.one(message, Api::prepare_put),
            },
            Method::Delete => call.one(message, Api::prepare_delete),
            Method::TestAndSet => call.one(message, Api::prepare_test_and_set),
            Method::AddOnNumber => call.one(message, Api::prepare_add_on_number),
            Method::AddDelOnList => call.one(message, Api::prepare_add_del_on_list),
            Method::Batch => call.batch(message),
        }
    }
}

impl Api {
    /// Decodes a batch and prepares each of its operations.
    fn operations(&self, message: Bytes) -> Result<Vec<Result<InList, Problem>>, Status> {
        let Some(parts) = fast_path::batch(&message) else {
            check_counts("/kvnode.v1.Kv/Batch", &message, self.info.batch_operations_max)?;
            let request = BatchRequest::decode(message).map_err(|e| codec::malformed(&e))?;
            self.check_batch(request.operations.len())?;
            return Ok(request.operations.into_iter().map(|o| self.operation(o)).collect());
        };
        self.check_batch(parts.len())?;
        let one = |bytes: &[u8]| match fast_path::operation(bytes) {
            Some(Usual::Get { key }) => Ok(self.get_of(key).map(InList::from)),
            Some(Usual::Put { key, value }) => {
                Ok(self.put_of(key, value, Condition::Always).map(InList::from))
            }
            None => match Operation::decode(bytes) {
                Ok(operation) => Ok(self.operation(operation)),
                Err(e) => Err(codec::malformed(&e)),
            },
        };
        parts.into_iter().map(one).collect()
    }
}

impl Call<'_> {
    fn one<R: Message + Default, T: Message + 'static>(
        self,
        message: Bytes,
        prepare: fn(&Api, R) -> Result<Prepared<T>, Problem>,
    ) {
        match R::decode(message) {
            Ok(request) => {
                let prepared = prepare(self.api, request);
                self.ask(prepared);
            }
            Err(e) => self.responder.send_status(codec::malformed(&e)),
        }
    }

    fn ask<T: Message + 'static>(self, prepared: Result<Prepared<T>, Problem>) {
        let Call { event_loop, asked, responder, .. } = self;
        let allowed = |p: Prepared<T>| asked.caller.may_ask(&p.ask).map(|()| p).map_err(Problem::from);
        let Prepared { ask, finish } = match prepared.and_then(allowed) {
            Ok(prepared) => prepared,
            Err(problem) => return responder.send_status(problem.into()),
        };
        let answer = move |reply: Result<Reply, Late>| {
            let Ok(reply) = reply else {
                return responder.send_status(late(asked.within.unwrap_or_default()).into());
            };
            if let Reply::Value { value: Some(value), version } = &reply
                && offload::is_large(value.as_bytes().len())
                && let Some(parts) = found(value, *version)
            {
                return responder.send_parts(parts);
            }
            let is_much = offload::is_much(&reply);
            if is_much && let Reply::Value { value: Some(value), version } = reply {
                return responder.send_nested(value, version);
            }
            responder.send_made(is_much, value_bytes(&reply), move || finish.answer(reply));
        };
        event_loop.ask(ask, asked.parent, asked.within, Box::new(answer));
    }

    fn batch(self, message: Bytes) {
        let Call { api, event_loop, asked, responder } = self;
        // The whole batch is decoded before the first operation starts.
        let operations = match api.operations(message) {
            Ok(operations) => operations,
            Err(e) => return responder.send_status(e),
        };
        let n = operations.len();
        if n == 0 {
            return responder.send_message(&BatchResponse::default());
        }
        let batch = Rc::new(RefCell::new(Batch::new(n, responder)));
        for (i, operation) in operations.into_iter().enumerate() {
            let allowed = |o: InList| asked.caller.may_ask(&o.ask).map(|()| o).map_err(Problem::from);
            match operation.and_then(allowed) {
                Ok(InList { ask, finish }) => {
                    let (batch, within) = (Rc::clone(&batch), asked.within);
                    let answer = move |reply| match reply {
                        Ok(reply) => Batch::set(&batch, i, Part::Reply(finish, reply)),
                        Err(Late) => batch.borrow_mut().end_late(within.unwrap_or_default()),
                    };
                    event_loop.ask(ask, asked.parent, asked.within, Box::new(answer));
                }
                Err(problem) => Batch::set(&batch, i, Part::Problem(problem)),
            }
        }
    }
}

/// The state of one operation of a batch.
enum Part {
    Waiting,
    Reply(Finisher, Reply),
    Problem(Problem),
    /// The value does not fit into the response.
    LeftOut,
}

/// A batch whose operations are in flight.
struct Batch {
    parts: Vec<Part>,
    waiting: usize,
    /// The length of all values that were read.
    value_bytes: usize,
    /// The length of those that are neither strings nor bytes.
    nested_bytes: usize,
    /// Whether the response must be built on another thread.
    is_much: bool,
    /// None once it is answered.
    responder: Option<Responder>,
}

impl Batch {
    fn new(n: usize, responder: Responder) -> Batch {
        let parts = (0..n).map(|_| Part::Waiting).collect();
        Batch {
            parts,
            waiting: n,
            value_bytes: 0,
            nested_bytes: 0,
            is_much: false,
            responder: Some(responder),
        }
    }

    fn set(this: &RefCell<Batch>, i: usize, part: Part) {
        let this = &mut *this.borrow_mut();
        if this.responder.is_none() {
            return;
        }
        if let Part::Reply(_, reply) = &part {
            this.value_bytes += value_bytes(reply);
            this.nested_bytes += offload::size(reply);
            this.is_much |= this.nested_bytes > offload::TAKEN_APART_MAX || offload::is_large(this.value_bytes);
        }
        if let Some(place) = this.parts.get_mut(i) {
            *place = part;
        }
        if this.value_bytes > VALUES_BYTES_MAX {
            this.let_go();
        }
        this.waiting -= 1;
        if this.waiting == 0
            && let Some(mut responder) = this.responder.take()
        {
            let parts = core::mem::take(&mut this.parts);
            // The trees of a small batch are gone before the event loop does anything else.
            let trees = this.is_much.then(|| responder.request.insert(responder.share.lease()).clone());
            responder.send_made(this.is_much, this.value_bytes, move || response(parts, trees.as_ref()));
        }
    }

    /// Drops the values that will not fit into the response.
    fn let_go(&mut self) {
        let mut room = Some(VALUES_BYTES_MAX);
        self.value_bytes = 0;
        for part in &mut self.parts {
            let Part::Reply(_, reply) = part else { continue };
            if fits(&mut room, reply) {
                self.value_bytes += value_bytes(reply);
            } else {
                *part = Part::LeftOut;
            }
        }
    }

    fn end_late(&mut self, waited: Duration) {
        if let Some(responder) = self.responder.take() {
            self.parts = Vec::new();
            responder.send_status(late(waited).into());
        }
    }
}

fn value_bytes(reply: &Reply) -> usize {
    if let Reply::Value { value: Some(value), .. } = reply { value.as_bytes().len() } else { 0 }
}

/// Builds a batch's response. Its lists and objects are charged to `trees`, and omitted if they do not fit.
fn response(parts: Vec<Part>, trees: Option<&Lease>) -> Result<BatchResponse, Problem> {
    let mut results = Results::new(parts.len());
    for part in parts {
        match part {
            Part::Reply(finish, reply) => {
                match trees.map_or(Ok(()), |lease| lease.grow_answer(request_budget::reply_tree_bytes(&reply))) {
                    Ok(()) => results.add_reply(finish, reply)?,
                    Err(report) => results.add(Err(report.into()))?,
                }
            }
            Part::Problem(problem) => results.add(Err(problem))?,
            Part::LeftOut => results.leave_out()?,
            // Unreachable: every operation has completed.
            Part::Waiting => {}
        }
    }
    Ok(results.into_response())
}
