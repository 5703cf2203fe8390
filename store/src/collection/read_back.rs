//! Limits how much of its own writes a transaction reads.
//!
//! A replica checks a transaction's ranges against the state before it, and that check is frozen. So gateways apply this limit.

use super::{CollectionItem, Op, RESULT_BYTES_MAX, Txn};
use crate::key::Key;
use crate::packed_map::PACKED_BYTES_MAX;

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
        Op::Update(update) => (&update.key, usize::MAX),
        Op::Range(_) | Op::Delete { .. } | Op::Txn(_) => return None,
    };
    Some((key, size_of::<CollectionItem>() + value_bytes.min(PACKED_BYTES_MAX)))
}

fn reads_back_too_much(ops: &[Op]) -> bool {
    let (mut spans, mut writes) = (Vec::new(), Vec::new());
    visit(ops, &mut |op| spans.extend(if let Op::Range(range) = op { Some(&range.span) } else { None }));
    if spans.len() < 2 {
        return false;
    }
    visit(ops, &mut |op| writes.extend(written(op)));
    writes.sort_unstable();
    let allowed = RESULT_BYTES_MAX + ring::to_u64(writes.iter().map(|(_, bytes)| bytes).sum());
    let mut read = spans.into_iter().flat_map(|span| {
        writes[writes.partition_point(|(key, _)| **key < span.from)..]
            .iter()
            .take_while(|(key, _)| span.reaches(key))
    });
    read.try_fold(allowed, |left, (_, bytes)| left.checked_sub(ring::to_u64(*bytes))).is_none()
}

impl Txn {
    /// Whether its ranges may read its own writes again and again, for more than [`RESULT_BYTES_MAX`].
    pub fn reads_back_too_much(&self) -> bool {
        reads_back_too_much(&self.success) || reads_back_too_much(&self.failure)
    }
}
