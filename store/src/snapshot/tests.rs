use super::*;
use crate::collection::{KeyRange, Op};
use crate::testing::{SESSION, TestLog, blob, change, edit, key, put, put_op, range_op, txn};
use crate::ttl::{KeyAge, LeaseCheckpoint};
use crate::{
    Action, Change, CollectionEdit, Command, CommitId, CommitSessionId, Condition, Intent, LeaseId,
    ObservedState, TxId, Value,
};
use proptest::collection::vec;
use proptest::prelude::*;
use ring::{NodeId, PartitionId};

const CHUNK_BYTES: usize = 1000;
const METADATA_BYTES: usize = 4000;
const VALUE_BYTES: usize = 100;
const KINDS: u8 = 14;

fn tx(n: u64) -> TxId {
    TxId { partition: PartitionId(1), session: 1, seq: n }
}

/// Adds to one kind of state, or removes from it.
fn step(log: &mut TestLog, kind: u8, n: u64) {
    let (name, lease) = (format!("{kind}/{n}"), LeaseId(i64::try_from(n).unwrap() + 1));
    let value = blob(VALUE_BYTES);
    match kind {
        0 => log.apply(&Command::OpenSession { gateway: NodeId(u64::MAX), nonce: u64::MAX - n }),
        1 => log.execute(Action::Lock {
            tx: tx(n),
            keys: vec![(key(&name), ObservedState::Any, Intent::Put(value))],
        }),
        2 => log.execute(Action::Decide { participants: vec![PartitionId(u32::MAX); 9], op: None }),
        3 => log.execute(Action::Resolve { op: CommitId { session: CommitSessionId(u64::MAX), seq: n } }),
        4 => log
            .execute(change(&name, Change::PutFor { value, condition: Condition::Always, ttl_ms: u64::MAX })),
        5 => log.execute(Action::Edit {
            collection: key(&name),
            edit: CollectionEdit::Grant { lease, ttl_s: u64::MAX },
        }),
        6 => log.execute(edit(CollectionEdit::Grant { lease, ttl_s: u64::MAX })),
        7 => log.execute(txn(vec![put_op("one key", value)])),
        8 => log.apply(&Command::FinishTx { tx: tx(n), commits: true }),
        9 => log.execute(edit(CollectionEdit::Revoke { lease })),
        10 => log.execute(put(&format!("4/{n}"), value)),
        11 => log.apply(&Command::CheckpointKeyAges { ages: vec![KeyAge { up_to: log.index, age_ms: n }] }),
        12 => {
            let granted = log.records.collections().get(&key("c")).lease(lease).map_or(0, |l| l.granted);
            let leases = vec![LeaseCheckpoint { lease, granted, remaining_ms: Some(n) }];
            log.apply(&Command::CheckpointLeases { collection: key("c"), leases })
        }
        _ => log.apply(&Command::ForgetCommits { up_to: log.index }),
    };
}

/// Passes the next chunk through its encoding, and checks its size.
fn transfer(from: &mut Records, to: &mut IncomingSnapshot) -> Option<Records> {
    let chunk = from.next_chunk(1, CHUNK_BYTES).expect("the snapshot is open");
    let encoded = postcard::to_vec(&chunk).unwrap();
    assert!(encoded.len() <= chunk.wire_bytes(), "{} bytes count as {}", encoded.len(), chunk.wire_bytes());
    assert!(chunk.wire_bytes() <= CHUNK_BYTES + 3 * VALUE_BYTES + METADATA_BYTES, "{}", chunk.wire_bytes());
    let is_last = chunk.is_last();
    let received = to.receive(postcard::from_bytes(&encoded).unwrap());
    assert_eq!(received.is_some(), is_last);
    received
}

fn assert_same(received: &Records, sent: &Records) {
    assert_eq!(received.whole_metadata(true), sent.whole_metadata(true));
    assert_eq!((&received.records, received.collections()), (&sent.records, sent.collections()));
    assert_eq!((received.bytes(), received.violation()), (sent.bytes(), None));
}

#[test]
fn chunks_stay_bounded_however_much_there_is_of_any_kind_of_state() {
    for (kind, acks) in (0..8).flat_map(|kind| [(kind, true), (kind, false)]) {
        let mut log = TestLog { acks: acks && kind != 2, ..TestLog::new() };
        (0..500).for_each(|n| step(&mut log, kind, n));
        log.records.begin_bounded_snapshot(1, METADATA_BYTES);
        let mut incoming = IncomingSnapshot::default();
        let received = (0..1000).find_map(|_| transfer(&mut log.records, &mut incoming)).expect("it ends");
        assert_same(&received, &log.records);
    }
}

#[test]
fn parts_are_used_only_if_they_are_needed() {
    let has_parts = |log: &mut TestLog| {
        log.records.begin_bounded_snapshot(1, METADATA_BYTES);
        core::iter::from_fn(|| log.records.next_chunk(1, CHUNK_BYTES)).any(|chunk| chunk.has_metadata_part())
    };
    let mut log = TestLog::new();
    (0..500).for_each(|n| step(&mut log, 7, n));
    assert!(!has_parts(&mut log), "a long history is split in the released encoding");
    (0..500).for_each(|n| step(&mut log, 4, n));
    assert!(has_parts(&mut log));
}

#[test]
fn cached_results_give_way_if_they_do_not_fit() {
    let mut log = TestLog::new();
    for n in 0..50 {
        log.execute(txn(vec![put_op(&format!("{n:02}"), blob(VALUE_BYTES))]));
    }
    log.acks = false;
    log.execute(txn(vec![range_op(KeyRange::all())]));
    let some = txn(vec![range_op(KeyRange::prefix(b"1"))]);
    (0..10).for_each(|_| drop(log.execute(some.clone())));
    log.records.begin_bounded_snapshot(1, METADATA_BYTES);
    let mut incoming = IncomingSnapshot::default();
    let received = (0..1000).find_map(|_| transfer(&mut log.records, &mut incoming)).expect("it ends");
    let results = &received.sessions().get(SESSION).unwrap().results;
    let truncated = results.iter().filter(|(_, result)| result.is_truncated(&some)).count();
    assert_eq!((results.len(), truncated), (12, 1));
}

#[test]
fn a_snapshot_ends_although_large_results_keep_coming() {
    let mut log = TestLog::new();
    for n in 0..20 {
        log.execute(txn(vec![put_op(&format!("{n:02}"), blob(VALUE_BYTES))]));
    }
    log.records.begin_bounded_snapshot(1, METADATA_BYTES);
    let mut incoming = IncomingSnapshot::default();
    let send = |_| {
        for acks in [true, false, false] {
            log.acks = acks;
            log.execute(txn(vec![range_op(KeyRange::all())]));
        }
        transfer(&mut log.records, &mut incoming)
    };
    assert!((0..100).find_map(send).is_some());
}

#[test]
fn a_deletion_that_is_purged_during_the_transfer_is_not_lost() {
    let mut log = TestLog::new();
    log.execute(txn(vec![put_op("a", Value::int(1)), put_op("b", Value::int(1))]));
    log.records.begin_snapshot(1);
    let mut incoming = IncomingSnapshot::default();
    assert!(incoming.receive(log.records.next_chunk(1, 1).unwrap()).is_none());
    log.execute(txn(vec![Op::Delete { span: KeyRange::one(key("a")), include_previous: false }]));
    log.execute(txn(vec![put_op("b", Value::int(2))]));
    let first = log.index;
    log.execute(txn(vec![put_op("a", Value::int(2))]));
    log.apply(&Command::Compact { collection: key("c"), first });
    let received = incoming.receive(log.records.next_chunk(1, usize::MAX).unwrap()).unwrap();
    assert_same(&received, &log.records);
}

#[test]
fn a_snapshot_that_contradicts_itself_is_a_violation() {
    let damages: [fn(&mut SnapshotChunk); 4] = [
        |chunk| chunk.records.clear(),
        |chunk| chunk.records[0].1 = Some(Record::default()),
        |chunk| chunk.histories[0].versions.reverse(),
        |chunk| {
            let part = PartSender::default().next_part(0);
            let last = crate::snapshot_metadata::Part { is_last: true, ..part };
            chunk.metadata = Some(Box::new(SnapshotMetadata(Form::Part(last))));
        },
    ];
    for damage in damages {
        let mut log = TestLog::new();
        [4, 7, 7].into_iter().for_each(|kind| step(&mut log, kind, 1));
        log.records.begin_snapshot(1);
        let mut chunk = log.records.next_chunk(1, usize::MAX).unwrap();
        damage(&mut chunk);
        assert!(IncomingSnapshot::default().receive(chunk).unwrap().violation().is_some());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn metadata_in_parts_includes_the_changes_made_during_the_transfer(
        before in vec((0..KINDS, 0..20u64), 100..200), during in vec((0..KINDS, 0..20u64), 0..100)
    ) {
        let mut log = TestLog::new();
        before.into_iter().for_each(|(kind, n)| step(&mut log, kind, n));
        log.records.begin_bounded_snapshot(1, METADATA_BYTES);
        let (mut incoming, mut during) = (IncomingSnapshot::default(), during.into_iter());
        let received = loop {
            during.by_ref().take(3).for_each(|(kind, n)| step(&mut log, kind, n));
            if let Some(received) = transfer(&mut log.records, &mut incoming) {
                break received;
            }
        };
        assert_same(&received, &log.records);
    }
}
