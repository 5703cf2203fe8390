//! Defragments the memory of all replicas of a node, one partition after the other (see
//! [`store::defragment`]).
//!
//! Deletions leave the allocator's pages half empty. A *pass* shows the allocation of every key and value to
//! a `Heap`, which says whether to move it so that its page can be freed. The event loop runs a pass in short
//! steps, and keeps a cursor between them.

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
    /// Continues the pass until `heap` says that this step has done enough. Returns whether the pass is
    /// complete. It sends no message and changes no data.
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
