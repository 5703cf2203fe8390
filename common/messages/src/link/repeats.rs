//! Recognises a large answer that repeats one which the connection is still delivering.
//!
//! A node that asks cannot know how large the answer is, and asks again after its timeout. Without this
//! filter each retry would put another copy behind the first.

use super::PAYLOAD_BYTES_MIN;
use crate::message::Message;
use core::time::Duration;
use paxos::{Ballot, Index, PaxosBody};
use ring::{NodeId, PartitionId, Time};
use std::collections::{BTreeSet, VecDeque};

/// A repeated request that arrives within this time after its answer was written may have crossed that
/// answer. A later one shows that the answer was lost, so another is sent.
const CROSSING_TIME: Duration = Duration::from_millis(1500);

/// Identifies a request, and is the same for its repetitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Operation(u64),
    StaleRead(u64),
    Prepare(PartitionId, Ballot, Index),
    CatchUp(PartitionId, Index),
}

/// What a message answers and, if it is relayed, between which nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AnswerId(Question, Option<(NodeId, NodeId)>);

impl AnswerId {
    /// `None` unless the message is a large answer.
    #[allow(clippy::wildcard_enum_match_arm, reason = "few messages are large answers")]
    pub(super) fn of(message: &Message, wire_bytes: usize) -> Option<AnswerId> {
        let question = match message {
            _ if wire_bytes < PAYLOAD_BYTES_MIN => return None,
            Message::Relay { origin, to, messages } => {
                let [only] = messages.as_slice() else { return None };
                return Some(AnswerId(AnswerId::of(only, wire_bytes)?.0, Some((origin.id, to.id))));
            }
            Message::Log { partition, message } => match message.body {
                PaxosBody::Promise { ballot, after, .. }
                | PaxosBody::PartialPromise { ballot, after, .. } => {
                    Question::Prepare(*partition, ballot, after)
                }
                PaxosBody::Decided { after, .. } => Question::CatchUp(*partition, after),
                _ => return None,
            },
            Message::AttemptReply { operation, .. } => Question::Operation(*operation),
            Message::StaleReadReply { read, .. } => Question::StaleRead(*read),
            _ => return None,
        };
        Some(AnswerId(question, None))
    }
}

/// The answers that are queued on one connection, or were written a moment ago.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    in_transit: BTreeSet<AnswerId>,
    written: VecDeque<(Time, AnswerId)>,
}

impl Repeats {
    /// Records an answer, and returns whether it is new.
    pub(super) fn insert(&mut self, now: Time, id: AnswerId) -> bool {
        while let Some((_, old)) = self.written.pop_front_if(|(at, _)| now.since(*at) >= CROSSING_TIME) {
            self.in_transit.remove(&old);
        }
        self.in_transit.insert(id)
    }

    pub(super) fn on_written(&mut self, now: Time, id: AnswerId) {
        self.written.push_back((now, id));
    }
}
