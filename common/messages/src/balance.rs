//! The messages with which nodes even out their memory use and the leadership of busy collections.

use paxos::Index;
use ring::{Load, NodeId, NodeRef, PartitionId};
use serde::{Deserialize, Serialize};

/// A partition's deviation from its computed placement, as its leader announces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementOverride {
    /// The partition.
    pub partition: PartitionId,
    /// The leader's decided index, which orders the announcements.
    pub index: Index,
    /// The members in slot order. Empty if the computed placement applies again.
    pub members: Vec<NodeId>,
}

/// A message about balancing. An offer that the receiver declines gets no reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalanceMessage {
    /// The sender is short of memory, and offers one of its replicas.
    OfferReplica {
        /// The partition.
        partition: PartitionId,
        /// Its leader, to which the receiver sends `MoveReplica`.
        leader: NodeRef,
        /// Its live data.
        bytes: u64,
        /// The used share of the sender's memory for data, in thousandths.
        used_per_mille: u64,
    },
    /// Asks a partition's leader to move a replica to the sender, which has accepted an offer.
    MoveReplica {
        /// The partition.
        partition: PartitionId,
        /// The node that made the offer.
        from: NodeId,
    },
    /// The sender leads several busy partitions, and offers one to another member.
    OfferLeadership {
        /// The partition.
        partition: PartitionId,
        /// Its collections' operations per second.
        rate: u64,
        /// The sender's [`Load::leader_load`].
        leader_load: u32,
    },
    /// Accepts an `OfferLeadership`.
    MoveLeadership {
        /// The partition.
        partition: PartitionId,
    },
    /// The overrides of the partitions that the sender leads.
    Overrides(Vec<PlacementOverride>),
    /// The sender holds more data than the receiver, and offers a replica with large collections.
    OfferCollections {
        /// The partition.
        partition: PartitionId,
        /// Its leader, to which the receiver sends `MoveReplica`.
        leader: NodeRef,
        /// Its live data.
        bytes: u64,
        /// The sender's load.
        load: Load,
    },
}
