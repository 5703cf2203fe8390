//! Decodes an *echo* without copying its values: an `Accept` that brings a follower the large write that it
//! has forwarded itself.
//!
//! The follower keeps that write until it is answered, in order to repeat it. With the frame and a decoded
//! copy, it would hold a value of 16 MiB three times. So it decodes only the message's *outline*, which
//! leaves out long byte strings, and puts its own write in.
//!
//! Invariants:
//! 1. The result is used only if it encodes to exactly the bytes that were received. So it equals the
//!    ordinary decoding.

use messages::Message;
use messages::bounded::DecodeBudget;
use messages::message::PartitionOp;
use paxos::{EntryPayload, PaxosBody, PaxosMessage};
use postcard::ser_flavors::Flavor;
use ring::PartitionId;
use std::sync::Arc;
use store::{Action, Command, SessionSeq};

/// The copy of a smaller write is not worth avoiding.
const WRITE_BYTES_MIN: usize = 1 << 20;
/// An outline keeps byte strings up to this size, so that it has all of the small entries beside the write.
const KEPT_STRING_BYTES_MAX: usize = 64 << 10;

/// A large write that this node has sent to a leader. It shares its values with the gateway's copy.
#[derive(Debug)]
pub struct ForwardedWrite {
    /// The gateway's id for the operation.
    pub operation: u64,
    partition: PartitionId,
    seq: SessionSeq,
    action: Action,
}

impl ForwardedWrite {
    /// The write that an outgoing message carries, if it is large.
    pub fn of(message: &Message) -> Option<ForwardedWrite> {
        let Message::Attempt { partition, operation, op: PartitionOp::Execute(seq, action), .. } = message
        else {
            return None;
        };
        if action.wire_bytes() < WRITE_BYTES_MIN {
            return None;
        }
        let (operation, partition, seq) = (*operation, *partition, *seq);
        Some(ForwardedWrite { operation, partition, seq, action: action.clone() })
    }

    fn is_logged_as(&self, partition: PartitionId, seq: SessionSeq) -> bool {
        (self.partition, self.seq.session, self.seq.seq) == (partition, seq.session, seq.seq)
    }
}

/// The message that `body` encodes, if it is an echo of some of these writes.
pub(super) fn decode(
    body: &[u8],
    budget: &DecodeBudget,
    forwarded: &[Arc<ForwardedWrite>],
) -> Option<Message> {
    if forwarded.is_empty() || body.len() < WRITE_BYTES_MIN {
        return None;
    }
    budget.decode_outline(body, KEPT_STRING_BYTES_MAX, |mut message| {
        put_writes(&mut message, forwarded);
        let is_exact = postcard::serialize_with_flavor(&message, Comparison { rest: Some(body) });
        matches!(is_exact, Ok(true)).then_some(message)
    })
}

/// Replaces the outlines of this node's writes with the writes themselves.
fn put_writes(message: &mut Message, forwarded: &[Arc<ForwardedWrite>]) {
    let Message::Log { partition, message: PaxosMessage { body: PaxosBody::Accept { entries, .. }, .. } } =
        message
    else {
        return;
    };
    for entry in entries {
        if let EntryPayload::Apply(Command::Execute { seq, action }) = &mut Arc::make_mut(entry).command
            && let Some(write) = forwarded.iter().find(|write| write.is_logged_as(*partition, *seq))
        {
            *action = write.action.clone();
        }
    }
}

/// A `postcard` sink that compares an encoding with given bytes, instead of storing it.
struct Comparison<'a> {
    /// The bytes that have yet to be matched, or `None` after a difference.
    rest: Option<&'a [u8]>,
}

impl Flavor for Comparison<'_> {
    type Output = bool;
    type PushError = !;
    type FinalizeError = !;

    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.try_extend(&[byte])
    }

    // Inlined, it would be copied for every field of every message.
    #[inline(never)]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        self.rest = self.rest.and_then(|rest| rest.strip_prefix(bytes));
        Ok(())
    }

    fn finalize(self) -> Result<bool, !> {
        Ok(self.rest.is_some_and(<[u8]>::is_empty))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{decode_frame_with_echoes, put_ring, put_traced_message};
    use super::*;
    use bytes::BytesMut;
    use paxos::{Ballot, Entry};
    use store::{Change, Condition, Key, Value};

    const PARTITION: PartitionId = PartitionId(7);

    fn put(value: &Value) -> Action {
        let change = Change::Put { value: value.clone(), condition: Condition::Always };
        Action::Change { key: Key::new(b"key"), change, value_bytes_max: u64::MAX }
    }

    fn seq(seq: u64) -> SessionSeq {
        SessionSeq { session: 5, seq, acked_up_to: 0 }
    }

    fn forwarded(value: &Value) -> Option<ForwardedWrite> {
        ForwardedWrite::of(&Message::Attempt {
            partition: PARTITION,
            operation: 1,
            attempt: 1,
            waits_for_locks: true,
            promise_count: 0,
            op: PartitionOp::Execute(seq(1), put(value)),
        })
    }

    /// Decodes an `Accept` with these sequence numbers and values, at a node that has forwarded `own` as
    /// number 1. Checks the result, and returns whether it shares `own`.
    fn is_shared(own: &Value, logged: &[(u64, &Value)]) -> bool {
        let ballot = Ballot::default();
        let entry = |(number, value): &(u64, &Value)| {
            let command = EntryPayload::Apply(Command::Execute { seq: seq(*number), action: put(value) });
            Arc::new(Entry { created_by: ballot, command })
        };
        let entries = logged.iter().map(entry).collect();
        let body = PaxosBody::Accept { ballot, after: 3, entries, chosen: 2, chosen_by_all: 1, check_id: 9 };
        let sent = Message::Log { partition: PARTITION, message: PaxosMessage { membership: 0, body } };
        let mut frame = BytesMut::new();
        put_ring(&mut frame, None);
        put_traced_message(&mut frame, &sent, None);

        let writes = [Arc::new(forwarded(own).unwrap())];
        let decoded = decode_frame_with_echoes(frame.freeze(), 1 << 16, &writes).unwrap().messages;
        assert!(decoded == [sent], "the message has changed");
        let [Message::Log { message: PaxosMessage { body: PaxosBody::Accept { entries, .. }, .. }, .. }] =
            &decoded[..]
        else {
            unreachable!("it equals the one that was sent");
        };
        entries.iter().any(|entry| {
            matches!(&entry.command, EntryPayload::Apply(Command::Execute {
                action: Action::Change { change: Change::Put { value, .. }, .. }, ..
            }) if core::ptr::eq(value.as_bytes(), own.as_bytes()))
        })
    }

    fn large(last_byte: u8) -> Value {
        Value::bytes(&[vec![1; WRITE_BYTES_MIN], vec![last_byte]].concat())
    }

    #[test]
    fn an_echo_shares_the_forwarded_value_also_beside_small_entries() {
        let (own, small) = (large(0), Value::string("small"));
        assert!(is_shared(&own, &[(1, &own)]));
        assert!(is_shared(&own, &[(2, &small), (1, &own), (3, &small)]));
        assert!(forwarded(&small).is_none());
    }

    #[test]
    fn any_other_message_is_decoded_as_it_was_sent() {
        let (own, other) = (large(0), large(1));
        assert!(!is_shared(&own, &[(1, &other)]));
        assert!(!is_shared(&own, &[(2, &own)]));
        assert!(!is_shared(&own, &[(1, &own), (2, &other)]));
    }
}
