//! The wire format between nodes: a handshake, followed by frames of messages.
//!
//! The handshake is protobuf, so that every version can read it. After it, both sides use the negotiated
//! version, which serializes the core's own types with `postcard` directly into the connection's buffer.
//!
//! A frame starts with the sender's ring ID (8 bytes), followed by its messages. Each message has a length
//! (4 bytes), a kind (1 byte: untraced, traced or padding), the trace context if it is traced, and the body.
//! Padding is used to fill a packet.
//!
//! Invariants:
//! 1. Decoding a frame returns the messages that were encoded.
//! 2. Any input decodes to messages or a [`PeerWireError`]. Values are validated here.
//!
//! Source: `proto/kvnode/peer/v1/peer.proto`; `docs/design/network.md`.

mod address;
mod echo;
mod handshake;
mod identity;

pub use echo::ForwardedWrite;
pub use handshake::{HandshakeRejection, Hello, PROTOCOL_MAX, PROTOCOL_MIN, Welcome};
pub use identity::Identity;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use core::num::NonZeroU64;
use messages::bounded::{DecodeBudget, PostcardError, cause_of};
use messages::{Message, Trace};
use postcard::ser_flavors::Flavor;
use ring::RingId;
use std::sync::Arc;

/// The generated code.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, clippy::as_conversions)]
pub mod wire {
    include!("generated/kvnode.peer.v1.rs");
}

/// Why bytes from a peer cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerWireError {
    /// Invalid protobuf.
    #[error("not a protobuf message: {0}")]
    Protobuf(#[from] prost::DecodeError),
    /// Invalid `postcard` data.
    #[error("not a valid peer message: {}", cause_of(.0))]
    Message(#[from] PostcardError),
    /// The frame ends within a message.
    #[error("the frame is truncated")]
    Truncated,
    /// The frame has changed on its way.
    #[error("the checksum of the frame is wrong: check the network and the memory of both nodes")]
    Checksum,
    /// The messages of the frame take too much memory when decoded.
    #[error("the decoded frame takes more than {0} bytes of memory")]
    TooLarge(usize),
    /// A required field is missing.
    #[error("the field `{0}` is missing")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error("the field `{0}` is out of range")]
    OutOfRange(&'static str),
}

/// Size of a message header: its length and its kind.
const HEADER_BYTES: usize = 5;
/// The kind of a padding message, whose bytes are ignored.
const PADDING: u8 = 2;
/// Space for at most this many messages is allocated before they are decoded.
const RESERVED_MESSAGES_MAX: usize = 512;
/// Size of a trace context.
const TRACE_BYTES: usize = 24;

/// A `postcard` sink that appends to the connection's buffer.
struct BufferSink<'a>(&'a mut BytesMut);

impl Flavor for BufferSink<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.0.extend_from_slice(&[byte]);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        // Most calls write a short varint, and a copy of a fixed length needs no call of `memcpy`.
        match *bytes {
            [first] => self.0.extend_from_slice(&[first]),
            [first, second] => self.0.extend_from_slice(&[first, second]),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

/// Starts a frame with the sender's ring ID, or with 0 if it is in no ring.
pub fn put_ring(frame: &mut BytesMut, ring: Option<RingId>) {
    frame.put_u64_le(ring.map_or(0, |r| r.0));
}

/// Appends one message to a frame, with its trace context if it has one.
pub fn put_traced_message(frame: &mut BytesMut, message: &Message, trace: Option<Trace>) {
    let begin = frame.len();
    // The length is filled in below. The kind is 1 for a traced message, and otherwise 0.
    frame.extend_from_slice(&[0, 0, 0, 0, u8::from(trace.is_some())]);
    if let Some(t) = trace {
        t.id.iter().for_each(|half| frame.put_u64_le(*half));
        frame.put_u64_le(t.span.get());
    }
    let written = postcard::serialize_with_flavor(message, BufferSink(frame));
    assert!(written.is_ok(), "the buffer grows as needed, and every message has an encoding");
    let size = u32::try_from(frame.len() - begin - HEADER_BYTES).unwrap_or(u32::MAX);
    if let Some(head) = frame.get_mut(begin..begin + 4) {
        head.copy_from_slice(&size.to_le_bytes());
    }
}

/// Appends a header and `bytes` bytes of padding.
pub fn put_padding(frame: &mut BytesMut, bytes: usize) {
    frame.put_u32_le(u32::try_from(bytes).unwrap_or(0));
    frame.put_u8(PADDING);
    frame.put_bytes(0, bytes);
}

/// A decoded frame.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DecodedFrame {
    /// Its messages.
    pub messages: Vec<Message>,
    /// The trace contexts of the traced messages, each with its index in `messages`.
    pub traces: Vec<(usize, Trace)>,
    /// The number of messages that could not be decoded and were skipped.
    pub unknown: usize,
    /// The ring of which the sender is a member.
    pub ring: Option<RingId>,
}

/// Decodes a frame.
///
/// # Errors
///
/// [`PeerWireError::Truncated`] for a truncated frame. An undecodable message is counted and skipped,
/// because the messages around it are still valid.
pub fn decode_frame(frame: Bytes) -> Result<DecodedFrame, PeerWireError> {
    decode_frame_within(frame, usize::MAX)
}

/// Decodes a frame, with a limit on the memory for the messages and their lists. Keys and values are not
/// charged, because the length of the frame bounds them.
///
/// # Errors
///
/// Also [`PeerWireError::TooLarge`], as soon as the limit is exceeded.
pub fn decode_frame_within(frame: Bytes, decoded_bytes_max: usize) -> Result<DecodedFrame, PeerWireError> {
    decode_frame_with_echoes(frame, decoded_bytes_max, &[])
}

/// Like [`decode_frame_within`]. An entry that is one of the `forwarded` writes shares its values with that
/// write.
///
/// # Errors
///
/// Those of [`decode_frame_within`].
pub fn decode_frame_with_echoes(
    frame: Bytes,
    decoded_bytes_max: usize,
    forwarded: &[Arc<ForwardedWrite>],
) -> Result<DecodedFrame, PeerWireError> {
    let budget = DecodeBudget::new(decoded_bytes_max);
    let mut frame = &frame[..];
    let mut decoded = DecodedFrame::default();
    if frame.remaining() < 8 {
        return Err(PeerWireError::Truncated);
    }
    decoded.ring = Some(RingId(frame.get_u64_le())).filter(|r| r.0 != 0);
    decoded.messages = Vec::with_capacity(count_messages(frame));
    while frame.has_remaining() {
        if frame.remaining() < HEADER_BYTES {
            return Err(PeerWireError::Truncated);
        }
        let size = usize::try_from(frame.get_u32_le()).unwrap_or(usize::MAX);
        let kind = frame.get_u8();
        // No protocol version has a kind above `PADDING`, and a new one would need a new version. Such a body
        // is validated like that of an untraced message, and skipped if it is invalid.
        let is_traced = kind == 1;
        if size > frame.remaining() || is_traced && size < TRACE_BYTES {
            return Err(PeerWireError::Truncated);
        }
        let (mut body, rest) = frame.split_at(size);
        frame = rest;
        if kind == PADDING {
            continue;
        }
        let mut trace = None;
        if is_traced {
            let id = [body.get_u64_le(), body.get_u64_le()];
            trace = NonZeroU64::new(body.get_u64_le()).map(|span| Trace { id, span });
        }
        let message = match echo::decode(body, &budget, forwarded) {
            Some(echo) => Ok(echo),
            None => budget.decode::<Message>(&mut body),
        };
        match message {
            Ok(message) => {
                if let Some(trace) = trace {
                    decoded.traces.push((decoded.messages.len(), trace));
                }
                decoded.messages.push(message);
            }
            Err(_) if budget.is_exceeded() => return Err(PeerWireError::TooLarge(decoded_bytes_max)),
            Err(_) => decoded.unknown += 1,
        }
    }
    Ok(decoded)
}

/// The number of complete messages, up to [`RESERVED_MESSAGES_MAX`].
fn count_messages(messages: &[u8]) -> usize {
    let rests = core::iter::successors(Some(messages), |rest| {
        let size = usize::try_from(u32::from_le_bytes(*rest.first_chunk()?)).ok()?;
        rest.get(HEADER_BYTES..)?.get(size..)
    });
    rests.skip(1).take(RESERVED_MESSAGES_MAX).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::link::size::size_estimate;
    use messages::message::{AttemptResult, PartitionOp};
    use proptest::prelude::*;
    use ring::{NodeId, NodeRef, PartitionId};
    use store::{Action, Change, Command, CommandResult, Condition, Key, SessionSeq, Value};

    fn action() -> impl Strategy<Value = Action> {
        (any::<Vec<u8>>(), any::<Vec<u8>>(), any::<u64>()).prop_map(|(k, v, n)| Action::Change {
            key: Key::new(&k),
            change: Change::Put { value: Value::bytes(&v), condition: Condition::Version(n) },
            value_bytes_max: n,
        })
    }

    fn message() -> impl Strategy<Value = Message> {
        let session_seq = any::<[u64; 3]>().prop_map(|[session_id, number, low]| SessionSeq {
            session: session_id,
            seq: number,
            acked_up_to: low,
        });
        let node = NodeRef { id: NodeId(7), addr: ([10, 2, 1, 3], 14195).into() };
        let ballot = paxos::Ballot { round: 3, node: NodeId(u64::MAX) };
        prop_oneof![
            any::<u64>().prop_map(|nonce| Message::IdentityProbe { nonce }),
            (any::<u32>(), session_seq, action()).prop_map(|(p, t, a)| Message::Attempt {
                partition: PartitionId(p),
                operation: 1,
                attempt: 2,
                waits_for_locks: true,
                promise_count: 3,
                op: PartitionOp::Execute(t, a),
            }),
            (action(), any::<u64>()).prop_map(move |(action, after)| {
                let command = Command::Execute { seq: SessionSeq::default(), action };
                let entry = Arc::new(paxos::Entry {
                    created_by: ballot,
                    command: paxos::EntryPayload::Apply(command),
                });
                let members = paxos::Entry {
                    created_by: ballot,
                    command: paxos::EntryPayload::Reconfigure(vec![node]),
                };
                let body = paxos::PaxosBody::Accept {
                    ballot,
                    after,
                    entries: vec![entry, Arc::new(members)].into(),
                    chosen: after,
                    chosen_by_all: 0,
                    check_id: 9,
                };
                Message::Log {
                    partition: PartitionId(3),
                    message: paxos::PaxosMessage { membership: after, body },
                }
            }),
            any::<Vec<u8>>().prop_map(|v| Message::AttemptReply {
                operation: 1,
                attempt: 1,
                result: AttemptResult::Applied(CommandResult::Done {
                    version: 3,
                    value: Some(Value::bytes(&v))
                }),
            }),
        ]
    }

    fn frame_of(messages: &[Message]) -> Bytes {
        let mut frame = BytesMut::new();
        put_ring(&mut frame, Some(RingId(5)));
        for m in messages {
            put_traced_message(&mut frame, m, None);
        }
        frame.freeze()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn frames_round_trip(ms in proptest::collection::vec(message(), 0..4)) {
            let taken = decode_frame(frame_of(&ms)).expect("a frame");
            prop_assert_eq!((taken.messages, taken.unknown, taken.ring), (ms, 0, Some(RingId(5))));
        }

        #[test]
        fn the_estimate_is_near_the_size(m in message()) {
            let size = frame_of(std::slice::from_ref(&m)).len();
            let estimate = size_estimate(&m);
            prop_assert!(estimate + 64 >= size / 2 && estimate <= 8 * size + 1024, "{} for {}", estimate, size);
        }
    }

    // These run as many cases as PROPTEST_CASES specifies.
    proptest! {
        #[test]
        fn any_bytes_are_a_frame_or_an_error(
            b: Vec<u8>, m in message(), at: prop::sample::Index, with: u8, cut: prop::sample::Index,
        ) {
            let _ = decode_frame(Bytes::from(b));
            let mut b = frame_of(&[m]).to_vec();
            let i = at.index(b.len());
            b[i] = with;
            let _ = decode_frame(Bytes::from(b.clone()));
            b.truncate(cut.index(b.len()));
            let _ = decode_frame(Bytes::from(b));
        }

        #[test]
        fn any_bytes_are_a_handshake_or_an_error(b: Vec<u8>) {
            if let Ok(hello) = Hello::decode(Bytes::from(b.clone())) {
                prop_assert_eq!(Hello::decode(hello.encode().into()).expect("its own"), hello);
            }
            let _ = Welcome::decode(Bytes::from(b));
        }
    }

    #[test]
    fn a_trace_stays_with_its_message() {
        let ms = [Message::IdentityProbe { nonce: 1 }, Message::IdentityProbe { nonce: 2 }];
        let trace = Trace { id: [0, 7], span: NonZeroU64::MIN };
        let mut frame = BytesMut::new();
        put_ring(&mut frame, None);
        put_traced_message(&mut frame, &ms[0], None);
        put_padding(&mut frame, 1448);
        put_traced_message(&mut frame, &ms[1], Some(trace));
        let taken = decode_frame(frame.freeze()).expect("a frame");
        assert_eq!((taken.messages, taken.traces, taken.ring), (ms.to_vec(), vec![(1, trace)], None));
    }
}
