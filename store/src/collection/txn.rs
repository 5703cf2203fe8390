//! Transactions on a collection: evaluate the comparisons, then run the success or the failure branch.
//!
//! Invariants:
//! 1. All comparisons, including nested ones, see the state before the transaction. Each operation sees the
//!    effects of the operations before it.
//! 2. A transaction is atomic: if any operation would fail, it changes nothing.
//!
//! Source: etcd's `Txn`.

use super::item::{CollectionItem, KeyRange, LeaseId, RangeEnd};
use super::query::{PageBudget, Projection, RangeQuery, RangeResult};
use super::update::{PlannedUpdate, PlannedUpdates, Update};
use super::write::PendingRevision;
use super::{Collection, Compare, KeyVersion, Lease, StoreError};
use crate::key::Key;
use crate::record::Index;
use crate::value::{Value, ValueRef};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Keys that one transaction may scan. The scan blocks the event loop.
pub const KEYS_MAX: u64 = 200_000;
/// Bytes that one transaction may return.
pub const RESULT_BYTES_MAX: u64 = 16 << 20;

/// Writes a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Key,
    /// The new value. `None` keeps the current one, and the key must exist.
    pub value: Option<Value>,
    /// The new lease. `None` keeps the current one, and the key must exist.
    pub lease: Option<LeaseId>,
    /// Whether to return the previous version.
    pub include_previous: bool,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Reads a range.
    Range(RangeQuery),
    /// Writes a key.
    Put(Put),
    /// Deletes a range.
    Delete {
        /// The keys to delete.
        span: KeyRange,
        /// Whether to return the deleted keys and values.
        include_previous: bool,
    },
    /// A nested transaction.
    Txn(Box<Txn>),
    /// Computes a key's new value from its current one.
    Update(Box<Update>),
}

impl Op {
    fn is_read_only(&self) -> bool {
        match self {
            Op::Range(_) => true,
            Op::Txn(nested) => nested.is_read_only(),
            Op::Put(_) | Op::Delete { .. } | Op::Update(_) => false,
        }
    }
}

/// A transaction on one collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The comparisons.
    pub compares: Vec<Compare>,
    /// The operations to run if all comparisons hold.
    pub success: Vec<Op>,
    /// The operations to run otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// A transaction with one operation and no comparisons.
    pub fn unconditional(op: Op) -> Txn {
        Txn { success: vec![op], ..Txn::default() }
    }

    /// Whether no key is put twice, or both put and deleted. A key may change only once per revision.
    pub fn has_disjoint_writes(&self) -> bool {
        [&self.success, &self.failure]
            .into_iter()
            .all(|ops| matches!(ops[..], [Op::Put(_)]) || write_set(ops).is_some())
    }

    /// Whether both branches only read.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(Op::is_read_only)
    }

    /// Whether its failure branch may write.
    pub fn writes_on_failure(&self) -> bool {
        !self.failure.iter().all(Op::is_read_only)
    }

    /// Whether it only reads and deletes, so that it adds nothing to memory but tombstones.
    pub fn is_allowed_when_full(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) | Op::Delete { .. } => true,
            Op::Txn(t) => t.is_allowed_when_full(),
            Op::Put(_) | Op::Update(_) => false,
        })
    }

    /// The updates of both branches and of nested transactions, in order.
    pub fn updates(&self) -> Vec<&Update> {
        let mut updates = Vec::new();
        for op in self.success.iter().chain(&self.failure) {
            match op {
                Op::Update(update) => updates.push(&**update),
                Op::Txn(nested) => updates.extend(nested.updates()),
                Op::Range(_) | Op::Put(_) | Op::Delete { .. } => {}
            }
        }
        updates
    }

    /// An upper bound of its encoded comparisons and operations.
    pub fn size_bytes(&self) -> usize {
        let value = |v: &Value| v.as_bytes().len();
        let compares = self.compares.iter().map(|c| 24 + c.span.size_bytes() + c.target.size_bytes());
        let ops = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Range(r) => 80 + r.span.size_bytes(),
            Op::Put(p) => 24 + p.key.as_bytes().len() + p.value.as_ref().map_or(0, value),
            Op::Delete { span, .. } => 16 + span.size_bytes(),
            Op::Txn(t) => 16 + t.size_bytes(),
            Op::Update(u) => 48 + u.key.as_bytes().len() + u.change.size_bytes(),
        });
        compares.chain(ops).sum()
    }
}

/// The keys that `ops` may put and the ranges that it may delete, or `None` if a put overlaps another write.
/// The two branches of a nested transaction exclude each other, so both may write the same key.
fn write_set(ops: &[Op]) -> Option<(BTreeSet<Key>, Vec<KeyRange>)> {
    let (mut keys, mut spans): (BTreeSet<Key>, Vec<KeyRange>) = (BTreeSet::new(), Vec::new());
    for op in ops {
        let (new_keys, new_spans) = match op {
            Op::Range(_) => continue,
            Op::Put(p) => ([p.key.clone()].into(), Vec::new()),
            Op::Update(u) => ([u.key.clone()].into(), Vec::new()),
            Op::Delete { span, .. } => (BTreeSet::new(), vec![span.clone()]),
            Op::Txn(t) => {
                let (mut keys, mut spans) = write_set(&t.success)?;
                let other = write_set(&t.failure)?;
                keys.extend(other.0);
                spans.extend(other.1);
                (keys, spans)
            }
        };
        let overlaps = |keys: &BTreeSet<Key>, spans: &[KeyRange]| {
            // Without the first test, many deletes would take quadratic time.
            !keys.is_empty()
                && spans.iter().any(|s| match &s.until {
                    _ if s.is_empty() => false,
                    RangeEnd::SingleKey => keys.contains(&s.from),
                    RangeEnd::Before(end) => keys.range(&s.from..end).next().is_some(),
                    RangeEnd::Unbounded => keys.range(&s.from..).next().is_some(),
                })
        };
        if !keys.is_disjoint(&new_keys) || overlaps(&keys, &new_spans) || overlaps(&new_keys, &spans) {
            return None;
        }
        keys.extend(new_keys);
        spans.extend(new_spans);
    }
    Some((keys, spans))
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOpResult {
    /// The result of [`Op::Range`].
    Range(RangeResult),
    /// The result of [`Op::Put`].
    Put {
        /// The previous version, if it existed and was requested.
        previous: Option<CollectionItem>,
    },
    /// The result of [`Op::Delete`].
    Deleted {
        /// The number of keys deleted.
        count: u64,
        /// The deleted keys, if they were requested.
        previous: Vec<CollectionItem>,
    },
    /// The result of [`Op::Txn`].
    Txn(TxnResult),
    /// The result of [`Op::Update`].
    Updated {
        /// The revision that last modified the key.
        mod_revision: Index,
        /// The sum, if a number was added.
        value: Option<Value>,
    },
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResult {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// One result for each operation of the branch that ran.
    pub results: Vec<TxnOpResult>,
}

impl TxnResult {
    /// An upper bound of the encoded size of its results.
    pub fn size_bytes(&self) -> usize {
        self.weigh(32, 8)
    }

    /// Approximate memory of its results.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.weigh(size_of::<TxnOpResult>(), 40)
    }

    /// The size of the returned items, with these overheads added.
    fn weigh(&self, per_result: usize, per_item: usize) -> usize {
        let of_items = |items: &[CollectionItem]| items.iter().map(|i| per_item + i.size_bytes()).sum();
        let result_bytes = |done: &TxnOpResult| match done {
            TxnOpResult::Range(r) => of_items(&r.items),
            TxnOpResult::Put { previous } => of_items(previous.as_slice()),
            TxnOpResult::Deleted { previous, .. } => of_items(previous),
            TxnOpResult::Txn(t) => t.weigh(per_result, per_item),
            TxnOpResult::Updated { value, .. } => value.as_ref().map_or(0, |v| per_item + v.as_bytes().len()),
        };
        self.results.iter().map(|done| per_result + result_bytes(done)).sum()
    }
}

/// The operations to run, after all comparisons have been evaluated.
pub(super) struct TxnPlan<'a> {
    succeeded: bool,
    pub(super) steps: Vec<(&'a Op, Option<TxnPlan<'a>>)>,
}

/// Which keys count towards `KEYS_MAX`. The kind of the logged edit decides that, because the effect of a command never
/// changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanLimit {
    /// Deleted keys count until they are purged. A descending range also counts the bytes of the keys beyond its limit.
    StoredKeys,
    /// Only keys that exist at the revision of the read count.
    LiveKeys,
}

/// What is left of a transaction's limits while it is checked, and the values that the check has computed.
struct TxnCheck<'a> {
    txn: &'a Txn,
    new_leases: &'a [(LeaseId, u64)],
    limit: ScanLimit,
    left: PageBudget,
    /// Whether a range had too many keys with its deleted ones.
    has_too_many_stored: bool,
    updates: PlannedUpdates,
}

impl TxnCheck<'_> {
    fn new(txn: &Txn, limit: ScanLimit) -> TxnCheck<'_> {
        let left = PageBudget { keys_max: KEYS_MAX, bytes_max: RESULT_BYTES_MAX };
        TxnCheck {
            txn,
            new_leases: &[],
            limit,
            left,
            has_too_many_stored: false,
            updates: PlannedUpdates::default(),
        }
    }

    /// Counts keys and bytes towards the limits, and fails when either limit is reached.
    fn spend(&mut self, keys: u64, result_bytes: usize) -> Result<(), StoreError> {
        let left = &mut self.left;
        left.keys_max = left.keys_max.saturating_sub(keys);
        left.bytes_max = left.bytes_max.saturating_sub(u64::try_from(result_bytes).unwrap_or(u64::MAX));
        if left.keys_max == 0 || left.bytes_max == 0 { Err(StoreError::TooLarge) } else { Ok(()) }
    }
}

impl Collection {
    /// Plans, checks and then runs a transaction. Only the last step writes, and it cannot fail (invariant
    /// 2).
    pub(super) fn txn(
        &mut self,
        mut pending: PendingRevision<'_>,
        txn: &Txn,
        limit: ScanLimit,
    ) -> Result<TxnResult, StoreError> {
        let plan = self.plan(txn);
        let mut check = TxnCheck { new_leases: pending.new_leases, ..TxnCheck::new(txn, limit) };
        let checked = self.check(&plan, &mut check);
        if check.has_too_many_stored && !self.purges.is_empty() {
            // Purged keys that this replica has not freed yet were counted too. The result must be the same at every replica,
            // so this frees them and checks again.
            let mut steps = usize::MAX;
            self.settle(&mut steps, pending.observer);
            return self.txn(pending, txn, limit);
        }
        checked?;
        self.check_key_quota(&plan, &check.updates.all)?;
        let done = self.run(&plan, &mut pending, &mut check.updates.all.into_iter());
        if done.is_err() {
            self.violate("a transaction failed after it had passed its check");
        }
        self.end_abandoned_leases(&mut pending);
        self.commit_revision(&pending);
        done
    }

    /// The result that a read-only transaction would have as a log entry.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnResult, StoreError> {
        let plan = self.plan(txn);
        self.check(&plan, &mut TxnCheck::new(txn, ScanLimit::LiveKeys))?;
        self.read(&plan)
    }

    /// Runs a plan that only reads.
    fn read(&self, plan: &TxnPlan<'_>) -> Result<TxnResult, StoreError> {
        let mut results = Vec::with_capacity(plan.steps.len());
        for (op, nested) in &plan.steps {
            if let Op::Range(range) = op {
                results.push(TxnOpResult::Range(self.range(range)?));
            } else if let Some(plan) = nested {
                results.push(TxnOpResult::Txn(self.read(plan)?));
            }
        }
        Ok(TxnResult { succeeded: plan.succeeded, results })
    }

    /// Chooses the branches, including nested ones, before any operation has run (invariant 1).
    fn plan<'a>(&self, txn: &'a Txn) -> TxnPlan<'a> {
        let succeeded = txn.noted_compares().all(|(compare, note)| self.holds(compare, note));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let nested = |op: &'a Op| if let Op::Txn(t) = op { Some(self.plan(t)) } else { None };
        TxnPlan { succeeded, steps: ops.iter().map(|op| (op, nested(op))).collect() }
    }

    /// Checks, before anything is written, that every operation will succeed within the limits.
    fn check(&self, plan: &TxnPlan<'_>, check: &mut TxnCheck<'_>) -> Result<(), StoreError> {
        for (op, nested) in &plan.steps {
            match op {
                Op::Range(r) => self.check_range(r, check)?,
                Op::Put(p) => {
                    let exists = || self.histories.get(&p.key).is_some_and(|h| h.live().is_some());
                    // A put that keeps the value or the lease needs a key to take it from.
                    if (p.value.is_none() || p.lease.is_none()) && !exists() {
                        return Err(StoreError::KeyNotFound);
                    }
                    let is_new = |lease| check.new_leases.iter().any(|(id, _)| *id == lease);
                    if p.lease
                        .is_some_and(|l| l != LeaseId::NONE && !self.leases.contains_key(&l) && !is_new(l))
                    {
                        return Err(StoreError::LeaseNotFound);
                    }
                }
                Op::Delete { span, include_previous } => {
                    // A deletion counts towards the limits like a read of what it returns.
                    let projection = if *include_previous { Projection::All } else { Projection::Count };
                    let range = RangeQuery { projection, ..RangeQuery::of(span.clone()) };
                    self.check_range(&range, check)?;
                }
                Op::Update(update) => {
                    let position =
                        || check.txn.updates().iter().take_while(|u| !core::ptr::eq(**u, &**update)).count();
                    let planned = self.plan_update(update, &mut check.updates, position)?;
                    let returned = if update.change.returns_value() { planned.value.as_ref() } else { None };
                    let result_bytes = returned.map_or(0, |value| value.as_bytes().len());
                    check.spend(1, result_bytes)?;
                }
                Op::Txn(_) => {
                    if let Some(plan) = nested {
                        self.check(plan, check)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// The limits never depend on the steps of a scan, which differ between replicas with the shape of their trees.
    fn check_range(&self, range: &RangeQuery, check: &mut TxnCheck<'_>) -> Result<(), StoreError> {
        self.check_revision(range.revision)?;
        let scan = self.scan(&range.span, range.read_revision());
        let keys_max = usize::try_from(check.left.keys_max).unwrap_or(usize::MAX);
        if check.limit == ScanLimit::StoredKeys && scan.cursor.len() > keys_max {
            check.has_too_many_stored = true;
            return Err(StoreError::TooLarge);
        }
        check.spend(ring::to_u64(scan.count(keys_max)), 0)?;
        // A count returns no items, so it spends no bytes.
        if range.projection == Projection::Count {
            return Ok(());
        }
        // With `StoredKeys`, a descending range counts the bytes of all its keys, so its limit is ignored (0).
        let limit =
            if check.limit == ScanLimit::StoredKeys && range.order.is_descending { 0 } else { range.limit };
        let (budget, mut bytes) = (PageBudget { keys_max: u64::MAX, ..check.left }, 0);
        self.visit_page(&RangeQuery { limit, ..range.clone() }, budget, &mut |(key, version)| {
            bytes += version.item_bytes(key);
        })?;
        check.spend(0, bytes)
    }

    /// Runs a plan that has passed its check. `updates` has the values that the check has computed, in order.
    fn run(
        &mut self,
        plan: &TxnPlan<'_>,
        pending: &mut PendingRevision<'_>,
        updates: &mut impl Iterator<Item = PlannedUpdate>,
    ) -> Result<TxnResult, StoreError> {
        let mut results = Vec::with_capacity(plan.steps.len());
        for (op, nested) in &plan.steps {
            results.push(match op {
                Op::Range(r) => {
                    let mut ranged = self.range(r)?;
                    // The read sees the transaction's earlier writes, whose revision is not the latest until
                    // the end.
                    if pending.changes > 0 {
                        ranged.revision = pending.index;
                    }
                    TxnOpResult::Range(ranged)
                }
                Op::Put(p) => TxnOpResult::Put { previous: self.put(pending, p) },
                Op::Delete { span, include_previous } => {
                    let mut previous = Vec::new();
                    if *include_previous {
                        previous.extend(self.live_versions(span).map(|(key, version)| version.item(key)));
                    }
                    TxnOpResult::Deleted { count: ring::to_u64(self.delete_range(pending, span)), previous }
                }
                Op::Txn(_) => match nested {
                    Some(plan) => TxnOpResult::Txn(self.run(plan, pending, updates)?),
                    None => continue,
                },
                Op::Update(update) => match updates.next() {
                    Some(planned) => self.update(pending, update, planned),
                    None => continue,
                },
            });
        }
        Ok(TxnResult { succeeded: plan.succeeded, results })
    }

    fn update(
        &mut self,
        pending: &mut PendingRevision<'_>,
        update: &Update,
        planned: PlannedUpdate,
    ) -> TxnOpResult {
        let (key, PlannedUpdate { value, unchanged_since }) = (update.key.clone(), planned);
        let result = if update.change.returns_value() { value.clone() } else { None };
        match (unchanged_since, value) {
            // An update that leaves the value as it is makes no version and no event.
            (Some(_), _) => {}
            (None, None) => _ = self.delete_range(pending, &KeyRange::one(key)),
            (None, value) => _ = self.put(pending, &Put { key, value, lease: None, include_previous: false }),
        }
        TxnOpResult::Updated { mod_revision: unchanged_since.unwrap_or(pending.index), value: result }
    }

    /// Returns the previous item, if there is one and the put asks for it.
    fn put(&mut self, pending: &mut PendingRevision<'_>, put: &Put) -> Option<CollectionItem> {
        // The first put that names a new lease grants it, so a branch that does not run leaves no lease.
        if let Some(&(id, ttl_s)) = pending.new_leases.iter().find(|(id, _)| put.lease == Some(*id))
            && !self.leases.contains_key(&id)
        {
            self.leases.insert(id, Lease { ends_with_keys: true, ..Lease::new(pending.index, ttl_s, None) });
            pending.observer.on_lease_changed(id, None);
        }
        let mut previous = None;
        self.write(pending, &put.key, |tombstone, before| {
            if put.include_previous {
                previous = before.map(|b| b.item(&put.key));
            }
            KeyVersion {
                create_revision: before.map_or(tombstone.mod_revision, |b| b.create_revision),
                version: before.map_or(0, |b| b.version).saturating_add(1),
                lease: put.lease.or(before.map(|b| b.lease)).unwrap_or_default(),
                value: put.value.clone().or_else(|| before?.value.map(ValueRef::to_value)),
                ..tombstone
            }
        });
        previous
    }
}
