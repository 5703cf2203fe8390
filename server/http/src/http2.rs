//! HTTP/2 connections, served on the event loop's thread.
//!
//! Fast path: a typical call's whole message arrives in one packet. It is read when the stream is accepted,
//! submitted to the core directly, and answered when the core replies, without a task or a channel. Large or
//! compressed messages, other services and anything irregular go to [`Router`] on another runtime.

use super::body::{ClientBody, Http2Body};
use super::client_identity::ClientIdentity;
use super::inbound::Inbound;
use super::liveness::Liveness;
use super::router::Router;
use super::stream::ClientStream;
use super::{ClientServer, deadline, relay};
use crate::protocol::{Draining, FastPath, StreamCall, is_grpc};
use crate::unary::{Responder, UnaryCall};
use bytes::{Bytes, BytesMut};
use core::cell::RefCell;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use errors::Diagnostic;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::Request;
use proto::framing::{PREFIX_BYTES, Prefix};
use runtime::event_loop::{AdmissionTicket, EventLoop};
use runtime::memory_budget::Reservation;
use runtime::task;
use service::drain::DrainGuard;
use std::rc::Rc;
use telemetry::traces::parent_from_headers;
use tokio_util::sync::CancellationToken;

/// Streams that one connection may have open.
const STREAMS_MAX: u32 = 4096;
/// The flow-control window, both per stream and per connection.
const WINDOW_BYTES: u32 = 1 << 20;
/// The longest list of headers that is read.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Streams that a client may reset before they are accepted: as many as it may open. With a lower limit, a
/// client that cancels many calls at once would lose its connection, and the other calls on it.
const PENDING_RESETS_MAX: usize = 4096;
/// `h2` charges each buffered DATA frame up to 256 bytes, and closes the connection beyond this budget. Its default allows about 2,100
/// frames. This allows a whole window of 12-byte frames, so that flow control slows a burst of lease renewals or watch requests first.
const DATA_FRAME_BUDGET_BYTES: usize = (1 << 20) / 12 * 256;
/// Approximate memory used by a partly received call, whatever its content.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;
/// Larger messages take the slow path.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

type StreamingCall = Pin<Box<dyn Future<Output = ()>>>;

/// State shared by all calls on a connection.
pub(super) struct Http2Connection {
    clients: Rc<ClientServer>,
    router: Router,
    event_loop: EventLoop,
    /// Cancelled to close the connection after its calls in flight.
    closing: CancellationToken,
    /// Long-lived streams. Polling them here lets simultaneous responses share one write.
    streaming: RefCell<FuturesUnordered<StreamingCall>>,
    /// Set once the connection carries a call that any node could answer, so that it is drained when this node leaves.
    /// Administration and health checks are meant for this node, and do not set it.
    drain_guard: RefCell<Option<DrainGuard>>,
}

/// Serves a connection until it ends.
pub(super) async fn serve(stream: ClientStream, calls: Http2Connection) -> Result<(), h2::Error> {
    let calls = Rc::new(calls);
    let (inbound, socket) = Inbound::new(stream);
    let mut connection = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .data_frame_budget(DATA_FRAME_BUDGET_BYTES)
        .handshake::<_, Bytes>(inbound)
        .await?;
    let mut ticket = AdmissionTicket::default();
    let mut liveness = Liveness::new(connection.ping_pong());
    let drain = &calls.clients.api.info().drain;
    let mut closing = task::poll_when_woken(calls.closing.cancelled());
    let mut expired = task::poll_when_woken(drain.expired(calls.router.opened_at));
    let (mut is_closing, mut is_expired) = (false, false);
    poll_fn(|context| {
        loop {
            // Backpressure: under overload the socket is not read, so waiting clients cost nothing.
            if calls.event_loop.poll_admission(&mut ticket, context).is_pending() {
                return Poll::Pending;
            }
            while let Poll::Ready(Some(())) = calls.streaming.borrow_mut().poll_next_unpin(context) {}
            match connection.poll_accept(context) {
                Poll::Ready(Some(Ok((request, respond)))) => {
                    accept_call(&calls, request, respond, context);
                    continue;
                }
                Poll::Ready(Some(Err(e))) => return Poll::Ready(Err(e)),
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending => {}
            }
            if !is_closing {
                is_expired = is_expired || Pin::new(&mut expired).poll(context).is_ready();
                let is_drained = is_expired && (calls.drain_guard.borrow().is_some() || drain.is_exiting());
                is_closing = is_drained || Pin::new(&mut closing).poll(context).is_ready();
            }
            if is_closing && liveness.shut_down(&mut connection, &socket, context) {
                continue;
            }
            if !socket.next_batch() && !ready!(liveness.poll(&connection, &socket, context)) {
                return Poll::Ready(Ok(()));
            }
        }
    })
    .await
}

/// The fast path of a request and the index of its protocol; `None` if it must take the slow path.
fn fast_path_of(router: &Router, request: &Request<RecvStream>) -> Option<(usize, FastPath)> {
    let is_eligible = router.exceeded_connection_limit.is_none()
        && router.identity != ClientIdentity::RejectedPlaintext
        && request.method() == http::Method::POST
        && is_grpc(request)
        && !request.headers().contains_key("grpc-encoding");
    if !is_eligible {
        return None;
    }
    let path = request.uri().path();
    router.protocols.iter().enumerate().find_map(|(i, protocol)| Some((i, protocol.fast_path(path)?)))
}

fn accept_call(
    calls: &Rc<Http2Connection>,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    context: &mut Context<'_>,
) {
    let fast_path = fast_path_of(&calls.router, &request);
    let (head, mut body) = request.into_parts();
    let mut request = Request::from_parts(head, ());
    calls.router.identity.attach_to(&mut request);
    let Some((protocol, fast_path)) = fast_path else {
        return calls.relay(request, Bytes::new(), body, respond);
    };
    calls.note_draining(Draining::Move);
    if fast_path == FastPath::Stream {
        let (event_loop, runtime, quota) =
            (&calls.event_loop, &calls.clients.runtime, calls.router.quota.for_call());
        let call = StreamCall { event_loop, request: &request, body, respond, quota, runtime };
        return calls.router.protocols[protocol].serve_stream(call);
    }
    let mut reader = MessageReader::default();
    if let Poll::Ready(outcome) = reader.poll(&mut body, context) {
        return calls.answer(protocol, request, outcome, body, respond);
    }
    // Only the headers have arrived. The message counts against the memory budget until it is complete.
    let calls = Rc::clone(calls);
    let reservation = calls.router.quota.new_reservation();
    if let Err(report) = reservation.grow(CALL_OVERHEAD_BYTES) {
        return calls.responder(respond).refuse(report);
    }
    reader.reservation = Some(reservation);
    task::spawn_local(async move {
        let outcome = poll_fn(|context| reader.poll(&mut body, context)).await;
        calls.answer(protocol, request, outcome, body, respond);
    });
}

impl Http2Connection {
    pub(super) fn new(
        clients: Rc<ClientServer>,
        router: Router,
        event_loop: EventLoop,
        closing: CancellationToken,
    ) -> Http2Connection {
        Http2Connection {
            clients,
            router,
            event_loop,
            closing,
            streaming: RefCell::default(),
            drain_guard: RefCell::default(),
        }
    }

    /// Decides from a call whether draining applies to the connection.
    fn note_draining(&self, draining: Draining) {
        let guard = &mut *self.drain_guard.borrow_mut();
        match draining {
            Draining::Move if guard.is_none() => *guard = Some(self.clients.api.info().drain.guard()),
            Draining::Keep => *guard = None,
            Draining::Move | Draining::Ignore => {}
        }
    }

    fn answer(
        &self,
        protocol: usize,
        request: Request<()>,
        outcome: ReadOutcome,
        body: RecvStream,
        respond: SendResponse<Bytes>,
    ) {
        let message = match outcome {
            ReadOutcome::Message(message) => message,
            ReadOutcome::SlowPath(first) => return self.relay(request, first, body, respond),
            ReadOutcome::OverBudget(report) => {
                return self.responder(respond).refuse(report);
            }
        };
        let api = &self.clients.api;
        let parent = if api.info().is_tracing { parent_from_headers(request.headers()) } else { None };
        self.router.protocols[protocol].serve_unary(UnaryCall {
            event_loop: &self.event_loop,
            request: &request,
            message,
            parent,
            timeout: deadline::from_headers(request.headers()),
            responder: self.responder(respond),
        });
    }

    fn responder(&self, respond: SendResponse<Bytes>) -> Responder {
        Responder::new(respond, self.clients.runtime.clone(), self.router.quota.for_call())
    }

    /// Passes a call to the slow path.
    fn relay(&self, request: Request<()>, first: Bytes, rest: RecvStream, respond: SendResponse<Bytes>) {
        let (_, route) = self.router.find(request.uri().path());
        self.note_draining(route.draining);
        let reservation = self.router.quota.new_reservation();
        if let Err(report) = reservation.grow(CALL_OVERHEAD_BYTES) {
            return self.responder(respond).refuse(report);
        }
        let body = ClientBody::http2(Http2Body::new(&request, first, rest), reservation);
        let request = request.map(|()| body);
        let runtime = &self.clients.runtime;
        if route.is_cheap_stream {
            let answer = relay::answer_from(runtime.clone(), self.router.clone(), request, respond);
            self.streaming.borrow_mut().push(Box::pin(answer));
        } else {
            task::spawn_on(runtime, relay::answer(self.router.clone(), request, respond));
        }
    }
}

/// The result of reading a call's message.
enum ReadOutcome {
    /// The complete message.
    Message(Bytes),
    /// The fast path cannot handle it. Holds the bytes read so far.
    SlowPath(Bytes),
    /// The memory budget is exhausted.
    OverBudget(Diagnostic),
}

/// Reassembles a message from DATA frames.
#[derive(Default)]
struct MessageReader {
    bytes: Bytes,
    reservation: Option<Reservation>,
}

impl MessageReader {
    fn poll(&mut self, body: &mut RecvStream, context: &mut Context<'_>) -> Poll<ReadOutcome> {
        loop {
            let Some(Ok(data)) = ready!(body.poll_data(context)) else {
                // The body ended early. The slow path reports the error.
                return Poll::Ready(ReadOutcome::SlowPath(core::mem::take(&mut self.bytes)));
            };
            // Fails only if the call was cancelled.
            let _ = body.flow_control().release_capacity(data.len());
            if let Some(Err(report)) =
                self.reservation.as_ref().map(|reservation| reservation.grow(data.len()))
            {
                return Poll::Ready(ReadOutcome::OverBudget(report));
            }
            if self.bytes.is_empty() {
                self.bytes = data;
            } else {
                let mut joined = BytesMut::with_capacity(self.bytes.len() + data.len());
                joined.extend_from_slice(&self.bytes);
                joined.extend_from_slice(&data);
                self.bytes = joined.freeze();
            }
            let Some(Prefix { is_compressed, message_bytes }) = Prefix::peek(&self.bytes) else { continue };
            let arrived_bytes = self.bytes.len() - PREFIX_BYTES;
            if is_compressed || message_bytes > MESSAGE_BYTES_MAX || arrived_bytes > message_bytes {
                return Poll::Ready(ReadOutcome::SlowPath(core::mem::take(&mut self.bytes)));
            }
            if arrived_bytes == message_bytes {
                return Poll::Ready(ReadOutcome::Message(self.bytes.split_off(PREFIX_BYTES)));
            }
        }
    }
}
