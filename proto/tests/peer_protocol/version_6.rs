//! Samples of the messages that version 6 adds.

use messages::Message;
use messages::message::AttemptResult;
use messages::stale::VotesDigest;
use messages::verify::{ComparisonState, Divergence, StateSlice, VerifyMessage};
use ring::{NodeId, NodeRef, PartitionId};
use store::transaction::commit_id::ReadPoint;
use store::{DigestCursor, Key, TxId, Value};

fn transactions() -> Vec<(&'static str, Message)> {
    let result = AttemptResult::TxRead {
        version: 5,
        value: Some(Value::int(6)),
        point: ReadPoint { recovery_id: 7, version: 8 },
    };
    vec![
        ("txn-read-reply", Message::AttemptReply { operation: 2, attempt: 3, result }),
        ("txn-progress", Message::TxProgress(TxId { partition: PartitionId(1), session: 9, seq: 10 })),
    ]
}

fn comparisons() -> [(&'static str, Message); 6] {
    use ComparisonState::{Disputed, Equal, Incomplete, Pending, Unreplicated};
    let partition = PartitionId(1);
    let from = DigestCursor { section: 5, collection: Key::new(b"c"), key: Key::new(b"k"), id: [6, 7, 8] };
    let slices = vec![StateSlice { partition, index: 4, from: Some(Box::new(from)) }];
    let minority = vec![NodeRef { id: NodeId(4), addr: ([10, 0, 0, 5], 6).into() }];
    let divergence = Divergence { partition, round: 2, majority: vec![NodeId(3)], minority };
    let states = [Pending, Equal, Unreplicated, Incomplete, Disputed].map(|state| (partition, state)).into();
    [
        ("verify-hash", VerifyMessage::Hash { round: 2, bytes_max: 3, slices }.into()),
        ("verify-hashes", VerifyMessage::Hashes { round: 2, hashes: vec![None, Some(3)] }.into()),
        ("verify-diverged", VerifyMessage::Diverged(divergence).into()),
        ("verify-disputed", VerifyMessage::Disputed([partition].into_iter().collect()).into()),
        ("verify-survey", VerifyMessage::Survey { survey: 2, run: 3 }.into()),
        ("verify-progress", VerifyMessage::Progress { survey: 2, states }.into()),
    ]
}

fn freshness() -> [(&'static str, Message); 2] {
    let digest = VotesDigest::of(&[(PartitionId(2), 3), (PartitionId(4), 5)]);
    [
        ("freshness-digest", Message::FreshnessDigest { check_id: 1, digest }),
        ("freshness-match", Message::FreshnessMatch { check_id: 1 }),
    ]
}

pub(crate) fn all() -> Vec<(String, Message)> {
    let samples =
        crate::sweep::all().into_iter().chain(transactions()).chain(comparisons()).chain(freshness());
    samples.map(|(label, message)| (label.to_owned(), message)).collect()
}
