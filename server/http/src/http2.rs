//! HTTP/2 connections, served on the event loop's thread or on an IO thread.
//!
//! Fast path: a typical call's whole message arrives in one packet. It is read when the stream is accepted,
//! submitted to the core directly, and answered when the core replies, without a task or a channel. Large or
//! compressed messages, other services and anything irregular are *relayed* to the slow path: [`Router`], on
//! another runtime.
//!
//! A node that leaves its ring first *drains* its connections: it asks their clients to use another one.
//!
//! Invariants:
//! 1. `h2` holds at most one batch of received frames (`inbound`). Calls are accepted, and bodies copied out
//!    (`request_stream`), before it reads the next.
//! 2. Every call has an account in the memory budget until its response is sent.

use super::body::{BodyError, ClientBody, Source};
use super::call_stream::CallStream;
use super::inbound::Inbound;
use super::liveness::Liveness;
use super::request_stream::{RequestPump, RequestStream};
use super::router::{Router, uncounted_head_bytes};
use super::stream::ClientStream;
use super::{deadline, relay, repetition};
use crate::protocol::{Draining, FastPath, is_grpc};
use crate::unary::{FastCall, Responder};
use bytes::{Bytes, BytesMut};
use core::cell::RefCell;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use errors::Diagnostic;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::{HeaderName, Request, Response, StatusCode, Uri};
use proto::framing::{PREFIX_BYTES, Prefix};
use runtime::budget::{Account, Class};
use runtime::event_loop::{AdmissionTicket, CoreHandle};
use runtime::{offload, task};
use service::drain::DrainGuard;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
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
/// `h2` charges each small DATA frame up to 256 bytes until it is read, and closes the connection beyond this
/// budget. The frames of a call that has ended are never read, so they stay charged although they take no
/// memory. The budget therefore allows for a whole window of frames of 12 bytes, such as lease renewals.
const DATA_FRAME_BUDGET_BYTES: usize = (1 << 20) / 12 * 256;
/// A stream with this much unsent data gets no more. `h2` needs about 300 bytes for each frame, however
/// small.
const UNSENT_BYTES_MAX: usize = 512;
/// Approximate memory used by a partly received call, whatever its content.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;
/// Larger messages take the slow path.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

type StreamingCall = Pin<Box<dyn Future<Output = ()>>>;

/// State shared by all calls on a connection.
struct Http2Connection {
    router: Arc<Router>,
    core: CoreHandle,
    /// The other end of the socket.
    peer: Option<SocketAddr>,
    /// Long-lived streams. Polling them here lets simultaneous responses share one write.
    streaming: RefCell<FuturesUnordered<StreamingCall>>,
    /// The tasks that copy the request bodies which are still arriving out of `h2`.
    pumps: RefCell<FuturesUnordered<RequestPump>>,
    /// Set once the connection carries a call that any node could answer, so that it is drained when this
    /// node leaves. Administration and health checks are meant for this node, and do not set it.
    drain_guard: RefCell<Option<DrainGuard>>,
    /// Cancelled when the client is asked to use another connection. It ends the streams of calls.
    closing: CancellationToken,
}

/// Serves a connection until it ends.
pub(super) async fn serve(
    stream: ClientStream,
    router: Arc<Router>,
    core: CoreHandle,
) -> Result<(), h2::Error> {
    let (streaming, pumps, drain_guard, closing) = Default::default();
    let peer = stream.transport().socket().peer_addr().ok();
    let calls = Rc::new(Http2Connection { router, core, peer, streaming, pumps, drain_guard, closing });
    // Calls that wait for their message share `calls`. Dropping the pumps ends that wait.
    let _pumps = ClearOnDrop(&calls.pumps);
    let (inbound, socket) = Inbound::new(stream);
    let mut connection = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        .data_frame_budget(DATA_FRAME_BUDGET_BYTES)
        .max_send_buffer_size(UNSENT_BYTES_MAX)
        .handshake::<_, Bytes>(inbound)
        .await?;
    let mut ticket = AdmissionTicket::default();
    let mut liveness = Liveness::new(connection.ping_pong());
    let drain = &calls.router.server.api.info().drain;
    let mut closing = task::poll_when_woken(calls.router.client.closing.cancelled());
    let mut expired = task::poll_when_woken(drain.expired(calls.router.client.opened_at));
    let (mut is_closing, mut is_expired) = (false, false);
    poll_fn(|context| {
        loop {
            run_ready(&mut calls.pumps.borrow_mut(), context);
            // Backpressure: under overload the socket is not read, so waiting clients cost nothing.
            if calls.core.poll_admission(&mut ticket, context).is_pending() {
                return Poll::Pending;
            }
            run_ready(&mut calls.streaming.borrow_mut(), context);
            match connection.poll_accept(context) {
                Poll::Ready(Some(Ok((request, respond)))) => {
                    accept_call(&calls, request, respond);
                    continue;
                }
                Poll::Ready(Some(Err(e))) => return Poll::Ready(Err(e)),
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending => calls.router.client.accounts.note_turn(context.waker()),
            }
            // A shutdown begins if draining has reached this connection and applies to it, if the connection
            // holds unused memory that others lack, or if the listener asks for it.
            if !is_closing {
                is_expired = is_expired || Pin::new(&mut expired).poll(context).is_ready();
                let is_drained = is_expired && (calls.drain_guard.borrow().is_some() || drain.is_exiting());
                is_closing = is_drained
                    || calls.router.client.accounts.is_wasteful()
                    || Pin::new(&mut closing).poll(context).is_ready();
                if is_closing {
                    calls.closing.cancel();
                }
            }
            // True means that the shutdown has made a step, for which `h2` has to be polled again.
            if is_closing && liveness.shut_down(&mut connection, &socket, context) {
                continue;
            }
            // If reading has paused, the loop goes on with the next batch. Otherwise it waits here, and ends
            // the connection if `liveness` finds that the client is gone.
            if !socket.next_batch() && !ready!(liveness.poll(&connection, &socket, context)) {
                return Poll::Ready(Ok(()));
            }
        }
    })
    .await
}

struct ClearOnDrop<'a>(&'a RefCell<FuturesUnordered<RequestPump>>);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().clear();
    }
}

/// Most connections have no such tasks, and polling an empty set takes several atomic operations.
fn run_ready(tasks: &mut FuturesUnordered<impl Future<Output = ()>>, context: &mut Context<'_>) {
    while !tasks.is_empty() && tasks.poll_next_unpin(context).is_ready() {}
}

/// The fast path of a request and the index of its protocol; `None` if it must take the slow path.
fn fast_path_of(router: &Router, request: &Request<RecvStream>) -> Option<(usize, FastPath)> {
    // Only the router handles these cases: a connection that is over the limit or not accepted, a compressed
    // message, a ticket that has to be used up, and a request for another ring.
    let is_eligible = router.client.over_limit.is_none()
        && router.client.identity.is_accepted()
        && request.method() == http::Method::POST
        && is_grpc(request)
        && !request.headers().contains_key(&ENCODING)
        && !repetition::has_ticket(request.headers())
        && !router.is_for_other_ring(request);
    if !is_eligible {
        return None;
    }
    let path = request.uri().path();
    router.server.protocols.iter().enumerate().find_map(|(i, protocol)| Some((i, protocol.fast_path(path)?)))
}

/// A call without its body.
struct Call {
    request: Request<()>,
    respond: SendResponse<Bytes>,
    account: Account,
}

/// Serves a new stream: at once if it has a fast path and its message has arrived, after waiting for the rest
/// of a small message, or else on the slow path.
fn accept_call(calls: &Rc<Http2Connection>, request: Request<RecvStream>, respond: SendResponse<Bytes>) {
    let fast_path = fast_path_of(&calls.router, &request);
    let (head, mut body) = request.into_parts();
    let mut request = Request::from_parts(head, ());
    calls.router.client.identity.attach_to(&mut request);
    let mut call = Call { request, respond, account: calls.router.client.accounts.begin_call() };
    if let Err(report) = calls.router.client.accounts.admit_calls() {
        return calls.refuse(call, report);
    }
    let mut reader = MessageReader::default();
    if let Some((protocol, fast_path)) = fast_path {
        calls.note_draining(Draining::Move);
        match fast_path {
            FastPath::Stream => return calls.serve_stream(protocol, call, body),
            FastPath::Calls => return calls.serve_calls(protocol, call, body),
            FastPath::Unary => {}
        }
        if let Some(message) =
            reader.read_arrived(&mut body, &|message| calls.declines(protocol, &call, message))
        {
            return calls.serve_unary(protocol, call, message);
        }
        // The call will hold memory while it waits for its message, so its tenant has to be known first.
        calls.router.server.protocols[protocol].identify(&call.request, &call.account);
    }
    if let Err(report) = call.account.hold(Class::Waiters, CALL_OVERHEAD_BYTES) {
        return calls.refuse(call, report);
    }
    detach_uri(call.request.uri_mut());
    let mut body = calls.buffer(body, &call.account);
    let Some((protocol, _)) = fast_path.filter(|_| !reader.is_irregular()) else {
        return calls.relay(call, reader.bytes.freeze(), body);
    };
    let calls = Rc::clone(calls);
    task::spawn_local(async move {
        let read =
            reader.read_rest(&mut body, &call, &|message| calls.declines(protocol, &call, message)).await;
        match read {
            Ok(Some(message)) => calls.serve_unary(protocol, call, message),
            Ok(None) => calls.relay(call, reader.bytes.freeze(), body),
            Err(error) => calls.responder(call.respond, call.account).send_status(error.into()),
        }
    });
}

/// Copies a URI, which would otherwise keep the connection's whole read buffer in memory.
fn detach_uri(uri: &mut Uri) {
    if let Ok(copy) = Uri::try_from(uri.to_string()) {
        *uri = copy;
    }
}

impl Http2Connection {
    /// Decides from a call whether draining applies to the connection.
    fn note_draining(&self, draining: Draining) {
        let guard = &mut *self.drain_guard.borrow_mut();
        match draining {
            Draining::Move if guard.is_none() => *guard = Some(self.router.server.api.info().drain.guard()),
            Draining::Keep => *guard = None,
            Draining::Move | Draining::Ignore => {}
        }
    }

    /// Moves a body out of `h2`, now and as it arrives.
    fn buffer(&self, body: RecvStream, account: &Account) -> RequestStream {
        let (body, pump) = RequestStream::new(body, account);
        self.pumps.borrow_mut().extend(pump);
        body
    }

    fn declines(&self, protocol: usize, call: &Call, message: &[u8]) -> bool {
        self.router.server.protocols[protocol].declines(&call.request, message)
    }

    fn serve_unary(&self, protocol: usize, Call { request, respond, account }: Call, body: Bytes) {
        let (server, mut responder) = (&self.router.server, self.responder(respond, account));
        responder.timeout = deadline::from_headers(request.headers());
        if server.api.info().is_tracing() {
            responder.parent = parent_from_headers(request.headers());
        }
        let call = FastCall { core: &self.core, request: &request, body, responder };
        server.protocols[protocol].serve_unary(call);
    }

    /// Hands the whole HTTP/2 stream to the protocol.
    fn serve_stream(&self, protocol: usize, Call { request, respond, account }: Call, body: RecvStream) {
        let (body, responder) = (self.buffer(body, &account), self.responder(respond, account));
        let call = FastCall { core: &self.core, request: &request, body, responder };
        self.router.server.protocols[protocol].serve_stream(call);
    }

    /// Serves one HTTP/2 stream that carries many unary calls.
    fn serve_calls(&self, protocol: usize, Call { mut request, respond, account }: Call, body: RecvStream) {
        detach_uri(request.uri_mut());
        let (body, responder) = (self.buffer(body, &account), self.responder(respond, account.clone()));
        let stream = CallStream::new(Arc::clone(&self.router), self.core.clone(), protocol, request, account);
        task::spawn_local(stream.serve(body, responder, self.peer, self.closing.clone()));
    }

    fn responder(&self, respond: SendResponse<Bytes>, account: Account) -> Responder {
        Responder::new(respond, self.router.server.runtime.clone(), account)
    }

    /// Refuses a call with headers alone, which do not wait for flow control.
    fn refuse(&self, Call { request, mut respond, account }: Call, report: Diagnostic) {
        if is_grpc(&request) {
            return self.responder(respond, account).refuse(report);
        }
        let mut response = Response::new(());
        *response.status_mut() =
            StatusCode::from_u16(report.code.http).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        // This fails only if the client has disconnected.
        let _ = respond.send_response(response, true);
    }

    /// Passes a call to the slow path. `first` is the part of its body that was read already.
    fn relay(&self, call: Call, first: Bytes, rest: RequestStream) {
        let Call { request, respond, account } = call;
        let (_, route) = self.router.find(request.uri().path());
        self.note_draining(route.draining);
        let request = ClientBody::wrap(request.map(|()| Source::Http2(first, rest)), account);
        let (router, is_head) = (Arc::clone(&self.router), request.method() == http::Method::HEAD);
        let answer = Box::pin(async move { router.answer(request).await });
        if route.is_cheap_stream {
            // Only the handler runs on the other runtime.
            let answer = Box::pin(offload::join(self.router.client.runtime.spawn(answer)));
            self.streaming.borrow_mut().push(Box::pin(relay::deliver(answer, false, respond)));
        } else {
            task::spawn_on(&self.router.client.runtime, relay::deliver(answer, is_head, respond));
        }
    }
}

/// Reassembles the message of a unary call from DATA frames.
#[derive(Default)]
struct MessageReader {
    bytes: BytesMut,
}

/// Whether a complete message needs the slow path.
type Declines<'a> = &'a dyn Fn(&[u8]) -> bool;

/// How much of a fast-path message some bytes are.
#[derive(PartialEq, Eq)]
enum Progress {
    Partial,
    Complete,
    /// The message is compressed or large, or another follows it.
    Irregular,
}

fn progress(bytes: &[u8]) -> Progress {
    let Some(Prefix { is_compressed, message_bytes }) = Prefix::peek(bytes) else { return Progress::Partial };
    let arrived_bytes = bytes.len() - PREFIX_BYTES;
    if is_compressed || message_bytes > MESSAGE_BYTES_MAX || arrived_bytes > message_bytes {
        Progress::Irregular
    } else if arrived_bytes == message_bytes {
        Progress::Complete
    } else {
        Progress::Partial
    }
}

impl MessageReader {
    /// Whether the call needs the slow path. That includes a complete message, which stays in the reader only
    /// if its protocol has declined it.
    fn is_irregular(&self) -> bool {
        progress(&self.bytes) != Progress::Partial
    }

    /// Returns the message if `data` completes it.
    fn push(&mut self, mut data: Bytes, declines: Declines<'_>) -> Option<Bytes> {
        let is_taken =
            |bytes: &[u8]| progress(bytes) == Progress::Complete && !declines(&bytes[PREFIX_BYTES..]);
        if self.bytes.is_empty() && is_taken(&data) {
            return Some(data.split_off(PREFIX_BYTES));
        }
        self.bytes.extend_from_slice(&data);
        is_taken(&self.bytes).then(|| self.bytes.split_off(PREFIX_BYTES).freeze())
    }

    /// Reads the frames that arrived together with the headers.
    fn read_arrived(&mut self, body: &mut RecvStream, declines: Declines<'_>) -> Option<Bytes> {
        while !self.is_irregular()
            && let Poll::Ready(Some(Ok(data))) = body.poll_data(&mut Context::from_waker(Waker::noop()))
        {
            // Fails only if the call was cancelled.
            let _ = body.flow_control().release_capacity(data.len());
            if let Some(message) = self.push(data, declines) {
                return Some(message);
            }
        }
        None
    }

    /// Waits for the message. `None` if the call needs the slow path, which also reports a body that ends
    /// early.
    async fn read_rest(
        &mut self,
        body: &mut RequestStream,
        call: &Call,
        declines: Declines<'_>,
    ) -> Result<Option<Bytes>, BodyError> {
        let (mut grant, head_bytes) =
            (call.account.grant(Class::Requests), uncounted_head_bytes(&call.request));
        while !self.is_irregular() {
            grant.resize(head_bytes + self.bytes.len()).map_err(BodyError::OverBudget)?;
            let Some(data) = body.data().await else { break };
            if let Some(message) = self.push(data?, declines) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }
}
