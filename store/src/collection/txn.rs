//! Transactions on a collection: evaluate the comparisons, then run the success or the failure branch.
//!
//! This file defines the transaction that a log entry carries ([`Txn`]), its result ([`TxnResult`]), and how
//! a replica applies it. Beyond etcd's operations there is the *update*, which computes a key's new value
//! from its current one, as an increment does.
//!
//! A transaction has three phases. The *plan* chooses the branches. The *check* finds every error, and
//! computes the values of updates. Only the *run* writes. For example, a branch puts `a`, and then puts `b`
//! with a lease that does not exist. The check fails at `b`, so `a` is never written and nothing has to be
//! undone.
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
        // A single put is the usual case, and needs no set.
        let is_disjoint = |ops: &[Op]| matches!(ops, [Op::Put(_)]) || WriteSet::of_ops(ops).is_some();
        is_disjoint(&self.success) && is_disjoint(&self.failure)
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
            Op::Txn(nested) => nested.is_allowed_when_full(),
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
    pub fn wire_bytes(&self) -> usize {
        // The numbers bound the tags, lengths and numeric fields of each part.
        let value_bytes = |value: &Value| value.as_bytes().len();
        let compares =
            self.compares.iter().map(|compare| 24 + compare.span.wire_bytes() + compare.target.value_bytes());
        let ops = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Range(range) => 80 + range.span.wire_bytes(),
            Op::Put(put) => 24 + put.key.as_bytes().len() + put.value.as_ref().map_or(0, value_bytes),
            Op::Delete { span, .. } => 16 + span.wire_bytes(),
            Op::Txn(nested) => 16 + nested.wire_bytes(),
            Op::Update(update) => 48 + update.key.as_bytes().len() + update.change.value_bytes(),
        });
        compares.chain(ops).sum()
    }
}

/// What some operations may write.
#[derive(Default)]
struct WriteSet {
    put_keys: BTreeSet<Key>,
    deleted_spans: Vec<KeyRange>,
}

impl WriteSet {
    /// What these operations may write, or `None` if a put overlaps another write.
    fn of_ops(ops: &[Op]) -> Option<WriteSet> {
        let mut all = WriteSet::default();
        for op in ops {
            let next = match op {
                Op::Range(_) => continue,
                Op::Put(put) => WriteSet::of_put(&put.key),
                Op::Update(update) => WriteSet::of_put(&update.key),
                Op::Delete { span, .. } => {
                    WriteSet { put_keys: BTreeSet::new(), deleted_spans: vec![span.clone()] }
                }
                Op::Txn(nested) => {
                    // The two branches exclude each other, so both may write the same key.
                    let mut either = WriteSet::of_ops(&nested.success)?;
                    either.extend(WriteSet::of_ops(&nested.failure)?);
                    either
                }
            };
            if all.conflicts_with(&next) {
                return None;
            }
            all.extend(next);
        }
        Some(all)
    }

    fn of_put(key: &Key) -> WriteSet {
        WriteSet { put_keys: BTreeSet::from([key.clone()]), deleted_spans: Vec::new() }
    }

    fn extend(&mut self, other: WriteSet) {
        self.put_keys.extend(other.put_keys);
        self.deleted_spans.extend(other.deleted_spans);
    }

    /// Whether one of the two sets puts a key that the other puts or deletes. Deletions may overlap each
    /// other.
    fn conflicts_with(&self, other: &WriteSet) -> bool {
        !self.put_keys.is_disjoint(&other.put_keys)
            || self.puts_into(&other.deleted_spans)
            || other.puts_into(&self.deleted_spans)
    }

    /// Whether it puts a key that lies in one of these ranges.
    fn puts_into(&self, spans: &[KeyRange]) -> bool {
        // Without this, many deletes would take quadratic time.
        if self.put_keys.is_empty() {
            return false;
        }
        spans.iter().filter(|span| !span.is_empty()).any(|span| match &span.until {
            RangeEnd::SingleKey => self.put_keys.contains(&span.from),
            RangeEnd::Before(end) => self.put_keys.range(&span.from..end).next().is_some(),
            RangeEnd::Unbounded => self.put_keys.range(&span.from..).next().is_some(),
        })
    }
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

/// The bytes that are counted besides the returned items themselves.
#[derive(Clone, Copy)]
struct Overhead {
    per_result: usize,
    per_item: usize,
}

impl TxnResult {
    /// Whether it has the result of a range, or the former state of a key.
    pub(crate) fn has_reads(&self) -> bool {
        self.results.iter().any(|result| match result {
            TxnOpResult::Range(_) => true,
            TxnOpResult::Put { previous } => previous.is_some(),
            TxnOpResult::Deleted { previous, .. } => !previous.is_empty(),
            TxnOpResult::Txn(nested) => nested.has_reads(),
            TxnOpResult::Updated { .. } => false,
        })
    }

    /// An upper bound of the encoded size of its results.
    pub fn wire_bytes(&self) -> usize {
        self.bytes_with(Overhead { per_result: 32, per_item: 8 })
    }

    /// Approximate memory of its results.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes_with(Overhead { per_result: size_of::<TxnOpResult>(), per_item: 40 })
    }

    /// The size of the returned items, with the overhead added.
    fn bytes_with(&self, overhead: Overhead) -> usize {
        let Overhead { per_result, per_item } = overhead;
        let items_bytes =
            |items: &[CollectionItem]| items.iter().map(|item| per_item + item.wire_bytes()).sum();
        let result_bytes = |result: &TxnOpResult| match result {
            TxnOpResult::Range(range) => items_bytes(&range.items),
            TxnOpResult::Put { previous } => items_bytes(previous.as_slice()),
            TxnOpResult::Deleted { previous, .. } => items_bytes(previous),
            TxnOpResult::Txn(nested) => nested.bytes_with(overhead),
            TxnOpResult::Updated { value, .. } => value.as_ref().map_or(0, |v| per_item + v.as_bytes().len()),
        };
        self.results.iter().map(|result| per_result + result_bytes(result)).sum()
    }
}

/// The operations to run, after all comparisons have been evaluated.
pub(super) struct TxnPlan<'a> {
    succeeded: bool,
    pub(super) steps: Vec<PlannedOp<'a>>,
}

/// An operation of the chosen branch.
pub(super) struct PlannedOp<'a> {
    pub(super) op: &'a Op,
    /// Its own plan, if it is a nested transaction.
    pub(super) nested: Option<TxnPlan<'a>>,
}

/// Which keys count towards `KEYS_MAX`. There are two rules, because a logged entry must have the same effect
/// in every release: the oldest kind of entry, `CollectionEdit::Txn`, keeps the original `StoredKeys`, and
/// the newer kinds use `LiveKeys`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanLimit {
    /// Deleted keys count until they are *purged*, which is when a log entry drops their compacted
    /// tombstones. A descending range also counts the bytes of the keys beyond its limit.
    StoredKeys,
    /// Only keys that exist at the revision of the read count.
    LiveKeys,
}

/// What is left of a transaction's limits while it is checked, and the values that the check has computed.
struct TxnCheck<'a> {
    txn: &'a Txn,
    /// The leases that this transaction grants itself, each with its TTL in seconds.
    new_leases: &'a [(LeaseId, u64)],
    limit: ScanLimit,
    /// The keys that it may still scan, and the bytes that it may still return.
    left: PageBudget,
    /// Whether a range exceeded the limit under [`ScanLimit::StoredKeys`], which counts deleted keys too.
    has_too_many_stored: bool,
    /// The new values of the updates, which the run then writes.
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
    /// Plans, checks and then runs a transaction. Only the last step writes, and it cannot fail
    /// (invariant 2). `pending` is the new revision, which all its writes share.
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
            // Each replica frees purged keys in the background at its own pace, and the check has counted
            // those that are left here. The result must be the same at every replica, so this finishes all
            // background work and checks again.
            let mut steps = usize::MAX;
            self.settle(&mut steps, pending.observer);
            return self.txn(pending, txn, limit);
        }
        checked?;
        self.check_key_quota(&plan, &check.updates.all)?;
        let result = self.run(&plan, &mut pending, &mut check.updates.all.into_iter());
        if result.is_err() {
            self.violate("a transaction failed after it had passed its check");
        }
        // Some leases end with their last key, which this transaction may have deleted or given another
        // lease.
        self.end_abandoned_leases(&mut pending);
        self.commit_revision(&pending);
        result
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
        for PlannedOp { op, nested } in &plan.steps {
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
        // The leader compares a large range in steps before it proposes the entry. A comparison's *note* says
        // how far it got, so that the replicas need not repeat that part.
        let succeeded = txn.noted_compares().all(|(compare, note)| self.holds(compare, note));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let plan_op = |op: &'a Op| {
            let nested = if let Op::Txn(nested) = op { Some(self.plan(nested)) } else { None };
            PlannedOp { op, nested }
        };
        TxnPlan { succeeded, steps: ops.iter().map(plan_op).collect() }
    }

    /// Checks, before anything is written, that every operation will succeed within the limits.
    fn check(&self, plan: &TxnPlan<'_>, check: &mut TxnCheck<'_>) -> Result<(), StoreError> {
        for PlannedOp { op, nested } in &plan.steps {
            match op {
                Op::Range(range) => self.check_range(range, check)?,
                Op::Put(put) => self.check_put(put, check.new_leases)?,
                Op::Delete { span, include_previous } => {
                    // A deletion counts towards the limits like a read of what it returns.
                    let projection = if *include_previous { Projection::All } else { Projection::Count };
                    let range = RangeQuery { projection, ..RangeQuery::of(span.clone()) };
                    self.check_range(&range, check)?;
                }
                Op::Update(update) => self.check_update(update, check)?,
                Op::Txn(_) => {
                    if let Some(plan) = nested {
                        self.check(plan, check)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that the key and the lease exist, as far as the put needs them.
    fn check_put(&self, put: &Put, new_leases: &[(LeaseId, u64)]) -> Result<(), StoreError> {
        // A put that keeps the value or the lease needs a key to take it from.
        let needs_key = put.value.is_none() || put.lease.is_none();
        if needs_key && self.live_version(&put.key).is_none() {
            return Err(StoreError::KeyNotFound);
        }
        if let Some(lease) = put.lease
            && lease != LeaseId::NONE
            && !self.leases.contains_key(&lease)
            && !new_leases.iter().any(|(id, _)| *id == lease)
        {
            return Err(StoreError::LeaseNotFound);
        }
        Ok(())
    }

    /// Computes an update's new value, keeps it in `check` for the run, and counts it towards the limits.
    fn check_update(&self, update: &Update, check: &mut TxnCheck<'_>) -> Result<(), StoreError> {
        // A refusal names the update's position. Two updates may be equal, so it is found by its address.
        let txn = check.txn;
        let position =
            || txn.updates().into_iter().take_while(|other| !core::ptr::eq(*other, update)).count();
        let planned = self.plan_update(update, &mut check.updates, position)?;
        let returned = if update.change.returns_value() { planned.value.as_ref() } else { None };
        let result_bytes = returned.map_or(0, |value| value.as_bytes().len());
        check.spend(1, result_bytes)
    }

    /// Counts a range's keys and returned bytes towards the limits. It does not count the tree nodes that a
    /// scan visits, because the trees of two replicas differ in shape, and both must reach the same result.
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
        let bytes = self.range_result_bytes(range, check)?;
        check.spend(0, bytes)
    }

    /// The bytes of the items that a range returns. Counting ends once the bytes that `check` has left are
    /// used up.
    fn range_result_bytes(&self, range: &RangeQuery, check: &TxnCheck<'_>) -> Result<usize, StoreError> {
        // With `StoredKeys`, a descending range counts the bytes of all its keys, so it gets the limit 0,
        // which means none.
        let limit =
            if check.limit == ScanLimit::StoredKeys && range.order.is_descending { 0 } else { range.limit };
        let budget = PageBudget { keys_max: u64::MAX, ..check.left };
        let mut bytes = 0;
        self.visit_page(&RangeQuery { limit, ..range.clone() }, budget, &mut |(key, version)| {
            bytes += version.item_bytes(key);
        })?;
        Ok(bytes)
    }

    /// Runs a plan that has passed its check. `updates` has the values that the check has computed, in order.
    fn run(
        &mut self,
        plan: &TxnPlan<'_>,
        pending: &mut PendingRevision<'_>,
        updates: &mut impl Iterator<Item = PlannedUpdate>,
    ) -> Result<TxnResult, StoreError> {
        let mut results = Vec::with_capacity(plan.steps.len());
        for PlannedOp { op, nested } in &plan.steps {
            results.push(match op {
                Op::Range(range) => {
                    let mut read = self.range(range)?;
                    // The read sees the transaction's earlier writes, whose revision is not the latest until
                    // the end.
                    if pending.changes > 0 {
                        read.revision = pending.index;
                    }
                    TxnOpResult::Range(read)
                }
                Op::Put(put) => TxnOpResult::Put { previous: self.put(pending, put) },
                Op::Delete { span, include_previous } => {
                    let mut previous = Vec::new();
                    if *include_previous {
                        previous.extend(self.live_versions(span).map(|(key, version)| version.item(key)));
                    }
                    let count = self.delete_range(pending, span);
                    TxnOpResult::Deleted { count: ring::to_u64(count), previous }
                }
                // Neither `None` occurs: each nested transaction has a plan, and the check has computed each
                // update.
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

    /// Writes the value that the check has computed for an update, or deletes the key if there is none.
    fn update(
        &mut self,
        pending: &mut PendingRevision<'_>,
        update: &Update,
        planned: PlannedUpdate,
    ) -> TxnOpResult {
        let PlannedUpdate { value, unchanged_since } = planned;
        let returned = if update.change.returns_value() { value.clone() } else { None };
        if let Some(mod_revision) = unchanged_since {
            // An update that leaves the value as it is makes no version and no event.
            return TxnOpResult::Updated { mod_revision, value: returned };
        }
        let key = update.key.clone();
        if value.is_some() {
            self.put(pending, &Put { key, value, lease: None, include_previous: false });
        } else {
            self.delete_range(pending, &KeyRange::one(key));
        }
        TxnOpResult::Updated { mod_revision: pending.index, value: returned }
    }

    /// Grants the lease of a put, if it is one of the transaction's new leases and this is the first put that
    /// names it. So a branch that does not run leaves no lease.
    fn grant_lease_if_new(&mut self, pending: &mut PendingRevision<'_>, put: &Put) {
        if let Some(&(id, ttl_s)) = pending.new_leases.iter().find(|(id, _)| put.lease == Some(*id))
            && !self.leases.contains_key(&id)
        {
            self.leases.insert(id, Lease { ends_with_keys: true, ..Lease::new(pending.index, ttl_s, None) });
            pending.observer.on_lease_changed(id, None);
        }
    }

    /// Writes a key. Returns the previous item, if there is one and the put asks for it.
    fn put(&mut self, pending: &mut PendingRevision<'_>, put: &Put) -> Option<CollectionItem> {
        self.grant_lease_if_new(pending, put);
        let mut previous = None;
        self.write(pending, &put.key, |tombstone, live| {
            if put.include_previous {
                previous = live.map(|live| live.item(&put.key));
            }
            // `write` passes in a blank version (a tombstone) with the revision and the sub-revision of this
            // write, and the key's live version if it has one.
            KeyVersion {
                create_revision: live.map_or(tombstone.mod_revision, |live| live.create_revision),
                version: live.map_or(0, |live| live.version).saturating_add(1),
                lease: put.lease.or(live.map(|live| live.lease)).unwrap_or(LeaseId::NONE),
                value: put.value.clone().or_else(|| live?.value.map(ValueRef::to_value)),
                ..tombstone
            }
        });
        previous
    }
}
