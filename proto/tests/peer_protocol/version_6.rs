//! Samples of the messages that version 6 adds.

use messages::Message;
use messages::message::{AttemptResult, PartitionOp};
use ring::PartitionId;
use store::transaction::commit_id::ReadPoint;
use store::{Key, TxId, Value};

fn transactions() -> Vec<(&'static str, Message)> {
    let (partition, op) = (PartitionId(1), PartitionOp::TxnRead(Key::new(b"k")));
    let result = AttemptResult::TxnRead {
        version: 5,
        value: Some(Value::int(6)),
        point: ReadPoint { lineage: 7, version: 8 },
    };
    vec![
        (
            "txn-read",
            Message::Attempt {
                partition,
                operation: 2,
                attempt: 3,
                waits_for_locks: true,
                promise_count: 4,
                op,
            },
        ),
        ("txn-read-reply", Message::AttemptReply { operation: 2, attempt: 3, result }),
        ("txn-progress", Message::TxnProgress(TxId { partition, session: 9, seq: 10 })),
    ]
}

pub(crate) fn all() -> Vec<(String, Message)> {
    let samples = crate::sweep::all().into_iter().chain(transactions());
    samples.map(|(label, message)| (label.to_owned(), message)).collect()
}
