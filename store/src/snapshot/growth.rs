//! How much a write adds to a snapshot that is being sent. That can be far more than the size of its log
//! entry.
//!
//! A leader that has to finish a transfer throttles its writes by this estimate, so that they do not outrun
//! the transfer.
//!
//! The *remainder* of a snapshot is what it has yet to send. A write adds to it, because a key that changes
//! after it was sent is sent again. For example, a patch of 20 bytes to a document of 1 MB adds the whole
//! megabyte. A snapshot also carries the events of `crate::history`.

use crate::change::Change;
use crate::collection::{Collection, Op, Txn};
use crate::command::Action;
use crate::history::{EVENT_BYTES, Scope};
use crate::key::Key;
use crate::records::Records;
use crate::value::ValueRef;

impl Records {
    /// About how many bytes an action adds at most to the remainder of a snapshot: its new values, and its
    /// events.
    pub fn snapshot_growth_bytes(&self, action: &Action) -> usize {
        // What the action carries, what a patch may add beyond its own size, and the stored values that it
        // modifies.
        let written_bytes = action.wire_bytes() + action.amplification_bytes() + self.rewritten_bytes(action);
        // Only a key or collection whose history is kept has a queue, and gets an event.
        let event_bytes = |scope, name: &Key| match self.history.queue(scope, name) {
            Some(_) => EVENT_BYTES + name.as_bytes().len(),
            None => 0,
        };
        let of_collection = action.collection().map_or(0, |name| event_bytes(Scope::Collections, name));
        // `locks` yields the plain keys that the action touches, which are those outside collections.
        let of_keys: usize = action.locks().map(|(key, _)| event_bytes(Scope::Keys, key)).sum();
        // The event of a plain key repeats its value.
        let copies = if of_keys > 0 { 2 } else { 1 };
        copies * written_bytes + of_keys + of_collection
    }

    /// The size of the stored values that an action writes again, although it does not carry them.
    fn rewritten_bytes(&self, action: &Action) -> usize {
        if let Action::Change { key, change, .. } = action {
            return kept_bytes(change, self.record(key).and_then(|record| record.value));
        }
        let Some((name, edit)) = action.edit() else { return 0 };
        edit.txn().map_or(0, |txn| rewritten_item_bytes(&self.collections.get(name), txn))
    }
}

/// Like `rewritten_bytes`, for a transaction on a collection. Either branch may run, so both count.
fn rewritten_item_bytes(collection: &Collection, txn: &Txn) -> usize {
    let of_op = |op: &Op| match op {
        Op::Update(update) => kept_bytes(&update.change, collection.value(&update.key)),
        // This put changes only the lease, but its new version repeats the stored value.
        Op::Put(put) if put.value.is_none() => collection.value(&put.key).map_or(0, |v| v.as_bytes().len()),
        Op::Txn(nested) => rewritten_item_bytes(collection, nested),
        Op::Put(_) | Op::Range(_) | Op::Delete { .. } => 0,
    };
    txn.success.iter().chain(&txn.failure).map(of_op).sum()
}

/// How much of the stored value can remain after a change.
fn kept_bytes(change: &Change, stored: Option<ValueRef<'_>>) -> usize {
    let replaces_value = matches!(
        change,
        Change::Put { .. } | Change::PutFor { .. } | Change::TestAndSet { .. } | Change::Delete { .. }
    );
    if replaces_value { 0 } else { stored.map_or(0, |value| value.as_bytes().len()) }
}
