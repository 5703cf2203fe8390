//! Predicts whether an edit would add to a collection's data, so that the leader can admit it although the
//! quota in bytes is reached. It changes nothing, and no logged command depends on it.
//!
//! Invariants:
//! 1. The prediction holds for every branch, so it does not depend on the keys that the edit only compares.
//! 2. The work is bounded. An edit that would take more counts as one that grows.

use super::key_history::{KeyTotals, VERSION_BYTES};
use super::update::PlannedUpdates;
use super::{Collection, CollectionEdit, KEY_BYTES, LeaseId, Op, RangeEnd, Txn, Update, VersionRef};
use crate::key::Key;
use crate::record::Index;
use crate::value::ValueRef;
use std::collections::{BTreeMap, BTreeSet};

/// The most keys that are visited in deleted ranges, including those that are deleted already.
const DELETED_KEYS_MAX: usize = 1 << 15;
/// The most bytes that computing the updates may process.
const UPDATED_BYTES_MAX: usize = 4 << 20;

/// The prediction for one edit.
struct Forecast<'a> {
    collection: &'a Collection,
    /// The keys on whose present state the prediction depends.
    keys: BTreeSet<Key>,
    /// The leases that a put of any branch names. They may get a key, so none of them is taken to end.
    named_leases: BTreeSet<LeaseId>,
    /// What is left of the two limits on work. The methods return `None` once either is used up.
    deleted_keys_left: usize,
    updated_bytes_left: usize,
}

/// What some operations add to [`Collection::data_bytes`], and what they free.
#[derive(Clone, Copy, Default)]
struct Balance {
    added: usize,
    freed: usize,
}

impl Balance {
    fn growth(self) -> usize {
        self.added.saturating_sub(self.freed)
    }
}

fn stored_bytes(key: &Key, version: VersionRef<'_>) -> usize {
    KEY_BYTES + KeyTotals::of(key, version).bytes
}

impl Collection {
    /// If the edit adds no more bytes than it frees, returns the keys on whose present state that depends.
    /// Returns `None` if it may grow, or is no transaction.
    pub fn keys_if_not_growing(&self, edit: &CollectionEdit) -> Option<BTreeSet<Key>> {
        let txn = edit.txn()?;
        let mut forecast = Forecast {
            collection: self,
            keys: BTreeSet::new(),
            named_leases: BTreeSet::new(),
            deleted_keys_left: DELETED_KEYS_MAX,
            updated_bytes_left: UPDATED_BYTES_MAX,
        };
        forecast.name_leases(txn);
        let lease_bytes = KEY_BYTES * edit.granted_leases().count();
        // A branch that only reads and deletes adds nothing, not even a lease, because only a put grants one.
        let may_put = |ops: &&Vec<Op>| ops.iter().any(|op| !matches!(op, Op::Range(_) | Op::Delete { .. }));
        for ops in [&txn.success, &txn.failure].into_iter().filter(may_put) {
            if forecast.branch_growth(ops, lease_bytes)? > 0 {
                return None;
            }
        }
        Some(forecast.keys)
    }
}

impl Txn {
    /// Whether any branch writes or deletes one of these keys.
    pub fn may_change_any(&self, keys: &BTreeSet<Key>) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            Op::Range(_) => false,
            Op::Put(put) => keys.contains(&put.key),
            Op::Update(update) => keys.contains(&update.key),
            Op::Delete { span, .. } => keys.range(&span.from..).next().is_some_and(|key| match &span.until {
                RangeEnd::SingleKey => *key == span.from,
                RangeEnd::Before(end) => key < end,
                RangeEnd::Unbounded => true,
            }),
            Op::Txn(nested) => nested.may_change_any(keys),
        })
    }
}

impl Forecast<'_> {
    fn name_leases(&mut self, txn: &Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.named_leases.extend(put.lease),
                Op::Txn(nested) => self.name_leases(nested),
                Op::Range(_) | Op::Delete { .. } | Op::Update(_) => {}
            }
        }
    }

    /// An upper bound of what a branch adds, together with `lease_bytes` for its new leases.
    fn branch_growth(&mut self, ops: &[Op], lease_bytes: usize) -> Option<usize> {
        let collection = self.collection;
        // The number of keys that each lease loses.
        let mut losses = BTreeMap::<LeaseId, usize>::new();
        let mut balance = self.balance_of_writes(ops, &mut losses)?;
        balance.added += lease_bytes;
        // A lease that ends with its last key frees its own bytes.
        for (id, lost) in losses {
            let ends = collection.lease(id).is_some_and(|lease| lease.ends_with_keys)
                && !self.named_leases.contains(&id)
                && collection.lease_key_count(id) == lost;
            balance.freed += if ends { KEY_BYTES } else { 0 };
        }
        // Deleted ranges are visited only until they free as much as the writes add. They may overlap, so
        // `deleted` keeps a key from counting twice.
        let mut deleted = BTreeSet::new();
        for op in ops {
            let Op::Delete { span, .. } = op else { continue };
            for (key, version) in collection.versions_at(span, Index::MAX) {
                if balance.growth() == 0 {
                    break;
                }
                self.deleted_keys_left = self.deleted_keys_left.checked_sub(1)?;
                if let Some(version) = version
                    && deleted.insert(key)
                {
                    balance.freed += stored_bytes(key, version);
                    self.keys.insert(key.clone());
                }
            }
        }
        Some(balance.growth())
    }

    /// The balance of the puts and updates. Each key has at most one of them.
    fn balance_of_writes(&mut self, ops: &[Op], losses: &mut BTreeMap<LeaseId, usize>) -> Option<Balance> {
        let mut balance = Balance::default();
        for op in ops {
            match op {
                Op::Range(_) | Op::Delete { .. } => {}
                Op::Put(put) => {
                    let current = self.collection.live_version(&put.key);
                    // A put without a value keeps the current one, and likewise for the lease.
                    let value = put.value.as_ref().map(|value| value.as_bytes().len());
                    self.replace(
                        &put.key,
                        value.or_else(|| Some(current?.value?.as_bytes().len())),
                        &mut balance,
                    );
                    if let Some(current) = current
                        && put.lease.is_some()
                    {
                        *losses.entry(current.lease).or_default() += 1;
                    }
                }
                Op::Update(update) => self.update(update, &mut balance)?,
                // Either branch may run, so what one of them frees pays only for its own writes.
                Op::Txn(nested) => {
                    let mut growth =
                        |ops| self.balance_of_writes(ops, &mut BTreeMap::new()).map(Balance::growth);
                    balance.added += growth(&nested.success)?.max(growth(&nested.failure)?);
                }
            }
        }
        Some(balance)
    }

    fn update(&mut self, update: &Update, balance: &mut Balance) -> Option<()> {
        let current = self.collection.value(&update.key).map(ValueRef::to_value);
        self.updated_bytes_left =
            self.updated_bytes_left.checked_sub(update.counted_bytes(current.as_ref()))?;
        let mut planned = PlannedUpdates::default();
        // A refused update fails its transaction, which then adds nothing. The 0 is only the update's
        // position for that error, which is dropped.
        let value = self
            .collection
            .plan_update(update, &mut planned, || 0)
            .map_or(&current, |planned| &planned.value);
        self.replace(&update.key, value.as_ref().map(|value| value.as_bytes().len()), balance);
        Some(())
    }

    /// Counts the replacement of a key's value with one of this size, or with none.
    fn replace(&mut self, key: &Key, value_bytes: Option<usize>, balance: &mut Balance) {
        self.keys.insert(key.clone());
        balance.added +=
            value_bytes.map_or(0, |bytes| KEY_BYTES + key.as_bytes().len() + VERSION_BYTES + bytes);
        balance.freed += self.collection.live_version(key).map_or(0, |version| stored_bytes(key, version));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::{GrantingTxn, KeyRange, Put};
    use crate::testing::{TestLog, edit, key, put_op, txn};
    use crate::{Change, Value};
    use proptest::prelude::*;

    fn name(number: u8) -> String {
        format!("k{number}")
    }

    fn text(bytes: u8) -> Value {
        Value::bytes(&vec![0; bytes.into()])
    }

    fn op((kind, a, b): (u8, u8, u8)) -> Op {
        let delete =
            |until| Op::Delete { span: KeyRange { from: key(&name(a)), until }, include_previous: false };
        match kind {
            0 => delete(RangeEnd::SingleKey),
            1 => delete(RangeEnd::Before(key(&name(b % 10)))),
            2 => Op::Update(Box::new(Update::new(
                key(&name(a)),
                Change::AddOnNumber { by: Value::int(b.into()) },
            ))),
            _ => put_op(&name(a), text(b)),
        }
    }

    /// Whether the edit is predicted not to grow, and whether it then has not.
    fn predict_and_apply(log: &mut TestLog, change: CollectionEdit) -> (bool, bool) {
        let data_bytes = |log: &TestLog| log.records.collections().get(&key("c")).data_bytes();
        let predicted = log.records.collections().get(&key("c")).keys_if_not_growing(&change).is_some();
        let before = data_bytes(log);
        log.execute(edit(change));
        (predicted, data_bytes(log) <= before)
    }

    #[test]
    fn a_new_ttl_grows_the_data_only_if_the_old_lease_stays() {
        let with_ttl = |id, names: &[&str]| {
            let lease = Some(LeaseId(id));
            let put = |name: &&str| {
                Op::Put(Put { key: key(name), value: Some(text(9)), lease, include_previous: false })
            };
            let txn = Txn { success: names.iter().map(put).collect(), ..Txn::default() };
            CollectionEdit::GrantingTxn(Box::new(GrantingTxn {
                txn,
                leases: vec![(LeaseId(id), 60)],
                is_joint: false,
            }))
        };
        let mut log = TestLog::new();
        assert_eq!(predict_and_apply(&mut log, with_ttl(1, &["a", "b"])), (false, false));
        assert_eq!(predict_and_apply(&mut log, with_ttl(2, &["a", "b"])), (true, true));
        assert_eq!(predict_and_apply(&mut log, with_ttl(3, &["a"])), (false, false));
        assert_eq!(predict_and_apply(&mut log, with_ttl(4, &["a"])), (true, true));
    }

    #[test]
    fn an_edit_counts_as_growing_if_any_branch_does() {
        let mut log = TestLog::new();
        log.execute(txn(vec![put_op("a", text(9))]));
        let either = |bytes| Txn {
            compares: Vec::new(),
            success: vec![put_op("a", text(9))],
            failure: vec![put_op("a", text(bytes))],
        };
        for (bytes, fits) in [(9, true), (10, false)] {
            for txn in [either(bytes), Txn::unconditional(Op::Txn(Box::new(either(bytes))))] {
                assert_eq!(predict_and_apply(&mut log, CollectionEdit::LiveTxn(txn)), (fits, true));
            }
        }
    }

    #[test]
    fn keys_that_are_deleted_already_count_as_visited() {
        let mut log = TestLog::new();
        log.execute(txn((0..4).map(|number| put_op(&name(number), text(9))).collect()));
        log.execute(txn((0..3).map(|number| op((0, number, 0))).collect()));
        let collection = log.records.collections().get(&key("c")).into_owned();
        let growth = |deleted_keys_left| {
            let mut forecast = Forecast {
                collection: &collection,
                keys: BTreeSet::new(),
                named_leases: BTreeSet::new(),
                deleted_keys_left,
                updated_bytes_left: 0,
            };
            forecast.branch_growth(&[put_op("a", text(9)), op((1, 0, 9))], 0)
        };
        assert_eq!([growth(3), growth(4)], [None, Some(0)]);
    }

    proptest! {
        #[test]
        fn the_prediction_of_an_edit_without_branches_is_exact(
            edits in prop::collection::vec(prop::collection::vec((0..6_u8, 0..10_u8, 0..200_u8), 1..5), 1..30),
        ) {
            let mut log = TestLog::new();
            for ops in edits {
                let txn = Txn { success: ops.into_iter().map(op).collect(), ..Txn::default() };
                if txn.has_disjoint_writes() {
                    // A refused update may fail an edit whose other writes would grow.
                    let may_fail = !txn.updates().is_empty();
                    let (predicted, has_not_grown) = predict_and_apply(&mut log, CollectionEdit::LiveTxn(txn));
                    prop_assert!(predicted == has_not_grown || (may_fail && has_not_grown));
                }
            }
        }
    }
}
