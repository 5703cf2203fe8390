//! The socket of a connection, shared by its task and whoever has the reply to its open call.
//!
//! A short reply is written where it comes, out of buffers that all connections use in turn. The task is not woken for that: it waits for
//! the next call already.
//!
//! Keeps:
//! 1. A reply is written here only while the task rests; all else is left to the task, which is woken.
//! 2. Nothing here waits: what the socket does not take at once is left, too.

use super::head::Heads;
use crate::http::stream::Stream;
use crate::jsonrpc::{JsonRpc, Replied};
use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use ring::Time;
use std::io;
use std::sync::Arc;
use tokio::io::AsyncWrite;

/// A longer value is told by the task, so that a turn of the loop stays short.
const VALUE_BYTES_MAX: usize = 1 << 10;

thread_local! {
    static BUFFERS: RefCell<(Heads, String, Vec<u8>)> = RefCell::default();
}

/// What is left to the task of a call that has its reply.
pub(super) enum Left {
    Nothing,
    /// The end of its answer.
    Bytes(Vec<u8>),
    All(Box<(Arc<JsonRpc>, Replied)>),
}

pub(super) struct Line {
    pub(super) stream: RefCell<Stream>,
    task: Waker,
    /// The task has nothing to do until the next call comes, and is woken by that.
    pub(super) rests: Cell<bool>,
    pub(super) left: Cell<Option<Left>>,
}

impl Line {
    /// The line of the task that awaits this.
    pub(super) async fn new(stream: Stream) -> Line {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        Line { stream: RefCell::new(stream), task, rests: Cell::new(false), left: Cell::new(None) }
    }

    /// The open call has its reply.
    pub(super) fn on_reply(&self, now: Time, pages: Arc<JsonRpc>, replied: Replied) {
        let left = if self.rests.get() && replied.value_bytes() <= VALUE_BYTES_MAX {
            BUFFERS.with_borrow_mut(|(heads, body, answer)| {
                pages.tell(replied, body);
                heads.begin(answer, now, body.len(), false);
                answer.extend_from_slice(body.as_bytes());
                self.try_write(answer)
            })
        } else {
            Left::All(Box::new((pages, replied)))
        };
        if !matches!(left, Left::Nothing) {
            self.task.wake_by_ref();
        }
        self.left.set(Some(left));
    }

    fn try_write(&self, mut bytes: &[u8]) -> Left {
        match self.poll_write(&mut Context::from_waker(&self.task), &mut bytes) {
            Poll::Ready(Ok(())) => Left::Nothing,
            // The task meets the same error.
            Poll::Ready(Err(_)) | Poll::Pending => Left::Bytes(bytes.to_vec()),
        }
    }

    fn poll_write(&self, context: &mut Context<'_>, bytes: &mut &[u8]) -> Poll<io::Result<()>> {
        let stream = &mut *self.stream.borrow_mut();
        while !bytes.is_empty() {
            match core::task::ready!(Pin::new(&mut *stream).poll_write(context, bytes))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => *bytes = &bytes[written..],
            }
        }
        Pin::new(stream).poll_flush(context)
    }

    pub(super) async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        poll_fn(|context| self.poll_write(context, &mut bytes)).await
    }

    /// Writes an answer with this body.
    pub(super) async fn answer(&self, now: Time, body: &[u8], is_last: bool) -> io::Result<()> {
        /// So much of a body leaves in one write with its head.
        const COPIED_BYTES_MAX: usize = 4 << 10;
        let (first, rest) = body.split_at(body.len().min(COPIED_BYTES_MAX));
        let left = BUFFERS.with_borrow_mut(|(heads, _, answer)| {
            heads.begin(answer, now, body.len(), is_last);
            answer.extend_from_slice(first);
            self.try_write(answer)
        });
        if let Left::Bytes(left) = left {
            self.write(&left).await?;
        }
        self.write(rest).await
    }
}
