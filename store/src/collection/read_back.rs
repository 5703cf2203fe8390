//! Limits how much of its own writes a transaction reads.
//!
//! A [`Txn`] is an etcd-style transaction on a collection of ordered keys, with a `success` and a `failure`
//! branch. One that puts 1,000 keys and then reads their range 1,000 times is small, but has a million items
//! in its result.
//!
//! Replicas limit the size of a result too, but miss this case: they measure the ranges in the state before
//! the transaction. Their check cannot be corrected, because old log entries must keep their effect. So the
//! node that receives the request calls [`Txn::reads_back_too_much`], and refuses the transaction before it
//! is logged.

use super::{CollectionItem, Op, RESULT_BYTES_MAX, Txn};
use crate::key::Key;
use crate::packed_map::PACKED_BYTES_MAX;

/// Calls `visitor` for each operation. Of a nested transaction, it visits those of both branches.
fn visit<'a>(ops: &'a [Op], visitor: &mut impl FnMut(&'a Op)) {
    for op in ops {
        if let Op::Txn(nested) = op {
            visit(&nested.success, visitor);
            visit(&nested.failure, visitor);
        } else {
            visitor(op);
        }
    }
}

/// The key that an operation may create, with the memory that each read of it takes. A value above
/// `PACKED_BYTES_MAX` is shared instead of copied, so no value counts for more than that.
fn written(op: &Op) -> Option<(&Key, usize)> {
    let (key, value_bytes) = match op {
        Op::Put(put) => (&put.key, put.value.as_ref()?.as_bytes().len()),
        // The size of the updated value is not known yet, so it counts as the largest.
        Op::Update(update) => (&update.key, usize::MAX),
        Op::Range(_) | Op::Delete { .. } | Op::Txn(_) => return None,
    };
    Some((key, size_of::<CollectionItem>() + value_bytes.min(PACKED_BYTES_MAX)))
}

/// Checks one branch. It ignores the order of the operations, and counts every write once for each range that
/// contains its key.
fn reads_back_too_much(ops: &[Op]) -> bool {
    let mut spans = Vec::new();
    visit(ops, &mut |op| {
        if let Op::Range(range) = op {
            spans.push(&range.span);
        }
    });
    // One range reads each write at most once.
    if spans.len() < 2 {
        return false;
    }
    let mut writes = Vec::new();
    visit(ops, &mut |op| writes.extend(written(op)));
    writes.sort_unstable();
    // Reading each write once is always allowed, since that is no larger than the transaction itself.
    let written_bytes: usize = writes.iter().map(|(_, bytes)| bytes).sum();
    let allowed_bytes = RESULT_BYTES_MAX + ring::to_u64(written_bytes);
    let mut read_bytes = 0;
    for span in spans {
        let first = writes.partition_point(|(key, _)| **key < span.from);
        for (_, bytes) in writes[first..].iter().take_while(|(key, _)| span.reaches(key)) {
            read_bytes += ring::to_u64(*bytes);
            // Ending here bounds the work of this check too.
            if read_bytes > allowed_bytes {
                return true;
            }
        }
    }
    false
}

impl Txn {
    /// Whether its ranges may read its own writes again and again, for more than [`RESULT_BYTES_MAX`].
    pub fn reads_back_too_much(&self) -> bool {
        reads_back_too_much(&self.success) || reads_back_too_much(&self.failure)
    }
}
