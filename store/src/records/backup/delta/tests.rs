//! A copy that follows the deltas must equal a full read of each pin, whatever is written between their
//! pages.

use crate::admin::AdminStep;
use crate::backup::{BackupEntry, BackupPosition, PinId};
use crate::chain::{DeltaCursor, DeltaPageBuilder, PartitionMark};
use crate::change_log::ChangeLog;
use crate::collection::{CollectionItem, KeyRange, Op, Put, Txn};
use crate::delta::{BackupChange, ListedScope};
use crate::testing::{TestLog, blob, change, edit, key, prepare, put, put_op, tx, txn};
use crate::transaction::access::Access;
use crate::{Action, Change, CollectionEdit, Command, CommandResult, Condition, Intent, Key, LeaseId, TxId};
use proptest::prelude::*;
use ring::PartitionId;
use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

const PIN: PinId = PinId { backup: 1, round: 0 };

type Entries = BTreeMap<BackupPosition, BackupEntry>;

fn position(entry: &BackupEntry) -> BackupPosition {
    match entry.clone() {
        BackupEntry::Lease { collection, lease, .. } => BackupPosition::Lease(collection, lease),
        BackupEntry::Key { key, .. } => BackupPosition::Key(key),
        BackupEntry::Item { collection, item } => BackupPosition::Item(collection, item.key),
        BackupEntry::Quota { collection, .. } | BackupEntry::KeyQuota { collection, .. } => {
            BackupPosition::Quota(collection)
        }
    }
}

fn apply(copy: &mut Entries, changes: &[BackupChange]) {
    let mut named = BTreeSet::new();
    for change in changes {
        let name = match change {
            BackupChange::Put(entry) => position(entry),
            BackupChange::Delete(name) | BackupChange::Keep(name) => name.clone(),
            BackupChange::KeepCollection(_) | BackupChange::List(_) => continue,
        };
        assert!(named.insert(name.clone()), "{name:?} is named twice");
        if let BackupChange::Put(entry) = change {
            copy.insert(name, entry.clone());
        } else if matches!(change, BackupChange::Delete(_)) {
            copy.remove(&name);
        }
    }
    let lists = |scope| changes.contains(&BackupChange::List(scope));
    let is_gone = |name: &Key| {
        lists(ListedScope::Collections(0)) && !changes.contains(&BackupChange::KeepCollection(name.clone()))
    };
    copy.retain(|name, _| match name {
        BackupPosition::Key(_) => named.contains(name) || !lists(ListedScope::Keys(0)),
        BackupPosition::Item(c, _) => {
            !is_gone(c) && (named.contains(name) || !lists(ListedScope::Items(c.clone())))
        }
        BackupPosition::Lease(c, _) => {
            !is_gone(c) && (named.contains(name) || !lists(ListedScope::Leases(c.clone())))
        }
        BackupPosition::Quota(c) => !is_gone(c),
    });
}

/// Pins the state, and returns its mark and its entries.
fn pin(log: &mut TestLog, committed: &[TxId]) -> (PartitionMark, Entries) {
    let mark = log.records.pin_for_chain_link(PIN, log.index).expect("there is room").mark;
    assert_eq!(log.records.pinned_page((PIN, mark.index), None, &[], usize::MAX), None);
    log.records.resolve_cut(PIN.backup, committed);
    let page = log.records.pinned_page((PIN, mark.index), None, &[], usize::MAX).expect("it is resolved");
    (mark, page.entries.into_iter().map(|entry| (position(&entry), entry)).collect())
}

/// Reads a delta, and returns its changes and the number of its pages.
fn read(
    log: &mut TestLog,
    [since, mark]: [PartitionMark; 2],
    page_bytes: usize,
    mut between_pages: impl FnMut(&mut TestLog),
) -> Option<(Vec<BackupChange>, usize)> {
    let (mut cursor, mut changes, mut pages) = (DeltaCursor::Start, Vec::new(), 0);
    while cursor != DeltaCursor::End {
        between_pages(log);
        let mut page = DeltaPageBuilder::new(page_bytes);
        cursor = log.records.read_delta(PartitionId(0), (PIN, mark.index), since, &cursor, &mut page)?;
        changes.extend(page.changes);
        pages += 1;
    }
    Some((changes, pages))
}

/// The delta over what `write` does.
fn delta_of(
    log: &mut TestLog,
    page_bytes: usize,
    write: impl FnOnce(&mut TestLog),
) -> (Vec<BackupChange>, usize) {
    let (since, mut copy) = pin(log, &[]);
    log.records.unpin(PIN.backup);
    write(log);
    let (mark, full) = pin(log, &[]);
    let delta = read(log, [since, mark], page_bytes, |_| {}).expect("nothing was compacted");
    apply(&mut copy, &delta.0);
    assert_eq!(copy, full);
    delta
}

fn delete(name: &str) -> Action {
    change(name, Change::Delete { condition: Condition::Always })
}

fn restore_collection(log: &mut TestLog, collection: &Key, keys: u8) {
    let admin = |step| Action::Administer { collection: collection.clone(), step };
    let begun =
        log.execute(admin(AdminStep::BeginRestore { first_version: log.index + u64::from(keys) * 50 }));
    let CommandResult::Done { version: restore, .. } = begun else { panic!("{begun:?}") };
    let entry = |n: u8| BackupEntry::Item {
        collection: collection.clone(),
        item: CollectionItem {
            key: key(&format!("k{n}")),
            value: Some(blob(9)),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: LeaseId(i64::from(n % 2)),
        },
    };
    log.execute(admin(AdminStep::Load { restore, entries: (0..keys).map(entry).collect() }));
    log.execute(admin(AdminStep::FinishRestore { restore, may_overwrite: true }));
}

/// One random step. Transactions with an even number commit.
fn step(log: &mut TestLog, (kind, a, b): (u8, u8, u8)) {
    let (name, collection, lease) =
        (format!("k{a}"), key(["c", "d"][usize::from(b % 2)]), LeaseId(i64::from(a % 3)));
    let (value, ttl_ms) = (blob(usize::from(b)), 1 + u64::from(b));
    let edit = |edit| Action::Edit { collection: collection.clone(), edit };
    let txn = |success| edit(CollectionEdit::Txn(Txn { success, ..Txn::default() }));
    let delete_op = |span| Op::Delete { span, include_previous: false };
    let action = match kind {
        0 | 1 => put(&name, value),
        2 => delete(&name),
        3 => change(&name, Change::SetTtl { ttl_ms: Some(ttl_ms), condition: Condition::Always }),
        4 | 5 => {
            let intents = [Intent::Put(value.clone()), Intent::PutKeepingTtl(value), Intent::Delete];
            prepare(log.index, &name, Access::Write(intents[usize::from(b % 3)].clone()))
        }
        6 => {
            let Some(tx) = log.records.lock_holders().pop_first() else { return };
            return drop(log.apply(&Command::FinishTx { tx, commits: tx.seq % 2 == 0 }));
        }
        7 => {
            let keys = log.records.expiring().iter().map(|(key, (version, _))| (key.clone(), *version));
            return drop(log.apply(&Command::Expire { keys: keys.collect() }));
        }
        8 => txn((0..a).map(|n| put_op(&format!("k{n}"), value.clone())).collect()),
        9 | 10 => {
            let put =
                Put { key: key(&name), value: Some(value), lease: Some(lease), include_previous: false };
            txn(vec![Op::Put(put)])
        }
        11 => txn(vec![delete_op(KeyRange::one(key(&name)))]),
        12 => txn(vec![delete_op(KeyRange::all())]),
        13 if lease != LeaseId::NONE => edit(CollectionEdit::Grant { lease, ttl_s: ttl_ms }),
        13 | 14 => edit(CollectionEdit::Revoke { lease }),
        15 => return drop(log.apply(&Command::Compact { collection, first: u64::MAX })),
        16 if a % 2 == 0 => Action::Administer {
            collection,
            step: AdminStep::SetKeyQuota { quota_keys: (a > 9).then_some(ttl_ms) },
        },
        16 => Action::Administer {
            collection,
            step: AdminStep::SetQuota { quota_bytes: (a > 9).then_some(ttl_ms) },
        },
        17 => Action::Administer { collection, step: AdminStep::Delete },
        18 => return restore_collection(log, &collection, a % 4),
        19 => return log.records.change_log.trim(usize::from(a) * 20),
        _ => return log.records.settle(&mut usize::from(a)),
    };
    log.execute(action);
}

proptest! {
    #[test]
    fn a_copy_that_follows_the_deltas_equals_each_pin(
        rounds in proptest::collection::vec(
            (proptest::collection::vec((0..21u8, 0..20u8, 0..12u8), 0..24), 0..24usize, 1..300usize),
            1..12,
        ),
    ) {
        let mut log = TestLog::new();
        let (mut since, mut copy) = pin(&mut log, &[]);
        for (steps, before_pin, page_bytes) in rounds {
            log.records.unpin(PIN.backup);
            let mut steps = steps.into_iter();
            steps.by_ref().take(before_pin).for_each(|next| step(&mut log, next));
            let committed = Vec::from_iter(log.records.lock_holders().into_iter().filter(|tx| tx.seq % 2 == 0));
            let has_changed = log.records.progress(log.index).has_changed_since(&since);
            let (mark, full) = pin(&mut log, &committed);
            prop_assert!(has_changed || copy == full);
            let write = |log: &mut TestLog| steps.next().into_iter().for_each(|next| step(log, next));
            if let Some((changes, _)) = read(&mut log, [since, mark], page_bytes, write) {
                apply(&mut copy, &changes);
                prop_assert_eq!(&copy, &full, "{:?}", changes);
                since = mark;
            }
        }
    }
}

#[test]
fn a_commit_below_the_version_of_the_last_cut_is_in_the_next_delta() {
    let mut log = TestLog::new();
    log.execute(prepare(1, "k", Access::Write(Intent::Put(blob(1)))));
    log.execute(put("other", blob(1)));
    let (changes, _) =
        delta_of(&mut log, 1000, |log| drop(log.apply(&Command::FinishTx { tx: tx(1), commits: true })));
    assert_matches!(&changes[0], BackupChange::Put(BackupEntry::Key { version: 2, .. }), "{changes:?}");
}

fn filled(count: i64) -> TestLog {
    let mut log = TestLog::new();
    for n in 1..=count {
        log.execute(put(&format!("k{n}"), blob(1)));
        log.execute(txn(vec![put_op(&format!("k{n}"), blob(1))]));
        log.execute(edit(CollectionEdit::Grant { lease: LeaseId(n), ttl_s: 9 }));
    }
    log
}

#[test]
fn neither_the_size_nor_the_work_of_a_delta_grows_with_the_data() {
    let [small, large] = [100, 3000].map(|count| {
        delta_of(&mut filled(count), 100, |log| {
            log.execute(put("k17", blob(2)));
            log.execute(delete("k55"));
            log.execute(txn(vec![put_op("k17", blob(2))]));
            log.execute(txn(vec![Op::Delete { span: KeyRange::one(key("k55")), include_previous: false }]));
            log.execute(edit(CollectionEdit::Revoke { lease: LeaseId(17) }));
            log.execute(edit(CollectionEdit::Grant { lease: LeaseId(-1), ttl_s: 9 }));
        })
    });
    assert_eq!((small.0.len(), large.0.len()), (6, 6));
    // Each page has the same limit on its work, so their number measures it.
    assert!(large.1 <= 2 * small.1, "{} pages against {}", large.1, small.1);
}

#[test]
fn a_gap_in_the_change_log_lists_plain_keys_only_after_a_deletion() {
    for deletes in [false, true] {
        let (changes, _) = delta_of(&mut filled(20), 1000, |log| {
            log.execute(if deletes { delete("k1") } else { put("k1", blob(2)) });
            log.records.change_log = ChangeLog::starting_at(log.index);
        });
        let kept = changes.iter().filter(|change| matches!(change, BackupChange::Keep(_))).count();
        assert_eq!(kept, if deletes { 19 } else { 0 });
        assert!(changes.contains(&BackupChange::List(ListedScope::Leases(key("c")))));
    }
}

#[test]
fn a_compaction_between_two_pages_of_a_collection_ends_the_delta() {
    let mut log = filled(3);
    let (since, _) = pin(&mut log, &[]);
    for name in ["k1", "k2"] {
        log.execute(txn(vec![Op::Delete { span: KeyRange::one(key(name)), include_previous: false }]));
    }
    log.execute(txn(vec![put_op("k3", blob(2))]));
    let (mark, _) = pin(&mut log, &[]);
    let mut pages = 0;
    let compact = |log: &mut TestLog| {
        pages += 1;
        if pages == 2 {
            log.apply(&Command::Compact { collection: key("c"), first: u64::MAX });
        }
    };
    assert_eq!(read(&mut log, [since, mark], 1, compact), None);
}
