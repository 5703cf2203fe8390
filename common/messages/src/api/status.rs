//! Status reports about a node and its ring.

use super::{AvailabilityStatus, LinkStatus, Phase, TransferStatus};
use crate::compat::Level;
use crate::counters::{Rounds, Totals, TxCounts};
use crate::history::RuleUsage;
use crate::message::ReplicaKeyState;
use core::time::Duration;
use ring::layout::PlacementRule;
use ring::members::{Degradation, MemberCondition, MemberInfo};
use ring::{Extent, NodeId, NodeRef, PartitionId, Position, RingId, Slot, Space, Zone};
use std::net::SocketAddr;
use store::{Key, Value};

/// What a forced recovery did, or would do in a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Not applied, because the node is not in a ring or is already running a forced recovery.
    pub is_refused: bool,
    /// Nodes in the member table that did not respond, including dead ones. Their replicas count as lost.
    pub unresponsive: usize,
    /// Partitions without a quorum.
    pub partitions: usize,
    /// The share of the hash ring that those partitions cover, in parts per million.
    pub share_ppm: u32,
    /// Partitions without a quorum of which no replica is left.
    pub partitions_lost: usize,
    /// Partitions of which a survivor is out of step with its shared log. They may keep or lack half of a
    /// joint entry.
    pub out_of_step: Vec<PartitionId>,
    /// Surviving replicas that could not be read completely. The current core always reports 0.
    pub sources_lost: usize,
    /// Partitions that could not be recovered. The command has to be repeated for them.
    pub failed: usize,
    /// Keys in the recovered partitions.
    pub keys: usize,
    /// The highest recovery epoch of any partition, which counts the ring's forced recoveries.
    pub recovery_epoch: u64,
    /// Durable members of partitions without a quorum that did not respond. They could return and form a
    /// quorum, so nothing was recovered unless this is empty.
    pub absent: Vec<NodeRef>,
}

/// The result of a request to remove a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoveOutcome {
    /// The node is retired for good.
    Removed(NodeRef),
    /// Noted at this node only, because the unreachable members may still be serving as a quorum. Contact
    /// with the node cancels the removal, and a forced recovery at this node makes it final.
    Pending(NodeRef),
    /// Not applied: it has left or was removed before.
    AlreadyGone,
    /// Refused: it is still in contact, or was until just now.
    IsLive(NodeRef),
    /// Refused: this node knows no member with that id.
    Unknown,
    /// Refused: this node is not in a ring.
    NotReady,
}

/// The result of a request to finish an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeReport {
    /// The ring's feature level before the request.
    pub level_before: Level,
    /// Its level now.
    pub level: Level,
    /// The newest level that this node supports.
    pub level_max: Level,
    /// Members that do not support that level.
    pub old: Vec<NodeRef>,
    /// Members that did not say what they support.
    pub silent: Vec<NodeRef>,
}

impl UpgradeReport {
    /// Whether the level has risen since the request.
    pub fn is_raised(&self) -> bool {
        !self.level_before.includes(self.level)
    }
}

/// What a ring stores on disk, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurabilityStatus {
    /// The ring's feature level.
    pub feature_level: Level,
    /// Live members with a data directory.
    pub members_durable: usize,
    /// Durable members that are down and were not removed.
    pub absent: Vec<NodeRef>,
    /// Members whose removal is pending at this node: see [`RemoveOutcome::Pending`].
    pub pending_removals: Vec<NodeRef>,
    /// Partitions in which memory-only members are a quorum. A power failure can lose their writes.
    pub partitions_volatile: usize,
    /// Replicas of this node that have not caught up with a leader since its restart.
    pub partitions_recovering: usize,
    /// The part of those whose stored snapshot is damaged.
    pub partitions_damaged: usize,
    /// Whether this node's disk is nearly full.
    pub is_disk_full: bool,
    /// Whether this node's disk has stalled recently.
    pub is_disk_stalled: bool,
}

/// The zones of a ring, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZoneStatus {
    /// This node's zone.
    pub zone: Option<Zone>,
    /// The number of zones with a live node that holds replicas.
    pub zones: usize,
    /// The live nodes that hold replicas and have published no zone.
    pub members_without_zone: usize,
    /// How many zones may fail at once without any key losing its quorum; `None` if some node's zone is
    /// unknown.
    pub tolerated_failures: Option<usize>,
}

/// What dissolving a ring discards. It was dissolved if the request named `ring` and `other` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DissolveReport {
    /// This node's ring; `None` if the node is not a member of one.
    pub ring: Option<RingId>,
    /// The number of live members that this node knows, including itself.
    pub members: usize,
    /// The approximate number of keys in the ring, from the members' latest gossip.
    pub keys: u64,
    /// The other ring with data and the address of one of its members, if one responded recently.
    pub other: Option<(RingId, SocketAddr)>,
}

/// A summary of the state of a node and its ring.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeStatus {
    /// This node.
    pub node: NodeRef,
    /// Its phase.
    pub phase: Phase,
    /// Its ring, once it is in one.
    pub ring: Option<RingId>,
    /// The number of replicas that each partition should have now.
    pub replication_factor: u8,
    /// The positions of the hash ring. They depend on the replication factor with which the ring was created,
    /// not on the current one.
    pub space: Space,
    /// The placement rule.
    pub placement_rule: PlacementRule,
    /// The nodes that hold replicas.
    pub holders: usize,
    /// Live members.
    pub members_alive: usize,
    /// Members that are suspected, or dead and still in the member table.
    pub members_lost: usize,
    /// The part of `members_lost` that is only suspected.
    pub members_suspected: usize,
    /// Members that should not lead partitions, each with the reason.
    pub degraded: Vec<(NodeRef, Degradation)>,
    /// How many more nodes may fail at once without any key losing its quorum, as far as this node sees.
    pub tolerated_failures: usize,
    /// Whether every partition has its full number of live members, as far as this node sees.
    pub is_fully_replicated: bool,
    /// Partitions of the ring.
    pub partitions: usize,
    /// Partitions that can be neither read nor written: no quorum of their members is alive and can vote, or
    /// no leader claims them.
    pub partitions_without_quorum: usize,
    /// Partitions whose target placement includes this node, but of which it is not a member yet. A
    /// memory-only node that has just started also awaits the under-replicated partitions of other nodes.
    pub partitions_awaited: usize,
    /// Keys in all replicas on this node, including the keys of collections.
    pub keys: u64,
    /// Leases in this node's memory. A lease without keys is data too.
    pub leases: u64,
    /// Bytes of data in all replicas on this node.
    pub bytes: u64,
    /// The memory limit for `bytes`.
    pub bytes_max: u64,
    /// Writes refused for lack of memory in the last minute, by this node as leader or to this node's
    /// clients.
    pub writes_refused: u64,
    /// Replicas in this node's memory.
    pub replicas: usize,
    /// Operations in flight at this gateway.
    pub operations_open: usize,
    /// Another ring that recently responded at an address that this ring knows (split brain).
    pub foreign_ring: Option<RingId>,
    /// The highest recovery epoch of this node's replicas. Above 0, acknowledged writes may have been lost.
    pub recovery_epoch: u64,
    /// What is stored on disk.
    pub durability: DurabilityStatus,
    /// The failure domains.
    pub zones: ZoneStatus,
    /// Lasting faults.
    pub availability: AvailabilityStatus,
    /// This node's links to the other members.
    pub links: Vec<LinkStatus>,
    /// The snapshots that it is sending, by receiver.
    pub transfers: Vec<TransferStatus>,
}

/// Replicas in this node's memory by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Voting replicas.
    pub members: usize,
    /// Replicas for which a snapshot is being received.
    pub receiving_snapshot: usize,
    /// Non-voting replicas, such as removed ones that are kept until the next membership decides an entry.
    pub former: usize,
}

/// The members that a node knows for Chord routing: its *successors*, the next nodes on the hash ring, and
/// its *fingers*, which are nodes at distances that double.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChordNeighbours {
    /// The length of a full successor list.
    pub successors_max: usize,
    /// The successor list, nearest first.
    pub successors: Vec<NodeId>,
    /// The fingers beyond the successor list, nearest first.
    pub fingers: Vec<NodeId>,
}

/// A node's statistics. [`Rounds`] and [`Totals`] count from its start; all other fields describe the
/// present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStats {
    /// Replicas by state.
    pub replicas: ReplicaCounts,
    /// Partitions of the ring.
    pub partitions: usize,
    /// Partitions that this node leads and that have fewer live members than they should.
    pub partitions_under_replicated: usize,
    /// Partitions that this node leads.
    pub partitions_led: usize,
    /// Local replicas whose entries a shared log decides.
    pub partitions_joined: usize,
    /// Consensus rounds started by this node.
    pub rounds: Rounds,
    /// Other counters.
    pub totals: Totals,
    /// Operations in flight at this gateway.
    pub operations_open: usize,
    /// Operations pending in the partitions that this node leads.
    pub operations_waiting: usize,
    /// The transactions at this node, and their state in the partitions that it leads.
    pub transactions: TxCounts,
    /// Entries retained in this node's logs.
    pub log_entries: usize,
    /// Effects not yet carried out.
    pub effects_waiting: usize,
    /// Snapshots being sent.
    pub snapshots_outgoing: usize,
    /// Snapshots being received.
    pub snapshots_incoming: usize,
    /// Partitions led by this node that have not reached their target placement.
    pub partitions_misplaced: usize,
    /// This node's successors and fingers.
    pub chord: ChordNeighbours,
    /// What each rule of the history keeps in this node's replicas.
    pub histories: Vec<RuleUsage>,
}

/// A replica of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InspectedReplica {
    /// Its slot.
    pub slot: Slot,
    /// The node that holds it, if known.
    pub owner: Option<NodeRef>,
    /// The state of the key in this replica.
    pub state: ReplicaKeyState,
}

/// A member as this node sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberView {
    /// The member's gossiped state.
    pub info: MemberInfo,
    /// What this node concludes about it.
    pub condition: MemberCondition,
    /// Whether this node suspects it. This is for display: decisions follow `condition`.
    pub is_suspected: bool,
    /// The time since the last contact with it.
    pub heard_ago: Duration,
    /// Round-trip time of pings, smoothed.
    pub round_trip: Option<Duration>,
    /// Its release, if it has reported one.
    pub version: Option<String>,
    /// Whether it is a durable member that is down, and has not been replaced.
    pub is_absent: bool,
}

/// A partition, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// The partition's id.
    pub partition: PartitionId,
    /// The range of hash values that it covers.
    pub extent: Extent,
    /// Its members in slot order, each with whether it is alive. If this node has no replica of the
    /// partition, this is the target placement.
    pub members: Vec<(NodeRef, bool)>,
    /// Its leader, if this node knows it.
    pub leader: Option<NodeRef>,
    /// Whether all its members are near this node and fit to lead, so that a client loses nothing at any of
    /// them.
    pub has_equal_members: bool,
}

/// A key in one node's memory, as a read of a range of the hash ring finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedKey {
    /// The position of this copy on the hash ring. Each slot has one for the key.
    pub position: Position,
    /// The key.
    pub key: Key,
    /// The value in this replica.
    pub value: Value,
    /// The version in this replica.
    pub version: u64,
    /// Its remaining TTL, if it has one. Only the leader counts it down; other replicas report the full TTL.
    pub ttl: Option<Duration>,
}

/// The placement of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyLocation {
    /// The key's partition.
    pub partition: PartitionId,
    /// The partition's position on the hash ring.
    pub position: Position,
    /// The slot of the partition's preferred leader.
    pub preferred_slot: Slot,
    /// For each copy, its `ScannedKey::position`, and the node that holds it as far as this node knows.
    pub replicas: Vec<(Position, Option<NodeRef>)>,
    /// The longest usual round trip from this node to one of them.
    pub round_trip: Duration,
}
