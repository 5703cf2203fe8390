//! Estimates how long a transaction or another edit of a collection will take to apply, without applying it.
//! A leader uses that to bound the work that it admits, because applying blocks the event loop. The unit is
//! the *byte of work*, which takes at most about 4 ns (`records::work`).
//!
//! An edit is applied after the *pending* log entries, which are proposed but not applied yet, and may add
//! keys to its ranges. A scan also visits deleted keys whose history is kept. A deferred deletion
//! (`is_deleting`) takes effect at once, but stores its tombstones later.
//!
//! The estimates use two of the collection's fields: `histories`, a tree of all keys with their versions, and
//! `changes`, which lists the keys that each revision has changed.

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
/// The work of returning one key of a range, which takes two visits of it.
const READ_BYTES: usize = 64;
/// The further work of sorting it.
const SORT_BYTES: usize = 128;
/// The work of deleting one key, or of purging one change.
const DELETE_BYTES: usize = 512;
/// Bytes that are compared in the time of one byte of work.
const COMPARED_PER_BYTE: usize = 16;
/// The most keys that pending entries are taken to add to a range.
const ADDED_KEYS_MAX: usize = 4096;
/// The keys that a scan may visit to find one live key. It skips a subtree of `histories` only if all its
/// keys are deleted, so it also visits the deleted neighbours of each live key.
const VISITS_PER_LIVE_KEY: usize = 64;
/// The least that a put adds to the size of an entry.
const PUT_BYTES_MIN: usize = 24;

impl Compare {
    /// The work of comparing one key.
    pub(super) fn key_work_bytes(&self) -> usize {
        COMPARE_BYTES + self.target.value_bytes() / COMPARED_PER_BYTE
    }
}

impl Txn {
    /// Whether applying it costs no more than its own size: it names no range, and computes no value from an
    /// old one.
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
    /// An upper bound of the keys that a scan of a range visits. A single key counts as 0, since the entry's
    /// own size covers it. For example, a range with 2 live keys and a million deleted ones counts as 64 *
    /// (1 + 2), plus `added_keys`.
    fn visited_keys(&self, span: &KeyRange) -> usize {
        if span.until == RangeEnd::SingleKey {
            return 0;
        }
        let with_deleted = self.collection.histories.cursor(span).len();
        // The bound below is never less than this, so the live keys need not be counted.
        if with_deleted <= VISITS_PER_LIVE_KEY {
            return self.added_keys + with_deleted;
        }
        let live = self.collection.stored_keys(span);
        // The `1 +` is for the deleted keys that a scan visits even in a range without a live one.
        self.added_keys + with_deleted.min(VISITS_PER_LIVE_KEY * (1 + live))
    }

    /// An upper bound of the keys that a comparison visits.
    ///
    /// A `note` says that the leader has checked it in advance: it held at `note.revision` for the keys
    /// before `note.rest`, or for all if that is `None`. Applying it then visits only the keys that have
    /// changed since, and those from `note.rest` on.
    fn compared_keys(&self, compare: &Compare, note: Option<&CompareNote>) -> usize {
        let all = self.visited_keys(&compare.span);
        let Some(note) = note else { return all };
        // While a deletion is deferred, `changes` lacks some of the changed keys, so they cannot be counted.
        if self.collection.is_deleting() {
            return all;
        }
        // This counts the changes in the whole collection, not only in the range. The cap keeps the estimate
        // itself cheap.
        let changed =
            self.collection.changes.since(note.revision.saturating_add(1)).take(ADDED_KEYS_MAX).count();
        // `rest` is set if the leader has stopped at a key that violates the comparison. That key may change
        // before the entry is applied, and the scan then has to go on from it.
        let unchecked = match note.rest.clone() {
            Some(from) => self.visited_keys(&KeyRange { from, ..compare.span.clone() }),
            None => 0,
        };
        // As in `visited_keys`, finding each changed or added key may visit its neighbours too.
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
        // An operation that would scan more than `KEYS_MAX` keys fails, which caps its work.
        let scanned_max = usize::try_from(KEYS_MAX).unwrap_or(usize::MAX);
        match op {
            Op::Put(_) => 0,
            Op::Update(update) => {
                update.change.work_bytes(self.collection.value(&update.key), self.pending_bytes)
            }
            Op::Txn(nested) => self.txn_bytes(nested),
            Op::Delete { span, .. } => self.visited_keys(span).min(scanned_max) * (READ_BYTES + DELETE_BYTES),
            Op::Range(range) => {
                // Revision 0 means the current one. A read of an earlier revision may also return keys that
                // are deleted now.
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
        // At worst, the pending bytes are all tiny puts. Large entries are mostly values instead, hence the
        // cap.
        let added_keys = txn.put_count() + (pending_bytes / PUT_BYTES_MIN).min(ADDED_KEYS_MAX);
        Estimate { collection: self, added_keys, pending_bytes }.txn_bytes(txn)
    }

    /// The work of checking all of a transaction's comparisons of ranges in advance, with
    /// [`Collection::check_compares`].
    pub fn compare_work_bytes(&self, txn: &Txn) -> usize {
        let estimate = Estimate { collection: self, added_keys: 0, pending_bytes: 0 };
        txn.sum_compares(&|compare| {
            // A comparison of one key needs no scan, nor does `mod_revision < bound`, which skips the
            // unchanged keys.
            let keys = if compare.scans() { estimate.visited_keys(&compare.span) } else { 0 };
            keys.saturating_mul(compare.key_work_bytes())
        })
    }

    /// The work of checking at a commit that a range is as the transaction has read it
    /// ([`Collection::is_unchanged`]). Without a `revision`, only the number of keys is compared, which needs
    /// no visit of each key unless a deletion is deferred.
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

    /// The work of a compaction that makes `first` the oldest readable revision. Its changes are purged in
    /// batches, and only the first batch counts, because a node that replays its log at a start purges that
    /// batch at once.
    pub(crate) fn purge_work_bytes(&self, first: Index) -> usize {
        let compacted = first.max(self.compacted);
        let unpurged = self.changes.since(self.purged).take_while(|change| change.revision < compacted);
        let Some((earlier_changes, last)) = unpurged.take(PURGE_BATCH_MAX).enumerate().last() else {
            return 0;
        };
        // A batch ends after `PURGE_BATCH_MAX` changes, but not within a revision, so all of `last`'s
        // revision is added.
        DELETE_BYTES * (earlier_changes + self.changes.count(last.revision))
    }
}
