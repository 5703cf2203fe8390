//! Limits how much of its own writes a transaction reads.
//!
//! A transaction that puts 1,000 keys and then reads their range 1,000 times is small, but has a million items in its result. A
//! replica's own limit misses that, because it checks the ranges against the state before the transaction. That check is part
//! of a logged command's effect, and so cannot change. The node that receives the request therefore applies this limit.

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

/// The key that an operation may create, with the memory that each read of it takes. Large values are shared.
fn written(op: &Op) -> Option<(&Key, usize)> {
    let (key, value_bytes) = match op {
        Op::Put(put) => (&put.key, put.value.as_ref()?.as_bytes().len()),
        // The size of its result is not known yet.
        Op::Update(update) => (&update.key, usize::MAX),
        Op::Range(_) | Op::Delete { .. } | Op::Txn(_) => return None,
    };
    Some((key, size_of::<CollectionItem>() + value_bytes.min(PACKED_BYTES_MAX)))
}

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
