//! The socket of an HTTP/2 connection, as `h2` sees it.
//!
//! Left alone, `h2` reads all available bytes before it yields a request, and drops every open stream at end
//! of file. Here the connection's loop decides when it may read on, and when it sees the end. The loop can
//! also send a frame of its own. What `h2` may read before the loop has accepted its requests is a *batch*.

use super::authority::AuthorityFilter;
use super::frames::FrameScanner;
use super::stream::ClientStream;
use bytes::{Buf, BytesMut};
use core::cell::Cell;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::io;
use std::rc::Rc;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reading pauses after this many bytes until their requests have been accepted. `h2` closes a connection
/// with too many cancelled requests that were not accepted yet, and a backlog after a pause of the node can
/// hold any number of them.
const BATCH_BYTES: usize = 32 << 10;
/// Reading also pauses after this many frames. `h2` never frees the 300 bytes that it needs for each frame
/// that it holds at once.
const BATCH_FRAMES: usize = 64;
/// A batch takes a HEADERS frame only if it has room for this many, so that it does not end between the
/// frames of a typical call.
const CALL_FRAMES: usize = 3;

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
    batch_frames: Cell<usize>,
    /// A frame waits for the next batch.
    is_batch_full: Cell<bool>,
    /// The socket did not accept the last write.
    is_write_blocked: Cell<bool>,
}

impl SocketState {
    /// Starts the next batch. Returns whether reading had paused: no waker is registered then, so the caller
    /// must poll again.
    ///
    /// A client that does not read gets no more frames in, because each could add a response. The blocked
    /// write wakes the caller.
    pub(super) fn next_batch(&self) -> bool {
        let has_paused = self.batch_bytes.take() >= BATCH_BYTES;
        if self.is_write_blocked.get() {
            return has_paused;
        }
        self.batch_frames.set(0);
        self.is_batch_full.take() || has_paused
    }

    /// Counts a frame into the batch if it fits, and returns whether it does.
    fn admit_frame(&self, is_headers: bool) -> bool {
        let fits = self.batch_frames.get() + if is_headers { CALL_FRAMES } else { 1 } <= BATCH_FRAMES;
        self.batch_frames.update(|frames| frames + usize::from(fits));
        self.is_batch_full.set(!fits);
        fits
    }

    fn note_write<T>(&self, written: Poll<T>) -> Poll<T> {
        if self.is_write_blocked.replace(written.is_pending())
            && written.is_ready()
            && self.is_batch_full.get()
        {
            // The client reads again, and its pong may be among the frames that wait. So it does not count as
            // silent.
            self.has_read.set(true);
        }
        written
    }
}

pub(super) struct Inbound {
    stream: ClientStream,
    state: Rc<SocketState>,
    /// Repairs an invalid `:authority`. `None` once the connection has shown that it needs no repair.
    filter: Option<AuthorityFilter>,
    scanner: FrameScanner,
    /// Output of the filter, or frames of a later batch, that `h2` has not read yet.
    unread: BytesMut,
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
                scanner: FrameScanner::new(),
                unread: BytesMut::new(),
                is_writing_extra: false,
            },
            state,
        )
    }

    fn poll_write_extra(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_writing_extra {
            let frame = self.state.extra_frame.get();
            let written = Pin::new(&mut self.stream).poll_write(context, frame);
            let written = ready!(self.state.note_write(written))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.state.extra_frame.set(&frame[written..]);
            self.is_writing_extra = written < frame.len();
        }
        Poll::Ready(Ok(()))
    }

    /// Holds the end of file back until the loop sets `reports_eof`, but reports a reset at once. It
    /// registers no waker, because the loop polls periodically meanwhile.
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
        // A full batch returns `Pending` without a waker, here and below. The loop polls again after
        // `next_batch`.
        if this.state.is_batch_full.get() {
            return Poll::Pending;
        }
        while this.unread.is_empty() {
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
            let Some(filter) = &mut this.filter else {
                // `advance` returns the bytes up to the first frame that the batch refuses. The rest waits in
                // `unread`.
                let length = this.scanner.advance(read, |is_headers| this.state.admit_frame(is_headers));
                this.unread.extend_from_slice(&read[length..]);
                buffer.set_filled(start + length);
                return if length == 0 { Poll::Pending } else { Poll::Ready(Ok(())) };
            };
            if !filter.push(read, &mut this.unread) {
                this.filter = None;
            }
            // The filter has taken the bytes, and `h2` gets only its output.
            buffer.set_filled(start);
        }
        let offered = &this.unread[..this.unread.len().min(buffer.remaining())];
        let length = this.scanner.advance(offered, |is_headers| this.state.admit_frame(is_headers));
        buffer.put_slice(&offered[..length]);
        this.unread.advance(length);
        if this.unread.is_empty() {
            this.unread = BytesMut::new();
        }
        if length == 0 { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

/// Not vectored: `h2` then copies values of up to 1 KiB next to their frame headers, and a response takes one
/// write.
impl AsyncWrite for Inbound {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_extra(context))?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.state.note_write(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_writing_extra = !self.state.extra_frame.get().is_empty();
        ready!(self.poll_write_extra(context))?;
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.state.note_write(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
