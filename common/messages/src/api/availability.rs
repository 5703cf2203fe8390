//! What stands between a ring and serving every request, as one node sees it.

use super::Closure;
use ring::members::Impairment;
use ring::{NodeRef, PartitionId};

/// The lasting faults of a ring. Most fields are about the whole ring, from its members' gossip, and the
/// others name this node. `partitions_awaited`, `partitions_without_quorum` and `tolerated_failures` are
/// fields of `NodeStatus`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AvailabilityStatus {
    /// Running members that cannot store what they are sent, this node included. They do not count towards
    /// `tolerated_failures`.
    pub impaired: Vec<(NodeRef, Impairment)>,
    /// Pairs of members whose direct link is broken, and which talk through a third. Each pair is listed
    /// once.
    pub relayed_links: Vec<(NodeRef, NodeRef)>,
    /// Members with the number of replicas that they should hold and have no room for. Those replicas are not
    /// in `partitions_awaited`, except for `awaited_without_room`.
    pub replicas_refused: Vec<(NodeRef, usize)>,
    /// Partitions that have had pending entries for several seconds and decided none, each with its leader.
    /// Only the first few of each leader are listed.
    pub stuck: Vec<(PartitionId, NodeRef)>,
    /// Replicas that have stopped because an invariant was violated. Only the first few of each node are
    /// listed.
    pub stopped: Vec<(PartitionId, NodeRef)>,
    /// Replicas that have recently differed from a majority, as their leaders have announced.
    pub diverged: Vec<(PartitionId, NodeRef)>,
    /// Partitions whose replicas differ while no majority agrees, from the same source.
    pub disputed: Vec<PartitionId>,
    /// Partitions with fewer members that can still vote than they should have.
    pub partitions_under_replicated: usize,
    /// The part of `partitions_without_quorum` whose members are not known to be down, but that no leader has
    /// claimed for the time of an election.
    pub partitions_unclaimed: usize,
    /// The part of `partitions_awaited` that this node has no room for, and awaits because they are
    /// under-replicated.
    pub awaited_without_room: usize,
    /// Partitions that other nodes serve, while this node's replica has found no leader for several seconds.
    pub partitions_unserved: usize,
    /// Whether the ring is closed to clients until a backup has been restored into it.
    pub awaits_restore: bool,
    /// Whether the ring awaits a restore, and one has begun.
    pub is_restore_begun: bool,
    /// Why this node is closed to clients, if it is.
    pub closure: Option<Closure>,
    /// Whether this node is closed, and still has a write or a transaction under way.
    pub is_closing: bool,
}
