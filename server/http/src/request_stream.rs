//! The body of an HTTP/2 request, buffered outside of `h2`.
//!
//! `h2` keeps about 300 bytes for each unread DATA frame, and the read buffer that the frame is part of. Flow
//! control counts only the payload. So a *pump* in the connection's task copies every frame out as it
//! arrives, whether or not the call reads its body.
//!
//! Invariants:
//! 1. Unread bytes count against the memory budget. A body that does not fit ends with an error.
//! 2. The flow-control window reopens only for bytes that the call has read.

use crate::body_error::BodyError;
use crate::frames::PAYLOAD_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use h2::{FlowControl, RecvStream};
use parking_lot::Mutex;
use runtime::budget::{Account, Class, Grant};
use std::collections::VecDeque;
use std::sync::Arc;

/// The bytes that a client sends on one stream.
pub struct RequestStream(Arc<Mutex<Buffer>>);

/// Fills a [`RequestStream`]. The connection's task must poll it after each batch that `h2` reads.
pub(crate) struct RequestPump {
    source: RecvStream,
    buffer: Arc<Mutex<Buffer>>,
}

struct Buffer {
    chunks: VecDeque<BytesMut>,
    unread_bytes: usize,
    /// The size of the last chunk that was read. It counts until the reader returns for the next.
    lent_bytes: usize,
    /// The number of coming bytes for which the reader has reserved memory itself, so that `grant` need not
    /// cover them.
    prepaid_bytes: usize,
    grant: Grant,
    /// `None` for the empty body of `RequestStream::ended`.
    window: Option<FlowControl>,
    /// No more bytes will be added.
    is_closed: bool,
    error: Option<BodyError>,
    reader: Option<Waker>,
    /// Woken when the reader is dropped, so that the pump ends.
    pump: Option<Waker>,
}

impl Buffer {
    fn new(window: Option<FlowControl>, account: &Account) -> Buffer {
        Buffer {
            chunks: VecDeque::new(),
            unread_bytes: 0,
            lent_bytes: 0,
            prepaid_bytes: 0,
            grant: account.grant(Class::Requests),
            is_closed: window.is_none(),
            window,
            error: None,
            reader: None,
            pump: None,
        }
    }

    fn counted_bytes(&self) -> usize {
        (self.unread_bytes + self.lent_bytes).saturating_sub(self.prepaid_bytes)
    }

    fn push(&mut self, data: &[u8]) -> Result<(), BodyError> {
        self.unread_bytes += data.len();
        // Bytes that do not fit are discarded, so their share of the window is returned at once.
        if let Err(report) = self.grant.resize(self.counted_bytes()) {
            self.unread_bytes -= data.len();
            self.reopen_window(data.len());
            return Err(BodyError::OverBudget(report));
        }
        // Small frames are merged, so that they do not each cost an allocation.
        match self.chunks.back_mut() {
            Some(last) if last.len() + data.len() <= PAYLOAD_BYTES_MAX => last.extend_from_slice(data),
            _ if data.is_empty() => {}
            _ => self.chunks.push_back(BytesMut::from(data)),
        }
        Ok(())
    }

    /// Moves the frames that have arrived out of `h2`. Ready when the body has ended.
    fn poll_fill(
        &mut self,
        source: &mut RecvStream,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), BodyError>> {
        while let Some(data) = ready!(source.poll_data(context)) {
            self.push(&data.map_err(|error| BodyError::Broken(error.into()))?)?;
        }
        // No protocol uses the trailers of a request.
        Poll::Ready(Ok(()))
    }

    /// Ends the body. Only the first end counts.
    fn close(&mut self, end: Result<(), BodyError>) {
        if !core::mem::replace(&mut self.is_closed, true) {
            self.error = end.err();
        }
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take_if(|_| self.is_closed || !self.chunks.is_empty()) {
            reader.wake();
        }
    }

    /// Shrinks the grant to the bytes that still count.
    fn release_surplus(&mut self) {
        self.grant.force(self.counted_bytes());
    }

    fn reopen_window(&mut self, bytes: usize) {
        // Fails only if the call was cancelled.
        let _ = self.window.as_mut().map(|window| window.release_capacity(bytes));
    }
}

impl RequestStream {
    /// Takes over a body, whose unread bytes count to `account`. There is no pump if all of it has arrived.
    pub(crate) fn new(mut source: RecvStream, account: &Account) -> (RequestStream, Option<RequestPump>) {
        let mut buffer = Buffer::new(Some(source.flow_control().clone()), account);
        if let Poll::Ready(end) = buffer.poll_fill(&mut source, &mut Context::from_waker(Waker::noop())) {
            buffer.close(end);
        }
        let (is_complete, buffer) = (buffer.is_closed, Arc::new(Mutex::new(buffer)));
        let pump = (!is_complete).then(|| RequestPump { source, buffer: Arc::clone(&buffer) });
        (RequestStream(buffer), pump)
    }

    /// A body without bytes.
    pub(crate) fn ended(account: &Account) -> RequestStream {
        RequestStream(Arc::new(Mutex::new(Buffer::new(None, account))))
    }

    /// The next bytes; `None` at the end.
    pub async fn data(&mut self) -> Option<Result<Bytes, BodyError>> {
        poll_fn(|context| self.poll_data(context)).await
    }

    pub(crate) fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let buffer = &mut *self.0.lock();
        let chunk = buffer.chunks.pop_front();
        buffer.lent_bytes = chunk.as_ref().map_or(0, BytesMut::len);
        buffer.unread_bytes -= buffer.lent_bytes;
        buffer.release_surplus();
        match chunk {
            Some(chunk) => {
                buffer.reopen_window(chunk.len());
                Poll::Ready(Some(Ok(chunk.freeze())))
            }
            None if buffer.is_closed => Poll::Ready(buffer.error.take().map(Err)),
            None => {
                buffer.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Declares that the reader has reserved memory for the chunk that it read last and the next `bytes`.
    pub(crate) fn set_prepaid(&mut self, bytes: usize) {
        let buffer = &mut *self.0.lock();
        (buffer.lent_bytes, buffer.prepaid_bytes) = (0, bytes);
        buffer.release_surplus();
    }
}

impl Drop for RequestStream {
    fn drop(&mut self) {
        let buffer = &mut *self.0.lock();
        buffer.close(Ok(()));
        let unread_bytes = core::mem::take(&mut buffer.unread_bytes);
        (buffer.chunks, buffer.lent_bytes) = (VecDeque::new(), 0);
        buffer.release_surplus();
        if unread_bytes > 0 {
            buffer.reopen_window(unread_bytes);
        }
        if let Some(pump) = buffer.pump.take() {
            pump.wake();
        }
    }
}

impl Future for RequestPump {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let RequestPump { source, buffer } = &mut *self;
        let buffer = &mut *buffer.lock();
        if !buffer.is_closed {
            match buffer.poll_fill(source, context) {
                Poll::Ready(end) => buffer.close(end),
                Poll::Pending => buffer.pump = Some(context.waker().clone()),
            }
        }
        buffer.wake_reader();
        if buffer.is_closed { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for RequestPump {
    fn drop(&mut self) {
        let buffer = &mut *self.buffer.lock();
        buffer.pump = None;
        // If the connection ends before the body, the reader must not take that body for a complete one.
        if !buffer.is_closed {
            buffer.close(Err(BodyError::Broken(h2::Error::from(h2::Reason::CANCEL).into())));
            buffer.wake_reader();
        }
    }
}
