//! Copies what a request may store into memory of the event loop's thread.
//!
//! mimalloc has a heap for each thread, and a freed block returns to the heap that it came from. If stored values stayed where IO threads
//! decode them, each of those heaps could grow to the size of all data, as clients on different threads overwrite it in turn.

use super::waiter::request_bytes;
use crate::offload::is_large;
use messages::Request;
use store::collection::{Op, Txn};
use store::{Change, CollectionEdit, Value};

/// Copies a request's keys and values, unless it is large. No IO thread decodes a large one.
pub(super) fn reallocate(request: &mut Request) {
    if is_large(request_bytes(request)) {
        return;
    }
    if let Request::Change { key, change } = request {
        key.reallocate();
        reallocate_change(change);
    } else if let Request::Edit { edit: CollectionEdit::Txn(txn), .. } = request {
        reallocate_txn(txn);
    } else if let Request::Transact(transaction) = request {
        for step in &mut transaction.steps {
            step.key.reallocate();
            step.change.iter_mut().for_each(reallocate_change);
        }
        let written = transaction.log.entries.values_mut().filter_map(|entry| entry.write.as_mut()?.as_mut());
        written.for_each(Value::reallocate);
    }
}

fn reallocate_change(change: &mut Change) {
    match change {
        Change::Put { value, .. } | Change::PutFor { value, .. } | Change::TestAndSet { new: value, .. } => {
            value.reallocate();
        }
        // The core computes the values that these store.
        Change::Delete { .. }
        | Change::AddOnNumber { .. }
        | Change::AddDelOnList { .. }
        | Change::Patch { .. } => {}
    }
}

fn reallocate_txn(txn: &mut Txn) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Put(put) => {
                put.key.reallocate();
                put.value.iter_mut().for_each(Value::reallocate);
            }
            Op::Txn(nested) => reallocate_txn(nested),
            Op::Range(_) | Op::Delete { .. } => {}
        }
    }
}
