mod model;

use crate::admin::AdminStep;
use crate::backup::{BackupEntry, PinId};
use crate::collection::{KeyRange, Op, Put};
use crate::history::{Cause, Event, Floor, HistoryStep, Loss, Queue, Rule, Rules, Scope, Trim};
use crate::patch::Patch;
use crate::restore::{RestoreId, RestoreStep};
use crate::testing::{TestLog, blob, change, conclude, edit, key, prepare, put, put_op, rule, tx, txn};
use crate::transaction::access::Access;
use crate::{
    Action, Change, CollectionEdit, Command, Condition, Data, IncomingSnapshot, Index, Intent, LeaseId, Value,
};

fn set_rules(log: &mut TestLog, revision: Index, all: Vec<Rule>) {
    log.apply(&Command::History(HistoryStep::SetRules(Rules { revision, all })));
}

/// A log with rules for the plain keys "a/" and "b/", and for the collection "c".
fn keeping() -> TestLog {
    let mut log = TestLog::new();
    set_rules(
        &mut log,
        1,
        vec![rule(Scope::Keys, "a/"), rule(Scope::Keys, "b/"), rule(Scope::Collections, "c")],
    );
    log
}

fn queue<'a>(log: &'a TestLog, name: &str) -> &'a Queue {
    let scope = if name == "c" { Scope::Collections } else { Scope::Keys };
    log.records.history().queue(scope, &key(name)).expect("a rule covers it")
}

fn events(log: &TestLog, name: &str) -> Vec<Event> {
    let queue = queue(log, name);
    queue.after(queue.floor().index).unwrap().cloned().collect()
}

fn causes(log: &TestLog, name: &str) -> Vec<(Cause, Option<Value>)> {
    events(log, name).into_iter().map(|event| (event.cause, event.value)).collect()
}

fn trim(log: &mut TestLog, name: &str, up_to: Index) {
    let queue = queue(log, name).id();
    log.apply(&Command::History(HistoryStep::Trim(Trim {
        queue,
        up_to,
        loss: Loss::Age,
        hot_keys: Vec::new(),
    })));
}

fn put_for(name: &str, number: i64) -> Action {
    change(name, Change::PutFor { value: Value::int(number), condition: Condition::Always, ttl_ms: 9 })
}

fn int(number: i64) -> Option<Value> {
    Some(Value::int(number))
}

fn administer(step: AdminStep) -> Action {
    Action::Administer { collection: key("c"), step }
}

#[test]
fn an_event_has_the_key_version_value_ttl_and_cause_of_its_change() {
    let mut log = keeping();
    log.apply(&Command::RaiseVersions { first: 1000 });
    let first = log.index + 1;
    log.execute(put_for("a/k", 1));
    log.execute(change("a/k", Change::SetTtl { ttl_ms: Some(20), condition: Condition::Always }));
    log.execute(change("a/k", Change::Increment { by: Value::int(2), ttl_ms: None }));
    log.apply(&Command::Expire { keys: vec![(key("a/k"), 1002)] });
    let expected = [
        (int(1), Some(9), Cause::Write),
        (int(1), Some(20), Cause::TtlChange),
        (int(3), Some(20), Cause::Write),
        (None, None, Cause::Expiry),
    ];
    let event = |(n, (value, ttl_ms, cause)): (u64, _)| Event {
        index: first + n,
        key: key("a/k"),
        version: 1001 + n,
        value,
        ttl_ms,
        cause,
        placed: None,
    };
    assert_eq!(events(&log, "a/"), (0u64..).zip(expected).map(event).collect::<Vec<_>>());
}

#[test]
fn an_equal_put_is_an_event_and_what_changes_nothing_is_none() {
    let mut log = keeping();
    let document = Value::encode(&Data::Object([("n".to_owned(), Data::Null)].into()));
    let command = log.command(put("a/k", document.clone()));
    log.apply(&command);
    log.apply(&command);
    log.execute(put("a/k", document.clone()));
    let nothing = Patch::Merge(Value::encode(&Data::Object([].into())));
    log.execute(change("a/k", Change::Patch { patch: nothing, condition: Condition::Always }));
    log.execute(change("a/k", Change::TestAndSet { old: Value::int(1), new: Value::int(2) }));
    log.execute(change("a/missing", Change::Delete { condition: Condition::Always }));
    log.execute(conclude(None, None, "a/missing", Access::Write(Intent::Delete)));
    log.execute(prepare(1, "a/k", Access::Write(Intent::Delete)));
    log.apply(&Command::FinishTx { tx: tx(1), commits: false });
    assert_eq!(causes(&log, "a/"), vec![(Cause::Write, Some(document)); 2]);
}

#[test]
fn keys_without_a_rule_take_no_memory_and_a_partition_without_rules_has_no_further_state() {
    let (mut plain, mut kept) = (TestLog::new(), keeping());
    plain.apply(&Command::KeepFirstRevision);
    for log in [&mut plain, &mut kept] {
        ["a", "a0", "c", "", "b"].into_iter().for_each(|name| _ = log.execute(put(name, blob(100))));
    }
    assert_eq!((kept.records.history().bytes(), kept.records.bytes()), (0, plain.records.bytes()));
    plain.records.begin_snapshot(1);
    assert!(!plain.records.next_chunk(1, usize::MAX).unwrap().has_metadata_part());
}

#[test]
fn a_transaction_s_write_has_the_index_of_its_end_and_the_version_of_its_lock() {
    let mut log = keeping();
    log.execute(prepare(1, "a/k", Access::Write(Intent::PutFor(Value::int(1), 9))));
    let locked = log.index;
    log.execute(conclude(Some(tx(2)), None, "a/decider", Access::Write(Intent::Put(Value::int(2)))));
    log.execute(conclude(None, None, "a/alone", Access::Write(Intent::Put(Value::int(3)))));
    log.apply(&Command::FinishTx { tx: tx(1), commits: true });
    let seen: Vec<_> = events(&log, "a/").iter().map(|e| (e.index, e.version, e.ttl_ms, e.cause)).collect();
    let expected = [
        (locked + 1, locked + 1, None, Cause::Transaction(Some(tx(2)))),
        (locked + 2, locked + 2, None, Cause::Transaction(None)),
        (locked + 3, locked, Some(9), Cause::Transaction(Some(tx(1)))),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn a_key_that_expires_under_a_lock_has_its_expiry_when_the_lock_ends() {
    let written = Cause::Transaction(Some(tx(1)));
    for (access, commits, last) in [
        (Access::Read, true, (Cause::Expiry, None)),
        (Access::Write(Intent::Put(Value::int(2))), false, (Cause::Expiry, None)),
        (Access::Write(Intent::PutKeepingTtl(Value::int(2))), true, (Cause::Expiry, None)),
        (Access::Write(Intent::Delete), true, (Cause::Expiry, None)),
        (Access::Write(Intent::Put(Value::int(2))), true, (written, int(2))),
    ] {
        let mut log = keeping();
        log.execute(put_for("a/k", 1));
        let expire = Command::Expire { keys: vec![(key("a/k"), log.index)] };
        log.execute(prepare(1, "a/k", access.clone()));
        log.apply(&expire);
        assert_eq!(events(&log, "a/").len(), 1, "{access:?}");
        log.apply(&Command::FinishTx { tx: tx(1), commits });
        assert_eq!(causes(&log, "a/"), [(Cause::Write, int(1)), last], "{access:?}");
    }
}

#[test]
fn one_entry_can_expire_a_key_and_write_it_again_and_a_trim_keeps_both_or_neither() {
    let mut log = keeping();
    log.execute(put_for("a/k", 1));
    let expire = Command::Expire { keys: vec![(key("a/k"), log.index)] };
    log.execute(prepare(1, "a/k", Access::Reserve));
    log.apply(&expire);
    log.execute(conclude(Some(tx(1)), None, "a/k", Access::Write(Intent::Put(Value::int(2)))));
    let concluded = log.index;
    assert_eq!(causes(&log, "a/")[1..], [(Cause::Expiry, None), (Cause::Transaction(Some(tx(1))), int(2))]);
    let first_two: usize = events(&log, "a/")[..2].iter().map(Event::memory_bytes).sum();
    assert_eq!(queue(&log, "a/").trim_point(first_two), Some(concluded));
    trim(&mut log, "a/", concluded);
    assert!(queue(&log, "a/").is_empty());
}

#[test]
fn a_trim_raises_the_floor_only_to_the_last_event_that_it_discards_and_only_for_its_rule() {
    let mut log = keeping();
    let start = log.index;
    log.execute(put("b/quiet", blob(1)));
    log.execute(put("a/k", blob(1)));
    let discarded = log.index;
    (0..5).for_each(|_| _ = log.execute(put("x", blob(1))));
    let (progress, up_to) = (log.records.change_log.last_change(), log.index);
    trim(&mut log, "a/", up_to);
    trim(&mut log, "a/", Index::MAX);
    let floor = Floor { index: discarded, loss: Loss::Age };
    assert_eq!(queue(&log, "a/").after(discarded - 1).err(), Some(floor));
    assert_eq!(queue(&log, "a/").after(discarded).map(Iterator::count), Ok(0));
    assert_eq!(queue(&log, "b/").after(start).map(Iterator::count), Ok(1));
    assert_eq!(queue(&log, "b/").after(start - 1).err(), Some(Floor { index: start, loss: Loss::RuleStart }));
    assert_eq!(log.records.change_log.last_change(), progress, "a trim would make an idle ring write deltas");
}

#[test]
fn a_long_queue_is_searched_and_trimmed_at_every_place() {
    let mut log = keeping();
    let start = log.index;
    (0..600).for_each(|n| _ = log.execute(put("a/k", Value::int(n))));
    let (end, full_bytes) = (log.index, log.records.bytes());
    for floor in [0, 1, 127, 128, 129, 400, 599, 600].map(|events| start + events) {
        trim(&mut log, "a/", floor);
        let queue = queue(&log, "a/");
        for index in floor..=end {
            assert!(
                queue.after(index).unwrap().map(|event| event.index).eq(index + 1..=end),
                "{floor} {index}"
            );
            assert_eq!(
                queue.back_from(index).next().map(|event| event.index),
                (index > floor).then_some(index)
            );
        }
        assert_eq!(queue.bytes(), events(&log, "a/").iter().map(Event::memory_bytes).sum::<usize>());
    }
    assert!(log.records.history_bytes() == 0 && log.records.bytes() < full_bytes / 10);
    assert!(!log.records.is_settled(), "large trims are freed in slices");
}

#[test]
fn small_changes_of_a_large_value_never_take_a_partition_far_beyond_the_limit() {
    let mut log = TestLog::new();
    set_rules(&mut log, 1, vec![Rule { bytes_max: 250_000, ..rule(Scope::Keys, "a/") }]);
    log.execute(put("a/k", blob(100_000)));
    let renew = change("a/k", Change::SetTtl { ttl_ms: Some(9), condition: Condition::Always });
    assert!(log.records.recorded_bytes(&renew) > 100_000);
    (0..50).for_each(|_| _ = log.execute(renew.clone()));
    assert_eq!(
        (queue(&log, "a/").len(), queue(&log, "a/").floor()),
        (2, Floor { index: log.index - 2, loss: Loss::Bytes })
    );
    log.execute(put("a/k", blob(300_000)));
    assert_eq!(queue(&log, "a/").len(), 1, "a consumer that is current still gets the newest entry");
}

/// The keys of the events that a reader of this prefix gets after `index`.
fn read(log: &TestLog, index: Index, prefix: &str) -> Result<Vec<crate::Key>, Floor> {
    let events = queue(log, "a/").after_for(index, &[key(prefix)])?;
    Ok(events
        .map(|event| event.key.clone())
        .filter(|k| k.as_bytes().starts_with(prefix.as_bytes()))
        .collect())
}

fn limited_to(bytes_max: u64) -> TestLog {
    let mut log = TestLog::new();
    set_rules(&mut log, 1, vec![Rule { bytes_max, ..rule(Scope::Keys, "a/") }]);
    log
}

#[test]
fn a_hot_key_costs_only_its_own_events() {
    let long = format!("a/{}", "x".repeat(300));
    for (hot, value_bytes) in [("a/hot", 5000), ("a/hot", 1), (long.as_str(), 1)] {
        let mut log = limited_to(20_000);
        let start = log.index;
        for n in 0..300 {
            if n % 100 == 0 {
                log.execute(put("a/hot/quiet", blob(10)));
            }
            log.execute(put(hot, blob(value_bytes)));
            assert!(queue(&log, "a/").bytes() <= 20_000);
        }
        assert_eq!(read(&log, start, "a/hot/"), Ok(vec![key("a/hot/quiet"); 3]));
        assert_eq!(read(&log, start, "a/idle"), Ok(Vec::new()));
        let floor = queue(&log, "a/").floor_of(&key(hot));
        assert_eq!((floor.loss, queue(&log, "a/").floor()), (Loss::Bytes, floor));
        for prefix in ["a/", hot] {
            assert_eq!(read(&log, floor.index - 1, prefix), Err(floor));
            assert!(read(&log, floor.index, prefix).is_ok_and(|keys| !keys.is_empty()));
        }
    }
}

#[test]
fn spared_events_go_when_they_fill_half_of_the_queue_or_many_keys_have_been_hot() {
    let mut log = limited_to(20_000);
    let start = log.index;
    for n in 0..200 {
        log.execute(put(&format!("a/quiet/{n}"), blob(10)));
        log.execute(put("a/hot", blob(2000)));
        assert!(queue(&log, "a/").bytes() <= 22_000);
    }
    assert!(read(&log, start, "a/quiet/").is_err());
    assert_eq!(read(&log, log.index - 60, "a/quiet/").map(|keys| keys.len()), Ok(30));

    let mut log = limited_to(20_000);
    log.execute(put("a/quiet", blob(10)));
    for n in 0..20 {
        (0..10).for_each(|_| _ = log.execute(put(&format!("a/{n}/"), blob(5000))));
        assert!(queue(&log, "a/").gaps.len() <= 8);
    }
    assert!(["a/0/", "a/quiet"].iter().all(|prefix| read(&log, start, prefix).is_err()));
}

#[test]
fn a_snapshot_grows_by_the_values_and_events_of_small_changes() {
    let mut log = keeping();
    ["a/k", "x"].into_iter().for_each(|name| _ = log.execute(put(name, blob(10_000))));
    log.execute(txn(vec![put_op("k", blob(10_000))]));
    let renew = |name| change(name, Change::SetTtl { ttl_ms: Some(9), condition: Condition::Always });
    let keep = Put { key: key("k"), value: None, lease: Some(LeaseId::NONE), include_previous: false };
    let actions =
        [renew("a/k"), renew("x"), put("a/k", blob(10_000)), put("x", blob(1)), txn(vec![Op::Put(keep)])];
    assert_eq!(actions.map(|action| log.records.snapshot_growth_bytes(&action) / 10_000), [2, 1, 2, 0, 1]);
}

#[test]
fn rules_are_replaced_only_by_later_ones_and_one_that_is_added_again_starts_without_events() {
    let mut log = keeping();
    ["a/k", "b/k"].into_iter().for_each(|name| _ = log.execute(put(name, blob(1))));
    set_rules(&mut log, 1, Vec::new());
    assert_eq!(log.records.history().queues().len(), 3);
    let former_id = queue(&log, "b/").id();
    let longer = Rule { changed: 5, retention_ms: 99, ..rule(Scope::Keys, "a/") };
    let again = Rule { created: 5, ..rule(Scope::Keys, "b/") };
    set_rules(
        &mut log,
        5,
        vec![longer.clone(), rule(Scope::Keys, "a/nested"), again.clone(), rule(Scope::Keys, "a")],
    );
    assert!(log.records.history().has_rules(&[longer, again]));
    assert_eq!((queue(&log, "a/nested").len(), queue(&log, "b/").len()), (1, 0));
    assert_eq!(queue(&log, "b/").floor(), Floor { index: log.index, loss: Loss::RuleStart });
    log.execute(put("b/k", blob(1)));
    log.apply(&Command::History(HistoryStep::Trim(Trim {
        queue: former_id,
        up_to: Index::MAX,
        loss: Loss::Age,
        hot_keys: Vec::new(),
    })));
    assert_eq!(queue(&log, "b/").len(), 1, "a late trim is for the former rule");
    set_rules(&mut log, 6, Vec::new());
    assert_eq!(log.records.history_bytes(), 0);
}

#[test]
fn a_collection_has_one_event_for_each_revision_and_for_its_deletion_and_restore() {
    let (mut log, mut expected) = (keeping(), Vec::new());
    let mut expect =
        |log: &TestLog, cause| expected.push((log.index, log.records.version_at(log.index), cause));
    log.execute(edit(CollectionEdit::Grant { lease: LeaseId(1), ttl_s: 9 }));
    log.execute(txn((0..20).map(|n| put_op(&n.to_string(), blob(1))).collect()));
    expect(&log, Cause::CollectionChanged);
    log.execute(edit(CollectionEdit::Compact { revision: log.index }));
    log.execute(edit(CollectionEdit::Revoke { lease: LeaseId(1) }));
    // It stores its tombstones later, which must add no event.
    log.execute(txn(vec![Op::Delete { span: KeyRange::all(), include_previous: false }]));
    expect(&log, Cause::CollectionChanged);
    log.records.settle_fully();
    log.execute(administer(AdminStep::Delete));
    expect(&log, Cause::CollectionDeleted);
    log.execute(administer(AdminStep::Delete));
    log.execute(administer(AdminStep::BeginRestore { first_version: 1000 }));
    let entries = vec![BackupEntry::Lease { collection: key("c"), lease: LeaseId(2), ttl_s: 9 }];
    log.execute(administer(AdminStep::Load { restore: 1000, entries }));
    log.execute(administer(AdminStep::FinishKeepingLocks { restore: 1000, may_overwrite: true }));
    expect(&log, Cause::CollectionRestored);
    log.execute(Action::RaiseRevision { collection: key("c"), above: 2000 });
    expect(&log, Cause::CollectionRestored);
    assert_eq!(events(&log, "c").iter().map(|e| (e.index, e.version, e.cause)).collect::<Vec<_>>(), expected);
    assert!(events(&log, "c").iter().all(|event| event.key == key("c") && event.value.is_none()));
}

#[test]
fn a_collection_that_is_created_right_after_a_deletion_has_an_event() {
    let mut log = keeping();
    log.execute(txn(vec![put_op("k", blob(1))]));
    log.execute(administer(AdminStep::Delete));
    log.execute(txn(vec![put_op("k", blob(1))]));
    let causes: Vec<Cause> = events(&log, "c").iter().map(|event| event.cause).collect();
    assert_eq!(causes, [Cause::CollectionChanged, Cause::CollectionDeleted, Cause::CollectionChanged]);
}

#[test]
fn a_rule_for_all_collections_leaves_out_the_ring_s_own() {
    let mut log = TestLog::new();
    set_rules(&mut log, 1, vec![rule(Scope::Collections, "")]);
    let Action::Edit { edit, .. } = txn(vec![put_op("user", blob(1))]) else { panic!("it is an edit") };
    log.execute(Action::Edit { collection: crate::Key::new(crate::key::RING_COLLECTION), edit });
    log.execute(put("plain", blob(1)));
    assert!(queue(&log, "c").is_empty());
}

#[test]
fn a_restore_records_nothing_and_ends_every_earlier_position() {
    let mut log = keeping();
    log.execute(put("a/k", blob(1)));
    log.execute(change("a/k", Change::Delete { condition: Condition::Always }));
    let restore = |step| Action::Restore { id: RestoreId { backup: 1, run: 2 }, step };
    log.execute(restore(RestoreStep::Begin { first_version: 1000 }));
    let entry = BackupEntry::Key { key: key("a/k"), value: blob(1), version: 7, ttl_ms: None };
    log.execute(restore(RestoreStep::Load(vec![entry])));
    log.execute(restore(RestoreStep::Finish));
    let floor = Floor { index: log.index, loss: Loss::Restore };
    assert_eq!((queue(&log, "a/").floor(), log.records.history_bytes(), log.records.len()), (floor, 0, 1));
    log.execute(put("a/k", Value::int(1)));
    log.execute(restore(RestoreStep::Finish));
    assert_eq!((queue(&log, "a/").floor(), causes(&log, "a/")), (floor, vec![(Cause::Write, int(1))]));
}

#[test]
fn a_backup_has_no_events_and_they_do_not_count_as_data() {
    let (mut log, id) = (keeping(), PinId { backup: 1, round: 0 });
    log.execute(put("a/k", blob(1)));
    log.execute(change("a/k", Change::Delete { condition: Condition::Always }));
    log.records.pin(id, log.index).unwrap();
    assert!(log.records.pinned_page((id, log.index), None, &[], 1000).unwrap().entries.is_empty());
    assert!(log.records.is_empty() && !log.records.is_in_use() && log.records.history_bytes() > 0);
}

#[test]
fn a_snapshot_streams_the_events_in_bounded_chunks_and_a_missing_run_is_a_violation() {
    let mut log = keeping();
    (0..500).for_each(|_| _ = log.execute(put("a/k", blob(100))));
    log.records.begin_bounded_snapshot(1, 4000);
    assert!(log.records.snapshot_remainder_bytes(1, 10).unwrap() > log.records.history_bytes());
    let chunks: Vec<_> = core::iter::from_fn(|| log.records.next_chunk(1, 1000)).collect();
    for chunk in &chunks {
        let encoded = postcard::to_vec(chunk).unwrap().len();
        assert!(
            encoded <= chunk.wire_bytes() && chunk.wire_bytes() < 2500,
            "{encoded} {}",
            chunk.wire_bytes()
        );
    }
    let receive = |chunks: Vec<crate::SnapshotChunk>| {
        let mut incoming = IncomingSnapshot::default();
        chunks.into_iter().find_map(|chunk| incoming.receive(chunk)).expect("it is complete")
    };
    let copy = receive(chunks.clone());
    assert_eq!(
        (copy.digest(None, usize::MAX), copy.violation()),
        (log.records.digest(None, usize::MAX), None)
    );
    let mut damaged = chunks;
    damaged[50].metadata = None;
    assert!(receive(damaged).violation().is_some());
}

#[test]
fn replicas_whose_events_differ_have_different_digests_and_ordered_listings() {
    let digest = |first: &str, number| {
        let mut log = keeping();
        log.execute(put(first, Value::int(number)));
        log.execute(change(first, Change::Delete { condition: Condition::Always }));
        log.execute(put("a/a", Value::int(0)));
        let names = log.records.list(None, usize::MAX).unwrap().items;
        assert!(names.is_sorted_by(|a, b| a.0 < b.0), "{names:?}");
        let next = |last: &crate::digest::Digest| log.records.digest(Some(last.next.as_ref()?), 1);
        assert_eq!(core::iter::successors(log.records.digest(None, 1), next).count(), names.len());
        log.records.digest(None, usize::MAX).unwrap().hash
    };
    assert!(digest("a/k", 1) != digest("a/k", 2) && digest("a/k", 1) != digest("a/l", 1));
}
