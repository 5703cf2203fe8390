//! Estimates the cost of editing a collection before the edit is applied. The unit is the *byte of work* of `records::work`,
//! which takes at most about 4 ns.
//!
//! *Pending* entries are those that are proposed but not applied yet, and may add keys first. A *note* is the result of a range
//! comparison that the leader has computed in advance. A *deferred* deletion has not stored all its tombstones yet.

use super::purge::PURGE_BATCH_MAX;
use super::{
    Collection, Compare, CompareNote, KEYS_MAX, KeyRange, LeaseId, Op, OrderBy, RangeEnd, RangeGuard,
    RangeOrder, Txn,
};
use crate::record::Index;

/// The work of comparing one key of a range.
const COMPARE_BYTES: usize = 16;
/// The work of counting a range by its subtrees.
const COUNT_BYTES: usize = 1024;
/// The work of returning one key of a range, which is read twice.
const READ_BYTES: usize = 64;
/// The further work of sorting it.
const SORT_BYTES: usize = 128;
/// The work of deleting one key, or of purging one change.
const DELETE_BYTES: usize = 512;
/// Bytes that are compared in the time of one byte of work.
const COMPARED_PER_BYTE: usize = 16;
/// The most keys that pending entries are taken to add to a range.
const ADDED_KEYS_MAX: usize = 4096;
/// The deleted keys that a scan may visit for each live one, because it skips them only in whole subtrees.
const VISITS_PER_LIVE_KEY: usize = 64;
/// The least that a put adds to the size of an entry.
const PUT_BYTES_MIN: usize = 24;

impl Compare {
    /// The work of comparing one key.
    pub(super) fn key_work_bytes(&self) -> usize {
        COMPARE_BYTES + self.target.size_bytes() / COMPARED_PER_BYTE
    }
}

impl Txn {
    /// Whether it costs no more than its own size: it names no range, and computes no value.
    pub(crate) fn is_cheap(&self) -> bool {
        let is_single = |span: &KeyRange| span.until == RangeEnd::SingleKey;
        self.compares.iter().all(|c| is_single(&c.span))
            && self.success.iter().chain(&self.failure).all(|op| match op {
                Op::Range(range) => is_single(&range.span),
                Op::Delete { span, .. } => is_single(span),
                Op::Put(_) => true,
                Op::Update(_) => false,
                Op::Txn(nested) => nested.is_cheap(),
            })
    }

    fn put_count(&self) -> usize {
        let puts = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Put(_) | Op::Update(_) => 1,
            Op::Txn(nested) => nested.put_count(),
            Op::Range(_) | Op::Delete { .. } => 0,
        });
        puts.sum()
    }
}

/// The work of sorting one key into this order.
fn sort_bytes(order: RangeOrder) -> usize {
    if order == RangeOrder::default() {
        // A scan yields the keys in this order.
        0
    } else if order.by == OrderBy::Value {
        2 * SORT_BYTES
    } else {
        SORT_BYTES
    }
}

/// Bounds the work of one transaction.
struct Estimate<'a> {
    collection: &'a Collection,
    /// Keys that may be added to any range before it is scanned.
    added_keys: usize,
    /// What the entries before the transaction may write.
    pending_bytes: usize,
}

impl Estimate<'_> {
    /// An upper bound of the keys that a scan of a range visits.
    fn visited_keys(&self, span: &KeyRange) -> usize {
        if span.until == RangeEnd::SingleKey {
            return 0;
        }
        let with_deleted = self.collection.histories.cursor(span).len();
        if with_deleted <= VISITS_PER_LIVE_KEY {
            return self.added_keys + with_deleted;
        }
        let live = self.collection.stored_keys(span);
        self.added_keys + with_deleted.min(VISITS_PER_LIVE_KEY * (1 + live))
    }

    /// An upper bound of the keys that a comparison visits.
    fn compared_keys(&self, compare: &Compare, note: Option<&CompareNote>) -> usize {
        let all = self.visited_keys(&compare.span);
        // A note limits the scan to the keys that have changed.
        let Some(note) = note else { return all };
        // While a deletion is deferred, the log of revisions lacks some of those.
        if self.collection.is_deleting() {
            return all;
        }
        let changed =
            self.collection.changes.since(note.revision.saturating_add(1)).take(ADDED_KEYS_MAX).count();
        // The key that has violated the comparison may change, and the keys from there on must then be scanned.
        let unchecked = match note.rest.clone() {
            Some(from) => self.visited_keys(&KeyRange { from, ..compare.span.clone() }),
            None => 0,
        };
        all.min(unchecked + VISITS_PER_LIVE_KEY * (1 + self.added_keys + changed))
    }

    fn txn_bytes(&self, txn: &Txn) -> usize {
        let mut bytes = 0_usize;
        for (compare, note) in txn.noted_compares() {
            let keys = self.compared_keys(compare, note);
            bytes = bytes.saturating_add(keys.saturating_mul(compare.key_work_bytes()));
        }
        // Only one branch runs, but it is not known yet which.
        bytes.saturating_add(self.branch_bytes(&txn.success).max(self.branch_bytes(&txn.failure)))
    }

    fn branch_bytes(&self, ops: &[Op]) -> usize {
        ops.iter().map(|op| self.op_bytes(op)).fold(0, usize::saturating_add)
    }

    fn op_bytes(&self, op: &Op) -> usize {
        // An operation that would scan more fails.
        let scanned_max = usize::try_from(KEYS_MAX).unwrap_or(usize::MAX);
        match op {
            Op::Put(_) => 0,
            Op::Update(update) => {
                update.change.work_bytes(self.collection.value(&update.key), self.pending_bytes)
            }
            Op::Txn(nested) => self.txn_bytes(nested),
            Op::Delete { span, .. } => self.visited_keys(span).min(scanned_max) * (READ_BYTES + DELETE_BYTES),
            Op::Range(range) => {
                // Keys that are deleted now may have been present at an earlier revision.
                let past_keys =
                    if range.revision == 0 { 0 } else { self.collection.histories.cursor(&range.span).len() };
                let keys = self.visited_keys(&range.span).max(past_keys).min(scanned_max);
                keys * (READ_BYTES + sort_bytes(range.order))
            }
        }
    }
}

impl Collection {
    /// The work of a transaction, if the entries before it may write up to `pending_bytes`.
    pub fn txn_work_bytes(&self, txn: &Txn, pending_bytes: usize) -> usize {
        // Large pending entries are mostly values, so their share is limited.
        let added_keys = txn.put_count() + (pending_bytes / PUT_BYTES_MIN).min(ADDED_KEYS_MAX);
        Estimate { collection: self, added_keys, pending_bytes }.txn_bytes(txn)
    }

    /// The work of [`Collection::check_compares`] from its start.
    pub fn compare_work_bytes(&self, txn: &Txn) -> usize {
        let estimate = Estimate { collection: self, added_keys: 0, pending_bytes: 0 };
        txn.sum_compares(&|compare| {
            let keys = if compare.scans() { estimate.visited_keys(&compare.span) } else { 0 };
            keys.saturating_mul(compare.key_work_bytes())
        })
    }

    /// The work of [`Collection::is_unchanged`]. A count visits each key only while a deletion is deferred.
    pub(crate) fn guard_work_bytes(&self, read: &RangeGuard) -> usize {
        if read.revision.is_none() && !self.is_deleting() {
            return COUNT_BYTES;
        }
        let keys = Estimate { collection: self, added_keys: 0, pending_bytes: 0 }.visited_keys(&read.span);
        COUNT_BYTES + keys.saturating_mul(COMPARE_BYTES)
    }

    /// About how many versions of keys it holds.
    pub(crate) fn version_count(&self) -> usize {
        self.histories.len() + self.changes.len()
    }

    /// The work of ending a lease.
    pub(crate) fn revoke_work_bytes(&self, lease: LeaseId) -> usize {
        self.lease(lease).map_or(0, |lease| DELETE_BYTES * lease.attached.keys)
    }

    /// The work of the batch that is purged after a compaction at `first`. A replay does all of it at once.
    pub(crate) fn purge_work_bytes(&self, first: Index) -> usize {
        let compacted = first.max(self.compacted);
        let unpurged = self.changes.since(self.purged).take_while(|change| change.revision < compacted);
        let Some((earlier_changes, last)) = unpurged.take(PURGE_BATCH_MAX).enumerate().last() else {
            return 0;
        };
        // A batch includes all of its last revision.
        DELETE_BYTES * (earlier_changes + self.changes.count(last.revision))
    }
}
