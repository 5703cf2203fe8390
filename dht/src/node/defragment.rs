//! Takes a pass of [`store::defragment`] through all replicas of a node.
//!
//! A *pass* offers the heap blocks of all keys and values to the allocator's `Heap`, which has some of them moved so that
//! half-empty pages can be freed. It runs in steps, and a cursor keeps its place between them.

use super::DhtNode;
use ring::PartitionId;
use store::defragment::Heap;
use store::defragment_pass::RecordsCursor;

/// Where a pass continues. The default is its start.
#[derive(Clone, Debug, Default)]
pub struct DefragmentCursor {
    partition: PartitionId,
    records: RecordsCursor,
}

impl DhtNode {
    /// Offers blocks to `heap` until it ends the step. Returns whether the pass is complete. It causes no effect.
    pub fn defragment(&mut self, cursor: &mut DefragmentCursor, heap: &mut dyn Heap) -> bool {
        while self.ctx.partitions.contains(cursor.partition) {
            if let Some(p) = self.replicas.get_mut(cursor.partition)
                && !p.records.defragment(&mut cursor.records, heap)
            {
                return false;
            }
            cursor.partition.0 += 1;
            cursor.records = RecordsCursor::default();
        }
        true
    }
}
