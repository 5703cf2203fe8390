//! The HTTP/1.1 fast path for JSON-RPC, on the event loop's thread.
//!
//! A typical call is a small POST that arrives at once. It costs one read and one write, and builds no header
//! map. At the first request of any other kind, the connection and its unanswered bytes move to [`Router`]
//! permanently.
//!
//! Invariants:
//! 1. The fast path rejects nothing: [`Router`] detects and reports every invalid request.
//! 2. Calls are answered in order, each before the next one starts.

mod head;
mod shared_socket;

use super::stream::Stream;
use super::{Clients, Front, HALF_CLOSED_MAX, HEAD_TIMEOUT};
use crate::buffer::rewind;
use crate::event_loop::{EventLoop, Ticket};
use crate::jsonrpc::{JsonRpc, Replied, Taken};
use crate::memory_budget::{Lease, Share};
use crate::task::wake_filter;
use bytes::{Buf, BytesMut};
use core::cell::Cell;
use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;
use dht::Request;
use head::Head;
use httparse::Status;
use shared_socket::{Left, Line};
use ring::Time;
use scalaris::fast_path::Simple;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// Limits on a fast-path request: header count, head size and body size.
const HEADERS_MAX: usize = 32;
const HEAD_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 64 << 10;
/// The whole request must arrive within this time.
const COMING_MAX: Duration = Duration::from_secs(1);
/// Buffer space for one read.
const READ_BYTES: usize = 4 << 10;

/// State shared by all calls on a connection.
pub(super) struct Posts<'a> {
    pub(super) clients: &'a Clients,
    pub(super) front: &'a Front,
    pub(super) event_loop: &'a EventLoop,
    /// Cancelled to close the connection after the call in flight.
    pub(super) closing: &'a CancellationToken,
}

/// A fast-path request whose head has been parsed.
struct Post {
    head: Head,
    head_bytes: usize,
    /// The JSON-RPC handler with the caller's permissions.
    pages: Arc<JsonRpc>,
    /// Marks the connection as busy, and counts the body against the memory budget.
    held: (Share, Option<Lease>),
}

/// A connection and its received but unanswered bytes.
struct Reader {
    line: Rc<Line>,
    came: BytesMut,
    /// The last request head, raw and parsed. The next one is usually identical.
    known: (Vec<u8>, Option<Head>),
    /// Runs from the moment the client closed its sending side.
    half_closed: Option<Pin<Box<Sleep>>>,
}

impl Reader {
    /// Reads more; false if there is no more.
    fn poll_more(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        rewind(&mut self.came);
        self.came.reserve(READ_BYTES / 2);
        let mut stream = self.line.stream.borrow_mut();
        pin!(stream.read_buf(&mut self.came)).poll(context).map(|read| read.is_ok_and(|read| read > 0))
    }

    /// Reads more of a partly received request; `None` on timeout or end of file.
    async fn rest(&mut self, until: &mut Option<Instant>) -> Option<()> {
        let until = *until.get_or_insert_with(|| Instant::now() + COMING_MAX);
        timeout_at(until, poll_fn(|context| self.poll_more(context))).await.ok()?.then_some(())
    }

    /// Whether the client closed its sending side so long ago that it no longer gets its response.
    fn is_gone(&mut self, context: &mut Context<'_>) -> bool {
        if self.half_closed.is_none() && self.came.is_empty() && self.poll_more(context) == Poll::Ready(false)
        {
            self.half_closed = Some(Box::pin(sleep(HALF_CLOSED_MAX)));
        }
        self.half_closed.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready())
    }

    /// Waits for the core's reply and returns the remaining work; `None` if the client disconnects first. If
    /// the task `may_park` and no work remains, it learns that only when something else wakes it.
    async fn replied(&mut self, mut may_rest: bool) -> Option<Left> {
        poll_fn(|context| {
            let left = self.line.left.take();
            if left.is_some() || self.is_gone(context) {
                return Poll::Ready(left);
            }
            // Input that arrives before the reply must be handled after it, so the task cannot park then.
            let awaits_more = self.came.is_empty() && self.half_closed.is_none();
            self.line.rests.set(core::mem::take(&mut may_rest) && awaits_more);
            Poll::Pending
        })
        .await
    }

    /// Awaits a response; `None` if the client disconnects first.
    async fn answered(&mut self, answer: impl Future<Output = String>) -> Option<String> {
        let mut answer = pin!(answer);
        poll_fn(|context| match answer.as_mut().poll(context) {
            Poll::Pending if self.is_gone(context) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
        })
        .await
    }

    /// Returns the stream, with the unanswered bytes pushed back.
    fn into_stream(self) -> Stream {
        let line = Rc::into_inner(self.line).expect("callbacks hold only weak references");
        line.stream.into_inner().unread(self.came)
    }
}

impl Posts<'_> {
    /// Serves a connection until it ends, or returns it at the first request that needs the slow path.
    pub(super) async fn serve(self, stream: Stream) -> io::Result<Option<Stream>> {
        let (line, came) = (Rc::new(Line::new(stream).await), BytesMut::with_capacity(READ_BYTES));
        let mut reader = Reader { line, came, known: (Vec::new(), None), half_closed: None };
        let used_at = Cell::new(self.event_loop.now());
        let (mut ending, mut is_ending) = (seldom(self.ending(&used_at)), false);
        let mut poll_ending = |context: &mut Context<'_>| {
            is_ending = is_ending || pin!(&mut ending).poll(context).is_ready();
            is_ending
        };
        loop {
            let next = |context: &mut Context<'_>| {
                if !reader.came.is_empty() {
                    return Poll::Ready(true);
                }
                let has_more = reader.poll_more(context);
                if has_more.is_pending() && poll_ending(context) { Poll::Ready(false) } else { has_more }
            };
            if !poll_fn(next).await {
                break;
            }
            let Some(mut post) = self.whole(&mut reader).await else { return Ok(Some(reader.into_stream())) };
            used_at.set(self.event_loop.lately());
            // Backpressure: under overload, clients wait here at little cost.
            self.event_loop.room(&mut Ticket::default()).await;
            post.head.is_last |= poll_fn(|context| Poll::Ready(poll_ending(context))).await;
            post.head.is_last |= self.clients.api.info().drain.has_expired(self.front.opened_at);
            if !self.answer(&mut reader, post, &used_at).await? {
                break;
            }
        }
        reader.into_stream().shutdown().await.map(|()| None)
    }

    /// Completes when the connection must close or has been idle too long.
    async fn ending(&self, used_at: &Cell<Time>) {
        let silence = async {
            while let Some(left) = HEAD_TIMEOUT.checked_sub(self.event_loop.now().since(used_at.get())) {
                sleep(left.max(Duration::from_millis(1))).await;
            }
        };
        self.closing.run_until_cancelled(silence).await;
    }

    /// Answers a complete request. Returns whether the connection stays open.
    async fn answer(&self, reader: &mut Reader, post: Post, used_at: &Cell<Time>) -> io::Result<bool> {
        let (head, head_bytes, runtime) = (post.head, post.head_bytes, &self.clients.runtime);
        let end = head_bytes + head.body_bytes;
        let taken = post.pages.take(runtime, head.page, head.kind, &reader.came[head_bytes..end]);
        reader.came.advance(end);
        let keep = |bytes| self.front.share.reserve(bytes).map_err(|full| io::Error::other(full.message));
        let answer = match taken {
            Taken::Other(answer) => {
                // Refresh the clock, so that parsing time counts against the iteration's budget.
                used_at.set(self.event_loop.now());
                let _held = post.held;
                reader.answered(answer).await
            }
            Taken::Simple(call, request) => {
                self.ask(&reader.line, post, call, request);
                match reader.replied(!head.is_last).await {
                    None => None,
                    Some(Left::Nothing) => return Ok(true),
                    Some(Left::Bytes(bytes)) => {
                        let _kept = keep(bytes.len())?;
                        return reader.line.write(&bytes).await.map(|()| true);
                    }
                    Some(Left::All(all)) => {
                        let (_in_use, (pages, replied)) = (self.front.share.of_call(), *all);
                        reader.answered(Box::pin(pages.told(runtime, replied))).await
                    }
                }
            }
        };
        let Some(answer) = answer else { return Ok(false) };
        let _kept = keep(answer.len())?;
        let is_last = head.is_last || self.closing.is_cancelled();
        reader.line.answer(self.event_loop.now(), answer.as_bytes(), is_last).await?;
        used_at.set(self.event_loop.lately());
        Ok(!is_last)
    }

    /// Submits a request to the core. The reply goes to the shared socket.
    fn ask(&self, line: &Rc<Line>, post: Post, call: Simple, request: Request) {
        let (line, Post { pages, held, .. }) = (Rc::downgrade(line), post);
        self.event_loop.ask_timed(request, move |reply, began, now| {
            drop(held);
            if let Some(line) = line.upgrade() {
                line.on_reply(now, pages, Replied { call, reply, took: now.since(began) });
            }
        });
    }

    /// Reads until the current request is complete; `None` if it needs the slow path.
    async fn whole(&self, reader: &mut Reader) -> Option<Post> {
        let mut until = None;
        let post = loop {
            match self.begun(reader)? {
                Status::Complete(post) => break post,
                Status::Partial => reader.rest(&mut until).await?,
            }
        };
        while reader.came.len() < post.head_bytes + post.head.body_bytes {
            reader.rest(&mut until).await?;
        }
        Some(post)
    }

    /// Parses the head of the current request; `None` if it needs the slow path.
    fn begun(&self, reader: &mut Reader) -> Option<Status<Post>> {
        let Reader { came, known: (known_bytes, known), .. } = reader;
        // With authentication on, the same credentials may have lost their permissions.
        let repeated = known.filter(|_| came.starts_with(known_bytes)).zip(self.front.scalaris_for_all());
        let (head, pages) = if let Some(repeated) = repeated {
            repeated
        } else {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut request = httparse::Request::new(&mut headers);
            let Status::Complete(head_bytes) = request.parse(came).ok()? else {
                return (came.len() < HEAD_BYTES_MAX).then_some(Status::Partial);
            };
            let most = BODY_BYTES_MAX.min(self.clients.api.info().jsonrpc_bytes_max);
            let head =
                Head::of(&request).filter(|head| head.body_bytes <= most && head_bytes <= HEAD_BYTES_MAX)?;
            came[..head_bytes].clone_into(known_bytes);
            (*known.insert(head), self.front.scalaris_for(request.headers)?)
        };
        let held = (self.front.share.of_call(), self.front.share.reserve(head.body_bytes).ok()?);
        Some(Status::Complete(Post { head, head_bytes: known_bytes.len(), pages, held }))
    }
}
