//! The HTTP/1.1 fast path for JSON-RPC, on the connection's thread.
//!
//! A typical call is a small POST that arrives at once. It costs one read and one write, and builds no header
//! map. At the first request of any other kind, the connection and its unanswered bytes move permanently to
//! the *slow path*, which is the client port's general HTTP server.
//!
//! Each connection has one task. While the core works on a call, that task can *park*: it waits only for the
//! next request, and the core's callback writes the response (`shared_socket`).
//!
//! Invariants:
//! 1. The fast path rejects nothing: the slow path detects and reports every invalid request.
//! 2. Calls are answered in order, each before the next one starts.

mod head;
mod shared_socket;

use crate::fast_path::FastPathCall;
use crate::server::Server;
use crate::server::endpoint::{CompletedCall, JsonRpcDispatch, closing_refusal};
use auth::Caller;
use bytes::{Buf, BytesMut};
use core::cell::Cell;
use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;
use head::RequestHead;
use http_server::protocol::ClientConnection;
use http_server::stream::ClientStream;
use http_server::{HALF_CLOSED_MAX, HEAD_TIMEOUT};
use httparse::Status;
use messages::Request;
use ring::Time;
use runtime::budget::{Account, Class};
use runtime::buffer::rewind;
use runtime::event_loop::{AdmissionTicket, CoreHandle};
use runtime::task::poll_when_woken;
use shared_socket::{RemainingWork, SharedSocket};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, timeout_at};

/// Limits on a fast-path request: header count, head size and body size.
const HEADERS_MAX: usize = 32;
const HEAD_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 64 << 10;
/// The whole request must arrive within this time.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Buffer space for one read.
const READ_BYTES: usize = 4 << 10;

/// State shared by all calls on a connection.
pub(super) struct JsonRpcConnection<'a> {
    pub(super) endpoint: &'a Arc<Server>,
    pub(super) http: &'a ClientConnection,
    pub(super) core: &'a CoreHandle,
}

/// A fast-path request whose head has been parsed.
struct FastRequest {
    head: RequestHead,
    head_bytes: usize,
    caller: Caller,
    account: Account,
}

/// A connection and its received but unanswered bytes.
struct Reader {
    socket: Rc<SharedSocket>,
    buffer: BytesMut,
    /// The last request head, raw and parsed. The next one is usually identical.
    cached_head: (Vec<u8>, Option<RequestHead>),
    /// Runs from the moment the client closed its sending side.
    half_closed: Option<Pin<Box<Sleep>>>,
}

impl Reader {
    /// Reads more bytes into the buffer. Returns false at the end of the stream, or after an error.
    fn poll_more(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        rewind(&mut self.buffer);
        self.buffer.reserve(READ_BYTES / 2);
        let mut stream = self.socket.stream.borrow_mut();
        pin!(stream.read_buf(&mut self.buffer)).poll(context).map(|read| read.is_ok_and(|read| read > 0))
    }

    /// Reads more of a partly received request; `None` on timeout or end of file. The first call sets
    /// `until`, the deadline for the whole request.
    async fn read_more(&mut self, until: &mut Option<Instant>) -> Option<()> {
        let until = *until.get_or_insert_with(|| Instant::now() + READ_TIMEOUT);
        timeout_at(until, poll_fn(|context| self.poll_more(context))).await.ok()?.then_some(())
    }

    /// Whether the client closed its sending side so long ago that it no longer gets its response.
    fn is_gone(&mut self, context: &mut Context<'_>) -> bool {
        // Only a read shows that the client has closed. None is tried while further bytes are already
        // waiting.
        if self.half_closed.is_none()
            && self.buffer.is_empty()
            && self.poll_more(context) == Poll::Ready(false)
        {
            self.half_closed = Some(Box::pin(sleep(HALF_CLOSED_MAX)));
        }
        self.half_closed.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready())
    }

    /// Waits for the core's reply and returns the remaining work; `None` if the client disconnects first. If
    /// the task `may_park` and the callback sends the whole response, this returns only when something else
    /// wakes the task, such as the next request.
    async fn replied(&mut self, mut may_park: bool) -> Option<RemainingWork> {
        poll_fn(|context| {
            let left = self.socket.remaining.take();
            if left.is_some() || self.is_gone(context) {
                return Poll::Ready(left);
            }
            // Input that arrives before the reply must be handled after it, so the task cannot park then.
            let awaits_more = self.buffer.is_empty() && self.half_closed.is_none();
            self.socket.is_parked.set(core::mem::take(&mut may_park) && awaits_more);
            Poll::Pending
        })
        .await
    }

    /// Awaits a response; `None` if the client disconnects first.
    async fn answered<T>(&mut self, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = pin!(answer);
        poll_fn(|context| match answer.as_mut().poll(context) {
            Poll::Pending if self.is_gone(context) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
        })
        .await
    }

    /// Returns the stream, with the unanswered bytes pushed back.
    fn into_stream(self) -> ClientStream {
        let socket = Rc::into_inner(self.socket).expect("callbacks hold only weak references");
        socket.stream.into_inner().unread(self.buffer)
    }
}

impl JsonRpcConnection<'_> {
    /// Serves a connection until it ends, or returns it at the first request that needs the slow path.
    pub(super) async fn serve(self, stream: ClientStream) -> io::Result<Option<ClientStream>> {
        let (socket, buffer) =
            (Rc::new(SharedSocket::new(stream).await), BytesMut::with_capacity(READ_BYTES));
        let mut reader = Reader { socket, buffer, cached_head: (Vec::new(), None), half_closed: None };
        let used_at = Cell::new(self.core.now());
        let (mut ending, mut is_ending) = (poll_when_woken(self.should_close(&used_at)), false);
        let mut poll_ending = |context: &mut Context<'_>| {
            is_ending = is_ending || pin!(&mut ending).poll(context).is_ready();
            is_ending
        };
        loop {
            // This yields true once there are bytes of a request, and false if the connection is to end.
            let next = |context: &mut Context<'_>| {
                if !reader.buffer.is_empty() {
                    return Poll::Ready(true);
                }
                let has_more = reader.poll_more(context);
                if has_more.is_pending() && poll_ending(context) { Poll::Ready(false) } else { has_more }
            };
            if !poll_fn(next).await {
                break;
            }
            let Some(mut post) = self.read_request(&mut reader).await else {
                return Ok(Some(reader.into_stream()));
            };
            used_at.set(self.core.cached_now());
            // Backpressure: under overload, clients wait here at little cost.
            self.core.wait_for_admission(&mut AdmissionTicket::default()).await;
            // The connection closes after this response if it has been told to, or if its client should
            // reconnect.
            post.head.is_last |= poll_fn(|context| Poll::Ready(poll_ending(context))).await;
            post.head.is_last |= self.endpoint.info().drain.has_expired(self.http.opened_at);
            if !self.answer(&mut reader, post, &used_at).await? {
                break;
            }
        }
        reader.into_stream().shutdown().await.map(|()| None)
    }

    /// Completes when the connection must close or has been idle too long.
    async fn should_close(&self, used_at: &Cell<Time>) {
        let silence = async {
            while let Some(left) = HEAD_TIMEOUT.checked_sub(self.core.now().since(used_at.get())) {
                sleep(left.max(Duration::from_millis(1))).await;
            }
        };
        self.http.closing.run_until_cancelled(silence).await;
    }

    /// Answers a complete request. Returns whether the connection stays open.
    async fn answer(&self, reader: &mut Reader, post: FastRequest, used_at: &Cell<Time>) -> io::Result<bool> {
        let (head, head_bytes, runtime) = (post.head, post.head_bytes, &self.http.runtime);
        let end = head_bytes + head.body_bytes;
        let taken = self.endpoint.dispatch(
            runtime,
            (&post.account, &post.caller),
            head.page,
            head.kind,
            &reader.buffer[head_bytes..end],
        );
        reader.buffer.advance(end);
        let (answer, account) = match taken {
            JsonRpcDispatch::General(answer) => {
                // Refresh the clock, so that parsing time counts against the iteration's budget.
                used_at.set(self.core.now());
                (reader.answered(answer).await.map(Ok), post.account)
            }
            JsonRpcDispatch::FastPath(call, request) => {
                self.submit(&reader.socket, post.account, call, request);
                // The call's account ends with the reply, because this task may stay parked after that. Any
                // remaining work gets a new account. The task must not park after the last request, since it
                // then has to close the connection.
                let resume = || self.begin_call(&post.caller);
                match reader.replied(!head.is_last).await {
                    None => return Ok(false),
                    // The callback has sent the whole response.
                    Some(RemainingWork::Nothing) => return Ok(true),
                    // The callback has built the response, but could not send all of it.
                    Some(RemainingWork::Bytes(bytes)) => {
                        let _unsent = resume()
                            .reserve(Class::Responses, bytes.len())
                            .map_err(|full| io::Error::other(full.message))?;
                        return reader.socket.write(&bytes).await.map(|()| true);
                    }
                    // The callback has left the building of the response to this task.
                    Some(RemainingWork::All(all)) => {
                        let (account, (server, replied)) = (resume(), *all);
                        (
                            reader
                                .answered(Box::pin(server.build_response(runtime, &account, replied)))
                                .await,
                            account,
                        )
                    }
                }
            }
        };
        // From here on, only the response counts against the memory budget.
        account.settle();
        let answer = match answer.map(|answer| account.attach(answer?.into())) {
            None => return Ok(false),
            Some(Ok(answer)) => answer,
            Some(Err(report)) => {
                return reader.socket.write(closing_refusal(&report).as_bytes()).await.map(|()| false);
            }
        };
        let is_last = head.is_last || self.http.closing.is_cancelled();
        reader.socket.answer(self.core.now(), &answer, is_last).await?;
        used_at.set(self.core.cached_now());
        Ok(!is_last)
    }

    /// Submits a request to the core. The reply goes to the shared socket.
    fn submit(&self, socket: &Rc<SharedSocket>, account: Account, call: FastPathCall, request: Request) {
        // `held` keeps the account open until the reply.
        let (socket, pages, held) = (Rc::downgrade(socket), Arc::clone(self.endpoint), account.clone());
        self.core.submit_timed(&account, request, move |reply, began, now| {
            drop(held);
            if let Some(socket) = socket.upgrade() {
                socket.on_reply(now, pages, CompletedCall { call, reply, took: now.since(began) });
            }
        });
    }

    /// Reads until the current request is complete; `None` if it needs the slow path.
    async fn read_request(&self, reader: &mut Reader) -> Option<FastRequest> {
        let mut until = None;
        let post = loop {
            match self.parse_head(reader)? {
                Status::Complete(post) => break post,
                Status::Partial => reader.read_more(&mut until).await?,
            }
        };
        while reader.buffer.len() < post.head_bytes + post.head.body_bytes {
            reader.read_more(&mut until).await?;
        }
        Some(post)
    }

    /// The caller of a request. It needs no CSRF check, because a request with a browser's headers takes the
    /// slow path. `None` if authentication fails.
    fn caller(&self, headers: &[httparse::Header<'_>]) -> Option<Caller> {
        if !self.endpoint.info().access.has_users() {
            return Some(Caller::UNAUTHENTICATED);
        }
        let request = headers.iter().fold(http::Request::builder(), |r, h| r.header(h.name, h.value));
        let mut request = request.body(()).ok()?;
        self.http.identity.attach_to(&mut request);
        self.endpoint.info().access.authenticate(request.headers(), request.extensions()).ok()
    }

    fn begin_call(&self, caller: &Caller) -> Account {
        let account = self.http.accounts.begin_call();
        account.charge_to_user(caller);
        account.charge_to_plain_keys();
        account
    }

    /// Parses the head of the current request; `None` if it needs the slow path.
    fn parse_head(&self, reader: &mut Reader) -> Option<Status<FastRequest>> {
        let Reader { buffer, cached_head: (known_bytes, known), .. } = reader;
        // A head that equals the last one is not parsed again. With authentication on it is, because the same
        // credentials may have lost their permissions.
        let repeated =
            known.filter(|_| buffer.starts_with(known_bytes) && !self.endpoint.info().access.has_users());
        let (head, caller) = if let Some(head) = repeated {
            (head, Caller::UNAUTHENTICATED)
        } else {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut request = httparse::Request::new(&mut headers);
            let Status::Complete(head_bytes) = request.parse(buffer).ok()? else {
                return (buffer.len() < HEAD_BYTES_MAX).then_some(Status::Partial);
            };
            let most = BODY_BYTES_MAX.min(self.endpoint.info().settings.jsonrpc_bytes_max);
            let head = RequestHead::of(&request)
                .filter(|head| head.body_bytes <= most && head_bytes <= HEAD_BYTES_MAX)?;
            buffer[..head_bytes].clone_into(known_bytes);
            (*known.insert(head), self.caller(request.headers)?)
        };
        let account = self.begin_call(&caller);
        let caller = account.assign_to(caller);
        // A small body is not counted. If there is no memory for a larger one, the slow path takes over.
        if head.body_bytes > Class::Requests.free_bytes() {
            account.hold(Class::Requests, head.body_bytes).ok()?;
        }
        Some(Status::Complete(FastRequest { head, head_bytes: known_bytes.len(), caller, account }))
    }
}
