//! Samples of the messages of version 9 for times of expiry in backups, and for joint revisions.

use messages::Message;
use messages::backup::BackupOpResult;
use messages::chain::ChangesPage;
use messages::collections::{Query, QueryData, QueryResult};
use messages::compat::Protocol;
use messages::message::{AttemptResult, PartitionOp};
use ring::PartitionId;
use store::backup::{BackupEntry, BackupPage};
use store::chain::DeltaCursor;
use store::collection::Txn;
use store::delta::BackupChange;
use store::{Action, CollectionEdit, Key, SessionSeq, Value};

#[test]
fn they_keep_their_bytes_and_need_version_9() {
    let (partition, operation, attempt, name) = (PartitionId(1), 2, 3, || Key::new(b"c"));
    let of =
        |op| Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op };
    let reply = |result| Message::AttemptReply { operation, attempt, result };
    let page = |result| reply(AttemptResult::Backup(Box::new(result)));
    let entry = BackupEntry::Key { key: Key::new(b"k"), value: Value::int(5), version: 6, ttl_ms: Some(9) };
    let changes = ChangesPage {
        changes: vec![BackupChange::Put(entry.clone())],
        completed: 1,
        cursor: DeltaCursor::End,
    };
    let edit = Action::Edit { collection: name(), edit: CollectionEdit::JointTxn(Txn::default()) };
    let joint = QueryResult { revision: 9, data: QueryData::JointRevisions(vec![8]) };
    let samples = [
        (
            "page",
            page(BackupOpResult::ExpiringPage(BackupPage { entries: vec![entry], next: None }, vec![7])),
        ),
        ("changes", page(BackupOpResult::ExpiringChanges(changes, vec![7]))),
        ("joint-txn", of(PartitionOp::Execute(SessionSeq { session: 5, seq: 6, acked_up_to: 4 }, edit))),
        ("joint-query", of(PartitionOp::Query(name(), Query::JointRevisions(vec![7, 8])))),
        ("joint-reply", reply(AttemptResult::Queried(Box::new(Ok(joint))))),
    ];
    let samples = samples.map(|(label, message)| (label.to_owned(), message));
    assert!(samples.iter().all(|(_, message)| message.protocol_min() == Protocol::V9));
    crate::assert_frames("expiry-and-undo", &samples);
}
