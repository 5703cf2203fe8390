//! The body of a gRPC request that does not take the fast path. It reserves memory for each message before
//! tonic decodes it.

use crate::body::ClientBody;
use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use errors::Diagnostic;
use hyper::body::{Body as HttpBody, Frame};
use proto::error::ApiError;
use proto::framing::{PREFIX_BYTES, Prefix};
use runtime::budget::{Class, Grant, RoomWait};
use runtime::offload::{LARGE_BYTES, add_cost, is_large, needs_offload};
use service::limits::TRANSACTION_BYTES_MAX;
use tonic::Status;

/// A gRPC request body. tonic decodes a message as soon as its last frame arrives, so that frame of a large
/// message is held back until the call is *offloaded*: moved to a blocking thread.
pub struct GrpcRequestBody {
    body: ClientBody,
    framing: Framing,
    /// The frame that has arrived, and that tonic gets once it is paid for.
    held: Option<Bytes>,
    /// The memory that `held` needs, until it has been granted.
    unpaid_bytes: Option<usize>,
    /// The wait for that memory while history or watches free it.
    room: RoomWait,
    grant: Grant,
    /// The longest message so far. tonic's buffer keeps that size until the call ends.
    buffer_bytes: usize,
}

/// The memory for a message.
fn message_cost(length: usize) -> usize {
    match length {
        // tonic's buffer and the decoded value.
        ..LARGE_BYTES => 2 * length,
        // These two, and the frame that goes to other nodes.
        LARGE_BYTES..=TRANSACTION_BYTES_MAX => 3 * length,
        // Every service rejects a longer message for its length.
        _ => 0,
    }
}

impl GrpcRequestBody {
    /// Wraps the body of a call.
    pub fn new(body: ClientBody) -> GrpcRequestBody {
        let grant = body.account.grant(Class::Requests);
        let (framing, room) = Default::default();
        GrpcRequestBody { body, framing, held: None, unpaid_bytes: None, room, grant, buffer_bytes: 0 }
    }

    /// Notes the memory for each message as soon as its length is known, because tonic allocates that length
    /// at once. Returns the length of the messages that `data` completes.
    fn measure(&mut self, data: &[u8]) -> usize {
        // tonic reads on only after it has decoded all complete messages. A long-lived stream must not
        // accumulate them.
        let mut bytes = self.framing.missing_bytes().map_or(0, |_| message_cost(self.framing.length()));
        let completed_bytes = self.framing.advance(data, |length| {
            bytes += message_cost(length);
            // The `min` leaves out a message that is too long, which costs nothing.
            self.buffer_bytes = self.buffer_bytes.max(length.min(bytes));
            if is_large(length) {
                self.body.account.charge_to_uploads();
            }
        });
        self.unpaid_bytes = Some(bytes);
        completed_bytes
    }

    /// Reserves `unpaid_bytes`. For a message that is still arriving, no history is discarded, because the
    /// rest may never come. `resize_ahead` may then take only the memory of tonic's buffer.
    fn poll_pay(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Diagnostic>> {
        let Some(bytes) = self.unpaid_bytes else { return Poll::Ready(Ok(())) };
        let (all_bytes, is_arriving) = (bytes.max(self.buffer_bytes), self.framing.missing_bytes().is_some());
        let resize = || match is_arriving {
            true => self.grant.resize_ahead(all_bytes, self.buffer_bytes),
            false => self.grant.resize(all_bytes),
        };
        ready!(self.room.poll(&self.body.account, context, resize))?;
        self.unpaid_bytes = None;
        // The rest of the message is reserved now, so the connection must not refuse it when it arrives.
        self.body.set_prepaid(self.framing.missing_bytes().unwrap_or(0).min(bytes));
        Poll::Ready(Ok(()))
    }
}

impl Drop for GrpcRequestBody {
    /// The decoded message outlives its body.
    fn drop(&mut self) {
        self.grant.hand_over();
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
    /// Calls `announced` with the length of each message whose prefix ends in `data`, and returns the length
    /// of those that end in it.
    fn advance(&mut self, mut data: &[u8], mut announced: impl FnMut(usize)) -> usize {
        let mut completed_bytes = 0;
        while let Some((&first, rest)) = data.split_first() {
            if let Some(slot) = self.prefix.get_mut(self.arrived_bytes) {
                (*slot, data) = (first, rest);
                self.arrived_bytes += 1;
                if self.arrived_bytes < PREFIX_BYTES {
                    continue;
                }
                announced(self.length());
            }
            let missing = self.length() - (self.arrived_bytes - PREFIX_BYTES);
            let taken = missing.min(data.len());
            data = &data[taken..];
            self.arrived_bytes += taken;
            if taken == missing {
                completed_bytes += core::mem::take(&mut self.arrived_bytes);
            }
        }
        completed_bytes
    }

    /// The bytes that are still to come, if a message has partly arrived.
    fn missing_bytes(&self) -> Option<usize> {
        Some(self.length() - self.arrived_bytes.checked_sub(PREFIX_BYTES)?)
    }

    fn length(&self) -> usize {
        Prefix::from(self.prefix).message_bytes
    }
}

impl HttpBody for GrpcRequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.held.is_none() {
            let Some(data) = ready!(self.body.poll_data(context)).transpose()? else {
                return Poll::Ready(None);
            };
            if !data.is_empty() {
                // The completed messages count towards the work by which `needs_offload` decides.
                add_cost(self.measure(&data));
                self.held = Some(data);
            }
        }
        ready!(self.poll_pay(context)).map_err(|report| Status::from(ApiError::from(report)))?;
        // Yielding lets the call move to a blocking thread, where it is polled again.
        if needs_offload() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(self.held.take().map(|data| Ok(Frame::data(data))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    #[test]
    fn every_message_is_announced_wherever_the_body_is_split() {
        let body = [&[0, 0, 0, 0, 2, 7, 7][..], &[0; 5], &[0, 0, 0, 1, 2, 9]].concat();
        for frame_bytes in 1..=body.len() {
            let (mut framing, lengths) = (Framing::default(), Mutex::new(Vec::new()));
            let announced = |length| lengths.lock().push(length);
            let completed = body.chunks(frame_bytes).map(|data| framing.advance(data, announced));
            assert_eq!(completed.sum::<usize>(), 12);
            assert_eq!(*lengths.lock(), [2, 0, 258]);
        }
    }
}
