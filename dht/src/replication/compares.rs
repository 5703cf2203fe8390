//! Checks a transaction's comparisons of many keys in time slices, before the leader proposes or answers it.
//!
//! A *comparison* is a condition of an etcd-style transaction, and can cover a range of many keys. Checking
//! it at once would stall the node, so the leader does one slice of work at a time. A comparison is *long* if
//! it takes more than one slice.
//!
//! Between the slices, the attempt waits in the backlog. Its progress is kept in the transaction, as a *note*
//! such as "holds for the keys before `m`, as of revision 90" (`store::collection::CompareNote`). The notes
//! go into the log entry, so the replicas need not compare the keys that they cover.
//!
//! The caller asks [`is_long`], then [`may_wait`] for a new attempt, and calls [`run_slice`] each time that
//! [`is_next`] holds, until the comparisons are complete.
//!
//! Invariant: a partition checks one attempt at a time, the oldest first. If they shared the slices, all
//! could miss their deadlines.

use super::backlog::Backlog;
use crate::context::Context;
use crate::partition::{AttemptCaller, Partition};
use core::time::Duration;
use messages::collections::Query;
use messages::message::PartitionOp;
use ring::{PartitionId, Time};
use store::collection::Txn;
use store::{CollectionEdit, Key};

/// An upper bound of an encoded note, without its key.
const NOTE_BYTES: usize = 32;
/// The most long comparisons that wait in a partition. Each slice visits them all.
const WAITING_MAX: usize = 16;

/// The transaction of an attempt that may compare ranges, with the name of its collection.
fn txn_of(op: &mut PartitionOp) -> Option<(&Key, &mut Txn)> {
    if let PartitionOp::Execute(_, action) = op {
        let (collection, edit) = action.edit_mut()?;
        return match edit {
            // These three kinds of transaction differ in nothing that matters to their comparisons.
            CollectionEdit::GrantingTxn(granting) => Some((collection, &mut granting.txn)),
            CollectionEdit::LiveTxn(txn) | CollectionEdit::JointTxn(txn) => Some((collection, txn)),
            // This older kind of edit gets no notes. Once all nodes support them, a gateway turns every
            // transaction that may scan a range into a `LiveTxn`.
            CollectionEdit::Txn(_) => None,
            CollectionEdit::Grant { .. }
            | CollectionEdit::GrantForKeys { .. }
            | CollectionEdit::Revoke { .. }
            | CollectionEdit::Compact { .. } => None,
        };
    }
    if let PartitionOp::Query(collection, Query::Txn(txn)) = op { Some((collection, txn)) } else { None }
}

/// Whether an attempt has had its first slice.
fn has_begun(op: &PartitionOp) -> bool {
    if let PartitionOp::Execute(_, action) = op {
        return action.edit().and_then(|(_, edit)| edit.txn()).is_some_and(Txn::has_notes);
    }
    matches!(op, PartitionOp::Query(_, Query::Txn(txn)) if txn.has_notes())
}

/// Whether the comparisons of an attempt take more than one slice, and its entry has room for their notes.
#[inline]
pub(super) fn is_long(ctx: &Context, replica: &Partition, op: &mut PartitionOp) -> bool {
    let Some((name, txn)) = txn_of(op) else {
        return false;
    };
    // A collection is closed while a backup is restored into it, and the partition is going to refuse the
    // attempt. A note would also be wrong: the restore adds keys with their old revisions, which the note
    // would count as checked.
    if replica.records.is_closed(name) {
        return false;
    }
    if txn.has_notes() {
        return true;
    }
    if replica.records.collections().get(name).compare_work_bytes(txn) <= ctx.config.slice_work_bytes {
        return false;
    }
    // The entry must have room for one note for each comparison of a range. A note names the key at which its
    // check goes on. Before the check, that is the range's first key, which the transaction contains too.
    // During the check, it can be any key, but only one comparison is in progress. Afterwards it names none,
    // unless a key violates the comparison (`is_too_large`).
    let first_keys_bytes = txn.wire_bytes();
    let notes_bytes = first_keys_bytes + txn.scanning_compares() * NOTE_BYTES + ctx.config.key_bytes_max;
    name.as_bytes().len() + txn.wire_bytes() + notes_bytes <= ctx.config.payload_bytes_max()
}

/// Whether the notes have made an attempt too large for a message. `is_long` reserves no room for the keys
/// that violate a comparison, but it takes hundreds of those, of the greatest length, to exceed the limit.
pub(super) fn is_too_large(ctx: &Context, op: &mut PartitionOp) -> bool {
    txn_of(op)
        .is_some_and(|(name, txn)| name.as_bytes().len() + txn.wire_bytes() > ctx.config.payload_bytes_max())
}

/// Whether a new attempt may wait in the backlog. The first in a partition always may. A further one may not
/// if it is a retry of one that waits, or if it would leave less than half of the backlog to other inputs.
pub(super) fn may_wait(
    ctx: &Context,
    backlog: &Backlog,
    id: PartitionId,
    caller: AttemptCaller,
    op: &mut PartitionOp,
) -> bool {
    let wire_bytes = txn_of(op).map_or(0, |(_, txn)| txn.wire_bytes());
    let count = backlog.comparisons(id).count();
    if count == 0 {
        return true;
    }
    count < WAITING_MAX
        && backlog.bytes() + wire_bytes <= ctx.config.undecided_bytes_max / 2
        && !backlog.comparisons(id).any(|(other, ..)| other.is_same_operation(caller))
}

/// Whether an attempt gets its partition's next slice: it has begun, or it is the oldest and no other has
/// begun.
pub(super) fn is_next(backlog: &Backlog, id: PartitionId, op: &PartitionOp, arrived: Time) -> bool {
    has_begun(op) || backlog.comparisons(id).all(|(_, other, at)| arrived <= at && !has_begun(other))
}

/// How long an attempt may stay in the backlog. One that has not begun is refused after half of the deadline,
/// so that the refusal reaches its gateway before the client's request times out.
pub(super) fn timeout(ctx: &Context, op: &PartitionOp) -> Duration {
    if has_begun(op) { ctx.config.operation_deadline } else { ctx.config.operation_deadline / 2 }
}

/// Runs one slice of the comparisons, unless the backlog is pausing to let other inputs run. Returns whether
/// they are complete.
pub(super) fn run_slice(
    ctx: &Context,
    replica: &Partition,
    backlog: &mut Backlog,
    op: &mut PartitionOp,
) -> bool {
    let slice_bytes = ctx.config.slice_work_bytes;
    let Some((name, txn)) = txn_of(op) else { return false };
    if backlog.is_paused(&ctx.config, slice_bytes) {
        return false;
    }
    let mut left_bytes = slice_bytes;
    let is_done = replica.records.collections().get(name).check_compares(txn, &mut left_bytes);
    backlog.charge(&ctx.config, ctx.now, slice_bytes - left_bytes);
    is_done
}
