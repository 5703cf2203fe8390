//! The limits on the bytes and on the number of keys in a collection, and the check of the latter.
//!
//! The leader checks the quota in bytes elsewhere, against the size before a write, and so admits the write
//! that crosses it. The quota in keys is checked here when the log entry is applied, which makes it exact.
//!
//! Invariants:
//! 1. No transaction raises the number of keys above the quota. Only a restore, or a lower quota, leaves more
//!    keys than that.
//! 2. A transaction that deletes as many keys as it creates is never refused.

use super::txn::{PlannedOp, TxnPlan};
use super::update::PlannedUpdate;
use super::{Collection, KeyRange, Op, RangeEnd, StoreError};
use crate::key::Key;
use ring::to_u64;
use serde::{Deserialize, Serialize};

/// The limits of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedQuota", into = "EncodedQuota")]
pub struct CollectionQuota {
    /// The limit on [`Collection::data_bytes`].
    pub bytes: Option<u64>,
    /// The limit on the number of keys.
    pub keys: Option<u64>,
}

/// The stored form. Its first two variants encode like an `Option<u64>`, which is how older releases stored
/// the quota in bytes.
#[derive(Serialize, Deserialize)]
enum EncodedQuota {
    None,
    Bytes(u64),
    Keys { keys: u64, bytes: Option<u64> },
}

impl From<CollectionQuota> for EncodedQuota {
    fn from(quota: CollectionQuota) -> EncodedQuota {
        match (quota.keys, quota.bytes) {
            (None, None) => EncodedQuota::None,
            (None, Some(bytes)) => EncodedQuota::Bytes(bytes),
            (Some(keys), bytes) => EncodedQuota::Keys { keys, bytes },
        }
    }
}

impl From<EncodedQuota> for CollectionQuota {
    fn from(encoded: EncodedQuota) -> CollectionQuota {
        match encoded {
            EncodedQuota::None => CollectionQuota::NONE,
            EncodedQuota::Bytes(bytes) => CollectionQuota { bytes: Some(bytes), keys: None },
            EncodedQuota::Keys { keys, bytes } => CollectionQuota { bytes, keys: Some(keys) },
        }
    }
}

impl CollectionQuota {
    /// No limit of either kind.
    pub const NONE: CollectionQuota = CollectionQuota { bytes: None, keys: None };

    /// Whether it has a limit of any kind.
    pub fn is_set(self) -> bool {
        self != CollectionQuota::NONE
    }

    /// Takes each limit that it lacks from `other`.
    pub fn or(self, other: CollectionQuota) -> CollectionQuota {
        CollectionQuota { bytes: self.bytes.or(other.bytes), keys: self.keys.or(other.keys) }
    }
}

/// The writes of a transaction that change the number of keys. No key is both created and deleted.
#[derive(Default)]
struct KeyBalance {
    created: usize,
    /// The deleted ranges, which may overlap.
    deleted: Vec<KeyRange>,
}

impl Collection {
    /// Its quotas.
    pub fn quota(&self) -> CollectionQuota {
        self.quota
    }

    /// Checks that a transaction keeps the quota in keys. `plan` has the operations of the branches that it
    /// takes. `updates` has the computed result of each `Op::Update` (a read-modify-write) among them, in
    /// order.
    pub(super) fn check_key_quota(
        &self,
        plan: &TxnPlan<'_>,
        updates: &[PlannedUpdate],
    ) -> Result<(), StoreError> {
        let Some(quota_keys) = self.quota.keys else { return Ok(()) };
        let mut balance = KeyBalance::default();
        self.add_to_balance(plan, &mut updates.iter(), &mut balance);
        let free = usize::try_from(quota_keys.saturating_sub(to_u64(self.len()))).unwrap_or(usize::MAX);
        // The deleted keys are counted only if the free places are not enough.
        if balance.created <= free || balance.created - free <= self.count_covered(balance.deleted) {
            Ok(())
        } else {
            Err(StoreError::KeyQuotaReached(quota_keys))
        }
    }

    fn add_to_balance(
        &self,
        plan: &TxnPlan<'_>,
        updates: &mut core::slice::Iter<'_, PlannedUpdate>,
        balance: &mut KeyBalance,
    ) {
        let is_new = |key: &Key| self.live_version(key).is_none();
        for PlannedOp { op, nested } in &plan.steps {
            match op {
                Op::Range(_) => {}
                Op::Put(put) => balance.created += usize::from(is_new(&put.key)),
                Op::Delete { span, .. } => balance.deleted.push(span.clone()),
                Op::Update(update) => {
                    let leaves_value = updates.next().is_some_and(|planned| planned.value.is_some());
                    if leaves_value {
                        balance.created += usize::from(is_new(&update.key));
                    } else {
                        balance.deleted.push(KeyRange::one(update.key.clone()));
                    }
                }
                Op::Txn(_) => {
                    if let Some(plan) = nested {
                        self.add_to_balance(plan, updates, balance);
                    }
                }
            }
        }
    }

    /// The number of keys that lie in at least one of these ranges.
    fn count_covered(&self, mut spans: Vec<KeyRange>) -> usize {
        spans.sort_by(|a, b| a.from.cmp(&b.from));
        let mut count = 0;
        // Each range is counted from where the earlier ones have ended.
        let mut counted_until = Key::new(b"");
        for span in spans {
            let end = span.end();
            let from = span.from.max(counted_until.clone());
            let Some(end) = end else {
                return count + self.count_keys(&KeyRange { from, until: RangeEnd::Unbounded }, usize::MAX);
            };
            if from < end {
                count +=
                    self.count_keys(&KeyRange { from, until: RangeEnd::Before(end.clone()) }, usize::MAX);
                counted_until = end;
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::AdminStep;
    use crate::collection::{Txn, Update};
    use crate::testing::{TestLog, key, put_op, txn};
    use crate::{Action, Change, CommandResult, Condition, Value};
    use proptest::prelude::*;

    fn name(number: u8) -> String {
        format!("k{number:02}")
    }

    fn op((kind, a, b): (u8, u8, u8)) -> Op {
        let update = |change| Op::Update(Box::new(Update::new(key(&name(a)), change)));
        let delete =
            |until| Op::Delete { span: KeyRange { from: key(&name(a)), until }, include_previous: false };
        match kind {
            0 => delete(RangeEnd::SingleKey),
            1 => delete(RangeEnd::Before(key(&name(b)))),
            2 if b < 8 => delete(RangeEnd::Unbounded),
            3 => update(Change::Delete { condition: Condition::Always }),
            4 => update(Change::AddOnNumber { by: Value::int(1) }),
            5 => Op::Txn(Box::new(Txn::unconditional(put_op(&name(a), Value::int(1))))),
            _ => put_op(&name(a), Value::int(1)),
        }
    }

    fn set_quota(log: &mut TestLog, quota_keys: Option<u64>) {
        log.execute(Action::Administer { collection: key("c"), step: AdminStep::SetKeyQuota { quota_keys } });
    }

    fn len(log: &TestLog) -> u64 {
        to_u64(log.records.collections().get(&key("c")).len())
    }

    #[test]
    fn a_quota_in_bytes_alone_is_encoded_as_an_option() {
        for bytes in [None, Some(0), Some(1 << 40)] {
            let quota = CollectionQuota { bytes, keys: None };
            assert_eq!(postcard::to_vec(&quota), postcard::to_vec(&bytes));
            let with_keys = CollectionQuota { keys: Some(3), ..quota };
            assert_eq!(postcard::from_bytes(&postcard::to_vec(&with_keys).unwrap()), Ok(with_keys));
        }
    }

    #[test]
    fn overlapping_deletions_free_each_place_once() {
        let mut log = TestLog::new();
        log.execute(txn(vec![op((9, 1, 0)), op((9, 2, 0))]));
        set_quota(&mut log, Some(2));
        let twice = vec![op((0, 1, 0)), op((1, 0, 2)), op((9, 8, 0)), op((9, 9, 0))];
        let refused = CommandResult::Edited(Box::new(Err(StoreError::KeyQuotaReached(2))));
        assert_eq!(log.execute(txn(twice)), refused);
    }

    proptest! {
        /// A second log without a quota shows how many keys each transaction would leave.
        #[test]
        fn exactly_the_transactions_that_grow_beyond_the_quota_are_refused(
            filled in 0..30_u8,
            steps in prop::collection::vec((0..4_u64, prop::collection::vec((0..12_u8, 0..40_u8, 0..40_u8), 1..6)), 1..12),
        ) {
            let (mut log, mut applied) = (TestLog::new(), vec![txn((0..filled).map(|n| op((9, n, 0))).collect())]);
            log.execute(applied[0].clone());
            for (slack, ops) in steps {
                let edit = Txn { success: ops.into_iter().map(op).collect(), ..Txn::default() };
                if !edit.has_disjoint_writes() {
                    continue;
                }
                let (action, mut unlimited) = (txn(edit.success), TestLog::new());
                for action in applied.iter().chain([&action]) {
                    unlimited.execute(action.clone());
                }
                let (before, wanted) = (len(&log), len(&unlimited));
                let quota = (before + slack).saturating_sub(1).max(1);
                set_quota(&mut log, Some(quota));
                let result = log.execute(action.clone());
                let is_refused = result == CommandResult::Edited(Box::new(Err(StoreError::KeyQuotaReached(quota))));
                prop_assert_eq!(is_refused, wanted > quota.max(before));
                prop_assert_eq!(len(&log), if is_refused { before } else { wanted });
                prop_assert_eq!(log.records.violation(), None);
                if !is_refused {
                    applied.push(action);
                }
            }
        }
    }
}
