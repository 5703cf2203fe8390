//! What a node keeps of a replica that has moved away, so that a backup or a listing in progress misses nothing.
//!
//! When a replica is removed from this node, `Replicas::retire` frees it, except for two things:
//!
//! - Its records, if a backup has *pinned* them. A pin is a frozen view, which the backup reads page by page from this node.
//! - A summary of its *collections* (named key spaces), if this node has just led the partition. A *listing* of all collections
//!   asks each node for those that it leads. The new leader may answer before its election, and this node after the removal, so
//!   neither would report them.
//!
//! Invariants:
//! 1. Only the backups that had pinned a former replica read its records. Their memory counts as pinned until those backups end.
//! 2. The collections of a partition that this node has led are reported for as long as a listing can take.

use super::Replicas;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::{Partition, ReplicaUsage, listing};
use messages::collections::CollectionSummary;
use ring::{PartitionId, Time};
use std::collections::VecDeque;
use store::Records;

/// The records of a former replica that a backup has pinned.
#[derive(Debug)]
struct PinnedRecords {
    partition: PartitionId,
    records: Records,
    /// What these records add to the node's memory usage, so that the same amount is subtracted when they are freed.
    counted: ReplicaUsage,
}

/// The remains of the former replicas.
#[derive(Debug, Default)]
pub(super) struct FormerReplicas {
    pinned: Vec<PinnedRecords>,
    /// The collections of each replica, with the time until which they are reported, oldest first.
    collections: VecDeque<(Time, Vec<CollectionSummary>)>,
}

impl FormerReplicas {
    /// The pinned records of a partition. There are several if it has moved here and away again, and another backup has pinned
    /// it meanwhile.
    pub(super) fn pinned(&self, id: PartitionId) -> impl Iterator<Item = &Records> {
        self.pinned.iter().filter(move |former| former.partition == id).map(|former| &former.records)
    }

    pub(super) fn pinned_mut(&mut self, id: PartitionId) -> impl Iterator<Item = &mut Records> {
        self.pinned.iter_mut().filter(move |former| former.partition == id).map(|former| &mut former.records)
    }

    /// The id of each backup that pins a former replica, with the bytes of that replica.
    pub(super) fn backup_pins(&self) -> impl Iterator<Item = (u64, usize)> {
        self.pinned.iter().flat_map(|former| {
            former.records.backup_pins().map(|(backup, _)| (backup, former.counted.pinned_bytes))
        })
    }

    pub(super) fn expire_collections(&mut self, now: Time) {
        while self.collections.pop_front_if(|(until, _)| *until <= now).is_some() {}
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.collections.front().map(|(until, _)| *until)
    }
}

impl Replicas {
    /// Frees the state of a replica that its partition has removed, apart from what is still being read.
    pub(super) fn retire(&mut self, ctx: &mut Context, replica: &mut Partition) {
        if listing::has_just_led(ctx, replica) {
            let collections: Vec<CollectionSummary> = listing::summaries(ctx, replica).collect();
            if !collections.is_empty() {
                // A listing waits for the nodes' replies for `AdminReply` at most (invariant 2).
                self.former.collections.push_back((ctx.now + ctx.timeout(Timing::AdminReply), collections));
            }
        }
        if replica.records.has_backup_pins() {
            // The whole replica now exists only for the backups, so all its memory counts as pinned (invariant 1).
            let ReplicaUsage { bytes, overhead_bytes, pinned_bytes, .. } = replica.usage();
            let counted = ReplicaUsage {
                pinned_bytes: bytes + overhead_bytes + pinned_bytes,
                ..ReplicaUsage::default()
            };
            let counted_before = ReplicaUsage::default();
            self.usage.replace(counted_before, counted);
            let records = core::mem::take(&mut replica.records);
            self.former.pinned.push(PinnedRecords { partition: replica.id, records, counted });
        }
        // `ctx.garbage` frees large structures in small steps. If the records were taken above, the replica has none left.
        replica.discard_records(&mut ctx.garbage);
    }

    /// Frees the former records that only this backup was reading.
    pub(super) fn unpin_former(&mut self, ctx: &mut Context, backup: u64) {
        self.former.pinned.iter_mut().for_each(|former| former.records.unpin(backup));
        for former in self.former.pinned.extract_if(.., |former| !former.records.has_backup_pins()) {
            self.usage.replace(former.counted, ReplicaUsage::default());
            former.records.discard(&mut ctx.garbage);
        }
    }

    /// The collections of the partitions that this node has led until they moved away a moment ago.
    pub(crate) fn former_collections(&self) -> impl Iterator<Item = &CollectionSummary> {
        self.former.collections.iter().flat_map(|(_, collections)| collections)
    }
}
