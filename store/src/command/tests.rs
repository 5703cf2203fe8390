use super::*;
use crate::backup::BackupEntry;
use crate::collection::{
    CollectionItem, Compare, CompareOperand, KeyRange, Op, Put, RangeEnd, RangeQuery, RangeResult, Relation,
    Txn, TxnOpResult,
};
use crate::patch::Patch;
use crate::testing::blob;
use crate::transaction::access::{Access, Accesses, Conclusion, Evaluation, KeyAccess};
use crate::transaction::commit_id::{CommitTicket, ReadPoint};
use crate::transaction::joint::{JointTicket, JointVerdict, RecordedId};
use crate::{CommitSessionId, Condition, Record};
use proptest::collection::vec;
use proptest::prelude::*;

/// A size is at most this many times the encoded one, beyond its header.
const FACTOR_MAX: usize = 12;

/// Numbers with the shortest and the longest encoding.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![1 => Just(0), 3 => Just(u64::MAX)]
}

fn lease(n: u64) -> LeaseId {
    LeaseId(if n == 0 { 0 } else { i64::MIN })
}

fn key() -> impl Strategy<Value = Key> {
    prop_oneof![Just(0), Just(200), Just(20_000)].prop_map(|bytes| Key::new(&vec![1; bytes]))
}

fn value() -> impl Strategy<Value = Value> {
    prop_oneof![Just(0), Just(200), Just(20_000)].prop_map(blob)
}

fn span() -> impl Strategy<Value = KeyRange> {
    let until = prop_oneof![Just(RangeEnd::SingleKey), key().prop_map(RangeEnd::Before)];
    (key(), until).prop_map(|(from, until)| KeyRange { from, until })
}

fn item() -> impl Strategy<Value = CollectionItem> {
    (key(), value(), number()).prop_map(|(key, value, n)| CollectionItem {
        key,
        value: Some(value),
        create_revision: n,
        mod_revision: n,
        version: u32::try_from(n).unwrap_or(u32::MAX),
        lease: lease(n),
    })
}

fn txn() -> impl Strategy<Value = Txn> {
    let target = prop_oneof![
        number().prop_map(|n| CompareOperand::Lease(lease(n).0)),
        value().prop_map(CompareOperand::Value)
    ];
    let compare =
        (span(), target).prop_map(|(span, target)| Compare { span, relation: Relation::Less, target });
    let op = prop_oneof![
        (span(), number()).prop_map(|(span, n)| {
            let bounds = (n, n);
            Op::Range(RangeQuery {
                revision: n,
                limit: n,
                create_revision: bounds,
                mod_revision: bounds,
                ..RangeQuery::of(span)
            })
        }),
        item().prop_map(|i| Op::Put(Put {
            key: i.key,
            value: i.value,
            lease: Some(i.lease),
            include_previous: true
        })),
        span().prop_map(|span| Op::Delete { span, include_previous: true }),
    ];
    let op = op.prop_recursive(2, 20, 10, |op| {
        vec(op, 0..10).prop_map(|failure| Op::Txn(Box::new(Txn { failure, ..Txn::default() })))
    });
    (vec(compare, 0..10), vec(op, 0..20)).prop_map(|(compares, success)| Txn {
        compares,
        success,
        failure: Vec::new(),
    })
}

fn action() -> impl Strategy<Value = Action> {
    let partition = PartitionId(u32::MAX);
    let tx = TxId { partition, session: u64::MAX, seq: u64::MAX };
    let op = CommitId { session: CommitSessionId(u64::MAX), seq: u64::MAX };
    let change = (value(), number(), 0..4).prop_map(|(value, n, kind)| match kind {
        0 => Change::PutFor { value, condition: Condition::Version(n), ttl_ms: n },
        1 => Change::TestAndSet { old: value.clone(), new: value },
        2 => Change::AddDelOnList { add: value.clone(), remove: value },
        _ => Change::Patch { patch: Patch::Merge(value), condition: Condition::Version(n) },
    });
    let change = change.boxed();
    let access = (key(), number(), change.clone()).prop_map(|(key, n, change)| KeyAccess {
        key,
        seen: ObservedState::Version(n),
        access: Access::Update(change),
        wants_value: true,
    });
    let accesses = vec(access, 0..30)
        .prop_map(|keys| Accesses {
            keys,
            started_us: u64::MAX,
            clock_us: u64::MAX,
            value_bytes_max: u64::MAX,
        })
        .boxed();
    let read = Some(ReadPoint { recovery_id: u64::MAX, version: u64::MAX });
    let ticket = Some(CommitTicket { id: op, read, is_repeated: true });
    let intent = prop_oneof![Just(Intent::Keep), value().prop_map(Intent::Put)];
    let intents = vec((key(), number().prop_map(ObservedState::Version), intent), 0..30).boxed();
    let entry = (key(), item(), 0..3).prop_map(|(collection, item, kind)| match kind {
        0 => BackupEntry::Lease { collection, lease: item.lease, ttl_s: item.mod_revision },
        1 => BackupEntry::Key {
            key: item.key,
            value: blob(200),
            version: item.mod_revision,
            ttl_ms: Some(u64::MAX),
        },
        _ => BackupEntry::Item { collection, item },
    });
    let step = prop_oneof![
        vec(entry, 0..30).prop_map(RestoreStep::Load),
        Just(RestoreStep::BeginHigh { first_version: u64::MAX })
    ];
    let edit = prop_oneof![3 => txn().prop_map(CollectionEdit::Txn), 1 => number().prop_map(|n| CollectionEdit::Grant { lease: lease(n), ttl_s: n })];
    prop_oneof![
        (key(), change).prop_map(|(key, change)| Action::Change { key, change, value_bytes_max: u64::MAX }),
        (key(), edit).prop_map(|(collection, edit)| Action::Edit { collection, edit }),
        intents.clone().prop_map(move |keys| Action::Commit { keys, op: Some(op) }),
        intents.prop_map(move |keys| Action::Lock { tx, keys }),
        vec(Just(partition), 0..50)
            .prop_map(move |participants| Action::Decide { participants, op: Some(op) }),
        Just(Action::Abort { tx }),
        Just(Action::Fence { id: op, read }),
        accesses.clone().prop_map(move |accesses| Action::Prepare { tx, accesses: Box::new(accesses) }),
        vec((Just(partition), accesses.clone()), 0..4).prop_map(move |participants| {
            Action::ConcludeJointly(Arc::new(JointCommit {
                ticket: ticket.map(JointTicket::WithoutPoint),
                participants,
            }))
        }),
        (accesses, vec(Just(partition), 0..50)).prop_map(move |(accesses, participants)| {
            Action::Conclude(Box::new(Conclusion {
                tx: Some(tx),
                participants: participants.into(),
                ticket,
                accesses,
            }))
        }),
        step.prop_map(|step| Action::Restore { id: RestoreId { backup: u64::MAX, run: u64::MAX }, step }),
        key().prop_map(|collection| Action::RaiseRevision { collection, above: u64::MAX }),
    ]
}

fn joint_part() -> impl Strategy<Value = JointPart> {
    let read = value().prop_map(|value| Record { version: u64::MAX, value: Some(value) });
    let evaluated = (vec(read, 0..9), vec(number(), 0..9)).prop_map(|(reads, versions)| {
        let point = ReadPoint { recovery_id: u64::MAX, version: u64::MAX };
        let evaluated = Evaluated { point, clock_us: u64::MAX, evaluation: Evaluation::Complete, reads };
        JointOutcome::Evaluated(Arc::new(JointResult { evaluated, versions }))
    });
    let outcome = prop_oneof![evaluated, vec(key(), 0..9).prop_map(JointOutcome::Conflict)];
    let write = (key(), value().prop_map(|value| Intent::PutFor(value, u64::MAX)));
    (vec(write, 0..30), proptest::option::of(outcome)).prop_map(|(writes, outcome)| {
        let id = Some(RecordedId::WithPoint(CommitId { session: CommitSessionId(u64::MAX), seq: u64::MAX }));
        let tx = TxId { partition: PartitionId(u32::MAX), session: u64::MAX, seq: u64::MAX };
        JointPart {
            tx,
            writes,
            verdict: outcome.map(|outcome| JointVerdict { acked_up_to: u64::MAX, id, outcome }),
            places: None,
        }
    })
}

fn command() -> impl Strategy<Value = Command> {
    let checkpoint =
        number().prop_map(|n| LeaseCheckpoint { lease: lease(n), granted: n, remaining_ms: Some(n) });
    prop_oneof![
        8 => (number(), action()).prop_map(|(n, action)| Command::Execute { seq: SessionSeq { session: n, seq: n, acked_up_to: n }, action }),
        2 => joint_part().prop_map(|part| Command::Joint(Box::new(part))),
        1 => vec((key(), number()), 0..50).prop_map(|keys| Command::Expire { keys }),
        1 => (key(), number()).prop_map(|(collection, n)| Command::ExpireLease { collection, lease: lease(n), granted: n }),
        1 => (key(), number()).prop_map(|(collection, first)| Command::Compact { collection, first }),
        1 => vec(number().prop_map(NodeId), 0..20).prop_map(|members| Command::OverridePlacement { members }),
        1 => vec(number().prop_map(|n| KeyAge { up_to: n, age_ms: n }), 0..50).prop_map(|ages| Command::CheckpointKeyAges { ages }),
        1 => (key(), vec(checkpoint, 0..50)).prop_map(|(collection, leases)| Command::CheckpointLeases { collection, leases }),
    ]
}

fn result() -> impl Strategy<Value = CommandResult> {
    let op = prop_oneof![
        (vec(item(), 0..20), number()).prop_map(|(items, n)| TxnOpResult::Range(RangeResult {
            items,
            count: n,
            has_more: true,
            revision: n
        })),
        item().prop_map(|item| TxnOpResult::Put { previous: Some(item) }),
        (vec(item(), 0..20), number()).prop_map(|(previous, count)| TxnOpResult::Deleted { count, previous }),
        Just(TxnOpResult::Txn(TxnResult { succeeded: true, results: Vec::new() })),
    ];
    let edited = |results| {
        let txn = Some(TxnResult { succeeded: true, results });
        CommandResult::Edited(Box::new(Ok(EditResult { revision: u64::MAX, txn })))
    };
    prop_oneof![vec(op, 0..30).prop_map(edited), vec(key(), 0..50).prop_map(CommandResult::Conflict)]
}

proptest! {
    #[test]
    fn the_size_of_a_command_is_a_close_upper_bound_of_its_encoding(command in command()) {
        let encoded = postcard::to_vec(&command).unwrap().len();
        prop_assert!((encoded..=HEADER_BYTES + FACTOR_MAX * encoded).contains(&command.wire_bytes()));
    }

    #[test]
    #[ignore = "slow, but in the gate"]
    fn the_size_of_a_result_is_an_upper_bound_of_all_but_its_header(result in result()) {
        prop_assert!(postcard::to_vec(&result).unwrap().len() <= 32 + result.wire_bytes());
    }
}
