use crate::admin::AdminStep;
use crate::backup::{BackupEntry, PinId};
use crate::collection::{CollectionItem, KeyRange, Op, PageBudget, Put, RangeQuery};
use crate::testing::{TestLog, blob, conclude_once, edit, key, part, put_op, ticket, txn};
use crate::transaction::access::Access;
use crate::transaction::once::{CollectionPart, Guard};
use crate::{Action, CollectionEdit, CommandResult, IncomingSnapshot, LeaseId, Records, StoreError};
use proptest::collection::vec;
use proptest::prelude::*;

fn admin(step: AdminStep) -> Action {
    Action::Administer { collection: key("c"), step }
}

fn done(log: &mut TestLog, step: AdminStep) -> u64 {
    let result = log.execute(admin(step));
    if let CommandResult::Done { version, .. } = result { version } else { panic!("{result:?}") }
}

fn entry(name: &str, lease: i64) -> BackupEntry {
    let (value, lease) = (Some(blob(20)), LeaseId(lease));
    let item =
        CollectionItem { key: key(name), value, create_revision: 3, mod_revision: 4, version: 2, lease };
    BackupEntry::Item { collection: key("source"), item }
}

fn stage(log: &mut TestLog, first_version: u64, entries: Vec<BackupEntry>) -> u64 {
    let restore = done(log, AdminStep::BeginRestore { first_version });
    done(log, AdminStep::Load { restore, entries });
    restore
}

fn items(records: &Records) -> Vec<CollectionItem> {
    let whole = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
    records.collections().get(&key("c")).page(&RangeQuery::of(KeyRange::all()), whole).unwrap().items
}

fn finish(restore: u64, may_overwrite: bool) -> AdminStep {
    AdminStep::FinishRestore { restore, may_overwrite }
}

#[test]
fn a_restore_replaces_the_keys_at_once_and_compacts_every_earlier_revision() {
    let mut log = TestLog::new();
    let restore = stage(&mut log, 1000, vec![entry("a", 0), entry("b", 7)]);
    log.execute(txn(vec![put_op("old", blob(1))]));
    let last = log.records.collections().get(&key("c")).revision();
    assert_eq!((items(&log.records).len(), log.records.len()), (1, 1));

    let revision = done(&mut log, finish(restore, true));
    let restored: Vec<_> =
        items(&log.records).into_iter().map(|i| (i.key, i.create_revision, i.mod_revision)).collect();
    assert_eq!(restored, [(key("a"), 3, revision - 1), (key("b"), 3, revision - 1)]);
    assert!(1000 < last && last < revision - 1);
    assert_eq!(
        log.records.collections().get(&key("c")).changes(last, false, 99),
        Err(StoreError::Compacted(revision))
    );
    log.execute(edit(CollectionEdit::Revoke { lease: LeaseId(7) }));
    assert_eq!(log.records.collections().get(&key("c")).changes(revision, false, 99).unwrap().len(), 1);
    assert_eq!(log.execute(admin(finish(restore, true))), CommandResult::Aborted);
}

#[test]
fn a_restore_that_is_refused_superseded_or_cancelled_leaves_nothing() {
    let mut log = TestLog::new();
    log.execute(txn(vec![put_op("old", blob(1))]));
    let before = log.records.collections().clone();
    let (first, second) = (stage(&mut log, 0, vec![entry("a", 0)]), stage(&mut log, 0, vec![entry("b", 0)]));
    assert_eq!(log.execute(admin(finish(first, true))), CommandResult::Aborted);
    assert_eq!(log.execute(admin(finish(second, false))), CommandResult::Conflict(vec![key("c")]));
    let restore = stage(&mut log, 0, vec![entry("a", 7)]);
    done(&mut log, AdminStep::CancelRestore { restore });
    assert_eq!(*log.records.collections(), before);
}

#[test]
fn a_collection_keeps_its_own_quota_until_it_is_deleted() {
    let mut log = TestLog::new();
    let quota = |log: &TestLog| log.records.collections().get(&key("c")).quota_bytes();
    let restore = |log: &mut TestLog| {
        let restore = stage(log, 0, vec![BackupEntry::Quota { collection: key("c"), quota_bytes: 9 }]);
        done(log, finish(restore, false));
    };
    done(&mut log, AdminStep::SetQuota { quota_bytes: Some(5) });
    restore(&mut log);
    assert_eq!(quota(&log), Some(5));
    let revision = done(&mut log, AdminStep::Delete);
    assert_eq!((quota(&log), log.records.collections().get(&key("c")).revision()), (None, revision));
    assert_eq!(log.execute(admin(AdminStep::Delete)), CommandResult::Aborted);
    restore(&mut log);
    assert_eq!(quota(&log), Some(9));
}

#[test]
fn a_restore_is_exempt_from_a_quota_in_keys_and_brings_the_quotas_that_are_missing() {
    let mut log = TestLog::new();
    done(&mut log, AdminStep::SetKeyQuota { quota_keys: Some(1) });
    let saved = BackupEntry::KeyQuota { collection: key("source"), quota_keys: 7, quota_bytes: Some(9000) };
    for quota_keys in [1, 7] {
        let restore = stage(&mut log, 0, vec![entry("a", 0), entry("b", 0), saved.clone()]);
        done(&mut log, finish(restore, false));
        let quota = log.records.collections().get(&key("c")).quota();
        assert_eq!((items(&log.records).len(), quota.keys, quota.bytes), (2, Some(quota_keys), Some(9000)));
        done(&mut log, AdminStep::Delete);
    }
}

/// Applies one of ten kinds of action, some of which use the last restore.
fn apply(log: &mut TestLog, restore: &mut u64, (kind, n): (u8, u8)) {
    let name = format!("k{n}");
    let action = match kind {
        0 => return *restore = done(log, AdminStep::BeginRestore { first_version: 0 }),
        1..=3 => admin(AdminStep::Load { restore: *restore, entries: vec![entry(&name, i64::from(n % 2))] }),
        4 => admin(finish(*restore, n > 0)),
        5 if n == 0 => admin(AdminStep::Delete),
        5 if n % 2 == 0 => admin(AdminStep::SetKeyQuota { quota_keys: (n > 2).then_some(u64::from(n)) }),
        5 => admin(AdminStep::SetQuota { quota_bytes: (n > 2).then_some(u64::from(n)) }),
        _ => txn(vec![put_op(&name, blob(usize::from(kind)))]),
    };
    log.execute(action);
}

proptest! {
    #[test]
    fn a_snapshot_follows_restores_and_deletions(steps in vec((0..12_u8, 0..5_u8), 1..60), size in 1..300_usize) {
        let (mut log, mut restore, mut incoming) = (TestLog::new(), 0, IncomingSnapshot::default());
        let (before, during) = steps.split_at(steps.len() / 2);
        before.iter().for_each(|step| apply(&mut log, &mut restore, *step));
        log.records.begin_bounded_snapshot(1, 1 << 20);
        let mut steps = during.iter();
        let received = loop {
            if let Some(received) = incoming.receive(log.records.next_chunk(1, size).unwrap()) {
                break received;
            }
            steps.by_ref().take(4).for_each(|step| apply(&mut log, &mut restore, *step));
        };
        prop_assert_eq!(received.violation().or(log.records.violation()), None);
        prop_assert_eq!(received.collections(), log.records.collections());
    }

    #[test]
    fn a_backup_has_the_state_at_its_pin(steps in vec((0..10_u8, 0..5_u8), 1..60)) {
        let (mut log, mut restore, id) = (TestLog::new(), 0, PinId { backup: 1, round: 0 });
        let (before, during) = steps.split_at(steps.len() / 2);
        before.iter().for_each(|step| apply(&mut log, &mut restore, *step));
        let (index, collection) = (log.index, key("c"));
        let state = log.records.collections().get(&collection).into_owned();
        let leases = state.leases().map(|(lease, l)| BackupEntry::Lease { collection: key("c"), lease, ttl_s: l.ttl_s });
        let keys = items(&log.records).into_iter().map(|item| BackupEntry::Item { collection: key("c"), item });
        let quota = BackupEntry::of_quota(&collection, state.quota());
        let expected: Vec<_> = leases.chain(keys).chain(quota).collect();
        prop_assert_eq!(log.records.pin(id, index).unwrap().entries, ring::to_u64(expected.len()));

        let (mut entries, mut after, mut steps) = (Vec::new(), None, during.iter());
        loop {
            steps.by_ref().take(6).for_each(|step| apply(&mut log, &mut restore, *step));
            let page = log.records.pinned_page((id, index), after.as_ref(), &[], 1).unwrap();
            entries.extend(page.entries);
            let Some(next) = page.next else { break };
            after = Some(next);
        }
        prop_assert_eq!(entries, expected);
    }
}

#[test]
fn a_restore_keeps_the_present_holder_of_a_lock_and_no_ended_lease_guards_a_commit() {
    let mut log = TestLog::new();
    for lease in [0xa, 0xb] {
        log.execute(edit(CollectionEdit::Grant { lease: LeaseId(lease), ttl_s: 5 }));
    }
    let (value, lease) = (Some(blob(1)), Some(LeaseId(0xb)));
    log.execute(txn(vec![Op::Put(Put { key: key("lock/b"), value, lease, include_previous: false })]));
    let held = Guard::Lock { key: key("lock/b"), token: items(&log.records)[0].create_revision };
    // The second restore finds the ended lease, which the first has brought back.
    for first_commit in [10, 20] {
        let restore =
            stage(&mut log, 0, vec![entry("of a live lease", 0xa), entry("of an ended lease", 0xc)]);
        done(&mut log, AdminStep::FinishKeepingLocks { restore, may_overwrite: true });
        assert_eq!(items(&log.records).len(), 3);

        let [live, holder, ended] = [0xa, 0xb, 0xc].map(|id| Guard::Lease(LeaseId(id)));
        let guards = [(held.clone(), true), (live, true), (holder, true), (ended, false)];
        for ((guard, passes), seq) in guards.into_iter().zip(first_commit..) {
            let part = CollectionPart { guards: vec![guard.clone()], ..part(vec![]) };
            let result = log.execute(conclude_once(ticket(&log, seq), "k", Access::Read, Some(part)));
            let CommandResult::Concluded(concluded) = result else { panic!("{result:?}") };
            assert_eq!(concluded.collection.is_ok(), passes, "{guard:?}");
        }
    }
    assert_eq!(log.records.violation(), None);
}
