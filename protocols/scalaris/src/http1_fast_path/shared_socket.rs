//! A connection's socket, shared by its task and the reply callback of its call in flight.
//!
//! The callback writes a small reply directly, from thread-local buffers that all connections share. The task
//! is not woken for that, because it is *parked*: it is already waiting for the next request.
//!
//! Invariants:
//! 1. The callback writes a reply only while the task is parked. Otherwise it wakes the task to do so.
//! 2. The callback never blocks: bytes that the socket does not accept immediately are left to the task.

use super::head::ResponseHeadWriter;
use crate::server::Server;
use crate::server::endpoint::CompletedCall;
use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use http_server::stream::ClientStream;
use ring::Time;
use std::io;
use std::sync::Arc;
use tokio::io::AsyncWrite;

/// The task encodes larger values, so that event-loop iterations stay short.
const VALUE_BYTES_MAX: usize = 1 << 10;

thread_local! {
    static BUFFERS: RefCell<(ResponseHeadWriter, Vec<u8>)> = RefCell::default();
}

/// What the task still has to do after the core has replied.
pub(super) enum RemainingWork {
    Nothing,
    /// Write the rest of the response.
    Bytes(Vec<u8>),
    /// Build the response and write it.
    All(Box<(Arc<Server>, CompletedCall)>),
}

pub(super) struct SharedSocket {
    pub(super) stream: RefCell<ClientStream>,
    task: Waker,
    /// The task has nothing to do until the next request arrives and wakes it.
    pub(super) is_parked: Cell<bool>,
    /// The callback sets this when the core has replied.
    pub(super) remaining: Cell<Option<RemainingWork>>,
}

impl SharedSocket {
    /// Creates the shared socket for the calling task.
    pub(super) async fn new(stream: ClientStream) -> SharedSocket {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        SharedSocket {
            stream: RefCell::new(stream),
            task,
            is_parked: Cell::new(false),
            remaining: Cell::new(None),
        }
    }

    /// Handles the core's reply to the call in flight.
    pub(super) fn on_reply(&self, now: Time, pages: Arc<Server>, replied: CompletedCall) {
        let left = if self.is_parked.get() && runtime::offload::value_bytes(&replied.reply) <= VALUE_BYTES_MAX
        {
            let body = pages.render(replied);
            BUFFERS.with_borrow_mut(|(heads, answer)| {
                // `false` keeps the connection open after this response.
                heads.begin(answer, now, body.len(), false);
                answer.extend_from_slice(body.as_bytes());
                self.try_write(answer)
            })
        } else {
            RemainingWork::All(Box::new((pages, replied)))
        };
        if !matches!(left, RemainingWork::Nothing) {
            self.task.wake_by_ref();
        }
        self.remaining.set(Some(left));
    }

    fn try_write(&self, mut bytes: &[u8]) -> RemainingWork {
        match self.poll_write(&mut Context::from_waker(&self.task), &mut bytes) {
            Poll::Ready(Ok(())) => RemainingWork::Nothing,
            // The task will get the same error when it writes.
            Poll::Ready(Err(_)) | Poll::Pending => RemainingWork::Bytes(bytes.to_vec()),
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

    /// Writes a response with this body, from the task. `is_last` announces that the connection closes.
    pub(super) async fn answer(&self, now: Time, body: &[u8], is_last: bool) -> io::Result<()> {
        /// This much of the body is sent in one write with the head.
        const COPIED_BYTES_MAX: usize = 4 << 10;
        let (first, rest) = body.split_at(body.len().min(COPIED_BYTES_MAX));
        let left = BUFFERS.with_borrow_mut(|(heads, answer)| {
            heads.begin(answer, now, body.len(), is_last);
            answer.extend_from_slice(first);
            self.try_write(answer)
        });
        if let RemainingWork::Bytes(left) = left {
            self.write(&left).await?;
        }
        self.write(rest).await
    }
}
