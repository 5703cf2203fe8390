//! HTTP/2 connections, served on the event loop's thread.
//!
//! Fast path: a typical call's whole message arrives in one packet. It is read when the stream is accepted,
//! submitted to the core directly, and answered when the core replies, without a task or a channel. Large or
//! compressed messages, other services and anything irregular go to [`Router`] on another runtime.

use super::drain::DrainGuard;
use super::inbound::Inbound;
use super::liveness::Liveness;
use super::relay::{self, ClientBody, Received};
use super::stream::Stream;
use super::{Clients, Front, Shown, deadline};
use crate::error::Report;
use crate::etcd;
use crate::event_loop::{EventLoop, Ticket};
use crate::grpc::{Asked, Method, Responder};
use crate::memory_budget::Lease;
use crate::task;
use crate::traces::parent_in;
use bytes::{Bytes, BytesMut};
use core::cell::RefCell;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::Request;
use http::header::CONTENT_TYPE;
use std::rc::Rc;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Streams that one connection may have open.
const STREAMS_MAX: u32 = 4096;
/// The flow-control window, both per stream and per connection.
const WINDOW_BYTES: u32 = 1 << 20;
/// The longest list of headers that is read.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Streams that a client may reset before they are accepted: as many as it may open. With a lower limit, a
/// client that cancels many calls at once would lose its connection, and the other calls on it.
const GIVEN_UP_MAX: usize = 4096;
/// `h2` charges each buffered DATA frame up to 256 bytes, and closes the connection beyond this budget. Its default allows about 2,100
/// frames. This allows a whole window of 12-byte frames, so that flow control slows a burst of lease renewals or watch requests first.
const DATA_FRAME_BUDGET_BYTES: usize = (1 << 20) / 12 * 256;
/// The gRPC message prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;
/// Approximate memory used by a partly received call, whatever its content.
const BEGUN_BYTES: usize = 4 << 10;
/// Larger messages take the slow path.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

type Lasting = Pin<Box<dyn Future<Output = ()>>>;

/// State shared by all calls on a connection.
pub(super) struct Calls {
    clients: Rc<Clients>,
    front: Front,
    event_loop: EventLoop,
    /// Cancelled to close the connection after its calls in flight.
    closing: CancellationToken,
    /// Long-lived streams. Polling them here lets simultaneous responses share one write.
    lasting: RefCell<FuturesUnordered<Lasting>>,
    /// Set if the client should move to another node when this one leaves. Administration and health checks are meant for this node.
    drain_guard: RefCell<Option<DrainGuard>>,
}

/// Serves a connection until it ends.
pub(super) async fn serve(stream: Stream, calls: Calls) -> Result<(), h2::Error> {
    let calls = Rc::new(calls);
    let (inbound, socket) = Inbound::new(stream);
    let mut connection = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(GIVEN_UP_MAX)
        .data_frame_budget(DATA_FRAME_BUDGET_BYTES)
        .handshake::<_, Bytes>(inbound)
        .await?;
    let mut ticket = Ticket::default();
    let mut liveness = Liveness::new(connection.ping_pong());
    let drain = &calls.clients.api.info().drain;
    let mut closing = task::seldom(calls.closing.cancelled());
    let mut expired = task::seldom(drain.expired(calls.front.opened_at));
    let (mut is_closing, mut is_expired) = (false, false);
    poll_fn(|context| {
        loop {
            // Backpressure: under overload the socket is not read, so waiting clients cost nothing.
            if calls.event_loop.poll_room(&mut ticket, context).is_pending() {
                return Poll::Pending;
            }
            while let Poll::Ready(Some(())) = calls.lasting.borrow_mut().poll_next_unpin(context) {}
            match connection.poll_accept(context) {
                Poll::Ready(Some(Ok((request, respond)))) => {
                    take(&calls, request, respond, context);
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

/// A unary gRPC method.
#[derive(Clone, Copy)]
enum Called {
    Kv(Method),
    Etcd(etcd::Method),
}

/// The kinds of call that the fast path serves.
enum Usual {
    Call(Called),
    /// An etcd lease keep-alive stream.
    Renewals,
}

/// Classifies a request; `None` if it must take the slow path.
fn usual(front: &Front, request: &Request<RecvStream>) -> Option<Usual> {
    let headers = request.headers();
    let is_usual = front.refused_above.is_none()
        && front.shown != Shown::Plaintext
        && request.method() == http::Method::POST
        && headers.get(CONTENT_TYPE).is_some_and(|t| t.as_bytes().starts_with(b"application/grpc"))
        && !headers.contains_key("grpc-encoding");
    let path = request.uri().path();
    if !is_usual {
        return None;
    } else if let Some(method) = Method::at(path) {
        return Some(Usual::Call(Called::Kv(method)));
    } else if !front.etcd.has_fast_path() {
        return None;
    }
    if path == etcd::RENEWALS {
        return Some(Usual::Renewals);
    }
    etcd::Method::at(path).map(|method| Usual::Call(Called::Etcd(method)))
}

fn take(
    calls: &Rc<Calls>,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    context: &mut Context<'_>,
) {
    let usual = usual(&calls.front, &request);
    calls.note_path(request.uri().path());
    let (head, mut body) = request.into_parts();
    let mut request = Request::from_parts(head, ());
    calls.front.shown.introduce(&mut request);
    let method = match usual {
        Some(Usual::Call(method)) => method,
        Some(Usual::Renewals) => return calls.renew(&request, body, respond),
        None => return calls.relay(request, Bytes::new(), body, respond),
    };
    let mut coming = Coming::default();
    if let Poll::Ready(came) = coming.poll(&mut body, context) {
        return calls.answer(method, request, came, body, respond);
    }
    // Only the headers have arrived. The message counts against the memory budget until it is complete.
    let calls = Rc::clone(calls);
    let lease = calls.front.share.lease();
    if let Err(report) = lease.grow(BEGUN_BYTES) {
        return calls.responder(respond).refuse(report);
    }
    coming.lease = Some(lease);
    task::spawn_local(async move {
        let came = poll_fn(|context| coming.poll(&mut body, context)).await;
        calls.answer(method, request, came, body, respond);
    });
}

impl Calls {
    pub(super) fn new(
        clients: Rc<Clients>,
        front: Front,
        event_loop: EventLoop,
        closing: CancellationToken,
    ) -> Calls {
        Calls {
            clients,
            front,
            event_loop,
            closing,
            lasting: RefCell::default(),
            drain_guard: RefCell::default(),
        }
    }

    /// Decides from a call whether draining applies to the connection.
    fn note_path(&self, path: &str) {
        let guard = &mut *self.drain_guard.borrow_mut();
        if path == "/kvnode.v1.Cluster/Leave" {
            // Its client repeats the call on this connection until the handover is complete.
            *guard = None;
        } else if guard.is_none() && !path.starts_with("/kvnode.v1.Cluster/") && !path.starts_with("/grpc.") {
            *guard = Some(self.clients.api.info().drain.guard());
        }
    }

    fn answer(
        &self,
        method: Called,
        request: Request<()>,
        came: Came,
        body: RecvStream,
        respond: SendResponse<Bytes>,
    ) {
        let message = match came {
            Came::Message(message) => message,
            Came::Unusual(first) => return self.relay(request, first, body, respond),
            Came::TooMuch(report) => {
                return self.responder(respond).refuse(report);
            }
        };
        let api = &self.clients.api;
        let parent = if api.info().is_tracing { parent_in(request.headers()) } else { None };
        let within = deadline::of(request.headers());
        let responder = self.responder(respond);
        let (headers, extensions) = (request.headers(), request.extensions());
        let asked = |caller| Asked { caller, parent, within };
        match method {
            Called::Kv(method) => match api.info().access.caller(headers, extensions) {
                Ok(caller) => {
                    api.answer_directly(&self.event_loop, method, message, asked(caller), responder);
                }
                Err(report) => responder.refuse(report),
            },
            Called::Etcd(method) => match self.front.etcd.caller(headers, extensions) {
                Ok(caller) => {
                    let etcd = &self.front.etcd;
                    etcd.answer_directly(&self.event_loop, method, message, asked(caller), responder);
                }
                Err(status) => responder.send_status(status),
            },
        }
    }

    fn renew(&self, request: &Request<()>, body: RecvStream, respond: SendResponse<Bytes>) {
        let etcd = Arc::clone(&self.front.etcd);
        match etcd.caller(request.headers(), request.extensions()) {
            Ok(caller) => {
                let (event_loop, in_use) = (self.event_loop.clone(), self.front.share.of_call());
                let requires_leader = etcd::requires_leader(request.headers());
                task::spawn_local(async move {
                    etcd.renew_directly(event_loop, caller, requires_leader, body, respond).await;
                    drop(in_use);
                });
            }
            Err(status) => self.responder(respond).send_status(status),
        }
    }

    fn responder(&self, respond: SendResponse<Bytes>) -> Responder {
        Responder::new(respond, self.clients.runtime.clone(), self.front.share.of_call())
    }

    /// Passes a call to the slow path.
    fn relay(&self, request: Request<()>, first: Bytes, rest: RecvStream, respond: SendResponse<Bytes>) {
        let lease = self.front.share.lease();
        if let Err(report) = lease.grow(BEGUN_BYTES) {
            return self.responder(respond).refuse(report);
        }
        let body = ClientBody::http2(Received::new(&request, first, rest), lease);
        let request = request.map(|()| body);
        let runtime = &self.clients.runtime;
        if request.uri().path() == etcd::WATCHES {
            let answer = relay::answer_from(runtime.clone(), self.front.clone(), request, respond);
            self.lasting.borrow_mut().push(Box::pin(answer));
        } else {
            task::spawn_on(runtime, relay::answer(self.front.clone(), request, respond));
        }
    }
}

/// The result of reading a call's message.
enum Came {
    /// The complete message.
    Message(Bytes),
    /// The fast path cannot handle it. Holds the bytes read so far.
    Unusual(Bytes),
    /// The memory budget is exhausted.
    TooMuch(Report),
}

/// Reassembles a message from DATA frames.
#[derive(Default)]
struct Coming {
    bytes: Bytes,
    lease: Option<Lease>,
}

impl Coming {
    fn poll(&mut self, body: &mut RecvStream, context: &mut Context<'_>) -> Poll<Came> {
        loop {
            let Some(Ok(data)) = ready!(body.poll_data(context)) else {
                // The body ended early. The slow path reports the error.
                return Poll::Ready(Came::Unusual(core::mem::take(&mut self.bytes)));
            };
            // Fails only if the call was cancelled.
            let _ = body.flow_control().release_capacity(data.len());
            if let Some(Err(report)) = self.lease.as_ref().map(|lease| lease.grow(data.len())) {
                return Poll::Ready(Came::TooMuch(report));
            }
            if self.bytes.is_empty() {
                self.bytes = data;
            } else {
                let mut joined = BytesMut::with_capacity(self.bytes.len() + data.len());
                joined.extend_from_slice(&self.bytes);
                joined.extend_from_slice(&data);
                self.bytes = joined.freeze();
            }
            let Some((&[flag, a, b, c, d], rest)) = self.bytes.split_first_chunk::<PREFIX_BYTES>() else {
                continue;
            };
            let size = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
            if flag != 0 || size > MESSAGE_BYTES_MAX || rest.len() > size {
                return Poll::Ready(Came::Unusual(core::mem::take(&mut self.bytes)));
            }
            if rest.len() == size {
                return Poll::Ready(Came::Message(self.bytes.split_off(PREFIX_BYTES)));
            }
        }
    }
}
