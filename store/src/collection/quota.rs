//! The quotas of a collection, and the check of its quota in keys.
//!
//! The leader checks the quota in bytes before it proposes a write, and so admits the write that crosses it. The quota in keys is
//! checked when the entry is applied, which makes it exact.
//!
//! Invariants:
//! 1. No transaction raises the number of keys above the quota. Only a restore, or a lower quota, leaves more keys than that.
//! 2. A transaction that deletes as many keys as it creates is never refused.

use super::txn::TxnPlan;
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
    /// The limit on the number of keys. Needs feature level 7.
    pub keys: Option<u64>,
}

/// Without a quota in keys, the encoding is frozen as that of an `Option` of the bytes.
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
    /// They may overlap.
    deleted: Vec<KeyRange>,
}

/// The exclusive upper bound of a range, if it has one.
fn end_of(span: &KeyRange) -> Option<Key> {
    match &span.until {
        RangeEnd::SingleKey => Some(span.from.successor()),
        RangeEnd::Before(end) => Some(end.clone()),
        RangeEnd::Unbounded => None,
    }
}

impl Collection {
    /// Its quotas.
    pub fn quota(&self) -> CollectionQuota {
        self.quota
    }

    /// Checks that a transaction, whose updates have been computed, keeps the quota in keys.
    pub(super) fn check_key_quota(
        &self,
        plan: &TxnPlan<'_>,
        updates: &[PlannedUpdate],
    ) -> Result<(), StoreError> {
        let Some(quota_keys) = self.quota.keys else { return Ok(()) };
        let mut balance = KeyBalance::default();
        self.add_to_balance(plan, &mut updates.iter(), &mut balance);
        let free = usize::try_from(quota_keys.saturating_sub(to_u64(self.len()))).unwrap_or(usize::MAX);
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
        for (op, nested) in &plan.steps {
            match op {
                Op::Range(_) => {}
                Op::Put(put) => balance.created += usize::from(is_new(&put.key)),
                Op::Delete { span, .. } => balance.deleted.push(span.clone()),
                Op::Update(update) if updates.next().is_some_and(|planned| planned.value.is_some()) => {
                    balance.created += usize::from(is_new(&update.key));
                }
                Op::Update(update) => balance.deleted.push(KeyRange::one(update.key.clone())),
                Op::Txn(_) => nested.iter().for_each(|plan| self.add_to_balance(plan, updates, balance)),
            }
        }
    }

    /// The number of keys that lie in at least one of these ranges.
    fn count_covered(&self, mut spans: Vec<KeyRange>) -> usize {
        spans.sort_by(|a, b| a.from.cmp(&b.from));
        let (mut count, mut counted_until) = (0, Key::new(b""));
        for span in spans {
            let (end, from) = (end_of(&span), span.from.max(counted_until.clone()));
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
