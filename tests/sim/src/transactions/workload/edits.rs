//! The operations and requests that edit the collection.

use crate::transactions::values::collection;
use messages::Request;
use store::collection::{Compare, CompareOperand, KeyRange, Op, Put, Relation};
use store::{CollectionEdit, Key, LeaseId, Value};

pub(super) fn put(key: Key, value: Value, lease: LeaseId) -> Op {
    Op::Put(Put { key, value: Some(value), lease: Some(lease), include_previous: false })
}

pub(super) fn delete(key: Key) -> Op {
    Op::Delete { span: KeyRange::one(key), include_previous: false }
}

/// Compares the revision that has last modified a key, which is 0 if it is missing.
pub(super) fn has_revision(key: &Key, revision: u64) -> Compare {
    let target = CompareOperand::ModRevision(i64::try_from(revision).unwrap_or(i64::MAX));
    Compare { span: KeyRange::one(key.clone()), relation: Relation::Equal, target }
}

pub(super) fn edit_request(edit: CollectionEdit) -> Request {
    Request::Edit { collection: collection(), edit }
}
