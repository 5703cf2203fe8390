//! Finds out whether an edit has written the revision that it returns, because only then may the audit log
//! show it. An edit that changes nothing returns the revision of an earlier write.
//!
//! The result of an update does not tell. Suppose that revision 7 wrote a key, and the next edit's update
//! leaves that key as it is. Both the key and the edit then report revision 7, just as if the edit had
//! written it. The encoding of results cannot change, so a read is added at the start of the edit, and
//! supplies the revision before it.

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

/// The revision that a transaction has written. `None` if its first operation has read that same revision.
pub(super) fn new_revision(edited: &EditResult) -> Option<u64> {
    let first = edited.txn.as_ref()?.results.first();
    let is_old = matches!(first, Some(TxnOpResult::Range(read)) if read.revision == edited.revision);
    (!is_old).then_some(edited.revision)
}
