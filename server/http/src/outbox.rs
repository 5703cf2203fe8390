//! The results of the calls on one stream (`call_stream`), from when they are ready until the connection
//! takes them.
//!
//! Invariants:
//! 1. Each call gets exactly one result.
//! 2. A call stays open, and its response charged, while its result is here. So a client that does not read
//!    meets the limits that its single calls would meet.
//! 3. A message has at most one part of a large response, so that no other result waits for the rest.

use bytes::{Buf, Bytes};
use core::task::{Context, Poll, Waker};
use parking_lot::Mutex;
use proto::framing::{PREFIX_BYTES, put_prefix};
use proto::packed;
use runtime::budget::{Class, Grant};
use runtime::handle::HandleError;
use service::error::closed;
use std::collections::VecDeque;
use std::sync::Arc;
use tonic::Status;

/// The size of a part of a response. A message gets no further result once it has as much.
const PART_BYTES: usize = 64 << 10;
/// The room that a new message has.
const FIRST_BYTES: usize = 512;

/// Shared by a stream's task and its calls, which may end on any thread.
#[derive(Default)]
pub(crate) struct Outbox(Mutex<Results>);

#[derive(Default)]
struct Results {
    /// The results that are too small for the budget to count, already packed into messages.
    small: VecDeque<Message>,
    /// The other responses. They take turns.
    large: VecDeque<LargeResponse>,
    /// Wakes the stream's task, if that waits for a result.
    sender: Option<Waker>,
}

/// A `CallsResponse` that is being filled.
pub(crate) struct Message {
    /// It begins with room for gRPC's prefix.
    pub(crate) bytes: Vec<u8>,
    /// The grant of each call whose result ends in this message. A call counts as open while its grant
    /// exists.
    pub(crate) calls: Vec<Grant>,
}

struct LargeResponse {
    number: u64,
    parts: VecDeque<Bytes>,
    grant: Grant,
}

impl Message {
    pub(crate) fn new() -> Message {
        let mut bytes = Vec::with_capacity(FIRST_BYTES);
        bytes.resize(PREFIX_BYTES, 0);
        Message { bytes, calls: Vec::new() }
    }

    /// The message with its prefix.
    pub(crate) fn into_framed(mut self) -> Bytes {
        let message_bytes = self.bytes.len() - PREFIX_BYTES;
        put_prefix(&mut &mut self.bytes[..PREFIX_BYTES], message_bytes);
        self.bytes.into()
    }

    /// Adds the next part of a response. Returns the response if more of it is left.
    fn add_part(&mut self, mut response: LargeResponse) -> Option<LargeResponse> {
        let left_bytes: usize = response.parts.iter().map(Bytes::len).sum();
        let (mut bytes, has_more) = (left_bytes.min(PART_BYTES), left_bytes > PART_BYTES);
        packed::put_result_head(&mut self.bytes, response.number, bytes, has_more);
        self.bytes.reserve(bytes);
        for part in &mut response.parts {
            let copied = bytes.min(part.len());
            self.bytes.extend_from_slice(&part[..copied]);
            part.advance(copied);
            bytes -= copied;
        }
        if has_more {
            return Some(response);
        }
        self.calls.push(response.grant);
        None
    }
}

impl Results {
    /// The bytes of the message to which the small result of this call is added.
    fn small_result(&mut self, grant: Grant) -> &mut Vec<u8> {
        if self.small.back().is_none_or(|last| last.bytes.len() >= PART_BYTES) {
            self.small.push_back(Message::new());
        }
        let message = self.small.back_mut().expect("one was just added");
        message.calls.push(grant);
        &mut message.bytes
    }
}

impl Outbox {
    fn update(&self, add: impl FnOnce(&mut Results)) {
        let mut results = self.0.lock();
        add(&mut results);
        let sender = results.sender.take();
        drop(results);
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    /// Ready if a result is.
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let results = &mut *self.0.lock();
        if results.small.is_empty() && results.large.is_empty() {
            results.sender = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Whether more small results wait than one message holds.
    pub(crate) fn has_backlog(&self) -> bool {
        self.0.lock().small.len() > 1
    }

    /// Removes the next message, which may be empty.
    pub(crate) fn take(&self) -> Message {
        let results = &mut *self.0.lock();
        let mut message = results.small.pop_front().unwrap_or_else(Message::new);
        let bytes_max = message.bytes.len() + PART_BYTES;
        while message.bytes.len() < bytes_max
            && let Some(response) = results.large.pop_front()
        {
            results.large.extend(message.add_part(response));
        }
        message
    }
}

/// Where the result of one call goes. If it is dropped unused, the call's outcome is unknown.
pub(crate) struct ResultSlot {
    outbox: Arc<Outbox>,
    number: u64,
    /// Keeps the call open. `None` once the call has its result.
    grant: Option<Grant>,
}

impl ResultSlot {
    /// `grant` is an empty one of the call's account.
    pub(crate) fn new(outbox: &Arc<Outbox>, number: u64, grant: Grant) -> ResultSlot {
        ResultSlot { outbox: Arc::clone(outbox), number, grant: Some(grant) }
    }

    /// Sends a response whose first part begins with gRPC's prefix. `paid` is the grant that counts its
    /// memory, or `None` if the parts have grants attached. Without a prefix, the slot is dropped unused.
    pub(crate) fn send_parts(mut self, parts: &mut [Bytes], paid: Option<Grant>) {
        let Some(first) = parts.first_mut().filter(|first| first.len() >= PREFIX_BYTES) else { return };
        first.advance(PREFIX_BYTES);
        let Some(grant) = paid.or(self.grant.take()) else { return };
        let (number, bytes) = (self.number, parts.iter().map(Bytes::len).sum::<usize>());
        self.outbox.update(|results| {
            if PREFIX_BYTES + bytes > Class::Responses.free_bytes() {
                let parts = parts.iter_mut().map(core::mem::take).collect();
                return results.large.push_back(LargeResponse { number, parts, grant });
            }
            let message = results.small_result(grant);
            packed::put_result_head(message, number, bytes, false);
            parts.iter().for_each(|part| message.extend_from_slice(part));
        });
    }

    /// Ends the call with an error.
    pub(crate) fn send_status(&mut self, status: &Status) {
        let Some(grant) = self.grant.take() else { return };
        self.outbox.update(|results| packed::put_error(results.small_result(grant), self.number, status));
    }
}

impl Drop for ResultSlot {
    fn drop(&mut self) {
        if self.grant.is_some() {
            self.send_status(&closed(HandleError::NotAnswered).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use proto::v1::CallsResponse;
    use runtime::budget::Account;

    fn slot(outbox: &Arc<Outbox>, number: u64) -> ResultSlot {
        ResultSlot::new(outbox, number, Account::default().grant(Class::Responses))
    }

    /// The number, the size and the flag of each result in the next message.
    fn next(outbox: &Outbox) -> Vec<(u64, usize, bool)> {
        let response = CallsResponse::decode(&outbox.take().into_framed()[PREFIX_BYTES..]).unwrap();
        response.results.iter().map(|result| (result.call, result.response.len(), result.has_more)).collect()
    }

    #[test]
    fn other_results_pass_a_large_response() {
        let outbox = Arc::default();
        let send = |number, bytes| {
            slot(&outbox, number)
                .send_parts(&mut [vec![0; PREFIX_BYTES + 1].into(), vec![7; bytes - 1].into()], None);
        };
        send(0, 2 * PART_BYTES + 3);
        send(1, 5000);
        assert_eq!(next(&outbox), [(0, PART_BYTES, true)]);
        send(2, 10);
        assert_eq!(next(&outbox), [(2, 10, false), (1, 5000, false), (0, PART_BYTES, true)]);
        assert_eq!(next(&outbox), [(0, 3, false)]);
        assert!(outbox.poll_ready(&Context::from_waker(Waker::noop())).is_pending());
    }

    #[test]
    fn a_call_that_is_dropped_has_an_unknown_outcome() {
        let outbox = Arc::default();
        drop(slot(&outbox, 7));
        let message = outbox.take().into_framed();
        let Ok(Some(packed::Answer::Error(7, status))) = packed::take_answer(&mut &message[PREFIX_BYTES..])
        else {
            panic!("{message:?}");
        };
        let error = proto::error::ApiError::from_status(&status).unwrap();
        assert_eq!(error.diagnostic().code.outcome.as_str(), "unknown");
    }
}
