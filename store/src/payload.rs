//! Tells the Paxos log how large a [`Command`] is: encoded (`wire_bytes`), and in memory (`heap_bytes`).
//!
//! The memory is estimated as the encoded size plus the vectors of keys, comparisons and operations in a
//! client's write.

use crate::collection::{CollectionEdit, Op, Txn};
use crate::command::{Action, Command};
use crate::transaction::once::CollectionPart;

impl paxos::Payload for Command {
    #[inline]
    fn wire_bytes(&self) -> usize {
        Command::wire_bytes(self)
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        // Only these have lists whose items are much larger in memory than encoded.
        let lists = if let Command::Execute { action, .. } = self {
            list_bytes(action)
        } else if let Command::Joint(part) = self {
            size_of_val(&**part) + size_of_val(part.writes.as_slice())
        } else {
            0
        };
        Command::wire_bytes(self) + lists
    }
}

/// The memory of an action's lists. With small keys and values, it is several times the encoded size.
#[inline]
fn list_bytes(action: &Action) -> usize {
    // This commit can have both plain keys and a part in a collection. Any other action has at most one of
    // the two.
    if let Action::ConcludeOnce(conclusion) = action {
        let of_part = conclusion.collection.as_ref().map_or(0, part_list_bytes);
        size_of_val(conclusion.accesses.keys.as_slice()) + of_part
    } else if let Some((_, edit)) = action.edit() {
        edit.txn().map_or(0, txn_list_bytes)
    } else if let Action::Commit { keys, .. } | Action::Lock { keys, .. } = action {
        size_of_val(keys.as_slice())
    } else {
        action.accesses().map_or(0, |accesses| size_of_val(accesses.keys.as_slice()))
    }
}

/// The same for what a commit checks, reads and writes in a collection.
fn part_list_bytes(part: &CollectionPart) -> usize {
    let txn = part.edit.as_ref().and_then(CollectionEdit::txn);
    size_of_val(part.guards.as_slice()) + size_of_val(part.reads.as_slice()) + txn.map_or(0, txn_list_bytes)
}

/// The same for an etcd-style transaction, including its nested ones.
fn txn_list_bytes(txn: &Txn) -> usize {
    let nested = |op: &Op| if let Op::Txn(txn) = op { size_of::<Txn>() + txn_list_bytes(txn) } else { 0 };
    size_of_val(txn.compares.as_slice())
        + (txn.success.capacity() + txn.failure.capacity()) * size_of::<Op>()
        + txn.success.iter().chain(&txn.failure).map(nested).sum::<usize>()
}
