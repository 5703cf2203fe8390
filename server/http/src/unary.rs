//! gRPC calls that are answered on the connection's thread: directly on their HTTP/2 stream, or *packed* into
//! a stream that they share with other calls (`call_stream`).
//!
//! The memory for a response is reserved in the call's account from an estimate, before the response is
//! built. It stays charged until the connection has sent the response.

use crate::BoxError;
use crate::deadline::with_deadline;
use crate::outbox::ResultSlot;
use bytes::Bytes;
use core::future::poll_fn;
use core::task::{Context, Poll, Waker};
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
use runtime::budget::{Account, Class, Grant};
use runtime::event_loop::{CoreHandle, DeadlineExpired};
use runtime::{offload, task};
use service::error::deadline_exceeded;
use telemetry::traces::TraceParent;
use tokio::runtime::Handle;
use tonic::Status;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const OK: HeaderValue = HeaderValue::from_static("0");

/// A gRPC call on the fast path.
pub struct FastCall<'a, B> {
    /// Submits requests.
    pub core: &'a CoreHandle,
    /// The path, headers and client certificate.
    pub request: &'a Request<()>,
    /// The encoded message of a unary call, without its frame prefix, or the bytes of a stream.
    pub body: B,
    /// Sends the response.
    pub responder: Responder,
}

/// Where a response goes.
enum Destination {
    /// The call has a stream of its own.
    Stream(SendResponse<Bytes>),
    /// It shares one with other calls.
    Packed(ResultSlot),
}

/// Sends the response to one call.
pub struct Responder {
    destination: Destination,
    /// The runtime on which large responses are built.
    runtime: Handle,
    account: Account,
    /// The memory for the response.
    grant: Grant,
    /// The client's trace span.
    pub parent: Option<TraceParent>,
    /// The client's timeout.
    pub timeout: Option<Duration>,
    /// Translates the status of [`Responder::refuse`], for a protocol whose clients cannot read kvnode's
    /// outcome.
    pub translate_refusal: fn(Status) -> Status,
}

impl Responder {
    pub(super) fn new(respond: SendResponse<Bytes>, runtime: Handle, account: Account) -> Responder {
        Responder::with(Destination::Stream(respond), runtime, account)
    }

    pub(super) fn packed(slot: ResultSlot, runtime: Handle, account: Account) -> Responder {
        Responder::with(Destination::Packed(slot), runtime, account)
    }

    fn with(destination: Destination, runtime: Handle, account: Account) -> Responder {
        let grant = account.grant(Class::Responses);
        Responder {
            destination,
            runtime,
            grant,
            account,
            parent: None,
            timeout: None,
            translate_refusal: core::convert::identity,
        }
    }

    /// The account of the call.
    #[inline]
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Submits an authorized request. `answer` gets the reply, unless the client's deadline passes.
    pub fn submit(
        self,
        core: &CoreHandle,
        request: messages::Request,
        answer: impl FnOnce(Reply, Responder) + 'static,
    ) {
        let (account, parent, timeout) = (self.account.clone(), self.parent, self.timeout);
        let done = move |reply| match reply {
            Ok(reply) => answer(reply, self),
            Err(DeadlineExpired) => self.send_status(deadline_exceeded(timeout.unwrap_or_default()).into()),
        };
        core.submit(&account, request, parent, timeout, Box::new(done));
    }

    /// Reserves `value_bytes`, and sends a framed message that `encode` builds on another thread. `encode`
    /// may resize the grant.
    pub fn encode_and_send(
        mut self,
        value_bytes: usize,
        encode: impl FnOnce(&mut Grant) -> Result<Bytes, Status> + Send + 'static,
    ) {
        if let Err(report) = self.grant.resize(value_bytes) {
            return self.refuse(report);
        }
        let (account, runtime) = (self.account.clone(), self.runtime.clone());
        let send: Box<dyn FnOnce() + Send> = Box::new(move || match encode(&mut self.grant) {
            Ok(message) => self.send_parts([message]),
            Err(status) => self.send_status(status),
        });
        task::spawn(async move { offload::convert(&account, &runtime, send).await });
    }

    /// Reserves `value_bytes`, then builds and sends a response. An expensive one is built on another thread.
    /// If the reservation fails, the call is refused and nothing is built.
    pub fn build_and_send<T: Message, E: Into<Status>>(
        self,
        is_expensive: bool,
        value_bytes: usize,
        make: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) {
        let account = is_expensive.then(|| self.account.clone());
        self.frame_and_send(is_expensive, value_bytes, move || {
            // The values exist twice until the message is encoded.
            let _encoding = account.as_ref().map(|account| account.force(Class::Responses, value_bytes));
            let message = make().map_err(E::into)?;
            // If memory is short, freed memory returns to the system before the encoding takes more.
            account.iter().for_each(Account::trim_before_copying);
            Ok(framed(&message))
        });
    }

    /// Like [`Responder::build_and_send`], for a caller that encodes and frames the message itself.
    pub fn frame_and_send(
        mut self,
        is_expensive: bool,
        value_bytes: usize,
        make: impl FnOnce() -> Result<Bytes, Status> + Send + 'static,
    ) {
        if is_expensive {
            return self.encode_and_send(value_bytes, |_| make());
        }
        match self.grant.resize(value_bytes).map(|()| make()) {
            Ok(Ok(message)) => self.send_parts([message]),
            Ok(Err(status)) => self.send_status(status),
            Err(report) => self.refuse(report),
        }
    }

    /// Sends a small message.
    pub fn send_message<T: Message>(self, message: &T) {
        self.send_parts([framed(message)]);
    }

    /// Sends a message that consists of several buffers. It is charged until the client has read the last.
    pub fn send_parts<const N: usize>(mut self, mut parts: [Bytes; N]) {
        // The call is answered, so the account releases all that it holds for the call, except grants.
        self.account.settle();
        let bytes = parts.iter().map(Bytes::len).sum();
        if self.grant.bytes() >= bytes / 2 {
            // The estimate was about right and was granted, so a response that is built already is not
            // refused.
            self.grant.force(bytes);
        } else if let Err(report) = self.grant.resize(bytes) {
            return self.refuse(report);
        }
        let mut respond = match self.destination {
            Destination::Stream(respond) => respond,
            Destination::Packed(slot) => return slot.send_parts(&mut parts, Some(self.grant)),
        };
        if let Some(last) = parts.iter_mut().rfind(|part| !part.is_empty()) {
            *last = self.grant.attach_to(core::mem::take(last));
        }
        // This fails only if the client has disconnected.
        let _ = send_head(&mut respond).and_then(|mut stream| {
            parts.into_iter().try_for_each(|part| stream.send_data(part, false))?;
            stream.send_trailers(ok_trailers())
        });
    }

    /// Responds with an error.
    pub fn refuse(self, report: Diagnostic) {
        let status = (self.translate_refusal)(ApiError::from(report).into());
        self.send_status(status);
    }

    /// Awaits `work` off the connection's thread, and passes its result to `answer`, unless the client
    /// cancels the call.
    pub fn answer_after<T>(
        mut self,
        work: impl Future<Output = T> + Send + 'static,
        answer: impl FnOnce(T, Responder) + Send + 'static,
    ) {
        task::spawn_on(&self.runtime.clone(), async move {
            tokio::select! {
                result = work => answer(result, self),
                // Any reset counts, and so does a closed connection.
                () = poll_fn(|context| match &mut self.destination {
                    Destination::Stream(respond) => respond.poll_reset(context).map(drop),
                    // A packed call has no stream of its own that the client could reset.
                    Destination::Packed(_) => Poll::Pending,
                }) => {}
            }
        });
    }

    /// Runs the handler of a call on this thread, and on a blocking thread once it has much to convert. The
    /// handler must start no task, and end by itself.
    pub fn run_here<T: Message>(self, handler: impl Future<Output = Result<T, Status>> + Send + 'static) {
        let account = self.account.clone();
        // The timeout can only extend the node's own limit on the call's wait for slots, so zero has no
        // effect.
        account.set_deadline(self.timeout.unwrap_or_default());
        let call = Box::pin(async move {
            let response = handler.await?;
            account.trim_before_copying();
            Ok(framed(&response))
        });
        let (account, runtime) = (self.account.clone(), self.runtime.clone());
        let call = offload::run_call(account, runtime, offload::INLINE_PARSE_BYTES_MAX, call);
        task::spawn_local(async move {
            match with_deadline(self.timeout, async { Ok(call.await) }).await {
                Ok(Ok(message)) => self.send_parts([message]),
                Ok(Err(status)) => self.send_status(status),
                Err(late) => self.send_status(late.into()),
            }
        });
    }

    /// Begins a response of several messages. The caller must charge each of them to the account. This fails
    /// for a packed call, which has only one result.
    pub fn into_stream(self) -> Result<SendStream<Bytes>, h2::Error> {
        self.into_stream_with(HeaderMap::new())
    }

    /// Like [`Responder::into_stream`], with further headers.
    pub(crate) fn into_stream_with(self, headers: HeaderMap) -> Result<SendStream<Bytes>, h2::Error> {
        match self.destination {
            Destination::Stream(mut respond) => send_head_with(&mut respond, headers),
            Destination::Packed(_) => Err(h2::Reason::INTERNAL_ERROR.into()),
        }
    }

    /// Ends the call with a status.
    pub fn send_status(self, status: Status) {
        match self.destination {
            Destination::Stream(mut respond) => drop(respond.send_response(status.into_http(), true)),
            Destination::Packed(mut slot) => slot.send_status(&status),
        }
    }
}

/// The trailers of a call that has succeeded.
#[inline]
pub fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(STATUS, OK);
    trailers
}

fn send_head(respond: &mut SendResponse<Bytes>) -> Result<SendStream<Bytes>, h2::Error> {
    send_head_with(respond, HeaderMap::new())
}

fn send_head_with(
    respond: &mut SendResponse<Bytes>,
    headers: HeaderMap,
) -> Result<SendStream<Bytes>, h2::Error> {
    let mut head = Response::new(());
    *head.headers_mut() = headers;
    head.headers_mut().insert(CONTENT_TYPE, GRPC);
    respond.send_response(head, false)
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
