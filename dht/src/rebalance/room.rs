//! Whether a node has room for another replica. A leader asks before it sends a snapshot, and the receiver
//! before it takes one. Both judge by the receiver's reported `Load`: the bytes of its data, and their limit.
//!
//! A node normally takes replicas until 85 % of that limit is used, and the rest is its *reserve*. There are
//! two exceptions. A node that has restarted empty may have held more than that, so the reserve is *open*
//! until its replicas are restored (`node::filling`). And a *promise*, which here has nothing to do with
//! Paxos, is room that a node sets aside when it accepts a fuller node's offer of a replica
//! (`super::shedding`). *Overhead* is the memory that timers and the allocator add to the data.
//!
//! Invariants:
//! 1. A node keeps a reserve of its memory free of new replicas, except while the replicas of a restarted
//!    member are restored, and for those that it has promised to take from a fuller node.
//! 2. Sender and receiver apply the same rule to the same load. A node opens its reserve by reporting a
//!    higher limit, which senders of all releases follow.
//! 3. While the reserve is open, the overhead of the data does not count. So all that a node has held returns
//!    to it after a restart.

use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use ring::members::MemberState;
use ring::{Load, NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// A node takes no new replica that would bring it above this share of its memory for data. The rest is for
/// the requests that it serves, so that replacing a failed node never costs a second one.
pub(crate) const REPLICA_ROOM_PER_MILLE: u64 = 850;
/// A safety margin of 1 % for comparisons of loads. [`is_short_of_room`] subtracts it from the limit for
/// replicas. In `super::rules`, it is how much emptier than a nearly full sender the receiver of a replica
/// has to stay.
pub(super) const MARGIN_PER_MILLE_MIN: u64 = 10;

/// Replaces `REPLICA_ROOM_PER_MILLE` while the reserve is open. It is above 100 % because concurrent writes
/// can have filled the node slightly beyond its limit before it restarted.
const RESTORING_ROOM_PER_MILLE: u64 = 1020;

/// How long a promise waits for the partition's leader to announce the move, which makes this node one of
/// the *targets*, the nodes that should hold the partition. A leader that declines the move does not answer.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(3);

/// Room for a replica whose offer this node has accepted.
#[derive(Clone, Copy, Debug)]
struct Promise {
    at: Time,
    bytes: u64,
    /// The share of its memory up to which this node takes the replica.
    per_mille_max: u64,
}

/// How far a node has come in receiving its replicas since it joined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FillStage {
    /// It waits for replicas, and knows of no lost one.
    #[default]
    Joined,
    /// It waits for replicas, and has found under-replicated partitions.
    Restoring,
    /// It has had all its replicas at least once since it joined.
    Filled,
}

/// How much of its memory this node offers for new replicas.
#[derive(Debug, Default)]
pub(crate) struct Room {
    pub(crate) stage: FillStage,
    /// Whether this node takes replicas beyond the usual 85 % (invariant 1).
    pub(crate) is_reserve_open: bool,
    promises: BTreeMap<PartitionId, Promise>,
}

impl Room {
    /// Sets room aside for an offered replica, which may take this node up to `per_mille_max` of its memory.
    pub(super) fn promise(&mut self, now: Time, id: PartitionId, bytes: u64, per_mille_max: u64) {
        self.promises.insert(id, Promise { at: now, bytes, per_mille_max });
    }

    pub(super) fn is_promised(&self, id: PartitionId) -> bool {
        self.promises.contains_key(&id)
    }

    /// Whether a promise covers `bytes` more of a partition at this load.
    pub(super) fn has_promised_room(&self, id: PartitionId, load: Load, bytes: usize) -> bool {
        self.promises
            .get(&id)
            .is_some_and(|promise| load.per_mille_with(ring::to_u64(bytes)) <= promise.per_mille_max)
    }

    /// This node's load once the promised replicas have arrived.
    pub(super) fn with_promised(&self, replicas: &Replicas, load: Load) -> Load {
        let awaited = self.promises.iter().filter(|(id, _)| replicas.get(**id).is_none());
        let data_bytes = awaited.map(|(_, promise)| promise.bytes).fold(load.data_bytes, u64::saturating_add);
        Load { data_bytes, ..load }
    }

    /// Forgets the promises whose replicas have arrived, or will not.
    pub(super) fn expire_promises(&mut self, ctx: &Context, replicas: &Replicas) {
        self.promises.retain(|id, promise| {
            // Once the leader has announced the move, this node is a target, and the transfer may take any
            // time.
            let is_expected = ctx.now.since(promise.at) < PROMISE_TIMEOUT
                || super::is_in(&ctx.target_members(*id), &ctx.me);
            is_expected && replicas.get(*id).is_none()
        });
    }

    /// This node's load as [`has_room`] is to see it, here and at the senders.
    ///
    /// Senders know only one rule: a replica fits up to 85 % of the reported limit. No field of a [`Load`]
    /// says that the reserve is open, so the node scales the limit instead. With 1,000 MB, it reports 1,200
    /// MB, of which 85 % are the 1,020 MB that it takes.
    pub(crate) fn reported(&self, load: Load, overhead_bytes: usize) -> Load {
        if !self.is_reserve_open {
            return load;
        }
        // See invariant 3.
        let data_bytes = load.data_bytes.saturating_sub(ring::to_u64(overhead_bytes));
        Load { data_bytes, data_bytes_max: limit_with_reserve(load.data_bytes_max), ..load }
    }
}

/// The limit to report while the reserve is open, so that 85 % of it are 102 % of the real limit `bytes_max`.
fn limit_with_reserve(bytes_max: u64) -> u64 {
    let taken = u128::from(bytes_max) * u128::from(RESTORING_ROOM_PER_MILLE);
    u64::try_from(taken / u128::from(REPLICA_ROOM_PER_MILLE)).unwrap_or(u64::MAX)
}

/// Whether a node with this load has room for a replica. One that has not reported its load is assumed to.
pub(crate) fn has_room(load: Load, replica_bytes: usize) -> bool {
    load == Load::default() || load.per_mille_with(ring::to_u64(replica_bytes)) <= REPLICA_ROOM_PER_MILLE
}

/// Whether a node reports too little room to be sure of taking a partition. This is the opposite of
/// [`has_room`] with a safety margin, because a node that is right at its limit may refuse the snapshot.
pub(crate) fn is_short_of_room(ctx: &Context, id: NodeId, p: &Partition) -> bool {
    let load = reported_load(ctx, id);
    load != Load::default()
        && load.per_mille_with(ring::to_u64(p.counted.live_bytes()))
            > REPLICA_ROOM_PER_MILLE - MARGIN_PER_MILLE_MIN
}

/// The load that a node has last reported, or the default if it has not.
pub(super) fn reported_load(ctx: &Context, id: NodeId) -> Load {
    ctx.member_info(id).map(|m| m.load).unwrap_or_default()
}

/// Whether a member has said that its replicas are to be replaced.
pub(super) fn is_leaving(ctx: &Context, id: NodeId) -> bool {
    ctx.member_info(id).is_some_and(|m| m.state == MemberState::Leaving)
}

/// Whether a partition's data would be lost without a new replica: every live member is memory-only and
/// leaving.
pub(crate) fn is_last_copy(ctx: &Context, p: &Partition) -> bool {
    let loses_copy =
        |n: &NodeRef| !n.id.is_durable() && (is_leaving(ctx, n.id) || !ctx.member(n.id).is_live());
    p.log.members().nodes.iter().all(loses_copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_promised_replica_takes_a_node_above_its_reserve() {
        let (promised, other) = (PartitionId(1), PartitionId(2));
        let mut room = Room::default();
        room.promise(Time(0), promised, 40, 950);
        // The used bytes of 1,000, the bytes to add, and whether they fit for any replica and for the
        // promised one.
        let table = [
            (0, 850, true, true),
            (810, 40, true, true),
            (811, 40, false, true),
            (910, 40, false, true),
            (911, 40, false, false),
            (851, 0, false, true),
        ];
        for (data_bytes, bytes, fits, fits_if_promised) in table {
            let load = Load { data_bytes, data_bytes_max: 1000, leader_load: 0 };
            assert_eq!(has_room(load, bytes), fits, "{data_bytes} + {bytes}");
            assert_eq!(
                room.has_promised_room(promised, load, bytes),
                fits_if_promised,
                "{data_bytes} + {bytes}"
            );
            assert!(!room.has_promised_room(other, load, bytes));
        }
        assert!(
            has_room(Load::default(), usize::MAX),
            "a node that has reported no load is assumed to have room"
        );
    }
}
