//! The socket of an HTTP/2 connection, as `h2` sees it.
//!
//! Left alone, `h2` reads all available bytes before it yields a request, and drops every open stream at end of file. Here the
//! connection's loop decides when it may read on, and when it sees the end. The loop can also send a frame of its own.

use super::authority::AuthorityFilter;
use super::stream::ClientStream;
use bytes::{Buf, BytesMut};
use core::cell::Cell;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::io;
use std::rc::Rc;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reading pauses after this many bytes until their requests have been accepted. `h2` closes a connection with too many cancelled
/// requests that were not accepted yet, and a backlog after a pause of the node can hold any number of them.
const BATCH_BYTES: usize = 32 << 10;

/// What the socket and the connection's loop share.
#[derive(Debug, Default)]
pub(super) struct SocketState {
    /// Something was read since the loop last cleared this.
    pub(super) has_read: Cell<bool>,
    /// The client has closed its sending side.
    pub(super) is_at_eof: Cell<bool>,
    /// Whether the EOF is passed on to `h2`, which then closes the connection.
    pub(super) reports_eof: Cell<bool>,
    /// A frame to send at the next flush, when `h2` is between frames. Empty once the socket has taken it.
    pub(super) extra_frame: Cell<&'static [u8]>,
    batch_bytes: Cell<usize>,
}

impl SocketState {
    /// Starts the next batch. Returns whether reading had paused: no waker is registered then, so the caller must poll again.
    pub(super) fn next_batch(&self) -> bool {
        self.batch_bytes.take() >= BATCH_BYTES
    }
}

pub(super) struct Inbound {
    stream: ClientStream,
    state: Rc<SocketState>,
    filter: Option<AuthorityFilter>,
    /// Output of the filter that `h2` has not read yet.
    filtered: BytesMut,
    /// The extra frame is partly written, so `h2` must wait.
    is_writing_extra: bool,
}

impl Inbound {
    pub(super) fn new(stream: ClientStream) -> (Inbound, Rc<SocketState>) {
        let (state, filter) = (Rc::<SocketState>::default(), Some(AuthorityFilter::new()));
        (
            Inbound {
                stream,
                state: Rc::clone(&state),
                filter,
                filtered: BytesMut::new(),
                is_writing_extra: false,
            },
            state,
        )
    }

    fn poll_write_extra(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_writing_extra {
            let frame = self.state.extra_frame.get();
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, frame))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.state.extra_frame.set(&frame[written..]);
            self.is_writing_extra = written < frame.len();
        }
        Poll::Ready(Ok(()))
    }

    /// Registers no waker: the loop polls periodically while it holds the end of file back.
    fn poll_eof(&self) -> Poll<io::Result<()>> {
        if self.state.reports_eof.get() {
            return Poll::Ready(Ok(()));
        }
        self.stream.take_error().map_or(Poll::Pending, |reset| Poll::Ready(Err(reset)))
    }
}

impl AsyncRead for Inbound {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.filtered.is_empty() {
            if this.state.is_at_eof.get() {
                return this.poll_eof();
            }
            if this.state.batch_bytes.get() >= BATCH_BYTES {
                return Poll::Pending;
            }
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            let read = &buffer.filled()[start..];
            if read.is_empty() {
                this.state.is_at_eof.set(true);
                continue;
            }
            this.state.has_read.set(true);
            this.state.batch_bytes.update(|bytes| bytes + read.len());
            let Some(filter) = &mut this.filter else { return Poll::Ready(Ok(())) };
            if !filter.push(read, &mut this.filtered) {
                this.filter = None;
            }
            buffer.set_filled(start);
        }
        let length = this.filtered.len().min(buffer.remaining());
        buffer.put_slice(&this.filtered[..length]);
        this.filtered.advance(length);
        if this.filtered.is_empty() {
            this.filtered = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

/// Not vectored: `h2` then copies values of up to 1 KiB next to their frame headers, and a response takes one write.
impl AsyncWrite for Inbound {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_extra(context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_extra(context))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_writing_extra = !self.state.extra_frame.get().is_empty();
        ready!(self.poll_write_extra(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
