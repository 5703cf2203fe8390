//! What a node keeps of a replica that has moved away, so that a backup, a snapshot or a listing misses
//! nothing.
//!
//! When a replica is removed from this node, `Replicas::retire` frees it, except for two things:
//!
//! - Its records, if a backup or a client's snapshot has pinned them.
//! - A summary of its collections, if this node has just led the partition. A *listing* of all collections
//!   asks each node for those that it leads. The new leader may answer before its election, and this node
//!   after the removal, so neither would report them.
//!
//! Invariants:
//! 1. A former replica is read only through its pins. All of its memory counts as theirs, until the last one
//!    is dropped.
//! 2. The collections of a partition that this node has led are reported for as long as a listing can take.

use super::Replicas;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::{Partition, ReplicaUsage, listing};
use messages::collections::CollectionSummary;
use messages::scan::At;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};
use store::Records;

/// The remains of the former replicas.
#[derive(Debug, Default)]
pub(super) struct FormerReplicas {
    /// The replicas with pins. Their logs and secondary indexes are freed.
    pinned: BTreeMap<PartitionId, Vec<Partition>>,
    /// The collections of each replica, with the time until which they are reported, oldest first.
    collections: VecDeque<(Time, Vec<CollectionSummary>)>,
}

impl FormerReplicas {
    /// The pinned records of a partition. There are several if it has moved here and away again, and another
    /// backup has pinned it meanwhile.
    pub(super) fn pinned(&self, id: PartitionId) -> impl Iterator<Item = &Records> {
        self.pinned.get(&id).into_iter().flatten().map(|former| &former.records)
    }

    pub(super) fn pinned_mut(&mut self, id: PartitionId) -> impl Iterator<Item = &mut Records> {
        self.pinned.get_mut(&id).into_iter().flatten().map(|former| &mut former.records)
    }

    /// The id of each backup that pins a former replica, with the bytes of that replica.
    pub(super) fn backup_pins(&self) -> impl Iterator<Item = (u64, usize)> {
        self.pinned.values().flatten().flat_map(|former| {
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

/// What a former replica adds to the node's usage, or `None` if it has no pin left. Its records count for the
/// backups (`pinned_bytes`) if any has pinned them, and otherwise for the clients' snapshots (`cut_bytes`),
/// as invariant 1 requires.
fn usage_of_pins(former: &Partition) -> Option<ReplicaUsage> {
    let ReplicaUsage { bytes, overhead_bytes, log_bytes, mut pinned_bytes, mut cut_bytes, .. } =
        former.usage();
    if former.records.has_backup_pins() {
        pinned_bytes += bytes + overhead_bytes + log_bytes;
    } else if cut_bytes > 0 {
        cut_bytes += bytes + overhead_bytes + log_bytes;
    } else {
        return None;
    }
    Some(ReplicaUsage { pinned_bytes, cut_bytes, ..ReplicaUsage::default() })
}

impl Replicas {
    /// Frees the state of a replica that its partition has removed, apart from what is still being read.
    pub(super) fn retire(&mut self, ctx: &mut Context, mut replica: Partition) {
        if listing::has_just_led(ctx, &replica) {
            let collections: Vec<CollectionSummary> = listing::summaries(ctx, &replica).collect();
            if !collections.is_empty() {
                // A listing waits for the nodes' replies for `AdminReply` at most (invariant 2).
                self.former.collections.push_back((ctx.now + ctx.timeout(Timing::AdminReply), collections));
            }
        }
        // A pin needs only the records, so the log retains no entries.
        replica.log.truncate_log(0);
        let Some(counted) = usage_of_pins(&replica) else {
            return replica.discard_records(&mut ctx.garbage);
        };
        core::mem::take(&mut replica.indexes).discard(&mut ctx.garbage);
        replica.counted = counted;
        self.usage.replace(ReplicaUsage::default(), counted);
        self.former.pinned.entry(replica.id).or_default().push(replica);
    }

    /// Drops the pins of a backup or a cut from the former replicas, and frees those that have no other.
    pub(crate) fn unpin_former(&mut self, ctx: &mut Context, id: u64) {
        self.former.pinned.retain(|_, replicas| {
            replicas.retain_mut(|former| {
                former.records.unpin(id);
                let usage = usage_of_pins(former);
                let now = usage.unwrap_or_default();
                self.usage.replace(core::mem::replace(&mut former.counted, now), now);
                if usage.is_none() {
                    former.discard_records(&mut ctx.garbage);
                }
                usage.is_some()
            });
            !replicas.is_empty()
        });
    }

    /// The replica from which a scan can read a partition. In a snapshot, that may be a former one that has
    /// its pin.
    #[inline]
    pub(crate) fn for_scan(&self, id: PartitionId, at: At) -> Option<&Partition> {
        let current = self.get(id).filter(|p| p.can_scan(at));
        let At::Snapshot(_) = at else { return current };
        current.or_else(|| self.former.pinned.get(&id)?.iter().find(|p| p.can_scan(at)))
    }

    /// The collections of the partitions that this node has led until they moved away a moment ago.
    pub(crate) fn former_collections(&self) -> impl Iterator<Item = &CollectionSummary> {
        self.former.collections.iter().flat_map(|(_, collections)| collections)
    }
}
