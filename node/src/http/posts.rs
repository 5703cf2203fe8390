//! Connections of JSON-RPC, on the thread of the event loop.
//!
//! A usual call is a short POST that comes at once. It costs one read and one write, and no map of headers. At the first request
//! that is anything else the connection goes to [`Front`] for good, with all that is unanswered.
//!
//! Keeps:
//! 1. Nothing is refused here: whatever is wrong with a request is found, and said, by [`Front`].
//! 2. Calls are answered in their order, each before the next is begun.

mod head;
mod line;

use super::stream::Stream;
use super::{Clients, Front, HALF_CLOSED_MAX, HEAD_TIMEOUT};
use crate::buffer::rewind;
use crate::event_loop::{EventLoop, Ticket};
use crate::jsonrpc::{JsonRpc, Replied, Taken};
use crate::room::{Lease, Share};
use crate::task::seldom;
use bytes::{Buf, BytesMut};
use core::cell::Cell;
use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;
use dht::Request;
use head::Head;
use httparse::Status;
use line::{Left, Line};
use ring::Time;
use scalaris::simple::Simple;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// A usual call has no more headers, no longer head, and no longer body.
const HEADERS_MAX: usize = 32;
const HEAD_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 64 << 10;
/// All of it comes within this.
const COMING_MAX: Duration = Duration::from_secs(1);
/// Room for one read.
const READ_BYTES: usize = 4 << 10;

/// What all calls of a connection are taken with.
pub(super) struct Posts<'a> {
    pub(super) clients: &'a Clients,
    pub(super) front: &'a Front,
    pub(super) event_loop: &'a EventLoop,
    /// Tells that the connection is to end after its open call.
    pub(super) closing: &'a CancellationToken,
}

/// A usual call, of which the head has come.
struct Post {
    head: Head,
    head_bytes: usize,
    /// The pages for its caller.
    pages: Arc<JsonRpc>,
    /// Its connection is in use, and its body counts towards the node's memory.
    held: (Share, Option<Lease>),
}

/// A connection, and what came on it and is not answered.
struct Reader {
    line: Rc<Line>,
    came: BytesMut,
    /// The latest head, as it came and as it was read: the next one is mostly the same.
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

    /// Reads more of a call that has begun; none if that takes too long.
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

    /// What is left of the open call when it has its reply; none if the client goes before. Where the task `may_rest` and nothing
    /// is left, that is heard only when something else wakes it.
    async fn replied(&mut self, mut may_rest: bool) -> Option<Left> {
        poll_fn(|context| {
            let left = self.line.left.take();
            if left.is_some() || self.is_gone(context) {
                return Poll::Ready(left);
            }
            // Whatever wakes it before the reply has to be looked at after it.
            let awaits_more = self.came.is_empty() && self.half_closed.is_none();
            self.line.rests.set(core::mem::take(&mut may_rest) && awaits_more);
            Poll::Pending
        })
        .await
    }

    /// Awaits an answer; none if the client goes before.
    async fn answered(&mut self, answer: impl Future<Output = String>) -> Option<String> {
        let mut answer = pin!(answer);
        poll_fn(|context| match answer.as_mut().poll(context) {
            Poll::Pending if self.is_gone(context) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
        })
        .await
    }

    /// The stream, which gives what is unanswered again.
    fn into_stream(self) -> Stream {
        let line = Rc::into_inner(self.line).expect("calls hold their line weakly");
        line.stream.into_inner().unread(self.came)
    }
}

impl Posts<'_> {
    /// Serves a connection until it ends, or gives it back at its first unusual request.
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
            // Under overload clients wait where they cost little.
            self.event_loop.room(&mut Ticket::default()).await;
            post.head.is_last |= poll_fn(|context| Poll::Ready(poll_ending(context))).await;
            post.head.is_last |= self.clients.api.info().drain.has_expired(self.front.opened_at);
            if !self.answer(&mut reader, post, &used_at).await? {
                break;
            }
        }
        reader.into_stream().shutdown().await.map(|()| None)
    }

    /// Done when the connection is to close, or was not used for long.
    async fn ending(&self, used_at: &Cell<Time>) {
        let silence = async {
            while let Some(left) = HEAD_TIMEOUT.checked_sub(self.event_loop.now().since(used_at.get())) {
                sleep(left.max(Duration::from_millis(1))).await;
            }
        };
        self.closing.run_until_cancelled(silence).await;
    }

    /// Answers a call that is whole, and tells whether another may follow.
    async fn answer(&self, reader: &mut Reader, post: Post, used_at: &Cell<Time>) -> io::Result<bool> {
        let (head, head_bytes, runtime) = (post.head, post.head_bytes, &self.clients.runtime);
        let end = head_bytes + head.body_bytes;
        let taken = post.pages.take(runtime, head.page, head.kind, &reader.came[head_bytes..end]);
        reader.came.advance(end);
        let keep = |bytes| self.front.share.reserve(bytes).map_err(|full| io::Error::other(full.message));
        let answer = match taken {
            Taken::Other(answer) => {
                // The time that it took to read counts towards the turn.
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

    /// Asks the core, which replies to the line.
    fn ask(&self, line: &Rc<Line>, post: Post, call: Simple, request: Request) {
        let (line, Post { pages, held, .. }) = (Rc::downgrade(line), post);
        self.event_loop.ask_timed(request, move |reply, began, now| {
            drop(held);
            if let Some(line) = line.upgrade() {
                line.on_reply(now, pages, Replied { call, reply, took: now.since(began) });
            }
        });
    }

    /// Reads until the call that has begun is whole; none if it is no usual one.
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

    /// The call that has begun to come; none if it is no usual one.
    fn begun(&self, reader: &mut Reader) -> Option<Status<Post>> {
        let Reader { came, known: (known_bytes, known), .. } = reader;
        // Where there are users, the same head may have lost its rights.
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
