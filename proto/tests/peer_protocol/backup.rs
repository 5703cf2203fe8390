//! Samples of a restore and a backup: the commands, their effect on a snapshot, and the operations on a pin.

use messages::Message;
use messages::backup::{BackupOp, BackupOpResult};
use messages::message::{AttemptResult, PartitionOp};
use ring::{NodeId, NodeRef, PartitionId};
use store::backup::{BackupEntry, BackupPosition, PinId};
use store::collection::CollectionItem;
use store::restore::{RestoreId, RestoreStep};
use store::{Action, Command, Key, LeaseId, Records, SessionSeq, TxId, Value};

fn attempt(op: PartitionOp) -> Message {
    Message::Attempt {
        partition: PartitionId(1),
        operation: 2,
        attempt: 3,
        waits_for_locks: true,
        promise_count: 4,
        op,
    }
}

fn reply(result: AttemptResult) -> Message {
    Message::AttemptReply { operation: 2, attempt: 3, result }
}

fn actions() -> [Action; 6] {
    let (collection, key, value) = (Key::new(b"c"), Key::new(b"k"), Value::int(5));
    let lease = LeaseId(6);
    let item = CollectionItem {
        key: key.clone(),
        value: Some(value.clone()),
        create_revision: 7,
        mod_revision: 8,
        version: 2,
        lease,
    };
    let entries = vec![
        BackupEntry::Item { collection: collection.clone(), item },
        BackupEntry::Lease { collection: collection.clone(), lease, ttl_s: 9 },
        BackupEntry::Key { key, value, version: 10, ttl_ms: Some(11) },
    ];
    let step = |step| Action::Restore { id: RestoreId { backup: 12, run: 13 }, step };
    [
        step(RestoreStep::Begin { first_version: 1000 }),
        step(RestoreStep::Load(entries)),
        Action::RaiseRevision { collection: collection.clone(), above: 1500 },
        step(RestoreStep::Finish),
        step(RestoreStep::Cancel),
        Action::RaiseRevision { collection, above: 2000 },
    ]
}

pub(crate) fn all() -> Vec<(String, Message)> {
    let mut messages = Vec::new();
    let mut records = Records::default();
    records.apply(1, &Command::OpenSession { gateway: NodeId(1), nonce: 1 });
    for (index, action) in (2..).zip(actions()) {
        let seq = SessionSeq { session: 1, seq: index - 1, acked_up_to: index - 2 };
        let result = records.apply(index, &Command::Execute { seq, action: action.clone() });
        messages.extend([attempt(PartitionOp::Execute(seq, action)), reply(AttemptResult::Applied(result))]);
        records.begin_snapshot(0);
        let chunk = records.next_chunk(0, usize::MAX).expect("a snapshot has a chunk");
        messages.push(Message::SnapshotChunk {
            partition: PartitionId(1),
            transfer: 2,
            chunk,
            snapshot: None,
        });
    }

    let id = PinId { backup: 14, round: 1 };
    let summary = records.pin(id, 7).expect("it is the first pin");
    let page =
        |after: Option<&BackupPosition>| records.pinned_page((id, 7), after, &[], 1).expect("it is pinned");
    let mut pages = vec![page(None)];
    while let Some(next) = pages.last().and_then(|last| last.next.clone()) {
        pages.push(page(Some(&next)));
    }
    let committed = vec![TxId { partition: PartitionId(1), session: 2, seq: 3 }];
    let operations = [
        BackupOp::Pin { id, hold_ms: 80 },
        BackupOp::Confirm(id),
        BackupOp::Inspect,
        BackupOp::Page { pin: (id, 7), after: Some(BackupPosition::Key(Key::new(b"k"))), committed },
        BackupOp::KeepAlive(14),
        BackupOp::Release(14),
    ];
    let node = NodeRef { id: NodeId(1), addr: ([10, 0, 0, 1], 14195).into() };
    let results = [
        BackupOpResult::Pinned(node, summary),
        BackupOpResult::Confirmed(7),
        BackupOpResult::Inspected { is_in_use: true, restore: records.restore_state() },
        BackupOpResult::Done,
        BackupOpResult::Restoring,
        BackupOpResult::Lost,
    ];
    let results = results.into_iter().chain(pages.into_iter().map(BackupOpResult::Page));
    messages.extend(operations.map(|op| attempt(PartitionOp::Backup(Box::new(op)))));
    messages.extend(results.map(|result| reply(AttemptResult::Backup(Box::new(result)))));
    messages.into_iter().enumerate().map(|(number, message)| (format!("{number:02}"), message)).collect()
}
