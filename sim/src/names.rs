//! Static message names, so that counting a message needs no formatting.
//!
//! Invariants:
//! 1. Each name is that of the variant. The exhaustive match ensures that none is missing.

use dht::Message;
use paxos::Body;

/// The names of all message kinds. Paxos messages are named after their body.
pub const MESSAGES: &[&str] = &[
    "message Join",
    "message JoinAccepted",
    "message JoinDenied",
    "message RejoinProbe",
    "message RejoinDenied",
    "message Dissolve",
    "message Gossip",
    "message IdentityProbe",
    "message IdentityReply",
    "message LeadershipCheck",
    "message LeadershipCheckReply",
    "message Attempt",
    "message AttemptReply",
    "message SnapshotRequest",
    "message SnapshotChunk",
    "message SnapshotAck",
    "message LeaderHint",
    "message Inspect",
    "message InspectReply",
    "message ListCollections",
    "message ListCollectionsReply",
    "message RecoverySurvey",
    "message RecoverySurveyReply",
    "message ForceRecovery",
    "message Chord",
    "message Prepare",
    "message Promise",
    "message Nack",
    "message Accept",
    "message Accepted",
    "message CatchUpRequest",
    "message Decided",
    "message CatchUpHint",
    "message Removed",
    "message TransferLeadership",
];

/// Returns a message's index in [`MESSAGES`] and its name.
pub fn message(message: &Message) -> (usize, &'static str) {
    let place = match message {
        Message::Join { .. } => 0,
        Message::JoinAccepted(_) => 1,
        Message::JoinDenied(_) => 2,
        Message::Knock { .. } => 3,
        Message::KnockDenied(_) => 4,
        Message::Dissolve { .. } => 5,
        Message::Gossip(_) => 6,
        Message::WhoIsThere { .. } => 7,
        Message::ThisIs { .. } => 8,
        Message::Confirm { .. } => 9,
        Message::Confirmed { .. } => 10,
        Message::Attempt { .. } => 11,
        Message::Answered { .. } => 12,
        Message::FillMe { .. } => 13,
        Message::Part { .. } => 14,
        Message::Took { .. } => 15,
        Message::Leads { .. } => 16,
        Message::Inspect { .. } => 17,
        Message::Inspected { .. } => 18,
        Message::List { .. } => 19,
        Message::Listed { .. } => 20,
        Message::Survey { .. } => 21,
        Message::Surveyed { .. } => 22,
        Message::Salvage { .. } => 23,
        Message::Chord(_) => 24,
        Message::Log { message, .. } => match message.body {
            Body::Prepare { .. } => 25,
            Body::Promise { .. } => 26,
            Body::Refused { .. } => 27,
            Body::Accept { .. } => 28,
            Body::Accepted { .. } => 29,
            Body::Ask { .. } => 30,
            Body::Decided { .. } => 31,
            Body::Ahead { .. } => 32,
            Body::Over { .. } => 33,
            Body::TakeOver => 34,
        },
    };
    (place, MESSAGES.get(place).and_then(|n| n.strip_prefix("message ")).unwrap_or("?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_places_of_names_are_those_of_the_list() {
        assert_eq!(message(&Message::ThisIs { nonce: 1 }).1, "IdentityReply");
        assert_eq!(message(&Message::Survey { survey: 1 }).1, "RecoverySurvey");
        let log = |body| Message::Log {
            partition: ring::PartitionId(0),
            message: paxos::Message { membership: 1, body },
        };
        assert_eq!(message(&log(Body::TakeOver)).1, "TransferLeadership");
        assert_eq!(message(&log(Body::Ask { chosen: 1 })).1, "CatchUpRequest");
        assert_eq!(MESSAGES.len(), 35);
    }
}
