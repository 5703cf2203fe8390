//! Samples of the messages that version 7 adds.

use messages::Message;
use messages::message::{AttemptResult, PartitionOp};
use ring::PartitionId;
use store::transaction::commit_id::ReadPoint;
use store::{CommitId, CommitSessionId, Key};

fn transactions() -> [(&'static str, Message); 3] {
    let attempt = |op| Message::Attempt {
        partition: PartitionId(1),
        operation: 2,
        attempt: 3,
        waits_for_locks: true,
        promise_count: 4,
        op,
    };
    let point = ReadPoint { lineage: 7, version: 8 };
    let result = AttemptResult::ValueOmitted { version: 5, size_bytes: 6, point };
    [
        ("txn-read-up-to", attempt(PartitionOp::TxnReadUpTo(Key::new(b"k"), 5))),
        ("value-omitted", Message::AttemptReply { operation: 2, attempt: 3, result }),
        (
            "commit-status",
            attempt(PartitionOp::CommitStatus(CommitId { session: CommitSessionId(5), seq: 6 })),
        ),
    ]
}

pub(crate) fn all() -> Vec<(String, Message)> {
    let samples = transactions().into_iter().chain(crate::witnesses::all()).chain(crate::layouts::all());
    samples.map(|(label, message)| (label.to_owned(), message)).collect()
}
