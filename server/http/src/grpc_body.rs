//! The body of a gRPC request on the slow path, which reserves memory for each message before tonic decodes it.

use crate::body::ClientBody;
use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use errors::Diagnostic;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use proto::error::ApiError;
use proto::framing::{PREFIX_BYTES, Prefix};
use runtime::allocator::reclaim_freed_blocks;
use runtime::offload::{LARGE_BYTES, add_cost, is_large, needs_offload};
use service::limits::TRANSACTION_BYTES_MAX;
use tonic::Status;

/// Copies of shorter messages are covered by what every call reserves when it begins.
const UNCOUNTED_BYTES: usize = 4 << 10;

/// A gRPC request body. tonic decodes a message as soon as its last frame arrives, so that frame of a large
/// message is held back until the call is offloaded.
pub struct GrpcRequestBody {
    body: ClientBody,
    framing: Framing,
    held: Option<Frame<Bytes>>,
    /// What the call's reservation holds for the messages of this body.
    reserved_bytes: usize,
    /// The longest message so far. tonic's buffer keeps that size until the call ends.
    buffer_bytes: usize,
}

/// The memory for a message beyond the bytes that arrive.
fn copy_bytes(length: usize) -> usize {
    match length {
        // The value, and the frame that goes to other nodes.
        LARGE_BYTES..=TRANSACTION_BYTES_MAX => 2 * length,
        UNCOUNTED_BYTES..LARGE_BYTES => length,
        // Every service rejects a longer message for its length.
        _ => 0,
    }
}

impl GrpcRequestBody {
    /// Wraps the body of a call.
    pub fn new(body: ClientBody) -> GrpcRequestBody {
        GrpcRequestBody { body, framing: Framing::default(), held: None, reserved_bytes: 0, buffer_bytes: 0 }
    }

    /// Reserves memory for each message as soon as its length is known, because tonic allocates that length at once. Returns the
    /// length of the messages that `data` completes.
    fn admit(&mut self, data: &[u8]) -> Result<usize, Diagnostic> {
        let reservation = self.body.reservation();
        if let Some(reservation) = reservation.as_ref().filter(|_| !data.is_empty()) {
            // tonic reads on only after it has decoded all complete messages. A long-lived stream must not accumulate them.
            let kept_bytes = self.framing.incomplete_bytes().max(self.buffer_bytes);
            reservation.shrink(self.reserved_bytes.saturating_sub(kept_bytes));
            self.reserved_bytes = kept_bytes + data.len();
        }
        let completed_bytes = self.framing.advance(data, |length| {
            let Some(reservation) = reservation.as_ref().filter(|_| copy_bytes(length) > 0) else {
                return Ok(());
            };
            if is_large(length) {
                reclaim_freed_blocks();
            }
            reservation.grow(copy_bytes(length))?;
            self.reserved_bytes += copy_bytes(length);
            self.buffer_bytes = self.buffer_bytes.max(length);
            Ok(())
        })?;
        // Otherwise concurrent uploads take each other's memory, and all fail halfway.
        self.body.reserve_ahead(self.framing.missing_large_bytes())?;
        Ok(completed_bytes)
    }
}

/// Follows the boundaries of the gRPC messages in a body, however it is split into frames.
#[derive(Default)]
struct Framing {
    prefix: [u8; PREFIX_BYTES],
    /// How much of the current message has arrived, including its prefix.
    arrived_bytes: usize,
}

impl Framing {
    /// Calls `announced` with the length of each message whose prefix ends in `data`, and returns the length of those that end
    /// in it.
    fn advance<E>(
        &mut self,
        mut data: &[u8],
        mut announced: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<usize, E> {
        let mut completed_bytes = 0;
        while let Some((&first, rest)) = data.split_first() {
            if let Some(slot) = self.prefix.get_mut(self.arrived_bytes) {
                (*slot, data) = (first, rest);
                self.arrived_bytes += 1;
                if self.arrived_bytes < PREFIX_BYTES {
                    continue;
                }
                announced(self.length())?;
            }
            let missing = self.length() - (self.arrived_bytes - PREFIX_BYTES);
            let taken = missing.min(data.len());
            data = &data[taken..];
            self.arrived_bytes += taken;
            if taken == missing {
                completed_bytes += core::mem::take(&mut self.arrived_bytes);
            }
        }
        Ok(completed_bytes)
    }

    /// The memory for the message that has partly arrived.
    fn incomplete_bytes(&self) -> usize {
        self.arrived_bytes + if self.arrived_bytes < PREFIX_BYTES { 0 } else { copy_bytes(self.length()) }
    }

    /// The bytes that are still to come, if a large message has partly arrived.
    fn missing_large_bytes(&self) -> usize {
        let arrived_bytes = self.arrived_bytes.checked_sub(PREFIX_BYTES);
        let is_counted = |_: &usize| (LARGE_BYTES..=TRANSACTION_BYTES_MAX).contains(&self.length());
        arrived_bytes.filter(is_counted).map_or(0, |arrived_bytes| self.length() - arrived_bytes)
    }

    fn length(&self) -> usize {
        Prefix::from(self.prefix).message_bytes
    }
}

impl HttpBody for GrpcRequestBody {
    type Data = Bytes;
    type Error = <ClientBody as HttpBody>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(frame) = self.held.take() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) => frame,
            other => return Poll::Ready(other),
        };
        match frame.data_ref().map_or(Ok(0), |data| self.admit(data)) {
            Err(report) => return Poll::Ready(Some(Err(Box::new(Status::from(ApiError::from(report)))))),
            Ok(0) => {}
            Ok(completed_bytes) => {
                add_cost(completed_bytes);
                if needs_offload() {
                    self.held = Some(frame);
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::convert::Infallible;
    use parking_lot::Mutex;

    #[test]
    fn every_message_is_announced_wherever_the_body_is_split() {
        let body = [&[0, 0, 0, 0, 2, 7, 7][..], &[0; 5], &[0, 0, 0, 1, 2, 9]].concat();
        for frame_bytes in 1..=body.len() {
            let (mut framing, lengths) = (Framing::default(), Mutex::new(Vec::new()));
            let announced = |length| {
                lengths.lock().push(length);
                Ok::<_, Infallible>(())
            };
            let completed = body.chunks(frame_bytes).map(|data| framing.advance(data, announced));
            assert_eq!(completed.sum::<Result<usize, _>>(), Ok(12));
            assert_eq!(*lengths.lock(), [2, 0, 258]);
        }
    }
}
