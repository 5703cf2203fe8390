//! Takes a pass of [`store::defragment`] through all replicas of a node.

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
