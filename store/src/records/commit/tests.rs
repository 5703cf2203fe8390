use crate::backup::{BackupEntry, PinId};
use crate::recovery::RECOVERY_ID_SHIFT;
use crate::testing::{TestLog, change, conclude, key, prepare, put, tx};
use crate::transaction::access::Access;
use crate::transaction::commit_id::ReadPoint;
use crate::{
    Action, Change, Command, CommandResult, CommitId, Condition, Intent, ObservedState, RecordRef, Value,
};
use std::assert_matches;

fn finish(log: &mut TestLog, seq: u64) {
    log.apply(&Command::FinishTx { tx: tx(seq), commits: true });
}

#[test]
fn a_shared_lock_excludes_every_kind_of_writer_until_its_last_holder_finishes() {
    let mut log = TestLog::new();
    for seq in [1, 2] {
        assert_matches!(log.execute(prepare(seq, "k", Access::Read)), CommandResult::Evaluated(_));
    }
    finish(&mut log, 1);
    let keys = vec![(key("k"), ObservedState::Any, Intent::Delete)];
    for writer in [
        put("k", Value::int(1)),
        prepare(3, "k", Access::Reserve),
        conclude(None, None, "k", Access::Write(Intent::Delete)),
        Action::Lock { tx: tx(3), keys: keys.clone() },
        Action::Commit { keys, op: None },
    ] {
        assert_eq!(log.execute(writer), CommandResult::Locked(tx(2)));
    }
    finish(&mut log, 2);
    assert!(log.records.has_no_locks() && log.records.lock_holders().is_empty());
    assert_eq!(log.records.violation(), None);
}

#[test]
fn a_key_that_expires_under_a_lock_is_deleted_afterwards_unless_it_is_written() {
    for (access, remains) in [(Access::Read, 0), (Access::Reserve, 0), (Access::Rewrite(Value::int(2)), 1)] {
        let mut log = TestLog::new();
        log.execute(change(
            "k",
            Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 9 },
        ));
        let expire = Command::Expire { keys: vec![(key("k"), log.index)] };
        log.execute(prepare(1, "k", access));
        log.apply(&expire);
        assert_eq!(log.records.len(), 1);
        assert_eq!(log.execute(prepare(2, "k", Access::Read)), CommandResult::Locked(tx(1)));
        finish(&mut log, 1);
        assert_eq!(
            (log.records.len(), log.records.expiring().len(), log.records.violation()),
            (remains, remains, None)
        );
    }
}

#[test]
fn a_backup_keeps_the_ttl_of_a_committed_intent() {
    let (mut log, id) = (TestLog::new(), PinId { backup: 1, round: 0 });
    log.execute(prepare(1, "k", Access::Write(Intent::PutFor(Value::int(1), 9))));
    log.records.pin(id, log.index).unwrap();
    let page = log.records.pinned_page((id, log.index), None, &[tx(1)], 1000).unwrap();
    assert_matches!(page.entries[..], [BackupEntry::Key { ttl_ms: Some(9), .. }]);
}

#[test]
fn a_missing_id_proves_nothing_after_ids_were_forgotten_or_the_partition_was_salvaged() {
    let mut log = TestLog::new();
    let fence = |read: ReadPoint| Action::Fence { id: CommitId::default(), read: Some(read) };
    let early = log.records.read_point(log.index);
    assert_eq!(log.execute(fence(early)), CommandResult::Aborted);
    let late = log.records.read_point(log.index);
    log.apply(&Command::ForgetCommits { up_to: u64::MAX });
    assert_eq!(log.execute(fence(early)), CommandResult::Forgotten);
    assert_eq!(log.execute(fence(late)), CommandResult::Aborted);
    log.index += 1 << RECOVERY_ID_SHIFT;
    assert_eq!(log.execute(fence(late)), CommandResult::Forgotten);
}

fn with_expiring_key() -> TestLog {
    let mut log = TestLog::new();
    log.execute(change(
        "k",
        Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 9 },
    ));
    log
}

#[test]
fn a_write_that_keeps_a_ttl_never_outlives_it() {
    let write = || Access::Write(Intent::PutKeepingTtl(Value::int(2)));
    for (expires, is_decider) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut log = with_expiring_key();
        let started = log.index;
        log.execute(prepare(1, "k", if is_decider { Access::Reserve } else { write() }));
        if expires {
            log.apply(&Command::Expire { keys: vec![(key("k"), started)] });
        }
        if is_decider {
            log.execute(conclude(Some(tx(1)), None, "k", write()));
        } else {
            log.apply(&Command::FinishTx { tx: tx(1), commits: true });
        }
        let value = log.records.record(&key("k")).and_then(RecordRef::to_value);
        let ttl = log.records.expiring().get(&key("k")).copied();
        assert_eq!((value, ttl), (!expires).then(|| (Value::int(2), (started, 9))).unzip());
        assert_eq!(log.records.violation(), None);
    }
}

#[test]
fn a_pinned_write_that_keeps_a_ttl_is_saved_with_it() {
    let mut log = with_expiring_key();
    log.execute(prepare(1, "k", Access::Write(Intent::PutKeepingTtl(Value::int(2)))));
    log.records.pin_for_cut(7, log.index);
    log.records.resolve_cut(7, &[tx(1)]);
    let view = log.records.at_cut(7).unwrap();
    assert_eq!(view.get(&key("k")).and_then(RecordRef::to_value), Some(Value::int(2)));
    assert_eq!(view.saved_ttl_ms(&key("k")), Some(9));
}

#[test]
fn keys_in_descending_order_include_those_that_a_transaction_creates() {
    let mut log = TestLog::new();
    for n in 0..300 {
        let name = format!("{n:03}");
        if n % 3 > 0 {
            log.execute(change(&name, Change::Put { value: Value::int(1), condition: Condition::Always }));
        }
        if n % 2 > 0 {
            log.execute(prepare(n, &name, Access::Write(Intent::Put(Value::int(2)))));
        }
    }
    for end in [None, Some(key("150")), Some(key("153")), Some(key(""))] {
        let all = log.records.keys_from(core::ops::Bound::Unbounded);
        let mut expected: Vec<_> = all.filter(|(key, _)| end.as_ref().is_none_or(|end| *key < end)).collect();
        expected.reverse();
        let mut span = crate::collection::KeyRange::all();
        end.iter().for_each(|end| span.end_before(end));
        assert_eq!(log.records.keys_in(&span, true).collect::<Vec<_>>(), expected);
        assert_eq!(log.records.first_key(&span, true), expected.first().map(|(key, _)| *key));
    }
}
