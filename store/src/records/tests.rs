use super::*;
use crate::collection::{Compare, CompareOperand, KeyRange, Op, Put, Relation, Txn};
use crate::patch::Patch;
use crate::restore::{FIRST_VERSION_MAX, RESTORED_VERSION_MAX, RestoreId, RestoreStep};
use crate::testing::{TestLog, blob, change, edit, key, put, put_op, range_op, txn};
use crate::{CollectionEdit, Condition, Data, LeaseId, Value};

const KEYS: usize = 10_000;

fn list(items: usize) -> Value {
    Value::encode(&Data::List((0..items).map(|n| Data::Int(n.into())).collect()))
}

fn object(name: &str, data: Data) -> Data {
    Data::Object([(name.to_owned(), data)].into())
}

fn delete_op(span: KeyRange) -> Op {
    Op::Delete { span, include_previous: false }
}

fn compare(span: KeyRange) -> Compare {
    Compare { span, relation: Relation::Greater, target: CompareOperand::Version(0) }
}

/// A long list, and a collection with many keys on one lease.
fn populated() -> TestLog {
    let mut log = TestLog::new();
    log.execute(put("list", list(100_000)));
    log.execute(edit(CollectionEdit::Grant { lease: LeaseId(1), ttl_s: 1 }));
    let leased = |n| {
        Op::Put(Put {
            key: key(&format!("{n:05}")),
            value: Some(blob(1)),
            lease: Some(LeaseId(1)),
            include_previous: false,
        })
    };
    log.execute(txn((0..KEYS).map(leased).collect()));
    log
}

#[test]
fn ordinary_writes_are_no_work() {
    let (log, one) = (populated(), || KeyRange::one(key("00001")));
    let update = Txn {
        compares: vec![compare(one())],
        success: vec![put_op("00001", blob(9000))],
        failure: vec![range_op(one())],
    };
    for action in [
        put("list", blob(1 << 20)),
        change("list", Change::Delete { condition: Condition::Always }),
        change("counter", Change::AddOnNumber { by: Value::int(1) }),
        edit(CollectionEdit::Txn(update)),
        txn(vec![delete_op(one())]),
    ] {
        assert_eq!(log.records.action_work_bytes(&action, 1 << 20), 0);
    }
}

#[test]
fn work_grows_with_the_state_that_a_command_processes() {
    let mut log = populated();
    let (list_bytes, all) = (list(100_000).as_bytes().len(), KeyRange::all);
    let patch = |patch| change("list", Change::Patch { patch, condition: Condition::Always });
    let compares =
        |count| edit(CollectionEdit::Txn(Txn { compares: vec![compare(all()); count], ..Txn::default() }));
    let nested = Op::Txn(Box::new(Txn { failure: vec![range_op(all())], ..Txn::default() }));
    for (action, bytes_min) in [
        (patch(Patch::Operations(list(10))), 10 * list_bytes),
        (
            patch(Patch::Merge(Value::encode(&object("a", object("b", object("c", Data::Null)))))),
            3 * list_bytes,
        ),
        (change("list", Change::AddDelOnList { add: list(1), remove: list(1000) }), 10 * list_bytes),
        (change("list", Change::AddOnNumber { by: Value::int(1) }), list_bytes),
        (change("list", Change::Put { value: Value::int(1), condition: Condition::Absent }), list_bytes),
        (change("list", Change::Delete { condition: Condition::Version(1) }), list_bytes),
        (change("list", Change::TestAndSet { old: Value::int(1), new: Value::int(2) }), list_bytes),
        (compares(100), 100 * 10 * KEYS),
        (txn(vec![nested]), 50 * KEYS),
        (txn(vec![delete_op(all())]), 200 * KEYS),
        (edit(CollectionEdit::Revoke { lease: LeaseId(1) }), 200 * KEYS),
    ] {
        assert!(log.records.work_bytes(&log.command(action.clone())) >= bytes_min, "{action:?}");
        assert!(Records::default().action_work_bytes(&action, 0) < bytes_min / 10);
    }
    let narrow = txn(vec![range_op(KeyRange::prefix(b"0001"))]);
    assert!(log.records.action_work_bytes(&narrow, 0) < 1000, "a short range of a large collection is cheap");
    let expire = Command::ExpireLease { collection: key("c"), lease: LeaseId(1), granted: 3 };
    assert!(log.records.work_bytes(&expire) >= 200 * KEYS);
    log.apply(&expire);
    assert!(
        log.records.work_bytes(&Command::Compact { collection: key("c"), first: log.index }) >= 200 * KEYS
    );
}

#[test]
fn a_command_that_breaks_an_invariant_is_a_violation_and_no_panic() {
    let commands: [fn(&mut TestLog) -> Command; 4] = [
        |log| log.command(txn(vec![put_op("twice", blob(1)), put_op("twice", blob(2))])),
        |log| Command::CheckpointKeyAges { ages: vec![KeyAge { up_to: log.index + 1, age_ms: 1 }] },
        |_| Command::CheckpointKeyAges {
            ages: vec![KeyAge { up_to: 1, age_ms: 1 }, KeyAge { up_to: 2, age_ms: 2 }],
        },
        |log| {
            log.index -= 1;
            Command::ForgetCommits { up_to: 0 }
        },
    ];
    for command in commands {
        let mut log = populated();
        let command = command(&mut log);
        assert_eq!(log.records.violation(), None);
        log.apply(&command);
        assert!(log.records.violation().is_some(), "{command:?}");
    }
}

#[test]
fn only_the_new_step_begins_a_restore_above_the_limit_of_raise_revision() {
    let first_version = u64::MAX;
    for (step, version) in [
        (RestoreStep::Begin { first_version }, FIRST_VERSION_MAX),
        (RestoreStep::BeginHigh { first_version }, RESTORED_VERSION_MAX),
    ] {
        let result = TestLog::new().execute(Action::Restore { id: RestoreId { backup: 1, run: 1 }, step });
        assert_eq!(result, CommandResult::Done { version, value: None });
    }
}
