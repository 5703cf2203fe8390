//! Which operations of an edit have written its revision. An edit that changes nothing returns the revision
//! of an earlier write.
//!
//! The result of an update has its key's revision, which is also the collection's if the previous edit wrote
//! that key. Results are frozen, so a read at the start of the edit supplies the revision before it.

use store::collection::{KeyRange, Op, Projection, RangeQuery, TxnOpResult};
use store::{CollectionEdit, EditResult};

/// Starts both branches of an edit with that read, if the edit has updates. Returns whether it did.
pub fn add_revision_read(edit: &mut CollectionEdit) -> bool {
    let Some(txn) = edit.txn_mut() else { return false };
    let Some(key) = txn.updates().first().map(|update| update.key.clone()) else { return false };
    let read = Op::Range(RangeQuery { projection: Projection::Count, ..RangeQuery::of(KeyRange::one(key)) });
    txn.success.insert(0, read.clone());
    txn.failure.insert(0, read);
    true
}

/// Removes the result of the read that [`add_revision_read`] has added.
pub fn remove_revision_read(edited: &mut EditResult) {
    if let Some(txn) = edited.txn.as_mut().filter(|txn| !txn.results.is_empty()) {
        txn.results.remove(0);
    }
}

/// The revision of a transaction, unless its first operation has read the same one.
pub(super) fn new_revision(edited: &EditResult) -> Option<u64> {
    let first = edited.txn.as_ref()?.results.first();
    let is_old = matches!(first, Some(TxnOpResult::Range(read)) if read.revision == edited.revision);
    (!is_old).then_some(edited.revision)
}
