//! Static message names, so that counting a message needs no formatting.
//!
//! Invariants:
//! 1. Each name is that of the variant. The exhaustive match ensures that none is missing.

use messages::Message;
use paxos::PaxosBody;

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
    "message JoinAcceptedAtLevel",
    "message Greeting",
    "message FreshnessCheck",
    "message FreshnessCheckReply",
    "message StaleRead",
    "message StaleReadReply",
    "message Balance",
    "message Relay",
    "message NoRoom",
    "message LastCopy",
    "message PartialPromise",
    "message Synced",
    "message ChangePoll",
    "message ChangePollReply",
    "message Sweep",
    "message SweepReply",
    "message Cut",
    "message Verify",
    "message SharedLog",
];

/// Returns a message's index in [`MESSAGES`] and its name.
pub fn message(message: &Message) -> (usize, &'static str) {
    let place = match message {
        Message::Join { .. } => 0,
        Message::JoinAccepted(_) => 1,
        Message::JoinDenied(_) => 2,
        Message::RejoinProbe { .. } => 3,
        Message::RejoinDenied(_) | Message::OlderRing { .. } => 4,
        Message::Dissolve { .. } => 5,
        Message::Gossip(_) => 6,
        Message::IdentityProbe { .. } => 7,
        Message::IdentityReply { .. } => 8,
        Message::LeadershipCheck { .. } => 9,
        Message::LeadershipCheckReply { .. } => 10,
        Message::Attempt { .. } | Message::TxProgress(_) | Message::EndTurn { .. } => 11,
        Message::AttemptReply { .. } => 12,
        Message::SnapshotRequest { .. } => 13,
        Message::SnapshotChunk { .. } => 14,
        Message::SnapshotAck { .. } | Message::SnapshotAbort { .. } => 15,
        Message::LeaderHint { .. } => 16,
        Message::Inspect { .. } => 17,
        Message::InspectReply { .. } => 18,
        Message::ListCollections { .. } => 19,
        Message::ListCollectionsReply { .. } | Message::LocalCollections { .. } => 20,
        Message::RecoverySurvey { .. } => 21,
        Message::RecoverySurveyReply { .. } => 22,
        Message::ForceRecovery { .. } => 23,
        Message::Chord(_) => 24,
        Message::JoinAcceptedAtLevel(..)
        | Message::JoinAcceptedWithLayout(..)
        | Message::JoinAcceptedWithVersion(..) => 35,
        Message::Greeting(_) => 36,
        Message::FreshnessCheck { .. } | Message::FreshnessDigest { .. } => 37,
        Message::FreshnessCheckReply { .. } | Message::FreshnessMatch { .. } => 38,
        Message::StaleRead { .. } => 39,
        Message::StaleReadReply { .. } => 40,
        Message::Balance(_) => 41,
        Message::Relay { .. } => 42,
        Message::NoRoom { .. } => 43,
        Message::LastCopy { .. } => 44,
        Message::ChangePoll { .. } | Message::HistoryPoll(_) | Message::TransactionPoll(..) => 47,
        Message::ChangePollReply { .. }
        | Message::HistoryPollReply(_)
        | Message::TransactionPollReply(..) => 48,
        Message::Scan(..) | Message::Sweep(_) => 49,
        Message::ScanReply(..) | Message::SweepReply(_) => 50,
        Message::Cut(_) => 51,
        Message::Verify(_) => 52,
        Message::SharedLog { .. } => 53,
        Message::Log { message, .. } => match message.body {
            PaxosBody::Prepare { .. } => 25,
            PaxosBody::Promise { .. } => 26,
            PaxosBody::Nack { .. } => 27,
            PaxosBody::Accept { .. } => 28,
            PaxosBody::Accepted { .. } => 29,
            PaxosBody::CatchUpRequest { .. } => 30,
            PaxosBody::Decided { .. } => 31,
            PaxosBody::CatchUpHint { .. } => 32,
            PaxosBody::Removed { .. } => 33,
            PaxosBody::TransferLeadership => 34,
            PaxosBody::PartialPromise { .. } => 45,
            PaxosBody::Synced { .. } => 46,
        },
    };
    (place, MESSAGES.get(place).and_then(|n| n.strip_prefix("message ")).unwrap_or("?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_indexes_match_the_name_list() {
        assert_eq!(message(&Message::IdentityReply { nonce: 1 }).1, "IdentityReply");
        assert_eq!(message(&Message::RecoverySurvey { survey: 1 }).1, "RecoverySurvey");
        let log = |body| Message::Log {
            partition: ring::PartitionId(0),
            message: paxos::PaxosMessage { membership: 1, body },
        };
        assert_eq!(message(&log(PaxosBody::TransferLeadership)).1, "TransferLeadership");
        assert_eq!(message(&log(PaxosBody::CatchUpRequest { chosen: 1 })).1, "CatchUpRequest");
        assert_eq!(MESSAGES.len(), 54);
    }
}
