//! Pins the numbers that decide the results of logged commands. Replicas of two releases would diverge if one
//! of them changed.
//!
//! These tests are outside `store`, so that they see the values of the shipped program and not those of
//! `cfg(test)`.

use num_bigint::BigInt;
use ring::NodeId;
use store::admin::AdminStep;
use store::backup::BackupEntry;
use store::collection::{CollectionItem, KeyRange, Op, Projection, Put, RangeEnd, RangeQuery, Txn};
use store::patch::{self, Patch};
use store::{
    Action, Change, ChangeOutcome, CollectionEdit, Command, CommandResult, Condition, Data, Index, Key,
    LeaseId, Record, Records, SessionSeq, StoreError, Value,
};

/// A partition with one client session, whose actions are on the collection "c".
struct Log {
    records: Records,
    index: Index,
}

impl Log {
    fn new() -> Log {
        let mut records = Records::default();
        records.apply(1, &Command::OpenSession { gateway: NodeId(1), nonce: 1 });
        Log { records, index: 1 }
    }

    fn execute(&mut self, action: Action) -> CommandResult {
        self.index += 1;
        let seq = SessionSeq { session: 1, seq: self.index, acked_up_to: self.index - 1 };
        self.records.apply(self.index, &Command::Execute { seq, action })
    }

    fn edit(&mut self, edit: CollectionEdit) -> Result<(), StoreError> {
        let result = self.execute(Action::Edit { collection: key("c"), edit });
        let CommandResult::Edited(edited) = result else { panic!("the edit was not applied: {result:?}") };
        edited.map(drop)
    }

    fn run(&mut self, success: Vec<Op>) -> Result<(), StoreError> {
        self.edit(CollectionEdit::Txn(Txn { success, ..Txn::default() }))
    }

    fn administer(&mut self, step: AdminStep) -> Index {
        let result = self.execute(Action::Administer { collection: key("c"), step });
        let CommandResult::Done { version, .. } = result else { panic!("the step has failed: {result:?}") };
        version
    }
}

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn put(name: &str, value: Value) -> Op {
    Op::Put(Put { key: key(name), value: Some(value), lease: Some(LeaseId::NONE), include_previous: false })
}

#[test]
fn the_named_limits_have_their_released_values() {
    assert_eq!(store::collection::KEYS_MAX, 200_000);
    assert_eq!(store::collection::RESULT_BYTES_MAX, 16 << 20);
    assert_eq!(store::change::NUMBER_BYTES_MAX, 64 << 10);
    assert_eq!(store::value::DEPTH_MAX, 128);
    assert_eq!(patch::OPERATIONS_MAX, 1000);
    assert_eq!(patch::COPIED_BYTES_MAX, 256 << 10);
    assert_eq!(patch::WORK_BYTES_MAX, 64 << 20);
    assert_eq!(store::transaction::access::EVALUATED_BYTES_MAX, 1 << 10);
    assert_eq!(store::sessions::named::CLOSED_GATEWAYS_MAX, 64);
    assert_eq!(store::restore::FIRST_VERSION_MAX, 1 << 62);
    assert_eq!(store::restore::RESTORED_VERSION_MAX, 3 << 61);
    assert_eq!(store::recovery::RECOVERY_ID_SHIFT, 44);
    assert_eq!(store::recovery::RECOVERY_EPOCH_SHIFT, 52);
    assert_eq!(store::key::RESERVED, 0xff);
    assert_eq!(store::key::LAYOUT_KEY, b"layout");
    assert_eq!(store::key::RING_COLLECTION, b"\xfering");
}

#[test]
fn a_transaction_is_refused_at_its_200_000th_key() {
    let mut log = Log::new();
    log.run((0..1000).map(|n| put(&format!("{n:03}"), Value::int(n))).collect()).unwrap();
    let count = |span| Op::Range(RangeQuery { projection: Projection::Count, ..RangeQuery::of(span) });
    for edit in [CollectionEdit::Txn, CollectionEdit::LiveTxn] {
        for (last_from, expected) in [("001", Ok(())), ("000", Err(StoreError::TooLarge))] {
            let mut success = vec![count(KeyRange::all()); 199];
            success.push(count(KeyRange { from: key(last_from), until: RangeEnd::Unbounded }));
            assert_eq!(log.edit(edit(Txn { success, ..Txn::default() })), expected);
        }
    }
}

#[test]
fn a_transaction_is_refused_at_16_mib_of_results_and_each_key_adds_40_bytes() {
    let value_of = |bytes: usize| {
        let header_bytes = Value::bytes(&vec![0; bytes]).as_bytes().len() - bytes;
        Value::bytes(&vec![0; bytes - header_bytes])
    };
    let (mut log, value_bytes) = (Log::new(), (1 << 20) - 40 - "a".len());
    log.run(vec![put("a", value_of(value_bytes)), put("b", value_of(value_bytes - 1))]).unwrap();
    let read = |name| Op::Range(RangeQuery::of(KeyRange::one(key(name))));
    for (last, expected) in [("b", Ok(())), ("a", Err(StoreError::TooLarge))] {
        assert_eq!(log.run([vec![read("a"); 15], vec![read(last)]].concat()), expected);
    }
}

/// This cost counts towards `WORK_BYTES_MAX`, if the change is an update in a collection.
#[test]
fn list_edits_and_patches_have_their_released_costs() {
    let bytes = |value: &Value| value.as_bytes().len();
    let list = |len| Value::encode(&Data::List(vec![Data::Null; len]));
    let (current, add, remove) = (list(1000), list(2), list(3));
    let expected = bytes(&current) + bytes(&add) + bytes(&remove) + 3 * 64;
    assert_eq!(Change::AddDelOnList { add, remove }.edited_bytes(Some(&current)), expected);

    let merge = Change::Patch { patch: Patch::Merge(list(1)), condition: Condition::Always };
    // One pass for the patch's only level and two for validation, of which four cost as much as one list
    // edit.
    let expected = (bytes(&current) + bytes(&list(1))) * 3 / 4;
    assert_eq!(merge.keeping_ttl().edited_bytes(Some(&current)), expected);
}

#[test]
fn an_integer_of_1024_bits_still_gives_a_finite_sum_with_a_double() {
    for (bits, expected) in [(1024, 2_f64.powi(1023)), (1025, f64::INFINITY)] {
        let record =
            Record { version: 1, value: Some(Value::encode(&Data::Int(BigInt::from(1) << (bits - 1)))) };
        let sum = Change::AddOnNumber { by: Value::encode(&Data::Double(0.5)) }.apply(&record, usize::MAX);
        assert_eq!(sum, ChangeOutcome::Write(Some(Value::encode(&Data::Double(expected)))));
    }
}

/// Deleted keys count towards `KEYS_MAX` until they are purged.
#[test]
fn one_entry_purges_2000_changes() {
    for (changes, is_unfinished) in [(2000, false), (2001, true)] {
        let mut log = Log::new();
        (0..=changes).for_each(|n| log.run(vec![put("k", Value::int(n))]).unwrap());
        log.edit(CollectionEdit::Compact { revision: log.index }).unwrap();
        assert_eq!(log.records.collections().get(&key("c")).needs_purge(), is_unfinished);
    }
}

#[test]
fn a_lease_that_a_backup_lacks_is_restored_with_60_seconds() {
    let (mut log, lease, value) = (Log::new(), LeaseId(7), Some(Value::int(1)));
    let item =
        CollectionItem { key: key("k"), value, create_revision: 1, mod_revision: 1, version: 1, lease };
    let restore = log.administer(AdminStep::BeginRestore { first_version: 100 });
    log.administer(AdminStep::Load {
        restore,
        entries: vec![BackupEntry::Item { collection: key("c"), item }],
    });
    log.administer(AdminStep::FinishRestore { restore, may_overwrite: false });
    assert_eq!(log.records.collections().get(&key("c")).lease(lease).map(|lease| lease.ttl_s), Some(60));
}
