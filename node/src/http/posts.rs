//! Connections of JSON-RPC, on the thread of the event loop.
//!
//! A usual call is a short POST that comes at once. It costs one read and one write, and no map of headers. At the first request
//! that is anything else the connection goes to [`Front`] for good, with all that is unanswered.
//!
//! Keeps:
//! 1. Nothing is refused here: whatever is wrong with a request is found, and said, by [`Front`].
//! 2. Calls are answered in their order, each before the next is begun.

mod head;

use super::stream::Stream;
use super::{Clients, Front, HEAD_TIMEOUT};
use crate::event_loop::EventLoop;
use crate::jsonrpc::JsonRpc;
use crate::room::Lease;
use bytes::{Buf, BytesMut};
use core::future::{pending, poll_fn};
use core::pin::pin;
use core::time::Duration;
use head::{Head, Heads};
use httparse::Status;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};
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
    /// Its body counts towards the node's memory.
    lease: Lease,
}

/// A connection, and what came on it and is not answered.
struct Reader {
    stream: Stream,
    came: BytesMut,
}

impl Reader {
    /// Reads more; false if there is no more.
    async fn more(&mut self) -> bool {
        self.came.reserve(READ_BYTES / 2);
        self.stream.read_buf(&mut self.came).await.is_ok_and(|read| read > 0)
    }

    /// Reads more of a call that has begun; none if that takes too long.
    async fn rest(&mut self, until: &mut Option<Instant>) -> Option<()> {
        let until = *until.get_or_insert_with(|| Instant::now() + COMING_MAX);
        timeout_at(until, self.more()).await.ok()?.then_some(())
    }

    /// Done when the client has ended its side without asking for more: nothing else tells of the end of one that waits.
    async fn gone(&mut self) {
        if !self.came.is_empty() || self.more().await {
            pending().await
        }
    }
}

impl Posts<'_> {
    /// Serves a connection until it ends, or gives it back at its first unusual request.
    pub(super) async fn serve(self, stream: Stream) -> io::Result<Option<Stream>> {
        let mut reader = Reader { stream, came: BytesMut::with_capacity(READ_BYTES) };
        let mut heads = Heads::default();
        let (mut closing, mut silence) = (pin!(self.closing.cancelled()), pin!(sleep(HEAD_TIMEOUT)));
        loop {
            let goes_on = !reader.came.is_empty()
                || tokio::select! {
                    biased;
                    has_more = reader.more() => has_more,
                    () = &mut closing => false,
                    () = &mut silence => false,
                };
            if !goes_on {
                break;
            }
            let Some(Post { head, head_bytes, pages, lease }) = self.whole(&mut reader).await else {
                return Ok(Some(reader.stream.unread(reader.came)));
            };
            reader.came.advance(head_bytes);
            let body = reader.came.split_to(head.body_bytes).freeze();
            // Under overload clients wait where they cost little.
            poll_fn(|context| self.event_loop.poll_room(context)).await;
            let runtime = &self.clients.runtime;
            let answer = tokio::select! {
                biased;
                answer = pages.answer_here(self.event_loop, runtime, head.page, head.kind, body) => answer,
                () = reader.gone() => break,
            };
            drop(lease);
            let _kept =
                self.front.share.reserve(answer.len()).map_err(|full| io::Error::other(full.message))?;
            let is_last = head.is_last || self.closing.is_cancelled();
            for part in heads.answer(answer.as_bytes(), is_last) {
                reader.stream.write_all(part).await?;
            }
            reader.stream.flush().await?;
            if is_last {
                break;
            }
            silence.as_mut().reset(Instant::now() + HEAD_TIMEOUT);
        }
        reader.stream.shutdown().await.map(|()| None)
    }

    /// Reads until the call that has begun is whole; none if it is no usual one.
    async fn whole(&self, reader: &mut Reader) -> Option<Post> {
        let mut until = None;
        let post = loop {
            match self.begun(&reader.came)? {
                Status::Complete(post) => break post,
                Status::Partial => reader.rest(&mut until).await?,
            }
        };
        while reader.came.len() < post.head_bytes + post.head.body_bytes {
            reader.rest(&mut until).await?;
        }
        Some(post)
    }

    /// The call with which these bytes begin; none if it is no usual one.
    fn begun(&self, came: &[u8]) -> Option<Status<Post>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let Status::Complete(head_bytes) = request.parse(came).ok()? else {
            return (came.len() < HEAD_BYTES_MAX).then_some(Status::Partial);
        };
        let most = BODY_BYTES_MAX.min(self.clients.api.info().jsonrpc_bytes_max);
        let head = Head::of(&request).filter(|head| head.body_bytes <= most)?;
        let (pages, lease) = (self.front.scalaris_for(request.headers)?, self.front.share.lease());
        lease.grow(head.body_bytes).ok()?;
        Some(Status::Complete(Post { head, head_bytes, pages, lease }))
    }
}
