//! `kvnode.v1.Calls/Exchange`: a client's unary calls, packed into one stream.
//!
//! Each call gets an account of its own in the memory budget, and is then served by the code that serves a
//! single call: its protocol's fast path, or the [`Router`], which is the *slow path*. Each result goes
//! through a *slot* into the stream's *outbox*, from which results are sent in any order.
//!
//! The calls are numbered in their order, and a call is *taken* once the node has promised it a result. When
//! the stream begins to end, the node sends the *count* of the taken calls, and the client sends the others
//! again on a new stream.
//!
//! Invariants:
//! 1. No call waits for another. A stream that cannot take a call ends instead.
//! 2. Calls are taken in their order, and none after the count was sent. So the end of a stream leaves no
//!    outcome unknown.
//! 3. The credentials are checked again for each message.
//!
//! Source: `proto/kvnode/v1/calls.proto`.

use crate::body::{BodyError, ClientBody, Source};
use crate::outbox::{Message, Outbox, ResultSlot};
use crate::protocol::{PackedCall, Packing};
use crate::repetition;
use crate::request_stream::RequestStream;
use crate::router::{Router, uncounted_head_bytes};
use crate::unary::{Responder, wait_for_capacity};
use auth::Caller;
use bytes::{Bytes, BytesMut};
use core::cell::Cell;
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use futures_util::future::{Either, select};
use h2::SendStream;
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::BodyExt;
use proto::codec::malformed;
use proto::error::ApiError;
use proto::framing::{PREFIX_BYTES, Prefix, put_prefix, take_message};
use proto::packed::{self, Call, OPEN_CALLS_MAX, REQUEST_BYTES_MAX};
use runtime::budget::{Account, Class};
use runtime::event_loop::{AdmissionTicket, CoreHandle};
use runtime::task;
use std::net::SocketAddr;
use std::sync::Arc;
use telemetry::traces::parent_from_text;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::{Code, Status};

/// How long a stream takes calls. The client's next stream then passes through its load balancer again.
const LIFETIME: Duration = Duration::from_secs(10);
/// How long the client has to close its side. Until then, ending the response would reset the stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// So many calls are submitted before the stream waits again for the event loop to admit more.
const CALLS_PER_ADMISSION: usize = 64;
/// The first so many bytes of a large message contain all fields of its call except the request itself.
const HEAD_BYTES: usize = 1 << 10;
/// The headers that describe one call, so that those of the stream do not apply.
const CALL_HEADERS: [&str; 4] = ["grpc-timeout", "traceparent", "content-length", proto::TICKET_HEADER];

/// The state of one stream.
pub(crate) struct CallStream {
    router: Arc<Router>,
    core: CoreHandle,
    /// The index of the protocol that serves the calls.
    protocol: usize,
    /// The head of the stream's request, from which each call takes its headers and credentials.
    head: Request<()>,
    account: Account,
    outbox: Arc<Outbox>,
    /// Cancels the calls on the slow path when the stream is gone.
    gone: CancellationToken,
    taken: Cell<u64>,
    /// How many calls have had all of their result sent.
    answered: Cell<u64>,
    takes_calls: Cell<bool>,
}

/// Why a stream takes no more calls.
enum End {
    /// The client may send further calls on another stream.
    Orderly,
    /// The buffer has the start of a message of this size. Its call needs the rest of the body.
    LargeCall(usize),
    Malformed(Status),
    /// The client has reset the stream.
    Broken,
}

/// The reading side of a stream.
struct Requests {
    body: RequestStream,
    /// The start of the next message.
    buffer: BytesMut,
}

impl Requests {
    async fn read_more(&mut self) -> Result<(), End> {
        match self.body.data().await {
            Some(Ok(data)) if self.buffer.is_empty() => self.buffer = data.into(),
            Some(Ok(data)) => self.buffer.extend_from_slice(&data),
            None | Some(Err(BodyError::OverBudget(_))) => return Err(End::Orderly),
            Some(Err(_)) => return Err(End::Broken),
        }
        Ok(())
    }
}

impl CallStream {
    pub(crate) fn new(
        router: Arc<Router>,
        core: CoreHandle,
        protocol: usize,
        mut head: Request<()>,
        account: Account,
    ) -> CallStream {
        for name in CALL_HEADERS {
            head.headers_mut().remove(name);
        }
        let (outbox, gone, taken, answered) = Default::default();
        let takes_calls = Cell::new(true);
        CallStream { router, core, protocol, head, account, outbox, gone, taken, answered, takes_calls }
    }

    /// Serves the stream. It takes no more calls after `closing`, with which its connection is asked to end.
    pub(crate) async fn serve(
        self,
        body: RequestStream,
        responder: Responder,
        peer: Option<SocketAddr>,
        closing: CancellationToken,
    ) {
        let admitted = self.account.log_in(self.authenticate());
        let _waiter =
            match admitted.and_then(|_| self.account.reserve_waiter(uncounted_head_bytes(&self.head))) {
                Ok(waiter) => waiter,
                Err(report) => return responder.refuse(report),
            };
        let _gone = self.gone.clone().drop_guard();
        let mut expired = task::poll_when_woken(async {
            select(pin!(sleep(LIFETIME)), pin!(closing.cancelled())).await;
        });
        let mut requests = Requests { body, buffer: BytesMut::new() };
        // The response begins only after the first bytes of the request. That shows the client that no proxy
        // holds its messages back until the stream ends.
        if !matches!(select(pin!(requests.read_more()), &mut expired).await, Either::Left((Ok(()), _))) {
            return responder.send_status(Status::ok(""));
        }
        let mut headers = HeaderMap::new();
        if peer.is_some_and(|peer| repetition::is_direct_from(peer, self.head.headers())) {
            repetition::mark_direct(&mut headers);
        }
        let Ok(mut responses) = responder.into_stream_with(headers) else { return };
        // An empty message tells the client that the stream is open.
        if responses.send_data(Message::new().into_framed(), false).is_err() {
            return;
        }
        // The sender is polled after the reader, so it notices when that stops taking calls.
        let ended = tokio::try_join!(biased; self.read(requests, expired), self.send_results(&mut responses));
        let mut trailers = HeaderMap::new();
        if ended.is_ok_and(|(status, ())| status.add_header(&mut trailers).is_ok()) {
            // This fails only if the client has disconnected.
            _ = responses.send_trailers(trailers);
        }
    }

    fn authenticate(&self) -> Result<Caller, Diagnostic> {
        self.router.server.api.info().access.authenticate(self.head.headers(), self.head.extensions())
    }

    /// The caller, if a single call would still be served for it (invariant 3). Otherwise the stream ends,
    /// and the client gets the error when it opens the next.
    fn caller(&self) -> Option<Caller> {
        if self.router.is_for_other_ring(&self.head) { None } else { self.authenticate().ok() }
    }

    /// Takes calls until the stream ends, and returns its status. Fails if the client has gone.
    async fn read(&self, mut requests: Requests, expired: impl Future + Unpin) -> Result<Status, ()> {
        let end = match select(expired, pin!(self.take_calls(&mut requests))).await {
            Either::Left(_) => End::Orderly,
            Either::Right((end, _)) => end,
        };
        self.takes_calls.set(false);
        let status = match end {
            End::Broken => return Err(()),
            End::Orderly => Status::ok(""),
            End::Malformed(status) => status,
            End::LargeCall(message_bytes) => return Ok(self.take_large_call(requests, message_bytes)),
        };
        let Requests { mut body, buffer } = requests;
        drop(buffer);
        _ = timeout(CLOSE_TIMEOUT, async { while let Some(Ok(_)) = body.data().await {} }).await;
        Ok(status)
    }

    /// Reads messages and takes their calls, and returns why it has stopped. The memory for a message is
    /// reserved before the rest of it is read, and the stream ends if there is none.
    async fn take_calls(&self, requests: &mut Requests) -> End {
        let (mut ticket, mut grant) = (AdmissionTicket::default(), self.account.grant(Class::Requests));
        loop {
            let prefix = Prefix::peek(&requests.buffer);
            let message_bytes = prefix.map_or(0, |prefix| prefix.message_bytes);
            if prefix.is_some_and(|prefix| prefix.is_compressed) {
                return End::Malformed(Status::unimplemented("compressed messages are not supported"));
            } else if message_bytes > REQUEST_BYTES_MAX && requests.buffer.len() >= HEAD_BYTES {
                return End::LargeCall(message_bytes);
            }
            let reserve = || grant.resize(message_bytes.min(REQUEST_BYTES_MAX));
            let step = if let Some(message) = take_message(&mut requests.buffer) {
                self.take_message(&message, &mut ticket).await
            } else if self.account.with_room(reserve).await.is_err() {
                Err(End::Orderly)
            } else {
                if requests.buffer.is_empty() {
                    // An idle stream keeps no buffer.
                    requests.buffer = BytesMut::new();
                }
                requests.read_more().await
            };
            if let Err(end) = step {
                return end;
            }
        }
    }

    async fn take_message(&self, message: &Bytes, ticket: &mut AdmissionTicket) -> Result<(), End> {
        let mut rest = &message[..];
        while !rest.is_empty() {
            poll_fn(|context| self.core.poll_admission(ticket, context)).await;
            let caller = self.caller().ok_or(End::Orderly)?;
            for _ in 0..CALLS_PER_ADMISSION {
                let call = packed::take_call(&mut rest).map_err(|e| End::Malformed(malformed(&e)))?;
                let Some(call) = call else { break };
                self.take_call(&caller, call, message)?;
            }
        }
        Ok(())
    }

    fn next_slot(&self, account: &Account) -> ResultSlot {
        let number = self.taken.replace(self.taken.get() + 1);
        ResultSlot::new(&self.outbox, number, account.grant(Class::Responses))
    }

    /// Takes one call, and starts to serve it. Fails if the stream has to end instead (invariant 1).
    fn take_call(&self, caller: &Caller, call: Call<'_>, message: &Bytes) -> Result<(), End> {
        let (server, accounts) = (&self.router.server, &self.router.client.accounts);
        let account = accounts.begin_call();
        let admitted = accounts.admit_calls();
        let is_full =
            usize::try_from(self.taken.get() - self.answered.get()).is_ok_and(|n| n >= OPEN_CALLS_MAX);
        // A call without memory usually gets a refusal. But refusals take memory too if the client does not
        // read them, so the stream then ends.
        if is_full || admitted.is_err() && self.outbox.has_backlog() {
            return Err(End::Orderly);
        }
        let (mut slot, protocol) = (self.next_slot(&account), &server.protocols[self.protocol]);
        if let Err(report) = admitted {
            slot.send_status(&ApiError::from(report).into());
            return Ok(());
        }
        match protocol.packing(call.method, Some(call.request)) {
            Packing::Fast => {
                let caller = account.assign_to(caller.clone());
                let mut responder = Responder::packed(slot, server.runtime.clone(), account);
                responder.timeout =
                    (call.timeout_ms > 0).then(|| Duration::from_millis(call.timeout_ms.into()));
                if !call.traceparent.is_empty() && server.api.info().is_tracing() {
                    responder.parent = parent_from_text(call.traceparent);
                }
                let (core, path, message) = (&self.core, call.method, message.slice_ref(call.request));
                let headers = self.head.headers();
                protocol.serve_packed(PackedCall { core, path, headers, caller, message, responder });
            }
            Packing::Slow => self.relay(call, 0, RequestStream::ended(&account), account, slot),
            Packing::Unsupported => slot.send_status(&unsupported(call.method)),
        }
        Ok(())
    }

    /// Passes the rest of the body to the slow path, which pays for it and checks its size as it arrives.
    fn take_large_call(&self, Requests { body, buffer }: Requests, message_bytes: usize) -> Status {
        let start = &buffer[PREFIX_BYTES..];
        let missing_bytes = message_bytes.saturating_sub(start.len());
        let call = match packed::incomplete_call(start, missing_bytes) {
            Ok(call) => call,
            Err(error) => return malformed(&error),
        };
        if self.caller().is_some() {
            // The unread bytes of the body count to the stream's account.
            let (mut slot, account) = (self.next_slot(&self.account), self.account.clone());
            match self.router.server.protocols[self.protocol].packing(call.method, None) {
                Packing::Fast | Packing::Slow => self.relay(call, missing_bytes, body, account, slot),
                Packing::Unsupported => slot.send_status(&unsupported(call.method)),
            }
        }
        Status::ok("")
    }

    /// Passes a call to the slow path. `rest` has the `missing_bytes` of its request.
    fn relay(
        &self,
        call: Call<'_>,
        missing_bytes: usize,
        rest: RequestStream,
        account: Account,
        mut slot: ResultSlot,
    ) {
        let mut request = self.head.clone();
        match Uri::try_from(call.method) {
            Ok(uri) if uri.path() == call.method => *request.uri_mut() = uri,
            Ok(_) | Err(_) => return slot.send_status(&unsupported(call.method)),
        }
        // The header has room for eight digits, which are more than a day.
        let timeout = (call.timeout_ms > 0).then(|| format!("{}m", call.timeout_ms.min(99_999_999)));
        for (name, text) in
            [("grpc-timeout", timeout.as_deref().unwrap_or("")), ("traceparent", call.traceparent)]
        {
            if !text.is_empty()
                && let Ok(value) = HeaderValue::from_str(text)
            {
                request.headers_mut().insert(name, value);
            }
        }
        let queued = match account.reserve(Class::Requests, call.request.len()) {
            Ok(grant) => grant,
            Err(report) => return slot.send_status(&ApiError::from(report).into()),
        };
        let mut first = Vec::with_capacity(PREFIX_BYTES + call.request.len());
        put_prefix(&mut first, call.request.len() + missing_bytes);
        first.extend_from_slice(call.request);
        let request = ClientBody::wrap(request.map(|()| Source::Http2(first.into(), rest)), account);
        let (router, gone) = (Arc::clone(&self.router), self.gone.clone());
        task::spawn_on(&self.router.client.runtime, async move {
            // From here on, the body pays for the request.
            drop(queued);
            let answer = async {
                let Ok(response) = router.answer(request).await;
                read_response(response).await
            };
            match gone.run_until_cancelled(answer).await {
                Some(Ok(mut parts)) => slot.send_parts(&mut parts, None),
                Some(Err(status)) => slot.send_status(&status),
                None => {}
            }
        });
    }

    /// Sends results until the stream takes no more calls, and all have theirs. Fails if the client has gone.
    async fn send_results(&self, responses: &mut SendStream<Bytes>) -> Result<(), ()> {
        let mut has_sent_count = false;
        while !has_sent_count || self.answered.get() < self.taken.get() {
            poll_fn(|context| {
                // Once `read` has ended, the count is due at once, and only this loop can notice a reset.
                let has_ended = !self.takes_calls.get();
                if has_ended && !has_sent_count {
                    return Poll::Ready(Ok(()));
                } else if has_ended && responses.poll_reset(context).is_ready() {
                    return Poll::Ready(Err(()));
                }
                self.outbox.poll_ready(context).map(Ok)
            })
            .await?;
            // While the client does not read, the results stay in the outbox.
            wait_for_capacity(responses, 1).await.map_err(drop)?;
            let mut message = self.outbox.take();
            self.answered.set(self.answered.get() + u64::try_from(message.calls.len()).unwrap_or(0));
            if !has_sent_count && !self.takes_calls.get() {
                packed::put_taken(&mut message.bytes, self.taken.get());
                has_sent_count = true;
            }
            let capacity = message.bytes.capacity();
            let mut message = message.into_framed();
            if capacity > Class::Responses.free_bytes() {
                // The result of a write must not be lost, so the budget cannot refuse this.
                message = self.account.force(Class::Responses, capacity).attach_to(message);
            }
            responses.send_data(message, false).map_err(drop)?;
        }
        Ok(())
    }
}

fn unsupported(method: &str) -> Status {
    Status::unimplemented(format!("a stream of calls cannot carry \"{}\"", abbreviate(method)))
}

/// The framed message of a response on the slow path, or its error. The parts stay charged to their call.
async fn read_response(response: Response<Body>) -> Result<Vec<Bytes>, Status> {
    let (head, mut body) = response.into_parts();
    let (mut parts, mut status) = (Vec::new(), Status::from_header_map(&head.headers));
    while status.is_none()
        && let Some(frame) = body.frame().await
    {
        match frame?.into_data() {
            Ok(data) => parts.push(data),
            Err(frame) => status = frame.trailers_ref().and_then(Status::from_header_map),
        }
    }
    match status {
        Some(status) if status.code() != Code::Ok => Err(status),
        Some(_) | None => Ok(parts),
    }
}
