//! gRPC calls that are answered on the connection's thread, directly on their HTTP/2 stream.

use crate::BoxError;
use crate::call_slots::CallSlot;
use auth::Caller;
use bytes::Bytes;
use core::future::poll_fn;
use core::task::{Context, Waker};
use core::time::Duration;
use errors::Diagnostic;
use h2::SendStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use messages::Reply;
use prost::Message;
use proto::error::ApiError;
use proto::framing::framed;
use runtime::allocator::reclaim_freed_blocks;
use runtime::event_loop::{CoreHandle, DeadlineExpired};
use runtime::memory_budget::{ConnectionQuota, Reservation};
use runtime::tenant::Tenant;
use service::error::deadline_exceeded;
use telemetry::traces::TraceParent;
use tokio::runtime::Handle;
use tonic::Status;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const OK: HeaderValue = HeaderValue::from_static("0");

/// What a call's headers say about it.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The authenticated caller.
    pub caller: Caller,
    /// The client's trace span.
    pub parent: Option<TraceParent>,
    /// The client's timeout.
    pub timeout: Option<Duration>,
}

/// A unary gRPC call on the fast path, whose message has arrived.
pub struct UnaryCall<'a> {
    /// Submits requests.
    pub core: &'a CoreHandle,
    /// The path, headers and client certificate.
    pub request: &'a Request<()>,
    /// The encoded message, without its frame prefix.
    pub message: Bytes,
    /// The client's trace span.
    pub parent: Option<TraceParent>,
    /// The client's timeout.
    pub timeout: Option<Duration>,
    /// Sends the response.
    pub responder: Responder,
}

/// Sends the response to one call.
pub struct Responder {
    respond: SendResponse<Bytes>,
    /// `None` for a call that is refused.
    slot: Option<CallSlot>,
    /// The runtime on which large responses are built.
    runtime: Handle,
    /// The quota that responses are charged to until the client has read them.
    quota: ConnectionQuota,
    /// The memory already reserved for the response.
    reservation: Option<Reservation>,
    /// The memory reserved for the decoded request until it is answered.
    request: Option<Reservation>,
}

impl Responder {
    pub(super) fn new(
        respond: SendResponse<Bytes>,
        slot: Option<CallSlot>,
        runtime: Handle,
        quota: ConnectionQuota,
    ) -> Responder {
        Responder { respond, slot, runtime, quota, reservation: None, request: None }
    }

    /// Counts the response, and the connection's further reservations, to a tenant.
    #[inline]
    pub fn charge_to(&self, tenant: Option<Tenant>) {
        self.quota.charge_to(tenant);
    }

    /// Charges an authorized request to its tenant and submits it. `answer` gets the reply, unless the client's deadline passes.
    pub fn submit(
        self,
        core: &CoreHandle,
        context: &RequestContext,
        request: messages::Request,
        answer: impl FnOnce(Reply, Responder) + 'static,
    ) {
        let (tenant, timeout) = (Tenant::of_request(&context.caller, &request), context.timeout);
        self.charge_to(tenant);
        let done = move |reply| match reply {
            Ok(reply) => answer(reply, self),
            Err(DeadlineExpired) => self.send_status(deadline_exceeded(timeout.unwrap_or_default()).into()),
        };
        core.submit(tenant, request, context.parent, timeout, Box::new(done));
    }

    /// Counts the decoded request towards the node's memory until it is answered.
    pub fn reserve_request(&mut self, bytes: usize) -> Result<(), Status> {
        if bytes > 0 {
            self.request.insert(self.quota.new_reservation()).grow(bytes).map_err(ApiError::from)?;
        }
        Ok(())
    }

    /// Starts a reservation that lasts until the call is answered.
    pub fn new_reservation(&mut self) -> Reservation {
        self.request.insert(self.quota.new_reservation()).clone()
    }

    /// Sends a framed message that `encode` builds on another thread, after it has reserved the memory for it.
    pub fn encode_and_send(
        mut self,
        encode: impl FnOnce(&ConnectionQuota) -> Result<(Bytes, Option<Reservation>), Diagnostic> + Send + 'static,
    ) {
        self.runtime.clone().spawn_blocking(move || {
            reclaim_freed_blocks();
            match encode(&self.quota) {
                Ok((message, reservation)) => {
                    self.reservation = reservation;
                    self.send_parts([message]);
                }
                Err(report) => self.refuse(report),
            }
        });
    }

    /// Reserves `value_bytes`, then builds and sends a response. An expensive one is built on another thread.
    /// If the reservation fails, the call is refused and nothing is built.
    pub fn build_and_send<T: Message, E: Into<Status>>(
        mut self,
        is_expensive: bool,
        value_bytes: usize,
        make: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) {
        match self.quota.reserve(value_bytes) {
            Ok(reservation) => self.reservation = reservation,
            Err(report) => return self.refuse(report),
        }
        if is_expensive {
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

    /// Sends a small message.
    pub fn send_message<T: Message>(self, message: &T) {
        self.send_parts([framed(message)]);
    }

    /// Sends a message that consists of several buffers. The largest is charged until the client has read it.
    pub fn send_parts<const N: usize>(mut self, mut parts: [Bytes; N]) {
        if let Some(longest) = parts.iter_mut().max_by_key(|p| p.len()) {
            let bytes = core::mem::take(longest);
            let accounted = match self.reservation.take() {
                Some(reservation) => Ok(reservation.attach_to(bytes)),
                None => self.quota.account(bytes),
            };
            match accounted {
                Ok(bytes) => *longest = bytes,
                Err(report) => return self.refuse(report),
            }
        }
        if let (Some(slot), Some(last)) = (self.slot.take(), parts.iter_mut().rfind(|p| !p.is_empty())) {
            *last = slot.attach_to(core::mem::take(last));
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
    pub fn refuse(self, report: Diagnostic) {
        self.send_status(ApiError::from(report).into());
    }

    /// The runtime on which large responses are built.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Waits until the client cancels the call.
    pub async fn cancelled(&mut self) {
        // Any reset counts, and so does a closed connection.
        let _ = core::future::poll_fn(|context| self.respond.poll_reset(context)).await;
    }

    /// Ends the call with a status.
    pub fn send_status(mut self, status: Status) {
        let (head, ()) = status.into_http::<()>().into_parts();
        let _ = self.respond.send_response(Response::from_parts(head, ()), true);
    }
}

/// Waits for send capacity. This is the backpressure: nothing is produced that the client does not read.
pub async fn wait_for_capacity(stream: &mut SendStream<Bytes>, bytes: usize) -> Result<(), BoxError> {
    if bytes == 0 {
        return Ok(());
    }
    // Reserving capacity wakes the stream's last waker, which is this task. Avoid that spurious wakeup.
    let _ = stream.poll_reset(&mut Context::from_waker(Waker::noop()));
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        match poll_fn(|context| stream.poll_capacity(context)).await {
            Some(granted) => granted?,
            None => return Err("the client has closed the stream".into()),
        };
    }
    Ok(())
}
